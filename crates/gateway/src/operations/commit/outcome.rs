//! Finds out what became of a committed change that a mint has to test.

use evermint_core::credential::{Credential, Refresh};
use evermint_core::id::{CredentialId, Position};
use evermint_core::state::State;
use evermint_proto::reason::Reason;
use tokio::time::Instant;

use super::{Verification, Wait};
use crate::error::{self, Error};
use crate::operations::Operations;
use crate::operations::plan::Planned;

/// Tells a caller that a change is pending.
pub(crate) const PENDING: &str = "the issuer has not decided on the new material yet, so the change is pending; the stored configuration stays in use until the new one has minted";

#[derive(PartialEq, Eq)]
pub(super) enum TestOutcome {
    Applied,
    Pending,
    Rejected(String),
}

impl Operations {
    /// The outcome of the plan that was committed at `position`.
    pub(super) async fn await_outcome(
        &self,
        planned: &Planned,
        position: Position,
        verification: Verification,
    ) -> TestOutcome {
        let waits = match verification.wait {
            Wait::Always => true,
            Wait::ForEdits => planned.command.deferrable().next().is_some(),
            Wait::Never => false,
        };
        let until = if waits {
            verification.until
        } else {
            Instant::now()
        };
        let asked = planned.repeats.unwrap_or(position);

        match self
            .await_tests(&planned.command.awaits, asked, until)
            .await
        {
            // A caller who does not wait reads the outcome from the status, however fast the issuer
            // was.
            TestOutcome::Rejected(_) if !waits => TestOutcome::Pending,
            outcome => outcome,
        }
    }

    /// Waits for the mints that test the change at `asked`.
    pub(super) async fn await_tests(
        &self,
        tested: &[CredentialId],
        asked: Position,
        until: Instant,
    ) -> TestOutcome {
        // A dry run never mints.
        if self.is_copy() {
            return TestOutcome::Applied;
        }

        for id in tested {
            let is_amendment = self
                .state()
                .credentials
                .get(id)
                .is_some_and(|c| has_amendment(c, asked));
            let decided = self.wait_for(until, |state| match state.credentials.get(id) {
                Some(credential) if is_amendment => amendment_outcome(state, credential, asked),
                Some(credential) => trial_outcome(credential, asked),
                None => Some(TestOutcome::Applied),
            });

            let outcome = decided.await.unwrap_or(TestOutcome::Pending);
            if outcome != TestOutcome::Applied {
                return outcome;
            }
        }
        TestOutcome::Applied
    }
}

pub(super) fn rejected(cause: &str) -> Error {
    let message = format!("the new material did not mint, so nothing was changed: {cause}");
    error::new(Reason::MaterialRefused, message)
}

fn has_amendment(credential: &Credential, asked: Position) -> bool {
    credential
        .amendments()
        .iter()
        .any(|amendment| amendment.asked == asked)
}

/// The outcome of a new grant, or of any change that is no pending amendment. `None` while it is
/// open.
fn trial_outcome(credential: &Credential, asked: Position) -> Option<TestOutcome> {
    if credential.pending_change().is_some() && credential.amendments().is_empty() {
        return None;
    }

    // These edits wait for the next mint that succeeds, however many fail before it.
    if credential.untested_edits().is_some() {
        let has_failed = credential.refresh.iter().any(|r| r.failures > 0);
        return (has_failed && credential.ticket().is_none()).then_some(TestOutcome::Pending);
    }

    let rejected = credential
        .refresh
        .as_ref()
        .and_then(|refresh| refresh.rejected());
    Some(match rejected {
        Some(rejected) if rejected.asked >= asked => TestOutcome::Rejected(rejected.cause.clone()),
        Some(_) | None => TestOutcome::Applied,
    })
}

/// The outcome of an amendment. `None` while waiting may still bring one.
fn amendment_outcome(
    state: &State,
    client_source: &Credential,
    asked: Position,
) -> Option<TestOutcome> {
    if has_amendment(client_source, asked) {
        return is_stalled(state, client_source).then_some(TestOutcome::Pending);
    }

    let refresh = client_source.refresh.as_ref();
    let rejected = refresh.and_then(Refresh::rejected);
    let applied = refresh.and_then(Refresh::last_amendment);
    Some(match (rejected, applied) {
        (Some(rejected), _) if rejected.asked == asked => {
            TestOutcome::Rejected(rejected.cause.clone())
        }
        // A connector applies its amendments in order, so a later one may have followed already.
        (_, Some((last, _))) if last == asked || (last > asked && client_source.is_template()) => {
            TestOutcome::Applied
        }
        _ => TestOutcome::Rejected("a later change has replaced it".to_owned()),
    })
}

/// Whether no result can be expected soon: the canary is stopped, or a connector's issuer is down.
fn is_stalled(state: &State, client_source: &Credential) -> bool {
    let Some(canary) = state.canary_of(&client_source.id) else {
        return true;
    };

    let was_tried = state
        .pending_of(&client_source.id)
        .is_some_and(|pending| pending.turn.has_started() && pending.refusal.is_none());
    canary.refresh.iter().any(|refresh| {
        let is_failing = was_tried && refresh.failures > 0 && canary.ticket().is_none();
        refresh.is_restored() || (client_source.is_template() && is_failing)
    })
}
