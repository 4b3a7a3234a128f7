//! Checks a profile for mistakes that its types cannot rule out: unknown names, invalid defaults,
//! and URL templates that could lead to any host.
//!
//! Whoever creates a provider fills in *settings* (the profile's `config` keys) and material. URLs
//! and hosts can contain these values as `{NAME}` placeholders. Secrets are sent to the resulting
//! URL, so a free-form value must not be able to choose its domain.

mod login;
mod servers;

use std::collections::{BTreeMap, BTreeSet};

use evermint_core::environment::is_reserved;
use evermint_core::profile::template::{Piece, pieces};
use evermint_core::profile::{
    Api, Auth, Format, Profile, ProfileCredential, RefreshSpec, TokenUrl, limit,
};
use evermint_core::strategy::Strategy;

use crate::fields::join;
use crate::finding::{Finding, Severity};
use crate::write::{YamlTree, tree};

/// The file types that [`Discovery`](evermint_core::profile::Discovery) supports.
const FILE_KINDS: [&str; 3] = ["gcloud-adc", "google-service-account", "aws-credentials"];

/// The fields with the pages of a login.
const PAGE: &str = "authorization_endpoint";
const DEVICE_PAGE: &str = "device_authorization_endpoint";

/// Returns all problems of a profile in the order of its fields, without line numbers. These are
/// errors, which reject the profile, and warnings, which do not.
pub fn lint(profile: &Profile) -> Vec<Finding> {
    let mut lint = Lint {
        profile,
        findings: Vec::new(),
    };
    lint.texts("", &tree(profile));
    lint.names();
    for (i, credential) in profile.credentials.iter().enumerate() {
        lint.credential(&format!("credentials[{i}]"), credential);
    }
    lint.config();
    lint.endpoints();
    lint.servers();
    lint.findings.extend(crate::access::warnings(profile));
    lint.refusals();
    lint.discovery();
    for (i, api) in profile.inference.iter().enumerate() {
        lint.api(&format!("inference[{i}]"), api);
    }
    lint.findings
}

/// The profile under check, and its problems so far. In the methods, `path` and `field` say where a
/// value is in the profile, such as `credentials[0].refresh`.
struct Lint<'p> {
    profile: &'p Profile,
    findings: Vec<Finding>,
}

/// The values that may fill a `{NAME}` placeholder, with their formats: settings and, within a
/// refresh, public material.
type Sources<'p> = BTreeMap<&'p str, &'p Format>;

impl<'p> Lint<'p> {
    fn error(&mut self, field: impl Into<String>, message: impl ToString) {
        let finding = Finding::new(Severity::Error, field, message.to_string());
        self.findings.push(finding);
    }

    fn warn(&mut self, field: impl Into<String>, message: impl ToString) {
        let finding = Finding::new(Severity::Warning, field, message.to_string());
        self.findings.push(finding);
    }

    /// Checks the size of every text, list and mapping, and that no text has a control character
    /// other than a line feed.
    fn texts(&mut self, path: &str, tree: &YamlTree) {
        match tree {
            YamlTree::Text(text) => {
                let (got, max) = (text.len(), limit::TEXT);
                if got > max {
                    let problem = format!("is {got} bytes long; at most {max} are allowed");
                    self.error(path, problem);
                } else if let Some(found) = text.chars().find(|c| c.is_control() && *c != '\n') {
                    self.error(path, format!("contains {found:?}, which is not allowed"));
                }
            }
            YamlTree::List(items) => {
                self.count(path, items.len());
                for (i, item) in items.iter().enumerate() {
                    self.texts(&format!("{path}[{i}]"), item);
                }
            }
            YamlTree::Map(entries) => {
                self.count(path, entries.len());
                for (key, value) in entries {
                    let shown: String = key.chars().take(64).collect();
                    self.texts(&join(path, &shown), value);
                }
            }
            YamlTree::Json(value) => {
                let got = value.to_string().len();
                if got > limit::PROFILE / 4 {
                    self.error(path, format!("is {got} bytes long, which is too long"));
                }
            }
        }
    }

    fn count(&mut self, path: &str, got: usize) {
        if got > limit::ENTRIES {
            let max = limit::ENTRIES;
            self.error(
                path,
                format!("has {got} entries; at most {max} are allowed"),
            );
        }
    }

    /// Checks that the name of the item at `path` is neither empty nor among the `used` ones, and
    /// adds it to them. `twice` is the message for a duplicate.
    fn name(&mut self, path: &str, name: &'p str, used: &mut BTreeSet<&'p str>, twice: &str) {
        if name.trim().is_empty() {
            self.error(format!("{path}.name"), "is missing");
        } else if !used.insert(name) {
            self.error(format!("{path}.name"), twice);
        }
    }

    /// Checks the profile's ID and aliases, and the names of its credentials and environment
    /// variables. Also warns if it has no credentials or no endpoints.
    fn names(&mut self) {
        let kebab = |id: &str| !id.starts_with('-') && !id.ends_with('-') && !id.contains("--");
        if !kebab(self.profile.id.as_str()) {
            self.error(
                "id",
                "must consist of letters and digits, with single '-' between words",
            );
        }
        let mut seen = BTreeSet::from([&self.profile.id]);
        for (i, alias) in self.profile.aliases.iter().enumerate() {
            if !seen.insert(alias) {
                self.error(format!("aliases[{i}]"), "is already a name of this profile");
            }
        }
        let mut names = BTreeSet::new();
        let mut keys = BTreeSet::new();
        for (i, credential) in self.profile.credentials.iter().enumerate() {
            let path = format!("credentials[{i}]");
            let twice = "is the name of another credential";
            self.name(&path, &credential.name, &mut names, twice);
            if credential.env_vars.is_empty() && credential.token_grant.is_none() {
                self.error(
                    format!("{path}.env_vars"),
                    "is missing; it contains the names of the environment variables in sandboxes",
                );
            }
            for (j, key) in credential.env_vars.iter().enumerate() {
                let path = format!("{path}.env_vars[{j}]");
                if !keys.insert(key) {
                    self.error(&path, "is already a variable of this profile");
                }

                // This message means another kind of placeholder: the stand-in that a sandboxed
                // program gets in place of a token. It contains the variable's name, which must not
                // look like one of its other parts.
                if is_reserved(key.as_str()) {
                    self.error(&path, "has the form of a placeholder; choose another name");
                }
            }
        }
        let plain = self.profile.config.iter().enumerate();
        for (i, key) in plain.flat_map(|(i, c)| c.env_vars.iter().map(move |key| (i, key))) {
            if !keys.insert(key) {
                let path = format!("config[{i}].env_vars");
                self.error(
                    path,
                    format!("contains {key}, which is already a variable of this profile"),
                );
            }
        }
        if self.profile.credentials.is_empty() {
            self.warn(
                "credentials",
                "are missing; a provider of this type has no credentials",
            );
        } else if self.profile.endpoints.is_empty() {
            let nowhere = "are missing; sandboxes cannot use the credentials at any endpoint";
            self.warn("endpoints", nowhere);
        }
    }

    fn credential(&mut self, path: &str, credential: &'p ProfileCredential) {
        self.auth(path, &credential.auth);
        let mut strategies = BTreeSet::new();
        for (i, spec) in credential.refresh.iter().enumerate() {
            let path = refresh_path(path, credential, i);
            if !strategies.insert(spec.strategy) {
                self.error(format!("{path}.strategy"), "occurs twice");
            }
            self.refresh(&path, credential, spec);
        }
    }

    /// Checks the description of where a request carries the token.
    fn auth(&mut self, path: &str, auth: &Auth) {
        let (field, is_good, problem) = match auth {
            Auth::Unspecified | Auth::Basic { .. } => return,
            Auth::Bearer { header } if header.is_empty() => return,
            Auth::Bearer { header: name } | Auth::Header { name, .. } => (
                "header_name",
                is_token(name),
                "must be the name of a header",
            ),
            Auth::Query { param } => ("query_param", !param.is_empty(), "is missing"),
            Auth::Path { template } => (
                "path_template",
                template.matches("{credential}").count() == 1 && template.starts_with('/'),
                "must begin with '/' and contain {credential} once",
            ),
        };
        if !is_good {
            self.error(format!("{path}.{field}"), problem);
        }
    }

    /// Checks one way of getting new tokens for `credential`: its material, URLs, login, additional
    /// outputs and times.
    fn refresh(&mut self, path: &str, credential: &ProfileCredential, spec: &'p RefreshSpec) {
        let mut names = BTreeSet::new();
        for (i, material) in spec.material.iter().enumerate() {
            let path = format!("{path}.material[{i}]");
            let twice = "is already the name of another material";
            self.name(&path, &material.name, &mut names, twice);
            let default = material.default.as_deref();
            if material.secret && default.is_some() {
                self.error(format!("{path}.default"), "is not allowed for a secret");
            }
            self.default(&path, material.required, &material.format, default);
        }

        // URLs may contain settings and public material, but no name that also belongs to secret
        // material.
        let mut sources = self.config_sources();
        let public = spec.material.iter().filter(|m| !m.secret);
        sources.extend(public.map(|m| (m.name.as_str(), &m.format)));
        for secret in spec.material.iter().filter(|m| m.secret) {
            sources.remove(secret.name.as_str());
        }
        if let TokenUrl::Template(url) = &spec.token_url {
            self.url(&format!("{path}.token_url"), url, &sources);
        }
        let page = &spec.authorization_endpoint;
        let device = &spec.device_authorization_endpoint;
        self.optional_url(path, "revoke_url", &spec.revoke_url, &sources);
        self.optional_url(path, PAGE, page, &sources);
        self.optional_url(path, DEVICE_PAGE, device, &sources);
        self.login(&format!("{path}.login"), spec, &sources);
        self.behavior(path, spec, &sources);
        let has_login = !page.is_empty() || !device.is_empty();
        if has_login && spec.strategy != Strategy::OAuth2RefreshToken {
            let problem = "must be oauth2-refresh-token to use endpoints for a login";
            self.error(format!("{path}.strategy"), problem);
        }
        if let Some(problem) = crate::narrow::problem(spec) {
            self.error(format!("{path}.narrow"), problem);
        }
        for (name, days) in [
            ("login_idle_days", spec.login_idle_days),
            ("login_lifetime_days", spec.login_lifetime_days),
        ] {
            if days.is_some() && !spec.strategy.has_long_lived_grant() {
                let problem = format!("does not apply to {}, which needs no login", spec.strategy);
                self.error(format!("{path}.{name}"), problem);
            }
        }
        if let (Some(idle), Some(lifetime)) = (spec.login_idle_days, spec.login_lifetime_days)
            && idle >= lifetime
        {
            let late = "has no effect unless it is less than login_lifetime_days";
            self.warn(format!("{path}.login_idle_days"), late);
        }
        for (output, name) in &spec.outputs {
            let target = match self.profile.credential(name) {
                None => format!("{name:?}, which is not a credential of this profile"),
                Some(_) if *name == credential.name => "the credential itself".to_owned(),
                Some(_) => continue,
            };
            let field = format!("{path}.additional_outputs");
            self.error(field, format!("assigns {output} to {target}"));
        }
        if let (Some(before), Some(max)) = (spec.refresh_before_secs, spec.max_lifetime_secs)
            && before >= max
        {
            let late = "must be less than max_lifetime_seconds";
            self.warn(format!("{path}.refresh_before_seconds"), late);
        }
    }

    /// Checks `material_env_vars`, and the `variants`: other URLs and scopes for providers whose
    /// values match `when`.
    fn behavior(&mut self, path: &str, spec: &RefreshSpec, sources: &Sources<'_>) {
        for name in spec.behavior.material_env_vars.keys() {
            if !spec.material.iter().any(|m| m.name == *name && !m.secret) {
                let problem = format!("contains {name:?}, which is not public material");
                self.error(format!("{path}.material_env_vars"), problem);
            }
        }
        for (i, variant) in spec.behavior.variants.iter().enumerate() {
            let path = format!("{path}.variants[{i}]");
            if variant.when.is_empty() {
                self.error(format!("{path}.when"), "is missing");
            }
            let names = variant.when.keys();
            for name in names.filter(|name| !sources.contains_key(name.as_str())) {
                let problem =
                    format!("contains {name:?}, which is neither a config key nor public material");
                self.error(format!("{path}.when"), problem);
            }
            let device = &variant.device_authorization_endpoint;
            self.optional_url(&path, "token_url", &variant.token_url, sources);
            self.optional_url(&path, "revoke_url", &variant.revoke_url, sources);
            self.optional_url(&path, PAGE, &variant.authorization_endpoint, sources);
            self.optional_url(&path, DEVICE_PAGE, device, sources);
        }
    }

    /// Checks the URL in the field `name`, unless it is empty. Only the pages of a login can have a
    /// query, such as `?access_type=offline`.
    fn optional_url(&mut self, path: &str, name: &str, url: &str, sources: &Sources<'_>) {
        let field = format!("{path}.{name}");
        let is_page = matches!(name, PAGE | DEVICE_PAGE);
        let (url, query) = url.split_once('?').unwrap_or((url, ""));
        if query.contains(['{', '}', '#', ' ']) || !(query.is_empty() || is_page) {
            self.error(&field, "has a query that is not allowed");
        }
        if !url.is_empty() {
            self.url(&field, url, sources);
        }
    }

    /// Checks the default value of a setting or of material.
    fn default(&mut self, path: &str, required: bool, format: &Format, default: Option<&str>) {
        let Some(default) = default else { return };
        if let Err(problem) = format.check(default) {
            self.error(format!("{path}.default"), problem.to_string());
        }
        if required {
            self.warn(format!("{path}.required"), "has no effect with a default");
        }
    }

    /// The profile's settings, as values for placeholders.
    fn config_sources(&self) -> Sources<'p> {
        let config = self.profile.config.iter();
        config.map(|key| (key.name.as_str(), &key.format)).collect()
    }

    fn config(&mut self) {
        let mut names = BTreeSet::new();
        for (i, key) in self.profile.config.iter().enumerate() {
            let path = format!("config[{i}]");
            for name in std::iter::once(&key.name).chain(&key.aliases) {
                let twice = format!("{name:?} is already used");
                self.name(&path, name, &mut names, &twice);
            }
            self.default(&path, key.required, &key.format, key.default.as_deref());
        }
    }

    /// Checks the hosts, ports and paths that may receive the tokens.
    fn endpoints(&mut self) {
        let sources = self.config_sources();
        for (i, endpoint) in self.profile.endpoints.iter().enumerate() {
            let path = format!("endpoints[{i}]");
            let host = self.template(&format!("{path}.host"), &endpoint.host, &sources);
            if host.is_some_and(|host| !is_host_pattern(&host)) {
                let problem = "must be a host name; it may contain '*' within a label and '**' for several labels";
                self.error(format!("{path}.host"), problem);
            }
            if ["*", "**"].contains(&endpoint.host.as_str()) {
                self.warn(format!("{path}.host"), "allows the credentials at any host");
            }
            if endpoint.ports.is_empty() || endpoint.ports.contains(&0) {
                self.error(format!("{path}.port"), "must be 1 to 65535");
            }
            let p = &endpoint.path;
            if !p.is_empty() && !p.starts_with('/') && p != "**" {
                self.error(format!("{path}.path"), "must begin with '/'");
            }
            let is_refusal = |status: &u16| (400..500).contains(status);
            if !endpoint.refused_statuses.iter().all(is_refusal) {
                self.error(format!("{path}.refused_statuses"), "must be 400 to 499");
            }
        }
    }

    /// Checks the rules that recognize a rejected token in responses other than 401.
    fn refusals(&mut self) {
        for (i, rule) in self.profile.refusals.iter().enumerate() {
            let path = format!("refusals[{i}]");
            if !(200..600).contains(&rule.status) {
                self.error(format!("{path}.status"), "must be 200 to 599");
            }
            let (has_header, has_field) = (!rule.header.is_empty(), !rule.field.is_empty());
            if has_header && has_field {
                self.error(path, "must have header or field, not both");
            } else if rule.values.is_empty() && (has_header || has_field) {
                self.error(path, "needs values for its header or field");
            } else if rule.values.is_empty() && matches!(rule.status, 200..=202 | 204..=299) {
                self.error(path, "needs values: this status alone means success");
            }
        }
    }

    /// Checks the list of places on an operator's computer where existing credentials can be found.
    fn discovery(&mut self) {
        let discovery = &self.profile.discovery;
        for (i, name) in discovery.credentials.iter().enumerate() {
            if self.profile.credential(name).is_none() {
                let field = format!("discovery.credentials[{i}]");
                self.error(
                    field,
                    format!("contains {name:?}, which is not a credential of this profile"),
                );
            }
        }
        for (i, file) in discovery.files.iter().enumerate() {
            let path = format!("discovery.files[{i}]");
            if !FILE_KINDS.contains(&file.kind.as_str()) {
                let all = FILE_KINDS.join(", ");
                self.error(format!("{path}.kind"), format!("must be one of {all}"));
            }
            if file.path.is_empty() && file.env_var.is_empty() {
                self.error(path, "needs path or env_var");
            }
        }
    }

    /// Checks the description of a model API (an entry of `inference`).
    fn api(&mut self, path: &str, api: &Api) {
        self.auth(path, &api.auth);
        let sources = self.config_sources();
        for name in api.when.keys() {
            if !sources.contains_key(name.as_str()) {
                let problem = format!("contains {name:?}, which is not a config key");
                self.error(format!("{path}.when"), problem);
            }
        }
        if !api.base_url.is_empty() {
            self.url(&format!("{path}.base_url"), &api.base_url, &sources);
        }
        if *api != Api::default() && api.protocols.is_empty() {
            self.warn(
                format!("{path}.protocols"),
                "are missing; agents cannot select a route by protocol",
            );
        }
        let request_path = api.request_path.as_deref().unwrap_or_default();
        if request_path.contains(['?', '#', ' ']) {
            self.error(format!("{path}.request_path"), "must be a path");
        }
        for name in api.headers.keys().chain(&api.passthrough_headers) {
            if !is_token(name) {
                self.error(
                    format!("{path}.headers"),
                    format!("contains {name:?}, which is not a header name"),
                );
            }
        }
    }

    /// Checks a URL template: it must be a valid https URL, and no free-form placeholder may change
    /// its domain. A placeholder of the format `host` or `one_of` may do so, because the profile
    /// then says that this is its purpose.
    fn url(&mut self, field: &str, template: &str, sources: &Sources<'_>) {
        let Some(sample) = self.template(field, template, sources) else {
            return;
        };
        if let Err(problem) = Format::Url.check(&sample) {
            self.error(field, problem.to_string());
            return;
        }

        // Find the last placeholder in the host (`true`). The domain is fixed if at least two whole
        // labels follow it.
        let pieces = pieces(template).unwrap_or_default();
        let last = pieces.iter().enumerate().rev().find_map(|(i, p)| match p {
            Piece::Placeholder(name, true) => Some((i, *name)),
            _ => None,
        });
        let Some((last, name)) = last else { return };
        let rest = match pieces.get(last + 1) {
            Some(Piece::Text(rest)) => rest.split('/').next().unwrap_or(""),
            _ => "",
        };
        let domain = rest.split_once('.').map_or("", |(_, domain)| domain);
        let is_closed = matches!(sources.get(name), Some(Format::Host | Format::OneOf(_)));
        if !domain.contains('.') && !is_closed {
            let problem = "allows {name} to change the domain; give it format host or one_of";
            self.error(field, problem.replace("name", name));
        }
    }

    /// Returns the template with a sample value for each placeholder, so that its form can be
    /// checked. Reports an invalid template or an unknown placeholder, and returns `None` then.
    fn template(&mut self, field: &str, template: &str, sources: &Sources<'_>) -> Option<String> {
        let pieces = pieces(template).map_err(|e| self.error(field, e)).ok()?;
        let mut sample = String::new();
        for piece in pieces {
            match piece {
                Piece::Text(text) => sample.push_str(text),
                Piece::Placeholder(name, _) if sources.contains_key(name) => sample.push('x'),
                Piece::Placeholder(name, _) => {
                    let unknown = format!(
                        "contains the placeholder {name:?}, which is neither a config key nor public material"
                    );
                    self.error(field, unknown);
                    return None;
                }
            }
        }
        Some(sample)
    }
}

/// The field of one refresh of the credential at `path`. A single refresh is written without a
/// list, so it has no index.
fn refresh_path(path: &str, credential: &ProfileCredential, index: usize) -> String {
    match credential.refresh.len() {
        1 => format!("{path}.refresh"),
        _ => format!("{path}.refresh[{index}]"),
    }
}

/// Every refresh in a profile, with its field.
pub fn refresh_specs(profile: &Profile) -> impl Iterator<Item = (String, &RefreshSpec)> {
    let credentials = profile.credentials.iter().enumerate();
    credentials.flat_map(|(i, credential)| {
        let specs = credential.refresh.iter().enumerate();
        specs.map(move |(j, spec)| {
            let path = refresh_path(&format!("credentials[{i}]"), credential, j);
            (path, spec)
        })
    })
}

/// Whether the text is a token according to
/// [RFC 9110 §5.6.2](https://www.rfc-editor.org/rfc/rfc9110#section-5.6.2).
fn is_token(text: &str) -> bool {
    let plain = |c: char| c.is_ascii_alphanumeric() || "!#$%&'*+-.^_`|~".contains(c);
    !text.is_empty() && text.chars().all(plain)
}

fn is_host_pattern(host: &str) -> bool {
    let plain = |c: char| c.is_ascii_alphanumeric() || "-_*?[]".contains(c);
    let is_label = |label: &str| !label.is_empty() && label.chars().all(plain);
    host.len() <= 253 && host.split('.').all(is_label)
}
