//! `-h`: one screen with the main options and an example. `--help` has everything.
//!
//! It leaves out options rather than parts of their descriptions, because a warning usually comes
//! last.

use clap::builder::StyledStr;
use clap::{Arg, Command};

/// A line for each command. A group shows the first line of its commands.
const EXAMPLES: &str = include_str!("examples.txt");

/// Options that are shown besides the required ones and those of the example.
const OPTIONS_MAX: usize = 10;

/// Lines that those options may fill.
const OPTION_LINES_MAX: usize = 20;

/// The width of an option's description, which is printed beside its name.
const DESCRIPTION_COLUMNS: usize = 70;

/// The command with too many options for the first ones to be the main ones.
const RUN: &str = "agent run";

/// The options that it shows.
const RUN_OPTIONS: [&str; 9] = [
    "sandbox",
    "provider",
    "isolate",
    "read",
    "write",
    "env",
    "allow-host",
    "allow-local",
    "verbose",
];

/// The width of their descriptions, with which a line has at most 100 characters.
const RUN_DESCRIPTION_COLUMNS: usize = 65;

/// Shortens the help of `command`, which is called as `path`, and that of its subcommands.
pub(crate) fn shorten(command: Command, path: &str) -> Command {
    let example = example(path).unwrap_or_default();
    let example_options: Vec<_> = example
        .split(' ')
        .filter_map(|word| word.strip_prefix("--"))
        .collect();
    let is_run = path.ends_with(RUN);
    let mut options = 0;
    let mut lines = 0;
    let mut omitted = 0;

    let command = command.mut_args(|arg| {
        if arg.is_hide_set() || arg.is_global_set() {
            return arg.hide(true);
        }
        let columns = if is_run {
            RUN_DESCRIPTION_COLUMNS
        } else {
            DESCRIPTION_COLUMNS
        };
        let description = wrap_at(arg.get_help(), columns);

        let is_in_example = arg
            .get_long()
            .is_some_and(|long| example_options.contains(&long));
        if !(arg.is_positional() || arg.is_required_set() || is_in_example) {
            options += 1;
            lines += description.len();
            let is_shown = if is_run {
                arg.get_long()
                    .is_some_and(|long| RUN_OPTIONS.contains(&long))
            } else {
                options <= OPTIONS_MAX && lines <= OPTION_LINES_MAX
            };
            if !is_shown {
                omitted += 1;
                return arg.hide(true);
            }
        }
        without_details(arg).help(description.join("\n"))
    });

    let more = match omitted {
        0 => String::new(),
        1 => ", one more option,".to_owned(),
        n => format!(", {n} more options,"),
    };
    let hint = format!("--help shows details{more} and client options such as --context.");
    command
        .after_help(format!("Example:\n  {example}\n\n{hint}"))
        .disable_help_subcommand(true)
        // A wrapped example cannot be copied.
        .term_width(0)
        .mut_subcommands(|sub| {
            let path = format!("{path} {}", sub.get_name());
            shorten(sub, &path)
        })
}

/// The first example that begins with the command `path`.
fn example(path: &str) -> Option<&'static str> {
    EXAMPLES.lines().find(|line| {
        let rest = line.strip_prefix(path);
        rest.is_some_and(|rest| rest.is_empty() || rest.starts_with(' '))
    })
}

fn without_details(arg: Arg) -> Arg {
    let takes_value = arg.get_action().takes_values();
    arg.help_heading(None)
        .hide_env(true)
        .hide_default_value(takes_value)
}

/// Splits a description into lines.
pub(crate) fn wrap(text: Option<&StyledStr>) -> Vec<String> {
    wrap_at(text, DESCRIPTION_COLUMNS)
}

fn wrap_at(text: Option<&StyledStr>, columns: usize) -> Vec<String> {
    let text = text.map(ToString::to_string).unwrap_or_default();
    let mut lines: Vec<String> = Vec::new();

    for word in text.split_whitespace() {
        match lines.last_mut() {
            Some(line) if line.len() + word.len() < columns => line.extend([" ", word]),
            _ => lines.push(word.to_owned()),
        }
    }
    lines
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::cli;
    use crate::command_groups::with_short_list;

    fn check(command: &mut Command, path: &str, problems: &mut Vec<String>) {
        // The program's own help replaces its list of commands.
        let help = match path {
            "evermint" => with_short_list(command.clone()).render_help().to_string(),
            _ => command.render_help().to_string(),
        };
        let rows: usize = help
            .lines()
            .map(|line| line.chars().count().div_ceil(120).max(1))
            .sum();
        if rows > 44 || example(path).is_none() {
            problems.push(format!("{path} has no example, or too many rows:\n{help}"));
        }
        for sub in command
            .get_subcommands_mut()
            .filter(|sub| !sub.is_hide_set())
        {
            let path = format!("{path} {}", sub.get_name());
            check(sub, &path, problems);
        }
    }

    #[test]
    fn each_command_has_an_example_and_fits_a_screen() {
        let mut problems = Vec::new();
        check(
            &mut shorten(cli::command(), "evermint"),
            "evermint",
            &mut problems,
        );
        assert!(problems.is_empty(), "{}", problems.join("\n"));
    }

    #[test]
    fn a_warning_at_the_end_of_a_description_is_shown() {
        let option = Arg::new("force")
            .long("force")
            .help("Skip checks; may lose data.");
        let command = Command::new("wipe")
            .about("Wipe it. There is no undo.")
            .arg(option);

        let help = shorten(command, "wipe").render_help().to_string();
        assert!(
            help.contains("may lose data") && help.contains("no undo"),
            "{help}"
        );
    }

    #[test]
    fn each_example_is_a_valid_command() {
        let errors = EXAMPLES
            .lines()
            .filter_map(|line| Some(format!("{line}: {}", cli::parse(line.split(' ')).err()?)));
        assert_eq!(errors.collect::<String>(), "");
    }

    #[test]
    fn the_first_example_is_that_of_the_readme() {
        let mut readme = include_str!("../../../README.md").lines();
        let first = readme.find(|line| line.starts_with("evermint ")).unwrap();
        assert_eq!(example("evermint"), Some(first));
        let long = cli::command().get_after_help().unwrap().to_string();
        assert_eq!(long.lines().nth(1).unwrap().trim(), first);
    }
}
