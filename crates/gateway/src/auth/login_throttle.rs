//! Counts failed logins for each address, and delays refusals, so that guessing tokens is slow.
//!
//! A token is always checked at once, so valid clients behind an address with many failures (a load
//! balancer, a NAT) are not affected. The refusal of an invalid token waits, one at a time for all
//! such addresses. If too many refusals wait, further ones are `RESOURCE_EXHAUSTED` with a time to
//! retry.

use std::net::IpAddr;
use std::num::NonZeroU32;
use std::time::Duration;

use governor::clock::{Clock, DefaultClock};
use governor::middleware::NoOpMiddleware;
use governor::state::keyed::HashMapStateStore;
use governor::{DefaultDirectRateLimiter, Quota, RateLimiter};
use tokio::sync::{Mutex as Turn, Semaphore};
use tokio::time::{sleep, timeout};

use crate::limits::bounds::Bounds;

/// Maximum number of addresses with their own counter.
const ADDRESSES_MAX: usize = 16_384;
/// The key of the counter that further addresses share.
const OVERFLOW_KEY: IpAddr = IpAddr::V6(std::net::Ipv6Addr::UNSPECIFIED);
/// Maximum number of waiting refusals.
const WAITING_MAX: usize = 64;
/// Maximum wait of a refusal.
const WAIT_MAX: Duration = Duration::from_secs(5);
/// Time between two waiting refusals.
const REFUSAL_INTERVAL: Duration = Duration::from_millis(10);

/// The failures that one replica has seen.
pub(crate) struct LoginThrottle {
    failures: Failures<DefaultClock>,
    /// Limits the warnings in the log.
    warnings: DefaultDirectRateLimiter,
    /// One permit for each refusal that may wait.
    waiting: Semaphore,
    /// Lets the waiting refusals through one at a time.
    queue: Turn<()>,
}

/// Too many refusals are waiting.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct TooMany;

impl LoginThrottle {
    pub(crate) fn new(bounds: &Bounds) -> Self {
        Self {
            failures: Failures::new(bounds, DefaultClock::default()),
            warnings: RateLimiter::direct(Quota::per_minute(NonZeroU32::MIN)),
            waiting: Semaphore::new(WAITING_MAX),
            queue: Turn::new(()),
        }
    }

    /// Counts an invalid token from `address`, and delays its refusal if there were many.
    ///
    /// # Errors
    /// [`TooMany`] refusals wait already.
    pub(crate) async fn failed(&self, address: IpAddr) -> Result<(), TooMany> {
        if self.failures.is_one_too_many(address) {
            if self.warnings.check().is_ok() {
                tracing::warn!(
                    %address,
                    "many authentication attempts have failed; delaying the responses to \
                     further failures"
                );
            }
            let _permit = self.waiting.try_acquire().map_err(|_| TooMany)?;
            let turn = timeout(WAIT_MAX, self.queue.lock()).await;
            let _turn = turn.map_err(|_| TooMany)?;
            sleep(REFUSAL_INTERVAL).await;
        }
        Ok(())
    }
}

/// A token bucket for each address. Full buckets are removed when there is no room.
struct Failures<C: Clock>(
    RateLimiter<IpAddr, HashMapStateStore<IpAddr>, C, NoOpMiddleware<C::Instant>>,
);

impl<C: Clock> Failures<C> {
    fn new(bounds: &Bounds, clock: C) -> Self {
        let rate = NonZeroU32::new(bounds.failed_logins_per_minute).unwrap_or(NonZeroU32::MIN);
        // The failure that exceeds the burst is the last one without a delay.
        let burst = NonZeroU32::MIN.saturating_add(bounds.failed_logins_burst);
        let quota = Quota::per_minute(rate).allow_burst(burst);
        Self(RateLimiter::new(quota, HashMapStateStore::default(), clock))
    }

    /// Counts a failure, and returns whether the address has exceeded its limit.
    fn is_one_too_many(&self, address: IpAddr) -> bool {
        let is_full = || self.0.len() >= ADDRESSES_MAX;
        if is_full() {
            self.0.retain_recent();
        }
        let counter = if is_full() { OVERFLOW_KEY } else { address };
        self.0.check_key(&counter).is_err()
    }
}

#[cfg(test)]
mod tests {
    use std::net::Ipv4Addr;

    use governor::clock::FakeRelativeClock;
    use tokio::time::Instant;

    use super::*;

    fn address(n: u32) -> IpAddr {
        IpAddr::V4(Ipv4Addr::from(n))
    }

    fn failures() -> Failures<FakeRelativeClock> {
        let bounds = Bounds {
            failed_logins_per_minute: 60,
            failed_logins_burst: 3,
            ..Bounds::default()
        };
        Failures::new(&bounds, FakeRelativeClock::default())
    }

    #[test]
    fn failures_count_for_their_address_and_run_off() {
        let failures = failures();
        for n in 0..1_000 {
            assert_eq!(failures.is_one_too_many(address(1)), n > 3);
        }
        assert!(!failures.is_one_too_many(address(2)));
        // The wait does not grow with their number.
        failures.0.clock().advance(Duration::from_secs(1));
        assert!(!failures.is_one_too_many(address(1)));
    }

    #[test]
    fn more_addresses_than_there_is_room_for_are_counted_together() {
        let failures = failures();
        for n in 0..u32::try_from(ADDRESSES_MAX).unwrap() + 10 {
            failures.is_one_too_many(address(n));
        }
        assert_eq!(failures.0.len(), ADDRESSES_MAX + 1);
        assert!(failures.is_one_too_many(address(u32::MAX)));
        // Full buckets are removed to make room.
        failures.0.clock().advance(Duration::from_secs(60));
        assert!(!failures.is_one_too_many(address(u32::MAX)));
        assert_eq!(failures.0.len(), 1);
    }

    #[tokio::test(start_paused = true)]
    async fn refusals_wait_after_many_failures_and_only_so_many() {
        let logins = LoginThrottle::new(&Bounds {
            failed_logins_per_minute: 1,
            failed_logins_burst: 3,
            ..Bounds::default()
        });
        let (bad, good) = (address(1), address(2));
        let began = Instant::now();
        for _ in 0..4 {
            assert_eq!(logins.failed(bad).await, Ok(()));
        }
        assert_eq!(began.elapsed(), Duration::ZERO);
        let mut queue = Vec::new();
        for _ in 0..WAITING_MAX {
            let mut waiting = Box::pin(logins.failed(bad));
            assert!(futures::poll!(waiting.as_mut()).is_pending());
            queue.push(waiting);
        }
        assert_eq!(logins.failed(bad).await, Err(TooMany));
        assert_eq!(logins.failed(good).await, Ok(()), "another address");
        assert_eq!(began.elapsed(), Duration::ZERO);
        assert_eq!(queue.remove(0).await, Ok(()));
        assert_eq!(began.elapsed(), REFUSAL_INTERVAL);
        // Callers that disconnect release their slots.
        queue.clear();
        assert_eq!(logins.failed(bad).await, Ok(()));
    }
}
