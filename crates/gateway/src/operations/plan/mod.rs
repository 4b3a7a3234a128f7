//! Plans each change of a provider or a connector: the state and a [`Change`] in, a [`Planned`] change or a refusal out.
//!
//! Planning reads no clock, sends nothing and writes nothing; [`commit`](super::commit) does, and plans again if the
//! state has moved on.

pub(crate) mod change;
mod check;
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
mod normalize;
pub(crate) mod refresh;
mod settings;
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
use evermint_core::id::Position;
use evermint_core::labels::LABELS_MAX;
use evermint_core::profile::Profile;
use evermint_core::profile::catalog::CatalogEntry;
use evermint_core::provider::Provider;
use evermint_core::state::State;
use evermint_core::time::UnixMs;

use self::change::{Change, Subject};
use self::diff::{Changes, difference};
use self::login::PlannedLogin;
use self::normalize::{Intent, LoginStep, Removals, Target, Unchanged};
use self::refresh::PlannedRefresh;
use self::refresh::StoredClient;
use super::objects::missing;
use super::secrets::Sealer;
use crate::auth::roles::Role;
use crate::error::{self, Error};
use crate::ports::Ports;
use crate::validate::RequestValidator;

/// Most users whose connections test one change of a connector.
pub(crate) const TESTERS_MAX: usize = 3;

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
    /// Whether the command is right also if the state was out of date.
    pub(crate) is_independent: bool,
    /// The role that the change needs in its workspace.
    pub(crate) role: Role,
    /// Whether it lets agents send a stored credential to a further place.
    pub(crate) adds_destination: bool,
    /// The refreshes that the request is about, also those that stay as they are.
    pub(crate) refreshes: Vec<PlannedRefresh>,
    /// How a user logs in for the first of them.
    pub(crate) login: PlannedLogin,
    pub(crate) command: ApplyPlan,
    /// The fields that differ, and the warnings.
    pub(crate) changes: Changes,
    /// The position of an identical change that is still being tested.
    pub(crate) repeats: Option<Position>,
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
    change: &'a Change,
    intent: Intent,
    stored: Option<&'a Provider>,
    found: Option<&'a CatalogEntry>,
    profile: Option<&'a Profile>,
    permissions: Permissions,
}

/// Plans a change. Of the `ports`, it uses the catalog, the policy and the keyring.
pub(crate) fn plan(
    state: &State,
    ports: &Ports,
    subject: &Subject,
    change: &Change,
    permissions: Permissions,
) -> Result<Planned, Error> {
    let intent = Intent::of(change.mode);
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
            version: 1,
            created_at: UnixMs(0),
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

    let found = ports.catalog.of(state, workspace, &provider.kind);
    let planner = Planner {
        state,
        ports,
        sealer: Sealer(&ports.keyring),
        intent,
        change,
        stored,
        found: found.as_ref(),
        profile: found.as_ref().map(CatalogEntry::profile),
        permissions,
    };
    planner.plan(provider)
}

/// The stored object that a change is about; `None` if the change creates it.
fn find<'s>(
    state: &'s State,
    subject: &Subject,
    change: &Change,
    target: Target,
) -> Result<Option<&'s Provider>, Error> {
    let named = |name| state.provider_named(&subject.workspace, name);
    let is_connector = change.connector.is_some();
    let kind = if is_connector {
        Kind::Connector
    } else {
        Kind::Provider
    };

    // A declaration keeps its former name in the file after it was renamed.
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
    fn plan(&self, mut provider: Provider) -> Result<Planned, Error> {
        // The operator's own input comes first, so that all of its problems are reported together.
        let removals = self.removals();
        let mut fields = RequestValidator::default();
        let sorted = self.sort(&mut fields, StoredClient::Kept)?;
        let values = self.static_values(&mut fields, &provider, sorted.served);
        self.merge_settings(&mut fields, &mut provider, sorted.settings, &removals);
        self.merge_labels(&mut fields, &mut provider, &removals);
        fields.finish(|| Some(()))?;
        let added = self.added_destinations(&provider)?;

        let mut planned = Planned {
            refreshes: self.refreshes(&provider, sorted.refresh)?,
            provider,
            is_new: self.stored.is_none(),
            is_independent: false,
            role: Role::Maintainer,
            adds_destination: !added.is_empty(),
            login: PlannedLogin::default(),
            command: ApplyPlan::default(),
            changes: Changes::default(),
            repeats: None,
            is_pending: false,
        };

        self.merge_connector(&mut planned, &removals);
        self.select_tenant(&mut planned);
        self.add_login_values(&mut planned)?;
        planned.role = self.role(&planned);
        self.check_issuer(&mut planned)?;
        self.prepare_login(&mut planned)?;
        if self.intent.login == Some(LoginStep::Begin) {
            return Ok(planned);
        }

        self.check_unknown_settings(&mut planned)?;
        self.check_host_selection(&planned)?;
        self.check_narrowings(&planned)?;
        self.describe(&mut planned);
        if planned.adds_destination && !self.change.delete_config.is_empty() {
            planned.changes.warnings.push(format!(
                "the credentials can now be sent to {}",
                listed(&added)
            ));
        }

        match self.stored {
            None => self.create(&mut planned, values)?,
            Some(stored) if stored.is_connector() => self.update_connector(stored, &mut planned)?,
            Some(stored) => self.update(stored, &mut planned, values, &removals)?,
        }

        // A command that rests on the stored object is refused if that has changed meanwhile.
        planned.is_independent = self.is_independent(&planned);
        planned.command.version = match self.stored {
            Some(stored) if !planned.is_independent => Some(stored.version),
            Some(_) | None => self.change.expected_version,
        };
        planned.command.provider = self.stored.map(|stored| stored.id);
        Ok(planned)
    }

    /// Whether the command says all that the request does, and rests on no stored refresh or token.
    fn is_independent(
        &self,
        Planned {
            provider,
            refreshes,
            command,
            ..
        }: &Planned,
    ) -> bool {
        let change = self.change;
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

    /// Whether the command repeats the requested settings and labels that look unchanged. It then needs no version
    /// check, so identical updates do not conflict. Only an editor may overwrite what another caller has just written.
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

    /// Settings and addresses decide where live tokens and users are sent, and names and labels who reads the tokens.
    fn role(&self, planned: &Planned) -> Role {
        let new = &planned.provider;

        let redirects = self.stored.map_or(!new.labels.is_empty(), |old| {
            (&old.name, &old.config, &old.labels) != (&new.name, &new.config, &new.labels)
                || old
                    .connector
                    .as_ref()
                    .zip(new.connector.as_ref())
                    .is_some_and(|(old, new)| !old.looks_like(new))
        });

        // The mint of a hosted login stores the settings that it finds.
        let finds_settings =
            self.change.is_hosted && !planned.is_new && !planned.login.wanted.is_empty();
        if redirects || self.changes_identity(planned) || finds_settings {
            Role::Editor
        } else {
            Role::Maintainer
        }
    }

    /// Adds the warnings, and for a declaration the changed settings and labels.
    fn describe(
        &self,
        Planned {
            provider, changes, ..
        }: &mut Planned,
    ) {
        if self.profile.is_none() && self.change.kind.is_some() {
            changes.warnings.push(format!(
                "no profile describes the type {}, so agents know no API for its credentials; \
                 `evermint provider profile list` shows the types",
                provider.kind
            ));
        }

        let Some(stored) = self.stored else { return };
        if let Some(profile) = self.profile
            && stored.config != provider.config
        {
            changes.warnings.extend(broken_routes(
                self.state,
                (profile, stored),
                (profile, provider),
            ));
        }

        if self.intent.unchanged == Unchanged::Written {
            return;
        }
        changes.compare("name", &stored.name, &provider.name);
        changes.compare("labels", &stored.labels, &provider.labels);
        changes.compare("", &stored.connector, &provider.connector);
        changes.compare("config", &stored.config, &provider.config);
    }

    fn create(&self, planned: &mut Planned, values: values::StaticValues) -> Result<(), Error> {
        let Provider {
            id,
            workspace,
            name,
            kind,
            config,
            ..
        } = planned.provider.clone();

        let mut refreshes = BTreeMap::new();
        for refresh in &planned.refreshes {
            self.claim_token(&planned.provider, refresh, &mut planned.command)?;
            refreshes.insert(refresh.id.key.clone(), self.new_refresh(refresh)?);
        }

        let credentials = self.changed_values(planned, values)?;
        let create = CreateProvider {
            id,
            workspace,
            name,
            kind,
            config,
            credentials,
            refreshes,
        };
        planned
            .command
            .edits
            .push(connector::creation(&planned.provider, create));
        planned.command.edits.extend(labelling(
            &planned.provider,
            difference(&BTreeMap::new(), &planned.provider.labels),
        ));
        Ok(())
    }

    fn update(
        &self,
        stored: &Provider,
        planned: &mut Planned,
        values: values::StaticValues,
        removals: &Removals<'_>,
    ) -> Result<(), Error> {
        self.update_values(stored, planned, values, removals)?;

        let Planned {
            provider,
            refreshes,
            command,
            changes,
            repeats,
            ..
        } = planned;
        let mut labels = difference(&stored.labels, &provider.labels);
        if self.restates_settings() && refreshes.is_empty() {
            labels.extend(self.change.labels.clone());
        }
        command.edits.extend(labelling(provider, labels));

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
            let (id, name) = (provider.id, provider.name.clone());
            command
                .edits
                .push(Command::RenameProvider(RenameProvider { id, name }));
        }
        Ok(())
    }
}

fn labelling(provider: &Provider, labels: BTreeMap<String, Option<String>>) -> Option<Command> {
    let provider = provider.id;
    (!labels.is_empty()).then_some(Command::SetLabels(SetLabels { provider, labels }))
}

/// Describes each route that works with a provider and its profile `before` a change, and not `after` it.
pub(crate) fn broken_routes(
    state: &State,
    before: (&Profile, &Provider),
    after: (&Profile, &Provider),
) -> Vec<String> {
    let routes = state
        .routes
        .values()
        .filter(|route| route.provider == before.1.id);
    let broken = routes.filter_map(|route| {
        let [was, is] = [before, after].map(|(profile, provider)| {
            let key = route.credential.as_ref().or(provider.credentials.first());
            route
                .upstream
                .resolve(Some(profile), provider, &route.model, key)
        });
        let (problem, provider) = (was.ok().and(is.err())?, &before.1.name);
        Some(format!(
            "route {}/{} to provider {provider} stops working: {problem}",
            route.workspace, route.name
        ))
    });
    broken.collect()
}
