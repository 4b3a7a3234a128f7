//! `--help`: keeps the examples of each command as they are written, so that they can be pasted at any terminal width.

use clap::Command;

/// clap's usual layout.
const LAYOUT: &str = "{about-with-newline}\n{usage-heading} {usage}\n\n{all-args}{after-help}";

/// Stops clap from wrapping the examples of `command` and of its subcommands.
///
/// clap wraps the text after the options, but prints the text of a template unchanged. The examples, which begin at the
/// first indented line, therefore move into the template.
pub(crate) fn with_unwrapped_examples(command: Command) -> Command {
    let command = command.mut_subcommands(with_unwrapped_examples);

    let text = command.get_after_help().map(ToString::to_string);
    let Some((introduction, examples)) = text.as_ref().and_then(|text| text.split_once("\n  "))
    else {
        return command;
    };
    command
        .after_help(introduction.to_owned())
        .help_template(format!("{LAYOUT}\n  {examples}"))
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

        let examples: Vec<_> = text.lines().filter(|line| line.starts_with("  ")).collect();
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
