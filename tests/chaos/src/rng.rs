//! Random choices of a run. Each purpose has its own generator, seeded from the run's seed and the
//! purpose's name, so that one more random number here changes nothing elsewhere.

use std::ops::Range;
use std::time::Duration;

use rand::rngs::StdRng;
use rand::seq::{IndexedRandom, SliceRandom};
use rand::{RngExt, SeedableRng};

/// Random number generator for one purpose.
#[derive(Debug)]
pub struct SeededRng(StdRng);

impl SeededRng {
    /// Creates the generator for `purpose` in the run of `seed`.
    pub fn new(seed: u64, purpose: &str) -> Self {
        let seed = xxhash_rust::xxh3::xxh3_64_with_seed(purpose.as_bytes(), seed);
        Self(StdRng::seed_from_u64(seed))
    }

    /// Returns true with this probability in percent.
    pub fn percent(&mut self, percent: u32) -> bool {
        self.0.random_range(0..100) < percent
    }

    /// Returns a number in a range.
    pub fn number(&mut self, range: Range<u64>) -> u64 {
        self.0.random_range(range)
    }

    /// Returns a duration in a range.
    pub fn time(&mut self, range: &Range<Duration>) -> Duration {
        self.0.random_range(range.start..range.end)
    }

    /// Returns one of the items; `None` if there are none.
    pub fn pick<T: Copy>(&mut self, of: &[T]) -> Option<T> {
        of.choose(&mut self.0).copied()
    }

    /// Shuffles the items.
    pub fn shuffle<T>(&mut self, items: &mut [T]) {
        items.shuffle(&mut self.0);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn random_numbers_follow_from_seed_and_purpose_and_from_nothing_else() {
        let rolls = |seed, purpose| {
            let mut rng = SeededRng::new(seed, purpose);
            [(); 8].map(|()| rng.number(0..1_000_000))
        };
        assert_eq!(rolls(7, "network"), rolls(7, "network"));
        assert_ne!(rolls(7, "network"), rolls(8, "network"));
        assert_ne!(rolls(7, "network"), rolls(7, "process"));
    }
}
