//! Keeps the secret of a customer's own server from the vendor's issuer.
//!
//! Some vendors also sell their service for installation on premises, where it issues its own
//! tokens. If a setting names such a server while the token endpoint stays the vendor's, the secret
//! is probably not the vendor's. The server may also be a proxy that passes on the vendor's tokens,
//! so the operator can confirm the endpoint by giving it.

use evermint_core::destinations::server_setting;
use evermint_core::id::CredentialKey;
use evermint_core::network::is_loopback;
use evermint_core::profile::binding::Binding;
use evermint_core::profile::{Format, Profile};
use evermint_core::provider::Provider;

use super::Planner;
use super::refresh::PlannedRefresh;
use crate::error::{self, Error};

/// A type whose service can run on a customer's own server.
struct SelfHosted {
    id: &'static str,
    /// The domains of the vendor's own servers.
    domains: &'static [&'static str],
    /// How to mint at the customer's server.
    remedy: &'static str,
}

const GENERIC: &str = "use the type generic-oauth2 with its token endpoint";

#[rustfmt::skip]
const SELF_HOSTED: &[SelfHosted] = &[
    SelfHosted { id: "atlassian", domains: &["atlassian.com", "atlassian.net"], remedy: GENERIC },
    SelfHosted { id: "bitbucket", domains: &["bitbucket.org"], remedy: GENERIC },
    SelfHosted { id: "github-app", domains: &["github.com"], remedy: "give its API with --token-url, as in docs/guides/github.md" },
    SelfHosted { id: "github-user", domains: &["github.com"], remedy: "name it with --config GITHUB_HOST=HOST" },
    SelfHosted { id: "gitlab", domains: &["gitlab.com"], remedy: "name it with --config GITLAB_HOST=HOST" },
    SelfHosted { id: "ibm-watsonx", domains: &["ibm.com", "ibmforusgov.com"], remedy: "use the type generic-oauth2, as under \"watsonx on premises\" in docs/guides/clouds.md" },
];

impl Planner<'_> {
    /// Refuses a new secret for the vendor's issuer if the credential is for another server.
    pub(super) fn check_own_issuer(
        &self,
        provider: &Provider,
        new: &PlannedRefresh,
    ) -> Result<(), Error> {
        let Some(profile) = self.profile else {
            return Ok(());
        };
        let Some(service) = SELF_HOSTED.iter().find(|s| s.id == profile.id.as_str()) else {
            return Ok(());
        };

        // In a login, the user sees the issuer before it gets any secret.
        let has_login = self.intent.login.is_some() || self.change.connector.is_some();
        let mut secrets = new.plan.secrets.iter();
        let has_new_secret = secrets.any(|(name, secret)| {
            let stored = new.stored.get(name);
            stored.is_none_or(|stored| stored.expose() != secret.expose())
        });
        let mut requests = self.change.refreshes.iter();
        if has_login || !has_new_secret || requests.any(|given| !given.token_url.is_empty()) {
            return Ok(());
        }

        let key = &new.id.key;
        let Some(host) = service.own_host(profile, provider, key) else {
            return Ok(());
        };
        let policy = &self.ports.policy;
        let endpoints = policy.endpoints(&new.plan.config, &new.plan.secrets);
        let mut issuers = endpoints.iter().filter_map(|url| host_of(url));
        let Some(issuer) = issuers.find(|host| service.is_vendors(host)) else {
            return Ok(());
        };

        // A secret of a provider that has minted with this pair of hosts is merely rotated.
        let credential = self.state.credentials.get(&new.id);
        let old = credential.and_then(|credential| credential.refresh.as_ref());
        let has_minted = old.is_some_and(|old| old.last_mint_at.is_some()) && !new.is_moved;
        let old_host = (self.stored).and_then(|stored| service.own_host(profile, stored, key));
        if has_minted && old_host.as_ref() == Some(&host) {
            return Ok(());
        }

        let url = match new.plan.config.token_url.as_str() {
            "" => format!("https://{issuer}"),
            url => url.to_owned(),
        };
        let problem = format!(
            "is at {issuer}, which would get the secret, although the provider's server is {host}. \
             If that server issues its own tokens, {}. If it takes those of {issuer}, add \
             --token-url {url}",
            service.remedy
        );
        Err(error::invalid_field("token_url", &problem))
    }
}

impl SelfHosted {
    /// A host outside of the vendor's domains that a setting names for the credential. A local
    /// address counts as a proxy.
    fn own_host(
        &self,
        profile: &Profile,
        provider: &Provider,
        key: &CredentialKey,
    ) -> Option<String> {
        let is_address = |name: &str| {
            let mut settings = profile.config.iter();
            name == server_setting(key)
                || profile.is_base_url(name)
                || settings.any(|setting| setting.format == Format::Host && setting.is_called(name))
        };
        let addresses = provider.config.iter().filter(|(name, _)| is_address(name));
        addresses
            .filter_map(|(_, address)| host_of(address))
            .find(|host| !self.is_vendors(host) && !is_loopback(host))
    }

    fn is_vendors(&self, host: &str) -> bool {
        let mut domains = self.domains.iter();
        domains.any(|domain| host == *domain || host.ends_with(&format!(".{domain}")))
    }
}

/// The host of a URL or of a bare host, in lower case.
fn host_of(address: &str) -> Option<String> {
    let address = address.trim();
    let binding = match address {
        "" => None,
        url if url.contains("://") => Binding::below(url),
        host => Binding::below(&format!("https://{host}")),
    };
    Some(binding?.host)
}
