//! The cluster's OpenID issuer: its settings, its keys, and the documents that verifiers read.
//!
//! For a keyless provider, the cluster signs a JWT that a cloud or another service exchanges for a
//! token. That service is the *verifier*. It fetches the cluster's public keys, or, if they are
//! *exported*, uses a copy that an operator has given it.

use std::collections::BTreeSet;
use std::sync::Arc;

use aws_lc_rs::encoding::AsDer as _;
use aws_lc_rs::rsa::{KeyPair, KeySize, PublicKeyComponents};
use aws_lc_rs::signature::KeyPair as _;
use base64::Engine as _;
use base64::engine::general_purpose::URL_SAFE_NO_PAD;
use evermint_core::cluster_issuer::{
    ALL_WORKSPACES, ChangeIssuer, ClusterIssuer, IssuerKey, JWKS_PATH,
};
use evermint_core::command::Command;
use evermint_core::id::SigningKeyId;
use evermint_core::identity::Identity;
use evermint_core::secret::Secret;
use evermint_core::state::State;
use evermint_core::time::UnixMs;
use evermint_proto::reason::Reason;
use evermint_seal::Context;
use serde_json::{Value, json};
use uuid::Uuid;

use crate::auth::caller::{Call, Permit};
use crate::auth::roles::{Role, RoleTarget};
use crate::error::{self, Error};
use crate::operations::{Operations, Written};

/// Default time between publishing a key and signing with it. Anthropic needs a key 15 minutes
/// before its use, and other verifiers cache keys for about as long.
const DEFAULT_GRACE_MS: u64 = 3_600_000;

/// The fields of the issuer to change.
pub(crate) struct IssuerSettings {
    pub(crate) url: Option<String>,
    pub(crate) allow: BTreeSet<String>,
    pub(crate) remove: BTreeSet<String>,
    pub(crate) is_exported: Option<bool>,
    pub(crate) is_forced: bool,
}

/// A step in the replacement of a key.
pub(crate) enum Rotation {
    /// Publishes a new key, which signs after the grace period.
    Publish { grace_ms: Option<u64> },
    /// Starts to sign with the key that is waiting.
    Activate,
    /// Replaces the keys by a new one at once.
    Revoke,
}

impl Operations {
    pub(crate) async fn set_issuer(
        &self,
        call: &Call,
        settings: IssuerSettings,
    ) -> Result<Written<bool>, Error> {
        let (permit, state) = self.begin_issuer_change(call).await?;
        let IssuerSettings {
            url,
            allow,
            remove,
            is_exported,
            is_forced,
        } = settings;
        let users = state.using(Identity::Cluster).count();
        let first_key = match (&state.issuer, &url) {
            (None, None) => return Err(no_issuer()),
            (None, Some(_)) => Some(self.new_issuer_key().await?),
            (Some(old), Some(new)) if old.url != *new && users > 0 && !is_forced => {
                return Err(refused(format!(
                    "the trust policies of {users} credentials refer to the issuer {}; make \
                     them trust the new issuer, then use --force",
                    old.url
                )));
            }
            (Some(old), _)
                if let Some(name) = remove.first()
                    && (&old.workspaces - &remove).contains(ALL_WORKSPACES) =>
            {
                return Err(refused(format!(
                    "workspace {name} stays allowed by *; remove *, and allow the others by name"
                )));
            }
            (Some(_), _) => None,
        };

        let change = ChangeIssuer::Set {
            url,
            first_key,
            allow,
            remove,
            is_exported,
        };
        self.propose(&permit, Command::ChangeIssuer(Box::new(change)))
            .await
    }

    pub(crate) async fn rotate_issuer_key(
        &self,
        call: &Call,
        step: Rotation,
    ) -> Result<Written<bool>, Error> {
        let (permit, state) = self.begin_issuer_change(call).await?;
        let issuer = state.issuer.as_ref().ok_or_else(no_issuer)?;
        let change = match step {
            Rotation::Publish { grace_ms: Some(_) } if issuer.is_exported => {
                return Err(refused(
                    "the keys are exported, so a new one waits for `evermint cluster identity activate`; leave out --grace",
                ));
            }
            Rotation::Publish { grace_ms } => ChangeIssuer::Publish {
                key: self.new_issuer_key().await?,
                grace_ms: grace_ms.unwrap_or(DEFAULT_GRACE_MS),
            },
            Rotation::Activate => {
                let Some(next) = issuer.next(self.replica.now()) else {
                    return Err(refused(
                        "no key is waiting; `evermint cluster identity rotate` publishes one",
                    ));
                };
                ChangeIssuer::Activate(next.id)
            }
            Rotation::Revoke => ChangeIssuer::Revoke(self.new_issuer_key().await?),
        };
        self.propose(&permit, Command::ChangeIssuer(Box::new(change)))
            .await
    }

    async fn begin_issuer_change(&self, call: &Call) -> Result<(Permit, Arc<State>), Error> {
        let permit = call.require(Role::Admin, RoleTarget::Everywhere)?;
        let state = self.replica.read(true).await?;
        Ok((permit, state))
    }

    /// Generates an RSA key. That is slow, so it runs on a blocking thread.
    async fn new_issuer_key(&self) -> Result<IssuerKey, Error> {
        let generated = tokio::task::spawn_blocking(|| {
            let pair = KeyPair::generate(KeySize::Rsa2048).ok()?;
            let public = PublicKeyComponents::<Vec<u8>>::from(pair.public_key());
            Some((public, Secret::new(pair.as_der().ok()?.as_ref())))
        });
        let (public, private) = generated
            .await
            .ok()
            .flatten()
            .ok_or_else(|| error::internal("cannot generate an RSA key"))?;
        let id = SigningKeyId(Uuid::new_v4().as_u128());

        Ok(IssuerKey {
            id,
            modulus: URL_SAFE_NO_PAD.encode(public.n),
            exponent: URL_SAFE_NO_PAD.encode(public.e),
            private: self.seal(&Context::signing_key(id), &private)?,
            signs_from: None,
        })
    }
}

/// The issuer's metadata
/// ([OpenID Connect Discovery §3](https://openid.net/specs/openid-connect-discovery-1_0.html#ProviderMetadata)).
pub(crate) fn discovery(issuer: &ClusterIssuer) -> Value {
    json!({
        "issuer": issuer.url,
        "jwks_uri": format!("{}{JWKS_PATH}", issuer.url),
        "response_types_supported": ["id_token"],
        "subject_types_supported": ["public"],
        "id_token_signing_alg_values_supported": ["RS256"],
        "claims_supported": ["iss", "sub", "aud", "iat", "exp", "jti", "workspace"],
    })
}

/// The published keys ([RFC 7517 §5](https://www.rfc-editor.org/rfc/rfc7517#section-5)).
pub(crate) fn jwks(issuer: &ClusterIssuer, now: UnixMs) -> Value {
    let jwk = |key: &IssuerKey| {
        json!({
            "kty": "RSA",
            "use": "sig",
            "alg": "RS256",
            "kid": key.id.to_string(),
            "n": key.modulus,
            "e": key.exponent,
        })
    };
    json!({"keys": Vec::from_iter(issuer.published(now).iter().map(jwk))})
}

fn no_issuer() -> Error {
    refused(
        "the cluster has no identity yet; give it one with `evermint cluster identity set \
         --issuer URL`",
    )
}

fn refused(message: impl Into<String>) -> Error {
    error::new(Reason::FailedPrecondition, message.into())
}
