//! Checks and merges what only connectors have.

use evermint_core::connector::Connector;
use evermint_core::destinations::{ALLOW_VENDOR_HOSTS, ProviderDestinations, Refreshes};
use evermint_core::profile::login::setting;
use evermint_core::profile::refresh::RefreshRequest;
use evermint_core::provider::Provider;

use super::planner::Planner;
use super::removals::Removals;
use super::stages::{Draft, PlannedRefresh};
use crate::error::{self, Error};

const DAY_MS: u64 = 86_400_000;

/// The keep-alive if the profile does not know when the issuer ends an unused login. Okta's default
/// is a week.
const KEEP_ALIVE_MS: u64 = 5 * DAY_MS;

impl Planner<'_> {
    /// Checks that a change of a connector for users' keys has nothing of an OAuth app.
    pub(super) fn check_user_keys(&self) -> Result<(), Error> {
        let change = self.change;
        if let Some((chosen, key)) = self.chosen_variable().zip(self.user_key())
            && chosen != key
        {
            let problem =
                format!("must be {key}; an attachment can give the variable another name");
            return Err(error::invalid_field("credential_key", &problem));
        }

        let names_only_variable = |request: &RefreshRequest| {
            request.token_url.is_empty()
                && request.revoke_url.is_empty()
                && request.strategy.is_none()
                && request.material_names().next().is_none()
        };
        let is_login_setting = |name: &String| setting::ALL.contains(&name.as_str());
        let app = change.connector.as_ref();
        let unused = [
            ("credentials", !change.credentials.is_empty()),
            ("scopes", change.config.contains_key(setting::SCOPES)),
            ("config", change.config.keys().any(is_login_setting)),
            ("refresh", !change.refreshes.iter().all(names_only_variable)),
            (
                "return_to",
                app.is_some_and(|app| !app.add_return_to.is_empty()),
            ),
            (
                "keep_alive_ms",
                app.is_some_and(|app| app.keep_alive_ms > Some(0)),
            ),
        ];
        match unused.into_iter().find(|(_, is_given)| *is_given) {
            Some((field, _)) => Err(error::invalid_field(
                field,
                "has no use, because each user of this connector stores an API key of their own",
            )),
            None => Ok(()),
        }
    }

    /// Refuses a connector whose users' keys could be sent to the host of any customer of the
    /// service, such as any Azure resource. The profile's `servers` rules identify such wildcards.
    pub(super) fn check_server_is_named(&self, connector: &Provider) -> Result<(), Error> {
        let Some((key, profile)) = self.user_key().zip(self.profile) else {
            return Ok(());
        };

        // A new connector gets its credential only when it is stored.
        let mut connector = connector.clone();
        connector.credentials = std::iter::once(key.clone()).collect();
        let catalog = &self.ports.catalog;
        let destinations =
            ProviderDestinations::new(catalog, self.profile, &connector, Refreshes::new(), [])
                .for_key(key);

        let rules = Vec::from_iter(profile.servers.iter().filter(|rule| !rule.hosts.is_empty()));
        let Some(wildcard) = destinations.endpoints.iter().find(|endpoint| {
            let mut domains = rules.iter().flat_map(|rule| &rule.replaces);
            endpoint.host.contains('*')
                && domains.any(|domain| endpoint.host.ends_with(&format!(".{domain}")))
        }) else {
            return Ok(());
        };

        let remedy = if connector
            .config
            .get(ALLOW_VENDOR_HOSTS)
            .is_some_and(|value| value == "true")
        {
            format!("remove {ALLOW_VENDOR_HOSTS}")
        } else {
            let mut names = profile.config.iter().map(|setting| setting.name.as_str());
            let name = names.find(|name| rules.iter().any(|rule| rule.when.contains_key(*name)));
            format!("set {}", name.unwrap_or("its URL"))
        };
        let problem = format!(
            "must name one server, because tasks could otherwise send users' keys to any host of {}; {remedy}",
            wildcard.host
        );
        Err(error::invalid_field("config", &problem))
    }

    /// Moves the login of one user to the endpoints of this user's tenant.
    pub(super) fn select_tenant(&self, draft: &mut Draft) {
        if let Some(change) = self
            .change
            .connector
            .as_ref()
            .filter(|change| !change.tenant.is_empty())
            && let Some((profile, new)) = self.profile.zip(draft.refreshes.first_mut())
            && let Some(spec) = profile.refresh_spec(Some(&new.id.key), new.plan.config.strategy)
        {
            draft.provider.config.extend(change.tenant.clone());
            let of_tenant = profile.plan_with(spec, &new.plan.config, &draft.provider.config);
            (new.plan.config.token_url, new.plan.login) =
                (of_tenant.config.token_url, of_tenant.login);
        }
    }

    /// The settings that only a connector has, as they are going to be; `None` for a provider.
    pub(super) fn merged_connector(
        &self,
        refreshes: &[PlannedRefresh],
        removals: &Removals<'_>,
    ) -> Option<Box<Connector>> {
        let change = self.change.connector.as_ref()?;
        let mut connector = self
            .stored
            .and_then(|stored| stored.connector.clone())
            .unwrap_or_default();

        let addresses = &mut connector.return_to;
        addresses
            .retain(|to| change.add_return_to.contains(to) || !removals.return_to.contains(&to));
        let added = change
            .add_return_to
            .iter()
            .filter(|to| !addresses.contains(to));
        let added = Vec::from_iter(added.cloned());
        addresses.extend(added);

        if let Some(url) = &change.connect_url {
            connector.connect_url.clone_from(url);
        }
        if let Some(name) = &change.app_name {
            connector.app_name.clone_from(name);
        }

        // A key needs no keep-alive.
        connector.user_key = self.user_key().cloned();
        if connector.user_key.is_some() {
            return Some(connector);
        }

        // A keep-alive of 0 asks for the default: three quarters of the time after which the issuer
        // expires an unused login, if the profile knows that.
        let spec = refreshes.first().and_then(|new| {
            self.profile?
                .refresh_spec(Some(&new.id.key), new.plan.config.strategy)
        });
        connector.keep_alive_ms = match (
            change.keep_alive_ms,
            spec.and_then(|spec| spec.login_idle_days),
        ) {
            (Some(0), Some(days @ 1..)) => u64::from(days) * DAY_MS / 4 * 3,
            (Some(0), _) => KEEP_ALIVE_MS,
            (given, _) => given.unwrap_or(connector.keep_alive_ms),
        };
        Some(connector)
    }
}
