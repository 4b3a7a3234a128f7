//! Keeps the secret of a customer's own server from the vendor's issuer.
//!
//! Some vendors also sell their service for installation on premises, where it issues its own
//! tokens. If a setting names such a server while the token endpoint stays the vendor's, the secret
//! is probably not the vendor's. The server may also be a proxy that passes on the vendor's tokens,
//! so the operator can confirm the endpoint by giving it. That is needed once for each address. If the
//! address changes without a secret, a note among the stored settings keeps the question for the next one.
//!
//! Microsoft's national clouds have their own issuers too.

use std::collections::BTreeMap;

use evermint_core::command::{Command, UpdateProvider};
use evermint_core::destinations::server_setting;
use evermint_core::id::CredentialKey;
use evermint_core::network::is_loopback;
use evermint_core::profile::{Format, Profile};
use evermint_core::provider::Provider;

use super::Planner;
use super::misnamed::has_material;
use super::normalize::Omitted;
use super::refresh::PlannedRefresh;
use super::remedy::{configure_again, host_of};
use crate::error::{self, Error};

/// A type whose service can run on a customer's own server.
struct SelfHosted {
    id: &'static str,
    /// The domains of the vendor's own servers.
    domains: &'static [&'static str],
    /// How to mint at the customer's server.
    remedy: &'static str,
}

/// The setting that names a new server until its issuer is confirmed. The API does not show it.
const UNCONFIRMED: &str = "unconfirmed_server";

/// The words of an unknown setting that is probably meant as the server's address.
#[rustfmt::skip]
const ADDRESS_WORDS: [&str; 22] = [
    "host", "url", "api", "base", "server", "instance", "site", "enterprise", "endpoint", "atlassian", "jira", "confluence",
    "bitbucket", "github", "gh", "gitlab", "gl", "ibm", "watsonx", "wml", "ai", "azure",
];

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

/// The material that selects the cloud of Microsoft Entra.
const AUTHORITY: &str = "authority_host";
const PUBLIC_AUTHORITY: &str = "login.microsoftonline.com";

impl Planner<'_> {
    /// Checks the issuers of a changed provider, and remembers a server that is still to be confirmed.
    pub(super) fn check_own_issuers(
        &self,
        provider: &mut Provider,
        refreshes: &[PlannedRefresh],
    ) -> Result<(), Error> {
        let unconfirmed = self.unconfirmed_server(provider, refreshes);
        for refresh in refreshes {
            self.check_own_issuer(provider, refresh, unconfirmed.as_deref())?;
        }

        // A note that is settled stays for now. Its removal would turn a new secret into a change of
        // settings, which needs an editor and waits for the mint.
        let note = self.server_to_confirm(provider, refreshes);
        if let Some(host) = note.or_else(|| self.noted_server().cloned()) {
            provider.config.insert(UNCONFIRMED.to_owned(), host);
        }
        Ok(())
    }

    /// The noted server, if its note can be removed after this change.
    pub(super) fn settled_server(
        &self,
        provider: &Provider,
        refreshes: &[PlannedRefresh],
    ) -> Option<String> {
        let is_settled = |_: &&String| self.server_to_confirm(provider, refreshes).is_none();
        self.noted_server().filter(is_settled).cloned()
    }

    fn noted_server(&self) -> Option<&String> {
        self.self_hosted().and(self.stored)?.config.get(UNCONFIRMED)
    }

    /// The server about which the next secret has to ask.
    fn server_to_confirm(
        &self,
        provider: &Provider,
        refreshes: &[PlannedRefresh],
    ) -> Option<String> {
        let host = self.unconfirmed_server(provider, refreshes)?;

        let mut stored = self.credentials().filter_map(|c| c.refresh.as_ref());
        let is_at_vendor = |url: &str| {
            self.self_hosted()
                .zip(host_of(url))
                .is_some_and(|(service, host)| service.is_vendors(&host))
        };
        let stays_at_vendor = match refreshes.first() {
            Some(new) => is_at_vendor(&new.plan.config.token_url),
            None => stored.any(|refresh| is_at_vendor(&refresh.config.token_url)),
        };

        // An export has the token endpoint, although nobody may have confirmed it.
        let may_be_export = self.intent.omitted == Omitted::Removed
            && self.noted_server() == Some(&host)
            && !refreshes.iter().any(has_new_secret);
        (stays_at_vendor && (may_be_export || !self.is_issuer_confirmed())).then_some(host)
    }

    fn self_hosted(&self) -> Option<&'static SelfHosted> {
        let id = self.profile?.id.as_str();
        SELF_HOSTED.iter().find(|service| service.id == id)
    }

    /// In a login, the user sees the issuer before it gets any secret.
    fn is_issuer_confirmed(&self) -> bool {
        let mut requests = self.change.refreshes.iter();
        self.intent.login.is_some()
            || self.change.connector.is_some()
            || requests.any(|given| !given.token_url.is_empty())
    }

    /// The customer's own server that a setting names, if it is new or was never confirmed.
    fn unconfirmed_server(
        &self,
        provider: &Provider,
        refreshes: &[PlannedRefresh],
    ) -> Option<String> {
        let (profile, service) = self.profile.zip(self.self_hosted())?;
        let stored = self.credentials().filter(|c| c.refresh.is_some());
        let minted = Vec::from_iter(stored.map(|credential| &credential.id.key));
        let mut keys = refreshes
            .iter()
            .map(|new| &new.id.key)
            .chain(minted.clone());

        keys.find_map(|key| {
            let before = self.stored.filter(|_| minted.contains(&key));
            let mut known = before.map_or_else(Vec::new, |old| self.named_hosts(profile, old, key));
            known.retain(|host| before.and_then(|old| old.config.get(UNCONFIRMED)) != Some(host));

            // A local address counts as a proxy.
            let mut hosts = self.named_hosts(profile, provider, key).into_iter();
            hosts.find(|host| {
                !service.is_vendors(host) && !is_loopback(host) && !known.contains(host)
            })
        })
    }

    /// Refuses a new secret for the vendor's issuer if the credential is for another server.
    fn check_own_issuer(
        &self,
        provider: &Provider,
        new: &PlannedRefresh,
        unconfirmed: Option<&str>,
    ) -> Result<(), Error> {
        let Some(profile) = self.profile else {
            return Ok(());
        };

        if !has_new_secret(new) || self.is_issuer_confirmed() {
            return Ok(());
        }

        let policy = &self.ports.policy;
        let endpoints = policy.endpoints(&new.plan.config, &new.plan.secrets);
        let mut issuers = endpoints.iter().filter_map(|url| host_of(url));
        if self.is_declared_material(AUTHORITY) && issuers.clone().any(|at| at == PUBLIC_AUTHORITY)
        {
            let hosts = self.named_hosts(profile, provider, &new.id.key);
            return self.check_national_cloud(new, hosts);
        }

        let Some((service, host)) = self.self_hosted().zip(unconfirmed) else {
            return Ok(());
        };
        let Some(issuer) = issuers.find(|host| service.is_vendors(host)) else {
            return Ok(());
        };

        let problem = format!(
            "is at {issuer}, which would get the secret, although the provider's server is {host}. \
             If that server issues its own tokens, {}. If it takes those of {issuer}, {}",
            service.remedy,
            self.confirmation(provider, new, &issuer)
        );
        Err(error::invalid_field("token_url", &problem))
    }

    /// Refuses the default cloud of Entra if one of `hosts` or a scope is in a national one.
    fn check_national_cloud(
        &self,
        new: &PlannedRefresh,
        mut hosts: Vec<String>,
    ) -> Result<(), Error> {
        let material = self.change.refreshes.iter().flat_map(|r| r.material.keys());
        if self.change.given().chain(material).any(|n| n == AUTHORITY) {
            return Ok(());
        }

        let config = &new.plan.config;
        let scopes = config
            .scopes
            .iter()
            .chain(config.material.get("param.scope"));
        hosts.extend(scopes.filter_map(|scope| host_of(scope)));

        // A scope can name any of Microsoft's services, so the domains of all its types count.
        for host in &hosts {
            let profiles = self.ports.catalog.builtin();
            let mut profiles = profiles.filter(|profile| has_material(profile, AUTHORITY));
            if let Some(authority) = profiles.find_map(|profile| profile.issuer_of_cloud(host)) {
                let problem = format!(
                    "is {PUBLIC_AUTHORITY}, which would get the secret, although {host} is in \
                     another cloud; add the setting {AUTHORITY}={authority}"
                );
                return Err(error::invalid_field(AUTHORITY, &problem));
            }
        }
        Ok(())
    }

    /// The hosts that settings name for the credential. An unknown setting counts if its name is like
    /// that of the server's address.
    fn named_hosts(
        &self,
        profile: &Profile,
        provider: &Provider,
        key: &CredentialKey,
    ) -> Vec<String> {
        let is_address = |name: &str| {
            let mut settings = profile.config.iter();
            name == server_setting(key)
                || profile.is_base_url(name)
                || settings.any(|setting| setting.format == Format::Host && setting.is_called(name))
        };
        let is_misnamed = |name: &str| {
            let lower = name.to_ascii_lowercase();
            (lower.ends_with("host") || lower.ends_with("url"))
                && lower
                    .split(['_', '-', '.'])
                    .all(|word| ADDRESS_WORDS.contains(&word))
        };
        let settings = provider.config.iter();
        settings
            .filter(|(name, _)| is_address(name) || is_misnamed(name))
            .filter_map(|(_, address)| host_of(address))
            .collect()
    }

    /// How this kind of request confirms the token endpoint at `issuer`.
    fn confirmation(&self, provider: &Provider, new: &PlannedRefresh, issuer: &str) -> String {
        let url = match new.plan.config.token_url.as_str() {
            "" => format!("https://{issuer}"),
            url => url.to_owned(),
        };
        if self.intent.omitted == Omitted::Removed {
            format!("set refresh.token_url to {url} in the file")
        } else if self.intent.is_patch() {
            let given = new.plan.secrets.keys().filter(|s| !new.kept.contains(*s));
            let command = configure_again(provider, &new.id.key, &new.plan.config, given);
            let command = command.with("--token-url", url);
            let command = command.in_workspace(&provider.workspace);
            format!("give the secret with {command}")
        } else {
            format!("add --token-url {url}")
        }
    }
}

fn has_new_secret(new: &PlannedRefresh) -> bool {
    new.plan.secrets.iter().any(|(name, secret)| {
        let stored = new.stored.get(name);
        stored.is_none_or(|stored| stored.expose() != secret.expose())
    })
}

/// Those of a provider's stored settings that it has got from its operators.
pub(crate) fn given_settings(stored: &BTreeMap<String, String>) -> BTreeMap<String, String> {
    let mut settings = stored.clone();
    settings.remove(UNCONFIRMED);
    settings
}

/// The command that removes the note about `host`, if the provider still has it.
pub(crate) fn removal_of_note(provider: &Provider, host: &str) -> Option<Command> {
    let update = UpdateProvider {
        id: provider.id,
        expected_version: Some(provider.version),
        config: BTreeMap::from([(UNCONFIRMED.to_owned(), None)]),
        credentials: BTreeMap::new(),
        expires_at: BTreeMap::new(),
    };
    (provider.config.get(UNCONFIRMED)? == host).then_some(Command::UpdateProvider(update))
}

impl SelfHosted {
    fn is_vendors(&self, host: &str) -> bool {
        let mut domains = self.domains.iter();
        domains.any(|domain| host == *domain || host.ends_with(&format!(".{domain}")))
    }
}
