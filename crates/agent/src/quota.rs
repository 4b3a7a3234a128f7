//! Limits the connections, calls and memory of each sandbox at an agent that serves many, so that
//! one cannot starve the others.

use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};

/// Maximum number of connections, tunnels and running calls of a sandbox together.
const SLOTS_MAX: usize = 512;
/// Maximum size of the request bodies that the agent buffers for the running calls of a sandbox.
const BYTES_MAX: usize = 128 << 20;

/// The current usage of one sandbox. Clones share the counters.
#[derive(Clone, Default)]
pub(crate) struct Quota(Arc<Usage>);

#[derive(Default)]
struct Usage {
    slots: AtomicUsize,
    bytes: AtomicUsize,
}

/// One connection, tunnel or call, until it is dropped.
pub(crate) struct Slot {
    quota: Quota,
    /// The bytes that this slot has reserved. They are released with it.
    bytes: AtomicUsize,
}

#[derive(Debug, thiserror::Error)]
#[error(
    "the sandbox has reached its limit of {SLOTS_MAX} connections and calls at this agent; close some"
)]
pub(crate) struct QuotaExceeded;

impl Quota {
    /// Counts one more connection, tunnel or call.
    pub(crate) fn take(&self) -> Result<Slot, QuotaExceeded> {
        add(&self.0.slots, 1, SLOTS_MAX).ok_or(QuotaExceeded)?;
        Ok(Slot {
            quota: self.clone(),
            bytes: AtomicUsize::new(0),
        })
    }

    pub(crate) fn is_unused(&self) -> bool {
        self.0.slots.load(Ordering::Relaxed) == 0
    }
}

impl Slot {
    /// `None` if the sandbox has no room for these bytes.
    pub(crate) fn reserve(&self, bytes: usize) -> Option<()> {
        add(&self.quota.0.bytes, bytes, BYTES_MAX)?;
        self.bytes.fetch_add(bytes, Ordering::Relaxed);
        Some(())
    }
}

impl Drop for Slot {
    fn drop(&mut self) {
        self.quota.0.slots.fetch_sub(1, Ordering::Relaxed);
        self.quota
            .0
            .bytes
            .fetch_sub(*self.bytes.get_mut(), Ordering::Relaxed);
    }
}

/// Adds `more` to a counter, unless the sum would exceed `max`.
fn add(counter: &AtomicUsize, more: usize, max: usize) -> Option<()> {
    if counter.fetch_add(more, Ordering::Relaxed) + more > max {
        counter.fetch_sub(more, Ordering::Relaxed);
        return None;
    }
    Some(())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_call_returns_its_slot_and_its_bytes() {
        let quota = Quota::default();
        let mut slots: Vec<_> = (0..SLOTS_MAX).map(|_| quota.take().unwrap()).collect();
        assert!(quota.take().is_err());
        assert!(slots[0].reserve(BYTES_MAX).is_some());
        assert!(slots[1].reserve(1).is_none());
        slots.remove(0);
        assert!(quota.take().unwrap().reserve(BYTES_MAX).is_some());
    }
}
