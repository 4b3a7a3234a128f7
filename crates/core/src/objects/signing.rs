//! Keys that sign sandbox tokens.
//!
//! The keys are replicated, so every replica accepts the tokens that any other has issued. After a
//! rotation, the replaced key stays valid until its last token has expired.

use std::time::Duration;

use serde::{Deserialize, Serialize};

use crate::id::{Position, SigningKeyId};
use crate::secret::Sealed;
use crate::state::State;
use crate::time::UnixMs;

/// Maximum number of stored keys: the current one, and replaced ones whose tokens can still be
/// valid.
pub const SIGNING_KEYS_MAX: usize = 8;

/// How long the tokens of a replaced key stay valid: the longest lifetime of a token, one day.
pub const OVERLAP: Duration = Duration::from_secs(24 * 3_600);

/// An Ed25519 key pair ([RFC 8032](https://www.rfc-editor.org/rfc/rfc8032)).
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct SigningKey {
    /// The key id in tokens.
    pub id: SigningKeyId,
    /// The public key, 32 bytes.
    pub public: Vec<u8>,
    /// The private key in PKCS #8.
    pub private: Sealed,
    /// The log position of its addition. The newest key signs.
    pub added: Position,
    /// The time of its addition.
    pub since: UnixMs,
    /// When the next key replaced it.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub replaced_at: Option<UnixMs>,
}

impl SigningKey {
    /// Whether tokens that it signed can still be valid when the cluster clock shows `now`.
    pub fn is_valid(&self, now: UnixMs) -> bool {
        self.replaced_at.is_none_or(|at| now < at + OVERLAP)
    }
}

/// The key that signs new tokens.
pub fn newest(state: &State) -> Option<&SigningKey> {
    let keys = state.signing_keys.values();
    keys.max_by_key(|key| key.added).map(AsRef::as_ref)
}
