//! The cluster as an OpenID issuer: its URL, the workspaces that may use it, and its RS256 keys.
//!
//! A keyless provider stores no secret. Instead, the cluster signs a short-lived JWT, an
//! *assertion*, which the provider's issuer exchanges for a token. That issuer is the *verifier*:
//! it checks the assertion with the cluster's public keys, which it fetches from the cluster or has
//! as an exported copy. A new key is therefore published before it signs, and an old key stays
//! published for a while.

use std::collections::BTreeSet;
use std::time::Duration;

use serde::{Deserialize, Serialize};

use crate::id::{SigningKeyId, Workspace};
use crate::secret::Sealed;
use crate::state::State;
use crate::suggest;
use crate::time::UnixMs;

/// The path of the discovery document, below the issuer's URL.
pub const DISCOVERY_PATH: &str = "/.well-known/openid-configuration";

/// The path of the public keys, below the issuer's URL.
pub const JWKS_PATH: &str = "/.well-known/jwks.json";

/// Stands for all workspaces.
pub const ALL_WORKSPACES: &str = "*";

/// Validity of an assertion, except at issuers that derive their token's lifetime from it.
pub const ASSERTION_LIFETIME: Duration = Duration::from_secs(600);

/// How long a replaced key stays published.
pub const KEY_OVERLAP: Duration = Duration::from_secs(3_600);

/// Most published keys.
pub const KEYS_MAX: usize = 8;

/// The issuer of the cluster's assertions.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct ClusterIssuer {
    /// The claim `iss`.
    pub url: String,
    /// The workspaces whose providers may use it, or [`ALL_WORKSPACES`].
    pub workspaces: BTreeSet<String>,
    /// Whether verifiers use exported copies of the public keys. A new key then signs only after
    /// the operator has activated it.
    pub is_exported: bool,
    /// The signing keys, the oldest first.
    pub keys: Vec<IssuerKey>,
    /// The key that was published after the last export.
    #[serde(default, skip_serializing_if = "crate::encoding::is_default")]
    pub unexported: Option<SigningKeyId>,
}

/// An RSA key pair.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct IssuerKey {
    /// The `kid` in assertions.
    pub id: SigningKeyId,
    /// The `n` of its JWK.
    pub modulus: String,
    /// The `e` of its JWK.
    pub exponent: String,
    /// The private key in PKCS #8.
    pub private: Sealed,
    /// The cluster time from which the key signs; `None` until the operator activates it.
    pub signs_from: Option<UnixMs>,
}

/// A command that changes the issuer.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum ChangeIssuer {
    /// Creates it, or changes the given fields.
    Set {
        /// Required for a new issuer.
        url: Option<String>,
        /// Used only for a new issuer.
        first_key: Option<IssuerKey>,
        /// Workspaces to add.
        allow: BTreeSet<String>,
        /// Workspaces to remove.
        remove: BTreeSet<String>,
        /// See [`ClusterIssuer::is_exported`].
        is_exported: Option<bool>,
    },
    /// Publishes a key, unless one is waiting already.
    Publish {
        /// The new key.
        key: IssuerKey,
        /// The time until it signs, unless the keys are exported.
        grace_ms: u64,
    },
    /// Lets a published key sign now.
    Activate(SigningKeyId),
    /// Replaces all keys at once.
    Revoke(IssuerKey),
}

impl ClusterIssuer {
    /// The index of the newest key that has begun to sign by `now`, or of the oldest key if none
    /// has.
    fn signer_index(&self, now: UnixMs) -> usize {
        let has_begun = |key: &IssuerKey| key.signs_from.is_some_and(|from| from <= now);
        self.keys.iter().rposition(has_begun).unwrap_or(0)
    }

    /// The key that signs at `now`.
    pub fn signer(&self, now: UnixMs) -> Option<&IssuerKey> {
        self.keys.get(self.signer_index(now))
    }

    /// The key that is published and does not sign yet.
    pub fn next(&self, now: UnixMs) -> Option<&IssuerKey> {
        self.keys.get(self.signer_index(now) + 1)
    }

    /// The keys that verifiers need at `now`: the one that signed [`KEY_OVERLAP`] ago, and all
    /// newer ones.
    pub fn published(&self, now: UnixMs) -> &[IssuerKey] {
        &self.keys[self.signer_index(now.minus(KEY_OVERLAP))..]
    }
}

/// A workspace may not use the cluster's issuer. The text is the remedy.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum IssuerNotAllowed {
    /// The cluster has no issuer yet.
    #[error(
        "an admin can allow it with {}",
        suggest!("cluster identity set --issuer URL --allow-workspace {}", .0)
    )]
    NoIssuer(Workspace),
    /// The issuer does not list the workspace.
    #[error(
        "an admin can allow it with {}",
        suggest!("cluster identity set --allow-workspace {}", .0)
    )]
    NotListed(Workspace),
}

impl State {
    /// The issuer, if the providers of a workspace may use it.
    ///
    /// # Errors
    /// If there is no issuer, or if it does not allow the workspace.
    pub fn issuer_for(&self, workspace: &Workspace) -> Result<&ClusterIssuer, IssuerNotAllowed> {
        let Some(issuer) = self.issuer.as_deref() else {
            return Err(IssuerNotAllowed::NoIssuer(workspace.clone()));
        };

        let allowed = &issuer.workspaces;
        if allowed.contains(ALL_WORKSPACES) || allowed.contains(workspace.as_str()) {
            Ok(issuer)
        } else {
            Err(IssuerNotAllowed::NotListed(workspace.clone()))
        }
    }
}
