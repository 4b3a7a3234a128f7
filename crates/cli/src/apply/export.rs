//! `evermint export`: writes the objects of a cluster as files that `apply` takes.

use std::collections::{BTreeMap, BTreeSet};

use anyhow::{Result, anyhow};
use evermint_process::duration::Time;
use evermint_process::stdio;
use evermint_profiles::yaml::{self, YamlNode, YamlValue};
use evermint_proto::v1;
use evermint_proto::v1::create_client_request::Login;
use evermint_proto::v1::replay_policy::Kind as Replay;
use jiff::Timestamp;
use serde_json::Value;

use super::format::{
    Attached, Attachment, Client, Connector, Document, Identity, Provider, Receiver, Refresh,
    Refreshes, Route, Sandbox, SecretRef, Webhook,
};
use crate::common::context::ClientContext;
use crate::common::out::OutputFormat;
use crate::common::{ListArgs, PAGE, all_pages};

pub const EXAMPLES: &str = "\
Secrets are not exported. Each one becomes a reference to a variable, such as CRM_CLIENT_SECRET. While that is
not set, `apply` and `diff` keep the stored secret.

Examples:
  evermint export > evermint.yaml
  evermint export --all-workspaces > all.yaml";

/// Reads the objects of a workspace, or of all workspaces if it is `None`.
pub(super) async fn list(
    workspace: Option<&str>,
    client: &ClientContext,
) -> Result<Vec<v1::ExportedResource>> {
    let request = |page_token| v1::ExportResourcesRequest {
        workspace: workspace.unwrap_or_default().to_owned(),
        all_workspaces: workspace.is_none(),
        page_size: PAGE,
        page_token,
        all_kinds: true,
    };
    all_pages(client, request, |page| {
        (page.resources, page.next_page_token)
    })
    .await
}

/// Writes one document for each workspace.
pub async fn export(args: ListArgs, client: &ClientContext) -> Result<()> {
    let workspace = (!args.all_workspaces).then_some(client.workspace.as_str());
    let mut documents = BTreeMap::from([(String::new(), Document::default())]);
    let mut variables = Variables::default();
    for exported in list(workspace, client).await? {
        for warning in &exported.warnings {
            stdio::note(&format!("warning: {warning}"));

            // Whoever applies the file later does not see this terminal.
            if client.out != OutputFormat::Json {
                stdio::write(&format!("# {warning}\n"))?;
            }
        }

        // In another cluster, a stopped route would take its credential to the wrong server.
        if exported.is_stopped {
            let stopped = exported.resource.and_then(|resource| resource.route);
            if let Some(stopped) = stopped
                && client.out != OutputFormat::Json
            {
                stdio::write(&format!(
                    "# - {}\n",
                    serde_json::to_string(&route(stopped))?
                ))?;
            }
            continue;
        }

        // The file of one workspace can be applied to any other.
        let workspace = if args.all_workspaces {
            exported.workspace
        } else {
            String::new()
        };
        let document = documents.entry(workspace.clone()).or_default();
        let resource = exported.resource.unwrap_or_default();
        add_resource(document, resource, &workspace, &mut variables)?;
        document.workspace = workspace;
    }

    for document in documents.values() {
        if *document == Document::default() && documents.len() > 1 {
            continue;
        }
        stdio::write(&match client.out {
            OutputFormat::Json => serde_json::to_string(document)? + "\n",
            OutputFormat::Table | OutputFormat::Yaml => {
                format!("---\n{}", serde_saphyr::to_string(document)?)
            }
        })?;
    }
    Ok(())
}

/// Adds an object to the list of its kind. Only one field of `resource` is set.
fn add_resource(
    document: &mut Document,
    resource: v1::Resource,
    workspace: &str,
    variables: &mut Variables,
) -> Result<()> {
    if let Some(stored) = resource.platform_profile {
        document.platform_profiles.push(export_profile(stored)?);
    }
    if let Some(stored) = resource.profile {
        document.profiles.push(export_profile(stored)?);
    }
    if let Some(stored) = resource.provider {
        document
            .providers
            .push(export_provider(stored, workspace, variables));
    }
    if let Some(stored) = resource.connector {
        document
            .connectors
            .push(connector(stored, workspace, variables));
    }
    if let Some(stored) = resource.webhook {
        document
            .webhooks
            .push(export_webhook(stored, workspace, variables));
    }
    if let Some(stored) = resource.route {
        document.routes.push(route(stored));
    }
    if let Some(stored) = resource.sandbox {
        document.sandboxes.push(sandbox(stored));
    }
    if let Some(stored) = resource.client {
        document.clients.push(client(stored));
    }
    Ok(())
}

/// The environment variables that the exported files refer to. Each secret gets a variable of its
/// own.
#[derive(Default)]
struct Variables(BTreeSet<String>);

impl Variables {
    /// Returns a reference to a new variable, named after the workspace, the object and the secret
    /// in `parts`. A name that is taken gets a number.
    fn reference(&mut self, parts: [&str; 3]) -> SecretRef {
        let text = parts.join("_").to_ascii_uppercase();
        let text = text
            .trim_start_matches('_')
            .replace(|c: char| !c.is_ascii_alphanumeric(), "_");
        let first = if text.starts_with(|c: char| c.is_ascii_digit()) {
            format!("_{text}")
        } else {
            text
        };

        let (mut env, mut number) = (first.clone(), 1);
        while !self.0.insert(env.clone()) {
            number += 1;
            env = format!("{first}_{number}");
        }
        SecretRef {
            env,
            optional: true,
            ..Default::default()
        }
    }
}

/// A duration as it is written in the files. Zero means "not set", and gives an empty text.
fn time(ms: u64) -> String {
    match ms {
        0 => String::new(),
        ms => Time::millis(ms).to_string(),
    }
}

fn rfc3339(ms: u64) -> String {
    let at = Timestamp::from_millisecond(ms.try_into().unwrap_or(i64::MAX));
    at.unwrap_or(Timestamp::MAX).to_string()
}

fn export_profile(text: v1::ProfileText) -> Result<Value> {
    let documents = yaml::documents(&text.yaml)
        .map_err(|finding| anyhow!("a profile of the cluster {finding}"))?;
    Ok(documents.first().map_or(Value::Null, yaml_to_json))
}

/// Converts YAML to a JSON value. Unquoted numbers and booleans keep their type, but `007` stays a
/// text.
fn yaml_to_json(node: &YamlNode) -> Value {
    match &node.value {
        YamlValue::Scalar { .. } if node.is_null() => Value::Null,
        YamlValue::Scalar { text, quoted } => match (text.parse::<u64>(), text.parse::<bool>()) {
            (Ok(number), _) if !quoted && number.to_string() == *text => number.into(),
            (_, Ok(boolean)) if !quoted => boolean.into(),
            _ => text.as_str().into(),
        },
        YamlValue::List(items) => items.iter().map(yaml_to_json).collect(),
        YamlValue::Map(entries) => entries
            .iter()
            .map(|(key, value)| (key.text.clone(), yaml_to_json(value)))
            .collect(),
    }
}

fn export_provider(
    stored: v1::DeclaredProvider,
    workspace: &str,
    variables: &mut Variables,
) -> Provider {
    let mut reference = |name: &str| variables.reference([workspace, &stored.name, name]);
    let credentials = stored.credentials.iter().map(|(key, credential)| {
        let expires_at = credential.expires_at_ms.map(rfc3339).unwrap_or_default();
        (
            key.clone(),
            SecretRef {
                expires_at,
                ..reference(key)
            },
        )
    });
    let credentials = credentials.collect();
    let refreshes = stored.refreshes.into_iter();
    let mut refreshes: Vec<_> = refreshes
        .map(|stored| refresh(stored, &mut reference))
        .collect();
    Provider {
        name: stored.name,
        r#type: stored.r#type,
        labels: stored.labels,
        config: stored.config,
        credentials,
        refresh: match refreshes.len() {
            0 | 1 => refreshes.pop().map(Box::new).map(Refreshes::One),
            _ => Some(Refreshes::Several(refreshes)),
        },
        extra_credentials: stored.extra_credentials,
        allow_long_lived: stored.allow_long_lived,
        identity: String::new(),
        renamed_from: stored.renamed_from,
    }
}

fn export_webhook(
    stored: v1::CreateWebhookRequest,
    workspace: &str,
    variables: &mut Variables,
) -> Webhook {
    let url = if stored.url.is_empty() {
        Receiver::Secret(variables.reference([workspace, &stored.name, "url"]))
    } else {
        Receiver::Plain(stored.url)
    };
    Webhook {
        name: stored.name,
        url: Some(url),
        events: stored.events,
        secret_file: String::new(),
    }
}

/// Converts a stored connector to its declaration, with references in place of its secrets.
fn connector(
    stored: v1::CreateConnectorRequest,
    workspace: &str,
    variables: &mut Variables,
) -> Connector {
    let mut reference = |name: &str| variables.reference([workspace, &stored.name, name]);
    Connector {
        refresh: stored
            .refresh
            .map(|stored| Box::new(refresh(stored, &mut reference))),
        name: stored.name,
        r#type: stored.r#type,
        config: stored.config,
        credentials: BTreeMap::new(),
        scopes: stored.scopes,
        return_to: stored.return_to,
        app_name: stored.app_name,
        connect_url: stored.connect_url,
        keep_alive: time(stored.keep_alive_ms),
    }
}

fn refresh(
    stored: v1::ConfigureRefreshRequest,
    reference: &mut impl FnMut(&str) -> SecretRef,
) -> Refresh {
    let replay = stored.replay.unwrap_or_default();
    let secrets = stored.secret_material.keys();
    let ends = stored.material_expires_at_ms.into_iter();
    Refresh {
        credential_key: stored.credential_key,
        strategy: stored.strategy,
        token_url: stored.token_url,
        revoke_url: stored.revoke_url,
        scopes: stored.scopes,
        replay_policy: match replay.kind() {
            // A connector for users' keys has no refresh token.
            _ if stored.replay.is_none() => String::new(),
            Replay::Safe => "reusable".to_owned(),
            Replay::Grace => format!("grace={}", time(replay.grace_ms)),
            Replay::Strict | Replay::Unspecified => "single-use".to_owned(),
        },
        refresh_before: time(stored.refresh_before_ms.unwrap_or(0)),
        not_before: time(stored.not_before_ms.unwrap_or(0)),
        max_lifetime: time(stored.max_lifetime_ms.unwrap_or(0)),
        ignore_profile_timing: stored.ignore_profile_timing,
        material: stored.material,
        secret_material: secrets
            .map(|name| (name.clone(), reference(name)))
            .collect(),
        outputs: stored.outputs,
        material_expires_at: ends.map(|(name, at)| (name, rfc3339(at))).collect(),
    }
}

fn route(stored: v1::SetRouteRequest) -> Route {
    Route {
        name: stored.name,
        provider: stored.provider,
        credential_key: stored.credential_key,
        model: stored.model,
        limit_models: stored.limit_models,
        url: stored.url,
        protocol: stored.protocol,
        headers: stored.headers,
        timeout: time(stored.timeout_secs * 1_000),
    }
}

fn identity(stored: v1::IdentityLogin) -> Identity {
    Identity {
        issuer: stored.issuer,
        audience: stored.audience,
        claims: stored.claims,
        require_workspace: stored.require_workspace,
    }
}

fn export_attachment(stored: v1::Attachment) -> Attached {
    let restrictions = Attachment {
        name: String::new(),
        narrow: stored.narrow,
        variables: stored.variables,
        access: stored.access,
        allow: stored.rules,
        deny: stored.deny_rules,
    };
    if restrictions == Attachment::default() {
        Attached::Whole(stored.provider)
    } else {
        Attached::Restricted(Attachment {
            name: stored.provider,
            ..restrictions
        })
    }
}

fn sandbox(stored: v1::DeclaredSandbox) -> Sandbox {
    Sandbox {
        name: stored.name,
        providers: stored
            .attachments
            .into_iter()
            .map(export_attachment)
            .collect(),
        allowed_hosts: stored.allowed_hosts,
        identity: stored.identity.map(identity),
    }
}

fn client(stored: v1::CreateClientRequest) -> Client {
    let mut client = Client {
        name: stored.name,
        providers: stored.credentials,
        agent: stored.agent,
        backend: stored.backend.map(|backend| super::format::Backend {
            connectors: backend.connectors,
            providers: backend.providers,
            labels: backend.labels,
        }),
        labels: stored.labels,
        networks: stored.networks,
        connector: stored.connector,
        expires_at: stored.expires_at_ms.map(rfc3339).unwrap_or_default(),
        narrow: stored
            .narrowings
            .into_iter()
            .map(|n| (n.provider, n.narrow))
            .collect(),
        min_lifetime: time(stored.min_lifetime_ms),
        ..Default::default()
    };
    match stored.login {
        Some(Login::Identity(login)) => client.identity = Some(identity(login)),
        Some(Login::PublicKey(login)) => {
            (client.public_keys, client.audience) = (login.keys, login.audience)
        }
        Some(Login::Certificate(login)) => client.certificate_name = login.name,
        None => {}
    }
    client
}
