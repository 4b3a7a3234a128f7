//! The options of `serve` in commands that work on a replica's files.
//!
//! Each such command takes [`ServeArgs`](evermint_server::serve::ServeArgs), so that it reads the
//! same flags, variables and file as the replica. Its help lists only the settings that it usually
//! needs.

use evermint_server::settings;

/// Gives each setting its environment variable, and hides it unless it is in `shown`, which has
/// names and their help.
pub(crate) fn showing(command: clap::Command, shown: &[(&str, &'static str)]) -> clap::Command {
    command.mut_args(|arg| {
        let arg = settings::describe(arg);
        let id = arg.get_id().as_str();
        match shown.iter().find(|(name, _)| *name == id) {
            Some((_, help)) => arg.help(*help).long_help(None).help_heading(None),
            None if settings::NAMES.contains(&id) => arg.hide(true),
            None => arg,
        }
    })
}
