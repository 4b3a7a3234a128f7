//! The token of a route or a credential, and the reasons why it may not be used.

use std::fmt;
use std::time::Duration;

use evermint_core::id::Generation;
use evermint_core::secret::Secret;

use super::Snapshot;
use crate::bundle::content::{TokenContent, TokenSlot, Unavailable};

/// Why a value may not be used now. The caller must not use an old copy.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum Unusable {
    /// The cluster has no value to serve.
    #[error("{}", .0.cause)]
    Unavailable(Unavailable),
    /// The value has expired, or its sandbox.
    #[error("the value has expired")]
    Expired,
    /// The last contact with the cluster is too long ago: the value may have been revoked.
    #[error("the last contact with the cluster was {} ms ago, longer than max_staleness", .0.as_millis())]
    Stale(Duration),
}

/// A token, or the reason why there is none. Each access checks whether the value may be used now.
#[derive(Clone, Copy)]
pub struct Token<'a> {
    pub(super) key: &'a str,
    pub(super) slot: &'a TokenSlot,
    pub(super) snapshot: &'a Snapshot,
}

impl<'a> Token<'a> {
    /// The credential's key; empty for a route without a credential.
    pub fn key(self) -> &'a str {
        self.key
    }

    /// Checks whether the token may be used now. The error says why not.
    pub fn usable(self) -> Result<(), Unusable> {
        self.lifetime().map(|_| ())
    }

    /// Whether the token may be used now.
    pub fn is_usable_now(self) -> bool {
        self.usable().is_ok()
    }

    /// The remaining lifetime; `None` if the token may not be used or does not expire.
    pub fn remaining_lifetime(self) -> Option<Duration> {
        self.lifetime().ok().flatten()
    }

    /// The value, if it may be used now: the output with the name of the key, or the only output.
    pub fn value(self) -> Option<&'a Secret> {
        let token = self.live()?;
        token.values.get(self.key).or_else(|| {
            let mut values = token.values.values();
            values.next().filter(|_| values.next().is_none())
        })
    }

    /// One output by its name, if it may be used now. An AWS STS session has three outputs.
    pub fn output(self, name: &str) -> Option<&'a Secret> {
        self.live()?.values.get(name)
    }

    /// All outputs that may be used now, by the names of their environment variables.
    pub fn outputs(self) -> impl Iterator<Item = (&'a str, &'a Secret)> {
        let values = self.live().map(|t| t.values.iter());
        values.into_iter().flatten().map(|(k, v)| (k.as_str(), v))
    }

    /// The version number of the value, which grows with each new one; `None` if the cluster serves
    /// no value.
    pub fn generation(self) -> Option<Generation> {
        self.slot.as_ref().ok().map(|t| t.generation)
    }

    fn lifetime(self) -> Result<Option<Duration>, Unusable> {
        match self.slot {
            Ok(token) => self.snapshot.usable(token.expires_at),
            Err(unavailable) => Err(Unusable::Unavailable(unavailable.clone())),
        }
    }

    /// The token's values, if they may be used now.
    fn live(self) -> Option<&'a TokenContent> {
        self.usable().ok()?;
        self.slot.as_ref().ok()
    }
}

impl fmt::Debug for Token<'_> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Token")
            .field("key", &self.key)
            .field("generation", &self.generation())
            .field("usable", &self.usable())
            .finish_non_exhaustive()
    }
}
