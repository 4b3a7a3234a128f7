//! The settings with which each user of a connector selects a tenant at the issuer.
//!
//! Some token endpoints differ per customer, such as `https://{subdomain}.example.com/token`. If a
//! connector gives such a placeholder no value, the setting is *open*, and each user supplies it. A
//! user's value can only fill a path segment, or labels below a domain that the profile or the
//! connector names, so the app's secret stays at that domain.
//!
//! To validate a connector before it has users, each required open setting is filled with a dummy
//! value, its *stand-in*.

use std::collections::BTreeMap;

use super::binding::Binding;
use super::refresh::{Plan, RefreshRequest};
use super::template::{self, Piece};
use super::{ConfigKey, Format, Profile, RefreshSpec, TokenUrl};
use crate::credential::RefreshConfig;

type Values = BTreeMap<String, String>;

/// A setting that a connector leaves to its users.
#[derive(Clone, Debug)]
pub struct TenantSetting<'p> {
    /// Its declaration.
    pub key: &'p ConfigKey,
    /// Whether there is no token endpoint without it.
    pub is_required: bool,
    /// A dummy value that is valid in every allowed format, and that no real tenant has.
    stand_in: String,
}

/// The settings that a connector leaves to its users.
#[derive(Clone, Debug, Default)]
pub struct Tenancy<'p>(pub Vec<TenantSetting<'p>>);

impl Tenancy<'_> {
    /// The setting with this name or alias.
    pub fn key(&self, name: &str) -> Option<&ConfigKey> {
        self.0
            .iter()
            .map(|open| open.key)
            .find(|key| key.is_called(name))
    }

    /// `settings` with a stand-in for each required value, so that a connector can be checked
    /// without a user.
    pub fn completed(&self, settings: &Values) -> Values {
        let required = self.0.iter().filter(|open| open.is_required);
        let mut settings = settings.clone();
        settings.extend(required.map(|open| (open.key.name.clone(), open.stand_in.clone())));
        settings
    }

    /// A URL with `{NAME}` in place of the stand-ins.
    pub fn pattern(&self, url: &str) -> String {
        self.0.iter().fold(url.to_owned(), |url, open| {
            url.replace(&open.stand_in, &format!("{{{}}}", open.key.name))
        })
    }

    /// Replaces the stand-ins in the endpoints of `config` by `{NAME}`. Such an endpoint does not
    /// count as fixed, and no request to it is allowed.
    pub fn leave_open(&self, config: &mut RefreshConfig) {
        config.token_url = self.pattern(&config.token_url);
        config.revoke_url = self.pattern(&config.revoke_url);
        config.fixed_urls.retain(|url| self.pattern(url) == *url);
    }
}

impl Profile {
    /// Finds the open settings of a connector with these settings and this public material.
    pub fn tenancy(&self, spec: &RefreshSpec, settings: &Values, material: &Values) -> Tenancy<'_> {
        let is_in_token_url = |key: &ConfigKey, settings: &Values| {
            let selected = spec.selected(self, settings, material);
            match &selected.token_url {
                TokenUrl::Template(url) => url.contains(&format!("{{{}}}", key.name)),
                _ => false,
            }
        };

        // The candidates are the settings without a value whose format cannot select a whole host.
        let open = self.config.iter().enumerate().filter(|(_, key)| {
            matches!(
                key.format,
                Format::Label | Format::Subdomain | Format::Segment | Format::Uuid
            ) && key.value(settings).is_none()
                && spec.material.iter().all(|m| m.name != key.name)
        });
        let open = open.map(|(n, key)| TenantSetting {
            key,
            is_required: is_in_token_url(key, settings),
            stand_in: format!("ffffffff-0000-0000-0000-{n:012}"),
        });
        let mut tenancy = Tenancy(open.collect());

        // Keep those that appear in the token endpoint, and cannot change the domain of any
        // endpoint.
        let completed = tenancy.completed(settings);
        tenancy.0.retain(|open| {
            let mut settings = completed.clone();
            settings.insert(open.key.name.clone(), open.stand_in.clone());
            let request = RefreshRequest {
                material: material.clone(),
                ..RefreshRequest::default()
            };
            is_in_token_url(open.key, &settings) && {
                let config = self.plan(spec, &settings, request).config;
                let hosts = self
                    .bindings(&settings)
                    .into_iter()
                    .map(|binding| binding.host);
                hosts
                    .chain([config.token_url, config.revoke_url])
                    .all(|url| is_bounded(&url, &open.stand_in))
            }
        });
        tenancy
    }

    /// The endpoints whose host depends on a user's tenant, with wildcards in place of the values
    /// that only the user's login will supply.
    pub(crate) fn tenant_bindings(&self, spec: &RefreshSpec, settings: &Values) -> Vec<Binding> {
        let mut bindings = Vec::new();
        for endpoint in &self.endpoints {
            // The connector's own settings are enough for this endpoint.
            if template::fill(&endpoint.host, |name| self.config_value(settings, name)).is_ok() {
                continue;
            }

            // A login can report the whole host, which then has to match one of its patterns.
            let mut reported = spec.login.connection.iter();
            let hosts =
                match reported.find(|value| endpoint.host == format!("{{{}}}", value.setting)) {
                    Some(value) => value.hosts.clone(),
                    None => Vec::from_iter(self.host_pattern(&endpoint.host, settings)),
                };
            for host in hosts.iter().filter(|host| is_bounded(host, "*")) {
                bindings.extend(endpoint.bindings_at(host));
            }
        }
        bindings
    }

    /// The template of a host, with a wildcard for each setting that has no value.
    fn host_pattern(&self, host: &str, settings: &Values) -> Option<String> {
        let mut pattern = String::new();
        for piece in template::pieces(host).ok()? {
            pattern += match piece {
                Piece::Text(text) => text,
                Piece::Placeholder(name, _) => {
                    let key = self.config.iter().find(|key| key.name == name)?;
                    let wildcard = if key.format == Format::Subdomain {
                        "**"
                    } else {
                        "*"
                    };
                    key.value(settings).unwrap_or(wildcard)
                }
            };
        }
        Some(pattern)
    }

    /// Plans a stored configuration again with other settings, to get the endpoints and the login
    /// for those settings.
    pub fn plan_with(&self, spec: &RefreshSpec, config: &RefreshConfig, settings: &Values) -> Plan {
        let mut material = spec.placed_in(&config.token_url);
        material.extend(config.material.clone());
        self.plan(
            spec,
            settings,
            RefreshRequest {
                material,
                ..RefreshRequest::default()
            },
        )
    }
}

/// Whether `value` stays out of the last two labels of the host, so that it cannot select another
/// domain. `url` may be a bare host.
fn is_bounded(url: &str, value: &str) -> bool {
    let rest = url.split_once("://").map_or(url, |(_, rest)| rest);
    let host = rest.split('/').next().unwrap_or(rest).trim_end_matches('.');
    host.rsplit('.').take(2).all(|label| !label.contains(value))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_tenant_cannot_select_the_domain() {
        for url in [
            "https://X.crm.example/t",
            "https://crm.example/X",
            "X.crm.example",
        ] {
            assert!(is_bounded(url, "X"), "{url}");
        }
        for url in [
            "https://X/a.b.c",
            "https://api.X.com/",
            "https://X-crm.example./",
            "crm.X",
        ] {
            assert!(!is_bounded(url, "X"), "{url}");
        }
    }
}
