//! OAuth clients: programs that read live tokens over HTTP, without a sandbox.
//!
//! An example is a CI job. The program authenticates to Evermint with one of the methods of
//! `ClientAuthMethod`; the code calls this its *login*. These clients are unrelated to the OAuth
//! apps that Evermint itself uses at issuers. This module has the stored types, and the checks that
//! the gateway runs for each request.

use std::collections::BTreeMap;
use std::net::IpAddr;

use aws_lc_rs::constant_time::verify_slices_are_equal;
use serde::{Deserialize, Serialize};

use crate::assertion::UsedAssertions;
use crate::attachment::Narrowed;
use crate::audit::AuditDigest;
use crate::backend::Backend;
use crate::cluster_ca::sha256;
use crate::custody::Custody;
use crate::encoding;
use crate::id::{ClientId, CredentialId, CredentialKey, Name, ProviderId, Workspace};
use crate::labels::{self, Labels};
use crate::network::IpNetwork;
use crate::time::UnixMs;
pub use crate::wildcard::claim as matches;

/// Limits of clients in bytes and entries.
pub mod limit {
    /// Clients of one workspace.
    pub const CLIENTS: usize = 10_000;
    /// Credentials of one client.
    pub const CREDENTIALS: usize = 32;
    /// Networks of one client.
    pub const NETWORKS: usize = 32;
    /// Issuers of identity tokens that the clients and sandboxes of one workspace name.
    pub const ISSUERS: usize = 256;
    /// Claims that one client checks.
    pub const CLAIMS: usize = 16;
    /// Public keys of one client.
    pub const PUBLIC_KEYS: usize = 4;
    /// A claim, an audience, an issuer or the name in a certificate.
    pub const TEXT: usize = 1024;
    /// A public key in PEM.
    pub const PUBLIC_KEY: usize = 4096;
    /// Secrets that are valid at the same time.
    pub const SECRETS: usize = 8;
}

/// A program that reads live tokens over HTTP.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct OAuthClient {
    /// The unique id: the `client_id` of OAuth.
    pub id: ClientId,
    /// The scope of its name, and the workspace of its providers.
    pub workspace: Workspace,
    /// Unique within the workspace.
    pub name: Name,
    /// The operator's configuration.
    pub config: ClientConfig,
    /// When it was created, by the cluster clock.
    pub created_at: UnixMs,
    /// When an operator last changed its expiry, by the cluster clock. Recorded from feature level
    /// 6 on.
    #[serde(default, skip_serializing_if = "encoding::is_default")]
    pub expiry_changed_at: UnixMs,
    /// The JWT assertions with which it has authenticated, so that none is accepted twice.
    #[serde(default, skip_serializing_if = "encoding::is_default")]
    pub assertions: UsedAssertions,
    /// Its holders, and whether it is suspended.
    #[serde(default, skip_serializing_if = "crate::encoding::is_default")]
    pub custody: Custody,
    /// The set of files for which `evermint apply` created it; empty if it did not.
    #[serde(default, skip_serializing_if = "String::is_empty")]
    pub set: String,
}

/// The operator's configuration of a client.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct ClientConfig {
    /// The credentials that it may read.
    pub credentials: Vec<ClientBinding>,
    /// How it proves its identity.
    pub login: ClientAuthMethod,
    /// The networks from which it may log in; empty for all.
    pub networks: Vec<IpNetwork>,
    /// A token with a shorter remaining lifetime is replaced before the client gets it.
    pub min_lifetime_ms: Option<u64>,
    /// When it expires, if it does.
    pub expires_at: Option<UnixMs>,
    /// A label selector. If it is not empty, the client may also read the providers that have all
    /// of these labels and are not listed in `credentials`.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    pub labels: Labels,
    /// Whether the client is a shared agent. Such a client reads the bundle of each sandbox whose
    /// sandbox secret it presents.
    #[serde(default, skip_serializing_if = "encoding::is_default")]
    pub agent: bool,
    /// Set if the client is a backend. It then has no `credentials` and no `labels`.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub backend: Option<Backend>,
}

impl ClientConfig {
    /// The providers and connectors that the client names, whether it reads or attaches them.
    pub fn named_providers(&self) -> impl Iterator<Item = ProviderId> {
        let read = self.credentials.iter().map(|binding| binding.provider);
        let attached = self.backend.iter().flat_map(|backend| &backend.providers);
        read.chain(attached.copied())
    }

    /// The labels by which the client selects further providers, whether it reads or attaches them.
    pub fn selector(&self) -> &Labels {
        self.backend
            .as_ref()
            .map_or(&self.labels, |backend| &backend.labels)
    }
}

/// Credentials that a client may read.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct ClientBinding {
    /// The provider that contains the credentials.
    pub provider: ProviderId,
    /// The key of one credential; `None` for all credentials of the provider.
    pub key: Option<CredentialKey>,
    /// If set, the client gets only this narrowed token of the provider.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub narrowed: Option<Narrowed>,
}

/// How a client proves its identity.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum ClientAuthMethod {
    /// By a generated secret. The newest one is last.
    Secrets(Vec<ClientSecret>),
    /// By a token that it signs with its own key
    /// ([RFC 7523 §2.2](https://www.rfc-editor.org/rfc/rfc7523#section-2.2)).
    PublicKeys {
        /// The accepted keys in PEM.
        keys: Vec<String>,
        /// The audience of its tokens; `None` for the addresses of the replicas.
        audience: Option<String>,
    },
    /// By a TLS certificate with this name, such as `uri:spiffe://example.org/ci`
    /// ([RFC 8705 §2.1](https://www.rfc-editor.org/rfc/rfc8705#section-2.1)).
    Certificate(String),
    /// By the identity token of its platform.
    Identity(IdentityRule),
}

/// The stored form of a generated secret.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct ClientSecret {
    /// SHA-256 of the secret. Secrets are generated with 256 random bits, so they cannot be guessed
    /// from their digest, and a slow hash would protect nothing.
    pub digest: AuditDigest,
    /// When it expires: set once it is replaced.
    pub expires_at: Option<UnixMs>,
}

/// The identity tokens that a client may use.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct IdentityRule {
    /// The issuer, exactly as in the `iss` claim.
    pub issuer: String,
    /// The audience that the tokens must have.
    pub audience: String,
    /// The values that claims must have. A `*` at the end matches any suffix.
    pub claims: BTreeMap<String, String>,
    /// Applies only to requests that name the workspace or the client.
    #[serde(default, skip_serializing_if = "encoding::is_default")]
    pub require_workspace: bool,
}

impl ClientAuthMethod {
    /// The digest of the newest secret, if the client logs in with one.
    pub fn newest_secret(&self) -> Option<AuditDigest> {
        match self {
            Self::Secrets(secrets) => secrets.last().map(|secret| secret.digest),
            Self::PublicKeys { .. } | Self::Certificate(_) | Self::Identity(_) => None,
        }
    }

    /// The rule of a client that logs in by identity tokens.
    pub fn identity(&self) -> Option<&IdentityRule> {
        match self {
            Self::Identity(rule) => Some(rule),
            Self::Secrets(_) | Self::PublicKeys { .. } | Self::Certificate(_) => None,
        }
    }
}

impl ClientSecret {
    /// The stored form of `secret`, without an expiry.
    pub fn new(secret: &[u8]) -> Self {
        Self {
            digest: AuditDigest(sha256(secret)),
            expires_at: None,
        }
    }

    /// Whether the secret can still be used at `now`.
    pub fn is_valid(&self, now: UnixMs) -> bool {
        self.expires_at.is_none_or(|end| end > now)
    }
}

impl OAuthClient {
    /// Whether `secret` is valid for the client at `now`. Compares in constant time.
    pub fn has_secret(&self, secret: &[u8], now: UnixMs) -> bool {
        self.valid_secret(secret, now).is_some()
    }

    /// The stored form of `secret`, if it is valid at `now`.
    pub fn valid_secret(&self, secret: &[u8], now: UnixMs) -> Option<&ClientSecret> {
        let ClientAuthMethod::Secrets(secrets) = &self.config.login else {
            return None;
        };
        let digest = sha256(secret);
        let is_same = |s: &ClientSecret| verify_slices_are_equal(&s.digest.0, &digest).is_ok();
        secrets.iter().find(|s| is_same(s) && s.is_valid(now))
    }

    /// Whether the client has expired.
    pub fn is_expired(&self, now: UnixMs) -> bool {
        self.config.expires_at.is_some_and(|end| end <= now)
    }

    /// Whether the client may log in from an address. An unknown address is in no network.
    pub fn is_allowed_from(&self, address: Option<IpAddr>) -> bool {
        let networks = &self.config.networks;
        let is_in = |ip: IpAddr| networks.iter().any(|n| n.contains(ip.to_canonical()));
        networks.is_empty() || address.is_some_and(is_in)
    }

    /// Whether the client's label selector grants it a provider with these `labels`. It never does
    /// for a provider that `credentials` lists. The caller checks the workspace.
    pub fn selects(&self, provider: ProviderId, labels: &Labels) -> bool {
        let config = &self.config;
        !config.labels.is_empty()
            && labels::has_all(labels, &config.labels)
            && config
                .credentials
                .iter()
                .all(|binding| binding.provider != provider)
    }

    /// Whether `credentials` grants the client this credential. This ignores the label selector;
    /// see `selects`.
    pub fn may_read(&self, credential: &CredentialId) -> bool {
        let is_for = |binding: &ClientBinding| {
            // A binding without a key covers all credentials of its provider, but not the narrowed
            // tokens that were derived for other readers.
            let is_named = match (&binding.narrowed, &binding.key) {
                (Some(Narrowed { key, .. }), _) | (None, Some(key)) => *key == credential.key,
                (None, None) => !credential.key.is_derived(),
            };
            binding.provider == credential.provider && is_named
        };
        self.config.credentials.iter().any(is_for)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn client(login: ClientAuthMethod, networks: &[&str]) -> OAuthClient {
        OAuthClient {
            id: ClientId(1),
            workspace: Workspace::default_workspace(),
            name: Name::new("ci").unwrap(),
            config: ClientConfig {
                agent: false,
                backend: None,
                credentials: vec![ClientBinding {
                    provider: ProviderId(1),
                    key: None,
                    narrowed: None,
                }],
                login,
                networks: networks.iter().map(|n| n.parse().unwrap()).collect(),
                min_lifetime_ms: None,
                expires_at: None,
                labels: Default::default(),
            },
            created_at: UnixMs(0),
            expiry_changed_at: UnixMs(0),
            assertions: UsedAssertions::default(),
            custody: Custody::default(),
            set: String::new(),
        }
    }

    #[test]
    fn a_replaced_secret_is_valid_until_its_end() {
        let old = ClientSecret {
            expires_at: Some(UnixMs(10)),
            ..ClientSecret::new(b"old")
        };
        let client = client(
            ClientAuthMethod::Secrets(vec![old, ClientSecret::new(b"new")]),
            &[],
        );
        for (secret, now, valid) in [
            ("old", 9, true),
            ("old", 10, false),
            ("new", 10, true),
            ("", 0, false),
            ("other", 0, false),
        ] {
            let is_valid = client.has_secret(secret.as_bytes(), UnixMs(now));
            assert_eq!(is_valid, valid, "{secret} at {now}");
        }
    }

    #[test]
    fn a_client_logs_in_from_its_networks_only() {
        let secret = || ClientAuthMethod::Secrets(vec![ClientSecret::new(b"s")]);
        let bound = client(secret(), &["10.1.0.0/16", "fd00::/8"]);
        for (address, allowed) in [
            (Some("10.1.2.3"), true),
            (Some("::ffff:10.1.2.3"), true),
            (Some("fd00::1"), true),
            (Some("10.2.0.1"), false),
            (None, false),
        ] {
            let address = address.map(|ip| ip.parse().unwrap());
            assert_eq!(bound.is_allowed_from(address), allowed, "{address:?}");
        }
        assert!(client(secret(), &[]).is_allowed_from(None));
    }
}
