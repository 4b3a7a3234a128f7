//! The limit of an issuer's requests per minute.

use std::time::Duration;

use evermint_core::time::millis;
use tokio::time::Instant;

/// At their rate limits, all issuers admit mints at the same moments, with this interval. Mints
/// that start together share messages and syncs. A longer interval saves more CPU time, but its
/// larger groups delay reads.
const GROUP_INTERVAL: Duration = Duration::from_millis(100);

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
    pub(super) fn new(per_minute: u32) -> Self {
        let interval = Duration::from_secs(60) / per_minute.max(1);
        Self {
            interval,
            burst: Duration::from_secs(1).saturating_sub(interval),
            next: None,
            first_group: Instant::now(),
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
        let groups = millis(allowed_after).div_ceil(millis(GROUP_INTERVAL));
        let start = Duration::from_millis(groups * millis(GROUP_INTERVAL));
        Some(next.min(self.first_group + start))
    }

    /// Reserves the next request that the rate allows, and returns the time to wait for it.
    ///
    /// # Errors
    /// The time to wait, if it is longer than `max_wait`. Then nothing is reserved.
    pub(super) fn reserve(
        &mut self,
        now: Instant,
        max_wait: Duration,
    ) -> Result<Duration, Duration> {
        let arrival = self.next.map_or(now, |next| next.max(now));
        let wait = (arrival - now).saturating_sub(self.burst);
        if wait > max_wait {
            return Err(wait);
        }
        self.next = Some(arrival + self.interval);
        Ok(wait)
    }
}
