//! Plans what only connectors have.
//!
//! A connector's one credential, its *template*, holds the OAuth client and is never minted. A
//! changed client is therefore stored as a pending *amendment*, which the connection of one user, a
//! *canary*, tests while all others keep the stored client. A *tenancy* lists the settings, such as
//! a subdomain, that a connector leaves to its users.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use evermint_core::command::{
    AmendConnector, AmendRefresh, ApplyPlan, Command, CreateConnector, CreateProvider, Refusal,
    Rollout, UpdateConnector,
};
use evermint_core::connector::Connector;
use evermint_core::credential::{Credential, Refresh};
use evermint_core::destinations::{ALLOW_VENDOR_HOSTS, ProviderDestinations, Refreshes};
use evermint_core::id::CredentialKey;
use evermint_core::profile::login::setting;
use evermint_core::profile::refresh::RefreshRequest;
use evermint_core::profile::tenant::Tenancy;
use evermint_core::provider::Provider;
use evermint_core::strategy::Strategy;
use evermint_core::time::UnixMs;
use evermint_core::version::Feature;

use super::grant::contested_secrets;
use super::grant::{has_refresh_token, is_accepted};
use super::normalize::{Removals, Unchanged};
use super::refresh::PlannedRefresh;
use super::stages::{Merged, Steps};
use super::{CANARIES_MAX, Planner};
use crate::error::{self, Error};
use crate::operations::connectors::user_keys::check_server_stays;

/// The number of first users, and of recently minted ones, among whom the canaries are chosen.
const CANDIDATES_MAX: usize = 1_000;

const DAY_MS: u64 = 86_400_000;

/// The keep-alive if the profile does not know when the issuer ends an unused login. Okta's default
/// is a week.
const KEEP_ALIVE_MS: u64 = 5 * DAY_MS;

impl Planner<'_> {
    /// The variable of each user's own API key; `None` for a provider, and if users log in.
    pub(super) fn user_key(&self) -> Option<&CredentialKey> {
        self.change.connector.as_ref()?;
        if let Some(stored) = self.stored {
            return stored.connector.as_ref()?.user_key.as_ref();
        }

        let chosen = self.chosen_variable();
        let variables = &self.profile?.user_key(chosen)?.env_vars;
        let known = variables.iter().find(|variable| Some(*variable) == chosen);
        known.or(variables.first())
    }

    fn chosen_variable(&self) -> Option<&CredentialKey> {
        self.change.refreshes.first()?.key.as_ref()
    }

    /// Checks that a change of a connector for users' keys has nothing of an OAuth app.
    pub(super) fn check_user_keys(&self) -> Result<(), Error> {
        let (needs, has) = (Feature::UserKeys.level(), self.state.meta.feature_level);
        if has < needs {
            return Err(Refusal::FeatureLevel { needs, has }.into());
        }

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

    /// What a connector with these settings leaves to its users; nothing for a provider.
    pub(super) fn tenancy(
        &self,
        provider: &Provider,
        material: &BTreeMap<String, String>,
    ) -> Tenancy<'_> {
        if self.change.connector.is_none() || !self.state.has(Feature::ConnectionDetails) {
            return Tenancy::default();
        }

        let key = provider
            .credentials
            .first()
            .or_else(|| self.change.refreshes.first()?.key.as_ref());
        let profile = self.profile;
        let spec =
            profile.and_then(|profile| profile.refresh_spec(key, Strategy::OAuth2RefreshToken));
        profile
            .zip(spec)
            .map(|(profile, spec)| profile.tenancy(spec, &provider.config, material))
            .unwrap_or_default()
    }

    /// Moves the login of one user to the endpoints of this user's tenant.
    pub(super) fn select_tenant(&self, mut merged: Merged) -> Merged {
        if let Some(change) = self
            .change
            .connector
            .as_ref()
            .filter(|change| !change.tenant.is_empty())
            && let Some((profile, new)) = self.profile.zip(merged.refreshes.first_mut())
            && let Some(spec) = profile.refresh_spec(Some(&new.id.key), new.plan.config.strategy)
        {
            merged.provider.config.extend(change.tenant.clone());
            let of_tenant = profile.plan_with(spec, &new.plan.config, &merged.provider.config);
            (new.plan.config.token_url, new.plan.login) =
                (of_tenant.config.token_url, of_tenant.login);
        }
        merged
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

    /// Adds the commands that change a stored connector. A new client is first tested by the
    /// connections of a few users.
    pub(super) fn update_connector(
        &self,
        stored: &Provider,
        provider: &Provider,
        mut steps: Steps,
    ) -> Result<Steps, Error> {
        let Steps {
            refreshes,
            command,
            changes,
            repeats,
        } = &mut steps;
        let (Some(change), Some(connector)) =
            (&self.change.connector, provider.connector.as_deref())
        else {
            return Err(error::internal("a connector has the settings of one"));
        };

        let before_and_after = [(self.profile, stored), (self.profile, provider)];
        check_server_stays(self.state, &self.ports.catalog, before_and_after)?;

        // Find out whether the OAuth client changes. Giving the stored client again also counts if
        // that *withdraws* a pending amendment.
        let mut new_client = None;
        let mut withdraws = false;
        if let Some(new) = refreshes.first() {
            let template = self.state.credentials.get(&new.id);
            let Some((template, old)) = template.and_then(|t| Some((t, t.refresh.as_ref()?)))
            else {
                return Err(error::invalid_field(
                    "credential_key",
                    "cannot be changed; use another name",
                ));
            };

            let mut changed = self.compare(old, new, changes);
            let has_same_material = old.config.has_client_of(&new.plan.config)
                && old.config.following(&new.plan.config).material == old.config.material;
            let is_stored_client = has_same_material && changed.is_empty();
            withdraws = is_stored_client && self.withdraws(template, new, changes);
            if withdraws || !is_stored_client {
                changed.extend(contested_secrets(template, new));
                new_client = Some((template, new, changed));
            }
        }

        // A declaration that changes nothing needs no command.
        if self.intent.unchanged == Unchanged::Skipped && changes.fields.is_empty() {
            return Ok(steps);
        }

        let update = UpdateConnector {
            id: stored.id,
            expected_version: stored.version,
            config: provider.config.clone(),
            connector: connector.clone(),
            template: refreshes
                .first()
                .map(|new| self.new_refresh(new))
                .transpose()?,
            resume: change.resume,
        };
        // The client stays, so there is nothing to test.
        let Some((template, new, changed)) = new_client else {
            command
                .edits
                .push(Command::UpdateConnector(Box::new(update)));
            return Ok(steps);
        };

        // The canaries are the connections that test the new client. A cluster without amendments
        // stores the client first, and tests it in place.
        let canaries = self.canaries(stored)?;
        if !self.state.has(Feature::PendingAmendments) {
            command
                .edits
                .push(Command::UpdateConnector(Box::new(update)));
            self.test_in_place(&canaries, new, command)?;
            return Ok(steps);
        }

        // There is no test if Evermint has registered the client itself, if the stored client only
        // returns, or if no connection could test it.
        let rollout = if change.is_registration {
            Rollout::Registered
        } else if withdraws || canaries.is_empty() {
            Rollout::Untested
        } else {
            Rollout::TestedBy(
                canaries
                    .iter()
                    .map(|(canary, _)| canary.id.provider)
                    .collect(),
            )
        };
        if matches!(rollout, Rollout::TestedBy(_)) {
            command.awaits.push(template.id.clone());
            if self.is_being_tested(template, &update) {
                *repeats = self.repeated_amendment(template, new)?;
            }
        }

        // If the same amendment is being tested already, the caller only waits for that test.
        if repeats.is_none() {
            command
                .refreshes
                .push(Command::AmendConnector(Box::new(AmendConnector {
                    update,
                    changed,
                    rollout,
                })));
        }
        Ok(steps)
    }

    /// Whether the newest pending amendment has the settings of `update`, and still has a user to
    /// test it.
    fn is_being_tested(&self, template: &Credential, update: &UpdateConnector) -> bool {
        let settings = template
            .amendments()
            .last()
            .and_then(|amendment| amendment.settings.as_ref());
        settings.is_some_and(|(config, connector)| {
            (config, connector) == (&update.config, &update.connector)
        }) && !update.resume
            && self.state.canary_of(&template.id).is_some()
    }

    /// The connections that should test a changed client: those most likely to mint, best first. If
    /// there are none, the change applies without a test.
    fn canaries(&self, connector: &Provider) -> Result<Vec<(&Credential, &Refresh)>, Error> {
        if self.change.skip_check || !self.state.has(Feature::Plans) {
            return Ok(Vec::new());
        }

        let is_fit = |credential: &&Arc<Credential>| {
            credential.connector() == Some(connector.id)
                && credential
                    .refresh
                    .iter()
                    .any(|r| is_accepted(r) && !r.is_logging_in())
                && !self.state.has_former_client(credential)
        };

        // Of a million users, look only at the first ones and at those who minted last. A cluster
        // that tests in place has to find the connection of its last test, wherever that is.
        let limit = if self.state.has(Feature::PendingAmendments) {
            CANDIDATES_MAX
        } else {
            usize::MAX
        };
        let first = self
            .state
            .connections_of(connector.id, "")
            .filter_map(|user| self.state.sole_credential(user));
        let recent = self
            .state
            .connections_expiring(UnixMs(0)..=UnixMs(u64::MAX))
            .rev();
        let mut seen = BTreeSet::new();
        let mut candidates: Vec<_> = first
            .filter(is_fit)
            .take(limit)
            .chain(recent.filter(is_fit).take(limit))
            .filter(|credential| seen.insert(credential.id.provider))
            .filter_map(|credential| Some((&**credential, credential.refresh.as_ref()?)))
            .collect();

        // The best candidate is sorted last.
        candidates.sort_by_key(|(credential, refresh)| {
            // Prefer the connection that `test_in_place` has used for an earlier change, so that
            // this change replaces that test.
            let is_testing = credential.waiting().is_some();
            (
                is_ready(credential, refresh),
                is_testing,
                refresh.failures() == 0,
                refresh.last_mint_at,
            )
        });

        let mut canaries = Vec::new();
        while canaries.len() < CANARIES_MAX
            && let Some((credential, refresh)) = candidates.pop()
        {
            if has_refresh_token(&self.sealer.open_material(credential)?) {
                canaries.push((credential, refresh));
            }
        }
        Ok(canaries)
    }

    /// Copies the new client into one connection, which is how a cluster below feature level 5
    /// tests it.
    fn test_in_place(
        &self,
        canaries: &[(&Credential, &Refresh)],
        new: &PlannedRefresh,
        command: &mut ApplyPlan,
    ) -> Result<(), Error> {
        let Some((credential, refresh)) = canaries
            .iter()
            .find(|(credential, refresh)| is_ready(credential, refresh))
        else {
            return Ok(());
        };

        let earlier = refresh
            .material
            .keys()
            .filter(|name| self.ports.policy.takes(refresh.config.strategy, name));
        let amend = AmendRefresh {
            credential: credential.id.clone(),
            based_on: refresh.revision(),
            config: refresh.config.following(&new.plan.config),
            material: self
                .sealer
                .seal_material(&credential.id, &new.plan.secrets)?,
            removed: earlier.cloned().collect::<BTreeSet<_>>(),
            expires_at: None,
            retries: false,
            withdraws: false,
        };

        command
            .refreshes
            .push(Command::AmendRefresh(Box::new(amend)));
        command.awaits.push(credential.id.clone());
        command.tested.push(credential.id.clone());
        Ok(())
    }
}

/// Whether a connection can mint right now.
fn is_ready(credential: &Credential, refresh: &Refresh) -> bool {
    credential.doubt().is_none() && refresh.trial().is_none() && !refresh.is_restored()
}

/// The command that creates a provider or a connector.
pub(super) fn creation(new: &Provider, provider: CreateProvider) -> Command {
    match new.connector.as_deref().cloned() {
        Some(connector) => Command::CreateConnector(Box::new(CreateConnector {
            provider,
            connector,
        })),
        None => Command::CreateProvider(provider),
    }
}
