//! Merges a request with the stored refresh, and decides which stored secrets may stay.
//!
//! A change usually gives only part of a refresh, such as a new client secret. The stored refresh,
//! its *base*, is turned back into a request, the given values are laid over it, and the result is
//! checked like a new one. A secret that stays is *kept*: the request has only its name, until the
//! stored value is filled in. A refresh is *moved* if it sends its secrets to another endpoint than
//! before, and may then keep none.
//!
//! A *declaration* comes from a file of `evermint apply`, and describes the
//! whole refresh. A *patch* changes single fields.

use std::collections::BTreeSet;

use evermint_core::connector::LOGIN_SCOPE;
use evermint_core::credential::{Credential, Refresh};
use evermint_core::id::CredentialId;
use evermint_core::identity::{IDENTITY, REPLACED};
use evermint_core::profile::login::setting;
use evermint_core::profile::refresh::{Plan, RefreshRequest};
use evermint_core::profile::{Profile, RefreshSpec, TokenUrl};
use evermint_core::provider::Provider;
use evermint_core::spent::REFRESH_TOKEN;
use evermint_core::strategy::Strategy::{self, OAuth2RefreshToken};
use evermint_core::suggest;
use evermint_seal::refresh_token::USER_FILE;

use super::change::Mode;
use super::grant::moved;
use super::material::{Sorted, declared_name, is_material};
use super::names::is_setting;
use super::planner::Planner;
use super::stages::{PlannedRefresh, Token};
use crate::error::{self, Error};
use crate::operations::secrets::Secrets;
use crate::ports::RefreshPolicy;
use crate::validate::{RequestValidator, entry};

/// The names under which a request can remove the scopes of a refresh.
const SCOPES: [&str; 2] = ["scope", "scopes"];

/// The material that makes a token act as a weaker identity.
const IDENTITIES: [&str; 3] = ["role_arn", "service_account_email", "subject"];

/// The material that limits what a token may do.
const LIMITS: [&str; 5] = [
    "permissions",
    "policy",
    "policy_arns",
    "repositories",
    "repository_ids",
];

pub(super) const NOT_STORED: &str = "is not set, and the cluster has no value for it";

/// The request that would configure the refresh of a credential, keeping all of its secrets except
/// for the refresh token.
pub(crate) fn stored_request(
    policy: &dyn RefreshPolicy,
    profile: Option<&Profile>,
    credential: &Credential,
) -> Option<RefreshRequest> {
    let Refresh {
        config,
        material: sealed,
        ..
    } = credential.refresh.as_ref()?;
    let names = sealed
        .keys()
        .filter(|name| *name != REFRESH_TOKEN && policy.takes(config.strategy, name));
    let spec = profile.and_then(|profile| profile.spec_of(credential));
    let mut material = spec.map_or_default(|s| s.placed_in(&config.token_url));
    material.extend(config.material.clone());

    Some(RefreshRequest {
        key: Some(credential.id.key.clone()),
        strategy: Some(config.strategy),
        secrets: Secrets::new(),
        kept: names.cloned().collect(),
        token_url: config.token_url.clone(),
        revoke_url: config.revoke_url.clone(),
        scopes: config.scopes.clone(),
        material,
        material_ends: config.material_ends.clone(),
        outputs: config.outputs.clone(),
        replay: Some(config.replay),
        timing: config.timing,
        ignores_profile_timing: false,
        expires_at: None,
    })
}

/// Whether a request builds on the secrets and settings of the stored OAuth client.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum StoredClient {
    Kept,
    Dropped,
}

impl Planner<'_> {
    /// Sorts the values of the change into static credentials, settings and material. The material
    /// goes into the first refresh, on top of the stored one.
    pub(super) fn sort(
        &self,
        fields: &mut RequestValidator,
        client: StoredClient,
    ) -> Result<Sorted, Error> {
        // The change concerns the refresh if it requests one, deletes material, or has a setting
        // that turns out to be material of an identity.
        let mut request = self.implied_request()?;
        let mut concerns_refresh = request.is_some();

        if let Some((base, stored)) = self.base(request.as_ref()) {
            let spec = self.profile.and_then(|profile| profile.spec_of(base));
            if self.is_declaration() {
                self.keep_strategy(spec, stored, &mut request);
            } else {
                concerns_refresh |= self.deletes_from(base, spec);
                let stored = self.without_former_proof(base, spec, stored);
                request = Some(self.overlay(spec, stored, request.unwrap_or_default(), client));
            }
        }

        let mut settings = self.change.config.clone();
        for value in settings.values_mut() {
            // PEM keeps its last line break.
            if !value.trim().contains('\n') {
                *value = value.trim().to_owned();
            }
        }
        if let Some(request) = &mut request {
            self.sort_identity(request, &mut settings)?;
        }
        concerns_refresh |= settings.len() != self.change.config.len();

        let mut sorted = Sorted {
            served: self.change.credentials.clone(),
            settings,
            refresh: request,
            has_material: false,
        };
        // A request that configures a refresh names its material explicitly, so the profile is not
        // used to find more.
        if let Some(profile) = self.profile
            && self.change.mode != Mode::Configure
        {
            profile.unfold_base_url(&mut sorted.settings);
            sorted.take_material(fields, profile);
        }
        self.check_no_key(&sorted)?;
        self.take_material_of_strategy(&mut sorted);

        // A patch that says nothing about the refresh leaves it alone.
        if self.is_patch() && !concerns_refresh && !sorted.has_material {
            sorted.refresh = None;
        }
        Ok(sorted)
    }

    /// Moves the new settings that only the strategy declares, such as `param.tenant`, into the
    /// refresh.
    fn take_material_of_strategy(&self, sorted: &mut Sorted) {
        let Some((profile, request)) = self.profile.zip(sorted.refresh.as_mut()) else {
            return;
        };
        let Some(strategy) = request.strategy else {
            return;
        };

        let taken = sorted.settings.extract_if(.., |name, value| {
            let is_stored = (self.stored).is_some_and(|old| old.config.get(name) == Some(value));
            !(is_stored || is_setting(profile, name)) && self.ports.policy.takes(strategy, name)
        });
        for (name, value) in taken {
            request.material.insert(name, value);
            sorted.has_material = true;
        }
    }

    /// Whether the change deletes material or the scopes of a credential's refresh.
    fn deletes_from(&self, credential: &Credential, spec: Option<&RefreshSpec>) -> bool {
        self.deleted_material().any(|name| {
            let mut stored = credential.refresh.iter();
            SCOPES.contains(&name.as_str())
                || spec.is_some_and(|spec| is_material(spec, name))
                || stored.any(|refresh| refresh.config.material.contains_key(name))
        })
    }

    /// The first refresh of the change, or the one that its login, its settings or its identity
    /// imply.
    fn implied_request(&self) -> Result<Option<RefreshRequest>, Error> {
        if self.user_key().is_some() {
            self.check_user_keys()?;
            return Ok(None);
        }

        let change = self.change;
        let mut request = change.refreshes.first().cloned();

        // Plan the refresh of a connector only if the change affects its OAuth app. One that a
        // changed profile has made invalid then still takes other changes.
        let changes_app = change.connector.as_ref().is_some_and(|connector| {
            connector.keep_alive_ms.is_some()
                || change.given().chain(change.deleted()).next().is_some()
        });
        if changes_app || self.is_login() {
            self.check_login(request.get_or_insert_default())?;
        }

        // Without its refresh token, only the login page tells a new app for users from one for
        // client credentials.
        let declares_app = self.is_declaration()
            && self.stored.is_none()
            && change.config.contains_key(setting::PAGE);
        if declares_app && let Some(request) = &mut request {
            request.strategy.get_or_insert(OAuth2RefreshToken);
        }

        request = request.or_else(|| self.rescoped());
        self.ask_for_identity(&mut request);
        Ok(request)
    }

    /// Gives a declaration the stored strategy if it relies on stored secrets. Without its refresh
    /// token, for example, a client would look like one for client credentials.
    fn keep_strategy(
        &self,
        spec: Option<&RefreshSpec>,
        stored: RefreshRequest,
        request: &mut Option<RefreshRequest>,
    ) {
        let has_grant = stored.strategy.is_some_and(Strategy::has_long_lived_grant);
        let describes_grant = has_grant && request.is_some() && self.asked_identity().is_none();
        let needs_stored_secret = self.change.credentials.iter().any(|(name, value)| {
            spec.is_some_and(|spec| is_material(spec, name)) && (has_grant || value.is_kept())
        });

        if describes_grant || needs_stored_secret {
            let request = request.get_or_insert_default();
            request.key = stored.key;
            request.strategy = stored.strategy;
        }
    }

    /// The names to delete that are neither settings nor credentials.
    fn deleted_material(&self) -> impl Iterator<Item = &String> {
        self.change.deleted().filter(|name| {
            let mut settings = self.stored.iter().flat_map(|stored| stored.config.keys());
            !settings.any(|other| self.is_same_setting(name, other))
                && self.credentials().all(|c| c.id.key.as_str() != *name)
        })
    }

    /// The credential whose stored refresh a request builds on, with that refresh as a request.
    /// `None` if the request names another strategy than the stored one.
    fn base(&self, request: Option<&RefreshRequest>) -> Option<(&Credential, RefreshRequest)> {
        let key = request.and_then(|r| r.key.as_ref());
        let strategy = request.and_then(|r| r.strategy);
        self.credentials().find_map(|credential| {
            let stored_strategy = credential.refresh.as_ref()?.config.strategy;
            let spec = self.profile.and_then(|profile| profile.spec_of(credential));
            let mut names = self.change.given();

            // Without a key, a request means the first refresh that has its strategy, or that takes
            // one of the given or deleted names as material.
            let is_meant = key.map_or_else(
                || {
                    strategy.is_some()
                        || self.deletes_from(credential, spec)
                        || names.any(|name| {
                            spec.is_some_and(|spec| is_material(spec, name))
                                || (name.starts_with("param.")
                                    && self.ports.policy.takes(stored_strategy, name))
                        })
                },
                |key| *key == credential.id.key,
            );
            if !is_meant || strategy.is_some_and(|strategy| strategy != stored_strategy) {
                return None;
            }

            Some((
                &**credential,
                stored_request(&*self.ports.policy, self.profile, credential)?,
            ))
        })
    }

    /// The stored request, with everything that `given` contains.
    fn overlay(
        &self,
        spec: Option<&RefreshSpec>,
        mut stored: RefreshRequest,
        given: RefreshRequest,
        client: StoredClient,
    ) -> RefreshRequest {
        fn or<T: Default + PartialEq>(given: T, stored: T) -> T {
            if given == T::default() { stored } else { given }
        }

        for name in given.material_names().chain(self.deleted_material()) {
            let replaced = declared_name(spec, name);
            stored.retain_material(|name| name != replaced);
        }
        if (self.deleted_material()).any(|name| SCOPES.contains(&name.as_str())) {
            stored.scopes.clear();
        }

        // Drop all secrets, and the options of the old client such as `client_auth`. At another
        // token endpoint, drop what described the old issuer too.
        if client == StoredClient::Dropped {
            stored.kept.clear();
            stored.material_ends.clear();
            stored
                .material
                .retain(|name, _| name == "client_id" || !name.starts_with("client_"));
            if given.token_url != stored.token_url {
                (stored.revoke_url, stored.replay, stored.scopes) = Default::default();
            }
        }

        // The profile makes its endpoints from the new values.
        if spec.is_some_and(|spec| matches!(spec.token_url, TokenUrl::Template(_))) {
            stored.token_url.clear();
        }
        if spec.is_some_and(|spec| !spec.revoke_url.is_empty()) {
            stored.revoke_url.clear();
        }

        stored.material.extend(given.material);
        stored.secrets.extend(given.secrets);
        stored.material_ends.extend(given.material_ends);
        RefreshRequest {
            expires_at: given.expires_at,
            token_url: or(given.token_url, stored.token_url),
            revoke_url: or(given.revoke_url, stored.revoke_url),
            scopes: or(given.scopes, stored.scopes),
            outputs: or(given.outputs, stored.outputs),
            replay: given.replay.or(stored.replay),
            timing: given.timing.or(stored.timing),
            ignores_profile_timing: given.ignores_profile_timing,
            ..stored
        }
    }

    /// Checks all refreshes of the change. `first` is the first one, as [`sort`](Self::sort) has
    /// completed it. No stored secret goes to another place than before (guarantee G13).
    pub(super) fn refreshes(
        &self,
        provider: &Provider,
        first: Option<RefreshRequest>,
    ) -> Result<Vec<PlannedRefresh>, Error> {
        let mut planned = Vec::new();
        if let Some(first) = first {
            planned.push(self.first_refresh(provider, first)?);
        }
        for request in self.change.refreshes.iter().skip(1) {
            let next = self.refresh(provider, request.clone())?;
            if planned.iter().any(|other| other.id == next.id) {
                return Err(error::invalid_field(
                    &entry("refresh", next.id.key.as_str()),
                    "is given twice",
                ));
            }
            planned.push(next);
        }

        match planned
            .iter()
            .find(|refresh| refresh.is_moved && !refresh.kept.is_empty())
        {
            Some(refresh) => Err(moved(&Vec::from_iter(refresh.kept.clone()).join(", "))),
            None => Ok(planned),
        }
    }

    /// Plans the first refresh of the change. `merged` is its request on top of the stored refresh.
    fn first_refresh(
        &self,
        provider: &Provider,
        mut merged: RefreshRequest,
    ) -> Result<PlannedRefresh, Error> {
        let stored_material = |new: &PlannedRefresh| {
            let (_, old) = self.stored_refresh(&new.id)?;
            Some(&old.config.material)
        };

        // A request that is complete by itself replaces the stored proof, and keeps the rest.
        if self.change.mode == Mode::Configure
            && let [given] = &self.change.refreshes[..]
        {
            let alone = self.refresh(provider, given.clone());
            let has_material = !(given.material.is_empty() && given.secrets.is_empty());
            let is_complete = alone.as_ref().is_ok_and(|alone| {
                // Without any secret, it only changes settings of the same client.
                let omits_secrets = alone.plan.secrets.is_empty()
                    && !merged.kept.is_empty()
                    && stored_material(alone) == Some(&alone.plan.config.material);
                (has_material || given.strategy.is_some())
                    && alone.kept.is_empty()
                    && !omits_secrets
            });
            if is_complete {
                merged = self.with_own_proof(given, merged, &alone?);
            }
        }

        let mut new = self.refresh(provider, merged.clone())?;
        if !self.is_declaration()
            && !self.is_login()
            && let Some(restricted) = self.with_restrictions(provider, merged, &new)?
        {
            new = self.refresh(provider, restricted)?;
        }

        // A login at another issuer or with another client starts without the stored client's
        // secrets. Discovery can register another client at the same issuer.
        let is_registered = provider.config.contains_key(setting::SERVER)
            && stored_material(&new).is_some_and(|old| {
                old.get("client_id") != new.plan.config.material.get("client_id")
            });
        if self.is_login() && provider.is_plain() && (new.is_moved || is_registered) {
            let anew = self
                .sort(&mut RequestValidator::default(), StoredClient::Dropped)?
                .refresh;
            return self.refresh(provider, anew.unwrap_or_default());
        }
        Ok(new)
    }

    /// Removes the stored secrets and their options from `merged`, because the request `given` has
    /// its own. `alone` is the plan of that request without the stored refresh.
    fn with_own_proof(
        &self,
        given: &RefreshRequest,
        mut merged: RefreshRequest,
        alone: &PlannedRefresh,
    ) -> RefreshRequest {
        let Some((credential, Refresh { config: old, .. })) = self.stored_refresh(&alone.id) else {
            return given.clone();
        };

        // The material of a command describes only that command.
        let strategy = alone.plan.config.strategy;
        if strategy != old.strategy || RefreshRequest::needs_no_profile(strategy) {
            return given.clone();
        }

        let secrets = merged.kept.clone();
        merged.retain_material(|name| {
            let is_proof = secrets.contains(name)
                || (REPLACED.contains(&name) && !IDENTITIES.contains(&name))
                || name.starts_with("client_")
                || name == IDENTITY;
            !is_proof || given.material_names().any(|own| own == name)
        });
        merged.material_ends.clone_from(&given.material_ends);

        if given.scopes.is_empty() && self.chosen_scopes(credential).is_empty() {
            merged.scopes.clear();
        }
        if !given.token_url.is_empty() && given.token_url != old.token_url {
            merged.revoke_url.clone_from(&given.revoke_url);
            merged.replay = given.replay;
        }
        merged
    }

    /// The scopes of a stored refresh, unless they are those of its profile.
    fn chosen_scopes(&self, credential: &Credential) -> Vec<String> {
        let Some(stored) = stored_request(&*self.ports.policy, self.profile, credential) else {
            return Vec::new();
        };
        let are_usual = self.profile.zip(self.stored).is_some_and(|(profile, old)| {
            profile.spec_of(credential).is_some_and(|spec| {
                spec.selected(profile, &old.config, &stored.material).scopes == stored.scopes
            })
        });
        if are_usual { Vec::new() } else { stored.scopes }
    }

    /// `request` with the restrictions of the stored refresh, if its plan `new` has another strategy.
    ///
    /// # Errors
    /// If that strategy cannot apply one of the [`LIMITS`].
    fn with_restrictions(
        &self,
        provider: &Provider,
        mut request: RefreshRequest,
        new: &PlannedRefresh,
    ) -> Result<Option<RefreshRequest>, Error> {
        let strategy = new.plan.config.strategy;
        let Some((credential, Refresh { config: old, .. })) = self.stored_refresh(&new.id) else {
            return Ok(None);
        };
        if old.strategy == strategy {
            return Ok(None);
        }

        let is_deleted = |name: &str| self.deleted_material().any(|deleted| deleted == name);
        for (name, value) in &old.material {
            let is_limit = LIMITS.contains(&name.as_str());
            let is_replaced = new.plan.config.material.contains_key(name) || is_deleted(name);
            if is_replaced || !(is_limit || IDENTITIES.contains(&name.as_str())) {
                continue;
            }

            if self.ports.policy.takes(strategy, name) {
                request.material.insert(name.clone(), value.clone());
            } else if is_limit {
                let removal =
                    suggest!("provider update {} --remove-config {}", provider.name, name);
                let problem = format!(
                    "cannot apply the stored {name}; to do without that limit, first run {}",
                    removal.in_workspace(&provider.workspace)
                );
                return Err(error::invalid_field("strategy", &problem));
            }
        }

        if request.scopes.is_empty()
            && !RefreshRequest::needs_no_profile(strategy)
            && !SCOPES.into_iter().any(is_deleted)
        {
            request.scopes = self.chosen_scopes(credential);
        }
        Ok(Some(request))
    }

    /// Fills in the stored secrets of a request, and checks it.
    fn refresh(
        &self,
        provider: &Provider,
        mut request: RefreshRequest,
    ) -> Result<PlannedRefresh, Error> {
        let known = self
            .credentials()
            .find(|c| request.key.as_ref() == Some(&c.id.key));
        let old = known.and_then(|credential| credential.refresh.as_ref());
        let stored = known
            .map(|c| self.sealer.open_material(c))
            .transpose()?
            .unwrap_or_default();
        let spec = known.and_then(|credential| self.profile?.spec_of(credential));

        // The stored refresh token stays unless the request or its login brings another one.
        let lacks_token = !request
            .material_names()
            .any(|name| [REFRESH_TOKEN, USER_FILE].contains(&declared_name(spec, name)));
        // The stored strategy, or `None` if the request names another one.
        let old_strategy = old
            .map(|old| old.config.strategy)
            .filter(|old| request.strategy.is_none_or(|new| new == *old));
        if lacks_token
            && old_strategy.is_some()
            && stored.contains_key(REFRESH_TOKEN)
            && !self.is_login()
        {
            request.strategy = old_strategy;
            request.kept.insert(REFRESH_TOKEN.to_owned());
        }
        let kept = fill_in_kept(&mut request, spec, &stored)?;

        if self.is_login() && request.strategy != Some(OAuth2RefreshToken) {
            // No user grants the scopes in such a login, so each mint asks for them.
            let scopes = provider
                .config
                .get(setting::SCOPES)
                .map(|text| text.split_whitespace().map(str::to_owned));
            request.scopes = scopes.map_or(request.scopes, Iterator::collect);
        }

        // Decide whether a missing refresh token is an error. An OAuth app may lack one until
        // somebody logs in, but such an app must not replace a working grant. A login has one only
        // in its last step, and a connector never, because its users bring their own.
        let may_await_login = (self.is_declaration() || old_strategy.is_some())
            && !known.is_some_and(|credential| credential.has_working_grant());
        let needs_token = match self.change.mode {
            Mode::Login => true,
            Mode::BeginLogin => false,
            _ => !may_await_login && self.change.connector.is_none(),
        };

        let mut fields = self.change.problems.clone();
        let key = request.key.clone();
        let plan = self.check_refresh(&mut fields, provider, request, needs_token);
        let (key, mut plan) = fields.finish(|| key.zip(plan))?;

        // A file of `evermint apply` cannot state what a login has found out, so that is kept for
        // as long as the refresh has not moved.
        let is_moved = old.is_some_and(|old| self.is_moved(old, &stored, &plan));
        if let Some(old) = old
            && self.is_declaration()
            && !is_moved
        {
            keep_login_facts(old, &kept, &mut plan);
        }

        let id = CredentialId {
            provider: provider.id,
            key,
        };
        Ok(PlannedRefresh {
            id,
            plan,
            stored,
            kept,
            is_moved,
            token: Token::New,
            is_unchanged: false,
        })
    }

    /// Whether `plan` would send the secrets to another place than the stored refresh does.
    fn is_moved(&self, old: &Refresh, stored: &Secrets, plan: &Plan) -> bool {
        let old = &old.config;
        let new = &plan.config;
        let policy = &self.ports.policy;

        // A revocation endpoint receives secrets too. A new one does no harm if a trusted profile
        // has fixed it.
        let revocation = &new.revoke_url;
        let has_safe_revocation = revocation.is_empty()
            || *revocation == old.revoke_url
            || new.fixed_urls.contains(revocation);
        // The material of a GitHub App only selects an installation below the API in `token_url`.
        let has_fixed_api = old.strategy == Strategy::GitHubAppInstallation;
        (old.strategy, &old.token_url) != (new.strategy, &new.token_url)
            || !has_safe_revocation
            || (!has_fixed_api
                && policy.endpoints(old, stored) != policy.endpoints(new, &plan.secrets))
            // The material of this strategy names the command that gets the secrets.
            || (old.strategy == Strategy::Exec && old.material != new.material)
    }
}

/// Gives the kept secrets of a request their stored values. Returns their names in the strategy.
fn fill_in_kept(
    request: &mut RefreshRequest,
    spec: Option<&RefreshSpec>,
    stored: &Secrets,
) -> Result<BTreeSet<String>, Error> {
    let mut kept = BTreeSet::new();
    for given in std::mem::take(&mut request.kept) {
        let name = declared_name(spec, &given);
        let absent = || error::invalid_field(&entry("secret_material", name), NOT_STORED);
        let secret = stored.get(name).ok_or_else(absent)?;
        request.secrets.insert(name.to_owned(), secret.clone());
        kept.insert(name.to_owned());
    }
    Ok(kept)
}

/// Keeps what no file declares: the scopes of a login, and the expiry of its refresh token.
fn keep_login_facts(old: &Refresh, kept: &BTreeSet<String>, plan: &mut Plan) {
    if let Some((name, scopes)) = old.config.material.get_key_value(LOGIN_SCOPE) {
        plan.config
            .material
            .entry(name.clone())
            .or_insert_with(|| scopes.clone());
    }

    if let Some((name, end)) = old.config.material_ends.get_key_value(REFRESH_TOKEN)
        && kept.contains(name)
    {
        plan.config
            .material_ends
            .entry(name.clone())
            .or_insert(*end);
    }
}
