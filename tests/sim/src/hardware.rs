//! The clocks of one machine, with their errors.

use evermint_core::time::{Clocks, MonoMs, UnixMs};

/// Simulated real time in milliseconds, which no machine can read.
pub type Time = u64;

/// Time on a correct wall clock at time 0.
pub const EPOCH: u64 = 1_700_000_000_000;

/// Maximum delay of a timer, in milliseconds.
const NEVER: u64 = 1 << 40;

/// One machine's clocks.
#[derive(Clone, Debug)]
pub struct Hardware {
    /// How much faster than real time its oscillator runs, in millionths.
    pub drift_ppm: i64,
    /// Its clocks at time 0.
    pub booted: u64,
    /// Total duration of its suspensions, during which the monotonic clock stopped.
    pub suspended: u64,
    /// When its last suspension ends.
    pub suspended_until: Time,
    /// Error of its wall clock.
    pub wall_off: i64,
}

impl Hardware {
    /// Reads every clock at `now`.
    pub fn read(&self, now: Time) -> Clocks {
        Clocks {
            mono: MonoMs(self.ticks(now.saturating_sub(self.suspended))),
            boot: MonoMs(self.ticks(now)),
            wall: UnixMs((EPOCH + now).saturating_add_signed(self.wall_off)),
        }
    }

    /// Stops the monotonic clock for `length`. The clock is right only once the machine is awake
    /// again.
    pub fn suspend(&mut self, now: Time, length: u64) {
        self.suspended += length;
        self.suspended_until = now + length;
    }

    /// Ends a suspension, perhaps early. The monotonic clock continues from where it stopped.
    pub fn wake(&mut self, now: Time) {
        self.suspended -= self.suspended_until.saturating_sub(now);
        self.suspended_until = now;
    }

    /// Returns when the monotonic clock will show `mono`, without further suspensions.
    pub fn when(&self, mono: MonoMs, now: Time) -> Time {
        let left = mono.0.saturating_sub(self.read(now).mono.0).min(NEVER);
        let rate = u64::try_from(1_000_000 + self.drift_ppm).expect("clocks run forward");
        let mut then = now + left * 1_000_000 / rate;
        while left < NEVER && self.read(then).mono < mono {
            then += 1;
        }
        then
    }

    fn ticks(&self, time: u64) -> u64 {
        let rate = u64::try_from(1_000_000 + self.drift_ppm).expect("clocks run forward");
        self.booted + time * rate / 1_000_000
    }
}
