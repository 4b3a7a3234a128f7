//! The planner, which turns a requested [`ProviderChange`] of a provider or a connector into a
//! [`Planned`] command or a refusal.
//!
//! Planning is pure: it reads no clock, sends nothing and writes nothing. [`commit`](super::commit)
//! does those things, and plans again if the state has changed meanwhile.
//!
//! A *declaration* is a change from a file of `evermint apply`, which describes the whole object. A
//! *patch* changes single fields of an existing one. The planned command consists of commands that
//! change a refresh, and of *edits*, which change anything else. If a mint has to test a changed
//! refresh, the edits wait for it.
//!
//! Start reading at `Planner::plan`, which runs the stages. A file uses only those before it in this
//! table, which `tests/repo` checks.
//!
//! | Stage | Files |
//! | --- | --- |
//! | Types and inputs | `change`, `widening`, `diff`, `stages`, `grant`, `planner` |
//! | Read the request | `long_lived`, `key_text`, `material`, `names`, `clouds`, `removals` |
//! | Merge it with what is stored | `values`, `identity`, `login`, `connector`, `check`, `refresh` |
//! | Check the result | `settings`, `own_issuer`, `identity_checks` |
//! | Emit the command | `refresh_commands`, `connector_commands`, `successors`, `edits` |
//! | Add the keys' servers | `servers` |

pub(crate) mod change;
mod check;
mod clouds;
mod connector;
mod connector_commands;
pub(crate) mod diff;
mod edits;
pub(crate) mod grant;
mod identity;
mod identity_checks;
pub(crate) mod key_text;
mod login;
pub(crate) mod long_lived;
mod material;
pub(crate) mod names;
pub(crate) mod own_issuer;
mod planner;
pub(crate) mod refresh;
mod refresh_commands;
mod removals;
mod servers;
mod settings;
pub(crate) mod stages;
mod successors;
#[cfg(test)]
mod tests;
mod values;
mod widening;

use std::collections::BTreeMap;

use evermint_core::command::{ApplyPlan, Kind, Refusal};
use evermint_core::profile::Profile;
use evermint_core::profile::catalog::CatalogEntry;
use evermint_core::provider::Provider;
use evermint_core::state::State;
use evermint_core::suggest;
use evermint_core::time::CalendarMs;
use evermint_proto::v1;

use self::change::{Mode, ProviderChange, Subject};
use self::diff::{Diff, stopped_route};
use self::planner::Planner;
pub(crate) use self::planner::{Permissions, all_specs};
use self::refresh::StoredClient;
use self::removals::Removals;
pub(crate) use self::stages::Planned;
use self::stages::{Draft, PlannedLogin, PlannedRefresh, StaticValues, Steps};
use super::objects::missing;
use super::secrets::Sealer;
use crate::auth::roles::Role;
use crate::error::{self, Error};
use crate::ports::Ports;
use crate::validate::RequestValidator;

/// Plans a change. Of the `ports`, it uses the catalog, the policy and the keyring.
pub(crate) fn plan(
    state: &State,
    ports: &Ports,
    subject: &Subject,
    change: &ProviderChange,
    permissions: Permissions,
) -> Result<Planned, Error> {
    let workspace = &subject.workspace;
    let stored = find(state, subject, change)?;

    let kind = change
        .kind
        .as_ref()
        .map(|kind| ports.catalog.canonical(state, workspace, kind));
    let provider = match (stored, kind) {
        (Some(stored), Some(kind)) if kind != stored.kind => {
            let problem = format!(
                "is {} in the cluster, and cannot be changed; use another name",
                stored.kind
            );
            return Err(error::invalid_field("type", &problem));
        }
        (Some(stored), _) => Provider {
            name: subject.name.clone(),
            ..stored.clone()
        },
        (None, Some(kind)) => Provider {
            id: subject.new_id,
            workspace: workspace.clone(),
            name: subject.name.clone(),
            kind,
            config: BTreeMap::new(),
            credentials: Vec::new(),
            servers: Default::default(),
            version: 1,
            created_at: CalendarMs(0),
            touched: state.meta.position,
            labels: BTreeMap::new(),
            set: String::new(),
            connector: None,
            connection: None,
        },
        (None, None) => {
            let problem = "is missing; there is no such provider, so the login has to create it";
            return Err(error::invalid_field("type", problem));
        }
    };

    let found = ports.catalog.for_type(state, workspace, &provider.kind);
    let planner = Planner {
        state,
        ports,
        sealer: Sealer(&ports.keyring),
        change,
        stored,
        catalog_entry: found.as_ref(),
        profile: found.as_ref().map(CatalogEntry::profile),
        permissions,
    };
    planner.plan(provider)
}

/// The stored object that a change is about; `None` if the change creates it.
fn find<'s>(
    state: &'s State,
    subject: &Subject,
    change: &ProviderChange,
) -> Result<Option<&'s Provider>, Error> {
    let named = |name| state.provider_named(&subject.workspace, name);
    let is_connector = change.connector.is_some();
    let kind = if is_connector {
        Kind::Connector
    } else {
        Kind::Provider
    };

    // A file still lists the former name after the rename was applied. Once an object has the new
    // name, the former one is ignored.
    let is_upsert = matches!(change.mode, Mode::Declare | Mode::BeginLogin | Mode::Login);
    let is_renamed = is_upsert && named(&subject.name).is_some();
    let name = match &change.former_name {
        Some(former) if !is_renamed => former,
        Some(_) | None => &subject.name,
    };

    match (named(name), change.mode) {
        (Some(_), Mode::Create) => Err(Refusal::AlreadyExists(Kind::Provider).into()),
        (Some(stored), _) if stored.is_connector() == is_connector => {
            let current = stored.version;
            if change
                .expected_version
                .is_some_and(|version| version != current)
            {
                return Err(Refusal::VersionMismatch { kind, current }.into());
            }
            Ok(Some(stored))
        }
        (_, Mode::Update | Mode::Configure) => Err(missing(state, kind, &subject.workspace, name)),
        (Some(_), _) if is_connector => Err(error::invalid_field("name", "is that of a provider")),
        (Some(_), _) => Err(error::invalid_field("name", "is that of a connector")),
        (None, _) => Ok(None),
    }
}

impl Planner<'_> {
    /// Runs all stages. `provider` is the stored object under its requested name, or an empty one.
    fn plan(&self, provider: Provider) -> Result<Planned, Error> {
        let removals = self.removals();
        let (mut draft, values) = self.merge(provider, &removals)?;
        self.check_azure_resource(&draft.provider)?;
        let offers_destination = self.offers_destination(&draft.provider);
        self.select_tenant(&mut draft);
        self.add_login_values(&mut draft)?;

        // The draft now has everything that the caller can influence. The settings of an issuer
        // that the provider leaves are removed only afterwards, so that this needs no further role.
        let mut role = self.role(&draft);
        let stale = self.check_issuer(&draft)?;
        let config = &mut draft.provider.config;
        config.retain(|name, _| !stale.contains(&name.as_str()));
        self.prepare_login(&mut draft)?;

        // Before the user has logged in, there is nothing to store.
        let is_preview = self.change.mode == Mode::BeginLogin;
        let mut steps = Steps::default();
        if !is_preview {
            steps.changes = self.review(&draft)?;
        }
        let (provider, login) = (draft.provider, draft.login);
        steps.refreshes = draft.refreshes;
        match self.stored {
            _ if is_preview => {}
            None => self.create(&provider, &mut steps, values)?,
            Some(stored) if stored.is_connector() => {
                self.update_connector(stored, &provider, &mut steps)?
            }
            Some(stored) => self.update(stored, &provider, &mut steps, values, &removals)?,
        }

        // Sending a stored credential to a further host takes an editor, unless a login causes it:
        // the settings that a login finds are not the caller's choice.
        let servers = self.plan_servers(&provider, &login, &mut steps)?;
        let moves_key = servers.adds_destination && !self.is_login();
        if moves_key {
            role = role.max(Role::Editor);
        }

        // A command that rests on the stored object is refused if that has changed meanwhile.
        let is_independent = !is_preview && self.is_independent(&provider, &steps);
        let command = ApplyPlan {
            provider: self.stored.map(|stored| stored.id),
            version: match self.stored {
                Some(stored) if !is_independent => Some(stored.version),
                Some(_) | None => self.change.expected_version,
            },
            ..steps.command
        };
        Ok(Planned {
            settled_server: self.settled_server(&provider, &steps.refreshes),
            provider,
            is_new: self.stored.is_none(),
            is_independent,
            role,
            adds_destination: moves_key || offers_destination,
            refused_routes: servers.refused_routes,
            replaced_keys: servers.replaced_keys,
            given_keys: servers.given_keys,
            refreshes: steps.refreshes,
            login,
            command,
            changes: steps.changes,
            repeats: steps.repeats,
            is_pending: false,
        })
    }

    /// Checks the operator's input, and merges it with the stored object. Static values are
    /// returned apart, because only the command needs them.
    fn merge(
        &self,
        mut provider: Provider,
        removals: &Removals<'_>,
    ) -> Result<(Draft, StaticValues), Error> {
        // All problems of these fields are reported together.
        let mut fields = RequestValidator::default();
        let sorted = self.sort(&mut fields, StoredClient::Kept)?;
        self.merge_settings(&mut fields, &mut provider, sorted.settings, removals);
        let values = self.static_values(&mut fields, &provider, sorted.served);
        self.merge_labels(&mut fields, &mut provider, removals);
        fields.finish(|| Some(()))?;

        let refreshes = self.refreshes(&provider, sorted.refresh)?;
        self.check_names(&provider, &refreshes, &values)?;
        self.check_own_issuers(&mut provider, &refreshes)?;
        provider.connector = self.merged_connector(&refreshes, removals);
        let draft = Draft {
            provider,
            refreshes,
            login: PlannedLogin::default(),
            warnings: Vec::new(),
        };
        Ok((draft, values))
    }

    /// Makes the checks that need the complete object. Returns the warnings, and for a declaration
    /// the changed settings and labels.
    fn review(&self, draft: &Draft) -> Result<Diff, Error> {
        self.check_server_is_named(&draft.provider)?;
        self.check_narrowings(draft)?;

        let warnings = [
            draft.warnings.clone(),
            Vec::from_iter(self.unreached_server_of_user_keys(&draft.provider)),
            self.warnings(&draft.provider),
        ]
        .concat();

        let mut changes = Diff {
            warnings,
            ..Diff::default()
        };
        if let Some((profile, stored)) = self.profile.zip(self.stored)
            && stored.config != draft.provider.config
        {
            for route in broken_routes(self.state, (profile, stored), (profile, &draft.provider)) {
                changes.stop_route(route);
            }
        }
        if let Some(stored) = self.stored
            && self.is_declaration()
        {
            let new = &draft.provider;
            changes.compare("name", &stored.name, &new.name);
            changes.compare("labels", &stored.labels, &new.labels);
            changes.compare("", &stored.connector, &new.connector);
            let [before, after] = [stored, new].map(|of| own_issuer::given_settings(&of.config));
            changes.compare("config", &before, &after);
        }
        Ok(changes)
    }

    /// Decides [`Planned::is_independent`]: whether the command contains everything that the
    /// request asks for, and relies on no stored refresh or token.
    fn is_independent(&self, provider: &Provider, steps: &Steps) -> bool {
        let (change, refreshes) = (self.change, &steps.refreshes);

        // A creation depends on the state if it has a refresh token or a subject that another
        // provider could have, or if its profile was not found and may just have been imported.
        let Some(old) = self.stored else {
            return self.change.mode == Mode::Create
                && steps.command.tokens.is_empty()
                && refreshes
                    .iter()
                    .all(|r| r.plan.config.cluster_subject().is_none())
                && self.profile.is_some();
        };
        if !self.is_patch() || !old.is_plain() || !refreshes.is_empty() {
            return false;
        }

        // What becomes of a route depends on the credentials that remain.
        if !change.delete_credentials.is_empty() {
            return false;
        }

        // A requested value that equals the stored one is left out of the command, unless it is
        // restated. It would be lost if the stored value were out of date. A login page is checked
        // against the stored refresh, so it always depends on the state.
        let restates = self.restates_settings();
        let mut settings = change.config.keys().chain(&change.delete_config);
        let has_all_settings = settings.all(|name| {
            let is_restated = restates
                && (provider.config.contains_key(name) || change.delete_config.contains(name));
            (is_restated || old.config.get(name) != provider.config.get(name))
                && !login::PAGES.contains(&name.as_str())
        });
        let has_all_labels = restates
            || change
                .labels
                .keys()
                .all(|name| old.labels.get(name) != provider.labels.get(name));
        has_all_settings && has_all_labels
    }

    /// The role that the change needs. It takes an editor to change settings and addresses, which
    /// decide where live tokens and users are sent, or names and labels, which decide who reads the
    /// tokens.
    fn role(&self, draft: &Draft) -> Role {
        let new = &draft.provider;

        let changes_access = self.stored.map_or(!new.labels.is_empty(), |old| {
            (&old.name, &old.config, &old.labels) != (&new.name, &new.config, &new.labels)
                || old
                    .connector
                    .as_ref()
                    .zip(new.connector.as_ref())
                    .is_some_and(|(old, new)| !old.looks_like(new))
        });

        // The mint of a hosted login stores the settings that it finds.
        let finds_settings = self.change.is_hosted
            && self.stored.is_some()
            && !draft.login.lookups.wanted.is_empty();
        let refreshes = &draft.refreshes;
        let chooses_source = self.changes_identity(refreshes) || self.chooses_command(refreshes);
        if changes_access || chooses_source || finds_settings {
            Role::Editor
        } else {
            Role::Maintainer
        }
    }

    /// Whether the change lets a key command supply a credential that it does not supply yet. Its
    /// author would get a secret that they do not have, and choose the hosts that receive it.
    fn chooses_command(&self, refreshes: &[PlannedRefresh]) -> bool {
        refreshes.iter().any(|new| {
            let old = self
                .stored_refresh(&new.id)
                .and_then(|(_, old)| old.config.command());
            let command = new.plan.config.command();
            command.is_some() && command != old
        })
    }

    fn warnings(&self, provider: &Provider) -> Vec<String> {
        if self.profile.is_some() || self.change.kind.is_none() {
            return Vec::new();
        }
        vec![format!(
            "no profile describes the type {}, so agents know no API for its credentials; {} \
             shows the types. A server with OpenAI's API needs the type openai and the setting base_url",
            provider.kind,
            suggest!("provider profile list").in_workspace(&provider.workspace)
        )]
    }
}

/// Describes each route that works with a provider and its profile `before` a change, and not
/// `after` it.
pub(crate) fn broken_routes(
    state: &State,
    before: (&Profile, &Provider),
    after: (&Profile, &Provider),
) -> Vec<v1::RouteWarning> {
    let routes = state
        .routes
        .values()
        .filter(|route| route.provider == before.1.id);
    let broken = routes.filter_map(|route| {
        let [old_upstream, new_upstream] = [before, after].map(|(profile, provider)| {
            let key = route.token(provider);
            route
                .upstream
                .resolve(Some(profile), provider, &route.model, key)
        });
        let problem = old_upstream.ok().and(new_upstream.err())?;
        let provider = &before.1.name;
        let warning = format!(
            "route {}/{} to provider {provider} stops working: {problem}",
            route.workspace, route.name
        );
        Some(stopped_route(after.1, route, warning))
    });
    broken.collect()
}
