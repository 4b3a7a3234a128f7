//! Checks a new refresh configuration and completes it from the provider's profile.
//!
//! The input is a `RefreshRequest`, and the result a `Plan`: the configuration to store, with its
//! secrets. The profile's *specification* for the strategy supplies defaults and endpoints. The
//! strategy's own checks are in the minter, which the planner reaches through `ports.policy`.

use std::collections::{BTreeMap, BTreeSet};

use evermint_core::field::FieldError;
use evermint_core::id::{CredentialKey, Workspace};
use evermint_core::identity::{IDENTITY, Identity};
use evermint_core::profile::catalog::CatalogEntry;
use evermint_core::profile::refresh::{Plan, RefreshRequest};
use evermint_core::profile::{MaterialSpec, Profile, RefreshSpec};
use evermint_core::provider::Provider;
use evermint_core::spent::REFRESH_TOKEN;
use evermint_core::strategy::Strategy;

use super::long_lived::{material_text, public_text};
use super::material::declared_name;
use super::planner::Planner;
use crate::validate::{RequestValidator, entry};

const CLIENT_KEY: &str = "client_private_key";
const CLIENT_AUTH: &str = "client_auth";

impl Planner<'_> {
    /// Checks and completes a request, whose stored secrets the caller has already filled in.
    /// Problems go to `validator`. Returns `None` if the profile has no specification for the
    /// request. Without `needs_token`, the refresh token may wait for a login.
    pub(super) fn check_refresh(
        &self,
        validator: &mut RequestValidator,
        provider: &Provider,
        request: RefreshRequest,
        needs_token: bool,
    ) -> Option<Plan> {
        let profile = self.profile;
        let key = request.key.clone();
        if key.is_none() && !validator.has("credential_key") {
            validator.problem("credential_key", "must not be empty");
        }

        // Without a named strategy, take the profile's best one for the identity, or else its first
        // one.
        let usual = || profile?.strategies(key.as_ref()).first().copied();
        let keyless = || {
            let identity = Identity::from_material(&request.material)?;
            let (_, spec) = profile?.minted_with(identity, key.as_ref(), &[])?;
            Some(spec.strategy)
        };
        let strategy = request.strategy.or_else(keyless).or_else(usual);
        if strategy.is_none() && !validator.has("strategy") {
            validator.problem("strategy", "must not be empty");
        }

        // Some strategies need no profile. Any other needs the profile's specification.
        let without_profile = strategy.filter(|s| RefreshRequest::needs_no_profile(*s));
        let spec = match without_profile {
            Some(_) => None,
            None => refresh_spec(validator, provider, profile, key.as_ref(), strategy),
        };

        let request =
            self.sort_by_secrecy(validator, spec.map(|(_, spec)| spec), strategy, request);

        // A connector can leave settings to its users. Dummy values stand in for them during the
        // checks, and are turned back into placeholders at the end.
        let tenancy = self.tenancy(provider, &request.material);
        let mut plan = match (without_profile, spec) {
            (Some(strategy), _) => request.without_profile(strategy),
            (None, Some((profile, spec))) => {
                profile.plan(spec, &tenancy.completed(&provider.config), request)
            }
            (None, None) => return None,
        };

        // Correct the profile's result for what it does not know: a private key stands for the
        // client secret, and an identity needs its subject.
        if plan.secrets.contains_key(CLIENT_KEY) {
            plan.errors.retain(|error| error.field != "client_secret");
        }
        let refused = self.assign_subject(provider, &mut plan.config);
        plan.errors
            .extend(refused.map(|problem| FieldError::new(IDENTITY, problem)));

        // A profile cannot demand scopes of a credential that has minted without any.
        let stored = self
            .credentials()
            .filter(|c| Some(&c.id.key) == key.as_ref());
        if stored
            .flat_map(|c| &c.refresh)
            .any(|r| r.last_mint_at.is_some() && r.config.scopes.is_empty())
        {
            plan.errors.retain(|error| error.field != "scopes");
        }

        // Profiles of other products can have material that the strategy does not take.
        let declared = spec.iter().flat_map(|(_, spec)| &spec.material);
        plan.placed.extend(declared.map(|m| m.name.clone()));
        let policy = &self.ports.policy;
        let strategy = plan.config.strategy;
        plan.secrets
            .retain(|name, _| !plan.placed.contains(name) || policy.takes(strategy, name));

        // Only built-in profiles and those of the platform can allow endpoints.
        if !self
            .catalog_entry
            .is_some_and(CatalogEntry::is_platform_wide)
        {
            plan.config.fixed_urls.clear();
        }

        // Commands and token files are limited to certain workspaces. `None` lifts that limit.
        let workspace = (!self.permissions.spans_workspaces).then_some(&provider.workspace);
        let mut plan = self.check_plan(validator, workspace, plan, needs_token);
        tenancy.leave_open(&mut plan.config);
        Some(plan)
    }

    /// Gives all material its declared name, and moves secrets out of the public material.
    fn sort_by_secrecy(
        &self,
        validator: &mut RequestValidator,
        spec: Option<&RefreshSpec>,
        strategy: Option<Strategy>,
        request: RefreshRequest,
    ) -> RefreshRequest {
        let declared = spec.map_or(&[][..], |spec| &spec.material);
        let rename = |name: String| declared_name(spec, &name).to_owned();
        let is_secret = |name: &str| {
            declared.iter().any(|m| m.secret && m.name == name)
                || strategy.is_some_and(|s| self.ports.policy.is_secret(s, name))
        };

        let mut secrets = BTreeMap::new();
        for (name, secret) in request.secrets {
            let name = rename(name);
            let text = material_text(&name, secret.expose_str().unwrap_or_default());
            let field = entry("secret_material", &name);
            secrets.insert(name, validator.secret(field, text.to_string()));
        }

        let mut public = BTreeMap::new();
        for (name, value) in request.material {
            let name = rename(name);
            let field = entry("material", &name);
            if is_secret(&name) {
                let text = material_text(&name, &value);
                secrets.insert(name, validator.secret(field, text.to_string()));
                continue;
            }
            match public_text(&field, value) {
                Ok(value) => drop(public.insert(name, value)),
                Err(error) => validator.errors(vec![error]),
            }
        }

        // The profile's default authentication is for clients with a secret.
        let has_default = |m: &MaterialSpec| m.name == CLIENT_AUTH && m.default.is_some();
        if secrets.contains_key(CLIENT_KEY) && declared.iter().any(has_default) {
            let auth = public.entry(CLIENT_AUTH.to_owned());
            auth.or_insert_with(|| "private_key_jwt".to_owned());
        }

        RefreshRequest {
            material: public,
            secrets,
            ..request
        }
    }

    /// Adds the checks of the strategy. Each field is reported once.
    fn check_plan(
        &self,
        validator: &mut RequestValidator,
        workspace: Option<&Workspace>,
        mut plan: Plan,
        needs_token: bool,
    ) -> Plan {
        let policy = &self.ports.policy;
        let strategy = plan.config.strategy;

        // Material that only fills a URL template, or has no use, is not passed to the strategy.
        plan.config
            .material
            .retain(|name, _| !plan.placed.contains(name) || policy.takes(strategy, name));
        let awaits_login = !needs_token
            && strategy.consumes_material()
            && !plan.secrets.contains_key(REFRESH_TOKEN);
        let is_waived = |error: &FieldError| awaits_login && error.field == REFRESH_TOKEN;
        plan.errors.retain(|error| !is_waived(error));

        let reported: BTreeSet<String> = plan.errors.iter().map(|e| e.field.clone()).collect();

        // Leave out the errors that only follow from a reported one. Missing material also leaves
        // the URL empty that it would fill, and `client_auth` may need the missing client secret.
        let has_no_url = !reported.is_empty() && plan.config.token_url.is_empty();
        let is_reported = |field: &str| {
            reported.contains(field)
                || (field == "token_url" && has_no_url)
                || (field == "client_auth" && reported.contains("client_secret"))
        };

        let more = policy.check(workspace, &plan.config, &plan.secrets);
        let more = more
            .into_iter()
            .filter(|error| !is_reported(&error.field) && !is_waived(error));
        let mut errors: Vec<_> = plan.errors.drain(..).chain(more).map(in_request).collect();
        errors.retain(|error| !validator.has(&error.field));
        validator.errors(errors);
        plan
    }
}

/// Names the field as in the request, which has material in a map.
fn in_request(error: FieldError) -> FieldError {
    match error.field.as_str() {
        "token_url" | "revoke_url" | "scopes" | "outputs" => error,
        material => FieldError::new(entry("material", material), error.problem),
    }
}

/// The part of the profile that describes this strategy for the credential.
fn refresh_spec<'p>(
    validator: &mut RequestValidator,
    provider: &Provider,
    profile: Option<&'p Profile>,
    key: Option<&CredentialKey>,
    strategy: Option<Strategy>,
) -> Option<(&'p Profile, &'p RefreshSpec)> {
    let Some(profile) = profile else {
        let kind = &provider.kind;
        validator.problem(
            "provider",
            format_args!(
                "is of type {kind}, which no profile describes; import one, or use the type generic-oauth2"
            ),
        );
        return None;
    };
    if let Some(spec) = profile.refresh_spec(key, strategy?) {
        return Some((profile, spec));
    }

    let strategies = profile.strategies(key);
    let known = Vec::from_iter(strategies.iter().map(|s| s.as_str()));
    let offers = match known.as_slice() {
        [] => "only static values".to_owned(),
        known => known.join(", "),
    };
    validator.problem(
        "strategy",
        format_args!("is not one of profile {}, which has {offers}", profile.id),
    );
    None
}
