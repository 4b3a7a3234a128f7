//! Evaluates the `servers` of a profile, which say at which of its endpoints a credential is valid.
//!
//! Most profiles have none, because a setting fills their host, as in `{SHOP}.example.com`. The
//! rules are for profiles with default hosts or wildcards. A rule never adds an endpoint.
//!
//! For example, the endpoint `*.models.example` stands for the resources of all customers, but an
//! API key belongs to one of them. This rule *captures* that resource's name from the operator's URL:
//!
//! ```yaml
//! when: { url: ["{name}.models.example"] }
//! replaces: [models.example]
//! hosts: ["{name}.models.example"]
//! ```
//!
//! With the URL `https://acme.models.example`, the key is then valid at `acme.models.example`, and at
//! the profile's endpoints in other domains. `docs/reference/profiles.md` describes the syntax.

use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};

use super::binding::Binding;
use super::{Format, Profile, template};
use crate::credential::RefreshConfig;
use crate::wildcard;

/// What a condition can test besides settings and public material.
pub const FACTS: [&str; 4] = ["url", "token_url", "scope", "strategy"];

/// Limits the endpoints of the credentials that meet its conditions.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct ServerRule {
    /// Whether it applies only to API keys, and not to tokens from an issuer.
    pub keys_only: bool,
    /// Each of these values must match one of its patterns. A pattern is a host with an optional
    /// path, in which `{NAME}` captures the rest of a label. The empty one matches a missing value.
    pub when: BTreeMap<String, Vec<String>>,
    /// The domains whose endpoints do not get the credential. If `hosts` is set, only the endpoints
    /// with a wildcard are affected.
    pub replaces: Vec<String>,
    /// The hosts that take the place of those wildcards, as templates with the captured labels.
    pub hosts: Vec<String>,
    /// If the profile's base URL is in one of the replaced domains, routes use this domain instead,
    /// such as that of a national cloud.
    pub route_domain: String,
}

/// The facts about one credential that the conditions of a rule can test.
#[derive(Clone, Copy)]
pub(crate) struct ServerFacts<'a> {
    pub(crate) profile: &'a Profile,
    pub(crate) settings: &'a BTreeMap<String, String>,
    pub(crate) is_api_key: bool,
    pub(crate) refresh: Option<&'a RefreshConfig>,
    /// An address among the profile's endpoints that the operator has named for the credential.
    pub(crate) url: Option<&'a Binding>,
}

/// The rule that applies to a credential, with its hosts filled in.
pub(crate) struct Server<'r> {
    rule: &'r ServerRule,
    /// The rule's `hosts` with the captured labels, and the host of the operator's URL.
    known_hosts: Vec<String>,
}

/// The text that each `{NAME}` in a rule's patterns has matched, by name.
type Captures<'r> = BTreeMap<&'r str, String>;

impl ServerFacts<'_> {
    /// Finds the first rule whose conditions hold.
    pub(crate) fn select<'r>(&self, rules: &'r [ServerRule]) -> Option<Server<'r>> {
        rules.iter().find_map(|rule| self.evaluate(rule))
    }

    /// Applies one rule. `None` if one of its conditions does not hold.
    fn evaluate<'r>(&self, rule: &'r ServerRule) -> Option<Server<'r>> {
        if rule.keys_only && !self.is_api_key {
            return None;
        }

        // Each condition needs a pattern that matches.
        let mut captures = Captures::new();
        for (name, patterns) in &rule.when {
            let value = self.value(name);
            captures.extend(
                patterns
                    .iter()
                    .find_map(|pattern| capture(pattern, value.as_ref()))?,
            );
        }

        let mut hosts = rule.hosts.clone();
        for host in &mut hosts {
            for (name, label) in &captures {
                *host = host.replace(&format!("{{{name}}}"), label);
            }
        }

        // This drops the hosts that still have a placeholder, because no pattern has captured it.
        hosts.retain(|host| template::is_host(host));
        if let Some(url) = self.url {
            hosts.push(url.host.clone());
        }
        Some(Server {
            rule,
            known_hosts: hosts,
        })
    }

    /// The value that the condition `name` tests; `None` if it is missing. Patterns have the form
    /// of a host with a path, so every value is parsed as one, even the name of a strategy.
    fn value(&self, name: &str) -> Option<Binding> {
        let text = match name {
            "url" => return self.url.cloned(),
            "token_url" => self.refresh?.token_url.as_str(),
            "scope" => self.refresh?.scopes.first()?.as_str(),
            "strategy" => self.refresh?.strategy.as_str(),
            _ => match self.profile.config_value(self.settings, name) {
                Some((value, _)) => value,
                None => self.refresh?.material.get(name)?.as_str(),
            },
        };
        match text.trim() {
            "" => None,
            url if url.contains("://") => Binding::below(url),
            host => Binding::below(&format!("https://{host}")),
        }
    }
}

impl Server<'_> {
    /// Whether the credential belongs to hosts of its own, and not to all of a vendor's cloud.
    pub(crate) fn has_own_hosts(&self) -> bool {
        !self.rule.hosts.is_empty()
    }

    /// The part of `endpoints` at which the credential is valid.
    pub(crate) fn narrow(&self, endpoints: &[Binding]) -> Vec<Binding> {
        let is_chosen_by_url = self.rule.when.contains_key("url");

        let mut valid = Vec::new();
        for endpoint in endpoints {
            let is_in_replaced_domain = self.rule.replaced_domain(&endpoint.host).is_some();
            if !is_in_replaced_domain {
                valid.push(endpoint.clone());
            } else if self.has_own_hosts() {
                valid.extend(self.without_wildcard(endpoint));
            } else if is_chosen_by_url && self.known_hosts.contains(&endpoint.host) {
                // A rule without `hosts` removes the whole domain, except for the host in the
                // operator's URL, such as `eu.openrouter.ai`.
                valid.push(endpoint.clone());
            }
        }
        valid
    }

    /// Replaces an endpoint that has a wildcard with those of the rule's hosts that it matches.
    fn without_wildcard(&self, endpoint: &Binding) -> Vec<Binding> {
        if !endpoint.host.contains('*') {
            return vec![endpoint.clone()];
        }
        let named = self.known_hosts.iter().map(|host| Binding {
            host: host.clone(),
            ..endpoint.clone()
        });
        named.filter(|named| endpoint.has_host_of(named)).collect()
    }

    /// Moves a base URL of the profile to the credential's domain. `None` if it stays.
    pub(crate) fn move_url(&self, url: &str) -> Option<String> {
        self.rule.move_url(url)
    }
}

impl Profile {
    /// The [`bindings`](Self::bindings) that do not depend on a host that the operator has entered.
    /// They are the vendor's, whichever server the operator's settings name.
    pub(crate) fn fixed_bindings(&self, config: &BTreeMap<String, String>) -> Vec<Binding> {
        let entered = self
            .config
            .iter()
            .filter(|key| key.format == Format::Host && self.is_given(config, &key.name));
        let entered = Vec::from_iter(entered.map(|key| format!("{{{}}}", key.name)));

        let templates = self.endpoints.iter().map(|endpoint| endpoint.host.as_str());
        let dependent = templates.filter(|host| entered.iter().any(|name| host.contains(name)));
        self.bindings_without(config, &Vec::from_iter(dependent))
    }
}

impl ServerRule {
    /// `url` in the rule's `route_domain`. `None` if the rule does not move it.
    pub(super) fn move_url(&self, url: &str) -> Option<String> {
        if self.route_domain.is_empty() {
            return None;
        }
        let (scheme, rest) = url.split_once("://")?;
        let (host, rest) = rest.split_at(rest.find([':', '/']).unwrap_or(rest.len()));
        let labels = host.strip_suffix(self.replaced_domain(host)?)?;
        Some(format!("{scheme}://{labels}{}{rest}", self.route_domain))
    }

    /// The entry of `replaces` that is `host`, or a domain above it.
    fn replaced_domain(&self, host: &str) -> Option<&str> {
        self.replaces.iter().map(String::as_str).find(|domain| {
            host.strip_suffix(domain)
                .is_some_and(|labels| labels.is_empty() || labels.ends_with('.'))
        })
    }
}

/// Compares a value with a pattern. Returns the captured labels if they match.
fn capture<'r>(pattern: &'r str, value: Option<&Binding>) -> Option<Captures<'r>> {
    let Some(value) = value else {
        return pattern.is_empty().then(Captures::new);
    };
    let (host, path) = pattern.split_at(pattern.find('/').unwrap_or(pattern.len()));
    if !path.is_empty() && !value.path.starts_with(&format!("{path}/")) {
        return None;
    }
    capture_labels(
        &Vec::from_iter(host.split('.')),
        &Vec::from_iter(value.host.split('.')),
    )
}

/// Like [`capture`], for the labels of a pattern and of a host.
fn capture_labels<'r>(pattern: &[&'r str], host: &[&str]) -> Option<Captures<'r>> {
    match (pattern, host) {
        ([], []) => Some(Captures::new()),
        (["**", rest @ ..], _) => {
            // A pattern has at most one `**`, so the other labels leave only one way to match.
            // It stands for at least one label.
            let skipped = host.len().checked_sub(rest.len()).filter(|n| *n > 0)?;
            capture_labels(rest, &host[skipped..])
        }
        ([wanted, rest @ ..], [label, tail @ ..]) => {
            let mut captures = capture_labels(rest, tail)?;

            // A label such as `crm{region}` captures what follows its prefix. Any other is a glob.
            let Some((prefix, name)) = wanted
                .strip_suffix('}')
                .and_then(|text| text.split_once('{'))
            else {
                return wildcard::any_text(wanted, label).then_some(captures);
            };
            captures.insert(name, label.strip_prefix(prefix)?.to_owned());
            template::is_label(label).then_some(captures)
        }
        _ => None,
    }
}
