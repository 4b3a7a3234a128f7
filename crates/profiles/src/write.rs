//! Writes a profile as YAML that [`read`](crate::read()) converts back to the same profile.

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

#[derive(Clone, Debug, PartialEq)]
pub(crate) enum YamlTree {
    Text(String),
    Flag(bool),
    Number(u64),
    List(Vec<YamlTree>),
    Map(Vec<(String, YamlTree)>),
    Json(serde_json::Value),
}

impl Serialize for YamlTree {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        match self {
            Self::Text(text) => serializer.serialize_str(text),
            Self::Flag(flag) => serializer.serialize_bool(*flag),
            Self::Number(number) => serializer.serialize_u64(*number),
            Self::Json(value) => value.serialize(serializer),
            Self::List(items) => serializer.collect_seq(items),
            Self::Map(entries) => serializer.collect_map(entries.iter().map(|(k, v)| (k, v))),
        }
    }
}

/// A mapping that omits empty values.
#[derive(Default)]
struct YamlMapping(Vec<(String, YamlTree)>);

impl YamlMapping {
    fn put(&mut self, name: &str, tree: YamlTree) {
        self.0.push((name.to_owned(), tree));
    }

    fn text(&mut self, name: &str, text: &str) {
        if !text.is_empty() {
            self.put(name, YamlTree::Text(text.to_owned()));
        }
    }

    fn maybe(&mut self, name: &str, text: Option<&str>) {
        if let Some(text) = text {
            self.put(name, YamlTree::Text(text.to_owned()));
        }
    }

    fn flag(&mut self, name: &str, flag: bool) {
        if flag {
            self.put(name, YamlTree::Flag(true));
        }
    }

    fn number(&mut self, name: &str, number: Option<u64>) {
        if let Some(number) = number {
            self.put(name, YamlTree::Number(number));
        }
    }

    fn texts(&mut self, name: &str, texts: impl IntoIterator<Item = impl ToString>) {
        let texts = texts
            .into_iter()
            .map(|text| YamlTree::Text(text.to_string()));
        self.list(name, texts.collect());
    }

    fn list(&mut self, name: &str, items: Vec<YamlTree>) {
        if !items.is_empty() {
            self.put(name, YamlTree::List(items));
        }
    }

    fn map<'a>(&mut self, name: &str, map: impl IntoIterator<Item = (&'a String, &'a String)>) {
        let entries: Vec<_> = map
            .into_iter()
            .map(|(key, value)| (key.clone(), YamlTree::Text(value.clone())))
            .collect();
        if !entries.is_empty() {
            self.put(name, YamlTree::Map(entries));
        }
    }

    /// Adds fields that are passed on unchanged.
    fn carried<'a>(&mut self, carried: impl IntoIterator<Item = (&'a String, &'a String)>) {
        for (name, json) in carried {
            let value = serde_json::from_str(json).unwrap_or(serde_json::Value::Null);
            self.put(name, YamlTree::Json(value));
        }
    }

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
            Format::Uuid => "uuid",
            Format::Host => "host",
            Format::Url => "url",
            Format::Integer => "integer",
            Format::OneOf(all) => {
                self.texts("one_of", all);
                return;
            }
        };
        self.text("format", name);
    }
}

pub(crate) fn tree(profile: &Profile) -> YamlTree {
    let mut e = YamlMapping::default();
    e.text("id", profile.id.as_str());
    e.texts("aliases", &profile.aliases);
    e.text("display_name", &profile.display_name);
    e.text("description", &profile.description);
    e.text("category", profile.category.as_str());
    e.list(
        "credentials",
        profile.credentials.iter().map(credential).collect(),
    );
    e.list("config", profile.config.iter().map(config_key).collect());
    e.list(
        "endpoints",
        profile.endpoints.iter().map(endpoint).collect(),
    );
    let mut discovery = YamlMapping::default();
    discovery.texts("credentials", &profile.discovery.credentials);
    let files = profile.discovery.files.iter().map(|file| {
        let mut e = YamlMapping::default();
        e.text("env_var", &file.env_var);
        e.text("path", &file.path);
        e.text("kind", &file.kind);
        YamlTree::Map(e.0)
    });
    discovery.list("files", files.collect());
    if !discovery.0.is_empty() {
        e.put("discovery", YamlTree::Map(discovery.0));
    }
    if profile.inference == [Api::default()] {
        e.flag("inference_capable", true);
    } else {
        e.list("inference", profile.inference.iter().map(api).collect());
    }
    e.map("annotations", &profile.annotations);
    e.carried(&profile.carried);
    YamlTree::Map(e.0)
}

fn credential(credential: &ProfileCredential) -> YamlTree {
    let mut e = YamlMapping::default();
    e.text("name", &credential.name);
    e.text("description", &credential.description);
    e.texts("env_vars", &credential.env_vars);
    e.flag("required", credential.required);
    e.auth(&credential.auth);
    match credential.refresh.as_slice() {
        [one] => e.put("refresh", refresh(one)),
        many => e.list("refresh", many.iter().map(refresh).collect()),
    }
    if let Some(grant) = &credential.token_grant {
        e.put("token_grant", token_grant(grant));
    }
    YamlTree::Map(e.0)
}

fn refresh(spec: &RefreshSpec) -> YamlTree {
    let mut e = YamlMapping::default();
    e.text("strategy", spec.strategy.as_str());
    match &spec.token_url {
        TokenUrl::None => {}
        TokenUrl::FromOperator => e.flag("token_url_from_operator", true),
        TokenUrl::Template(url) => e.text("token_url", url),
    }
    e.texts("scopes", &spec.scopes);
    e.list("material", spec.material.iter().map(material).collect());
    let outputs = spec.outputs.iter().map(|(output, credential)| {
        let mut e = YamlMapping::default();
        e.text("output", output);
        e.text("credential", credential);
        YamlTree::Map(e.0)
    });
    e.list("additional_outputs", outputs.collect());
    e.number("refresh_before_seconds", spec.refresh_before_secs);
    e.number("not_before_seconds", spec.not_before_secs);
    e.number("max_lifetime_seconds", spec.max_lifetime_secs);
    match spec.replay {
        ReplayPolicy::Strict => {}
        ReplayPolicy::Safe => e.text("replay", "reusable"),
        ReplayPolicy::Grace(ms) => {
            e.text("replay", "grace");
            e.number("replay_grace_seconds", Some(ms / 1000));
        }
    }
    e.text("revoke_url", &spec.revoke_url);
    e.text("authorization_endpoint", &spec.authorization_endpoint);
    e.text(
        "device_authorization_endpoint",
        &spec.device_authorization_endpoint,
    );
    e.texts("authorization_scopes", &spec.authorization_scopes);
    e.number("login_idle_days", spec.login_idle_days.map(u64::from));
    e.number(
        "login_lifetime_days",
        spec.login_lifetime_days.map(u64::from),
    );
    YamlTree::Map(e.0)
}

fn material(material: &MaterialSpec) -> YamlTree {
    let mut e = YamlMapping::default();
    e.text("name", &material.name);
    e.texts("aliases", &material.aliases);
    e.text("description", &material.description);
    e.flag("required", material.required);
    e.flag("secret", material.secret);
    e.format(&material.format);
    e.maybe("default", material.default.as_deref());
    YamlTree::Map(e.0)
}

fn config_key(key: &ConfigKey) -> YamlTree {
    let mut e = YamlMapping::default();
    e.text("name", &key.name);
    e.texts("aliases", &key.aliases);
    e.text("description", &key.description);
    e.flag("required", key.required);
    e.format(&key.format);
    e.maybe("default", key.default.as_deref());
    e.texts("env_vars", &key.env_vars);
    YamlTree::Map(e.0)
}

fn endpoint(endpoint: &Endpoint) -> YamlTree {
    let mut e = YamlMapping::default();
    e.text("host", &endpoint.host);
    match endpoint.ports.as_slice() {
        [port] => e.number("port", Some(u64::from(*port))),
        ports => {
            let ports = ports.iter().map(|port| YamlTree::Number(u64::from(*port)));
            e.list("ports", ports.collect());
        }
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
    let statuses = endpoint.refused_statuses.iter().copied();
    let statuses = statuses.map(|status| YamlTree::Number(status.into()));
    e.list("refused_statuses", statuses.collect());
    e.carried(&endpoint.policy);
    YamlTree::Map(e.0)
}

fn api(api: &Api) -> YamlTree {
    let mut e = YamlMapping::default();
    e.texts("models", &api.models);
    let when = api.when.iter().map(|(name, values)| {
        let values = values.iter().map(|value| YamlTree::Text(value.clone()));
        (name.clone(), YamlTree::List(values.collect()))
    });
    let when: Vec<_> = when.collect();
    if !when.is_empty() {
        e.put("when", YamlTree::Map(when));
    }
    e.text("base_url", &api.base_url);
    e.texts("base_url_from", &api.base_url_from);
    e.texts("protocols", &api.protocols);
    e.auth(&api.auth);
    e.map("headers", &api.headers);
    e.texts("passthrough_headers", &api.passthrough_headers);
    e.flag("model_in_path", api.model_in_path);
    e.maybe("request_path", api.request_path.as_deref());
    e.text("default_model", &api.default_model);
    YamlTree::Map(e.0)
}

fn token_grant(grant: &TokenGrant) -> YamlTree {
    let mut e = YamlMapping::default();
    e.text("token_endpoint", &grant.token_endpoint);
    e.text("audience", &grant.audience);
    e.text("jwt_svid_audience", &grant.jwt_svid_audience);
    e.text("client_assertion_type", &grant.client_assertion_type);
    e.texts("scopes", &grant.scopes);
    e.number(
        "cache_ttl_seconds",
        u64::try_from(grant.cache_ttl_seconds)
            .ok()
            .filter(|n| *n > 0),
    );
    let overrides = grant.audience_overrides.iter().map(|one| {
        let mut e = YamlMapping::default();
        e.text("host", &one.host);
        e.number("port", (one.port != 0).then_some(u64::from(one.port)));
        e.text("path", &one.path);
        e.text("audience", &one.audience);
        e.texts("scopes", &one.scopes);
        YamlTree::Map(e.0)
    });
    e.list("audience_overrides", overrides.collect());
    YamlTree::Map(e.0)
}
