//! Gives a finished login to the cluster, and waits for the first token.

use std::collections::BTreeMap;
use std::process::ExitCode;

use anyhow::{Context, Result};
use evermint_core::spent::REFRESH_TOKEN;
use evermint_core::strategy::Strategy;
use evermint_proto::v1;
use evermint_report::page::wall_ms;

use super::draft::{Draft, setting};
use super::prepare::material;
use crate::common::context::ClientContext;
use crate::provider::calls;
use crate::provider::minted::show_minted;
use crate::refresh::mint_outcome::WAIT;

const DAY_MS: u64 = 86_400_000;

/// Creates or changes the provider `name`.
pub(super) async fn hand_over(
    name: &str,
    mut draft: Draft,
    client: &ClientContext,
) -> Result<ExitCode> {
    let days = draft.spec.login_lifetime_days.map(u64::from);
    let end = days.map(|days| (REFRESH_TOKEN.to_owned(), wall_ms() + days * DAY_MS));
    let mut refresh = draft.refresh();
    // The scopes of a user's login belong to its grant.
    if draft.spec.strategy != Strategy::OAuth2RefreshToken {
        refresh.scopes = draft.scopes();
    }
    let replacement = needs_new_refresh(&draft, &refresh).then(|| {
        let ends = end.iter().cloned().collect();
        replacement(&mut draft, refresh.clone(), ends)
    });
    let delete_config = draft.stale_settings();
    let (credentials, _) = calls::statics(draft.credentials, Vec::from_iter(end))?;
    let (workspace, name) = (client.workspace.clone(), name.to_owned());
    if draft.known.is_none() {
        let request = v1::CreateProviderRequest {
            workspace,
            name,
            r#type: draft.profile.id.to_string(),
            config: draft.config,
            credentials,
            refresh: Some(refresh),
            ..Default::default()
        };
        return calls::register(request, Some(WAIT), client).await;
    }
    let update = v1::UpdateProviderRequest {
        workspace,
        name,
        delete_config,
        config: draft.config,
        credentials,
        ..Default::default()
    };
    match replacement {
        Some(refresh) => replace(refresh, update, client).await,
        None => calls::change(update, client).await,
    }
}

/// Whether new material for the stored refresh is not enough.
fn needs_new_refresh(draft: &Draft, refresh: &v1::ConfigureRefreshRequest) -> bool {
    let status = &draft.status;
    let is_other_key = draft.key.is_some() && status.strategy.is_empty();
    let has_other_scopes = !refresh.scopes.is_empty() && refresh.scopes != status.scopes;
    draft.known.is_some()
        && (draft.is_moved() || draft.has_new_client || is_other_key || has_other_scopes)
}

/// Moves the material of the draft into a new refresh. It has no stored secret, so nothing of one issuer or client is sent
/// to another.
fn replacement(
    draft: &mut Draft,
    mut refresh: v1::ConfigureRefreshRequest,
    ends: BTreeMap<String, u64>,
) -> v1::ConfigureRefreshRequest {
    let (mut public, secret) = material(draft);
    if draft.is_moved() {
        draft
            .forgotten
            .extend([setting::PAGE, setting::DEVICE_PAGE]);
        if !secret.keys().any(|name| name.starts_with("client_")) {
            public.remove("client_auth");
        }
    } else {
        refresh.replay = draft.status.replay.take();
        refresh.revoke_url.clone_from(&draft.status.revoke_url);
        if refresh.scopes.is_empty() {
            refresh.scopes.clone_from(&draft.status.scopes);
        }
    }
    if refresh.credential_key.is_empty() {
        let mut all = draft.profile.credentials.iter();
        let minted = all.find(|c| c.refresh.contains(&draft.spec));
        let key = minted.and_then(|c| c.env_vars.first());
        refresh.credential_key = key.map(ToString::to_string).unwrap_or_default();
    }
    let is_material = |name: &str| draft.spec.material.iter().any(|m| m.is_called(name));
    draft.config.retain(|name, _| !is_material(name));
    draft.credentials.retain(|name, _| !is_material(name));
    v1::ConfigureRefreshRequest {
        material: public,
        secret_material: secret,
        material_expires_at_ms: ends,
        refresh_before_ms: draft.status.refresh_before_ms,
        not_before_ms: draft.status.not_before_ms,
        max_lifetime_ms: draft.status.max_lifetime_ms,
        ..refresh
    }
}

/// Configures the refresh, and then makes the other changes. A login that the issuer refuses changes nothing.
async fn replace(
    mut refresh: v1::ConfigureRefreshRequest,
    rest: v1::UpdateProviderRequest,
    client: &ClientContext,
) -> Result<ExitCode> {
    refresh.workspace.clone_from(&rest.workspace);
    refresh.provider.clone_from(&rest.name);
    let configured = client.gateways.write(refresh).await?;
    let updated = client.gateways.write(rest).await;
    let updated = updated.context("the login is stored, but not the provider's new settings")?;
    let written = v1::GetProviderResponse {
        provider: updated.provider,
        position: configured.position,
    };
    let minting = Vec::from_iter(configured.status);
    show_minted("updated", written, minting, Some(WAIT), client).await
}
