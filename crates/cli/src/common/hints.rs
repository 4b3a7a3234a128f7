//! Directs the commands that this process suggests to the cluster that it calls.
//!
//! A process runs one command with one set of options, so the target is global. Views and errors
//! can then use it without access to the options.

use std::sync::OnceLock;
use std::sync::atomic::{AtomicBool, Ordering};

use evermint_core::suggestion::{Suggestion, Target};
use evermint_process::stdio::note;
use evermint_proto::v1;
use evermint_report::destinations;

static TARGET: OnceLock<Target> = OnceLock::new();

static TAKES_PROVIDER_INPUTS: AtomicBool = AtomicBool::new(false);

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

/// Notes that the running command sends the settings and secrets that a provider's type defines.
pub fn set_takes_provider_inputs() {
    TAKES_PROVIDER_INPUTS.store(true, Ordering::Relaxed);
}

/// See [`set_takes_provider_inputs`].
pub(crate) fn takes_provider_inputs() -> bool {
    TAKES_PROVIDER_INPUTS.load(Ordering::Relaxed)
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
