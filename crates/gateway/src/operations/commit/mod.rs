//! Carries out a [plan](super::plan): checks the caller's role, probes new material at the issuer,
//! proposes the command, and waits for the mint that tests the change.
//!
//! A *plan* is the checked form of a change to a provider or a connector, with the one command that
//! stores it. A *probe* requests a token before anything is stored. After the commit, a change of
//! working material is still pending until a mint has *tested* it. For a connector, that is the
//! mint of one user's connection, the *canary*.

pub(super) mod issuer;
mod outcome;

use std::time::Duration;

use evermint_core::command::{ApplyPlan, Command};
use evermint_core::id::Position;
use evermint_proto::reason::Reason;
use tokio::time::Instant;
use uuid::Uuid;

pub(crate) use self::outcome::PENDING;
use self::outcome::TestOutcome;
use super::plan::change::{ProviderChange, Subject};
use super::plan::{self, Permissions, Planned, own_issuer};
use super::{Operations, RETRY_EVERY, Written};
use crate::auth::caller::{Call, Permit};
use crate::auth::roles::{Role, RoleTarget};
use crate::error::{self, Error};

/// Maximum wait of one call for mints, within the deadline of the command line.
pub(super) const MINT_WAIT: Duration = Duration::from_secs(25);

/// Longest pause after a first conflict with another writer. It doubles up to [`RETRY_EVERY`].
const CONFLICT_BACKOFF: Duration = Duration::from_millis(4);

/// Whether the issuer is asked for a token before new material is stored.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) enum Probe {
    /// It is, unless the request skips checks or the probe would use the material up.
    First,
    /// Only to learn a setting that the host supplies.
    ForSettings,
    Never,
}

/// Whether the call waits for the mint that tests new material.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) enum Wait {
    Always,
    /// Only if other edits depend on the test.
    ForEdits,
    Never,
}

/// How a call verifies its change with the issuer.
#[derive(Clone, Copy)]
pub(crate) struct Verification {
    probe: Probe,
    wait: Wait,
    /// Whether the caller has just caught up with the leader.
    is_caught_up: bool,
    pub(crate) until: Instant,
}

impl Verification {
    pub(crate) fn new(probe: Probe, wait: Wait) -> Self {
        Self {
            probe,
            wait,
            is_caught_up: false,
            until: Instant::now() + MINT_WAIT,
        }
    }

    /// For a batch of changes that has asked the leader once for all of them.
    pub(crate) fn after_catching_up(self) -> Self {
        Self {
            is_caught_up: true,
            ..self
        }
    }
}

impl Operations {
    /// Plans a change in the newest state, for a caller who may make it.
    pub(crate) fn plan(
        &self,
        call: &Call,
        subject: &Subject,
        change: &ProviderChange,
    ) -> Result<Planned, Error> {
        call.require(Role::Maintainer, &subject.workspace)?;
        let permissions = Permissions {
            is_editor: call.require(Role::Editor, &subject.workspace).is_ok(),
            spans_workspaces: call
                .require(Role::Maintainer, RoleTarget::Everywhere)
                .is_ok(),
        };

        let state = self.state();
        self.bundles.load_keys(&state);
        let planned = plan::plan(&state, &self.ports, subject, change, permissions)?;

        call.require(planned.role, &subject.workspace)?;
        if planned.adds_destination {
            call.require_new_destination(&subject.workspace, "a setting that adds a destination")?;
        }
        Ok(planned)
    }

    /// Creates or changes a provider or a connector atomically. The change is applied, is
    /// [pending](Planned::is_pending), or is rejected with an error.
    pub(crate) async fn change(
        &self,
        call: &Call,
        subject: &Subject,
        mut change: ProviderChange,
        verification: Verification,
    ) -> Result<Written<Planned>, Error> {
        let permit = call.require(Role::Maintainer, &subject.workspace)?;
        let mut planned = self
            .first_plan(call, subject, &change, verification)
            .await?;

        // The issuer's response can add to the change, and then the plan is out of date.
        if Box::pin(self.check_with_issuer(&mut change, &planned, verification)).await? {
            planned = self.fresh_plan(call, subject, &change).await?;
        }

        let mut conflicts = 0;
        loop {
            // A dry run goes on, so that it can report the problem of each route.
            if let Some((name, error)) = planned.refused_routes.first()
                && !self.is_copy()
            {
                return Err(refused_with_route(name.as_str(), error));
            }

            let position = match self.commit(&permit, planned.command.clone()).await {
                Ok(position) => position,
                Err(error) => {
                    pause_before_retry(error, conflicts, verification.until).await?;
                    conflicts += 1;
                    planned = self.fresh_plan(call, subject, &change).await?;
                    continue;
                }
            };

            match self.await_outcome(&planned, position, verification).await {
                TestOutcome::Applied => {}
                TestOutcome::Pending => planned.is_pending = true,
                TestOutcome::Rejected(cause) => return Err(rejection(&planned, &cause)),
            }
            Box::pin(self.remove_settled_note(&permit, &planned)).await;
            return Ok(self.written(planned, position));
        }
    }

    /// If this fails, the next secret only asks about its issuer again.
    async fn remove_settled_note(&self, permit: &Permit, planned: &Planned) {
        let removal = planned.settled_server.as_ref().and_then(|host| {
            own_issuer::removal_of_note(self.state().providers.get(&planned.provider.id)?, host)
        });
        if let Some(removal) = removal
            && let Err(error) = self.propose(permit, removal).await
        {
            tracing::debug!(%error, "cannot record that an issuer is confirmed");
        }
    }

    /// Proposes a plan, unless it has no steps. Returns its position.
    pub(crate) async fn commit(&self, permit: &Permit, plan: ApplyPlan) -> Result<Position, Error> {
        if plan.steps().next().is_none() {
            return Ok(self.state().meta.position);
        }
        let command = Command::ApplyPlan(Box::new(plan));
        Ok(self.propose(permit, command).await?.position)
    }

    /// Plans from this replica's state, which may be out of date. That saves a round trip to the
    /// leader if the plan is [independent](Planned::is_independent) of that state. Otherwise, and
    /// after an error, the replica catches up and plans again.
    async fn first_plan(
        &self,
        call: &Call,
        subject: &Subject,
        change: &ProviderChange,
        verification: Verification,
    ) -> Result<Planned, Error> {
        self.replica.read(false).await?;
        let planned = self.plan(call, subject, change);
        if verification.is_caught_up || planned.as_ref().is_ok_and(|planned| planned.is_independent)
        {
            return planned;
        }
        self.fresh_plan(call, subject, change).await
    }

    /// Catches up with the leader, and plans again.
    async fn fresh_plan(
        &self,
        call: &Call,
        subject: &Subject,
        change: &ProviderChange,
    ) -> Result<Planned, Error> {
        self.replica.read(true).await?;
        self.plan(call, subject, change)
    }
}

/// Waits before a refused change is planned again. Returns the error if another attempt cannot
/// help.
pub(super) async fn pause_before_retry(
    error: Error,
    conflicts: u32,
    until: Instant,
) -> Result<(), Error> {
    let pause = match error.reason {
        _ if Instant::now() >= until => return Err(error),
        Reason::TicketOutstanding | Reason::Stale => RETRY_EVERY,
        // Only one of the conflicting writers wins each round. The jitter spreads the others out.
        Reason::VersionMismatch => {
            let longest = CONFLICT_BACKOFF
                .saturating_mul(2_u32.saturating_pow(conflicts))
                .min(RETRY_EVERY);
            longest * u32::from(Uuid::new_v4().as_bytes()[0]) / 255
        }
        _ => return Err(error),
    };

    tokio::time::sleep(pause).await;
    Ok(())
}

/// The error for a provider that is not changed, because one of its routes cannot be set.
pub(crate) fn refused_with_route(name: &str, error: &Error) -> Error {
    let message = format!("was not changed, because route {name} was refused: {error}");
    error::new(error.reason, message)
}

/// The error for a change whose test has failed.
fn rejection(planned: &Planned, cause: &str) -> Error {
    let mut message = format!("the new material did not mint, so nothing was changed: {cause}");
    if planned.provider.is_connector() {
        message += "; an update with --no-check stores it without a test";
    }
    error::new(Reason::MaterialRefused, message)
}
