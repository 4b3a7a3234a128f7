//! `ExportResources`: encodes stored objects as the declarations that `evermint apply` reads,
//! without their secrets.

use std::collections::BTreeMap;

use evermint_core::client::OAuthClient;
use evermint_core::credential::Credential;
use evermint_core::destinations::{Draft, PairChange, listed, server_setting};
use evermint_core::profile::Profile;
use evermint_core::profile::Scope;
use evermint_core::profile::catalog::Catalog;
use evermint_core::provider::{Provider, Route, Sandbox};
use evermint_core::secret::Secret;
use evermint_core::spent::REFRESH_TOKEN;
use evermint_core::state::State;
use evermint_core::time::UnixMs;
use evermint_core::webhook::Webhook;
use evermint_proto::v1;
use evermint_proto::v1::client::Login as StoredLogin;
use evermint_proto::v1::create_client_request::Login;
use evermint_seal::refresh_token::USER_FILE;

use super::allow;
use crate::api::grpc::{clients, connectors, encode, page as paging};
use crate::auth::caller::Call;
use crate::error::Error;
use crate::operations::Operations;
use crate::operations::page::PageRequest;
use crate::operations::plan::long_lived::LongLived;
use crate::operations::plan::own_issuer::given_settings;
use crate::operations::plan::refresh::stored_request;
use crate::operations::plan::{grant, key_text, names};
use crate::operations::resources::Stored;
use crate::validate::RequestValidator;

/// A page ends after this many bytes, since profiles can be long.
const PAGE_BYTES: usize = 1 << 20;

impl Operations {
    /// Returns one page of declarations, ordered by workspace, kind and name.
    pub(crate) async fn export_resources(
        &self,
        call: &Call,
        request: v1::ExportResourcesRequest,
    ) -> Result<v1::ExportResourcesResponse, Error> {
        let mut fields = RequestValidator::default();
        let workspace = paging::workspaces(&mut fields, &request.workspace, request.all_workspaces);
        let after = fields.page_token(&request.page_token, |token| {
            let [workspace, kind, name] = Vec::from_iter(token.split('/')).try_into().ok()?;
            Some((workspace, kind, name))
        });
        let workspace = fields.finish(|| workspace)?;
        let state = self.state_to_list(call, workspace.as_ref())?;
        let size = PageRequest::<()>::new(None, request.page_size).size;
        let rest = Stored::following(&state, workspace.as_ref(), after, size + 1);

        let mut resources = Vec::new();
        let mut bytes = 0;
        for &stored in rest.iter().take(size) {
            let exported = exported(self, call, &state, stored)?;
            bytes += prost::Message::encoded_len(&exported);
            resources.push(exported);
            if bytes > PAGE_BYTES {
                break;
            }
        }
        let last = resources.last().filter(|_| resources.len() < rest.len());
        let next_page_token =
            last.map_or_default(|r| format!("{}/{}/{}", r.workspace, r.kind, r.name));
        Ok(v1::ExportResourcesResponse {
            resources,
            next_page_token,
            ..Default::default()
        })
    }
}

fn exported(
    operations: &Operations,
    call: &Call,
    state: &State,
    stored: Stored<'_>,
) -> Result<v1::ExportedResource, Error> {
    let mut resource = v1::Resource::default();
    let (mut has_grant, mut is_stopped) = (false, false);
    let mut warnings = Vec::from_iter(lost_subject(state, stored));
    match stored {
        Stored::Profile(custom) => {
            let yaml = evermint_profiles::write(&custom.profile);
            let text = Some(v1::ProfileText {
                source: String::new(),
                yaml,
            });
            match custom.scope {
                Scope::Platform => resource.platform_profile = text,
                Scope::Workspace(_) => resource.profile = text,
            }
        }
        Stored::Provider(stored) => {
            let mut declared = provider(operations, state, stored)?;
            if let Some(settings) = &stored.connector {
                has_grant = state.connections_of(stored.id, "").next().is_some();
                resource.connector = Some(connectors::settings::exported(declared, settings));
            } else {
                has_grant = state
                    .credentials_of(stored)
                    .any(|c| grant::has_grant(stored, c));

                let export = Draft::in_state(state, operations.catalog(), stored).export();
                declared.config = given_settings(&export.config);
                let differences = export.differences.iter();
                warnings.extend(differences.map(|pair| different_hosts(stored, pair)));
                resource.provider = Some(declared);
            }
        }
        Stored::Webhook(stored) => {
            allow::<v1::ListWebhooksRequest>(call)?;
            let declared = resource.webhook.insert(webhook(stored));
            // The query may be a secret.
            if declared.url.contains('?') {
                declared.url.clear();
            }
        }
        Stored::Route(stored) => {
            allow::<v1::ListRoutesRequest>(call)?;
            let declared = resource
                .route
                .insert(route(state, operations.catalog(), stored));
            if let Some(provider) = state.providers.get(&stored.provider) {
                let draft = Draft::in_state(state, operations.catalog(), provider);
                let name = &stored.name;
                if let Some(conflict) = draft.destinations().conflict_of(name) {
                    is_stopped = true;
                    warnings.push(format!(
                        "route {name} does not work, and must not be applied as it is: {conflict}"
                    ));
                } else if let Some(key) = &stored.credential
                    && !provider.credentials.contains(key)
                {
                    is_stopped = true;
                    warnings.push(format!(
                        "route {name} does not work, because its credential {key} was removed"
                    ));
                } else if stored.is_doubtful {
                    warnings.push(format!(
                        "route {name} sends {}, which is a guess and may belong to another server; \
                         check it, and name the right one in credential_key",
                        encode::text(stored.token(provider))
                    ));
                    declared.credential_key.clear();
                }
                warnings.extend(omit_broken_headers(stored, provider, declared));
            }
        }
        Stored::Sandbox(stored) => {
            allow::<v1::ListSandboxesRequest>(call)?;
            resource.sandbox = Some(sandbox(state, &operations.ports.catalog, stored));
        }
        Stored::Client(stored) => {
            allow::<v1::ListClientsRequest>(call)?;
            resource.client = Some(client(state, stored));
        }
    }

    let (workspace, kind, name) = stored.place();
    Ok(v1::ExportedResource {
        workspace: workspace.to_owned(),
        kind: kind.to_owned(),
        name: name.to_owned(),
        set: stored.set().to_owned(),
        has_grant,
        resource: Some(resource),
        warnings,
        is_stopped,
    })
}

/// Leaves out the headers whose credential was removed, because `apply` would refuse the whole
/// export for them. Returns a warning for each.
fn omit_broken_headers(
    stored: &Route,
    provider: &Provider,
    declared: &mut v1::SetRouteRequest,
) -> Vec<String> {
    let mut warnings = Vec::new();
    for (header, value) in &stored.upstream.headers {
        if let Some(key) = &value.credential
            && !provider.credentials.contains(key)
        {
            declared.headers.remove(header);
            warnings.push(format!(
                "route {} is exported without its header {header}, because the credential {key} \
                 was removed",
                stored.name
            ));
        }
    }
    warnings
}

/// Warns about a credential that would have other hosts in a cluster that has only the exported
/// settings and routes.
fn different_hosts(provider: &Provider, pair: &PairChange) -> String {
    let difference = if pair.added.is_empty() {
        format!("would not be sent to {}", listed(&pair.removed))
    } else {
        format!("could also be sent to {}", listed(&pair.added))
    };
    format!(
        "in another cluster, {} of provider {} {difference}; correct its routes, or name its server \
         with the setting {}",
        pair.key,
        provider.name,
        server_setting(&pair.key)
    )
}

/// Warns if a provider was renamed and kept the subject of its assertions. A declaration cannot
/// express that, because only the cluster sets subjects.
fn lost_subject(state: &State, stored: Stored<'_>) -> Option<String> {
    let Stored::Provider(provider) = stored else {
        return None;
    };
    let subject = state
        .credentials_of(provider)
        .find_map(|credential| credential.refresh.as_ref()?.config.cluster_subject())?;
    if subject.provider == provider.name {
        return None;
    }

    let name = &provider.name;
    let former = &subject.provider;
    Some(format!(
        "provider {name} was renamed and still has the subject {subject}; to keep that subject in another cluster, create it there as {former} and rename it, or else update its trust"
    ))
}

fn provider(
    operations: &Operations,
    state: &State,
    provider: &Provider,
) -> Result<v1::DeclaredProvider, Error> {
    let mut declared = v1::DeclaredProvider {
        name: provider.name.to_string(),
        r#type: provider.kind.to_string(),
        labels: provider.labels.clone(),
        config: provider.config.clone(),
        ..Default::default()
    };
    let entry = (operations.catalog()).for_type(state, &provider.workspace, &provider.kind);
    let profile = entry.as_ref().map(|entry| entry.profile());
    for credential in state.credentials_of(provider) {
        if let Some(refresh) = refresh(operations, profile, credential) {
            declared.refreshes.push(refresh);
        } else if let Some(value) = &credential.value {
            let expires_at_ms = value.expires_at.map(|at| state.date(at).0);
            let served = v1::StaticCredential {
                value: String::new(),
                expires_at_ms,
            };
            declared
                .credentials
                .insert(credential.id.key.to_string(), served);
            let secret = operations.sealer().static_value(credential)?;
            let text = secret.as_ref().and_then(Secret::expose_str);
            let text = text.unwrap_or_default();
            declared.allow_long_lived |= LongLived::recognize(text).is_some();

            let key = &credential.id.key;
            if let Some(profile) = profile {
                declared.allow_long_lived |= key_text::read(profile, provider, key, text).is_err();
                if !names::is_variable(profile, key.as_str()) {
                    declared.extra_credentials.push(key.to_string());
                }
            }
        }
    }
    Ok(declared)
}

pub(super) fn webhook(webhook: &Webhook) -> v1::CreateWebhookRequest {
    v1::CreateWebhookRequest {
        name: webhook.name.to_string(),
        url: webhook.url.clone(),
        events: webhook
            .types
            .iter()
            .map(|kind| kind.as_str().to_owned())
            .collect(),
        ..Default::default()
    }
}

fn refresh(
    operations: &Operations,
    profile: Option<&Profile>,
    credential: &Credential,
) -> Option<v1::ConfigureRefreshRequest> {
    let mut request = stored_request(&*operations.ports.policy, profile, credential)?;
    let secrets = &credential.refresh.as_ref()?.material;
    if secrets.contains_key(REFRESH_TOKEN) && !request.kept.contains(USER_FILE) {
        request.kept.insert(REFRESH_TOKEN.to_owned());
    }

    // A default that the profile has gained since must not make the export differ from the cluster.
    let spec = profile.and_then(|p| p.refresh_spec(Some(&credential.id.key), request.strategy?));
    let ignore_profile_timing =
        spec.is_some_and(|spec| request.timing.or(spec.timing()) != request.timing);

    let outputs = request.outputs.into_iter();
    let expiries = request.material_ends.into_iter();
    Some(v1::ConfigureRefreshRequest {
        credential_key: credential.id.key.to_string(),
        strategy: request.strategy.map(|s| s.to_string()).unwrap_or_default(),
        token_url: request.token_url,
        revoke_url: request.revoke_url,
        scopes: request.scopes,
        material: request.material,
        secret_material: request
            .kept
            .into_iter()
            .map(|name| (name, String::new()))
            .collect(),
        replay: request.replay.map(encode::replay),
        refresh_before_ms: request.timing.refresh_before_ms,
        not_before_ms: request.timing.not_before_ms,
        max_lifetime_ms: request.timing.max_lifetime_ms,
        ignore_profile_timing,
        outputs: outputs.map(|(name, key)| (name, key.to_string())).collect(),
        material_expires_at_ms: expiries.map(|(name, at)| (name, at.0)).collect(),
        ..Default::default()
    })
}

pub(super) fn route(state: &State, catalog: &Catalog, route: &Route) -> v1::SetRouteRequest {
    // Among several credentials, a new route gets only a declared one without naming it.
    let needs_key = state
        .providers
        .get(&route.provider)
        .is_some_and(|provider| {
            let entry = catalog.for_type(state, &provider.workspace, &provider.kind);
            let chosen = entry.zip(route.token(provider));
            provider.credentials.len() > 1
                && chosen
                    .is_some_and(|(entry, key)| !names::is_variable(entry.profile(), key.as_str()))
        });

    let route = encode::route(state, route);
    v1::SetRouteRequest {
        workspace: String::new(),
        name: route.name,
        provider: route.provider,
        credential_key: if needs_key {
            route.effective_credential_key
        } else {
            route.credential_key
        },
        model: route.model,
        timeout_secs: route.timeout_secs,
        limit_models: route.limit_models,
        url: route.url,
        protocol: route.protocol,
        headers: route.headers,
        refuse_doubtful_credential: false,
    }
}

/// An attachment without restrictions.
pub(super) fn unrestricted(provider: String) -> v1::Attachment {
    v1::Attachment {
        provider,
        ..Default::default()
    }
}

pub(super) fn sandbox(state: &State, catalog: &Catalog, sandbox: &Sandbox) -> v1::DeclaredSandbox {
    let sandbox = encode::sandbox(state, catalog, sandbox, UnixMs(0));
    let restricted = sandbox.attachments.into_iter();
    let mut restricted: BTreeMap<_, _> = restricted
        .map(|a| (a.provider.clone(), v1::Attachment { derived: None, ..a }))
        .collect();
    let attachment = |provider| {
        restricted
            .remove(&provider)
            .unwrap_or_else(|| unrestricted(provider))
    };

    v1::DeclaredSandbox {
        name: sandbox.name,
        attachments: sandbox.providers.into_iter().map(attachment).collect(),
        identity: sandbox.identity,
        allowed_hosts: sandbox.allowed_hosts,
    }
}

pub(super) fn client(state: &State, client: &OAuthClient) -> v1::CreateClientRequest {
    let client = clients::encode(state, client, UnixMs(0));
    v1::CreateClientRequest {
        name: client.name,
        credentials: client.credentials,
        connector: client.connector,
        agent: client.agent,
        backend: client.backend,
        labels: client.labels,
        narrowings: client.narrowings,
        networks: client.networks,
        expires_at_ms: client.expires_at_ms,
        min_lifetime_ms: client.min_lifetime_ms,
        login: match client.login {
            Some(StoredLogin::PublicKey(login)) => Some(Login::PublicKey(login)),
            Some(StoredLogin::Certificate(login)) => Some(Login::Certificate(login)),
            Some(StoredLogin::Identity(login)) => Some(Login::Identity(login)),
            Some(StoredLogin::Secret(_)) | None => None,
        },
        ..Default::default()
    }
}
