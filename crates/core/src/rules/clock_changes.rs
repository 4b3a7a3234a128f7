//! Tells time that has certainly passed from time that only the wall clocks claim.
//!
//! While a leader runs, its monotonic clock measures the time between log entries. If the cluster
//! clock advances by more than that, it has *jumped*. Either all replicas were stopped or
//! suspended, or wall clocks are wrong, and nobody can tell which. Evermint therefore treats the
//! time of a jump in two ways:
//!
//! - It counts for *access*: whatever appears to have expired is denied immediately.
//! - It does not count for *deletion*, until the jump has stood for [`CONFIRMATION_TIME`].
//!
//! When wrong wall clocks are set right, the leader records a *correction*. The time that a jump
//! and a correction have in common never passed, so it is given back to everything that began
//! before both. A correction without a jump means that the wall clocks were set back, and extends
//! nothing.

use std::time::Duration;

use serde::{Deserialize, Serialize};

use crate::provider::Sandbox;
use crate::state::State;
use crate::time::{UnixMs, millis};
use crate::version::Feature;

/// A smaller difference between the cluster clock and the measured time is not a jump.
pub const JUMP_MIN: Duration = Duration::from_secs(5);

/// A jump or a correction is final, and is forgotten, once the cluster has run for this long after
/// it.
pub const CONFIRMATION_TIME: Duration = Duration::from_secs(7 * 86_400);

/// The most changes that the state keeps. Beyond that, it forgets the smallest one.
const CHANGES_MAX: usize = 32;

/// The recent jumps and corrections of the cluster clock, the oldest first.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct ClockChanges(Vec<ClockChange>);

#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
struct ClockChange {
    kind: ChangeKind,
    /// The cluster time after the change.
    at: UnixMs,
    length_ms: u64,
}

/// The two ways in which wall clocks can disagree with the measured time.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) enum ChangeKind {
    /// The wall clocks went forward, and the cluster clock followed them.
    Jump,
    /// The wall clocks went back, and the cluster clock stayed ahead of them.
    Correction,
}

impl ClockChanges {
    /// The time since `start` that no monotonic clock has measured.
    pub fn jumped_since(&self, start: UnixMs) -> Duration {
        self.total(ChangeKind::Jump, start)
    }

    /// The part of the jumps since `start` that corrections have shown to be wrong.
    pub fn undone_since(&self, start: UnixMs) -> Duration {
        let corrected = self.total(ChangeKind::Correction, start);
        self.jumped_since(start).min(corrected)
    }

    /// The part of the jumps since `start` that may still turn out to be wrong.
    pub fn uncertain_since(&self, start: UnixMs) -> Duration {
        self.jumped_since(start) - self.undone_since(start)
    }

    /// How much too old something can look, because of jumps that may still turn out to be wrong.
    ///
    /// This is the largest [`uncertain_since`](Self::uncertain_since) for any start. The earliest
    /// start is not enough, because there an old correction can cancel a later jump.
    pub fn date_uncertainty(&self) -> Duration {
        let just_before = |change: &ClockChange| change.at.minus(Duration::from_millis(1));
        let starts = self.0.iter().map(just_before);
        let uncertain = starts.map(|start| self.uncertain_since(start));
        uncertain.max().unwrap_or_default()
    }

    /// The cluster time after the newest jump.
    pub(crate) fn last_jump_at(&self) -> Option<UnixMs> {
        let newest = self.0.iter().rfind(|c| c.kind == ChangeKind::Jump)?;
        Some(newest.at)
    }

    pub(crate) fn record(&mut self, kind: ChangeKind, at: UnixMs, length: Duration) {
        self.0.push(ClockChange {
            kind,
            at,
            length_ms: millis(length),
        });

        if self.0.len() > CHANGES_MAX
            && let Some(smallest) = (0..self.0.len()).min_by_key(|n| self.0[*n].length_ms)
        {
            self.0.remove(smallest);
        }
    }

    /// Forgets the changes that have become final by `now`.
    pub(crate) fn forget_confirmed(&mut self, now: UnixMs) {
        // Later jumps do not count as time for which the cluster has run.
        while let Some(oldest) = self.0.first()
            && oldest.at + CONFIRMATION_TIME + self.jumped_since(oldest.at) <= now
        {
            self.0.remove(0);
        }
    }

    fn total(&self, kind: ChangeKind, start: UnixMs) -> Duration {
        let changes = self.0.iter().filter(|c| c.kind == kind && start < c.at);
        changes.map(|c| Duration::from_millis(c.length_ms)).sum()
    }
}

impl State {
    /// The time from which the lifetime of a sandbox is certainly over, so that it may be deleted.
    /// An *orphaned* sandbox, whose backend was deleted, may be deleted immediately. `None` if the
    /// sandbox does not expire.
    pub fn deletable_from(&self, sandbox: &Sandbox) -> Option<UnixMs> {
        if self.is_orphaned(sandbox) {
            return Some(UnixMs(0));
        }
        let uncertain = self.meta.clock_changes.uncertain_since(sandbox.ttl_from);
        Some(sandbox.expires_at? + uncertain)
    }

    /// The time from which the expiry of a sandbox needs a command. It is first *suspended*, which
    /// stops the mints of its narrowed tokens, and deleted once the expiry is certain.
    pub fn expiry_due_at(&self, sandbox: &Sandbox) -> Option<UnixMs> {
        let needs_suspension = self.has(Feature::SuspendedSandboxes) && !sandbox.is_suspended;
        if needs_suspension && !self.is_orphaned(sandbox) {
            return sandbox.expires_at;
        }
        self.deletable_from(sandbox)
    }
}
