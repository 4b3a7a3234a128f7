//! Random jitter for intervals and backoff. Not for secrets.

use std::time::Duration;

use evermint_core::time::millis;

/// A source of jitter. Tests give it a seed.
#[derive(Clone, Debug)]
pub(crate) struct Jitter(fastrand::Rng);

impl Jitter {
    pub(crate) fn random() -> Self {
        Self(fastrand::Rng::new())
    }

    #[cfg(test)]
    pub(crate) fn seeded(seed: u64) -> Self {
        Self(fastrand::Rng::with_seed(seed))
    }

    pub(crate) fn next_u64(&mut self) -> u64 {
        self.0.u64(..)
    }

    /// A random duration from `d / 2` to `d`, for backoff after a failure.
    pub(crate) fn backoff(&mut self, d: Duration) -> Duration {
        let half = millis(d) / 2;
        Duration::from_millis(millis(d) - self.0.u64(..=half))
    }

    /// A random duration within 25 % of `d`, for recurring work.
    pub(crate) fn interval(&mut self, d: Duration) -> Duration {
        let quarter = millis(d) / 4;
        Duration::from_millis(millis(d) - quarter + self.0.u64(..=2 * quarter))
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
