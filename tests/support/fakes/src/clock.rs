//! A clock that follows tokio's time, also while that is paused.

use std::sync::atomic::{AtomicU64, Ordering};

use evermint_core::port::Clock;
use evermint_core::time::{Clocks, MonoMs, UnixMs};
use tokio::time::Instant;

/// All clocks follow tokio's time; each can be set ahead.
#[derive(Debug)]
pub struct TokioClock {
    start: Instant,
    boot_ahead: AtomicU64,
    wall_ahead: AtomicU64,
}

/// The time at which the wall clock starts.
pub const START: UnixMs = UnixMs(1_800_000_000_000);

impl Default for TokioClock {
    fn default() -> Self {
        Self {
            start: Instant::now(),
            boot_ahead: AtomicU64::new(0),
            wall_ahead: AtomicU64::new(0),
        }
    }
}

impl TokioClock {
    /// Simulates a suspension of the machine: only the boot clock advances.
    pub fn suspend(&self, ms: u64) {
        self.boot_ahead.fetch_add(ms, Ordering::Relaxed);
    }

    /// Sets the wall clock ahead.
    pub fn set_wall_ahead(&self, ms: u64) {
        self.wall_ahead.fetch_add(ms, Ordering::Relaxed);
    }
}

impl Clock for TokioClock {
    fn read(&self) -> Clocks {
        let ms = u64::try_from(self.start.elapsed().as_millis()).unwrap_or(u64::MAX);
        Clocks {
            mono: MonoMs(ms),
            boot: MonoMs(ms + self.boot_ahead.load(Ordering::Relaxed)),
            wall: UnixMs(START.0 + ms + self.wall_ahead.load(Ordering::Relaxed)),
        }
    }
}
