//! Reads of tokens that the issuer revokes when it mints the next one.
//!
//! Readers are told that such a token expires when its next mint may begin. No reader can bring
//! that mint forward, because that would revoke the token of the others.

use std::time::Duration;

use evermint_core::credential::{Credential, Phase};
use evermint_core::state::State;
use evermint_core::time::UnixMs;

use crate::operations::Operations;

/// The shortest lifetime that is reported to a reader. Clients count in whole seconds, and some
/// take 0 for "never".
const LIFETIME_MIN: Duration = Duration::from_secs(1);

/// How long a read waits for the token of a mint that is due.
pub(super) const WAIT_MAX: Duration = Duration::from_secs(3);

/// Reads do not wait for a mint that is overdue by more than this: the leader or the issuer is
/// unavailable.
const OVERDUE_MAX: Duration = Duration::from_secs(5);

impl Operations {
    /// Whether the next mint of a credential revokes its token.
    pub(crate) fn ends_old_token(&self, state: &State, credential: &Credential) -> bool {
        let provider = state.providers.get(&credential.id.provider);
        let provider = provider.filter(|_| credential.refresh.is_some());
        let catalog = &self.ports.catalog;
        let found = provider.and_then(|p| catalog.for_type(state, &p.workspace, &p.kind));
        found.is_some_and(|found| found.profile().ends_old_token(credential))
    }
}

/// When the next mint may reach the issuer; `None` if no mint will run.
fn next_mint(state: &State, credential: &Credential) -> Option<UnixMs> {
    let running = credential.ticket().map(|ticket| ticket.granted_at);
    let due = || credential.due().map(|(at, _)| at);
    running
        .or_else(|| credential.wanted_from(state))
        .or_else(due)
}

/// The expiry to report for a token that expires at `end`, unless the next mint revokes it earlier.
pub(super) fn reported_expiry(
    state: &State,
    credential: &Credential,
    end: UnixMs,
    now: UnixMs,
) -> UnixMs {
    next_mint(state, credential).map_or(end, |at| at.max(now + LIFETIME_MIN).min(end))
}

/// Whether a first attempt to replace the token has just begun, or begins before a reader could use
/// the token. Reads do not wait for a retry.
pub(super) fn is_imminent(state: &State, credential: &Credential, now: UnixMs) -> bool {
    let is_first = credential
        .refresh
        .as_ref()
        .is_some_and(|r| r.failures() == 0)
        && !matches!(credential.phase, Phase::InDoubt(_));
    let is_near = |at: UnixMs| at < now + LIFETIME_MIN && now < at + OVERDUE_MAX;
    let begins =
        credential.is_wanted_at(state, now) || next_mint(state, credential).is_some_and(is_near);
    is_first && credential.value.is_some() && begins
}
