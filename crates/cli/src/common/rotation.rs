//! The order in which a command tries the replicas of a cluster.
//!
//! A command stays with one replica until that replica fails or loses its leader, and then tries
//! the others in the order of `--gateway`. The gRPC calls and the credential helpers share this
//! order. Each of them decides for itself which failures to retry, and for how long.

use std::sync::atomic::{AtomicUsize, Ordering};

/// A list of replicas, one of which is current. Concurrent calls share the position.
pub(crate) struct Rotation<T> {
    replicas: Vec<T>,
    /// The index of the current replica, modulo the number of replicas.
    position: AtomicUsize,
}

impl<T> Rotation<T> {
    /// Starts at the first replica.
    pub(crate) fn new(replicas: Vec<T>) -> Self {
        Self {
            replicas,
            position: AtomicUsize::new(0),
        }
    }

    /// The replica that gets the next request.
    ///
    /// # Panics
    /// If the list is empty.
    pub(crate) fn current(&self) -> &T {
        &self.replicas[self.position.load(Ordering::Relaxed) % self.replicas.len()]
    }

    /// Makes the next replica the current one. The first follows the last.
    pub(crate) fn advance(&self) {
        self.position.fetch_add(1, Ordering::Relaxed);
    }

    /// The indexes of all replicas, starting with the current one.
    pub(crate) fn order(&self) -> Vec<usize> {
        let first = self.position.load(Ordering::Relaxed);
        let count = self.replicas.len();
        (first..first + count).map(|index| index % count).collect()
    }

    /// Makes the replica with this index the current one.
    pub(crate) fn select(&self, index: usize) {
        self.position.store(index, Ordering::Relaxed);
    }

    /// All replicas, in their original order.
    pub(crate) fn all(&self) -> &[T] {
        &self.replicas
    }
}
