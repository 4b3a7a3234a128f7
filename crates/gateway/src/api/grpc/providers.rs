//! The service `evermint.v1.Providers`.
//!
//! A request to create or update a
//! provider becomes a [`ProviderChange`], which the operations layer plans, authorizes and commits.

use std::collections::BTreeMap;
use std::sync::Arc;

use evermint_core::command::{Command, DeleteProvider, RevokeProvider};
use evermint_core::id::{CredentialKey, Name, ProviderId, Workspace};
use evermint_core::labels::has_all;
use evermint_core::provider::{Provider, limit};
use evermint_core::secret::Secret;
use evermint_core::state::State;
use evermint_core::suggest;
use evermint_core::time::CalendarMs;
use evermint_proto::reason::Reason;
use evermint_proto::v1;

use super::refreshes::refresh_request;
use super::{encode, expiry, named, page};
use crate::auth::caller::Call;
use crate::auth::roles::Role;
use crate::error::{self, Error};
use crate::operations::commit::{PENDING, Probe, Verification, Wait};
use crate::operations::objects::Object as _;
use crate::operations::page::of_sorted;
use crate::operations::plan::Planned;
use crate::operations::plan::change::{Mode, PlainValue, ProviderChange, SecretSource, Subject};
use crate::operations::{Operations, Written};
use crate::validate::{RequestValidator, entry};

impl Operations {
    pub(crate) async fn create_provider(
        &self,
        call: &Call,
        request: v1::CreateProviderRequest,
    ) -> Result<v1::CreateProviderResponse, Error> {
        let mut fields = RequestValidator::default();
        let new = new_provider(&mut fields, request);
        let (subject, change) = fields.finish(|| new)?;

        let verification = Verification::new(Probe::First, Wait::ForEdits);
        let written = self.change(call, &subject, change, verification).await?;

        let (provider, refreshes) = self.encode_changed(&written);
        Ok(v1::CreateProviderResponse {
            provider,
            position: written.position.0,
            refreshes,
            warnings: written.result.changes.warnings,
        })
    }

    pub(crate) async fn get_provider(
        &self,
        call: &Call,
        request: v1::GetProviderRequest,
    ) -> Result<v1::GetProviderResponse, Error> {
        let (workspace, name) = named(&request.workspace, "name", &request.name)?;

        let (state, provider) = self
            .get(call, &workspace, &name, request.consistent)
            .await?;

        let now = self.replica.now();
        Ok(v1::GetProviderResponse {
            provider: Some(encode::provider(&state, self.catalog(), &provider, now)),
            position: state.meta.position.0,
        })
    }

    pub(crate) async fn list_providers(
        &self,
        call: &Call,
        request: v1::ListProvidersRequest,
    ) -> Result<v1::ListProvidersResponse, Error> {
        let (workspace, page) = page::request(
            &request.workspace,
            request.all_workspaces,
            &request.page_token,
            request.page_size,
        )?;

        let state = self.state_to_list(call, workspace.as_ref())?;
        let after = page.after.map(|(at, id)| (CalendarMs(at), ProviderId(id)));
        let rest = state
            .plain_providers_by_age(after)
            .filter(|p| workspace.iter().all(|w| *w == p.workspace))
            .filter(|p| has_all(&p.labels, &request.labels));
        let listed = of_sorted(rest.map(|p| (p.age(), Arc::clone(p))), page);

        let now = self.replica.now();
        let catalog = self.catalog();
        let (providers, next_page_token) = page::fill_by_age(listed, |provider| {
            Some(encode::provider(&state, catalog, provider, now))
        });
        Ok(v1::ListProvidersResponse {
            providers,
            next_page_token,
        })
    }

    pub(crate) async fn update_provider(
        &self,
        call: &Call,
        request: v1::UpdateProviderRequest,
    ) -> Result<v1::UpdateProviderResponse, Error> {
        let mut fields = RequestValidator::default();
        let waits = request.wait;
        let must_apply = request.wait && !request.accept_pending;
        let update = provider_update(&mut fields, request);
        let (subject, change) = fields.finish(|| update)?;

        let wait = if waits { Wait::Always } else { Wait::ForEdits };
        let verification = Verification::new(Probe::First, wait);
        let written = self.change(call, &subject, change, verification).await?;
        if must_apply && written.result.is_pending {
            return Err(error::new(Reason::OutcomeUnknown, PENDING));
        }

        let (provider, refreshes) = self.encode_changed(&written);
        Ok(v1::UpdateProviderResponse {
            pending: written.result.is_pending,
            unchanged_material: written.result.is_material_unchanged(),
            known_refresh_token: written.result.is_token_known(),
            provider,
            position: written.position.0,
            refreshes,
            warnings: written.result.changes.warnings,
            destinations: written.result.changes.destinations,
        })
    }

    pub(crate) async fn delete_provider(
        &self,
        call: &Call,
        request: v1::DeleteProviderRequest,
    ) -> Result<v1::DeleteProviderResponse, Error> {
        let (workspace, name) = named(&request.workspace, "name", &request.name)?;
        let permit = call.require(Role::Maintainer, &workspace)?;
        let command = |&Provider { id, .. }: &Provider| {
            Ok(if request.revoke {
                Command::RevokeProvider(RevokeProvider { id })
            } else {
                Command::DeleteProvider(DeleteProvider { id })
            })
        };

        let mut deleted = self.delete(&permit, &workspace, &name, command).await;
        if let Err(error) = &mut deleted
            && error.reason == Reason::InUse
            && request.revoke
            && let Some(advice) = revocation_advice(&self.state(), &workspace, &name)
        {
            error.message = format!("{}; {advice}", error.message);
        }
        let written = deleted?;
        Ok(v1::DeleteProviderResponse {
            deleted: written.result,
            position: written.position.0,
        })
    }

    /// Encodes the provider after a change, and the status of the refreshes that the change
    /// affected.
    pub(super) fn encode_changed(
        &self,
        written: &Written<Planned>,
    ) -> (Option<v1::Provider>, Vec<v1::RefreshStatus>) {
        let state = &written.state;
        let now = self.replica.now();

        let provider = state
            .providers
            .get(&written.result.provider.id)
            .map(|provider| encode::provider(state, self.catalog(), provider, now));

        let refreshes = written
            .result
            .refreshes
            .iter()
            .filter_map(|refresh| state.credentials.get(&refresh.id))
            .filter_map(|credential| encode::refresh(state, self.catalog(), credential, now))
            // An earlier change may be pending although this one has been applied.
            .map(|status| v1::RefreshStatus {
                change_pending: status.change_pending && written.result.is_pending,
                ..status
            })
            .collect();

        (provider, refreshes)
    }
}

/// Decodes a request to create a provider, and records its invalid fields in `fields`.
pub(super) fn new_provider(
    fields: &mut RequestValidator,
    request: v1::CreateProviderRequest,
) -> Option<(Subject, ProviderChange)> {
    let workspace = fields.workspace(&request.workspace);
    let name = fields.parse("name", &request.name);
    let kind = fields.parse("type", &request.r#type);
    fields.map("config", &request.config, limit::CONFIG);
    let credentials = values(fields, request.credentials);
    let refresh = request.refresh.map(|r| refresh_request(fields, r));
    fields.labels(&request.labels);

    let change = ProviderChange {
        mode: Mode::Create,
        kind: Some(kind?),
        labels: request
            .labels
            .into_iter()
            .map(|(name, value)| (name, Some(value)))
            .collect(),
        config: request.config,
        credentials,
        refreshes: Vec::from_iter(refresh),
        extra_credentials: request.extra_credentials,
        allow_long_lived: request.allow_long_lived,
        skip_check: request.skip_check,
        ..ProviderChange::default()
    };
    Some((Subject::new(workspace?, name?), change))
}

/// Decodes a request to update a provider, and records its invalid fields in `fields`.
fn provider_update(
    fields: &mut RequestValidator,
    request: v1::UpdateProviderRequest,
) -> Option<(Subject, ProviderChange)> {
    let workspace = fields.workspace(&request.workspace);
    let name = fields.parse("name", &request.name);
    fields.map("config", &request.config, limit::CONFIG);
    fields.count("delete_config", request.delete_config.len(), limit::CONFIG);
    let credentials = values(fields, request.credentials);
    fields.keys("delete_credentials", &request.delete_credentials);
    let new_name = fields.optional("new_name", &request.new_name).flatten();
    let refresh = request.refresh.map(|r| refresh_request(fields, r));

    let change = ProviderChange {
        mode: if refresh.is_some() {
            Mode::Configure
        } else {
            Mode::Update
        },
        refreshes: Vec::from_iter(refresh),
        former_name: name.clone(),
        labels: fields.label_changes(request.labels, request.delete_labels),
        expected_version: request.expected_version,
        config: request.config,
        credentials,
        delete_config: request.delete_config,
        delete_credentials: request.delete_credentials,
        expires_at: expiry_changes(fields, &request.expires_at_ms),
        extra_credentials: request.extra_credentials,
        allow_long_lived: request.allow_long_lived,
        skip_check: request.skip_check,
        ..ProviderChange::default()
    };
    Some((Subject::new(workspace?, new_name.or(name)?), change))
}

/// Decodes the secret values of a request.
pub(super) fn values(
    fields: &mut RequestValidator,
    credentials: BTreeMap<String, v1::StaticCredential>,
) -> BTreeMap<String, PlainValue> {
    fields.count("credentials", credentials.len(), limit::CREDENTIALS);

    let value = |credential: v1::StaticCredential| PlainValue {
        secret: SecretSource::Given(Secret::from(credential.value)),
        expires_at: expiry(credential.expires_at_ms.unwrap_or(0)),
    };
    credentials
        .into_iter()
        .map(|(key, credential)| (key, value(credential)))
        .collect()
}

fn expiry_changes(
    fields: &mut RequestValidator,
    expires_at_ms: &BTreeMap<String, u64>,
) -> BTreeMap<CredentialKey, Option<CalendarMs>> {
    fields.count("expires_at_ms", expires_at_ms.len(), limit::CREDENTIALS);
    expires_at_ms
        .iter()
        .filter_map(|(key, at)| {
            let key = fields.parse(entry("expires_at_ms", key), key)?;
            Some((key, expiry(*at)))
        })
        .collect()
}

/// Names the command that revokes the grant of a provider which is in use.
fn revocation_advice(state: &State, workspace: &Workspace, name: &Name) -> Option<String> {
    let provider = state.provider_named(workspace, name)?;
    let mut refreshed = state
        .credentials_of(provider)
        .filter(|c| c.refresh.is_some());
    let key = &refreshed.next()?.id.key;

    let command = suggest!(
        "provider refresh delete {} --credential-key {} --revoke",
        name,
        key
    );
    let others = if refreshed.next().is_some() {
        ", and likewise for its other credentials"
    } else {
        ""
    };
    Some(format!(
        "nothing was revoked; to revoke its grant while it is in use, run {}{others}",
        command.in_workspace(workspace)
    ))
}
