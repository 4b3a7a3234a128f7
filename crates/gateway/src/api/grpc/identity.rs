//! The methods about the cluster's own OpenID issuer, which `evermint.v1.Keys`
//! manages.

use std::collections::BTreeSet;
use std::sync::Arc;

use aws_lc_rs::encoding::AsDer as _;
use aws_lc_rs::rsa::{KeyPair, KeySize, PublicKeyComponents};
use aws_lc_rs::signature::KeyPair as _;
use base64::Engine as _;
use base64::engine::general_purpose::URL_SAFE_NO_PAD;
use evermint_core::cluster_issuer::{ALL_WORKSPACES, ChangeIssuer, IssuerKey};
use evermint_core::command::Command;
use evermint_core::id::{SigningKeyId, Workspace};
use evermint_core::identity::Identity;
use evermint_core::profile::Format;
use evermint_core::secret::Secret;
use evermint_core::state::State;
use evermint_core::time::UnixMs;
use evermint_proto::reason::Reason;
use evermint_proto::v1;
use evermint_seal::Context;
use url::Url;
use uuid::Uuid;

use crate::auth::caller::{Call, Permit};
use crate::auth::roles::{Role, RoleTarget};
use crate::error::{self, Error};
use crate::operations::Operations;
use crate::operations::cluster::identity::{discovery, jwks};
use crate::validate::RequestValidator;

/// The limit of AWS for the URL of an issuer, in characters.
const URL_MAX: usize = 255;

/// Maximum time between publishing a key and signing with it: 30 days.
const GRACE_MAX_MS: u64 = 30 * 86_400_000;

/// Default time between publishing a key and signing with it. Anthropic needs a key 15 minutes
/// before its use, and other verifiers cache keys for about as long.
const DEFAULT_GRACE_MS: u64 = 3_600_000;

impl Operations {
    pub(crate) async fn get_cluster_identity(
        &self,
        call: &Call,
        request: v1::GetClusterIdentityRequest,
    ) -> Result<v1::GetClusterIdentityResponse, Error> {
        let workspace = super::workspace(&request.workspace)?;
        call.require(Role::Reader, &workspace)?;

        // A caller who may not read all workspaces learns only about this one.
        let only_workspace = call
            .require(Role::Reader, RoleTarget::Everywhere)
            .is_err()
            .then_some(&workspace);
        let state = self.replica.read(request.consistent).await?;
        Ok(v1::GetClusterIdentityResponse {
            identity: encode(&state, self.replica.now(), only_workspace),
        })
    }

    pub(crate) async fn set_cluster_identity(
        &self,
        call: &Call,
        request: v1::SetClusterIdentityRequest,
    ) -> Result<v1::SetClusterIdentityResponse, Error> {
        let mut fields = RequestValidator::default();
        let url = (!request.issuer.is_empty()).then(|| request.issuer.trim_end_matches('/'));
        // Verifiers compare the text, some after they have normalized it.
        let is_normal = |text: &str| {
            Url::parse(text).is_ok_and(|url| url.as_str().trim_end_matches('/') == text)
        };
        if url.is_some_and(|url| {
            Format::Url.check(url).is_err() || url.len() > URL_MAX || !is_normal(url)
        }) {
            fields.problem(
                "issuer",
                "must be an https URL of at most 255 characters, with its host in lower case, and \
             without port 443 or a query",
            );
        }

        for (field, names) in [
            ("allow_workspaces", &request.allow_workspaces),
            ("remove_workspaces", &request.remove_workspaces),
        ] {
            for name in names.iter().filter(|name| *name != ALL_WORKSPACES) {
                let _: Option<Workspace> = fields.parse(field, name);
            }
        }

        fields.finish(|| Some(()))?;

        let (permit, state) = self.begin_issuer_change(call).await?;
        let url = url.map(str::to_owned);
        let remove = BTreeSet::from_iter(request.remove_workspaces);
        let users = state.using(Identity::Cluster).count();
        let first_key = match (&state.issuer, &url) {
            (None, None) => return Err(no_issuer()),
            (None, Some(_)) => Some(self.new_issuer_key().await?),
            (Some(old), Some(new)) if old.url != *new && users > 0 && !request.force => {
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
            allow: request.allow_workspaces.into_iter().collect(),
            remove,
            is_exported: request.exported,
        };
        let command = Command::ChangeIssuer(Box::new(change));
        let written = self.propose(&permit, command).await?;
        Ok(v1::SetClusterIdentityResponse {
            identity: encode(&written.state, self.replica.now(), None),
            position: written.position.0,
        })
    }

    pub(crate) async fn rotate_identity_key(
        &self,
        call: &Call,
        request: v1::RotateIdentityKeyRequest,
    ) -> Result<v1::RotateIdentityKeyResponse, Error> {
        let grace_ms = request.grace_ms;
        if grace_ms > Some(GRACE_MAX_MS) {
            return Err(error::invalid_field("grace_ms", "must be at most 30 days"));
        }
        if let (Some(_), true, _) | (Some(_), _, true) | (_, true, true) =
            (grace_ms, request.activate, request.revoke)
        {
            let problem =
                "cannot be combined with activate or revoke, and only one of those may be set";
            return Err(error::invalid_field("grace_ms", problem));
        }

        let (permit, state) = self.begin_issuer_change(call).await?;
        let issuer = state.issuer.as_ref().ok_or_else(no_issuer)?;
        let change = match (grace_ms, request.activate, request.revoke) {
            (Some(_), ..) if issuer.is_exported => {
                return Err(refused(
                    "the keys are exported, so a new one waits for `evermint cluster identity activate`; leave out --grace",
                ));
            }
            (_, false, false) => ChangeIssuer::Publish {
                key: self.new_issuer_key().await?,
                grace_ms: grace_ms.unwrap_or(DEFAULT_GRACE_MS),
            },
            (_, true, _) => {
                let Some(next) = issuer.next(self.replica.now()) else {
                    return Err(refused(
                        "no key is waiting; `evermint cluster identity rotate` publishes one",
                    ));
                };
                ChangeIssuer::Activate(next.id)
            }
            (_, _, true) => ChangeIssuer::Revoke(self.new_issuer_key().await?),
        };
        let command = Command::ChangeIssuer(Box::new(change));
        let written = self.propose(&permit, command).await?;
        Ok(v1::RotateIdentityKeyResponse {
            identity: encode(&written.state, self.replica.now(), None),
            position: written.position.0,
        })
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

/// Encodes the issuer. With `only_workspace`, the names of the other allowed workspaces are left
/// out.
pub(super) fn encode(
    state: &State,
    now: UnixMs,
    only_workspace: Option<&Workspace>,
) -> Option<v1::ClusterIdentity> {
    let issuer = state.issuer.as_ref()?;
    let now = now.max(state.meta.clock);
    let is_visible = |name: &&String| {
        only_workspace.is_none_or(|own| [ALL_WORKSPACES, own.as_str()].contains(&name.as_str()))
    };
    let keys = issuer.published(now).iter().map(|key| v1::IdentityKey {
        id: key.id.to_string(),
        signs: issuer.signer(now) == Some(key),
        needs_export: issuer.unexported == Some(key.id),
        signs_from_ms: key.signs_from.map(|from| state.date(from).0),
    });

    Some(v1::ClusterIdentity {
        issuer: issuer.url.clone(),
        workspaces: super::encode::texts(issuer.workspaces.iter().filter(is_visible)),
        exported: issuer.is_exported,
        keys: keys.collect(),
        discovery: discovery(issuer).to_string(),
        jwks: jwks(issuer, now).to_string(),
    })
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
