//! Stores the idempotency keys of writes through the JSON API, with their responses. They are
//! replicated, so a retry may go to any replica.
//!
//! One log entry *claims* a key before the write, and another stores the response after it. The
//! state has only keyed hashes of callers, keys and requests. A stored response can be decrypted
//! only with its idempotency key.

use std::sync::Arc;
use std::time::Duration;

use imbl::OrdMap;
use serde::{Deserialize, Serialize};

use crate::id::Position;
use crate::time::UnixMs;

/// How long a key is remembered.
pub const KEY_LIFETIME: Duration = Duration::from_secs(24 * 3_600);

/// Maximum number of keys in a cluster. Beyond it, the caller with the most keys loses its oldest
/// one.
pub const KEYS_MAX: usize = 20_000;

/// Longest stored answer, in bytes.
pub const ANSWER_MAX: usize = 64 << 10;

/// One key of one caller.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
pub struct IdempotencyId {
    /// Hash of the caller.
    pub caller: u64,
    /// Hash of the caller and the key.
    pub key: u128,
}

/// The first use of a key.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct KeyUse {
    /// Hash of the method and its request.
    pub request: u128,
    /// A random number that identifies the call that has claimed the key.
    pub attempt: u128,
    /// The position of the claim.
    pub position: Position,
    /// The time of the claim.
    pub at: UnixMs,
    /// `None` while the call runs, and if its replica has failed meanwhile.
    pub end: Option<CallEnd>,
}

impl KeyUse {
    /// Whether the key is free again at `now`.
    pub fn has_expired(&self, now: UnixMs) -> bool {
        now.since(self.at) >= KEY_LIFETIME
    }
}

/// The result of a call that has, or may have, taken effect.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum CallEnd {
    /// The encrypted answer.
    Answered(#[serde(with = "serde_bytes")] Vec<u8>),
    /// The outcome is not known, or the answer is too long.
    Unanswered,
}

/// All remembered keys.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct IdempotencyKeys {
    pub(crate) uses: OrdMap<IdempotencyId, Arc<KeyUse>>,
    /// The keys of each caller, oldest first. Not stored.
    by_caller: OrdMap<u64, OrdMap<Position, IdempotencyId>>,
}

impl IdempotencyKeys {
    /// The use of a key, which may have expired.
    pub fn get(&self, id: &IdempotencyId) -> Option<&Arc<KeyUse>> {
        self.uses.get(id)
    }

    pub(crate) fn put(&mut self, id: IdempotencyId, used: KeyUse) {
        self.remove(&id);
        let keys = self.by_caller.entry(id.caller).or_default();
        keys.insert(used.position, id);
        self.uses.insert(id, Arc::new(used));
    }

    pub(crate) fn remove(&mut self, id: &IdempotencyId) {
        let Some(used) = self.uses.remove(id) else {
            return;
        };
        let keys = self.by_caller.entry(id.caller).or_default();
        keys.remove(&used.position);
        if keys.is_empty() {
            self.by_caller.remove(&id.caller);
        }
    }

    /// The next key to forget: one that has expired, or one beyond [`KEYS_MAX`].
    pub(crate) fn surplus(&self, now: UnixMs) -> Option<IdempotencyId> {
        let oldest = |keys: &OrdMap<Position, IdempotencyId>| keys.get_min().map(|(_, id)| *id);
        let has_expired = |id: &IdempotencyId| self.get(id).is_some_and(|u| u.has_expired(now));
        let expired = self.by_caller.values().filter_map(oldest).find(has_expired);
        if expired.is_some() || self.uses.len() <= KEYS_MAX {
            return expired;
        }
        oldest(self.by_caller.values().max_by_key(|keys| keys.len())?)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn put(keys: &mut IdempotencyKeys, caller: u64, n: u64) -> IdempotencyId {
        let id = IdempotencyId {
            caller,
            key: n.into(),
        };
        let used = KeyUse {
            request: 0,
            attempt: 0,
            position: Position(n),
            at: UnixMs(n),
            end: None,
        };
        keys.put(id, used);
        id
    }

    #[test]
    fn a_key_is_forgotten_after_its_lifetime() {
        let mut keys = IdempotencyKeys::default();
        let id = put(&mut keys, 1, 5);
        assert_eq!(keys.surplus(UnixMs(4) + KEY_LIFETIME), None);
        assert_eq!(keys.surplus(UnixMs(5) + KEY_LIFETIME), Some(id));
        keys.remove(&id);
        assert_eq!(keys, IdempotencyKeys::default());
    }

    #[test]
    fn a_caller_with_many_keys_displaces_only_its_own() {
        let mut keys = IdempotencyKeys::default();
        put(&mut keys, 1, 1);
        let first = put(&mut keys, 2, 2);
        for n in 3..=KEYS_MAX as u64 {
            put(&mut keys, 2, n);
        }
        assert_eq!(keys.surplus(UnixMs(0)), None);
        put(&mut keys, 1, KEYS_MAX as u64 + 1);
        assert_eq!(keys.surplus(UnixMs(0)), Some(first));
    }
}
