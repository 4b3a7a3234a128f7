//! Carries a plan out one command at a time, while a replica without [`Feature::Plans`] may be in
//! the cluster.
//!
//! A plan has commands that change a refresh, and *edits*, which change anything else. New material
//! for a stored refresh goes first, and the edits follow once it has minted. A replica that fails
//! in between leaves the change half done, and the caller has to repeat it.

use evermint_core::command::{ApplyPlan, Command, Refusal, ReplaceMaterial};
use evermint_core::id::Position;
use evermint_core::state::State;
use evermint_core::version::Feature;
use evermint_proto::reason::Reason;
use tokio::time::Instant;

use super::MINT_WAIT;
use super::outcome::{self, TestOutcome};
use crate::auth::caller::{Call, Permit};
use crate::error::{self, Error};
use crate::operations::Operations;
use crate::operations::plan::Planned;
use crate::operations::refresh::refreshes::{RotateRequest, RotationOutcome};

impl Operations {
    /// Proposes the commands of `plan` one by one. Returns the position of the last command that
    /// changes a refresh, or without one that of the last edit.
    pub(super) async fn commit_in_steps(
        &self,
        permit: &Permit,
        mut plan: ApplyPlan,
    ) -> Result<Position, Error> {
        let state = self.state();
        let until = Instant::now() + MINT_WAIT;
        if !state.has(Feature::GrantTrials) {
            plan.refreshes = plan
                .refreshes
                .into_iter()
                .map(|step| without_trial(&state, step))
                .collect();
        }

        // Check all commands first, so that an unsupported one does not leave the change half done.
        let has = state.meta.feature_level;
        if let Some(needs) = plan
            .steps()
            .map(Command::feature_level)
            .find(|needs| *needs > has)
        {
            return Err(Refusal::FeatureLevel { needs, has }.into());
        }

        let mut position = state.meta.position;
        let mut refreshed = None;
        if !plan.awaits.is_empty() {
            for step in std::mem::take(&mut plan.refreshes) {
                refreshed = Some(self.propose(permit, step).await?.position);
            }

            // Wait for the mints only if there are edits that depend on them.
            let awaited = if plan.edits.is_empty() {
                &[]
            } else {
                &plan.awaits[..]
            };
            match self.await_tests(awaited, position, until).await {
                TestOutcome::Applied => {}
                TestOutcome::Rejected(cause) => return Err(outcome::rejected(&cause)),
                TestOutcome::Pending => {
                    let message = "the new material is stored and has not minted yet; repeat the change for its settings";
                    return Err(error::new(Reason::OutcomeUnknown, message));
                }
            }
        } else if let Some(Command::UpdateProvider(update)) = plan.edits.first_mut() {
            // Without a plan, the version check goes into the command that updates the provider.
            update.expected_version = plan.version;
        }

        for step in plan.edits.into_iter().chain(plan.refreshes) {
            position = self.propose(permit, step).await?.position;
        }
        Ok(refreshed.unwrap_or(position))
    }

    /// Whether the connection that rejected a connector's change fails without the change too, so
    /// that another one should test it. With [`Feature::PendingAmendments`], the state machine has
    /// checked that already.
    pub(super) async fn is_canary_broken(
        &self,
        call: &Call,
        permit: &Permit,
        planned: &Planned,
        until: Instant,
    ) -> Result<bool, Error> {
        let mut awaited = planned.command.awaits.iter();
        let Some(connection) = awaited.find(|id| id.provider != planned.provider.id) else {
            return Ok(false);
        };

        let request = RotateRequest {
            revoke_after: None,
            wait: until.saturating_duration_since(Instant::now()),
        };
        let (outcome, _) = self
            .rotate(call, permit, connection.clone(), request)
            .await?
            .result;
        Ok(matches!(outcome, RotationOutcome::Failed))
    }
}

/// The command of release 0.1.1, which has no trials, with the same effect as `step`. Returns
/// `step` itself if there is none.
fn without_trial(state: &State, step: Command) -> Command {
    match step {
        Command::ReplaceGrant(replace) => Command::ConfigureRefresh(replace.configure),
        Command::AmendRefresh(amend) => {
            let old = state
                .credentials
                .get(&amend.credential)
                .and_then(|c| c.refresh.as_ref());

            // `ReplaceMaterial` can only add or replace secrets, and set their expiry.
            let is_same = old.is_some_and(|old| {
                let old = &old.config;
                let new = &amend.config;
                old.material
                    .iter()
                    .all(|(name, value)| new.material.get(name) == Some(value))
                    && (&old.scopes, old.timing, old.replay)
                        == (&new.scopes, new.timing, new.replay)
            });
            if !is_same || !amend.removed.is_empty() {
                return Command::AmendRefresh(amend);
            }
            Command::ReplaceMaterial(ReplaceMaterial {
                credential: amend.credential,
                material: amend.material,
                material_ends: amend.config.material_ends,
            })
        }
        step => step,
    }
}
