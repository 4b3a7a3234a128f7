//! Creates and changes providers. Material is encrypted and stored in a refresh, after the issuer has
//! accepted it; the provider and its refresh are written in one step.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use evermint_core::command::{
    Command, CreateProvider, Kind, NewRefresh, Refusal, ReplaceMaterial, StaticValue,
    UpdateProvider,
};
use evermint_core::credential::Credential;
use evermint_core::id::{
    CredentialId, CredentialKey, Name, ProviderId, ProviderType, TicketId, Workspace,
};
use evermint_core::mint::{FailureClass, MintOrder};
use evermint_core::profile::Profile;
use evermint_core::profile::catalog::CatalogEntry;
use evermint_core::profile::refresh::{Plan, RefreshRequest};
use evermint_core::provider::{Labels, Provider};
use evermint_core::secret::{Sealed, Secret};
use evermint_core::spent::REFRESH_TOKEN;
use evermint_core::time::UnixMs;
use evermint_seal::Context;
use tokio::time::Instant;
use uuid::Uuid;

use super::long_lived::{LongLived, public_text};
use super::material::{Sorted, is_material};
use crate::auth::caller::Call;
use crate::auth::roles::Role;
use crate::error::{self, Error};
use crate::operations::refresh::dry_run::DryRunDeadline;
use crate::operations::refresh::grants::{Draft, keeps_grants};
use crate::operations::refresh::login::DeferredLogin;
use crate::operations::{Operations, Written};
use crate::reason::Reason;
use crate::validate::{RequestValidator, entry};

/// Longest wait for the issuer. After it the provider is created without the issuer's answer.
const CHECK: Duration = Duration::from_secs(10);

type StaticValues = BTreeMap<CredentialKey, PlainValue>;

pub(crate) struct NewProvider {
    pub(crate) labels: Labels,
    pub(crate) name: Name,
    /// The id or an alias of a profile.
    pub(crate) kind: ProviderType,
    /// Settings, and public material.
    pub(crate) config: BTreeMap<String, String>,
    /// Static credentials and material, by any name that the profile declares.
    pub(crate) credentials: BTreeMap<String, PlainValue>,
    /// Further settings of the minted credential.
    pub(crate) refresh: Option<RefreshRequest>,
    pub(crate) options: RegistrationOptions,
}

#[derive(Default)]
pub(crate) struct ProviderChanges {
    /// Labels to set, and with `None` to delete.
    pub(crate) labels: BTreeMap<String, Option<String>>,
    /// The update is refused if the provider has another version.
    pub(crate) expected_version: Option<u64>,
    /// Settings and credentials to add or replace, as in [`NewProvider`].
    pub(crate) config: BTreeMap<String, String>,
    pub(crate) credentials: BTreeMap<String, PlainValue>,
    pub(crate) delete_config: Vec<String>,
    pub(crate) delete_credentials: BTreeSet<CredentialKey>,
    /// Expiry of existing static values; `None` means that they do not expire.
    pub(crate) expires_at: BTreeMap<CredentialKey, Option<UnixMs>>,
    pub(crate) options: RegistrationOptions,
}

/// How material is checked.
#[derive(Default)]
pub(crate) struct RegistrationOptions {
    /// Accepts private keys, client secrets and refresh tokens as static credentials.
    pub(crate) allow_long_lived: bool,
    /// Does not ask the issuer for a token first.
    pub(crate) skip_check: bool,
    /// The refresh token is the code of a hosted login, which the first mint exchanges.
    pub(crate) login: Option<DeferredLogin>,
}

/// A value that an operator gives: a static credential or material.
#[derive(Clone)]
pub(crate) struct PlainValue {
    pub(crate) secret: Secret,
    pub(crate) expires_at: Option<UnixMs>,
}

impl PlainValue {
    /// The value; requests contain only text.
    pub(crate) fn text(&self) -> &str {
        self.secret.expose_str().unwrap_or_default()
    }
}

/// A provider after a change.
pub(crate) struct Registered {
    /// `None` if it was deleted meanwhile.
    pub(crate) provider: Option<Arc<Provider>>,
    /// The credentials whose mint is due by this change.
    pub(crate) refreshed: Vec<Arc<Credential>>,
    /// Whether the change had a refresh token that its credential knew, so that the grant stays.
    pub(crate) is_token_known: bool,
}

/// How an update changes a refresh.
enum RefreshChange {
    /// By the rules that keep a working grant.
    Draft(Box<Draft>),
    /// By this command, below feature level 3.
    Command(Box<Command>),
}

impl Operations {
    /// Creates a provider.
    ///
    /// # Errors
    /// `INVALID_ARGUMENT` lists every invalid field; `FAILED_PRECONDITION` if the issuer refuses the
    /// material. Nothing is created then.
    pub(crate) async fn create_provider(
        &self,
        call: &Call,
        workspace: Workspace,
        mut new: NewProvider,
    ) -> Result<Written<Registered>, Error> {
        let permit = call.require(Role::Maintainer, &workspace)?;
        let id = ProviderId(Uuid::new_v4().as_u128());
        let (skip_check, deferred) = (new.options.skip_check, new.options.login.take());
        let (mut provider, values, refresh) = self.check_new(workspace, id, new)?;
        let labels = self.label_command(call, &provider, &Labels::new())?;
        let mut refreshes = BTreeMap::new();
        if let Some(request) = refresh {
            let (credential, mut plan) =
                self.check_refresh(call, RequestValidator::default(), &provider, request)?;
            if plan.config.strategy.has_lasting_grant() {
                // The refresh token may belong to a provider that exists, so it is not sent before this is known.
                let (state, workspace) = (self.replica.read(true).await?, &provider.workspace);
                if state.provider_named(workspace, &provider.name).is_some() {
                    return Err(Refusal::AlreadyExists(Kind::Provider).into());
                }
                self.refuse_spent_elsewhere(&state, workspace, &credential, &plan)?;
            }
            if !skip_check {
                self.ask_issuer(&credential, &plan).await?;
            }
            let given: Vec<String> = provider.config.keys().cloned().collect();
            if let Some(deferred) = &deferred {
                deferred.add_to(&mut plan.config, &mut plan.secrets);
            } else {
                let login = self.finish_login(&provider, &given, &credential, &mut plan);
                let connection = login.await?;
                provider.config.extend(connection);
            }
            let refresh = NewRefresh {
                material: self.seal_material(&credential, &plan.secrets)?,
                config: plan.config,
            };
            refreshes.insert(credential.key, refresh);
        }
        let command = Command::CreateProvider(CreateProvider {
            id,
            workspace: provider.workspace,
            name: provider.name,
            kind: provider.kind,
            config: provider.config,
            credentials: self.seal_values(id, values)?,
            refreshes,
        });
        let mut written = self.propose(&permit, command).await?;
        if let Some(labels) = labels {
            written = self.propose(&permit, labels).await?;
        }
        Ok(written.map(|_, state| {
            let provider = state.providers.get(&id).cloned();
            let credentials = provider.iter().flat_map(|p| state.credentials_of(p));
            Registered {
                refreshed: credentials
                    .filter(|c| c.refresh.is_some())
                    .cloned()
                    .collect(),
                provider,
                is_token_known: false,
            }
        }))
    }

    /// Checks a provider, and sorts its values into static ones and the request for a refresh.
    pub(crate) fn check_new(
        &self,
        workspace: Workspace,
        id: ProviderId,
        new: NewProvider,
    ) -> Result<(Provider, StaticValues, Option<RefreshRequest>), Error> {
        let (catalog, state) = (&self.ports.catalog, self.state());
        let kind = catalog.canonical(&state, &workspace, &new.kind);
        let found = catalog.of(&state, &workspace, &kind);
        let profile = found.as_ref().map(CatalogEntry::profile);

        let mut validator = RequestValidator::default();
        let sorted = Sorted::new(
            &mut validator,
            profile,
            new.credentials,
            new.config,
            new.refresh,
        );
        if !new.options.allow_long_lived {
            self.refuse_long_lived(&mut validator, &new.name, profile, &sorted.served);
        }
        let values = static_values(&mut validator, sorted.served);
        let config = public(&mut validator, sorted.settings);
        for error in profile.iter().flat_map(|p| p.check_config(&config)) {
            validator.problem(entry("config", &error.field), error.problem);
        }
        validator.finish(|| Some(()))?;

        let provider = Provider {
            id,
            workspace,
            name: new.name,
            kind,
            config,
            credentials: Vec::new(),
            version: 1,
            created_at: self.replica.date(),
            touched: state.meta.position,
            labels: new.labels,
            set: String::new(),
            connector: None,
            connection: None,
        };
        Ok((provider, values, sorted.refresh))
    }

    /// Changes a provider. New material replaces the material of that name in its refresh, or creates a
    /// refresh.
    ///
    /// # Errors
    /// As [`create_provider`](Self::create_provider).
    pub(crate) async fn update_provider(
        &self,
        call: &Call,
        workspace: &Workspace,
        name: &Name,
        changes: ProviderChanges,
    ) -> Result<Written<Registered>, Error> {
        let permit = call.require(Role::Maintainer, workspace)?;
        let provider = self.find::<Provider>(workspace, name).await?;
        let id = provider.id;
        let (catalog, state) = (&self.ports.catalog, self.state());
        let found = catalog.of(&state, workspace, &provider.kind);
        let profile = found.as_ref().map(CatalogEntry::profile);
        let given = changes.credentials.keys().chain(changes.config.keys());
        let refreshed = profile.and_then(|profile| {
            let mut credentials = state.credentials_of(&provider);
            credentials.find(|c| is_for(profile, c, given.clone()))
        });
        let refresh = refreshed.map(|credential| self.current_request(profile, credential));
        let refresh = refresh.transpose()?;
        let current = refresh.as_ref().map(|refresh| refresh.secrets.clone());

        let mut validator = RequestValidator::default();
        let sorted = Sorted::new(
            &mut validator,
            profile,
            changes.credentials,
            changes.config,
            refresh,
        );
        if !changes.options.allow_long_lived {
            self.refuse_long_lived(&mut validator, name, profile, &sorted.served);
        }
        let values = static_values(&mut validator, sorted.served);
        let settings = public(&mut validator, sorted.settings);
        let mut config = config_changes(&mut validator, settings, &changes.delete_config);
        for key in &changes.delete_credentials {
            if values.contains_key(key) {
                validator.problem(
                    entry("delete_credentials", key.as_str()),
                    "is set by the same request",
                );
            }
        }
        let mut merged = provider.as_ref().clone();
        replace_aliases(profile, &merged.config, &mut config);
        for (key, value) in &config {
            match value {
                Some(value) => merged.config.insert(key.clone(), value.clone()),
                None => merged.config.remove(key),
            };
        }
        // A config that became invalid by a changed profile does not block other changes.
        if merged.config != provider.config {
            // Settings such as a base URL decide where live tokens are sent.
            call.require(Role::Editor, workspace)?;
            for error in profile.iter().flat_map(|p| p.check_config(&merged.config)) {
                validator.problem(entry("config", &error.field), error.problem);
            }
        }
        for (name, value) in changes.labels {
            match value {
                Some(value) => merged.labels.insert(name, value),
                None => merged.labels.remove(&name),
            };
        }
        validator.count(
            "labels",
            merged.labels.len(),
            evermint_core::labels::LABELS_MAX,
        );
        validator.finish(|| Some(()))?;
        let labels = self.label_command(call, &merged, &provider.labels)?;

        let (mut refresh, mut connection) = (None, BTreeMap::new());
        let given: Vec<String> = config.keys().cloned().collect();
        if let Some(mut request) = sorted.refresh.filter(|_| sorted.has_material) {
            let login = refreshed.and_then(|credential| kept_login(credential, &request));
            if let Some((credential, sealed)) = login {
                let token = self.open(&Context::material(credential, REFRESH_TOKEN), sealed)?;
                request.secrets.insert(REFRESH_TOKEN.to_owned(), token);
            }
            let (credential, mut plan) =
                self.check_refresh(call, RequestValidator::default(), &merged, request)?;
            let change = if keeps_grants(&state) {
                let mut draft = Draft {
                    credential: credential.clone(),
                    plan,
                    base: refreshed.cloned(),
                    keeps_token: login.is_some(),
                };
                if self.has_new_token(workspace, &draft).await? && !changes.options.skip_check {
                    self.ask_issuer(&credential, &draft.plan).await?;
                }
                if let Some(deferred) = &changes.options.login {
                    deferred.add_to(&mut draft.plan.config, &mut draft.plan.secrets);
                } else {
                    let finished = self.finish_login(&merged, &given, &credential, &mut draft.plan);
                    connection = finished.await?;
                }
                RefreshChange::Draft(Box::new(draft))
            } else if login.is_some() {
                // Only new values are written: a mint can have replaced the others.
                let current = current.unwrap_or_default();
                plan.secrets.remove(REFRESH_TOKEN);
                plan.secrets.retain(|name, secret| {
                    current.get(name).map(Secret::expose) != Some(secret.expose())
                });
                RefreshChange::Command(Box::new(Command::ReplaceMaterial(ReplaceMaterial {
                    material: self.seal_material(&credential, &plan.secrets)?,
                    material_ends: plan.config.material_ends,
                    credential: credential.clone(),
                })))
            } else {
                if !changes.options.skip_check {
                    self.ask_issuer(&credential, &plan).await?;
                }
                let finished = self.finish_login(&merged, &given, &credential, &mut plan);
                connection = finished.await?;
                RefreshChange::Command(Box::new(self.configure_command(&credential, plan)?))
            };
            refresh = Some((credential, change));
        }
        if !connection.is_empty() {
            call.require(Role::Editor, workspace)?;
            config.extend(connection.into_iter().map(|(name, new)| (name, Some(new))));
            replace_aliases(profile, &provider.config, &mut config);
        }
        let deleted = changes.delete_credentials.into_iter();
        let mut credentials: BTreeMap<_, _> = deleted.map(|key| (key, None)).collect();
        let sealed = self.seal_values(id, values)?;
        credentials.extend(sealed.into_iter().map(|(key, value)| (key, Some(value))));
        let expires_at = changes.expires_at;
        let is_more = !(config.is_empty() && credentials.is_empty() && expires_at.is_empty());
        let update = Command::UpdateProvider(UpdateProvider {
            id,
            expected_version: changes.expected_version,
            config,
            credentials,
            expires_at,
        });
        let (refreshed, change) = refresh.unzip();
        let mut written = match change {
            None => self.propose(&permit, update).await?.map(|_, _| false),
            Some(change) => {
                if is_more || changes.expected_version.is_some() {
                    self.propose(&permit, update).await?;
                }
                match change {
                    RefreshChange::Draft(draft) => {
                        self.store_refresh(&permit, workspace, &draft).await?
                    }
                    RefreshChange::Command(command) => {
                        let written = self.propose_between_mints(&permit, *command).await?;
                        written.map(|_, _| false)
                    }
                }
            }
        };
        if let Some(labels) = labels {
            written = self
                .propose(&permit, labels)
                .await?
                .map(|_, _| written.result);
        }
        Ok(written.map(|is_token_known, state| Registered {
            is_token_known,
            provider: state.providers.get(&id).cloned(),
            refreshed: Vec::from_iter(refreshed.and_then(|id| state.credentials.get(&id).cloned())),
        }))
    }

    /// Returns the request that would configure the current refresh, without the refresh token: a running
    /// mint may replace it.
    pub(crate) fn current_request(
        &self,
        profile: Option<&Profile>,
        credential: &Credential,
    ) -> Result<RefreshRequest, Error> {
        let Some(refresh) = &credential.refresh else {
            return Ok(RefreshRequest::default());
        };
        let config = &refresh.config;
        let strategy = config.strategy;
        let known = refresh.material.iter().filter(|(name, _)| {
            let is_replaced = strategy.consumes_material() && *name == REFRESH_TOKEN;
            !is_replaced && self.ports.policy.takes(strategy, name)
        });
        let opened = known.map(|(name, sealed)| {
            let secret = self.open(&Context::material(&credential.id, name), sealed)?;
            Ok((name.clone(), secret))
        });
        let mut material = config.material.clone();
        let spec = profile.and_then(|p| p.refresh_spec(Some(&credential.id.key), strategy));
        for (name, value) in spec.iter().flat_map(|s| s.placed_in(&config.token_url)) {
            material.entry(name).or_insert(value);
        }
        Ok(RefreshRequest {
            key: Some(credential.id.key.clone()),
            strategy: Some(strategy),
            secrets: opened.collect::<Result<_, Error>>()?,

            token_url: config.token_url.clone(),
            revoke_url: config.revoke_url.clone(),
            scopes: config.scopes.clone(),
            material,
            material_ends: config.material_ends.clone(),
            outputs: config.outputs.clone(),
            replay: Some(config.replay),
            timing: config.timing,

            expires_at: None,
        })
    }

    /// Refuses values that mint tokens, or are valid for years, as static credentials.
    fn refuse_long_lived(
        &self,
        validator: &mut RequestValidator,
        name: &Name,
        profile: Option<&Profile>,
        served: &BTreeMap<String, PlainValue>,
    ) {
        for (key, given) in served {
            let Some(kind) = LongLived::of(given.text()) else {
                continue;
            };
            let Some(command) = kind.advice(name.as_str(), profile, &self.ports.catalog) else {
                continue;
            };
            validator.problem(
                format!("{}.value", entry("credentials", key)),
                format_args!(
                    "is {}, which every sandbox of the provider would get. To keep it in the cluster and serve the tokens that it mints: `{command}`. To serve it anyway: --allow-long-lived",
                    kind.name()
                ),
            );
        }
    }

    /// Asks the issuer for a token and discards it, if that does not use up the material. An issuer that
    /// is busy or cannot be reached is no reason to refuse a provider: mints are retried.
    async fn ask_issuer(&self, credential: &CredentialId, plan: &Plan) -> Result<(), Error> {
        let strategy = plan.config.strategy;
        if strategy.consumes_material() || strategy.is_pushed() {
            return Ok(());
        }
        let until = Instant::now() + CHECK;
        let Ok(Ok(_slot)) = tokio::time::timeout_at(until, self.dry_runs.acquire()).await else {
            return Ok(());
        };
        let probed = tokio::select! {
            probed = self.ports.prober.probe(order(credential, plan, until)) => probed,
            () = self.shutdown.cancelled() => return Err(error::shutting_down()),
        };
        if let Some(Err(failure)) = probed.mint
            && let FailureClass::GrantRefused | FailureClass::ConfigRefused = failure.class
        {
            let what = "the issuer refuses the credential";
            return Err(error::not_written(Reason::MaterialRefused, what, &failure));
        }
        Ok(())
    }

    pub(crate) fn seal_values(
        &self,
        provider: ProviderId,
        values: BTreeMap<CredentialKey, PlainValue>,
    ) -> Result<BTreeMap<CredentialKey, StaticValue>, Error> {
        let sealed = values.into_iter().map(|(key, value)| {
            let id = CredentialId { provider, key };
            let sealed = StaticValue {
                sealed: self.seal(&Context::value(&id, &id.key), &value.secret)?,
                expires_at: value.expires_at,
            };
            Ok((id.key, sealed))
        });
        sealed.collect()
    }
}

/// A request to the issuer without a ticket, for a refresh that is not stored yet.
fn order(credential: &CredentialId, plan: &Plan, until: Instant) -> MintOrder {
    MintOrder {
        credential: credential.clone(),
        ticket: TicketId(Uuid::new_v4().as_u128()),
        config: plan.config.clone(),
        secrets: plan.secrets.clone(),
        deadline: Arc::new(DryRunDeadline(until)),
    }
}

/// Checks names and values of static credentials.
fn static_values(
    validator: &mut RequestValidator,
    served: BTreeMap<String, PlainValue>,
) -> BTreeMap<CredentialKey, PlainValue> {
    let mut values = BTreeMap::new();
    for (key, value) in served {
        let field = entry("credentials", &key);
        validator.check_secret(format!("{field}.value"), &value.secret);
        if let Some(key) = validator.parse(field, &key) {
            values.insert(key, value);
        }
    }
    values
}

fn config_changes(
    validator: &mut RequestValidator,
    set: BTreeMap<String, String>,
    deleted: &[String],
) -> BTreeMap<String, Option<String>> {
    let mut changes: BTreeMap<_, _> = set
        .into_iter()
        .map(|(key, value)| (key, Some(value)))
        .collect();
    for key in deleted {
        if changes.get(key).is_some_and(Option::is_some) {
            validator.problem(entry("delete_config", key), "is set by the same request");
        } else {
            changes.insert(key.clone(), None);
        }
    }
    changes
}

/// The refresh token of the present configuration, if the request has no other one. Public material must be the
/// same: a login belongs to one client.
fn kept_login<'a>(
    credential: &'a Credential,
    request: &RefreshRequest,
) -> Option<(&'a CredentialId, &'a Sealed)> {
    let refresh = credential.refresh.as_ref()?;
    let strategy = refresh.config.strategy;
    let is_same = strategy.consumes_material()
        && request.strategy == Some(strategy)
        && !request.secrets.contains_key(REFRESH_TOKEN)
        && refresh
            .config
            .material
            .iter()
            .all(|(name, value)| request.material.get(name) == Some(value));
    let token = refresh.material.get(REFRESH_TOKEN)?;
    is_same.then_some((&credential.id, token))
}

/// Whether one of these names is material of the credential's refresh.
pub(crate) fn is_for<'a>(
    profile: &Profile,
    credential: &Credential,
    mut names: impl Iterator<Item = &'a String>,
) -> bool {
    let refresh = credential.refresh.as_ref();
    let spec =
        refresh.and_then(|r| profile.refresh_spec(Some(&credential.id.key), r.config.strategy));
    names.any(|name| spec.is_some_and(|spec| is_material(spec, name)))
}

/// Deletes settings that the changes contain under another name.
fn replace_aliases(
    profile: Option<&Profile>,
    old: &BTreeMap<String, String>,
    changes: &mut BTreeMap<String, Option<String>>,
) {
    let keys = profile.iter().flat_map(|profile| &profile.config);
    for key in keys {
        let is_changed =
            |(name, value): (&String, &Option<String>)| value.is_some() && key.is_called(name);
        if changes.iter().any(is_changed) {
            for name in old.keys().filter(|name| key.is_called(name)) {
                changes.entry(name.clone()).or_insert(None);
            }
        }
    }
}

/// Checks that settings contain no secrets: every reader of the workspace can see them.
pub(crate) fn public(
    validator: &mut RequestValidator,
    settings: BTreeMap<String, String>,
) -> BTreeMap<String, String> {
    let checked = settings.into_iter().map(|(name, value)| {
        let value = public_text(value).unwrap_or_else(|problem| {
            validator.problem(entry("config", &name), problem);
            String::new()
        });
        (name, value)
    });
    checked.collect()
}
