//! Applies the commands behind the API's `Idempotency-Key` header ([`crate::idempotency`]).
//!
//! A call first *claims* its key, then makes its write, and then *settles* the key with the
//! response. Only the write is audited.

use super::{Tx, changed};
use crate::command::{ClaimIdempotencyKey, Outcome, SettleIdempotencyKey};
use crate::idempotency::KeyUse;
use crate::record::Key;

/// Maximum number of old keys that one claim removes, to limit its duration.
const FORGOTTEN_MAX: usize = 16;

impl Tx<'_> {
    /// Reserves a key for one call, and removes a few keys that have expired or exceed the limit.
    /// Changes nothing if the key is in use.
    pub(super) fn claim_idempotency_key(&mut self, command: &ClaimIdempotencyKey) -> Outcome {
        let (keys, now) = (&mut self.state.idempotency, self.stamp.at);
        if keys.get(&command.id).is_some_and(|u| !u.has_expired(now)) {
            return changed(false);
        }

        let used = KeyUse {
            request: command.request,
            attempt: command.attempt,
            position: self.stamp.position,
            at: now,
            end: None,
        };
        keys.put(command.id, used);
        self.touched.insert(Key::Idempotency(command.id));

        for _ in 0..FORGOTTEN_MAX {
            let Some(id) = keys.surplus(now) else { break };
            keys.remove(&id);
            self.touched.insert(Key::Idempotency(id));
        }
        changed(true)
    }

    /// Stores the response of a call. Only the call that has claimed the key can do so, once; its
    /// random `attempt` identifies it.
    pub(super) fn settle_idempotency_key(&mut self, command: &SettleIdempotencyKey) -> Outcome {
        let keys = &mut self.state.idempotency;
        let found = keys.get(&command.id);
        let Some(used) = found.filter(|u| u.attempt == command.attempt && u.end.is_none()) else {
            return changed(false);
        };

        let settled = KeyUse {
            end: command.end.clone(),
            ..KeyUse::clone(used)
        };

        // Without a response to store, the key is released, so that the call can be retried.
        match settled.end {
            Some(_) => keys.put(command.id, settled),
            None => keys.remove(&command.id),
        }
        self.touched.insert(Key::Idempotency(command.id));
        changed(true)
    }
}
