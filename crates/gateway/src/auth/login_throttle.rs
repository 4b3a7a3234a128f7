//! Counts failed logins for each address, and delays refusals, so that guessing tokens is slow.
//!
//! A token is always checked at once, so valid clients behind an address with many failures (a load balancer,
//! a NAT) are not affected. The refusal of an invalid token waits, one at a time for all such addresses. If
//! too many refusals wait, further ones are `RESOURCE_EXHAUSTED` with a time to retry.

use std::collections::HashMap;
use std::net::IpAddr;
use std::sync::{Mutex, PoisonError};
use std::time::Duration;

use tokio::sync::{Mutex as Turn, Semaphore};
use tokio::time::{Instant, sleep, timeout};

use crate::limits::bounds::Bounds;

/// Maximum number of addresses with their own counter.
const ADDRESSES_MAX: usize = 16_384;
/// The counter for all further addresses.
const OTHERS: IpAddr = IpAddr::V6(std::net::Ipv6Addr::UNSPECIFIED);
/// Maximum number of waiting refusals.
const WAITING_MAX: usize = 64;
/// Maximum wait of a refusal.
const WAIT_MAX: Duration = Duration::from_secs(5);
/// Time between two waiting refusals.
const DELAY: Duration = Duration::from_millis(10);

/// The failures that one replica has seen.
pub(crate) struct LoginThrottle {
    failures: Mutex<Failures>,
    /// One permit for each refusal that may wait.
    waiting: Semaphore,
    line: Turn<()>,
}

/// Too many refusals are waiting.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct TooMany;

impl LoginThrottle {
    pub(crate) fn new(bounds: &Bounds) -> Self {
        let per_minute = bounds.failed_logins_per_minute.max(1);
        Self {
            failures: Mutex::new(Failures {
                each: Duration::from_secs(60) / per_minute,
                burst: bounds.failed_logins_burst,
                free_at: HashMap::new(),
            }),
            waiting: Semaphore::new(WAITING_MAX),
            line: Turn::new(()),
        }
    }

    /// Counts an invalid token from `address`, and delays its refusal if there were many.
    ///
    /// # Errors
    /// [`TooMany`] refusals wait already.
    pub(crate) async fn failed(&self, address: IpAddr) -> Result<(), TooMany> {
        let now = Instant::now();
        let (before, after) = {
            let mut failures = self.failures.lock().unwrap_or_else(PoisonError::into_inner);
            let before = failures.are_many(address, now);
            failures.add(address, now);
            (before, failures.are_many(address, now))
        };
        if after && !before {
            tracing::warn!(%address, "many failed logins; their refusals are delayed");
        }
        if before {
            let _place = self.waiting.try_acquire().map_err(|_| TooMany)?;
            let turn = timeout(WAIT_MAX, self.line.lock()).await;
            let _turn = turn.map_err(|_| TooMany)?;
            sleep(DELAY).await;
        }
        Ok(())
    }
}

/// The time at which the failures of each address have expired
/// ([GCRA](https://en.wikipedia.org/wiki/Generic_cell_rate_algorithm)). Expired entries are removed when
/// there is no room.
struct Failures {
    /// How long one failure counts.
    each: Duration,
    /// This number of failures has no effect.
    burst: u32,
    free_at: HashMap<IpAddr, Instant>,
}

impl Failures {
    /// Returns the counter for an address.
    fn counted_at(&self, address: IpAddr) -> IpAddr {
        let has_room = self.free_at.len() < ADDRESSES_MAX;
        match has_room || self.free_at.contains_key(&address) {
            true => address,
            false => OTHERS,
        }
    }

    fn are_many(&self, address: IpAddr, now: Instant) -> bool {
        let free_at = self.free_at.get(&self.counted_at(address));
        free_at.is_some_and(|at| at.saturating_duration_since(now) > self.each * self.burst)
    }

    fn add(&mut self, address: IpAddr, now: Instant) {
        if self.free_at.len() >= ADDRESSES_MAX {
            self.free_at.retain(|_, at| *at > now);
        }
        // The wait is limited to one failure more than the burst.
        let latest = now + self.each * (self.burst.saturating_add(1));
        let at = self.free_at.entry(self.counted_at(address)).or_insert(now);
        *at = ((*at).max(now) + self.each).min(latest);
    }
}

#[cfg(test)]
mod tests {
    use std::net::Ipv4Addr;

    use super::*;

    fn address(n: u32) -> IpAddr {
        IpAddr::V4(Ipv4Addr::from(n))
    }

    fn failures() -> Failures {
        Failures {
            each: Duration::from_secs(1),
            burst: 3,
            free_at: HashMap::new(),
        }
    }

    #[test]
    fn failures_count_for_their_address_and_run_off() {
        let mut failures = failures();
        let now = Instant::now();
        for _ in 0..3 {
            failures.add(address(1), now);
            assert!(!failures.are_many(address(1), now));
        }
        for _ in 0..1_000 {
            failures.add(address(1), now);
        }
        assert!(failures.are_many(address(1), now));
        assert!(!failures.are_many(address(2), now));
        // The wait does not grow with their number.
        assert!(!failures.are_many(address(1), now + Duration::from_secs(1)));
    }

    #[test]
    fn more_addresses_than_there_is_room_for_are_counted_together() {
        let mut failures = failures();
        let now = Instant::now();
        for n in 0..2 * u32::try_from(ADDRESSES_MAX).unwrap() {
            failures.add(address(n), now);
        }
        assert_eq!(failures.free_at.len(), ADDRESSES_MAX + 1);
        assert!(failures.are_many(address(u32::MAX), now));
        assert!(!failures.are_many(address(0), now));
        // Expired entries are removed to make room.
        let later = now + Duration::from_secs(60);
        failures.add(address(u32::MAX), later);
        assert_eq!(failures.free_at.len(), 1);
    }

    #[tokio::test(start_paused = true)]
    async fn refusals_wait_after_many_failures_and_only_so_many() {
        let logins = LoginThrottle::new(&Bounds {
            failed_logins_per_minute: 60,
            failed_logins_burst: 3,
            ..Bounds::default()
        });
        let (bad, good) = (address(1), address(2));
        let began = Instant::now();
        for _ in 0..4 {
            assert_eq!(logins.failed(bad).await, Ok(()));
        }
        assert_eq!(began.elapsed(), Duration::ZERO);
        let mut line = Vec::new();
        for _ in 0..WAITING_MAX {
            let mut waiting = Box::pin(logins.failed(bad));
            assert!(futures::poll!(waiting.as_mut()).is_pending());
            line.push(waiting);
        }
        assert_eq!(logins.failed(bad).await, Err(TooMany));
        assert_eq!(logins.failed(good).await, Ok(()), "another address");
        assert_eq!(began.elapsed(), Duration::ZERO);
        assert_eq!(line.remove(0).await, Ok(()));
        assert_eq!(began.elapsed(), DELAY);
        // Callers that disconnect release their slots.
        line.clear();
        assert_eq!(logins.failed(bad).await, Ok(()));
    }
}
