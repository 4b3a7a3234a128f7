//! Keeps a secret from the default issuer of a type that has several, unless the operator names it.
//!
//! Some vendors have an issuer in each of their clouds, or sell their service for installation on
//! premises, where it issues its own tokens. If an address of a provider is outside of the default
//! issuer's domains, its secret may be for another one. The address may also be a proxy, so the
//! operator decides, once for each address. If an address arrives without a secret, a *note* among
//! the stored settings keeps the question for the next one.

use std::collections::BTreeMap;

use evermint_core::command::{Command, UpdateProvider};
use evermint_core::credential::RefreshConfig;
use evermint_core::destinations::server_setting;
use evermint_core::id::CredentialKey;
use evermint_core::profile::binding::Binding;
use evermint_core::profile::{Format, Profile};
use evermint_core::provider::{Provider, Route};
use evermint_core::state::State;
use evermint_core::suggest;
use evermint_core::suggestion::inert;
use evermint_core::upstream::RouteUpstream;

use super::planner::{Planner, all_material, host_of};
use super::stages::PlannedRefresh;
use crate::error::{self, Error};
use crate::operations::destinations::settings_command;

/// A type with several issuers.
struct Issuers {
    id: &'static str,
    /// The domains of the default issuer, and of the APIs that take its tokens.
    domains: &'static [&'static str],
    /// The names of the setting that chooses among the vendor's issuers.
    choice: &'static [&'static str],
    /// How to name another issuer.
    remedy: &'static str,
}

/// The setting that names a new server until its issuer is confirmed. The API does not show it.
const UNCONFIRMED: &str = "unconfirmed_server";

const GENERIC: &str = "use the type generic-oauth2 with its token endpoint";

#[rustfmt::skip]
const TYPES: &[Issuers] = &[
    Issuers { id: "atlassian", domains: &["atlassian.com", "atlassian.net"], choice: &[], remedy: GENERIC },
    Issuers { id: "bitbucket", domains: &["bitbucket.org"], choice: &[], remedy: GENERIC },
    Issuers { id: "github-app", domains: &["github.com"], choice: &[], remedy: "give its API with --token-url, as in docs/guides/github.md" },
    Issuers { id: "github-user", domains: &["github.com"], choice: &[], remedy: "name it with --config GITHUB_HOST=HOST" },
    Issuers { id: "gitlab", domains: &["gitlab.com"], choice: &[], remedy: "name it with --config GITLAB_HOST=HOST" },
    Issuers { id: "ibm-watsonx", domains: &["cloud.ibm.com"], choice: &[], remedy: "give it as WATSONX_URL if it is IBM's, or else follow \"watsonx on premises\" in docs/guides/clouds.md" },
    Issuers { id: "zoho", domains: &["zoho.com", "zohoapis.com"], choice: &["accounts_host", "ZOHO_ACCOUNTS_HOST"], remedy: "add a setting such as accounts_host=accounts.zoho.eu" },
];

/// Microsoft Entra, the issuer of each type that has the material `authority_host`. A domain that
/// is missing here only causes a question.
#[rustfmt::skip]
const ENTRA: Issuers = Issuers {
    id: "",
    domains: &[
        "applicationinsights.io", "azure-api.net", "azure.com", "azure.net", "azurecr.io", "azuresynapse.net", "botframework.com",
        "dynamics.com", "loganalytics.io", "microsoft.com", "microsoftonline.com", "office.com", "office365.com", "onmicrosoft.com",
        "powerapps.com", "powerbi.com", "powerplatform.com", "sharepoint.com", "visualstudio.com", "windows.net",
    ],
    choice: &["authority_host"],
    remedy: "add the setting authority_host=login.microsoftonline.us for GCC High and DoD, or \
             authority_host=login.partner.microsoftonline.cn for China; any other cloud needs the type generic-oauth2",
};

impl Issuers {
    fn for_profile(profile: &Profile) -> Option<&'static Self> {
        if all_material(profile).any(|item| ENTRA.choice.contains(&item.name.as_str())) {
            return Some(&ENTRA);
        }
        TYPES.iter().find(|known| known.id == profile.id.as_str())
    }

    fn is_entra(&self) -> bool {
        self.id == ENTRA.id
    }

    fn is_default(&self, host: &str) -> bool {
        let mut domains = self.domains.iter();
        domains.any(|domain| host == *domain || host.ends_with(&format!(".{domain}")))
    }

    /// Whether a refresh mints at the default issuer.
    fn is_used_by(&self, refresh: &RefreshConfig) -> bool {
        !refresh.is_key_command()
            && host_of(&refresh.token_url).is_none_or(|host| self.is_default(&host))
    }

    /// Whether an address leaves the issuer open. Nobody runs Entra, so a gateway has none of its own.
    fn is_open_at(&self, profile: &Profile, host: &str) -> bool {
        let is_cloud = || {
            let address = Binding::below(&format!("https://{host}"));
            let endpoints = profile.bindings(&BTreeMap::new());
            address.is_some_and(|at| endpoints.iter().any(|known| known.has_host_of(&at)))
                || matches!(host.rsplit('.').next(), Some("us" | "cn"))
        };
        !self.is_default(host) && (!self.is_entra() || is_cloud())
    }

    /// The hosts in the scopes of a refresh that leave the issuer open.
    fn open_scopes(&self, refresh: &RefreshConfig) -> Vec<String> {
        let scopes = (refresh.scopes.iter()).chain(refresh.material.get("param.scope"));
        let urls = scopes.filter(|scope| self.is_entra() && scope.starts_with("https://"));
        let hosts = urls.filter_map(|scope| host_of(scope));
        hosts.filter(|host| !self.is_default(host)).collect()
    }
}

impl Planner<'_> {
    /// Checks the issuers of a changed provider, and remembers a server that is still to be confirmed.
    pub(super) fn check_own_issuers(
        &self,
        provider: &mut Provider,
        refreshes: &[PlannedRefresh],
    ) -> Result<(), Error> {
        let Some(issuers) = self.profile.and_then(Issuers::for_profile) else {
            return Ok(());
        };
        for new in refreshes {
            self.check_own_issuer(issuers, provider, new)?;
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
        self.stored?.config.get(UNCONFIRMED)
    }

    /// The server about which the next secret has to ask.
    fn server_to_confirm(
        &self,
        provider: &Provider,
        refreshes: &[PlannedRefresh],
    ) -> Option<String> {
        let issuers = Issuers::for_profile(self.profile?)?;
        let stored = self.credentials().filter_map(|credential| {
            let is_planned = refreshes.iter().any(|new| new.id == credential.id);
            let refresh = credential.refresh.as_ref().filter(|_| !is_planned)?;
            Some((&credential.id.key, &*refresh.config))
        });
        let planned = refreshes.iter().map(|new| (&new.id.key, &new.plan.config));
        let host = (planned.chain(stored))
            .filter(|(_, refresh)| issuers.is_used_by(refresh))
            .find_map(|(key, _)| self.unconfirmed_server(issuers, provider, key))?;

        // An export has the token endpoint, although nobody may have confirmed it.
        let may_be_export = self.is_declaration()
            && self.noted_server() == Some(&host)
            && !refreshes.iter().any(has_new_secret);
        (may_be_export || !self.is_issuer_named(issuers)).then_some(host)
    }

    /// In a login, the user sees the issuer before it gets any secret.
    fn is_issuer_named(&self, issuers: &Issuers) -> bool {
        let requests = &self.change.refreshes;
        let material = requests.iter().flat_map(|given| given.material.keys());
        self.is_login()
            || self.change.connector.is_some()
            || requests.iter().any(|given| !given.token_url.is_empty())
            || (self.change.given().chain(material))
                .any(|name| issuers.choice.contains(&name.as_str()))
    }

    /// An address of the credential `key` that leaves its issuer open, and is new or has a note.
    fn unconfirmed_server(
        &self,
        issuers: &Issuers,
        provider: &Provider,
        key: &CredentialKey,
    ) -> Option<String> {
        let profile = self.profile?;
        let sends_key = |route: &&Route| route.token(provider) == Some(key);
        let routes = Vec::from_iter(self.state.routes_of(provider).filter(sends_key));

        let mut known = Vec::new();
        let is_minted = (self.credentials()).any(|c| c.id.key == *key && c.refresh.is_some());
        if let Some(old) = self.stored.filter(|_| is_minted) {
            known = hosts(
                profile,
                old,
                key,
                routes.iter().map(|route| &route.upstream),
            );
            known.retain(|host| self.noted_server() != Some(host));
        }

        let declared = &self.change.routes;
        let kept = (routes.iter()).filter(|old| declared.iter().all(|new| new.name != old.name));
        let new = (declared.iter()).filter(|new| new.credential.iter().all(|named| named == key));
        let upstreams = (kept.map(|route| &route.upstream)).chain(new.map(|route| &route.upstream));
        (hosts(profile, provider, key, upstreams).into_iter())
            .find(|host| issuers.is_open_at(profile, host) && !known.contains(host))
    }

    /// Refuses a new secret for the default issuer if an address leaves the issuer open.
    fn check_own_issuer(
        &self,
        issuers: &Issuers,
        provider: &Provider,
        new: &PlannedRefresh,
    ) -> Result<(), Error> {
        if !has_new_secret(new) || self.is_issuer_named(issuers) {
            return Ok(());
        }
        let config = &new.plan.config;
        let endpoints = self.ports.policy.endpoints(config, &new.plan.secrets);
        let mut receivers = endpoints.iter().filter_map(|url| host_of(url));
        let Some(issuer) = receivers.find(|host| issuers.is_default(host)) else {
            return Ok(());
        };

        let old = self.stored_refresh(&new.id);
        let known = old.map_or_else(Vec::new, |(_, old)| issuers.open_scopes(&old.config));
        let mut in_scopes = issuers.open_scopes(config).into_iter();
        let unconfirmed = self.unconfirmed_server(issuers, provider, &new.id.key);
        let Some(host) = unconfirmed.or(in_scopes.find(|host| !known.contains(host))) else {
            return Ok(());
        };

        let confirmation = match issuers.choice.first() {
            Some(setting) => format!("add the setting {setting}={issuer}"),
            None => self.confirmation(provider, new, &issuer),
        };
        let problem = format!(
            "is at {issuer}, which would get the secret, although the provider's server is {host}. \
             If that server takes the tokens of {issuer}, {confirmation}. If it has another issuer, {}",
            issuers.remedy
        );
        Err(error::invalid_field("token_url", &problem))
    }

    /// How this kind of request confirms the token endpoint at `issuer`.
    fn confirmation(&self, provider: &Provider, new: &PlannedRefresh, issuer: &str) -> String {
        let url = match new.plan.config.token_url.as_str() {
            "" => format!("https://{issuer}"),
            url => inert(url).into_owned(),
        };
        if self.is_declaration() {
            return format!("set refresh.token_url to {url} in the file");
        }
        if !self.is_patch() {
            return format!("add --token-url {url}");
        }

        let mut command = suggest!(
            "provider refresh configure {} --credential-key {} --token-url {}",
            provider.name,
            new.id.key,
            url
        );
        for name in new
            .plan
            .secrets
            .keys()
            .filter(|name| !new.kept.contains(*name))
        {
            command = command.with("--secret-material", format!("{name}=@FILE"));
        }
        let command = command.in_workspace(&provider.workspace);
        format!("give the secret with {command}")
    }
}

/// The hosts that the provider's settings and the `routes` name for a credential.
fn hosts<'r>(
    profile: &Profile,
    provider: &Provider,
    key: &CredentialKey,
    routes: impl Iterator<Item = &'r RouteUpstream>,
) -> Vec<String> {
    let is_address = |name: &str| {
        let mut settings = profile.config.iter().filter(|own| own.is_called(name));
        name == server_setting(key)
            || settings.any(|setting| matches!(setting.format, Format::Host | Format::Url))
    };
    let settings = provider.config.iter().filter(|(name, _)| is_address(name));
    let urls = routes
        .flat_map(|route| &route.url)
        .map(|url| url.origin.clone());
    let addresses = settings.map(|(_, address)| address.clone()).chain(urls);
    addresses.filter_map(|address| host_of(&address)).collect()
}

/// The command that stores a note with a `route` that is set without its provider, if it leads a token to a new
/// address that leaves its issuer open.
pub(crate) fn note_for_route(
    state: &State,
    profile: &Profile,
    provider: &Provider,
    route: &Route,
) -> Option<Command> {
    let issuers = Issuers::for_profile(profile)?;
    let key = route.token(provider)?;
    let credential = state.credentials_of(provider).find(|c| c.id.key == *key)?;
    let host = host_of(&route.upstream.url.as_ref()?.origin)?;

    let routes = state.routes_of(provider).map(|route| &route.upstream);
    let is_open = provider.is_plain()
        && issuers.is_used_by(&credential.refresh.as_ref()?.config)
        && issuers.is_open_at(profile, &host)
        && !hosts(profile, provider, key, routes).contains(&host);
    is_open.then(|| settings_command(provider, [(UNCONFIRMED.to_owned(), Some(host))].into()))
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
