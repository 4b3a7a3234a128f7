//! Writes a profile as YAML that [`read`](crate::read()) converts back to the same profile.
//!
//! Each function below `tree` writes one kind of mapping into `e`, the entries of that mapping, and
//! mirrors a reader in `read_parts.rs`, `login.rs` or `behavior.rs`. Empty and default values are
//! mostly left out.

use std::collections::BTreeMap;

use evermint_core::profile::behavior::IssuerBehavior;
use evermint_core::profile::login::{LoginRules, ValueSource};
use evermint_core::profile::{
    Api, Auth, ConfigKey, Endpoint, Format, MaterialSpec, Profile, ProfileCredential, RefreshSpec,
    TokenGrant, TokenUrl,
};
use evermint_core::strategy::ReplayPolicy;
use serde::ser::{Serialize, Serializer};

/// Writes one YAML document.
pub fn write(profile: &Profile) -> String {
    let text = serde_saphyr::to_string(&tree(profile));
    text.expect("a tree of texts, numbers, lists and maps is YAML")
}

/// Writes several YAML documents.
pub fn write_all<'a>(profiles: impl IntoIterator<Item = &'a Profile>) -> String {
    let documents: Vec<String> = profiles.into_iter().map(write).collect();
    documents.join("---\n")
}

/// A profile as plain values. Mappings keep their order, so that the output has the usual order of
/// fields.
#[derive(Clone, Debug, PartialEq)]
pub(crate) enum YamlTree {
    Text(String),

    List(Vec<YamlTree>),
    Map(Vec<(String, YamlTree)>),
    /// A flag, a number, or a field of OpenShell's profile format that is stored as it was written.
    Json(serde_json::Value),
}

impl Serialize for YamlTree {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        match self {
            Self::Text(text) => serializer.serialize_str(text),

            Self::Json(value) => value.serialize(serializer),
            Self::List(items) => serializer.collect_seq(items),
            Self::Map(entries) => serializer.collect_map(entries.iter().map(|(k, v)| (k, v))),
        }
    }
}

/// A mapping that omits empty values.
#[derive(Default)]
struct YamlMapping(Vec<(String, YamlTree)>);

/// Builds the mapping that `write` fills for `item`.
fn mapping<T>(item: T, write: impl Fn(&mut YamlMapping, T)) -> YamlTree {
    let mut entries = YamlMapping::default();
    write(&mut entries, item);
    YamlTree::Map(entries.0)
}

impl YamlMapping {
    fn put(&mut self, name: &str, tree: YamlTree) {
        self.0.push((name.to_owned(), tree));
    }

    fn text(&mut self, name: &str, text: &str) {
        self.maybe(name, Some(text).filter(|text| !text.is_empty()));
    }

    /// Unlike `text`, this also writes an empty text.
    fn maybe(&mut self, name: &str, text: Option<impl ToString>) {
        if let Some(text) = text {
            self.put(name, YamlTree::Text(text.to_string()));
        }
    }

    fn flag(&mut self, name: &str, flag: bool) {
        if flag {
            self.put(name, YamlTree::Json(true.into()));
        }
    }

    fn number(&mut self, name: &str, number: Option<impl Into<serde_json::Value>>) {
        if let Some(number) = number {
            self.put(name, YamlTree::Json(number.into()));
        }
    }

    fn list<T>(&mut self, name: &str, items: &[T], tree: impl Fn(&T) -> YamlTree) {
        if !items.is_empty() {
            self.put(name, YamlTree::List(items.iter().map(tree).collect()));
        }
    }

    fn texts(&mut self, name: &str, texts: &[impl ToString]) {
        self.list(name, texts, |text| YamlTree::Text(text.to_string()));
    }

    /// Adds the mapping that `write` fills, unless it stays empty.
    fn nested<T>(&mut self, name: &str, item: &T, write: fn(&mut Self, &T)) {
        let tree = mapping(item, write);
        if tree != YamlTree::Map(Vec::new()) {
            self.put(name, tree);
        }
    }

    fn when(&mut self, conditions: &BTreeMap<String, Vec<String>>) {
        self.map("when", conditions, |values| {
            YamlTree::List(values.into_iter().map(YamlTree::Text).collect())
        });
    }

    fn mappings<T>(&mut self, name: &str, items: &[T], write: fn(&mut Self, &T)) {
        self.list(name, items, |item| mapping(item, write));
    }

    fn map<T: Clone>(&mut self, name: &str, map: &BTreeMap<String, T>, tree: fn(T) -> YamlTree) {
        if !map.is_empty() {
            let entries = map.iter().map(|(k, v)| (k.clone(), tree(v.clone())));
            self.put(name, YamlTree::Map(entries.collect()));
        }
    }

    /// Adds the fields that are stored as JSON text.
    fn carried<'a>(&mut self, carried: impl IntoIterator<Item = (&'a String, &'a String)>) {
        for (name, json) in carried {
            let value = serde_json::from_str(json).unwrap_or(serde_json::Value::Null);
            self.put(name, YamlTree::Json(value));
        }
    }

    /// Adds `auth_style`, which says where a request carries the token, and the fields of that
    /// style.
    fn auth(&mut self, auth: &Auth) {
        self.text("auth_style", auth.style());
        match auth {
            Auth::Unspecified => {}
            Auth::Bearer { header } => self.text("header_name", header),
            Auth::Header { name, prefix } => {
                self.text("header_name", name);
                self.text("header_prefix", prefix);
            }
            Auth::Basic { user } => self.text("user", user),
            Auth::Query { param } => self.text("query_param", param),
            Auth::Path { template } => self.text("path_template", template),
        }
    }

    fn format(&mut self, format: &Format) {
        let name = match format {
            Format::Text => "",
            Format::Segment => "segment",
            Format::Label => "label",
            Format::Subdomain => "subdomain",
            Format::Uuid => "uuid",
            Format::Host => "host",
            Format::Url => "url",
            Format::Integer => "integer",
            Format::OneOf(all) => return self.texts("one_of", all),
        };
        self.text("format", name);
    }
}

/// The whole profile. The linter also walks this tree, to check the size of every value.
pub(crate) fn tree(profile: &Profile) -> YamlTree {
    let mut e = YamlMapping::default();
    e.text("id", profile.id.as_str());
    e.texts("aliases", &profile.aliases);
    e.text("display_name", &profile.display_name);
    e.text("description", &profile.description);
    e.text("category", profile.category.as_str());
    e.mappings("credentials", &profile.credentials, credential);
    e.mappings("config", &profile.config, config_key);
    e.mappings("endpoints", &profile.endpoints, endpoint);
    e.mappings("servers", &profile.servers, |e, rule| {
        e.flag("keys_only", rule.keys_only);
        e.when(&rule.when);
        e.texts("replaces", &rule.replaces);
        e.texts("hosts", &rule.hosts);
        e.text("route_domain", &rule.route_domain);
    });
    e.mappings("refusals", &profile.refusals, |e, rule| {
        e.number("status", Some(rule.status));
        e.text("header", &rule.header);
        e.text("field", &rule.field);
        e.texts("values", &rule.values);
        e.flag("token_is_valid", rule.token_is_valid);
    });
    e.texts("token_fields", &profile.token_fields);
    e.nested("discovery", &profile.discovery, |e, discovery| {
        e.texts("credentials", &discovery.credentials);
        e.mappings("files", &discovery.files, |e, file| {
            e.text("env_var", &file.env_var);
            e.text("path", &file.path);
            e.text("kind", &file.kind);
        });
    });

    // The reader turns this flag into one entry with all defaults.
    if profile.inference == [Api::default()] {
        e.flag("inference_capable", true);
    } else {
        e.mappings("inference", &profile.inference, api);
    }
    e.map("annotations", &profile.annotations, YamlTree::Text);
    e.carried(&profile.carried);
    YamlTree::Map(e.0)
}

fn credential(e: &mut YamlMapping, credential: &ProfileCredential) {
    e.text("name", &credential.name);
    e.text("description", &credential.description);
    e.texts("env_vars", &credential.env_vars);
    e.flag("required", credential.required);
    e.auth(&credential.auth);
    match credential.refresh.as_slice() {
        [one] => e.put("refresh", mapping(one, refresh)),
        many => e.mappings("refresh", many, refresh),
    }
    if let Some(grant) = &credential.token_grant {
        e.put("token_grant", mapping(grant, token_grant));
    }
}

fn refresh(e: &mut YamlMapping, spec: &RefreshSpec) {
    e.text("strategy", spec.strategy.as_str());
    match &spec.token_url {
        TokenUrl::None => {}
        TokenUrl::FromOperator => e.flag("token_url_from_operator", true),
        TokenUrl::Template(url) => e.text("token_url", url),
    }
    e.texts("scopes", &spec.scopes);
    e.flag("scopes_required", spec.scopes_required);
    e.mappings("material", &spec.material, material);
    let outputs: Vec<_> = spec.outputs.iter().collect();
    e.mappings("additional_outputs", &outputs, |e, (output, credential)| {
        e.text("output", output);
        e.text("credential", credential);
    });
    e.number("refresh_before_seconds", spec.refresh_before_secs);
    e.number("not_before_seconds", spec.not_before_secs);
    e.number("max_lifetime_seconds", spec.max_lifetime_secs);
    if spec.replay != ReplayPolicy::Strict {
        replay(e, "replay", spec.replay);
    }
    behavior(e, &spec.behavior);
    e.text("revoke_url", &spec.revoke_url);
    e.text("authorization_endpoint", &spec.authorization_endpoint);
    e.text(
        "device_authorization_endpoint",
        &spec.device_authorization_endpoint,
    );
    e.texts("authorization_scopes", &spec.authorization_scopes);
    e.nested("login", &spec.login, login);
    e.number("login_idle_days", spec.login_idle_days);
    e.number("login_lifetime_days", spec.login_lifetime_days);
    if !spec.narrow.keys.is_empty() {
        e.nested("narrow", &spec.narrow, |e, narrow| {
            e.texts("keys", &narrow.keys);
            e.texts("by", &narrow.by);
            e.maybe("grant", narrow.grant);
        });
    }
}

fn login(e: &mut YamlMapping, rules: &LoginRules) {
    let kinds: Vec<&str> = rules.redirect_uris.iter().map(|k| k.as_str()).collect();
    e.texts("redirect_uris", &kinds);
    e.maybe("redirect_port", rules.has_exact_port.then_some("exact"));
    if rules.refuses_pkce {
        e.put("pkce", YamlTree::Json(false.into()));
    }
    e.text("scope_separator", &rules.scope_separator);
    e.map("parameters", &rules.parameters, YamlTree::Text);
    e.mappings("connection", &rules.connection, |e, value| {
        e.text("setting", &value.setting);
        match &value.source {
            ValueSource::Redirect => e.text("from", "redirect"),
            ValueSource::Token => e.text("from", "token"),
            ValueSource::Api(url) => {
                e.text("from", "api");
                e.text("url", url);
            }
        }
        e.text("field", &value.field);
        e.texts("hosts", &value.hosts);
    });
}

/// Writes whether the issuer accepts a refresh token that was already used, as `NAME` and
/// `NAME_grace_seconds`.
fn replay(e: &mut YamlMapping, name: &str, policy: ReplayPolicy) {
    match policy {
        ReplayPolicy::Strict => e.text(name, "single-use"),
        ReplayPolicy::Safe => e.text(name, "reusable"),
        ReplayPolicy::Grace(ms) => {
            e.text(name, "grace");
            e.number(&format!("{name}_grace_seconds"), Some(ms / 1000));
        }
    }
}

fn behavior(e: &mut YamlMapping, behavior: &IssuerBehavior) {
    if let Some(policy) = behavior.former_replay {
        replay(e, "former_replay", policy);
    }
    e.flag("ends_old_token", behavior.ends_old_token);
    e.nested("revocation", &behavior.revocation, |e, rules| {
        e.maybe("format", rules.format);
        e.maybe("token", rules.token);
        e.maybe("reach", rules.reach);
    });

    e.map("material_env_vars", &behavior.material_env_vars, |key| {
        YamlTree::Text(key.to_string())
    });
    e.mappings("variants", &behavior.variants, |e, variant| {
        e.when(&variant.when);
        e.text("token_url", &variant.token_url);
        e.text("revoke_url", &variant.revoke_url);
        e.text("authorization_endpoint", &variant.authorization_endpoint);
        let device = &variant.device_authorization_endpoint;
        e.text("device_authorization_endpoint", device);
        e.texts("scopes", &variant.scopes);
        e.texts("authorization_scopes", &variant.authorization_scopes);
    });
}

fn material(e: &mut YamlMapping, material: &MaterialSpec) {
    e.text("name", &material.name);
    e.texts("aliases", &material.aliases);
    e.text("description", &material.description);
    e.flag("required", material.required);
    e.flag("secret", material.secret);
    e.format(&material.format);
    e.maybe("default", material.default.as_deref());
}

fn config_key(e: &mut YamlMapping, key: &ConfigKey) {
    e.text("name", &key.name);
    e.texts("aliases", &key.aliases);
    e.text("description", &key.description);
    e.flag("required", key.required);
    e.format(&key.format);
    e.maybe("default", key.default.as_deref());
    e.texts("env_vars", &key.env_vars);
}

fn endpoint(e: &mut YamlMapping, endpoint: &Endpoint) {
    e.text("host", &endpoint.host);
    let number = |n: &u16| YamlTree::Json((*n).into());
    match endpoint.ports.as_slice() {
        [port] => e.put("port", number(port)),
        ports => e.list("ports", ports, number),
    }
    e.text("path", &endpoint.path);
    e.text("protocol", &endpoint.protocol);
    e.text("tls", &endpoint.tls);
    if let Some(signing) = &endpoint.signing {
        e.text("credential_signing", &signing.scheme);
        e.text("signing_service", &signing.service);
        e.text("signing_region", &signing.region);
    }
    e.flag("websocket_credential_rewrite", endpoint.websocket_rewrite);
    e.flag("request_body_credential_rewrite", endpoint.body_rewrite);
    e.flag("allow_uninspected_credentials", endpoint.uninspected);
    e.list("refused_statuses", &endpoint.refused_statuses, number);
    e.carried(&endpoint.policy);
}

fn api(e: &mut YamlMapping, api: &Api) {
    e.texts("models", &api.models);
    e.when(&api.when);
    e.text("base_url", &api.base_url);
    e.texts("base_url_from", &api.base_url_from);
    e.texts("protocols", &api.protocols);
    e.auth(&api.auth);
    e.map("headers", &api.headers, YamlTree::Text);
    e.texts("passthrough_headers", &api.passthrough_headers);
    e.flag("model_in_path", api.model_in_path);
    e.maybe("request_path", api.request_path.as_deref());
    e.text("default_model", &api.default_model);
}

fn token_grant(e: &mut YamlMapping, grant: &TokenGrant) {
    e.text("token_endpoint", &grant.token_endpoint);
    e.text("audience", &grant.audience);
    e.text("jwt_svid_audience", &grant.jwt_svid_audience);
    e.text("client_assertion_type", &grant.client_assertion_type);
    e.texts("scopes", &grant.scopes);
    let ttl = u64::try_from(grant.cache_ttl_seconds).ok();
    e.number("cache_ttl_seconds", ttl.filter(|n| *n > 0));
    e.mappings("audience_overrides", &grant.audience_overrides, |e, one| {
        e.text("host", &one.host);
        e.number("port", (one.port != 0).then_some(u64::from(one.port)));
        e.text("path", &one.path);
        e.text("audience", &one.audience);
        e.texts("scopes", &one.scopes);
    });
}
