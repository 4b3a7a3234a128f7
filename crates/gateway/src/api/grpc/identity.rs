//! Decodes and encodes the messages about the cluster's own OpenID issuer, which `evermint.v1.Keys`
//! manages.

use evermint_core::cluster_issuer::ALL_WORKSPACES;
use evermint_core::id::Workspace;
use evermint_core::profile::Format;
use evermint_core::state::State;
use evermint_core::time::UnixMs;
use evermint_proto::v1;
use url::Url;

use crate::error::{self, Error};
use crate::operations::cluster::identity::{IssuerSettings, Rotation, discovery, jwks};
use crate::validate::RequestValidator;

/// The limit of AWS for the URL of an issuer, in characters.
const URL_MAX: usize = 255;

/// Maximum time between publishing a key and signing with it: 30 days.
const GRACE_MAX_MS: u64 = 30 * 86_400_000;

pub(super) fn settings(request: v1::SetClusterIdentityRequest) -> Result<IssuerSettings, Error> {
    let mut fields = RequestValidator::default();
    let url = (!request.issuer.is_empty()).then(|| request.issuer.trim_end_matches('/'));
    // Verifiers compare the text, some after they have normalized it.
    let is_normal =
        |text: &str| Url::parse(text).is_ok_and(|url| url.as_str().trim_end_matches('/') == text);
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

    fields.finish(|| {
        Some(IssuerSettings {
            url: url.map(str::to_owned),
            allow: request.allow_workspaces.into_iter().collect(),
            remove: request.remove_workspaces.into_iter().collect(),
            is_exported: request.exported,
            is_forced: request.force,
        })
    })
}

pub(super) fn rotation(request: v1::RotateIdentityKeyRequest) -> Result<Rotation, Error> {
    match (request.grace_ms, request.activate, request.revoke) {
        (Some(grace), ..) if grace > GRACE_MAX_MS => {
            Err(error::invalid_field("grace_ms", "must be at most 30 days"))
        }
        (grace_ms, false, false) => Ok(Rotation::Publish { grace_ms }),
        (None, true, false) => Ok(Rotation::Activate),
        (None, false, true) => Ok(Rotation::Revoke),
        _ => Err(error::invalid_field(
            "grace_ms",
            "cannot be combined with activate or revoke, and only one of those may be set",
        )),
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
        workspaces: issuer
            .workspaces
            .iter()
            .filter(is_visible)
            .cloned()
            .collect(),
        exported: issuer.is_exported,
        keys: keys.collect(),
        discovery: discovery(issuer).to_string(),
        jwks: jwks(issuer, now).to_string(),
    })
}
