//! Interning: equal values that are decoded share one allocation.
//!
//! Many credentials have the same key, workspace and refresh configuration. Sharing changes no
//! value, so `apply` stays deterministic. Never intern a secret: a value stays in the pool for some
//! time after its last use.

use std::collections::HashSet;
use std::hash::Hash;
use std::sync::{Arc, Mutex, PoisonError};

/// A pool with fewer values is not searched for unused ones.
const SWEEP_MIN: usize = 64;

/// A pool of shared values.
pub(crate) struct Interner<T: ?Sized>(Mutex<InternedValues<T>>);

struct InternedValues<T: ?Sized> {
    values: HashSet<Arc<T>>,
    /// The number of values at which the unused ones are removed.
    sweep_at: usize,
}

impl<T: Eq + Hash + ?Sized> Interner<T> {
    pub(crate) fn new() -> Self {
        Self(Mutex::new(InternedValues {
            values: HashSet::new(),
            sweep_at: SWEEP_MIN,
        }))
    }

    /// Returns an equal value from the pool, or adds this one.
    pub(crate) fn intern(&self, value: Arc<T>) -> Arc<T> {
        let mut pool = self.0.lock().unwrap_or_else(PoisonError::into_inner);
        if let Some(known) = pool.values.get(&value) {
            return Arc::clone(known);
        }
        if pool.values.len() >= pool.sweep_at {
            pool.values.retain(|known| Arc::strong_count(known) > 1);
            pool.sweep_at = SWEEP_MIN.max(2 * pool.values.len());
        }
        pool.values.insert(Arc::clone(&value));
        value
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn used_values_are_shared_and_unused_ones_are_freed() {
        let pool = Interner::new();
        let used = pool.intern(Arc::new(0));
        let unused = Arc::downgrade(&pool.intern(Arc::new(1)));
        for n in 2..=SWEEP_MIN {
            pool.intern(Arc::new(n));
        }
        assert!(Arc::ptr_eq(&used, &pool.intern(Arc::new(0))));
        assert!(unused.upgrade().is_none());
    }
}
