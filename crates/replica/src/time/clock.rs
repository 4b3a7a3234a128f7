//! The clocks of this process, and the cluster clock that is calculated from them.

use std::sync::{Arc, Mutex};
use std::time::Duration;

pub use evermint_clock::SystemClock;
use evermint_core::port::Clock;
use evermint_core::time::{MonoMs, UnixMs};
use evermint_protocol::clock::ClusterClock;

use crate::mutex::lock;

/// The cluster clock of this process. Clones share it.
#[derive(Clone)]
pub(crate) struct SharedClock {
    clock: Arc<dyn Clock>,
    cluster: Arc<Mutex<ClusterClock>>,
}

impl SharedClock {
    pub(crate) fn new(clock: Arc<dyn Clock>) -> Self {
        Self {
            clock,
            cluster: Arc::default(),
        }
    }

    /// The monotonic clock. The leader measures tickets with it, because it stops during a suspension: no
    /// ticket expires too early.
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

    /// Advances the cluster clock to the time stamp of a log entry. Returns how far the clock jumped ahead.
    pub(crate) fn observe(&self, stamp: UnixMs) -> Duration {
        let boot = self.boot();
        lock(&self.cluster).observe(stamp, boot)
    }

    /// Advances the cluster clock to a time stamp that the leader has just made. Returns how far the clock
    /// jumped ahead.
    pub(crate) fn synchronize(&self, stamp: UnixMs) -> Duration {
        let boot = self.boot();
        lock(&self.cluster).synchronize(stamp, boot)
    }

    /// How far the cluster clock was ahead of the leader's at their last contact.
    pub(crate) fn lead(&self) -> Option<Duration> {
        lock(&self.cluster).lead()
    }

    /// The wall clock of this machine. The cluster clock uses those of a majority.
    pub(crate) fn wall(&self) -> UnixMs {
        self.clock.read().wall
    }

    /// Returns the time stamp for an entry, when the wall clocks of a majority show `wall`. `ahead` is the
    /// recorded difference between the cluster clock and real time.
    pub(crate) fn stamp(&self, wall: UnixMs, ahead: Duration) -> UnixMs {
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
