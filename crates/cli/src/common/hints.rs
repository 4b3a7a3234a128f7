//! Directs the commands that this process suggests to the cluster that it calls.
//!
//! A process runs one command with one set of options, so the target is global. Views and errors
//! can then use it without access to the options.

use std::io::IsTerminal as _;
use std::sync::OnceLock;
use std::sync::atomic::{AtomicBool, Ordering};

use evermint_core::suggestion::{Suggestion, Target};
use evermint_process::stdio::note;
use evermint_proto::v1;
use evermint_report::destinations;

use super::out::OutputFormat;

static TARGET: OnceLock<Target> = OnceLock::new();

static IS_SHORT: AtomicBool = AtomicBool::new(false);

/// Like [`evermint_core::suggest`], with the options of the [`target`].
macro_rules! hint {
    ($($command:tt)*) => {
        $crate::common::hints::target().aim(evermint_core::suggest!($($command)*))
    };
}
pub(crate) use hint;

/// Sets the target, before the command runs. Only the first call counts.
pub fn set_target(target: Target) {
    TARGET.get_or_init(|| target);
}

/// The cluster and the workspace of the running command.
pub fn target() -> Target {
    TARGET.get().cloned().unwrap_or_default()
}

/// Chooses the form of errors and notes, before the command runs.
pub fn set_form(output: OutputFormat) {
    let is_terminal = std::io::stdout().is_terminal() && std::io::stderr().is_terminal();
    IS_SHORT.store(is_terminal && !output.is_for_programs(), Ordering::Relaxed);
}

/// Whether errors and notes have their short form, because all output is text at a terminal.
pub(crate) fn is_short() -> bool {
    IS_SHORT.load(Ordering::Relaxed)
}

/// Whether a short message can leave out the `gateway` and the workspace of a call: the reader has
/// only one of each, on this machine.
pub(crate) fn goes_without_saying(gateway: &str) -> bool {
    let target = target();
    is_short()
        && target.implies_default_workspace
        && target.gateways.is_empty()
        && crate::personal::is_local(gateway)
}

/// Prints a note that the short form leaves out.
pub(crate) fn note_detail(text: &str) {
    if !is_short() {
        note(text);
    }
}

/// Shows an `agent run` that ends with `-- COMMAND`. The target's options have to come before that.
pub(crate) fn with_command_last(run: &Suggestion) -> String {
    const COMMAND: &str = " -- COMMAND";
    format!("`{}{COMMAND}`", run.line().replacen(COMMAND, "", 1))
}

/// Prints the warnings in a response.
pub(crate) fn warn(warnings: &[String]) {
    for warning in warnings {
        note(&format!("warning: {}", target().complete(warning)));
    }
}

/// Prints the destinations that a change has added or removed.
pub(crate) fn note_destinations(changes: &[v1::DestinationChange]) {
    for sentence in destinations::sentences(changes) {
        note(&sentence);
    }
}
