//! Makes a provider match its declaration, by the rules that keep a working grant (guarantee G13).

use std::collections::{BTreeMap, BTreeSet};

use evermint_core::command::{Command, CreateProvider, DeleteRefresh, NewRefresh, UpdateProvider};
use evermint_core::credential::{Credential, RefreshConfig};
use evermint_core::id::{CredentialId, CredentialKey, ProviderId, Workspace};
use evermint_core::profile::catalog::CatalogEntry;
use evermint_core::profile::refresh::{Plan, RefreshRequest};
use evermint_core::provider::Provider;
use evermint_core::secret::Secret;
use evermint_core::spent::REFRESH_TOKEN;
use evermint_core::state::State;
use evermint_core::strategy::Strategy;
use evermint_seal::Context;
use evermint_seal::refresh_token::USER_FILE;
use uuid::Uuid;

use super::changes::{Applied, Changes, difference};
use super::login;
use crate::auth::caller::{Call, Permit};
use crate::auth::roles::Role;
use crate::error::{self, Error};
use crate::operations::Operations;
use crate::operations::provider::long_lived::LongLived;
use crate::operations::provider::registration::{NewProvider, PlainValue};
use crate::operations::refresh::grants::Draft;
use crate::validate::{RequestValidator, entry};

/// A provider as it should be. An empty secret stands for the stored one.
pub(crate) struct DeclaredProvider {
    pub(crate) new: NewProvider,
    /// The refreshes beyond that of `new`.
    pub(crate) further: Vec<RefreshRequest>,
}

/// A declaration that has passed all checks.
struct Checked {
    provider: Provider,
    values: BTreeMap<CredentialKey, PlainValue>,
    plans: BTreeMap<CredentialId, Plan>,
}

/// The names of the stored material that a declaration uses, by credential.
type Kept = BTreeMap<CredentialId, BTreeSet<String>>;

impl Operations {
    /// Creates or changes a provider. No issuer is asked: new material has to mint before it replaces a grant.
    /// Also returns the [hashes](Self::grant_hash) of its refresh tokens.
    pub(crate) async fn apply_provider(
        &self,
        call: &Call,
        workspace: &Workspace,
        mut declared: DeclaredProvider,
    ) -> Result<(Applied, Vec<u64>), Error> {
        let permit = call.require(Role::Maintainer, workspace)?;
        let state = self.state();
        let stored = state.provider_named(workspace, &declared.new.name);
        if stored.is_some_and(|stored| !stored.is_plain()) {
            return Err(error::invalid_field("name", "is that of a connector"));
        }
        let (kept, served) = self.fill_in(&state, stored.map(AsRef::as_ref), &mut declared)?;
        let id = stored.map_or_else(|| ProviderId(Uuid::new_v4().as_u128()), |p| p.id);
        if let Some((stored, request)) = stored.zip(declared.new.refresh.as_mut()) {
            login::keep_strategy(&state, stored, request);
        }
        let (provider, values, first) = self.check_new(workspace.clone(), id, declared.new)?;
        // A stored secret keeps its use: material is never served, and a served value goes to no issuer.
        let is_served = |name: &String| values.keys().any(|key| key.as_str() == name.as_str());
        if let Some((name, _)) = served.iter().find(|(name, was)| is_served(name) != **was) {
            let problem = "is not set, and the stored value has another use";
            return Err(error::invalid_field(&entry("credentials", name), problem));
        }
        let (mut plans, mut grants) = (BTreeMap::new(), Vec::new());
        for mut request in first.into_iter().chain(declared.further) {
            let login = self.stored_login(&state, id, &mut request)?;
            let (credential, plan) =
                self.check_refresh(call, RequestValidator::default(), &provider, request)?;
            if plan.config.strategy.consumes_material() && !plan.secrets.contains_key(REFRESH_TOKEN)
            {
                let problem = "is missing; for a login, leave out the material and use `evermint provider login`";
                return Err(error::invalid_field(REFRESH_TOKEN, problem));
            }
            grants.extend(self.grant_hash(workspace, &plan)?);
            let uses_stored = kept.get(&credential).into_iter().flatten().cloned();
            let uses_stored: BTreeSet<String> = uses_stored.chain(login).collect();
            if plans
                .insert(credential.clone(), (plan, uses_stored))
                .is_some()
            {
                return Err(error::invalid_field(
                    &entry("refresh", credential.key.as_str()),
                    "is given twice",
                ));
            }
        }
        if kept
            .keys()
            .any(|credential| !plans.contains_key(credential))
        {
            return Err(error::invalid_field(
                "credential_key",
                "names another credential than that of the stored secrets; give the secrets",
            ));
        }
        let kept = plans
            .iter()
            .map(|(id, (_, kept))| (id.clone(), kept.clone()))
            .collect();
        let plans = plans
            .into_iter()
            .map(|(id, (plan, _))| (id, plan))
            .collect();
        let checked = Checked {
            provider,
            values,
            plans,
        };
        let applied = match stored {
            None => self.create_declared(call, &permit, checked).await,
            Some(stored) => {
                self.update_declared(call, &permit, &state, stored, checked, &kept)
                    .await
            }
        };
        Ok((applied?, grants))
    }

    /// Replaces empty secrets by the stored ones. Also returns each replaced credential, with whether it is served.
    fn fill_in(
        &self,
        state: &State,
        stored: Option<&Provider>,
        declared: &mut DeclaredProvider,
    ) -> Result<(Kept, BTreeMap<String, bool>), Error> {
        let found = stored.and_then(|provider| self.profile_of(provider));
        let profile = found.as_ref().map(CatalogEntry::profile);
        let credentials: Vec<_> = stored
            .iter()
            .flat_map(|p| state.credentials_of(p))
            .collect();
        let (mut kept, mut replaced) = (Kept::new(), BTreeMap::new());
        let mut fill =
            |field: &str, key: Option<&CredentialKey>, name: &str, secret: &mut Secret| {
                for credential in credentials
                    .iter()
                    .filter(|c| key.is_none_or(|key| *key == c.id.key))
                {
                    let Some(refresh) = &credential.refresh else {
                        continue;
                    };
                    let spec = profile.and_then(|p| {
                        p.refresh_spec(Some(&credential.id.key), refresh.config.strategy)
                    });
                    let known =
                        spec.and_then(|spec| spec.material.iter().find(|m| m.is_called(name)));
                    let name = known.map_or(name, |m| m.name.as_str());
                    if let Some(sealed) = refresh.material.get(name) {
                        *secret = self.open(&Context::material(&credential.id, name), sealed)?;
                        kept.entry(credential.id.clone())
                            .or_default()
                            .insert(name.to_owned());
                        return Ok(());
                    }
                }
                Err(error::invalid_field(
                    &entry(field, name),
                    "is not set, and the cluster has no value for it",
                ))
            };
        let key = declared
            .new
            .refresh
            .as_ref()
            .and_then(|refresh| refresh.key.clone());
        let given = declared.new.credentials.iter_mut();
        for (name, value) in given.filter(|(_, value)| value.secret.expose().is_empty()) {
            let served = credentials
                .iter()
                .find(|c| c.id.key.as_str() == name.as_str());
            let served = served.map(|c| self.static_value(c)).transpose()?.flatten();
            replaced.insert(name.clone(), served.is_some());
            match served {
                Some(secret) => value.secret = secret,
                None => fill("credentials", key.as_ref(), name, &mut value.secret)?,
            }
        }
        for request in declared.new.refresh.iter_mut().chain(&mut declared.further) {
            for (name, secret) in request
                .secrets
                .iter_mut()
                .filter(|(_, s)| s.expose().is_empty())
            {
                fill("secret_material", request.key.as_ref(), name, secret)?;
            }
        }
        Ok((kept, replaced))
    }

    /// Adds the stored refresh token to a request without one, since a login may have brought it.
    fn stored_login(
        &self,
        state: &State,
        provider: ProviderId,
        request: &mut RefreshRequest,
    ) -> Result<Option<String>, Error> {
        let id = request
            .key
            .clone()
            .map(|key| CredentialId { provider, key });
        let credential = id.and_then(|id| state.credentials.get(&id));
        let Some((credential, refresh)) = credential.and_then(|c| Some((c, c.refresh.as_ref()?)))
        else {
            return Ok(None);
        };
        let is_given = [REFRESH_TOKEN, USER_FILE].iter().any(|name| {
            request.secrets.contains_key(*name) || request.material.contains_key(*name)
        });
        let token = refresh.material.get(REFRESH_TOKEN).filter(|_| !is_given);
        let Some(sealed) = token else { return Ok(None) };
        let token = self.open(&Context::material(&credential.id, REFRESH_TOKEN), sealed)?;
        request.strategy.get_or_insert(refresh.config.strategy);
        request.secrets.insert(REFRESH_TOKEN.to_owned(), token);
        Ok(Some(REFRESH_TOKEN.to_owned()))
    }

    /// The refresh of a credential as a declaration. Only the names of its secrets are of use.
    pub(crate) fn declared_refresh(
        &self,
        provider: &Provider,
        credential: &Credential,
    ) -> Result<RefreshRequest, Error> {
        let found = self.profile_of(provider);
        let mut request =
            self.current_request(found.as_ref().map(CatalogEntry::profile), credential)?;
        if request.strategy.is_some_and(Strategy::consumes_material) {
            request
                .secrets
                .insert(REFRESH_TOKEN.to_owned(), Secret::from(""));
        }
        Ok(request)
    }

    /// Whether a static value needs `allow_long_lived`.
    pub(crate) fn serves_long_lived(&self, credential: &Credential) -> Result<bool, Error> {
        let value = self.static_value(credential)?;
        Ok(value
            .as_ref()
            .and_then(Secret::expose_str)
            .and_then(LongLived::of)
            .is_some())
    }

    /// The value of a credential that is not minted.
    fn static_value(&self, credential: &Credential) -> Result<Option<Secret>, Error> {
        let (id, value) = (&credential.id, credential.value.as_ref());
        let sealed = value
            .filter(|_| credential.refresh.is_none())
            .and_then(|v| v.outputs.get(&id.key));
        sealed
            .map(|sealed| self.open(&Context::value(id, &id.key), sealed))
            .transpose()
    }

    async fn create_declared(
        &self,
        call: &Call,
        permit: &Permit,
        checked: Checked,
    ) -> Result<Applied, Error> {
        let Checked {
            provider,
            values,
            plans,
        } = checked;
        let labels = self.label_command(call, &provider, &BTreeMap::new())?;
        let mut refreshes = BTreeMap::new();
        for (credential, plan) in plans {
            self.refuse_spent_elsewhere(&self.state(), &provider.workspace, &credential, &plan)?;
            let material = self.seal_material(&credential, &plan.secrets)?;
            refreshes.insert(
                credential.key,
                NewRefresh {
                    material,
                    config: plan.config,
                },
            );
        }
        let create = Command::CreateProvider(CreateProvider {
            id: provider.id,
            workspace: provider.workspace,
            name: provider.name,
            kind: provider.kind,
            config: provider.config,
            credentials: self.seal_values(provider.id, values)?,
            refreshes,
        });
        for command in [create].into_iter().chain(labels) {
            self.propose(permit, command).await?;
        }
        Ok(Applied::Created)
    }

    async fn update_declared(
        &self,
        call: &Call,
        permit: &Permit,
        state: &State,
        stored: &Provider,
        checked: Checked,
        kept: &Kept,
    ) -> Result<Applied, Error> {
        let Checked {
            mut provider,
            values,
            plans,
        } = checked;
        if provider.kind != stored.kind {
            let problem = format!(
                "is {} in the cluster, and cannot be changed; use another name",
                stored.kind
            );
            return Err(error::invalid_field("type", &problem));
        }
        let has_grant = |credential: &Credential| login::has_grant(stored, credential);
        let found = self.profile_of(stored);
        login::keep_settings(
            found.as_ref().map(CatalogEntry::profile),
            stored,
            &mut provider,
        );
        let mut changes = Changes::default();
        changes.compare("config", &stored.config, &provider.config);
        if !changes.is_empty() {
            // Settings such as a base URL decide where live tokens are sent.
            call.require(Role::Editor, &stored.workspace)?;
        }
        changes.compare("labels", &stored.labels, &provider.labels);

        let mut commands = Vec::new();
        let (mut credentials, mut replaced) = (BTreeMap::new(), BTreeMap::new());
        for credential in state
            .credentials_of(stored)
            .filter(|c| !plans.contains_key(&c.id))
        {
            let (key, is_declared) = (&credential.id.key, values.contains_key(&credential.id.key));
            if has_grant(credential) && is_declared {
                let problem = "is minted from a grant, which `evermint provider refresh delete` has to delete first";
                return Err(error::invalid_field(
                    &entry("credentials", key.as_str()),
                    problem,
                ));
            }
            if credential.refresh.is_some() && !has_grant(credential) {
                changes.add(format!("refresh.{key}"), "(minted)", "");
                commands.push(Command::DeleteRefresh(DeleteRefresh {
                    credential: credential.id.clone(),
                }));
            }
            if !has_grant(credential) && !is_declared {
                changes.secret(format!("credentials.{key}"), true, false);
                credentials.insert(key.clone(), None);
            }
        }
        for (key, value) in values {
            let known = state.credentials.get(&CredentialId {
                provider: stored.id,
                key: key.clone(),
            });
            let secret = known.map(|c| self.static_value(c)).transpose()?.flatten();
            let end = known
                .and_then(|c| c.value.as_ref()?.expires_at)
                .map(|at| state.date(at));
            if secret.as_ref().map(Secret::expose) != Some(value.secret.expose()) {
                changes.secret(format!("credentials.{key}"), secret.is_some(), true);
            } else if end != value.expires_at {
                changes.compare(
                    &format!("credentials.{key}.expires_at_ms"),
                    &end,
                    &value.expires_at,
                );
            } else {
                continue;
            }
            replaced.insert(key, value);
        }
        let sealed = self.seal_values(stored.id, replaced)?;
        credentials.extend(sealed.into_iter().map(|(key, value)| (key, Some(value))));
        if !credentials.is_empty() || provider.config != stored.config {
            commands.push(Command::UpdateProvider(UpdateProvider {
                id: stored.id,
                expected_version: None,
                config: difference(&stored.config, &provider.config),
                credentials,
                expires_at: BTreeMap::new(),
            }));
        }
        commands.extend(self.label_command(call, &provider, &stored.labels)?);

        let mut drafts = Vec::new();
        for (credential, mut plan) in plans {
            let (before, kept) = (changes.0.len(), &kept[&credential]);
            let keeps_token = kept.contains(REFRESH_TOKEN) || kept.contains(USER_FILE);
            let known = state.credentials.get(&credential);
            if let Some(refresh) = known.and_then(|known| known.refresh.as_ref()) {
                login::keep_material(&refresh.config, &mut plan.config, keeps_token);
            }
            let draft = Draft {
                credential,
                plan,
                base: None,
                keeps_token,
            };
            self.compare_refresh(state, &stored.workspace, &draft, kept, &mut changes)?;
            drafts.extend((changes.0.len() > before).then_some(draft));
        }
        for command in commands {
            self.propose_between_mints(permit, command).await?;
        }
        for draft in drafts {
            self.store_refresh(permit, &stored.workspace, &draft)
                .await?;
        }
        Ok(Applied::Updated(changes))
    }

    /// Adds what storing a draft would change. A refresh token that the credential has or had is no change.
    fn compare_refresh(
        &self,
        state: &State,
        workspace: &Workspace,
        draft: &Draft,
        kept: &BTreeSet<String>,
        changes: &mut Changes,
    ) -> Result<(), Error> {
        let field = format!("refresh.{}", draft.credential.key);
        let command = self.command_for(state, workspace, draft)?;
        let credential = state.credentials.get(&draft.credential);
        let Some((credential, refresh)) = credential.and_then(|c| Some((c, c.refresh.as_ref()?)))
        else {
            changes.add(field, "", "(minted)");
            return Ok(());
        };
        let stored = self.open_material(credential)?;
        if !kept.is_empty() {
            let names = kept.iter().cloned().collect::<Vec<_>>().join(", ");
            self.check_same_endpoints(refresh, &stored, &draft.plan, &names)?;
        }
        let given = &draft.plan.secrets;
        let (config, set, removed): (_, Vec<&String>, Vec<&String>) = match &command {
            None => return Ok(()),
            Some(Command::AmendRefresh(amend)) => (
                &amend.config,
                amend.material.keys().collect(),
                amend.removed.iter().collect(),
            ),
            Some(_) => {
                let is_new = |name: &&String| {
                    stored.get(*name).map(Secret::expose) != Some(given[*name].expose())
                };
                let is_gone = |name: &&String| {
                    !given.contains_key(*name)
                        && self.ports.policy.takes(refresh.config.strategy, name)
                };
                (
                    &draft.plan.config,
                    given.keys().filter(is_new).collect(),
                    stored.keys().filter(is_gone).collect(),
                )
            }
        };
        // Which endpoints a profile allows is not a setting.
        let settings = |config: &RefreshConfig| RefreshConfig {
            fixed_urls: BTreeSet::new(),
            ..config.clone()
        };
        changes.compare(&field, &settings(&refresh.config), &settings(config));
        for name in set {
            changes.secret(format!("{field}.{name}"), stored.contains_key(name), true);
        }
        for name in removed {
            changes.secret(format!("{field}.{name}"), true, false);
        }
        Ok(())
    }
}
