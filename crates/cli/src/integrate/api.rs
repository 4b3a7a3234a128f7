//! Replaces the example API in a configuration from the manual with the API that accepts the
//! provider's token.

use anyhow::{Context, Result};
use evermint_core::destinations::{ALLOW_VENDOR_HOSTS, SERVER_PREFIX};
use evermint_core::profile::binding::Binding;
use evermint_proto::v1;

use super::template::scalar;
use crate::common::context::ClientContext;

/// The example API in the manual's pages about OpenShell.
const EXAMPLE_ENDPOINT: &str = "host: api.example.com, port: 443";
/// The example MCP server in the manual's page about LiteLLM.
const EXAMPLE_MCP_URL: &str = "https://mcp.example.com/mcp";

/// Whether a configuration contains one of the example APIs.
pub(super) fn is_in(text: &str) -> bool {
    text.contains(EXAMPLE_ENDPOINT) || text.contains(EXAMPLE_MCP_URL)
}

/// The endpoints to which the cluster lets programs send the credential `key` of a provider.
pub(super) async fn endpoints(
    provider: &v1::Provider,
    key: &str,
    client: &ClientContext,
) -> Result<Vec<Binding>> {
    let mut listed = Vec::new();
    let is_meant =
        |c: &&v1::Credential| c.key == key || c.outputs.iter().any(|output| output == key);
    for credential in provider.credentials.iter().filter(is_meant) {
        let direct = credential
            .destinations
            .iter()
            .filter(|address| !credential.route_only_destinations.contains(address));
        listed.extend(direct.filter_map(|address| parse_destination(address)));
    }
    listed.sort();
    listed.dedup();

    // A credential can have no destination at all, and must not get the profile's hosts then.
    let is_restricted = provider
        .config
        .keys()
        .any(|name| name == ALLOW_VENDOR_HOSTS || name.starts_with(SERVER_PREFIX));
    if is_restricted
        || provider
            .credentials
            .iter()
            .any(|c| !c.destinations.is_empty())
    {
        return Ok(listed);
    }

    // Replicas before 0.1.5 list no destinations.
    let request = v1::GetProfileRequest {
        workspace: client.workspace.clone(),
        id: provider.r#type.clone(),
    };
    let found: v1::GetProfileResponse = client.gateways.read(request).await?;
    let documents = evermint_profiles::read(&found.profile.unwrap_or_default().yaml);
    let profile = documents.into_iter().find_map(|document| document.profile);
    let profile = profile.context("this version cannot read the provider's profile")?;

    // Only the cluster can tell which of its hosts are left in these cases.
    if !profile.servers.is_empty() || provider.config.keys().any(|name| profile.is_base_url(name)) {
        return Ok(listed);
    }
    Ok(profile.bindings(&provider.config))
}

/// Reads `HOST:PORT` with an optional path.
fn parse_destination(text: &str) -> Option<Binding> {
    let (authority, path) = text.split_at(text.find('/').unwrap_or(text.len()));
    let (host, port) = authority.rsplit_once(':')?;
    Some(Binding {
        host: host.trim_matches(['[', ']']).to_owned(),
        port: port.parse().ok()?,
        path: path.to_owned(),
        body_rewrite: false,
        refused_statuses: Vec::new(),
    })
}

/// Replaces the example API with `url`, or else with `endpoints`. Returns `None` if neither
/// provides an API.
pub(super) fn fill(text: &str, url: Option<&url::Url>, endpoints: &[Binding]) -> Option<String> {
    if text.contains(EXAMPLE_MCP_URL) {
        let first = endpoints.iter().find(|e| !e.host.contains('*'));
        let provider_url = first.map(|endpoint| match endpoint.port {
            443 => format!("https://{}/mcp", endpoint.host),
            port => format!("https://{}:{port}/mcp", endpoint.host),
        });
        let url = url.map(ToString::to_string).or(provider_url)?;
        return Some(text.replacen(EXAMPLE_MCP_URL, &scalar(&url), 1));
    }

    // The example's line is repeated for each endpoint.
    let endpoints = match url {
        Some(url) => vec![Binding::of_url(url.as_str())?],
        None => endpoints.to_vec(),
    };
    let example = text.lines().find(|line| line.contains(EXAMPLE_ENDPOINT))?;
    let line = |endpoint: &Binding| {
        let mut fields = format!("host: {}, port: {}", scalar(&endpoint.host), endpoint.port);
        if !endpoint.path.is_empty() {
            fields += &format!(", path: {}", scalar(&endpoint.path));
        }
        example.replace(EXAMPLE_ENDPOINT, &fields)
    };
    let lines: Vec<_> = endpoints.iter().map(line).collect();
    (!lines.is_empty()).then(|| text.replacen(example, &lines.join("\n"), 1))
}
