//! Random jitter for intervals and backoff. Not for secrets.

use std::hash::{BuildHasher as _, RandomState};
use std::time::Duration;

use evermint_core::time::millis;

/// Pseudorandom numbers by SplitMix64 (Steele, Lea and Flood, *Fast Splittable Pseudorandom
/// Number Generators*, 2014, §2).
#[derive(Clone, Debug)]
pub(crate) struct Jitter(u64);

impl Jitter {
    pub(crate) fn random() -> Self {
        Self::seeded(RandomState::new().hash_one(0))
    }

    pub(crate) fn seeded(seed: u64) -> Self {
        Self(seed)
    }

    pub(crate) fn next_u64(&mut self) -> u64 {
        self.0 = self.0.wrapping_add(0x9e37_79b9_7f4a_7c15);
        let mut z = self.0;
        z = (z ^ (z >> 30)).wrapping_mul(0xbf58_476d_1ce4_e5b9);
        z = (z ^ (z >> 27)).wrapping_mul(0x94d0_49bb_1331_11eb);
        z ^ (z >> 31)
    }

    /// A random duration from `d / 2` to `d`, for backoff after a failure.
    pub(crate) fn backoff(&mut self, d: Duration) -> Duration {
        let half = millis(d) / 2;
        Duration::from_millis(millis(d) - self.next_u64() % (half + 1))
    }

    /// A random duration within 25 % of `d`, for recurring work.
    pub(crate) fn interval(&mut self, d: Duration) -> Duration {
        let quarter = millis(d) / 4;
        Duration::from_millis(millis(d) - quarter + self.next_u64() % (2 * quarter + 1))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn jitter_stays_in_its_bounds_and_spreads() {
        let mut jitter = Jitter::seeded(7);
        let second = Duration::from_secs(1);
        let within: Vec<_> = (0..1000).map(|_| jitter.backoff(second)).collect();
        let around: Vec<_> = (0..1000).map(|_| jitter.interval(second)).collect();
        let ms = Duration::from_millis;
        assert!(within.iter().all(|d| (ms(500)..=ms(1000)).contains(d)));
        assert!(around.iter().all(|d| (ms(750)..=ms(1250)).contains(d)));
        for seen in [within, around] {
            let early = seen.iter().filter(|d| **d < seen[0]).count();
            let distinct: std::collections::BTreeSet<_> = seen.iter().collect();
            assert!(
                distinct.len() > 300,
                "{} values, {early} early",
                distinct.len()
            );
        }
    }

    #[test]
    fn no_time_has_no_jitter() {
        let mut jitter = Jitter::seeded(7);
        assert_eq!(jitter.backoff(Duration::ZERO), Duration::ZERO);
        assert_eq!(jitter.interval(Duration::ZERO), Duration::ZERO);
    }
}
