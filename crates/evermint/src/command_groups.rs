//! Groups the commands by task in the program's own help, which clap cannot do.

use clap::Command;
use clap::builder::StyledStr;

use crate::brief_help::wrap;

/// The commands of the README, which come first.
const FIRST_STEPS: [&str; 6] = ["dev", "up", "provider", "inference", "agent", "down"];

const GROUPS: [(&str, &[&str]); 6] = [
    (
        "Give programs tokens",
        &["sandbox", "client", "credential", "integrate"],
    ),
    ("Serve your app's users", &["connector", "webhook"]),
    ("Manage as code", &["apply", "diff", "export"]),
    (
        "Investigate",
        &["doctor", "explain", "audit", "support-bundle"],
    ),
    (
        "Run a cluster",
        &[
            "serve", "cluster", "person", "access", "keys", "keygen", "health",
        ],
    ),
    (
        "Set up your shell",
        &["context", "whoami", "workspace", "completions", "man"],
    ),
];

/// The column at which the description of a command starts.
const DESCRIPTION_COLUMN: usize = 18;

/// Lists every command with its description, for `--help`.
pub(crate) fn with_full_list(program: Command) -> Command {
    let mut list = describe(&program, &FIRST_STEPS);
    for (task, names) in GROUPS {
        list += &format!("\n {task}:\n{}", describe(&program, names));
    }
    replace_list(program, &list)
}

/// Describes the first steps, and only names the other commands, for `-h`.
pub(crate) fn with_short_list(program: Command) -> Command {
    let mut list = describe(&program, &FIRST_STEPS) + "\nMore commands:\n";
    for (task, names) in GROUPS {
        list += &format!("  {task:24}{}\n", names.join(", "));
    }
    replace_list(program, &list)
}

fn describe(program: &Command, names: &[&str]) -> String {
    let line_break = format!("\n{:DESCRIPTION_COLUMN$}", "");
    let mut text = String::new();
    for name in names {
        let about = program.find_subcommand(name).and_then(Command::get_about);
        let name = format!("  {name}");
        text += &format!(
            "{name:DESCRIPTION_COLUMN$}{}\n",
            wrap(about).join(&line_break)
        );
    }
    text
}

/// Hides clap's list of the commands, and prints `list` in its place.
fn replace_list(program: Command, list: &str) -> Command {
    let heading = program.get_styles().get_header();
    let examples = program
        .get_after_help()
        .map(StyledStr::to_string)
        .unwrap_or_default();
    let template = format!(
        "{{about-with-newline}}\n{{usage-heading}} evermint [OPTIONS] <COMMAND>\n\n\
         {heading}Commands:{heading:#}\n{list}\n{{all-args}}\n\n{examples}"
    );
    program
        .help_template(template)
        .after_help(None)
        .mut_subcommands(|command| command.hide(true))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::cli;

    #[test]
    fn each_command_is_in_exactly_one_group() {
        let program = cli::command();
        let mut commands = Vec::from_iter(program.get_subcommands().map(Command::get_name));
        let mut listed = FIRST_STEPS.to_vec();
        for (_, names) in GROUPS {
            listed.extend(names);
        }

        commands.sort_unstable();
        listed.sort_unstable();
        assert_eq!(listed, commands);
    }

    #[test]
    fn both_kinds_of_help_list_the_first_steps_before_the_groups() {
        for flag in ["-h", "--help"] {
            let help = cli::parse(["evermint", flag]).unwrap_err().to_string();
            assert!(help.contains("Commands:\n  dev "), "{help}");
            assert!(
                help.contains("Run a cluster") && help.contains("  evermint up\n"),
                "{help}"
            );
            assert_eq!(help.matches("support-bundle").count(), 1, "{help}");
        }
    }
}
