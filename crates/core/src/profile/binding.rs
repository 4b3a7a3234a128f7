//! Applies a profile to the environment of a sandbox: the endpoints that accept each credential,
//! and the variables that are not secret.
//!
//! A *binding* is one of a profile's endpoints, with the provider's settings filled into its host.
//! The Evermint agent inserts a credential only into requests that match one of its bindings.

use std::collections::BTreeMap;
use std::fmt;

use super::{Auth, Endpoint, Format, Profile, template};
use crate::id::CredentialKey;
use crate::wildcard;

/// An endpoint that accepts a credential.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct Binding {
    /// A host in lower case, or a pattern: `*` within a label, `**` for one or more labels.
    pub host: String,
    /// The TCP port.
    pub port: u16,
    /// A pattern for the path; empty for any path.
    pub path: String,
    /// Whether the agent replaces the credential's placeholder in request bodies, too.
    pub body_rewrite: bool,
    /// HTTP statuses, besides 401, that may mean a refused token.
    pub refused_statuses: Vec<u16>,
}

impl Binding {
    /// The binding for a URL and all paths below it. `None` if secrets may not be sent to the URL.
    pub fn of_url(url: &str) -> Option<Self> {
        Format::Url.check(url).ok()?;
        Self::below(url)
    }

    /// Like `of_url`, for a URL that the caller has already validated.
    pub fn below(url: &str) -> Option<Self> {
        let (scheme, rest) = url.split_once("://")?;
        let rest = rest.split(['?', '#']).next()?;
        let (authority, path) = rest.split_at(rest.find('/').unwrap_or(rest.len()));
        let (host, port) = match authority.rsplit_once(':') {
            Some((host, port)) if !port.contains(']') => (host, port.parse().ok()?),
            _ if scheme == "http" => (authority, 80),
            _ => (authority, 443),
        };

        let path = path.trim_end_matches('/');
        Some(Self {
            host: host
                .trim_matches(['[', ']'])
                .trim_end_matches('.')
                .to_ascii_lowercase(),
            port,
            path: match path {
                "" => String::new(),
                path => format!("{path}/**"),
            },
            body_rewrite: false,
            refused_statuses: Vec::new(),
        })
    }

    /// Whether this binding matches the host and the port of `other`. Paths are ignored.
    pub fn has_host_of(&self, other: &Self) -> bool {
        // If `other` has a pattern too, only an identical pattern counts as a match.
        self.port == other.port
            && (self.host == other.host
                || (wildcard::host_with_stars(&self.host, &other.host)
                    && !other.host.contains('*')))
    }

    /// Whether every request that matches `other` certainly matches this binding too.
    pub fn covers(&self, other: &Self) -> bool {
        // An empty path, `**` and `/**` match all paths.
        let has_path = match self.path.strip_suffix("**") {
            Some("" | "/") => true,
            Some(prefix) => other.path.starts_with(prefix),
            None => self.path.is_empty() || self.path == other.path,
        };
        has_path && self.has_host_of(other)
    }
}

impl fmt::Display for Binding {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Self {
            host, port, path, ..
        } = self;
        if host.contains(':') {
            write!(f, "[{host}]:{port}{path}")
        } else {
            write!(f, "{host}:{port}{path}")
        }
    }
}

impl Endpoint {
    /// One binding per port, with `host` in place of the template.
    pub fn bindings_at(&self, host: &str) -> impl Iterator<Item = Binding> {
        self.ports.iter().map(move |port| Binding {
            host: host.trim_end_matches('.').to_ascii_lowercase(),
            port: *port,
            path: self.path.clone(),
            body_rewrite: self.body_rewrite,
            refused_statuses: self.refused_statuses.clone(),
        })
    }
}

impl Profile {
    /// Where the credential `key` is placed in requests, such as in a header.
    pub fn auth(&self, key: &CredentialKey) -> Auth {
        let credential = self.credential_for(key);
        credential.map(|c| c.auth.clone()).unwrap_or_default()
    }

    /// The value of the setting `name` in `config`, or its default, together with its format.
    /// Templates are filled from this.
    pub fn config_value<'a>(
        &'a self,
        config: &'a BTreeMap<String, String>,
        name: &str,
    ) -> Option<(&'a str, &'a Format)> {
        let key = self.config.iter().find(|key| key.name == name)?;
        Some((key.value(config)?, &key.format))
    }

    /// The endpoints that accept the credentials of a provider with these settings, sorted and
    /// without duplicates. An endpoint with missing or invalid placeholders is left out, which
    /// never allows more than the profile.
    pub fn bindings(&self, config: &BTreeMap<String, String>) -> Vec<Binding> {
        self.bindings_without(config, &[])
    }

    /// The [`bindings`](Self::bindings) that belong to the vendor of a model API. A host that the
    /// operator has entered is not one of them.
    pub(crate) fn vendor_bindings(&self, config: &BTreeMap<String, String>) -> Vec<Binding> {
        if self.inference.is_empty() {
            return Vec::new();
        }

        // Leave out the endpoints whose whole host is a setting, such as `{GITHUB_HOST}`.
        let entered = self.config.iter().filter(|key| key.format == Format::Host);
        let entered = Vec::from_iter(entered.map(|key| format!("{{{}}}", key.name)));
        self.bindings_without(config, &Vec::from_iter(entered.iter().map(String::as_str)))
    }

    /// As [`bindings`](Self::bindings), without the endpoints that have one of these templates as
    /// their host.
    pub(crate) fn bindings_without(
        &self,
        config: &BTreeMap<String, String>,
        hosts: &[&str],
    ) -> Vec<Binding> {
        let mut bindings = Vec::new();
        for endpoint in self
            .endpoints
            .iter()
            .filter(|e| !hosts.contains(&e.host.as_str()))
        {
            let host = template::fill(&endpoint.host, |name| self.config_value(config, name));
            let Ok(host) = host else { continue };
            bindings.extend(endpoint.bindings_at(&host));
        }

        bindings.sort();
        bindings.dedup();
        bindings
    }

    /// The environment variables through which sandboxes receive the provider's non-secret
    /// settings.
    pub fn environment(
        &self,
        config: &BTreeMap<String, String>,
    ) -> BTreeMap<CredentialKey, String> {
        self.config
            .iter()
            .filter_map(|key| Some((key, key.value(config)?)))
            .flat_map(|(key, value)| {
                key.env_vars
                    .iter()
                    .map(move |name| (name.clone(), value.to_owned()))
            })
            .collect()
    }

    /// Whether a variable of [`environment`](Self::environment) has a
    /// [default](super::ConfigKey::is_default).
    pub fn is_default_variable(
        &self,
        config: &BTreeMap<String, String>,
        variable: &CredentialKey,
    ) -> bool {
        self.config
            .iter()
            .any(|key| key.env_vars.contains(variable) && key.is_default(config))
    }
}
