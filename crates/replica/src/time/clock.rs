//! The clocks of this process, and the cluster clock that is calculated from them.

use std::sync::{Arc, Mutex};
use std::time::Duration;

pub use evermint_clock::SystemClock;
use evermint_core::clock_changes::JUMP_MIN;
use evermint_core::port::Clock;
use evermint_core::time::{CalendarMs, MonoMs, UnixMs};
use evermint_protocol::clock::ClusterClock;
use evermint_runtime::lock;

/// The cluster clock of this process. Clones share it.
#[derive(Clone)]
pub(crate) struct SharedClock {
    clock: Arc<dyn Clock>,
    cluster: Arc<Mutex<ClusterClock>>,
    continuity: Arc<Mutex<Continuity>>,
}

/// What this process knows about *gaps*: restarts, and jumps of the cluster clock that the
/// monotonic clock did not measure.
#[derive(Default)]
struct Continuity {
    /// The stamp of the newest applied entry, and the monotonic clock when it was applied.
    newest_entry: (UnixMs, MonoMs),
    /// The cluster time after the most recent gap.
    resumed_at: UnixMs,
    /// Whether this process has started with stored data, and has not learned the current time yet.
    is_resuming: bool,
}

impl SharedClock {
    pub(crate) fn new(clock: Arc<dyn Clock>) -> Self {
        Self {
            clock,
            cluster: Arc::default(),
            continuity: Arc::default(),
        }
    }

    /// The monotonic clock. The leader measures tickets with it, because it stops during a
    /// suspension: no ticket expires too early.
    pub(crate) fn mono(&self) -> MonoMs {
        self.clock.read().mono
    }

    /// The time since boot, including suspensions. A replica measures the age of its state with it.
    pub(crate) fn boot(&self) -> MonoMs {
        self.clock.boot()
    }

    /// The cluster clock.
    pub(crate) fn now(&self) -> UnixMs {
        let boot = self.boot();
        lock(&self.cluster).read(boot)
    }

    /// Advances the cluster clock to the time stamp of a log entry. Returns how far the clock
    /// jumped ahead.
    pub(crate) fn observe(&self, stamp: UnixMs) -> Duration {
        let clocks = self.clock.read();

        // The lock is held throughout, so that nobody sees the new time before the gap is on
        // record.
        let mut continuity = lock(&self.continuity);
        let push = lock(&self.cluster).observe(stamp, clocks.boot);
        if push >= JUMP_MIN {
            continuity.resumed_at = stamp;
        }
        if stamp >= continuity.newest_entry.0 {
            continuity.newest_entry = (stamp, clocks.mono);
        }
        push
    }

    /// Advances the cluster clock to a time stamp that the leader has just made. Returns how far
    /// the clock jumped ahead.
    pub(crate) fn synchronize(&self, stamp: UnixMs) -> Duration {
        let boot = self.boot();

        let mut continuity = lock(&self.continuity);
        let push = lock(&self.cluster).synchronize(stamp, boot);
        if push >= JUMP_MIN || continuity.is_resuming {
            continuity.resumed_at = stamp;
            continuity.is_resuming = false;
        }
        push
    }

    /// Sets the cluster clock forward or back to a stamp that a confirmed leader made after the
    /// boot time `made_after`. Returns how far the clock moved.
    pub(crate) fn follow_leader(&self, stamp: UnixMs, made_after: MonoMs) -> Duration {
        let went_back = {
            let mut continuity = lock(&self.continuity);
            let (newest_entry, _) = continuity.newest_entry;
            let went_back =
                lock(&self.cluster).fall_back(stamp, made_after, newest_entry, self.boot());

            // A single voter spends no single-use token before this time, so it must not stay in
            // the future.
            continuity.resumed_at = continuity.resumed_at.min(self.now());
            went_back
        };
        if !went_back.is_zero() {
            tracing::warn!(
                ahead = ?went_back,
                "this replica's cluster time was ahead of the leader's, and was set back; check the clocks of this host"
            );
        }

        went_back.max(self.synchronize(stamp))
    }

    /// The stamp of the newest entry, plus the time that the monotonic clock has measured since.
    pub(crate) fn measured(&self) -> UnixMs {
        let (stamp, applied_at) = lock(&self.continuity).newest_entry;
        stamp + self.mono().since(applied_at)
    }

    /// Records that this process has started with the data of an earlier one.
    pub(crate) fn note_restart(&self) {
        lock(&self.continuity).is_resuming = true;
    }

    /// The cluster time after the last restart or jump. Until a restarted process has learned the
    /// time from a leader, this is the current time.
    pub(crate) fn resumed_at(&self) -> UnixMs {
        let continuity = lock(&self.continuity);
        if continuity.is_resuming {
            return self.now();
        }
        continuity.resumed_at
    }

    /// How far the cluster clock was ahead of the leader's at their last contact.
    pub(crate) fn lead(&self) -> Option<Duration> {
        lock(&self.cluster).lead()
    }

    /// The wall clock of this machine. The cluster clock uses those of a majority.
    pub(crate) fn wall(&self) -> CalendarMs {
        self.clock.read().date()
    }

    /// Returns the time stamp for an entry, when the wall clocks of a majority show `wall`. `ahead`
    /// is the recorded difference between the cluster clock and real time.
    pub(crate) fn stamp(&self, wall: CalendarMs, ahead: Duration) -> UnixMs {
        let boot = self.boot();
        lock(&self.cluster).stamp(wall, ahead, boot)
    }
}

#[cfg(test)]
mod tests {
    use evermint_core::time::Clocks;

    use super::*;

    /// A machine that was suspended for an hour, during which its monotonic clock stopped.
    struct Slept;

    impl Clock for Slept {
        fn read(&self) -> Clocks {
            Clocks {
                mono: MonoMs(5_000),
                boot: MonoMs(3_605_000),
                wall: UnixMs(0),
            }
        }
    }

    #[test]
    fn a_jump_that_the_leader_takes_back_leaves_no_gap_in_the_future() {
        let time = SharedClock::new(Arc::new(Slept));
        let right = UnixMs(1_000_000);
        time.synchronize(right + Duration::from_secs(86_400));

        time.follow_leader(right, time.boot());
        assert_eq!((time.now(), time.resumed_at()), (right, right));
    }

    #[test]
    fn a_machine_that_slept_knows_how_late_it_is() {
        let time = SharedClock::new(Arc::new(Slept));
        lock(&time.cluster).observe(UnixMs(1_000_000), MonoMs(5_000));
        let slept = time.now().since(UnixMs(1_000_000));
        assert!(slept > Duration::from_secs(3_590), "{slept:?}");
        let stamp = time.stamp(time.wall(), Duration::ZERO);
        assert_eq!(stamp, UnixMs(1_000_000 + 3_600_000));
        assert_eq!(
            time.mono(),
            MonoMs(5_000),
            "tickets wait by the other clock"
        );
    }
}
