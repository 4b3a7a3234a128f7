//! The planner, which turns a requested [`ProviderChange`] of a provider or a connector into a
//! [`Planned`] command or a refusal.
//!
//! Planning is pure: it reads no clock, sends nothing and writes nothing. [`commit`](super::commit)
//! does those things, and plans again if the state has changed meanwhile.
//!
//! Start reading at `Planner::plan`, which runs the stages in order. Most other files of this
//! module add the methods for one subject to `Planner`.
//!
//! A *declaration* is a change from a file of `evermint apply`, which describes the whole object. A
//! *patch* changes single fields of an existing one. The planned command consists of commands that
//! change a refresh, and of *edits*, which change anything else. If a mint has to test a changed
//! refresh, the edits wait for it.

pub(crate) mod change;
mod check;
mod clouds;
pub(crate) mod connector;
mod destinations;
pub(crate) mod diff;
pub(crate) mod grant;
mod identity;
mod identity_checks;
mod key_material;
mod login;
pub(crate) mod long_lived;
mod material;
pub(crate) mod misnamed;
mod normalize;
pub(crate) mod own_issuer;
pub(crate) mod refresh;
mod remedy;
mod servers;
mod settings;
mod stages;
#[cfg(test)]
mod tests;
mod values;
mod widening;

use std::collections::BTreeMap;
use std::sync::Arc;

use evermint_core::command::{
    ApplyPlan, Command, CreateProvider, Kind, Refusal, RenameProvider, SetLabels,
};
use evermint_core::credential::Credential;
use evermint_core::destinations::listed;
use evermint_core::id::{CredentialKey, Name, Position};
use evermint_core::labels::LABELS_MAX;
use evermint_core::profile::Profile;
use evermint_core::profile::binding::Binding;
use evermint_core::profile::catalog::CatalogEntry;
use evermint_core::provider::Provider;
use evermint_core::state::State;
use evermint_core::suggest;
use evermint_core::time::CalendarMs;
use evermint_proto::v1;

use self::change::{ProviderChange, Subject};
use self::diff::{Diff, difference, stopped_route};
use self::normalize::{Intent, LoginStep, Removals, Target, Unchanged};
use self::refresh::PlannedRefresh;
use self::refresh::StoredClient;
use self::stages::{Draft, Merged, PlannedLogin, Requested, Steps};
use self::values::StaticValues;
use super::objects::missing;
use super::secrets::Sealer;
use crate::auth::roles::Role;
use crate::error::{self, Error};
use crate::ports::Ports;
use crate::validate::RequestValidator;

/// Maximum number of users whose connections test one change of a connector.
pub(crate) const CANARIES_MAX: usize = 3;

/// What the caller may do beyond maintaining the workspace.
#[derive(Clone, Copy)]
pub(crate) struct Permissions {
    /// May change settings and labels.
    pub(crate) is_editor: bool,
    /// May use the commands and token files of all workspaces.
    pub(crate) spans_workspaces: bool,
}

/// A change that has passed all checks.
pub(crate) struct Planned {
    /// With the name, the settings and the labels that it is going to have.
    pub(crate) provider: Provider,
    pub(crate) is_new: bool,
    /// Whether the command is correct even if it was planned from an outdated state. The replica
    /// then need not catch up with the leader first.
    pub(crate) is_independent: bool,
    /// The role that the change needs in its workspace.
    pub(crate) role: Role,
    /// Whether it lets agents send a stored credential to a further place.
    pub(crate) adds_destination: bool,
    /// The routes of the change that cannot be set, and that the command leaves out.
    pub(crate) refused_routes: Vec<(Name, Error)>,
    /// The stored credentials that get another value or source, or are removed.
    pub(crate) replaced_keys: Vec<CredentialKey>,
    /// The refreshes that the request is about, also those that stay as they are.
    pub(crate) refreshes: Vec<PlannedRefresh>,
    /// How a user logs in for the first of them.
    pub(crate) login: PlannedLogin,
    pub(crate) command: ApplyPlan,
    /// The fields that differ, and the warnings.
    pub(crate) changes: Diff,
    /// The position of an identical change that is still being tested.
    pub(crate) repeats: Option<Position>,
    /// The server whose [note](own_issuer) is to be removed after the commit.
    pub(crate) settled_server: Option<String>,
    /// Set after the commit if the change still waits for its test.
    pub(crate) is_pending: bool,
}

impl Planned {
    /// The refresh of a login.
    pub(crate) fn login_refresh(&self) -> Result<&PlannedRefresh, Error> {
        self.refreshes
            .first()
            .ok_or_else(|| error::internal("a login has a refresh"))
    }

    /// Whether the change has supplied only material that was stored already.
    pub(crate) fn is_material_unchanged(&self) -> bool {
        !self.refreshes.is_empty() && self.refreshes.iter().all(|refresh| refresh.is_unchanged)
    }

    /// Whether the change had a refresh token that its credential knew, so that the grant stays.
    pub(crate) fn is_token_known(&self) -> bool {
        self.refreshes
            .iter()
            .any(|refresh| matches!(refresh.token, grant::Token::Stored | grant::Token::Spent))
    }
}

/// The inputs of one plan.
struct Planner<'a> {
    state: &'a State,
    ports: &'a Ports,
    sealer: Sealer<'a>,
    change: &'a ProviderChange,
    /// How the change relates to what is stored, according to its mode.
    intent: Intent,
    /// The provider or connector before the change; `None` if the change creates it.
    stored: Option<&'a Provider>,
    /// The provider's profile, with the scope in which it was found.
    catalog_entry: Option<&'a CatalogEntry>,
    profile: Option<&'a Profile>,
    permissions: Permissions,
}

/// Plans a change. Of the `ports`, it uses the catalog, the policy and the keyring.
pub(crate) fn plan(
    state: &State,
    ports: &Ports,
    subject: &Subject,
    change: &ProviderChange,
    permissions: Permissions,
) -> Result<Planned, Error> {
    let intent = Intent::for_mode(change.mode);
    let workspace = &subject.workspace;
    let stored = find(state, subject, change, intent.target)?;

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
        intent,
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
    target: Target,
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
    let is_renamed = target == Target::Either && named(&subject.name).is_some();
    let name = match &change.former_name {
        Some(former) if !is_renamed => former,
        Some(_) | None => &subject.name,
    };

    match (named(name), target) {
        (Some(_), Target::New) => Err(Refusal::AlreadyExists(Kind::Provider).into()),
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
        (_, Target::Existing) => Err(missing(state, kind, &subject.workspace, name)),
        (Some(_), _) if is_connector => Err(error::invalid_field("name", "is that of a provider")),
        (Some(_), _) => Err(error::invalid_field("name", "is that of a connector")),
        (None, _) => Ok(None),
    }
}

impl<'a> Planner<'a> {
    /// Runs all stages. `provider` is the stored object under its requested name, or an empty one.
    fn plan(&self, provider: Provider) -> Result<Planned, Error> {
        let removals = self.removals();
        let (merged, values) = self.merge(provider, &removals)?;
        let similar_names =
            self.check_static_names(&merged.provider, &merged.refreshes, &values)?;
        let unused_resource = self.check_azure_resource(&merged.provider, &values)?;
        let added = self.added_by_settings(&merged.provider)?;

        let requested = self.add_login_values(self.select_tenant(merged))?;
        let mut role = self.role(&requested);
        let mut draft = self.draft(requested)?;
        draft.warnings.extend(similar_names);
        draft.warnings.extend(unused_resource);

        // Before the user has logged in, there is nothing to store.
        let is_preview = self.intent.login == Some(LoginStep::Begin);
        let changes = if is_preview {
            Diff::default()
        } else {
            self.review(&draft, &added.destinations)?
        };
        let Draft {
            provider,
            refreshes,
            login,
            ..
        } = draft;
        let mut steps = match self.stored {
            _ if is_preview => Steps::new(refreshes, changes),
            None => self.create(&provider, Steps::new(refreshes, changes), values)?,
            Some(stored) if stored.is_connector() => {
                self.update_connector(stored, &provider, Steps::new(refreshes, changes))?
            }
            Some(stored) => self.update(
                stored,
                &provider,
                Steps::new(refreshes, changes),
                values,
                &removals,
            )?,
        };

        // Sending a stored credential to a further host takes an editor, unless a login causes it:
        // the settings that a login finds are not the caller's choice.
        let servers = self.plan_servers(&provider, &login, added.omission, &mut steps)?;
        let moves_key = servers.adds_destination && self.intent.login.is_none();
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
            adds_destination: moves_key || added.has_base_url || !added.destinations.is_empty(),
            refused_routes: servers.refused_routes,
            replaced_keys: servers.replaced_keys,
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
    ) -> Result<(Merged, StaticValues), Error> {
        // All problems of these fields are reported together.
        let mut fields = RequestValidator::default();
        let sorted = self.sort(&mut fields, StoredClient::Kept)?;
        let values = self.static_values(&mut fields, &provider, sorted.served);
        self.merge_settings(&mut fields, &mut provider, sorted.settings, removals);
        self.merge_labels(&mut fields, &mut provider, removals);
        fields.finish(|| Some(()))?;

        let refreshes = self.refreshes(&provider, sorted.refresh)?;
        self.check_own_issuers(&mut provider, &refreshes)?;
        provider.connector = self.merged_connector(&refreshes, removals);
        Ok((
            Merged {
                provider,
                refreshes,
            },
            values,
        ))
    }

    /// Removes the settings of an issuer that the provider leaves, and completes the login.
    fn draft(&self, requested: Requested) -> Result<Draft, Error> {
        let stale = self.check_issuer(&requested)?;
        let Requested {
            mut provider,
            refreshes,
            lookups,
        } = requested;
        provider
            .config
            .retain(|name, _| !stale.contains(&name.as_str()));
        self.prepare_login(provider, refreshes, lookups)
    }

    /// Makes the checks that need the complete object. Returns the warnings, and for a declaration
    /// the changed settings and labels.
    fn review(&self, draft: &Draft, added_destinations: &[Binding]) -> Result<Diff, Error> {
        let unknown_settings = self.check_unknown_settings(&draft.provider, &draft.refreshes)?;
        self.check_server_is_named(&draft.provider)?;
        self.check_host_selection(draft)?;
        self.check_narrowings(draft)?;

        let mut warnings = [
            draft.warnings.clone(),
            unknown_settings,
            self.warnings(&draft.provider),
        ]
        .concat();
        if !added_destinations.is_empty() && !self.change.delete_config.is_empty() {
            warnings.push(format!(
                "the credentials can now be sent to {}",
                listed(added_destinations)
            ));
        }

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
            && self.intent.unchanged == Unchanged::Skipped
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
        let Steps {
            refreshes, command, ..
        } = steps;
        let change = self.change;

        // A creation depends on the state if it has a refresh token or a subject that another
        // provider could have, or if its profile was not found and may just have been imported.
        let Some(old) = self.stored else {
            return self.intent.target == Target::New
                && command.tokens.is_empty()
                && refreshes
                    .iter()
                    .all(|r| r.plan.config.cluster_subject().is_none())
                && self.profile.is_some();
        };
        if !self.intent.is_patch() || !old.is_plain() || !refreshes.is_empty() {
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

    /// Whether the command repeats the requested settings and labels that look unchanged. It then
    /// needs no version check, so identical updates do not conflict. Only an editor may overwrite
    /// what another caller has just written.
    fn restates_settings(&self) -> bool {
        self.permissions.is_editor && self.intent.is_patch()
    }

    fn merge_labels(
        &self,
        fields: &mut RequestValidator,
        provider: &mut Provider,
        removals: &Removals<'_>,
    ) {
        provider
            .labels
            .retain(|name, _| !removals.labels.contains(&name));
        let given = self.change.labels.clone().into_iter();
        provider
            .labels
            .extend(given.filter_map(|(name, value)| Some((name, value?))));
        fields.count("labels", provider.labels.len(), LABELS_MAX);
    }

    /// The stored credentials.
    fn credentials(&self) -> impl Iterator<Item = &'a Arc<Credential>> + use<'a> {
        let state = self.state;
        self.stored
            .into_iter()
            .flat_map(move |stored| state.credentials_of(stored))
    }

    /// The role that the change needs. It takes an editor to change settings and addresses, which
    /// decide where live tokens and users are sent, or names and labels, which decide who reads the
    /// tokens.
    fn role(&self, requested: &Requested) -> Role {
        let new = &requested.provider;

        let changes_access = self.stored.map_or(!new.labels.is_empty(), |old| {
            (&old.name, &old.config, &old.labels) != (&new.name, &new.config, &new.labels)
                || old
                    .connector
                    .as_ref()
                    .zip(new.connector.as_ref())
                    .is_some_and(|(old, new)| !old.looks_like(new))
        });

        // The mint of a hosted login stores the settings that it finds.
        let finds_settings =
            self.change.is_hosted && self.stored.is_some() && !requested.lookups.wanted.is_empty();
        let refreshes = &requested.refreshes;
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
            let stored = self.state.credentials.get(&new.id);
            let old = stored.and_then(|credential| credential.refresh.as_ref()?.config.command());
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
             shows the types",
            provider.kind,
            suggest!("provider profile list").in_workspace(&provider.workspace)
        )]
    }

    /// Adds the commands that create a provider or a connector.
    fn create(
        &self,
        provider: &Provider,
        mut steps: Steps,
        values: StaticValues,
    ) -> Result<Steps, Error> {
        let mut refreshes = BTreeMap::new();
        for refresh in &steps.refreshes {
            self.claim_token(provider, refresh, &mut steps.command)?;
            refreshes.insert(refresh.id.key.clone(), self.new_refresh(refresh)?);
        }

        let create = CreateProvider {
            id: provider.id,
            workspace: provider.workspace.clone(),
            name: provider.name.clone(),
            kind: provider.kind.clone(),
            config: provider.config.clone(),
            credentials: self.changed_values(provider, &mut steps.changes, values)?,
            refreshes,
        };
        let labels = difference(&BTreeMap::new(), &provider.labels);
        steps
            .command
            .edits
            .push(connector::creation(provider, create));
        steps
            .command
            .edits
            .extend(set_labels_command(provider, labels));
        Ok(steps)
    }

    /// Adds the commands that change a stored provider.
    fn update(
        &self,
        stored: &Provider,
        provider: &Provider,
        steps: Steps,
        values: StaticValues,
        removals: &Removals<'_>,
    ) -> Result<Steps, Error> {
        let mut steps = self.update_values(stored, provider, steps, values, removals)?;

        let Steps {
            refreshes,
            command,
            changes,
            repeats,
        } = &mut steps;
        let mut labels = difference(&stored.labels, &provider.labels);
        if self.restates_settings() && refreshes.is_empty() {
            labels.extend(self.change.labels.clone());
        }
        command.edits.extend(set_labels_command(provider, labels));

        for refresh in refreshes {
            *repeats = self
                .store_refresh(provider, refresh, command, changes)?
                .or(*repeats);
        }

        if provider.name != stored.name {
            // Whoever refers to the new name cannot wait for a mint.
            if !command.refreshes.is_empty() {
                let problem =
                    "cannot change together with the way of minting; rename the provider first";
                return Err(error::invalid_field("name", problem));
            }
            let id = provider.id;
            let name = provider.name.clone();
            command
                .edits
                .push(Command::RenameProvider(RenameProvider { id, name }));
        }
        Ok(steps)
    }
}

fn set_labels_command(
    provider: &Provider,
    labels: BTreeMap<String, Option<String>>,
) -> Option<Command> {
    let provider = provider.id;
    (!labels.is_empty()).then_some(Command::SetLabels(SetLabels { provider, labels }))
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
