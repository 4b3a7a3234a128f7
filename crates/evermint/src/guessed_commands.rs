//! Names the right command for one that people guess, such as `evermint run`.

use std::ffi::OsString;

use clap::builder::StyledStr;
use clap::error::{ContextKind, ContextValue, ErrorKind};
use evermint_core::suggest;

/// Adds a tip to the error about an unknown command of `program`, in place of clap's commands with a
/// similar spelling.
pub(crate) fn add_tip(
    mut error: clap::Error,
    args: &[OsString],
    program: impl FnOnce() -> clap::Command,
) -> clap::Error {
    let guess = match (error.kind(), error.get(ContextKind::InvalidSubcommand)) {
        (ErrorKind::InvalidSubcommand, Some(ContextValue::String(guess))) => guess.as_str(),
        _ => return error,
    };
    let Some(tip) = tip(guess) else {
        return error;
    };

    // The tips are not for a guess below a command, as in `evermint cluster run`.
    let program = program();
    let mut before = args.iter().skip(1).take_while(|arg| *arg != guess);
    if before.any(|arg| program.find_subcommand(arg).is_some()) {
        return error;
    }

    error.remove(ContextKind::SuggestedSubcommand);
    let tips = ContextValue::StyledStrs(vec![StyledStr::from(tip)]);
    error.insert(ContextKind::Suggested, tips);
    error
}

fn tip(guess: &str) -> Option<String> {
    Some(match guess {
        "run" | "exec" => format!(
            "{} runs a program",
            suggest!("agent run --provider NAME -- COMMAND")
        ),
        "status" => format!(
            "{} checks everything, and {} shows your providers",
            suggest!("doctor"),
            suggest!("provider list")
        ),
        "login" | "auth" => format!("{} logs in at a service", suggest!("provider login NAME")),
        "logs" | "log" => format!(
            "{} shows a program's calls, and {} all changes; your personal replica's log is \
             ~/.evermint/replica.log",
            suggest!("sandbox calls SANDBOX"),
            suggest!("audit")
        ),
        "ls" | "list" | "ps" => format!(
            "{}, {} and {} show what you have set up",
            suggest!("provider list"),
            suggest!("inference list"),
            suggest!("sandbox list")
        ),
        "add" | "create" => format!(
            "{} stores a key or an account",
            suggest!("provider create NAME --type TYPE")
        ),
        "rm" | "delete" => format!("{} deletes a provider", suggest!("provider delete NAME")),
        "rotate" | "refresh" => format!(
            "{} gets a new token",
            suggest!("provider rotate NAME --wait")
        ),
        "init" | "start" => format!("{} starts your personal replica", suggest!("up")),
        "stop" => format!("{} stops your personal replica", suggest!("down")),
        _ => return None,
    })
}
