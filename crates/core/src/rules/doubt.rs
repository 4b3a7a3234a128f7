//! Calculates when a mint in doubt is retried, how early a mint has to begin for that, and how long
//! tickets last at an issuer with a grace period.
//!
//! A mint is *in doubt* if its response was lost, so that the issuer may have replaced the refresh
//! token. Sending the old token again can then revoke the grant. The refresh's `ReplayPolicy`
//! decides what happens:
//! - `Safe`: the old token stays valid, so the retry need not wait.
//! - `Grace`: the issuer accepts the old token for a short *grace period*, so the retry has to fit
//!   into a `GraceWindow`.
//! - `Strict`, or after that window: the retry is a *last resort*. It is postponed while the replica
//!   that ran the mint may still deliver the response. Otherwise it is sent within seconds, because
//!   many issuers have a grace period that no profile knows.

use std::time::Duration;

use crate::credential::{Credential, Doubt, Phase, Refresh, RefreshConfig, ResponseStatus};
use crate::derived;
use crate::id::{CredentialId, Generation, ReplicaId};
use crate::refresh::{self, Served};
use crate::settings::Settings;
use crate::state::State;
use crate::strategy::ReplayPolicy;
use crate::time::UnixMs;
use crate::version::Feature;

/// Maximum time that is reserved for each of two steps of a retry: from the ticket to the send, and
/// from there to the issuer.
const RESERVE_MAX: Duration = Duration::from_secs(2);

/// A grace period shortens a ticket to no less than `ticket_ttl` divided by this number.
const TTL_DIVISOR_MAX: u64 = 6;

/// The most of a token's lifetime that is reserved for a last resort and its failures.
const LAST_RESORT_RESERVE_MAX: Duration = Duration::from_secs(300);

/// The time in milliseconds from the request for a token until its replacement: as
/// [`refresh::due_after_ms`], or sooner if the token would otherwise expire while the cluster waits
/// for an owner that has failed.
pub fn due_after_ms(
    state: &State,
    config: &RefreshConfig,
    credential: &CredentialId,
    generation: Generation,
    lifetime_ms: u64,
) -> u64 {
    let usual = refresh::due_after_ms(config, credential, generation, lifetime_ms);
    if config.timing.refresh_before_ms.is_some() || !waits_for_absent_owner(state, config) {
        return usual;
    }

    let needed = lead_for_failed_owner_ms(&state.settings(), lifetime_ms);
    if lifetime_ms - usual >= needed {
        return usual;
    }

    let longest = (needed + needed / 10).min(lifetime_ms / 2);
    let spread = longest.saturating_sub(needed);
    let lead = longest - refresh::jitter(credential, ("due", generation.0), spread);
    let not_before = config.timing.not_before_ms.unwrap_or(0);
    (lifetime_ms - lead).max(not_before).min(usual)
}

/// How long before its expiry a token has to be replaced, to outlast a failure of the owner in that
/// mint. Each further mint can lose the grant, so a short token is prepared only for a short failure.
fn lead_for_failed_owner_ms(settings: &Settings, lifetime_ms: u64) -> u64 {
    let absence = settings.ticket_ttl_ms + settings.doubt_wait_ms;

    // A restarted owner waits one margin for the issuer. The other is for its start and the retry.
    let restart = 2 * settings.ticket_margin_ms;

    if lifetime_ms >= absence + absence / 2 {
        absence + restart
    } else if lifetime_ms >= 2 * restart {
        restart
    } else {
        0
    }
}

/// Whether another replica would take over from an owner that fails during a mint, but could not
/// retry before the end of `doubt_wait`.
fn waits_for_absent_owner(state: &State, config: &RefreshConfig) -> bool {
    let shortest_ticket_ms = state.settings().ticket_ttl_ms / TTL_DIVISOR_MAX;
    let is_retry_risky = match config.replay {
        ReplayPolicy::Safe => false,
        ReplayPolicy::Grace(ms) => ms <= shortest_ticket_ms,
        ReplayPolicy::Strict => true,
    };
    is_retry_risky
        && config.strategy.consumes_material()
        && state.replicas.len() > 1
        && state.has(Feature::EarlyRetries)
}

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

/// The issuer's grace period, if retries are fitted into it.
fn grace_ms(state: &State, refresh: &Refresh) -> Option<u64> {
    // Material that no mint uses up needs no window, and replicas below level 3 know none.
    if !refresh.config.strategy.consumes_material() || !state.has(Feature::DoubtRecovery) {
        return None;
    }

    match refresh.config.replay {
        ReplayPolicy::Grace(ms) => Some(ms),
        ReplayPolicy::Safe | ReplayPolicy::Strict => None,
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
    let shortest = full / TTL_DIVISOR_MAX;

    // A trial whose response is lost is rejected, so it needs no time for a retry.
    let is_trial = credential.trial().map(|t| t.refresh.epoch) == Some(refresh.epoch);
    let is_first_use = refresh.lost.is_none() && !is_trial;

    // If even the shortest ticket outlasts the grace period, shortening gains nothing.
    let ttl_ms = match grace_ms(state, refresh) {
        Some(grace) if is_first_use && grace > shortest => (grace / 2).clamp(shortest, full),
        Some(_) | None => full,
    };
    TicketLimits {
        ttl_ms,
        budget_ms: ttl_ms.saturating_sub(settings.margin_ms(ttl_ms)),
    }
}

/// How long after its budget the next mint of `refresh` keeps reading a response that may have the
/// only valid refresh token. It ends a margin before another replica could send the retry.
///
/// It is zero if a retry is safe by then, and for a trial or a login, which leave no grant to save.
pub fn late_response_wait(state: &State, credential: &Credential, refresh: &Refresh) -> Duration {
    let is_trial = credential.trial().map(|t| t.refresh.epoch) == Some(refresh.epoch);
    let first_sent_at = refresh.lost.as_ref().map_or(state.meta.clock, |l| l.at);
    let budget = Duration::from_millis(ticket_limits(state, credential, refresh).budget_ms);
    let is_grace_left = grace_ms(state, refresh)
        .is_some_and(|ms| state.meta.clock + budget < first_sent_at + Duration::from_millis(ms));

    let can_save_grant =
        refresh.has_single_use_token() && !is_grace_left && !is_trial && !refresh.is_logging_in();
    if can_save_grant && state.has(Feature::PromptRetries) {
        Duration::from_millis(state.settings().doubt_wait_ms)
    } else {
        Duration::ZERO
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
    if is_retry_safe(state, refresh, doubt, at) {
        doubt.since
    } else {
        last_resort(state, credential, refresh, doubt)
    }
}

/// Whether a retry at `at` cannot make the issuer revoke the grant, even if the lost mint was
/// processed.
fn is_retry_safe(state: &State, refresh: &Refresh, doubt: &Doubt, at: UnixMs) -> bool {
    // A key or a client secret can be sent any number of times, whatever the replay policy says.
    if !refresh.config.strategy.consumes_material() {
        return true;
    }

    let grace = match refresh.config.replay {
        ReplayPolicy::Safe => return true,
        ReplayPolicy::Strict => return false,
        ReplayPolicy::Grace(ms) => Duration::from_millis(ms),
    };
    if let Some(window) = GraceWindow::after_lost_mint(state, refresh) {
        return at <= window.last_start;
    }

    // Without a window, an owner may send the request until the end of its ticket. So the whole
    // ticket has to fit into the grace period.
    let spent_at = match &refresh.lost {
        Some(lost) => lost.at,
        None => doubt.ticket.granted_at,
    };
    let latest_send = at + Duration::from_millis(state.settings().ticket_ttl_ms);
    latest_send <= spent_at + grace
}

/// When the old refresh token is sent again, although the issuer may revoke the grant for it.
///
/// This is as late as the current access tokens allow, but not before the ticket's replica has had
/// time to deliver the response from its journal. It is not postponed if that response is certainly
/// lost, or if an operator has asked for the retry.
pub fn last_resort(
    state: &State,
    credential: &Credential,
    refresh: &Refresh,
    doubt: &Doubt,
) -> UnixMs {
    let earliest = match doubt.response {
        ResponseStatus::Lost { not_before } => not_before.max(doubt.since),
        ResponseStatus::Unknown | ResponseStatus::Awaited => {
            doubt.since + Duration::from_millis(state.settings().doubt_wait_ms)
        }
    };
    if doubt.is_forced || (doubt.is_wanted && doubt.is_lost()) {
        return earliest;
    }

    // A new token is needed some time before the old one expires. Derived credentials that mint
    // under this credential's tickets are blocked too, so their tokens also limit the wait.
    let first_needed_at = derived::borrowers(state, &credential.id)
        .filter_map(|child| served(child))
        .filter(|token| token.expires_at > doubt.since)
        .chain(served(credential))
        .map(|token| postponement_end(state, token, Some(doubt)))
        .min();
    let Some(needed_at) = first_needed_at else {
        return earliest;
    };
    let prompt_at = prompt_retry_at(state, refresh, doubt).unwrap_or(needed_at);
    prompt_at.min(needed_at).max(earliest)
}

/// When the issuer has finished a request whose response is certainly lost. The pause grows if the
/// retries get lost too.
///
/// `None` if the failure asks for a wait as long as that for a journal. The response is then stored
/// for an operator to read, or the issuer has asked for it.
fn prompt_retry_at(state: &State, refresh: &Refresh, doubt: &Doubt) -> Option<UnixMs> {
    let settings = state.settings();
    let ResponseStatus::Lost { not_before } = doubt.response else {
        return None;
    };
    let long_wait_end = doubt.since + Duration::from_millis(settings.doubt_wait_ms);
    if not_before >= long_wait_end || !state.has(Feature::PromptRetries) {
        return None;
    }

    let failing_for = doubt.ticket.granted_at.since(refresh.lost.as_ref()?.at);
    let pause = failing_for
        .min(Duration::from_millis(settings.backoff_cap_ms))
        .max(Duration::from_millis(settings.ticket_margin_ms));
    Some(doubt.since + pause)
}

/// The latest time for a last resort that has to replace `token`.
///
/// The retry may fail, for example in an outage of the issuer, so it gets the last eighth of the
/// token's lifetime. It gets a quarter if no journal can make use of that time.
pub(crate) fn postponement_end(state: &State, token: Served, doubt: Option<&Doubt>) -> UnixMs {
    if !state.has(Feature::EarlyRetries) {
        return token.mandatory_from();
    }

    let lifetime = token.expires_at.since(token.issued_at);
    let with_reserve = |part: Duration| token.expires_at.minus(part.min(LAST_RESORT_RESERVE_MAX));
    match doubt {
        Some(doubt) if doubt.is_lost() => {
            // The issuer may still be working on the lost request.
            let margin = Duration::from_millis(state.settings().ticket_margin_ms);
            let issuer_done = (doubt.since + margin).min(token.mandatory_from());
            with_reserve(lifetime / 4).max(issuer_done)
        }
        Some(_) | None => with_reserve(lifetime / 8),
    }
}

/// Whether an operator's rotation would make the retry come sooner, although the ticket's replica
/// may still have the response.
pub fn can_be_forced(state: &State, doubt: &Doubt) -> bool {
    let wait_end = doubt.since + Duration::from_millis(state.settings().doubt_wait_ms);
    state.has(Feature::EarlyRetries) && !doubt.is_lost() && doubt.until > wait_end
}

/// Finds the mint in doubt that keeps `id` from getting a new token, and returns its credential:
/// `id` itself, or the parent under whose tickets it is minted. `None` if there is no such doubt,
/// or if it is already recorded that somebody waits for the retry.
pub fn deferred_retry<'a>(state: &'a State, id: &CredentialId) -> Option<&'a Credential> {
    // Replicas below this level do not record that somebody waits for a retry.
    if !state.has(Feature::FairQueues) {
        return None;
    }

    let credential = ticket_holder(state, id)?;
    match &credential.phase {
        Phase::InDoubt(doubt) if !doubt.is_wanted => Some(credential),
        Phase::InDoubt(_) | Phase::Idle | Phase::Ticketed(_) => None,
    }
}

/// The credential under whose tickets `id` is minted: itself, or its parent.
pub(crate) fn ticket_holder<'a>(state: &'a State, id: &CredentialId) -> Option<&'a Credential> {
    let mut credential = state.credentials.get(id)?;
    if credential.borrows_tickets() {
        credential = derived::parent(state, id)?;
    }
    Some(credential)
}

/// The number of running or in-doubt mints whose responses can reach the cluster only through
/// `replica`.
pub fn answers_owed(state: &State, replica: ReplicaId) -> usize {
    let is_owed = |credential: &Credential| {
        let awaited = credential.doubt();
        let awaited = awaited.filter(|doubt| doubt.response == ResponseStatus::Awaited);
        let tickets = [credential.ticket(), awaited.map(|doubt| &doubt.ticket)];
        tickets.into_iter().flatten().any(|t| t.owner == replica)
    };

    // During a trial, a credential can have both a ticket and a doubt.
    let only_in_doubt = state
        .credentials_in_doubt()
        .filter(|c| c.ticket().is_none());
    let open = state.ticketed().chain(only_in_doubt);
    open.filter(|credential| is_owed(credential)).count()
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
