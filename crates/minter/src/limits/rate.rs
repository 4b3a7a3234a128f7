//! The rate of requests: the configured limit of an issuer, and the one that it announces to an
//! OAuth app with status 429.

use std::time::Duration;

use tokio::time::Instant;

/// At their rate limits, all issuers admit mints at the same moments, with this interval. Mints
/// that start together share messages and syncs. A longer interval saves more CPU time, but its
/// larger groups delay reads.
const GROUP_INTERVAL: Duration = Duration::from_millis(100);

/// The limits of the time between two requests of an app that has got status 429. At the lower one,
/// the pace ends. If the upper one is still too fast, the app's circuit breaker opens.
const PACE_MIN: Duration = Duration::from_millis(2);
const PACE_MAX: Duration = Duration::from_secs(2);

/// A 429 this soon after a success means that the pace is close to the issuer's limit.
const NEAR_LIMIT: Duration = Duration::from_secs(1);

/// A pace ends after this long without status 429.
const PACE_MEMORY: Duration = Duration::from_secs(60);

/// A rate limiter with the generic cell rate algorithm (GCRA).
#[derive(Clone, Copy, Debug)]
pub(super) struct RateLimit {
    pub(super) interval: Duration,
    /// How far reservations may be ahead of the clock without waiting.
    burst: Duration,
    /// The theoretical arrival time of the next request; `None` before the first one.
    next: Option<Instant>,
    /// The time from which multiples of [`GROUP_INTERVAL`] are counted; the same for all issuers.
    first_group: Instant,
}

impl RateLimit {
    pub(super) fn new(per_minute: u32, now: Instant) -> Self {
        let interval = Duration::from_secs(60) / per_minute.max(1);
        Self {
            interval,
            burst: Duration::from_secs(1).saturating_sub(interval),
            next: None,
            first_group: now,
        }
    }

    /// The time until which a mint waits so that it starts together with others; `None` if the rate
    /// allows a request now.
    ///
    /// This is the time at which the rate next allows one, rounded up to [`GROUP_INTERVAL`]. It is
    /// never later than `next`, because waiting beyond that would leave part of the rate unused.
    pub(super) fn next_group(&self, now: Instant) -> Option<Instant> {
        let next = self.next.filter(|next| *next > now + self.burst)?;
        let allowed_after = next - self.burst - self.first_group;
        let groups = allowed_after.as_nanos().div_ceil(GROUP_INTERVAL.as_nanos());
        let start = Duration::from_millis((groups * GROUP_INTERVAL.as_millis()) as u64);
        Some(next.min(self.first_group + start))
    }

    /// Counts a request that starts.
    pub(super) fn take(&mut self, now: Instant) {
        self.next = Some(self.next.map_or(now, |next| next.max(now)) + self.interval);
    }
}

/// Spaces the requests of an app out until about one in four gets status 429. They then wait in the
/// order of their urgency, as at a configured limit, and not in the backoff of each credential.
#[derive(Clone, Copy, Debug)]
pub(super) struct Pace {
    pub(super) interval: Duration,
    started_at: Instant,
    slowed_at: Instant,
    succeeded_at: Option<Instant>,
}

impl Pace {
    pub(super) fn new(now: Instant) -> Self {
        Self {
            interval: Duration::from_millis(50),
            started_at: now,
            slowed_at: now,
            succeeded_at: None,
        }
    }

    pub(super) fn wait(&self, now: Instant) -> Duration {
        (self.started_at + self.interval).duration_since(now)
    }

    pub(super) fn take(&mut self, now: Instant) {
        self.started_at = now;
    }

    pub(super) fn is_near_limit(&self, now: Instant) -> bool {
        self.succeeded_at.is_some_and(|at| now - at < NEAR_LIMIT)
    }

    /// Counts a 429. A request that began before the last one does not judge the current pace. Near
    /// the limit, the steps are small and rare, because an issuer refuses the whole rest of its window.
    pub(super) fn slow_down(&mut self, began_at: Instant, now: Instant) {
        let (factor, gap) = if self.is_near_limit(now) {
            (1.2, NEAR_LIMIT / 4)
        } else {
            (1.5, Duration::ZERO)
        };
        if began_at >= self.slowed_at + gap {
            self.interval = self.interval.mul_f64(factor).min(PACE_MAX);
            self.slowed_at = now;
        }
    }

    /// Counts a success. The rate grows by about a third per second, however high it is.
    pub(super) fn speed_up(&mut self, now: Instant) {
        let step = (0.3 * self.interval.as_secs_f64()).min(0.1);
        self.interval = self.interval.mul_f64(1.0 - step);
        self.succeeded_at = Some(now);
    }

    pub(super) fn has_ended(&self, now: Instant) -> bool {
        self.interval < PACE_MIN || now - self.slowed_at > PACE_MEMORY
    }
}
