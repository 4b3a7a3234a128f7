//! Converts the YAML mappings of a provider profile to their types, with one function for each kind
//! of mapping.
//!
//! A credential in a profile can have several refreshes, each with its own strategy and material.
//!
//! Profiles written for OpenShell, a sandbox runtime whose format this one extends, must be
//! readable too. Therefore some fields have two spellings, and some are only stored or dropped.
//!
//! A function reports an invalid field through `f` and continues with a default, so that one run
//! finds all problems. Fields that no function takes are reported as unknown.

use std::collections::BTreeMap;
use std::mem::take;

use evermint_core::id::ProfileId;
use evermint_core::profile::refusal::RefusalRule;
use evermint_core::profile::servers::ServerRule;
use evermint_core::profile::{
    Api, AudienceOverride, Auth, Category, ConfigKey, Discovery, DiscoveryFile, Endpoint, Format,
    MaterialSpec, Profile, ProfileCredential, RefreshSpec, Signing, TokenGrant, TokenUrl,
};
use evermint_core::strategy::{ReplayPolicy, Strategy};

use crate::fields::Fields;
use crate::finding::Severity;
use crate::yaml::{YamlNode, YamlValue};

/// OpenShell's network policy of an endpoint. These fields are stored as JSON without a check, and
/// `access.rs` interprets them.
const POLICY: &[&str] = &[
    "enforcement",
    "access",
    "rules",
    "allowed_ips",
    "deny_rules",
    "allow_encoded_slash",
    "persisted_queries",
    "graphql_persisted_queries",
    "graphql_max_body_bytes",
    "json_rpc_max_body_bytes",
    "mcp",
    "advisor_proposed",
];

/// OpenShell's fields of a profile that are stored as JSON only so that an export has them again.
const CARRIED: &[&str] = &["binaries", "files"];

/// The strategy's name of an item of material, which can have another name in OpenShell's profiles.
fn material_name(strategy: Strategy, name: &str) -> &str {
    match (strategy, name) {
        (Strategy::GitHubAppInstallation, "client_id") => "app_id",
        (Strategy::AwsStsAssumeRole, "session_name") => "role_session_name",
        (Strategy::AwsStsAssumeRole, _) => name.strip_prefix("aws_").unwrap_or(name),
        _ => name,
    }
}

/// Reads a whole document.
pub(crate) fn profile(f: &mut Fields<'_>) -> Profile {
    if !f.has("id") {
        f.error_at(f.line(), "id", "is missing");
    }
    let id = f.parse("id");
    // Exported profiles contain these fields; the server sets them.
    for ignored in ["resource_version", "source", "scope"] {
        f.take(ignored);
    }

    // OpenShell's profiles only say that the provider has a model API. An entry with all defaults
    // stands for that.
    let is_capable = f.flag("inference_capable");
    let mut inference = f.mappings("inference", api);
    if is_capable && inference.is_empty() {
        inference.push(Api::default());
    }
    Profile {
        // A missing id is already reported; continue to find other problems.
        id: id.unwrap_or_else(|| ProfileId::new("unnamed").expect("a word")),
        aliases: f.list("aliases"),
        display_name: f.text("display_name"),
        description: f.text("description"),
        category: category(f).unwrap_or_default(),
        credentials: f.mappings("credentials", credential),
        config: f.mappings("config", config_key),
        endpoints: f.mappings("endpoints", endpoint),
        servers: f.mappings("servers", server),
        refusals: f.mappings("refusals", refusal),
        token_fields: f.list("token_fields"),
        discovery: f.mapping("discovery", discovery).unwrap_or_default(),
        annotations: f.text_map("annotations"),
        carried: carried(f, CARRIED),
        inference,
    }
}

fn category(f: &mut Fields<'_>) -> Option<Category> {
    let field = f.take("category")?;
    let text = field.text().filter(|t| !t.is_empty())?.replace('_', "-");
    let known = Category::ALL.into_iter().find(|c| c.as_str() == text);
    let all = Category::ALL.map(Category::as_str).join(", ");
    field.require(known, &format!("must be one of {all}"))
}

/// Takes the fields `names` as they were written, each as JSON text.
fn carried(f: &mut Fields<'_>, names: &[&str]) -> BTreeMap<String, String> {
    let entry = |name: &str| Some((name.to_owned(), json(f.take(name)?.node).to_string()));
    names.iter().copied().filter_map(entry).collect()
}

/// Converts a node to JSON. An unquoted scalar becomes a null, a boolean or an integer if it looks
/// like one.
fn json(node: &YamlNode) -> serde_json::Value {
    match &node.value {
        YamlValue::Scalar { .. } if node.is_null() => serde_json::Value::Null,
        YamlValue::Scalar { text, quoted: true } => text.as_str().into(),
        YamlValue::Scalar { text, .. } => match (text.as_str(), text.parse::<i64>()) {
            ("true" | "True" | "TRUE", _) => true.into(),
            ("false" | "False" | "FALSE", _) => false.into(),
            (_, Ok(number)) if number.to_string() == *text => number.into(),
            _ => text.as_str().into(),
        },
        YamlValue::List(items) => items.iter().map(json).collect(),
        YamlValue::Map(entries) => entries
            .iter()
            .map(|(key, node)| (key.text.clone(), json(node)))
            .collect(),
    }
}

/// Accepts fields of OpenShell's profiles that Evermint neither uses nor stores, with a warning.
fn dropped(f: &mut Fields<'_>, names: &[&str]) {
    for name in names {
        if let Some(field) = f.take(name) {
            let problem = "is ignored and not exported: only OpenShell uses it";
            field.report(Severity::Warning, problem);
        }
    }
}

fn credential(f: &mut Fields<'_>) -> ProfileCredential {
    dropped(f, &["stable_placeholder", "token_grant_owners"]);
    ProfileCredential {
        name: f.text("name"),
        description: f.text("description"),
        env_vars: f.list("env_vars"),
        required: f.flag("required"),
        auth: auth(f),
        refresh: Vec::from_iter(f.mappings("refresh", refresh).into_iter().flatten()),
        token_grant: f.mapping("token_grant", token_grant),
    }
}

/// Reads where a request carries the token: `auth_style`, and the fields that belong to that style.
fn auth(f: &mut Fields<'_>) -> Auth {
    let style = f.text("auth_style");
    let names = [
        "header_name",
        "header_prefix",
        "user",
        "query_param",
        "path_template",
    ];
    let mut values = names.map(|name| f.text(name));
    // The style takes its values. The remaining ones are not allowed.
    let [header, prefix, user, param, template] = &mut values;
    let auth = match style.as_str() {
        "" => Auth::Unspecified,
        "bearer" => {
            // `authorization` is the default.
            if header.eq_ignore_ascii_case("authorization") {
                header.clear();
            }
            Auth::Bearer {
                header: take(header),
            }
        }
        "header" => Auth::Header {
            name: take(header),
            prefix: take(prefix),
        },
        "basic" => Auth::Basic { user: take(user) },
        "query" => Auth::Query { param: take(param) },
        "path" => Auth::Path {
            template: take(template),
        },
        _ => {
            let all = "must be one of bearer, header, basic, query, path";
            f.wrong("auth_style", all);
            return Auth::Unspecified;
        }
    };
    for (name, _) in names.iter().zip(values).filter(|(_, v)| !v.is_empty()) {
        f.wrong(name, format!("is not allowed with auth_style {style:?}"));
    }
    auth
}

/// Returns `None` without a usable strategy. The other fields are still read then, so that they are
/// checked and do not count as unknown.
fn refresh(f: &mut Fields<'_>) -> Option<RefreshSpec> {
    let strategy = strategy(f);
    let former_replay = f.has("former_replay").then(|| replay(f, "former_replay"));
    let mut spec = RefreshSpec {
        strategy: strategy.unwrap_or(Strategy::OAuth2ClientCredentials),
        token_url: token_url(f),
        scopes: f.list("scopes"),
        scopes_required: f.flag("scopes_required"),
        material: f.mappings("material", material),
        outputs: outputs(f),
        refresh_before_secs: seconds(f, "refresh_before"),
        not_before_secs: f.number("not_before_seconds"),
        max_lifetime_secs: seconds(f, "max_lifetime"),
        replay: replay(f, "replay"),
        behavior: crate::behavior::read(f, former_replay),
        revoke_url: f.text("revoke_url"),
        authorization_endpoint: f.text("authorization_endpoint"),
        device_authorization_endpoint: f.text("device_authorization_endpoint"),
        authorization_scopes: f.list("authorization_scopes"),
        login: f.mapping("login", crate::login::read).unwrap_or_default(),
        login_idle_days: f.number("login_idle_days"),
        login_lifetime_days: f.number("login_lifetime_days"),
        narrow: f.mapping("narrow", crate::narrow::read).unwrap_or_default(),
    };

    // Use the names that the strategy expects, and keep OpenShell's as aliases.
    for material in &mut spec.material {
        let name = material_name(spec.strategy, &material.name).to_owned();
        if name != material.name {
            let theirs = std::mem::replace(&mut material.name, name);
            material.aliases.push(theirs);
        }
    }
    strategy.map(|_| spec)
}

/// Reads `NAME_seconds: 300`, or the form `NAME: 300s` of OpenShell's newer profiles.
fn seconds(f: &mut Fields<'_>, name: &str) -> Option<u64> {
    let text = f.text(name);
    if text.is_empty() {
        return f.number(&format!("{name}_seconds"));
    }
    let seconds = text.strip_suffix('s').and_then(|n| n.parse().ok());
    let seconds = seconds.filter(|n: &f64| *n >= 0.0);
    if seconds.is_none() {
        f.wrong(name, "must be a number of seconds, such as 300s");
    }
    seconds.map(|n| n.ceil() as u64).filter(|n| *n > 0)
}

/// Accepts underscores, as in OpenShell's profiles, and its names for "no refresh". OpenShell has
/// strategies that do not exist here; their credentials can still have static values.
fn strategy(f: &mut Fields<'_>) -> Option<Strategy> {
    let Some(field) = f.take("strategy") else {
        f.wrong("strategy", "is missing");
        return None;
    };
    let written = field.text()?;
    match written.replace('_', "-").parse() {
        _ if ["", "static", "unspecified"].contains(&written) => {}
        Ok(strategy) => return Some(strategy),
        Err(_) if written.contains('_') => {
            let problem = "is not supported; give the credential a static value";
            field.report(Severity::Warning, problem);
        }
        Err(_) => {
            let all = Strategy::ALL.map(Strategy::as_str).join(", ");
            field.error(format!("must be one of {all}"));
        }
    }
    None
}

/// Reads the issuer's token endpoint, which the profile either names or leaves to the operator.
fn token_url(f: &mut Fields<'_>) -> TokenUrl {
    let from_operator = f.flag("token_url_from_operator");
    match f.text("token_url") {
        url if url.is_empty() && from_operator => TokenUrl::FromOperator,
        url if url.is_empty() => TokenUrl::None,
        url => {
            if from_operator {
                f.wrong("token_url_from_operator", "has no effect with token_url");
            }
            TokenUrl::Template(url)
        }
    }
}

/// Reads `NAME` and `NAME_grace_seconds`, which say whether the issuer accepts a refresh token that
/// was already used. The default is the cautious one: it does not.
fn replay(f: &mut Fields<'_>, name: &str) -> ReplayPolicy {
    let seconds = format!("{name}_grace_seconds");
    let has_grace = f.has(&seconds);
    let policy = f.text(name);
    let grace = f.number::<u32>(&seconds);
    match (policy.as_str(), grace) {
        ("grace", Some(secs)) => return ReplayPolicy::Grace(u64::from(secs) * 1000),
        ("grace", None) => f.wrong(name, format!("needs {seconds}")),
        (_, _) if has_grace => f.wrong(name, format!("must be grace to use {seconds}")),
        ("reusable" | "safe", _) => return ReplayPolicy::Safe,
        ("" | "single-use" | "strict", _) => {}
        _ => f.wrong(name, "must be one of single-use, grace, reusable"),
    }
    ReplayPolicy::Strict
}

/// Reads which other credentials receive the additional values that the issuer returns, by the name
/// of the value.
fn outputs(f: &mut Fields<'_>) -> BTreeMap<String, String> {
    let mut outputs = BTreeMap::new();
    for item in f.items("additional_outputs") {
        let Some((output, credential)) = item.mapping(|f| (f.text("output"), f.text("credential")))
        else {
            continue;
        };
        if output.is_empty() || credential.is_empty() {
            item.error("needs output and credential");
        } else if outputs.insert(output, credential).is_some() {
            item.error("contains an output twice");
        }
    }
    outputs
}

fn material(f: &mut Fields<'_>) -> MaterialSpec {
    MaterialSpec {
        name: f.text("name"),
        aliases: f.list("aliases"),
        description: f.text("description"),
        required: f.flag("required"),
        secret: f.flag("secret"),
        format: format(f),
        default: f.parse("default"),
    }
}

fn config_key(f: &mut Fields<'_>) -> ConfigKey {
    ConfigKey {
        name: f.text("name"),
        aliases: f.list("aliases"),
        description: f.text("description"),
        required: f.flag("required"),
        format: format(f),
        default: f.parse("default"),
        env_vars: f.list("env_vars"),
    }
}

fn format(f: &mut Fields<'_>) -> Format {
    let all = f.list("one_of");
    match (f.text("format").as_str(), all.is_empty()) {
        ("", false) => Format::OneOf(all),
        ("" | "text", true) => Format::Text,
        ("segment", true) => Format::Segment,
        ("label", true) => Format::Label,
        ("subdomain", true) => Format::Subdomain,
        ("uuid", true) => Format::Uuid,
        ("host", true) => Format::Host,
        ("url", true) => Format::Url,
        ("integer", true) => Format::Integer,
        (_, false) => {
            f.wrong("format", "has no effect with one_of");
            Format::OneOf(all)
        }
        _ => {
            let all = "must be one of text, segment, label, subdomain, uuid, host, url, integer";
            f.wrong("format", all);
            Format::Text
        }
    }
}

fn endpoint(f: &mut Fields<'_>) -> Endpoint {
    dropped(
        f,
        &[
            "credential_binding",
            "provider_credentialed",
            "token_grant_owner",
        ],
    );
    let mut ports: Vec<u16> = f.list("ports");
    let port: Option<u16> = f.number("port");
    if ports.is_empty() {
        ports.extend(port);
    }
    let scheme = f.text("credential_signing");
    let service = f.text("signing_service");
    let region = f.text("signing_region");
    let is_signed = !(scheme.is_empty() && service.is_empty() && region.is_empty());
    Endpoint {
        host: f.text("host"),
        ports,
        path: f.text("path"),
        protocol: f.text("protocol"),
        tls: f.text("tls"),
        signing: is_signed.then_some(Signing {
            scheme,
            service,
            region,
        }),
        websocket_rewrite: f.flag("websocket_credential_rewrite"),
        body_rewrite: f.flag("request_body_credential_rewrite"),
        uninspected: f.flag("allow_uninspected_credentials"),
        refused_statuses: f.list("refused_statuses"),
        policy: carried(f, POLICY),
    }
}

/// Reads a rule that recognizes a rejected token in a response of the API.
fn refusal(f: &mut Fields<'_>) -> RefusalRule {
    RefusalRule {
        status: f.number("status").unwrap_or_default(),
        header: f.text("header"),
        field: f.text("field"),
        values: f.list("values"),
        token_is_valid: f.flag("token_is_valid"),
    }
}

/// Reads where an operator's computer may already have credentials for this provider.
fn discovery(f: &mut Fields<'_>) -> Discovery {
    Discovery {
        credentials: f.list("credentials"),
        files: f.mappings("files", |f| DiscoveryFile {
            env_var: f.text("env_var"),
            path: f.text("path"),
            kind: f.text("kind"),
        }),
    }
}

fn server(f: &mut Fields<'_>) -> ServerRule {
    ServerRule {
        keys_only: f.flag("keys_only"),
        when: f.map("when", |f, name| Some(f.list(name))),
        replaces: f.list("replaces"),
        hosts: f.list("hosts"),
        route_domain: f.text("route_domain"),
    }
}

/// Reads the description of a model API (an entry of `inference`).
fn api(f: &mut Fields<'_>) -> Api {
    Api {
        when: f.map("when", |f, name| Some(f.list(name))),
        models: f.list("models"),
        base_url: f.text("base_url"),
        base_url_from: f.list("base_url_from"),
        protocols: f.list("protocols"),
        auth: auth(f),
        headers: f.text_map("headers"),
        passthrough_headers: f.list("passthrough_headers"),
        model_in_path: f.flag("model_in_path"),
        request_path: f.parse("request_path"),
        default_model: f.text("default_model"),
    }
}

/// Reads OpenShell's settings for sandboxes that request tokens with their own identity. Evermint
/// only stores them.
fn token_grant(f: &mut Fields<'_>) -> TokenGrant {
    dropped(f, &["grant_type", "subject_token", "requested_token_type"]);
    TokenGrant {
        token_endpoint: f.text("token_endpoint"),
        audience: f.text("audience"),
        jwt_svid_audience: f.text("jwt_svid_audience"),
        client_assertion_type: f.text("client_assertion_type"),
        scopes: f.list("scopes"),
        cache_ttl_seconds: seconds(f, "cache_ttl")
            .and_then(|seconds| i64::try_from(seconds).ok())
            .unwrap_or(0),
        audience_overrides: f.mappings("audience_overrides", |f| AudienceOverride {
            host: f.text("host"),
            port: f.number("port").unwrap_or(0),
            path: f.text("path"),
            audience: f.text("audience"),
            scopes: f.list("scopes"),
        }),
    }
}
