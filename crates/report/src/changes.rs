//! Describes changes of a refresh that apply only once a mint has tested them, for the command
//! line, `doctor` and the console.

use evermint_core::change::ChangeState;
use evermint_proto::v1;

use crate::page::{Cell, Tone};

/// The state of the change that a mint has yet to test, if there is one.
pub fn untested(refresh: &v1::RefreshStatus) -> Option<ChangeState> {
    if refresh.on_trial {
        Some(ChangeState::OnTrial)
    } else {
        refresh.change_pending.then_some(ChangeState::Pending)
    }
}

/// The cause of a problem. Empty if the status only reports an untested change, which is no
/// failure.
pub fn problem(refresh: &v1::RefreshStatus) -> &str {
    match untested(refresh) {
        Some(state) if refresh.cause == state.description() => "",
        Some(_) | None => &refresh.cause,
    }
}

/// The state of the change of `subject`, as a warning.
pub fn notice(subject: &str, state: ChangeState) -> Cell {
    Cell::new(format!("{subject}: {}", state.description()), Tone::Warn)
}

/// The response to a form whose change has this state.
pub fn saved(state: ChangeState) -> String {
    format!(
        "Saved, but not applied yet: {}. You need not send it again.",
        state.description()
    )
}
