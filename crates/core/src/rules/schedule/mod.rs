//! Decides when a credential is minted next, and why.
//!
//! Each event is one pure method of `Scheduler`, which returns the complete new `Schedule` of a
//! refresh. No other module can make a `Schedule`, or write its fields in a [`Refresh`].
//! `docs/concepts/refresh.md` has a table of the events, which `tests/state/schedule.rs` checks.
//!
//! The events are in `success`, `failure`, `doubt`, `readers` and `changes`. A reader can skip
//! `earlier_levels`. [`crate::refresh`] and [`crate::doubt`] have the arithmetic.

mod changes;
mod doubt;
mod earlier_levels;
mod failure;
mod readers;
mod stored;
mod success;

use std::time::Duration;

pub(crate) use changes::Obstacle;
pub use stored::Refresh;

use crate::backoff::Backoff;
use crate::credential::{Health, Reason, Verdict};
use crate::mint::FailureKind;
use crate::state::State;
use crate::time::UnixMs;

/// The result of an event. The methods of [`Refresh`] with the same names describe the fields.
#[must_use]
pub(crate) struct Schedule {
    due_at: UnixMs,
    early_from: UnixMs,
    due_reason: Reason,
    failures: u32,
    health: Health,
    is_wanted: bool,
    backoff: Option<Backoff>,
}

impl Schedule {
    fn with(self, health: Health) -> Self {
        Self { health, ..self }
    }
}

/// What the events of one refresh are decided from.
pub(crate) struct Scheduler<'a> {
    state: &'a State,
    /// The refresh, with its schedule from before the event.
    refresh: &'a Refresh,
    now: UnixMs,
}

impl<'a> Scheduler<'a> {
    pub(crate) fn new(state: &'a State, refresh: &'a Refresh, now: UnixMs) -> Self {
        Self {
            state,
            refresh,
            now,
        }
    }

    /// The stored schedule with another time and reason.
    fn due_for(&self, due_at: UnixMs, due_reason: Reason) -> Schedule {
        Schedule {
            due_at,
            due_reason,
            early_from: self.refresh.early_from,
            failures: self.refresh.failures,
            health: self.refresh.health.clone(),
            is_wanted: self.refresh.is_wanted,
            backoff: self.refresh.backoff().copied(),
        }
    }

    /// The stored schedule with another time.
    fn due(&self, due_at: UnixMs) -> Schedule {
        self.due_for(due_at, self.refresh.due_reason)
    }

    /// `reason`, unless an operator's rotation is still open: only a new ticket fulfils that.
    fn unless_rotating(&self, reason: Reason) -> Reason {
        match self.refresh.due_reason {
            Reason::Rotate => Reason::Rotate,
            _ => reason,
        }
    }

    fn in_ms(&self, delay_ms: u64) -> UnixMs {
        self.now + Duration::from_millis(delay_ms)
    }

    fn health(&self, verdict: Verdict, cause: &str, remedy: &str) -> Health {
        health(verdict, cause, remedy, self.now)
    }
}

/// A status that does not stop the mints.
fn health(verdict: Verdict, cause: &str, remedy: &str, since: UnixMs) -> Health {
    Health {
        verdict,
        cause: cause.to_owned(),
        remedy: remedy.to_owned(),
        since,
        is_final: false,
        kind: FailureKind::Other,
    }
}
