//! The stored format: one [`Key`] and its bytes for every object of the state.
//!
//! The state machine's tree, snapshots and the state hash all consist of these records. Keys are
//! encoded with [postcard](https://postcard.jamesmunns.com/wire-format), values as
//! [`encoding`](crate::encoding) describes.

use serde::{Deserialize, Serialize};

use crate::cluster_ca::JoinTokenId;
use crate::connector::login::LoginId;
use crate::id::{
    ClientId, CredentialId, Name, ProfileId, ProviderId, ReplicaId, RequestId, SandboxId, ShardId,
    SigningKeyId, WebhookId, Workspace,
};
use crate::idempotency::IdempotencyId;
use crate::profile::Scope;
use crate::revocation::RevocationId;
use crate::secret::DataKeyId;
use crate::time::UnixMs;
use crate::version::Newer;

/// Identifies one object of the state. The order is part of the stored format; add new variants at
/// the end.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
#[allow(missing_docs, reason = "the names say it")]
pub enum Key {
    /// Position, clock, counters and settings.
    Meta,
    DataKey(DataKeyId),
    Replica(ReplicaId),
    Shard(ShardId),
    Provider(ProviderId),
    Credential(CredentialId),
    Route(Workspace, Name),
    /// The metadata of a workspace. It is kept after the last route was deleted, to remember the
    /// position of that deletion.
    Workspace(Workspace),
    Sandbox(SandboxId),
    /// By sequence number.
    Audit(u64),
    Answer(RequestId),
    SigningKey(SigningKeyId),
    /// An imported profile.
    Profile(Scope, ProfileId),
    #[serde(rename = "Authority")]
    ClusterCa,
    JoinToken(JoinTokenId),
    Revocation(RevocationId),
    Client(ClientId),
    Idempotency(IdempotencyId),
    Login(LoginId),
    Webhook(WebhookId),
    /// By its number among those of the webhook.
    WebhookEvent(WebhookId, u64),
    /// The fingerprints of a deleted refresh's spent refresh tokens, by the time until which they
    /// are remembered.
    RetiredTokens(UnixMs, CredentialId),
    /// The cluster's OpenID issuer.
    Issuer,
    Person(Name),
}

impl Key {
    /// The encoded key.
    pub fn to_bytes(&self) -> Vec<u8> {
        postcard::to_vec(self).expect("keys are plain data, which postcard always encodes")
    }

    /// Decodes a key.
    ///
    /// # Errors
    /// If `bytes` is not a key of this format.
    pub fn from_bytes(bytes: &[u8]) -> Result<Self, BadRecord> {
        postcard::from_bytes(bytes)
            .map_err(|_| BadRecord::Damaged("a key that cannot be read".to_owned()))
    }
}

/// A record that cannot be decoded.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum BadRecord {
    /// A newer version wrote the records.
    #[error(transparent)]
    Newer(#[from] Newer),
    /// A record is damaged or missing.
    #[error("damaged record: {0}")]
    Damaged(String),
}
