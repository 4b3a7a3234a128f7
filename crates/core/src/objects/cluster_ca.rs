//! The cluster's certificate authority (CA) for mTLS between replicas, and the join tokens that
//! admit new replicas.
//!
//! The CA's private key is stored encrypted in the replicated state, so each member can sign its
//! own certificate. A new replica presents a single-use join token to become a member. The token
//! also contains the CA's digest, by which the new replica authenticates the cluster.
//!
//! Without a CA, operators provide the certificates, and any replica that can connect to a member
//! with one of them may join.

use std::fmt;
use std::time::Duration;

use aws_lc_rs::digest::{SHA256, digest};
use hex::FromHex as _;
use serde::{Deserialize, Serialize};

use crate::id::{InstallationId, Position, ReplicaId};
use crate::secret::{Sealed, Secret};
use crate::time::UnixMs;

/// Maximum number of stored tokens, including used ones until their expiry.
pub const JOIN_TOKENS_MAX: usize = 64;

/// Maximum validity of a token.
pub const JOIN_TOKEN_LIFETIME_MAX: Duration = Duration::from_secs(24 * 3600);

/// The cluster CA, which signs the certificates of all replicas.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct ClusterCa {
    /// The CA certificate in DER.
    pub certificate: Vec<u8>,
    /// The private key in PKCS #8.
    pub key: Sealed,
    /// The time of its creation.
    pub since: UnixMs,
    /// The change to another CA, while both are trusted.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub change: Option<CaChange>,
}

/// The change from one cluster CA to another. Each step waits until all replicas have applied the
/// one before, so every replica always trusts the certificates of the others.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct CaChange {
    /// The log position of the newest step.
    pub position: Position,
    /// How far the change has progressed.
    pub step: CaStep,
}

/// A step of the change to another cluster CA.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum CaStep {
    /// The next CA is trusted, and does not sign yet.
    Next {
        /// The CA certificate in DER.
        certificate: Vec<u8>,
        /// The private key in PKCS #8.
        key: Sealed,
    },
    /// The former CA is trusted, and signs nothing any more. Its private key is deleted.
    Former {
        /// The CA certificate in DER.
        certificate: Vec<u8>,
    },
}

impl ClusterCa {
    /// The certificates of all trusted CAs; the first one signs.
    pub fn trusted(&self) -> impl Iterator<Item = &[u8]> {
        let other = self.change.as_ref().map(|change| match &change.step {
            CaStep::Next { certificate, .. } | CaStep::Former { certificate } => {
                certificate.as_slice()
            }
        });
        std::iter::once(self.certificate.as_slice()).chain(other)
    }
}

/// The SHA-256 digest of a join token. The token itself, 32 random bytes, is not stored.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
pub struct JoinTokenId(pub [u8; 32]);

impl fmt::Display for JoinTokenId {
    /// A prefix that is long enough to distinguish tokens.
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&hex::encode(&self.0[..6]))
    }
}

impl fmt::Debug for JoinTokenId {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "JoinTokenId({self})")
    }
}

/// A token that lets one replica join.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct JoinToken {
    /// Expiry on the cluster clock.
    pub expires_at: UnixMs,
    /// The replica that used the token. It may repeat the request until the expiry, because the
    /// response may have been lost.
    pub used: Option<JoinedReplica>,
}

/// A replica that was admitted with a join token.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct JoinedReplica {
    /// The replica's data directory.
    pub installation: InstallationId,
    /// SHA-256 of the replica's public key.
    pub key: [u8; 32],
    /// The assigned replica id.
    pub replica: ReplicaId,
}

/// Why a join token was rejected.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize, thiserror::Error)]
pub enum BadJoinToken {
    /// The token is not from this cluster, or was removed after its expiry.
    #[error("is unknown")]
    Unknown,
    /// The token has expired.
    #[error("has expired")]
    Expired,
    /// Another replica used the token.
    #[error("was already used")]
    Used,
}

/// A join token in the form for operators. It also identifies the cluster by its CA.
#[derive(Clone, Debug)]
pub struct PinnedJoinToken {
    /// SHA-256 of the CA certificate.
    pub ca_digest: [u8; 32],
    /// The secret that a joining replica presents.
    pub token: Secret,
}

/// Prefix that identifies join tokens, also for secret scanners.
const PREFIX: &str = "evermint-join-1";

/// The text is not a join token.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
#[error(
    "is not a join token; create one with `evermint cluster join-token` and pass the entire value"
)]
pub struct InvalidJoinToken;

impl PinnedJoinToken {
    /// The secret text of the token.
    pub fn expose(&self) -> String {
        let ca_digest = hex::encode(self.ca_digest);
        let token = hex::encode(self.token.expose());
        format!("{PREFIX}.{ca_digest}.{token}")
    }

    /// Parses the text of a token.
    ///
    /// # Errors
    /// If the text is not a join token.
    pub fn parse(text: &str) -> Result<Self, InvalidJoinToken> {
        let parts: Vec<&str> = text.trim().split('.').collect();
        let [PREFIX, ca_digest, token] = parts[..] else {
            return Err(InvalidJoinToken);
        };
        let digits = |text| <[u8; 32]>::from_hex(text).map_err(|_| InvalidJoinToken);
        Ok(Self {
            ca_digest: digits(ca_digest)?,
            token: Secret::new(digits(token)?),
        })
    }

    /// The digest under which the cluster stores the token.
    pub fn id(&self) -> JoinTokenId {
        JoinTokenId(sha256(self.token.expose()))
    }
}

/// SHA-256 ([FIPS 180-4](https://csrc.nist.gov/pubs/fips/180-4/upd1/final)).
pub fn sha256(bytes: &[u8]) -> [u8; 32] {
    let mut out = [0; 32];
    out.copy_from_slice(digest(&SHA256, bytes).as_ref());
    out
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_ticket_is_read_back_as_it_was_written_and_shows_no_secret() {
        let ticket = PinnedJoinToken {
            ca_digest: [0xa1; 32],
            token: Secret::new([0xb2; 32]),
        };
        let text = format!("{}\n", ticket.expose());
        let read = PinnedJoinToken::parse(&text).unwrap();
        assert_eq!((read.ca_digest, read.id()), ([0xa1; 32], ticket.id()));
        assert_eq!(read.token.expose(), [0xb2; 32]);
        assert!(!format!("{read:?} {:?}", read.id()).contains("b2b2"));
        for bad in [
            "",
            "evermint-join-1",
            &text[..text.len() - 3],
            &text.replace("join-1", "join-2"),
            &text.replace("a1", "g1"),
            &text.replace("b2", "é"),
        ] {
            assert!(PinnedJoinToken::parse(bad).is_err(), "{bad}");
        }
    }
}
