//! Directs the commands that this process suggests to the cluster that it calls.
//!
//! A process runs one command with one set of options, so the target is global. Views and errors
//! can then use it without access to the options.

use std::sync::OnceLock;

use evermint_core::suggestion::Target;
use evermint_process::stdio::note;
use evermint_proto::v1;
use evermint_report::destinations;

static TARGET: OnceLock<Target> = OnceLock::new();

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
