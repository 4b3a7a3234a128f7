//! Decides which of the mints that wait for an issuer goes first.
//!
//! After an outage, most mints in the queue are for readers who gave up long ago. The log cannot
//! say who is still there, because that would take a write per reader and second. So a gateway
//! *announces* its waiting readers to the owner directly, once per second.
//!
//! A priority only orders a queue before the ticket. No mint is dropped, and a lost announcement
//! causes at most a delay.

use std::time::Duration;

use crate::credential::{Credential, Reason, Refresh};
use crate::state::State;
use crate::strategy::ReplayPolicy;
use crate::time::UnixMs;
use crate::version::Feature;

/// The longest time for which a reader waits for a mint.
pub const READER_WAIT: Duration = Duration::from_secs(10);

/// How long a reader counts as waiting after its request or its last announcement.
pub const READER_TIMEOUT: Duration = Duration::from_secs(3);

/// The retries of a lost mint that fit into a grace period of half a minute.
const TIMED_RETRIES: u32 = 4;

/// Over HTTP, a token is not served in its last second.
const UNSERVED_END: Duration = Duration::from_secs(1);

/// The classes of mints, the most urgent first.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Priority {
    /// A reader without a token or a login is waiting now, or a lost mint may still be in the
    /// issuer's grace period.
    Awaited,
    /// The token has to be replaced before it expires, or somebody has asked for a new one.
    Scheduled,
    /// A keep-alive, or the mint of a connection whose token has expired and whose readers have
    /// left.
    Background,
}

/// The priority of a mint at one moment.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Rank {
    /// The class of the mint.
    pub priority: Priority,
    /// When it may drop without a change of the credential.
    pub until: Option<UnixMs>,
}

impl From<Priority> for Rank {
    fn from(priority: Priority) -> Self {
        Self {
            priority,
            until: None,
        }
    }
}

impl Credential {
    /// The time from which readers get no token; `None` if the current one does not expire.
    pub fn lacks_token_from(&self) -> Option<UnixMs> {
        match &self.value {
            Some(value) => Some(value.expires_at?.minus(UNSERVED_END)),
            None => Some(UnixMs(0)),
        }
    }

    /// The priority of the next mint, if a reader was last announced at `announced_at`.
    pub fn rank(&self, state: &State, announced_at: Option<UnixMs>, now: UnixMs) -> Rank {
        let Some((refresh, due_at, reason)) = self.next_mint() else {
            return Priority::Scheduled.into();
        };
        if refresh.is_logging_in() || self.has_timed_retry() {
            return Priority::Awaited.into();
        }

        // The retry that shows whether a server error has cost the grant must not wait behind the
        // keep-alives that would cost more.
        let unawaited = if self.has_decisive_retry() {
            Priority::Scheduled
        } else {
            Priority::Background
        };
        if self.is_keep_alive() && state.has(Feature::FairQueues) {
            return unawaited.into();
        }

        let lacks_token_from = self.lacks_token_from();
        if lacks_token_from.is_none_or(|from| now < from) {
            return Rank {
                priority: Priority::Scheduled,
                until: lacks_token_from,
            };
        }

        // A reader's request makes the mint due, so a mint that starts promptly needs no
        // announcement.
        let requested_at = refresh.is_wanted().then_some(due_at);
        if let Some(seen_at) = announced_at.max(requested_at)
            && now < seen_at + READER_TIMEOUT
        {
            return Rank {
                priority: Priority::Awaited,
                until: Some(seen_at + READER_TIMEOUT),
            };
        }

        if self.serves_only_readers(state, reason) {
            unawaited.into()
        } else {
            Priority::Scheduled.into()
        }
    }

    /// Whether the next mint repeats a lost one, and saves the grant only if it is sent in time.
    /// Without a known grace period, that applies to the first retries.
    fn has_timed_retry(&self) -> bool {
        let Some(refresh) = self.refresh.as_ref().filter(|_| self.has_lost_mint()) else {
            return false;
        };
        match refresh.config.replay {
            ReplayPolicy::Grace(_) => true,
            ReplayPolicy::Safe => false,
            ReplayPolicy::Strict => {
                self.awaits_first_retry()
                    || (refresh.lost.is_some() && refresh.failures() <= TIMED_RETRIES)
            }
        }
    }

    /// Whether the next mint is one of the first retries with a single-use token that may be spent.
    pub fn has_decisive_retry(&self) -> bool {
        let is_first =
            |refresh: &Refresh| refresh.may_have_spent_token() && refresh.failures() == 1;
        self.has_timed_retry() || self.refresh.as_ref().is_some_and(is_first)
    }

    /// Whether a mint since the last success is in doubt, or was given up as lost.
    pub fn has_lost_mint(&self) -> bool {
        self.doubt().is_some() || self.refresh.iter().any(|refresh| refresh.lost.is_some())
    }

    /// Whether it is a connection whose next mint no operator depends on.
    fn serves_only_readers(&self, state: &State, reason: Reason) -> bool {
        let tests_new_client = || {
            let canary = state.canary_of(&self.client_source());
            canary.is_some_and(|canary| canary.id == self.id)
        };
        matches!(reason, Reason::First | Reason::Due | Reason::Retry)
            && self.is_routine_refresh()
            && !tests_new_client()
    }
}
