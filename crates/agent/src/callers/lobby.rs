//! Bounds the connections of a shared agent that have shown no valid secret. The oldest one makes room for a new one, so
//! that nobody can keep others out. Addresses do not count: behind a load balancer, all callers have the same.

use std::collections::BTreeMap;
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, Mutex, MutexGuard, OnceLock, PoisonError};

use tokio_util::sync::CancellationToken;

use crate::error_response::ErrorResponse;
use crate::quota::{Quota, Slot};

pub(crate) struct Lobby {
    waiting: Mutex<BTreeMap<u64, CancellationToken>>,
    arrivals: AtomicU64,
    max: usize,
}

/// A connection, which counts for the lobby or for its first sandbox.
pub(crate) struct Visitor {
    lobby: Arc<Lobby>,
    number: u64,
    slot: OnceLock<Slot>,
    /// Cancelled when the connection has to close.
    pub(crate) displaced: CancellationToken,
}

impl Lobby {
    pub(crate) fn new(max: usize) -> Self {
        Self {
            waiting: Mutex::default(),
            arrivals: AtomicU64::new(0),
            max,
        }
    }

    pub(crate) fn enter(self: &Arc<Self>) -> Visitor {
        let (number, displaced) = (
            self.arrivals.fetch_add(1, Ordering::Relaxed),
            CancellationToken::new(),
        );
        let mut waiting = self.waiting();
        if waiting.len() >= self.max
            && let Some((_, oldest)) = waiting.pop_first()
        {
            oldest.cancel();
        }
        waiting.insert(number, displaced.clone());
        Visitor {
            lobby: Arc::clone(self),
            number,
            slot: OnceLock::new(),
            displaced,
        }
    }

    fn waiting(&self) -> MutexGuard<'_, BTreeMap<u64, CancellationToken>> {
        self.waiting.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

impl Visitor {
    pub(crate) fn admit(&self, quota: &Quota) -> Result<(), ErrorResponse> {
        if self.slot.get().is_none() && self.slot.set(quota.take()?).is_ok() {
            self.lobby.waiting().remove(&self.number);
        }
        Ok(())
    }
}

impl Drop for Visitor {
    fn drop(&mut self) {
        self.lobby.waiting().remove(&self.number);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_oldest_connection_without_a_secret_makes_room() {
        let lobby = Arc::new(Lobby::new(2));
        let admitted = lobby.enter();
        admitted.admit(&Quota::default()).unwrap();
        let all = [admitted, lobby.enter(), lobby.enter(), lobby.enter()];
        assert_eq!(
            all.map(|v| v.displaced.is_cancelled()),
            [false, true, false, false]
        );
    }
}
