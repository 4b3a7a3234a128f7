//! The input of the owner's state machine: what it needs to know from the replicated state, and the
//! current time.
//!
//! The credential's actor builds new `Facts` for every step. A *borrower* is a derived (narrowed)
//! credential that mints under its parent's tickets, because both use the same refresh token.

use std::sync::Arc;
use std::time::Duration;

use evermint_core::credential::{Credential, Phase};
use evermint_core::derived::{self, Derivation};
use evermint_core::doubt::{self, GraceWindow};
use evermint_core::id::{CredentialId, Position, ShardEpoch, TicketId};
use evermint_core::state::State;
use evermint_core::time::{Clocks, UnixMs};

use crate::identity::Identity;
use crate::recovery::awaited;

/// Recovery grace period: how long a replica that returns with the quorum has to commit results
/// from its journal before another replica retries a mint in doubt. Shorter if the doubt itself
/// waits less.
pub const RECOVERY_GRACE: Duration = Duration::from_secs(10);

/// How long the only voter waits after a restart or a pause before it spends a single-use refresh
/// token. Its machine may have been restored from a snapshot in which that token is outdated. The
/// wait lets replicas that joined after the snapshot contact it and reveal that.
pub const RESUME_WAIT: Duration = Duration::from_secs(5);

/// The time of a step on several clocks.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Now {
    /// All clocks of this process.
    pub clocks: Clocks,
    /// The cluster clock.
    pub cluster: UnixMs,
    /// How long this replica has been in contact with a quorum without interruption.
    pub contact_duration: Duration,
}

/// The applied state of one credential on this replica.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Facts {
    /// The newest applied position.
    pub position: Position,
    /// `None` if the credential does not exist.
    pub credential: Option<Arc<Credential>>,
    /// The epoch of the shard's assignment to this process; `None` if another one owns it.
    pub owned: Option<ShardEpoch>,
    /// Time limit of one mint.
    pub budget: Duration,
    /// How long after that limit its response is still read.
    pub late_wait: Duration,
    /// The recovery grace period that must pass before a ticket is requested.
    pub recovery_grace: Duration,
    /// Set after a lost mint at an issuer with a grace period.
    pub grace: Option<GraceRetry>,
    /// Tickets whose results are needed for revocations, although the refresh was deleted.
    pub revoked: Vec<TicketId>,
    /// Whether the issuer's rate limit, concurrency limit and circuit breaker allow a request now.
    pub is_admitted: bool,
    /// The most that this replica's cluster clock can be ahead of the leader's. The caller sets it
    /// from [`ClusterClock::lead`](crate::clock::ClusterClock::lead).
    pub max_clock_lead: Option<Duration>,
    /// No ticket is requested before this time. See [`wait_after_resume`](Self::wait_after_resume).
    pub not_before: UnixMs,
    /// The credential from which this one is derived.
    pub parent: Option<Arc<Credential>>,
    /// The derived credential that is first in line for a ticket of this one.
    pub borrower: Option<Arc<Credential>>,
}

/// When a lost mint can be retried at an issuer with a grace period.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct GraceRetry {
    /// The part of the grace period in which a retry is safe.
    pub window: GraceWindow,
    /// The earliest retry after that window, which may cost the grant.
    pub last_resort: UnixMs,
}

impl Facts {
    /// Reads the facts about credential `id` for the process `me`. `is_admitted` starts as true, so
    /// the caller has to apply the issuer's limits.
    pub fn from_state(state: &State, id: &CredentialId, me: Identity) -> Self {
        let credential = state.credentials.get(id).cloned();
        let owned = credential
            .as_ref()
            .and_then(|c| state.shards.get(&c.shard))
            .filter(|a| a.replica == me.replica && a.session == me.session)
            .map(|a| a.epoch);

        let settings = state.settings();
        let mut budget = settings.mint_budget();
        let mut late_wait = Duration::ZERO;
        let mut recovery_grace = Duration::ZERO;
        let mut grace = None;
        if let Some(credential) = credential.as_deref()
            && let Some((refresh, ..)) = credential.next_mint()
        {
            let limits = doubt::ticket_limits(state, credential, refresh);
            budget = Duration::from_millis(limits.budget_ms);
            late_wait = doubt::late_response_wait(state, credential, refresh);

            let mut last_resort = UnixMs(0);
            if let Phase::InDoubt(doubt) = &credential.phase {
                last_resort = doubt::last_resort(state, credential, refresh, doubt);

                // Waiting for a returning replica helps only if its journal may have the response.
                if doubt.waits() && !doubt.is_lost() {
                    let wait = Duration::from_millis(settings.doubt_wait_ms);
                    recovery_grace = RECOVERY_GRACE.min(wait);
                }
            }

            grace = GraceWindow::after_lost_mint(state, refresh).map(|window| GraceRetry {
                window,
                last_resort,
            });
        }

        Self {
            position: state.meta.position,
            parent: derived::parent(state, id).cloned(),
            borrower: credential
                .as_deref()
                .and_then(|c| derived::next_borrower(state, c)),
            credential,
            owned,
            budget,
            late_wait,
            recovery_grace,
            grace,
            revoked: awaited(state, id).collect(),
            is_admitted: true,
            max_clock_lead: None,
            not_before: UnixMs(0),
        }
    }

    /// Holds a single-use refresh token back for [`RESUME_WAIT`], unless it is known to be newer
    /// than the moment when the only voter resumed.
    pub fn wait_after_resume(&mut self, resumed_at: UnixMs) {
        let Some(credential) = &self.credential else {
            return;
        };
        let Some((refresh, ..)) = credential.next_mint() else {
            return;
        };

        // The refresh token is new if both its status and all of the credential's mints date from
        // after the resume. The status alone is not enough: settling a mint that the restart
        // interrupted gives an old token a new status.
        let has_no_earlier_mint = match &credential.value {
            Some(value) => value.issued_at > resumed_at,
            None => credential.attempt.0 == 0,
        };
        let is_new = has_no_earlier_mint && refresh.health().since > resumed_at;
        if refresh.has_single_use_token() && !refresh.is_logging_in() && !is_new {
            self.not_before = resumed_at + RESUME_WAIT;
        }
    }

    /// The derived credential that gets the next token, if it is due before the credential itself.
    pub fn next_borrower(&self) -> Option<&Arc<Credential>> {
        let (own, _) = self.credential.as_ref()?.due()?;
        let is_first = |child: &&Arc<Credential>| child.due().is_some_and(|(due, _)| due < own);
        self.borrower.as_ref().filter(is_first)
    }

    /// The parent and the derived credential, if a mint is for a derived one: either `credential`
    /// itself, or a `borrower` of its ticket.
    pub fn derivation(
        &self,
        credential: &Arc<Credential>,
        borrower: Option<&Arc<Credential>>,
    ) -> Option<Derivation> {
        let (parent, child) = match borrower {
            Some(child) => (Some(Arc::clone(credential)), Arc::clone(child)),
            None if credential.is_derived() => (self.parent.clone(), Arc::clone(credential)),
            None => return None,
        };
        Some(Derivation { parent, child })
    }

    /// The time of the next mint, as seen at `now`.
    pub(super) fn due_at(&self, now: UnixMs) -> Option<UnixMs> {
        let credential = self.credential.as_ref()?;
        if credential.borrows_tickets() {
            // The owner of its parent mints for it.
            return None;
        }

        let (due, _) = self.next_borrower().unwrap_or(credential).due()?;
        let due = due.max(self.not_before);

        // The stored due time assumes a retry within the window. An owner that has missed it must
        // not send the refresh token any sooner than at an issuer without a grace period.
        match self.grace {
            Some(grace) if now > grace.window.last_start => Some(due.max(grace.last_resort)),
            Some(_) | None => Some(due),
        }
    }

    /// Whether `ticket` is that of the running mint. Unlike `is_open`, this excludes a mint in
    /// doubt.
    pub(super) fn is_current(&self, ticket: TicketId) -> bool {
        let current = self.credential.as_ref().and_then(|c| c.ticket());
        current.is_some_and(|t| t.id == ticket)
    }

    /// Whether the outcome of `ticket` is still open.
    pub(super) fn is_open(&self, ticket: TicketId) -> bool {
        let open = self.credential.as_deref().and_then(Credential::open_ticket);
        open.is_some_and(|t| t.id == ticket)
    }
}
