//! Limits the unauthenticated connections of a shared agent, which is reached over the network.
//!
//! A connection waits in the *lobby* until one of its requests carries the valid secret of a
//! sandbox. When the lobby is full, the oldest connection is closed to make room, so that nobody
//! can keep others out by holding connections open. There is no limit per address, because behind a
//! load balancer all callers have the same one.

use std::collections::BTreeMap;
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, Mutex, OnceLock};

use evermint_runtime::lock;
use tokio_util::sync::CancellationToken;

use crate::error_response::ErrorResponse;
use crate::quota::{Quota, Slot};

pub(crate) struct Lobby {
    /// The connections by order of arrival, each with the token that closes it.
    waiting: Mutex<BTreeMap<u64, CancellationToken>>,
    /// The number of the next connection.
    arrivals: AtomicU64,
    max: usize,
}

/// One connection. It counts against the lobby, and after `admit` against the quota of the first
/// sandbox that used it.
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

    /// Adds a new connection, and closes the oldest one if there is no room.
    pub(crate) fn enter(self: &Arc<Self>) -> Visitor {
        let (number, displaced) = (
            self.arrivals.fetch_add(1, Ordering::Relaxed),
            CancellationToken::new(),
        );
        let mut waiting = lock(&self.waiting);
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
}

impl Visitor {
    /// Moves the connection from the lobby to a sandbox's quota, unless it has moved already. Fails
    /// if that quota is used up.
    pub(crate) fn admit(&self, quota: &Quota) -> Result<(), ErrorResponse> {
        if self.slot.get().is_none() && self.slot.set(quota.take()?).is_ok() {
            lock(&self.lobby.waiting).remove(&self.number);
        }
        Ok(())
    }
}

impl Drop for Visitor {
    fn drop(&mut self) {
        lock(&self.lobby.waiting).remove(&self.number);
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
