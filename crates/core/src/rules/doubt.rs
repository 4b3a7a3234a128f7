//! Calculates when a mint in doubt is retried, and how long tickets last at an issuer with a grace
//! period.
//!
//! A mint is *in doubt* if its response was lost, so that the issuer may have replaced the refresh
//! token. Sending the old token again can then revoke the grant. The refresh's `ReplayPolicy`
//! decides what happens:
//! - `Safe`: the old token stays valid, so the retry need not wait.
//! - `Grace`: the issuer accepts the old token for a short *grace period*, so the retry has to fit
//!   into a `GraceWindow`.
//! - `Strict`, or after that window: the retry is a *last resort*. It is postponed, because the
//!   replica that ran the mint may still deliver the response from its journal.

use std::time::Duration;

use crate::credential::{Credential, Doubt, Phase, Refresh, ResponseStatus};
use crate::derived;
use crate::id::{CredentialId, ReplicaId};
use crate::refresh::Served;
use crate::state::State;
use crate::strategy::ReplayPolicy;
use crate::time::UnixMs;
use crate::version::Feature;

/// Maximum time that is reserved for each of two steps of a retry: from the ticket to the send, and
/// from there to the issuer.
const RESERVE_MAX: Duration = Duration::from_secs(2);

/// A grace period shortens a ticket to no less than `ticket_ttl` divided by this number.
const TTL_DIVISOR_MAX: u64 = 6;

/// The part of an issuer's grace period in which a refresh token is sent again.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct GraceWindow {
    /// The latest time for the ticket.
    pub last_start: UnixMs,
    /// The latest time for the request. Its response may come later.
    pub last_send: UnixMs,
}

impl GraceWindow {
    /// The window after a lost mint. It counts from the first mint that may have used the token.
    pub fn after_lost_mint(state: &State, refresh: &Refresh) -> Option<Self> {
        let grace = Duration::from_millis(grace_ms(state, refresh)?);
        let reserve = (grace / 10).min(RESERVE_MAX);
        let last_send = refresh.lost.as_ref()?.at + (grace - reserve);
        Some(Self {
            last_start: last_send.minus(reserve),
            last_send,
        })
    }

    /// Brings the retry at `retry_at` forward if necessary, so that several retries fit into the
    /// rest of the window.
    pub(crate) fn limit(self, retry_at: UnixMs, now: UnixMs) -> UnixMs {
        const DELAY_MIN: Duration = Duration::from_millis(100);
        retry_at.min(now + (self.last_start.since(now) / 4).max(DELAY_MIN))
    }
}

fn grace_ms(state: &State, refresh: &Refresh) -> Option<u64> {
    let counts = state.has(Feature::DoubtProspects) && refresh.config.strategy.consumes_material();
    match refresh.config.replay {
        ReplayPolicy::Grace(ms) if counts => Some(ms),
        ReplayPolicy::Grace(_) | ReplayPolicy::Safe | ReplayPolicy::Strict => None,
    }
}

/// The limits of a ticket, in milliseconds.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct TicketLimits {
    /// Its validity on the leader's clock.
    pub ttl_ms: u64,
    /// How long its owner works under it.
    pub budget_ms: u64,
}

/// The limits of the next ticket of `refresh`, which is the credential's refresh or its trial.
///
/// The first use of a token ends within half of the grace period, so that a retry fits after a
/// request that hangs or an owner that crashes. A retry waits the full time for its response, so a
/// slow issuer still succeeds.
pub fn ticket_limits(state: &State, credential: &Credential, refresh: &Refresh) -> TicketLimits {
    let settings = state.settings();
    let full = settings.ticket_ttl_ms.max(1);
    let least = full / TTL_DIVISOR_MAX;
    let is_trial = credential.trial().map(|t| t.refresh.epoch) == Some(refresh.epoch);
    let ttl_ms = match grace_ms(state, refresh) {
        Some(grace) if grace > least && refresh.lost.is_none() && !is_trial => {
            (grace / 2).clamp(least, full)
        }
        Some(_) | None => full,
    };
    TicketLimits {
        ttl_ms,
        budget_ms: ttl_ms.saturating_sub(settings.margin_ms(ttl_ms)),
    }
}

/// The time until which the material of a mint in doubt must not be tried again, calculated at
/// `at`.
pub(crate) fn until(
    state: &State,
    credential: &Credential,
    refresh: &Refresh,
    doubt: &Doubt,
    at: UnixMs,
) -> UnixMs {
    let is_safe = match (
        refresh.config.replay,
        GraceWindow::after_lost_mint(state, refresh),
    ) {
        _ if !refresh.config.strategy.consumes_material() => true,
        (ReplayPolicy::Safe, _) => true,
        (ReplayPolicy::Strict, _) => false,
        (ReplayPolicy::Grace(_), Some(window)) => at <= window.last_start,
        // Below level 3, an owner may send the request until the end of its ticket.
        (ReplayPolicy::Grace(ms), None) => {
            let spent_at = refresh.lost.as_ref();
            let spent_at = spent_at.map_or(doubt.ticket.granted_at, |lost| lost.at);
            let latest = at + Duration::from_millis(state.settings().ticket_ttl_ms);
            latest <= spent_at + Duration::from_millis(ms)
        }
    };

    if is_safe {
        doubt.since
    } else {
        last_resort(state, credential, doubt)
    }
}

/// When the old refresh token is sent again, although the issuer may revoke the grant for it.
///
/// This is as late as the current access tokens allow, but not before the ticket's replica has had
/// time to deliver the response from its journal. If that response is certainly lost and somebody
/// is waiting for a token, the retry is not postponed.
pub fn last_resort(state: &State, credential: &Credential, doubt: &Doubt) -> UnixMs {
    let earliest = match doubt.response {
        ResponseStatus::Lost { not_before } => not_before.max(doubt.since),
        ResponseStatus::Unknown | ResponseStatus::Awaited => {
            doubt.since + Duration::from_millis(state.settings().doubt_wait_ms)
        }
    };
    if doubt.is_wanted && doubt.is_lost() {
        return earliest;
    }

    // Derived credentials that mint under this credential's tickets are blocked too, so their
    // tokens also limit the wait.
    let borrowers = derived::borrowers(state, &credential.id);
    let borrowed = borrowers.filter_map(|child| served(child));
    let borrowed = borrowed.filter(|value| value.expires_at > doubt.since);
    let values = served(credential).into_iter().chain(borrowed);
    let first = values.map(Served::mandatory_from).min();
    first.map_or(earliest, |first| first.max(earliest))
}

/// The credential whose retry in doubt would be brought forward if somebody needed a new token of
/// `id`: that one, or the parent whose tickets it borrows.
pub fn deferred_retry<'a>(state: &'a State, id: &CredentialId) -> Option<&'a Credential> {
    let mut in_doubt = state.credentials.get(id)?;
    if in_doubt.borrows_tickets() {
        in_doubt = derived::parent(state, id)?;
    }
    let is_deferred = matches!(&in_doubt.phase, Phase::InDoubt(doubt) if !doubt.is_wanted);
    (is_deferred && state.has(Feature::FairQueues)).then_some(in_doubt)
}

/// The number of running or in-doubt mints whose responses can reach the cluster only through
/// `replica`. This scans all credentials.
pub fn answers_owed(state: &State, replica: ReplicaId) -> usize {
    let is_owed = |credential: &Credential| {
        let awaited = credential.doubt();
        let awaited = awaited.filter(|doubt| doubt.response == ResponseStatus::Awaited);
        let tickets = [credential.ticket(), awaited.map(|doubt| &doubt.ticket)];
        tickets.into_iter().flatten().any(|t| t.owner == replica)
    };
    state.credentials.values().filter(|c| is_owed(c)).count()
}

/// The issue time and expiry of the credential's value; `None` if it has no value, or the value
/// does not expire.
pub(crate) fn served(credential: &Credential) -> Option<Served> {
    let value = credential.value.as_ref()?;
    Some(Served {
        issued_at: value.issued_at,
        expires_at: value.expires_at?,
    })
}
