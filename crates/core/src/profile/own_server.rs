//! Narrows a profile's endpoints for a credential that is valid only at the server that the user
//! has named.
//!
//! Most profiles need nothing here, because a setting fills their host, as in `{SHOP}.example.com`.
//! The services in this file have default hosts or wildcards for providers that name no server.
//! A narrowing never adds a host, and leaves those outside of the vendor's domains alone.

use std::collections::BTreeMap;

use super::Profile;
use super::binding::Binding;
use crate::credential::RefreshConfig;
use crate::id::CredentialKey;
use crate::network::is_loopback;
use crate::strategy::Strategy;

const GITHUB_DOMAINS: [&str; 2] = ["github.com", "githubusercontent.com"];
const AZURE_DOMAINS: [&str; 3] = ["azure.com", "azure.us", "azure.cn"];

/// The domains of the APIs in each of Microsoft's clouds.
const MICROSOFT_GLOBAL: &[&str] = &["azure.com", "microsoft.com"];
const MICROSOFT_US: &[&str] = &["azure.us", "microsoft.us", "usgovcloudapi.net"];
const MICROSOFT_CHINA: &[&str] = &["azure.cn", "chinacloudapi.cn"];

const DYNAMICS_DOMAINS: [&str; 4] = [
    "dynamics.com",
    "dynamics.cn",
    "microsoftdynamics.us",
    "appsplatform.us",
];

/// The places in which a user can name the server of one credential.
pub(crate) struct OwnServer<'a> {
    pub(crate) profile: &'a Profile,
    pub(crate) settings: &'a BTreeMap<String, String>,
    pub(crate) key: &'a CredentialKey,
    pub(crate) refresh: Option<&'a RefreshConfig>,
    /// The provider's base URL, and the addresses of the routes that send the credential.
    pub(crate) model_apis: &'a [Binding],
}

impl OwnServer<'_> {
    /// Leaves only those of `endpoints` at which the credential can be valid.
    pub(crate) fn narrow(&self, endpoints: &mut Vec<Binding>) {
        match self.profile.id.as_str() {
            "github-app" | "github-user" if self.is_of_enterprise_server() => {
                endpoints.retain(|endpoint| !is_in(&endpoint.host, &GITHUB_DOMAINS));
            }
            // A key belongs to one resource, whereas a token of Entra works at all of them.
            "azure-openai" if self.key.as_str() == "AZURE_OPENAI_API_KEY" => {
                self.azure_resource(endpoints)
            }
            "azure-openai" | "azure-management" | "microsoft-graph" => {
                self.national_cloud(endpoints)
            }
            "dynamics-365" => self.dynamics_environment(endpoints),
            "pipedrive" => self.pipedrive_company(endpoints),
            "pingone" => self.region(endpoints, "PINGONE_AUTH_HOST", "api.pingone."),
            "zoho" => self.region(endpoints, "ZOHO_ACCOUNTS_HOST", "*.zohoapis."),
            _ => {}
        }
    }

    fn is_of_enterprise_server(&self) -> bool {
        // A token that github.com has issued is valid there, whatever the setting says.
        if let Some(issuer) = self.issuer() {
            if is_in(&issuer.host, &GITHUB_DOMAINS) {
                return false;
            }

            // Any other address may be a proxy for github.com.
            let has_enterprise_api =
                issuer.path.starts_with("/api/v3/") && !is_loopback(&issuer.host);
            if has_enterprise_api || is_in(&issuer.host, &["ghe.com"]) {
                return true;
            }
        } else if self
            .refresh
            .is_some_and(|refresh| refresh.strategy == Strategy::GitHubAppInstallation)
        {
            // Without a URL, this strategy asks github.com.
            return false;
        }

        self.setting("GITHUB_HOST")
            .is_some_and(|host| !is_in(&host, &GITHUB_DOMAINS))
    }

    /// A resource has the same name in each of Azure's domains for models.
    fn azure_resource(&self, endpoints: &mut Vec<Binding>) {
        let is_at_azure = |api: &&Binding| {
            is_in(&api.host, &AZURE_DOMAINS)
                && endpoints.iter().any(|endpoint| endpoint.has_host_of(api))
        };
        let mut resources = Vec::new();
        for api in self.model_apis.iter().filter(is_at_azure) {
            if let Some((name, _)) = api.host.split_once('.') {
                let cloud = AZURE_DOMAINS
                    .into_iter()
                    .find(|cloud| is_in(&api.host, &[cloud]));
                resources.push((name.to_owned(), cloud));
            }
        }

        // A name without a URL does not tell the cloud.
        if let Some(name) = self.setting("AZURE_OPENAI_RESOURCE")
            && resources.iter().all(|(known, _)| *known != name)
        {
            resources.push((name, None));
        }

        let mut hosts = Vec::new();
        for (name, cloud) in resources {
            let domains = endpoints
                .iter()
                .filter_map(|endpoint| endpoint.host.strip_prefix("*."));
            let domains =
                domains.filter(|domain| cloud.is_none_or(|cloud| is_in(domain, &[cloud])));
            hosts.extend(domains.map(|domain| format!("{name}.{domain}")));
        }
        if !hosts.is_empty() {
            replace_wildcards(endpoints, &AZURE_DOMAINS, &hosts);
        }
    }

    fn national_cloud(&self, endpoints: &mut Vec<Binding>) {
        let other_clouds = match self.issuer().as_ref().map(|issuer| issuer.host.as_str()) {
            Some("login.microsoftonline.us") => [MICROSOFT_GLOBAL, MICROSOFT_CHINA].concat(),
            Some("login.partner.microsoftonline.cn" | "login.chinacloudapi.cn") => {
                [MICROSOFT_GLOBAL, MICROSOFT_US].concat()
            }
            _ => return,
        };
        endpoints.retain(|endpoint| !is_in(&endpoint.host, &other_clouds));
    }

    /// The scope is the URL of an environment, which has the hosts `NAME.crm…` and `NAME.api.crm…`.
    fn dynamics_environment(&self, endpoints: &mut Vec<Binding>) {
        let scope = self
            .refresh
            .and_then(|refresh| refresh.material.get("param.scope"));
        let Some(audience) = scope.and_then(|scope| Binding::below(scope)) else {
            return;
        };
        let Some((name, domain)) = audience.host.split_once('.') else {
            return;
        };

        let domain = domain.strip_prefix("api.").unwrap_or(domain);
        let is_discovery_service = matches!(name, "disco" | "globaldisco");
        if domain.starts_with("crm") && !is_discovery_service {
            let hosts = [format!("{name}.{domain}"), format!("{name}.api.{domain}")];
            replace_wildcards(endpoints, &DYNAMICS_DOMAINS, &hosts);
        }
    }

    fn pipedrive_company(&self, endpoints: &mut Vec<Binding>) {
        let url = self.setting("PIPEDRIVE_API_DOMAIN");
        if let Some(company) = url.and_then(|url| Binding::below(&url)) {
            // Older OAuth apps call the second host, which serves every company.
            let hosts = [company.host, "api-proxy.pipedrive.com".to_owned()];
            replace_wildcards(endpoints, &["pipedrive.com"], &hosts);
        }
    }

    /// Of the APIs whose hosts begin with `prefix`, keeps the one with the same top-level domain as
    /// the issuer in `setting`, such as `com.au` in `auth.example.com.au`.
    fn region(&self, endpoints: &mut Vec<Binding>, setting: &str, prefix: &str) {
        let Some(issuer) = self.setting(setting) else {
            return;
        };
        let own = issuer.splitn(3, '.').nth(2);
        endpoints.retain(|endpoint| {
            let region = endpoint.host.strip_prefix(prefix);
            region.is_none() || region == own
        });
    }

    /// The value of a setting in lower case, unless it only has its default.
    fn setting(&self, name: &str) -> Option<String> {
        if !self.profile.is_given(self.settings, name) {
            return None;
        }
        let (value, _) = self.profile.config_value(self.settings, name)?;
        Some(value.trim().trim_end_matches('.').to_ascii_lowercase())
    }

    fn issuer(&self) -> Option<Binding> {
        Binding::below(&self.refresh?.token_url)
    }
}

/// Replaces each wildcard in one of `domains` with those of `hosts` that it matches.
fn replace_wildcards(endpoints: &mut Vec<Binding>, domains: &[&str], hosts: &[String]) {
    for endpoint in std::mem::take(endpoints) {
        if endpoint.host.contains('*') && is_in(&endpoint.host, domains) {
            let named = hosts.iter().map(|host| Binding {
                host: host.clone(),
                ..endpoint.clone()
            });
            endpoints.extend(named.filter(|named| endpoint.has_host_of(named)));
        } else {
            endpoints.push(endpoint);
        }
    }

    endpoints.sort();
    endpoints.dedup();
}

/// Whether `host` is one of `domains`, or below one.
fn is_in(host: &str, domains: &[&str]) -> bool {
    let mut prefixes = domains
        .iter()
        .filter_map(|domain| host.strip_suffix(domain));
    prefixes.any(|prefix| prefix.is_empty() || prefix.ends_with('.'))
}
