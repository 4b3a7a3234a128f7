//! Converts the declared objects of a file to messages of the API. In all functions, `given` is the
//! declaration, and `dir` is the directory of its file, against which paths are resolved.

use std::collections::BTreeMap;
use std::path::Path;

use evermint_process::duration::Time;
use evermint_proto::v1;
use evermint_proto::v1::create_client_request::Login;

use super::format::{
    Attached, Client, Connector, Identity, Provider, Receiver, Refresh, Refreshes, Route, Sandbox,
    SecretRef, Webhook,
};
use super::secrets::Secrets;
use crate::refresh::replay_policy;

pub(super) const DEFAULT_ROUTE: &str = "inference.local";

/// The result of converting a declared object, or one of its fields.
pub(super) type Converted<T> = Result<T, ConversionError>;

/// A field of a declared object that cannot be converted.
#[derive(Debug, thiserror::Error)]
#[error("{message}")]
pub(super) struct ConversionError {
    /// The field whose line is reported; empty for the object as a whole.
    pub(super) field: String,
    message: String,
}

impl ConversionError {
    fn new(field: &str, message: impl Into<String>) -> Self {
        Self {
            field: field.to_owned(),
            message: message.into(),
        }
    }
}

/// Parses a field unless it is empty.
fn parse_optional<T>(
    field: &str,
    text: &str,
    parse: impl Fn(&str) -> anyhow::Result<T>,
) -> Converted<Option<T>> {
    let parsed = (!text.is_empty()).then(|| parse(text)).transpose();
    parsed.map_err(|error| ConversionError::new(field, format!("{field}: {error:#}")))
}

/// Parses a duration such as `90s` into milliseconds; `None` if the field is empty.
fn millis(field: &str, text: &str) -> Converted<Option<u64>> {
    parse_optional(field, text, |text| Ok(text.parse::<Time>()?.as_millis()))
}

/// Parses an absolute time into Unix milliseconds. Relative times are refused, because they would
/// differ in each run.
fn parse_date(field: &str, text: &str) -> Converted<Option<u64>> {
    parse_optional(field, text, |text| {
        let at = crate::common::value::absolute_moment(text);
        at.ok_or_else(|| anyhow::anyhow!("expected a time such as 2027-07-16T00:00:00Z"))
    })
}

pub(super) fn profile(yaml: String, is_platform: bool) -> v1::Resource {
    let source = String::new();
    let text = Some(v1::ProfileText { source, yaml });
    let (platform_profile, profile) = if is_platform {
        (text, None)
    } else {
        (None, text)
    };
    v1::Resource {
        profile,
        platform_profile,
        ..Default::default()
    }
}

pub(super) fn provider(
    given: Provider,
    secrets: &mut Secrets,
    dir: &Path,
) -> Converted<v1::Resource> {
    let mut read = |references: BTreeMap<String, SecretRef>| -> Converted<BTreeMap<_, _>> {
        let read = references.into_iter().map(|(key, reference)| {
            let value = secrets.read(&key, &reference, dir);
            let credential = v1::StaticCredential {
                value: value.map_err(|error| ConversionError::new(&key, format!("{error:#}")))?,
                expires_at_ms: parse_date(&format!("{key}.expires_at"), &reference.expires_at)?,
            };
            Ok((key, credential))
        });
        read.collect()
    };

    let credentials = read(given.credentials)?;
    let mut declared_refreshes = match given.refresh {
        None => Vec::new(),
        Some(Refreshes::One(one)) => vec![*one],
        Some(Refreshes::Several(declared_refreshes)) => declared_refreshes,
    };

    // `identity` is a shorthand for the material of that name in the first refresh.
    if !given.identity.is_empty() {
        declared_refreshes.resize_with(declared_refreshes.len().max(1), Refresh::default);
        declared_refreshes[0]
            .material
            .insert("identity".to_owned(), given.identity);
    }

    let mut refreshes = Vec::new();
    for mut given in declared_refreshes {
        let secrets = read(std::mem::take(&mut given.secret_material))?;
        refreshes.push(refresh(given, secrets)?);
    }

    let provider = Some(v1::DeclaredProvider {
        name: given.name,
        r#type: given.r#type,
        labels: given.labels,
        config: given.config,
        credentials,
        refreshes,
        extra_credentials: given.extra_credentials,
        allow_long_lived: given.allow_long_lived,
        renamed_from: given.renamed_from,
    });
    Ok(v1::Resource {
        provider,
        ..Default::default()
    })
}

/// Converts a declared connector to the API's message. `dir` is the directory of the declaring file.
pub(super) fn connector(
    given: Connector,
    secrets: &mut Secrets,
    dir: &Path,
) -> Converted<v1::Resource> {
    // The credentials and the refresh have the same form as those of a provider, so reuse that
    // conversion.
    let app = Provider {
        credentials: given.credentials,
        refresh: given.refresh.map(Refreshes::One),
        ..Default::default()
    };
    let mut app = provider(app, secrets, dir)?.provider.unwrap_or_default();
    if app
        .refreshes
        .iter()
        .any(|refresh| !refresh.scopes.is_empty())
    {
        return Err(ConversionError::new(
            "refresh.scopes",
            "scopes belong to the connector, not to its refresh",
        ));
    }

    let connector = Some(v1::CreateConnectorRequest {
        name: given.name,
        r#type: given.r#type,
        config: given.config,
        credentials: app.credentials,
        refresh: app.refreshes.pop(),
        scopes: given.scopes,
        return_to: given.return_to,
        app_name: given.app_name,
        connect_url: given.connect_url,
        keep_alive_ms: millis("keep_alive", &given.keep_alive)?.unwrap_or(0),
        ..Default::default()
    });
    Ok(v1::Resource {
        connector,
        ..Default::default()
    })
}

pub(super) fn webhook(
    given: Webhook,
    secrets: &mut Secrets,
    dir: &Path,
) -> Converted<v1::Resource> {
    let url = match given.url {
        Some(Receiver::Secret(reference)) => secrets.read("url", &reference, dir),
        Some(Receiver::Plain(url)) if !url.is_empty() => Ok(url),
        Some(Receiver::Plain(_)) | None => Err(anyhow::anyhow!("url must not be empty")),
    };
    let webhook = Some(v1::CreateWebhookRequest {
        name: given.name,
        url: url.map_err(|error| ConversionError::new("url", format!("{error:#}")))?,
        events: given.events,
        ..Default::default()
    });
    Ok(v1::Resource {
        webhook,
        ..Default::default()
    })
}

fn refresh(
    given: Refresh,
    secrets: BTreeMap<String, v1::StaticCredential>,
) -> Converted<v1::ConfigureRefreshRequest> {
    let mut request = v1::ConfigureRefreshRequest {
        credential_key: given.credential_key,
        strategy: given.strategy,
        token_url: given.token_url,
        revoke_url: given.revoke_url,
        scopes: given.scopes,
        material: given.material,
        outputs: given.outputs,
        replay: parse_optional("replay_policy", &given.replay_policy, replay_policy)?,
        refresh_before_ms: millis("refresh_before", &given.refresh_before)?,
        not_before_ms: millis("not_before", &given.not_before)?,
        max_lifetime_ms: millis("max_lifetime", &given.max_lifetime)?,
        ignore_profile_timing: given.ignore_profile_timing,
        ..Default::default()
    };
    for (name, at) in given.material_expires_at {
        let at = parse_date(&format!("material_expires_at.{name}"), &at)?;
        request
            .material_expires_at_ms
            .extend(at.map(|at| (name, at)));
    }
    for (name, secret) in secrets {
        let end = secret.expires_at_ms.map(|at| (name.clone(), at));
        request.material_expires_at_ms.extend(end);
        request.secret_material.insert(name, secret.value);
    }
    Ok(request)
}

pub(super) fn route(given: Route) -> Converted<v1::Resource> {
    let route = Some(v1::SetRouteRequest {
        timeout_secs: millis("timeout", &given.timeout)?
            .unwrap_or(0)
            .div_ceil(1_000),
        name: given.name,
        provider: given.provider,
        credential_key: given.credential_key,
        model: given.model,
        limit_models: given.limit_models,
        url: given.url,
        protocol: given.protocol,
        headers: given.headers,
        refuse_doubtful_credential: true,
        ..Default::default()
    });
    Ok(v1::Resource {
        route,
        ..Default::default()
    })
}

fn identity(given: Identity) -> v1::IdentityLogin {
    v1::IdentityLogin {
        issuer: given.issuer,
        audience: given.audience,
        claims: given.claims,
        require_workspace: given.require_workspace,
    }
}

fn attachment(given: Attached) -> v1::Attachment {
    match given {
        Attached::Whole(provider) => v1::Attachment {
            provider,
            ..Default::default()
        },
        Attached::Restricted(given) => v1::Attachment {
            provider: given.name,
            narrow: given.narrow,
            variables: given.variables,
            access: given.access,
            rules: given.allow,
            deny_rules: given.deny,
            derived: None,
        },
    }
}

pub(super) fn sandbox(given: Sandbox) -> v1::Resource {
    let sandbox = Some(v1::DeclaredSandbox {
        name: given.name,
        attachments: given.providers.into_iter().map(attachment).collect(),
        identity: given.identity.map(identity),
        allowed_hosts: given.allowed_hosts,
    });
    v1::Resource {
        sandbox,
        ..Default::default()
    }
}

pub(super) fn client(given: Client) -> Converted<v1::Resource> {
    let (keys, audience, name) = (given.public_keys, given.audience, given.certificate_name);
    let wrong = |field: &str, problem: &str| Err(ConversionError::new(field, problem));
    if !audience.is_empty() && keys.is_empty() {
        return wrong("audience", "audience needs public_keys");
    }

    let logins = [
        given.identity.map(identity).map(Login::Identity),
        (!keys.is_empty()).then_some(Login::PublicKey(v1::PublicKeyLogin { keys, audience })),
        (!name.is_empty()).then_some(Login::Certificate(v1::CertificateLogin { name })),
    ];
    let mut logins = logins.into_iter().flatten();
    let login = logins.next();
    if logins.next().is_some() || (login.is_some() && !given.secret_file.is_empty()) {
        return wrong(
            "",
            "takes only one of identity, public_keys, certificate_name and secret_file",
        );
    }

    let client = Some(v1::CreateClientRequest {
        min_lifetime_ms: millis("min_lifetime", &given.min_lifetime)?.unwrap_or(0),
        name: given.name,
        credentials: given.providers,
        agent: given.agent,
        backend: given.backend.map(|backend| v1::Backend {
            connectors: backend.connectors,
            providers: backend.providers,
            labels: backend.labels,
        }),
        labels: given.labels,
        networks: given.networks,
        connector: given.connector,
        expires_at_ms: match given.expires_at.as_str() {
            // In the API, 0 removes the expiry, so a real date has to be at least 1.
            "never" => Some(0),
            end => parse_date("expires_at", end)?.map(|end| end.max(1)),
        },
        narrowings: given
            .narrow
            .into_iter()
            .map(|(provider, narrow)| v1::ClientNarrowing { provider, narrow })
            .collect(),
        login,
        ..Default::default()
    });
    Ok(v1::Resource {
        client,
        ..Default::default()
    })
}

/// The names of the providers and connectors that a route, a sandbox or a client uses.
pub(super) fn providers_of(resource: &v1::Resource) -> impl Iterator<Item = &str> {
    let routed = resource.route.iter().map(|route| route.provider.as_str());
    let attached = resource
        .sandbox
        .iter()
        .flat_map(|sandbox| &sandbox.attachments);
    let read = resource
        .client
        .iter()
        .flat_map(|client| client.credentials.iter().chain([&client.connector]));
    let attachable = resource
        .client
        .iter()
        .flat_map(|client| &client.backend)
        .flat_map(|backend| backend.connectors.iter().chain(&backend.providers));
    routed
        .chain(attachable.map(String::as_str))
        .chain(attached.map(|attachment| attachment.provider.as_str()))
        .chain(read.filter_map(|credential| credential.split('/').next()))
}
