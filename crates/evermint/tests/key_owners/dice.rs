//! Random choices that depend only on a seed.

pub(crate) struct Dice(pub(crate) u64);

impl Dice {
    /// A linear congruential generator, so that a seed means the same with any version of a library.
    pub(crate) fn below(&mut self, bound: usize) -> usize {
        self.0 = self
            .0
            .wrapping_mul(6_364_136_223_846_793_005)
            .wrapping_add(1_442_695_040_888_963_407);
        usize::try_from(self.0 >> 33).unwrap() % bound
    }

    pub(crate) fn one_in(&mut self, count: usize) -> bool {
        self.below(count) == 0
    }

    pub(crate) fn pick<T>(&mut self, all: impl IntoIterator<Item = T>) -> T {
        let mut all = Vec::from_iter(all);
        let index = self.below(all.len());
        all.swap_remove(index)
    }
}
