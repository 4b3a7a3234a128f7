//! Combines what the profile, the stored provider and the request say about a login, and checks it before anybody is
//! sent to the issuer.

use std::collections::BTreeMap;

use evermint_core::connector::LOGIN_SCOPE;
use evermint_core::id::{CredentialId, ProviderId, Workspace};
use evermint_core::profile::catalog::CatalogEntry;
use evermint_core::profile::refresh::{Plan, RefreshRequest};
use evermint_core::profile::{Profile, RefreshSpec};
use evermint_core::provider::Provider;
use evermint_core::secret::Secret;
use evermint_core::spent::REFRESH_TOKEN;
use evermint_core::strategy::Strategy;
use url::Url;

use super::address::web_address;
use crate::auth::caller::Call;
use crate::error::{self, Error};
use crate::operations::Operations;
use crate::operations::provider::material::Sorted;
use crate::operations::provider::registration::{NewProvider, PlainValue, is_for, public};
use crate::validate::{RequestValidator, entry};

pub(crate) use evermint_core::profile::login::setting;

const STRATEGY: Strategy = Strategy::OAuth2RefreshToken;

/// Changes of the settings and the material of a stored login.
#[derive(Clone, Default)]
pub(crate) struct LoginChanges {
    pub(crate) config: BTreeMap<String, String>,
    pub(crate) credentials: BTreeMap<String, PlainValue>,
    pub(crate) delete_config: Vec<String>,
    pub(crate) delete_credentials: Vec<String>,
}

impl LoginChanges {
    pub(crate) fn is_empty(&self) -> bool {
        self.config.is_empty()
            && self.credentials.is_empty()
            && self.delete_config.is_empty()
            && self.delete_credentials.is_empty()
    }
}

/// A checked login. The refresh token in its plan stands for the one that the login will bring.
pub(crate) struct LoginPlan {
    /// With the settings that it is going to have.
    pub(crate) provider: Provider,
    pub(crate) profile: CatalogEntry,
    pub(crate) spec: RefreshSpec,
    pub(crate) credential: CredentialId,
    pub(crate) plan: Plan,
    pub(crate) scopes: Vec<String>,
    /// The names of the given credentials that are not material.
    pub(crate) served: Vec<String>,
}

impl LoginPlan {
    /// The issuer's login page, without the parameters of a login.
    pub(crate) fn page(&self) -> Result<Url, Error> {
        let (config, field) = (&self.provider.config, entry("config", setting::PAGE));
        let own = &self.plan.login.authorization_endpoint;
        match config.get(setting::PAGE).unwrap_or(own).as_str() {
            "" => Err(error::invalid_field(
                &field,
                "is missing, and the profile has no login page",
            )),
            page => web_address(page).map_err(|problem| error::invalid_field(&field, problem)),
        }
    }
}

impl Operations {
    /// Plans the login of a provider or a connector that does not exist yet.
    pub(crate) fn plan_new_login(
        &self,
        call: &Call,
        workspace: Workspace,
        id: ProviderId,
        mut new: NewProvider,
    ) -> Result<LoginPlan, Error> {
        let state = self.state();
        let kind = self.ports.catalog.canonical(&state, &workspace, &new.kind);
        let found = self.ports.catalog.of(&state, &workspace, &kind);
        let profile = found.ok_or_else(no_profile)?;
        let request = new.refresh.get_or_insert_default();
        request.strategy = Some(STRATEGY);
        let spec = spec_of(profile.profile(), request)?;
        add_placeholder(spec, &mut new.credentials)?;
        let (provider, served, request) = self.check_new(workspace, id, new)?;
        let served = served.keys().map(ToString::to_string).collect();
        self.complete_login(call, provider, profile, request, served)
    }

    /// Plans the login of a stored provider or connector, as an update would change it.
    pub(crate) fn plan_login(
        &self,
        call: &Call,
        stored: &Provider,
        mut changes: LoginChanges,
    ) -> Result<LoginPlan, Error> {
        let (state, found) = (
            self.state(),
            self.profile_of(stored).ok_or_else(no_profile)?,
        );
        let profile = found.profile();
        let name = [REFRESH_TOKEN.to_owned()];
        let mut credentials = state.credentials_of(stored);
        let mut request = match credentials.find(|c| is_for(profile, c, name.iter())) {
            Some(credential) => self.current_request(Some(profile), credential)?,
            None => RefreshRequest::default(),
        };
        if request.strategy.is_some_and(|own| own != STRATEGY) {
            let problem = "is minted by a strategy that has no login";
            return Err(error::invalid_field("provider", problem));
        }
        request.strategy = Some(STRATEGY);
        request.material.remove(LOGIN_SCOPE);
        let spec = spec_of(profile, &request)?;
        add_placeholder(spec, &mut changes.credentials)?;
        let mut provider = stored.clone();
        for name in changes
            .delete_config
            .iter()
            .chain(&changes.delete_credentials)
        {
            let declared = spec.material.iter().find(|m| m.is_called(name));
            let material = declared.map_or(name, |m| &m.name);
            provider.config.remove(name);
            request.material.remove(material);
            request.secrets.remove(material);
            request.material_ends.remove(material);
        }
        let mut fields = RequestValidator::default();
        let (credentials, config) = (changes.credentials, changes.config);
        let sorted = Sorted::new(
            &mut fields,
            Some(profile),
            credentials,
            config,
            Some(request),
        );
        for (name, value) in public(&mut fields, sorted.settings) {
            let key = profile.config.iter().find(|key| key.is_called(&name));
            provider
                .config
                .retain(|old, _| key.is_none_or(|key| !key.is_called(old)));
            provider.config.insert(name, value);
        }
        for error in profile.check_config(&provider.config) {
            fields.problem(entry("config", &error.field), error.problem);
        }
        fields.finish(|| Some(()))?;
        let served = sorted.served.into_keys().collect();
        self.complete_login(call, provider, found, sorted.refresh, served)
    }

    fn complete_login(
        &self,
        call: &Call,
        provider: Provider,
        profile: CatalogEntry,
        request: Option<RefreshRequest>,
        served: Vec<String>,
    ) -> Result<LoginPlan, Error> {
        let request = request.unwrap_or_default();
        let spec = spec_of(profile.profile(), &request)?.clone();
        let fields = RequestValidator::default();
        let (credential, mut plan) = self.check_refresh(call, fields, &provider, request)?;
        let scopes = match provider.config.get(setting::SCOPES) {
            Some(own) => own.split_whitespace().map(str::to_owned).collect(),
            None => plan.login.scopes.clone(),
        };
        if scopes.is_empty() && spec.scopes_required {
            let problem = "are missing; this issuer requires at least one: add --scope SCOPE";
            return Err(error::invalid_field("scopes", problem));
        }
        if !scopes.is_empty() && spec.material.iter().any(|m| m.name == LOGIN_SCOPE) {
            let material = &mut plan.config.material;
            material.insert(LOGIN_SCOPE.to_owned(), scopes.join(" "));
        }
        Ok(LoginPlan {
            provider,
            profile,
            spec,
            credential,
            plan,
            scopes,
            served,
        })
    }
}

fn no_profile() -> Error {
    let problem = "is not that of a profile; `evermint provider profile list` shows them";
    error::invalid_field("type", problem)
}

fn spec_of<'p>(profile: &'p Profile, request: &RefreshRequest) -> Result<&'p RefreshSpec, Error> {
    let spec = profile.refresh_spec(request.key.as_ref(), STRATEGY);
    spec.ok_or_else(|| {
        let problem = format!(
            "{} has no login: {STRATEGY} does not mint its credentials",
            profile.id
        );
        error::invalid_field("type", &problem)
    })
}

/// Adds a value for the refresh token, so that the checks of a refresh find nothing missing.
fn add_placeholder(
    spec: &RefreshSpec,
    credentials: &mut BTreeMap<String, PlainValue>,
) -> Result<(), Error> {
    let mut declared = spec.material.iter().filter(|m| m.name == REFRESH_TOKEN);
    let declared = declared.next();
    if let Some(name) = credentials
        .keys()
        .find(|n| declared.is_some_and(|m| m.is_called(n)))
    {
        let problem = "would be replaced by the login; leave it out";
        return Err(error::invalid_field(&entry("credentials", name), problem));
    }
    let placeholder = PlainValue {
        secret: Secret::from("from-the-login"),
        expires_at: None,
    };
    credentials.insert(REFRESH_TOKEN.to_owned(), placeholder);
    Ok(())
}
