//! `--help`: keeps the examples of each command as they are written, so that they can be pasted at
//! any terminal width.

use clap::Command;

/// clap's usual layout.
const LAYOUT: &str = "{about-with-newline}\n{usage-heading} {usage}\n\n{all-args}{after-help}";

/// Stops clap from wrapping the examples of `command` and of its subcommands.
///
/// clap wraps the text after the options, but prints the text of a template unchanged. The text
/// from the first example on therefore moves into the template.
pub(crate) fn with_unwrapped_examples(command: Command) -> Command {
    let command = command.mut_subcommands(with_unwrapped_examples);

    let text = command.get_after_help().map(ToString::to_string);
    let text = text.unwrap_or_default();
    let lines: Vec<_> = text.lines().collect();
    let Some(first_example) = lines.iter().position(|line| is_example(line)) else {
        return command;
    };

    let (introduction, examples) = lines.split_at(first_example);
    command
        .after_help(introduction.join("\n"))
        .help_template(format!("{LAYOUT}\n{}", examples.join("\n")))
}

/// Examples are indented. So is a sample of JSON, whose braces a template would take for
/// placeholders.
fn is_example(line: &str) -> bool {
    line.starts_with("  ") && !line.starts_with("  {")
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::cli;

    fn check(original: &Command, unwrapped: &Command) -> usize {
        let help = unwrapped
            .clone()
            .term_width(80)
            .render_long_help()
            .to_string();
        let text = original.get_after_help().map(ToString::to_string);
        let text = text.unwrap_or_default();

        let examples: Vec<_> = text.lines().filter(|line| is_example(line)).collect();
        for line in &examples {
            let is_printed = help.lines().any(|printed| printed == *line);
            assert!(is_printed, "{line}\nis not a line of:\n{help}");
        }

        let subcommands = original.get_subcommands().zip(unwrapped.get_subcommands());
        let in_subcommands = subcommands.map(|(original, unwrapped)| check(original, unwrapped));
        examples.len() + in_subcommands.sum::<usize>()
    }

    #[test]
    fn no_example_is_wrapped_at_80_columns() {
        let checked = check(&cli::command(), &with_unwrapped_examples(cli::command()));

        assert!(checked > 50, "only {checked} lines were checked");
    }
}
