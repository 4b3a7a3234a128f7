//! Finds out what became of a committed change that a mint has to test.
//!
//! A change is identified by its position in the log. A new grant or strategy is tested as a
//! *trial*, and a new client secret or scope as an *amendment*. An amendment is stored in the
//! *client source*, the credential that has the OAuth client, and is tested by the mints of a
//! *canary*. For a connector, these are its template and one user's connection. For a provider,
//! both are the same credential.

use evermint_core::credential::{Credential, Refresh};
use evermint_core::id::Position;
use evermint_core::state::State;
use tokio::time::Instant;

use super::{Verification, Wait};
use crate::operations::Operations;
use crate::operations::plan::Planned;

/// Tells a caller that a change is pending.
pub(crate) const PENDING: &str = "the issuer has not decided on the new material yet, so the change is pending; the stored configuration stays in use until the new one has minted";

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

        // If the same change was being tested already, its outcome counts.
        let change_at = planned.repeats.unwrap_or(position);

        // A dry run never mints.
        if self.is_copy() {
            return TestOutcome::Applied;
        }

        for id in &planned.command.awaits {
            let is_amendment = self
                .state()
                .credentials
                .get(id)
                .is_some_and(|c| has_amendment(c, change_at));
            let decided = self.wait_for(until, |state| match state.credentials.get(id) {
                Some(credential) if is_amendment => amendment_outcome(state, credential, change_at),
                Some(credential) => trial_outcome(credential, change_at),
                None => Some(TestOutcome::Applied),
            });

            match decided.await.unwrap_or(TestOutcome::Pending) {
                TestOutcome::Applied => {}
                // A caller who does not wait reads the outcome from the status, however fast the
                // issuer was.
                TestOutcome::Rejected(_) if !waits => return TestOutcome::Pending,
                outcome => return outcome,
            }
        }
        TestOutcome::Applied
    }
}

fn has_amendment(credential: &Credential, change_at: Position) -> bool {
    credential
        .amendments()
        .iter()
        .any(|amendment| amendment.asked == change_at)
}

/// The outcome of a new grant, or of any change that is no pending amendment. `None` means to keep
/// waiting, and `Pending` to stop waiting without a result.
fn trial_outcome(credential: &Credential, change_at: Position) -> Option<TestOutcome> {
    let is_trial_open = credential.pending_change().is_some() && credential.amendments().is_empty();
    if is_trial_open {
        return None;
    }

    // Edits can wait for a mint even if nothing is on trial. For example, a new base URL waits for
    // the first key of a new command. They apply with the next mint that succeeds, however many
    // fail before it, so a failure leaves them pending.
    if credential.untested_edits().is_some() {
        let has_failed = credential.refresh.iter().any(|r| r.failures() > 0);
        return (has_failed && credential.ticket().is_none()).then_some(TestOutcome::Pending);
    }

    let rejected = credential
        .refresh
        .as_ref()
        .and_then(|refresh| refresh.rejected());

    // A later trial replaces this one, so its rejection also means that this one was not applied.
    Some(match rejected {
        Some(rejected) if rejected.asked >= change_at => {
            TestOutcome::Rejected(rejected.cause.clone())
        }
        Some(_) | None => TestOutcome::Applied,
    })
}

/// The outcome of an amendment. `None` while waiting may still bring one.
fn amendment_outcome(
    state: &State,
    client_source: &Credential,
    change_at: Position,
) -> Option<TestOutcome> {
    if has_amendment(client_source, change_at) {
        return is_stalled(state, client_source).then_some(TestOutcome::Pending);
    }

    let refresh = client_source.refresh.as_ref();
    let rejected = refresh.and_then(Refresh::rejected);
    let applied = refresh.and_then(Refresh::last_amendment);
    Some(match (rejected, applied) {
        (Some(rejected), _) if rejected.asked == change_at => {
            TestOutcome::Rejected(rejected.cause.clone())
        }
        // A connector applies its amendments in order, so a later one may have followed already.
        (_, Some((last, _)))
            if last == change_at || (last > change_at && client_source.is_template()) =>
        {
            TestOutcome::Applied
        }
        _ => TestOutcome::Rejected("a later change has replaced it".to_owned()),
    })
}

/// Whether no result can be expected soon: there is no canary, a restore has stopped it, or a
/// connector's issuer is down.
fn is_stalled(state: &State, client_source: &Credential) -> bool {
    let Some(canary) = state.canary_of(&client_source.id) else {
        return true;
    };

    // After a refusal, the next mint follows immediately and decides the test. Without one, the
    // canary's failures mean that the issuer gives no clear response.
    let was_tried = state
        .pending_of(&client_source.id)
        .is_some_and(|pending| pending.turn.has_started() && pending.refusal.is_none());
    canary.refresh.iter().any(|refresh| {
        let is_failing = was_tried && refresh.failures() > 0 && canary.ticket().is_none();
        refresh.is_restored() || (client_source.is_template() && is_failing)
    })
}
