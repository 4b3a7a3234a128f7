//! The endpoints of a profile for OpenShell: a credential's destinations, each with the rules that
//! the provider's profile has for it.

use std::collections::BTreeMap;

use anyhow::{Result, ensure};
use evermint_core::profile::binding::Binding;
use evermint_core::profile::{Endpoint, template};
use evermint_process::exit::advised;
use serde_json::{Value, json};

use super::{flow_mapping, paths};
use crate::integrate::api::ProviderApi;

/// The fields of an endpoint apart from its address.
type Policy = BTreeMap<String, Value>;

const READ_METHODS: &[&str] = &["GET", "HEAD", "OPTIONS"];
const WRITE_METHODS: &[&str] = &["GET", "HEAD", "OPTIONS", "POST", "PUT", "PATCH"];

/// Returns each endpoint as one line of YAML.
pub(super) fn convert(
    api: &ProviderApi,
    key: &str,
    url: Option<&Binding>,
    notes: &mut Vec<String>,
) -> Result<Vec<String>> {
    let mut endpoints = Vec::new();
    for destination in destinations(api, key, url, notes) {
        let described = described_parts(api, &destination);
        if described.is_empty() {
            if api.has_rules() {
                return Err(advised(
                    format!(
                        "the profile's rules do not cover {destination}, which would get full access"
                    ),
                    "give a URL at one of the profile's endpoints, or add that host to the profile",
                ));
            }
            endpoints.push((destination, Policy::new()));
        }
        endpoints.extend(described);
    }

    let mut lines = Vec::new();
    for (address, policy) in &endpoints {
        if endpoints
            .iter()
            .any(|(other, rules)| other.covers(address) && rules != policy)
        {
            notes.push(format!("warning: several endpoints cover {address}, and OpenShell allows what any of them allows"));
        }
        if !is_valid_host(&address.host) {
            notes.push(format!("warning: {address} is left out, because OpenShell does not support this wildcard; give the host with --url"));
        } else if let Some(policy) = enforceable(policy.clone(), address, notes) {
            let line = line(address, &policy);
            if !lines.contains(&line) {
                lines.push(line);
            }
        }
    }
    ensure!(
        !lines.is_empty(),
        "OpenShell can use none of the endpoints of {key}; give one with --url"
    );
    Ok(lines)
}

fn destinations(
    api: &ProviderApi,
    key: &str,
    url: Option<&Binding>,
    notes: &mut Vec<String>,
) -> Vec<Binding> {
    let mut own = api.destinations(key);
    if let Some(url) = url {
        if !own.is_empty() && !own.iter().any(|own| own.covers(url)) {
            notes.push(format!(
                "warning: Evermint itself does not send {key} to all of {url}"
            ));
        }
        return vec![url.clone()];
    }

    for address in api
        .credential(key)
        .iter()
        .flat_map(|c| &c.route_only_destinations)
    {
        notes.push(format!(
            "{address} is left out, because only routes get {key} there. To allow it, give --url."
        ));
    }
    if own.is_empty() {
        notes.push(format!(
            "No host is known for {key}, so the API is an example. Give --url https://HOST."
        ));
        own.extend(Binding::of_url("https://api.example.com"));
    }
    own
}

/// What a destination has in common with each of the profile's endpoints.
fn described_parts(api: &ProviderApi, destination: &Binding) -> Vec<(Binding, Policy)> {
    let mut parts = Vec::new();
    let Some(profile) = &api.profile else {
        return parts;
    };
    for endpoint in &profile.endpoints {
        if let Ok(host) = template::fill(&endpoint.host, |name| {
            profile.config_value(&api.provider.config, name)
        }) {
            let common = endpoint
                .bindings_at(&host)
                .filter_map(|own| intersection(&own, destination));
            parts.extend(common.map(|address| (address, policy(endpoint))));
        }
    }
    parts
}

fn intersection(a: &Binding, b: &Binding) -> Option<Binding> {
    [(a, a), (b, b), (a, b), (b, a)]
        .into_iter()
        .map(|(of_host, of_path)| Binding {
            path: of_path.path.clone(),
            ..of_host.clone()
        })
        .find(|common| a.covers(common) && b.covers(common))
}

fn policy(endpoint: &Endpoint) -> Policy {
    let mut policy = Policy::new();
    for (name, json) in &endpoint.policy {
        policy.insert(name.clone(), serde_json::from_str(json).unwrap_or_default());
    }
    for (name, value) in [
        ("protocol", json!(endpoint.protocol)),
        ("tls", json!(endpoint.tls)),
        (
            "websocket_credential_rewrite",
            json!(endpoint.websocket_rewrite),
        ),
        (
            "request_body_credential_rewrite",
            json!(endpoint.body_rewrite),
        ),
        ("allow_uninspected_credentials", json!(endpoint.uninspected)),
    ] {
        policy.insert(name.to_owned(), value);
    }
    policy.retain(|_, value| ![Value::Null, json!(""), json!(false)].contains(value));
    policy
}

/// Spells out what Evermint assumes, where OpenShell would refuse the profile or only log
/// violations. `None` if no request is allowed.
fn enforceable(mut policy: Policy, address: &Binding, notes: &mut Vec<String>) -> Option<Policy> {
    if policy.get("rules") == Some(&json!([])) && !policy.contains_key("access") {
        return None;
    }
    policy.retain(|_, value| *value != json!([]));

    let protocol = policy
        .entry("protocol".to_owned())
        .or_insert(json!("rest"))
        .clone();
    if protocol == "tcp" {
        return Some(policy);
    }
    if policy.get("enforcement") != Some(&json!("audit")) {
        policy.insert("enforcement".to_owned(), json!("enforce"));
    }
    if protocol == "mcp" || protocol == "json-rpc" {
        return Some(policy);
    }

    paths::translate(&mut policy, address, notes);
    let (access, methods) = match policy.remove("access") {
        None if policy.contains_key("rules") => return Some(policy),
        None => ("full", &["*"][..]),
        Some(access) if access == "full" => ("full", &["*"][..]),
        Some(access) if access == "read-write" => ("read-write", WRITE_METHODS),
        Some(access) => {
            if access != "read-only" {
                notes.push(format!(
                    "warning: OpenShell has no access {access}, so {address} is read-only"
                ));
            }
            ("read-only", READ_METHODS)
        }
    };

    // OpenShell takes either a preset or rules.
    if let Some(Value::Array(rules)) = policy.get_mut("rules") {
        rules.extend(
            methods
                .iter()
                .map(|method| json!({"allow": {"method": method, "path": "/**"}})),
        );
    } else {
        policy.insert("access".to_owned(), json!(access));
    }
    Some(policy)
}

/// OpenShell takes `**` only as the first label, and a later `*` only as a whole label.
fn is_valid_host(host: &str) -> bool {
    let (first, rest) = host.split_once('.').unwrap_or((host, ""));
    (first == "**" || !first.contains("**"))
        && rest
            .split('.')
            .all(|label| label == "*" || !label.contains('*'))
}

fn line(address: &Binding, policy: &Policy) -> String {
    let mut first = vec![("host", json!(address.host)), ("port", json!(address.port))];
    if !address.path.is_empty() {
        first.push(("path", json!(address.path)));
    }
    let rest = policy.iter().map(|(name, value)| (name.as_str(), value));
    flow_mapping(first.iter().map(|(name, value)| (*name, value)).chain(rest))
}
