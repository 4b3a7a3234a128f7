//! The request of a login while it is being filled in by the options, by discovery and by the user.
//! It holds only the changes; the cluster merges them with the stored provider.

use std::collections::BTreeMap;

use anyhow::Result;
use evermint_core::id::CredentialKey;
use evermint_core::profile::{Profile, RefreshSpec};
use evermint_core::spent::REFRESH_TOKEN;
use evermint_core::strategy::Strategy;
use evermint_process::exit::{advised, usage};
use evermint_proto::v1;
use tonic::Code;

use super::args::LoginArgs;
use crate::common::context::ClientContext;
use crate::common::hints::hint;
use crate::common::queries;
use crate::common::value::ValueReader;

pub(super) use evermint_core::profile::login::setting;

pub(super) struct Draft {
    pub profile: Profile,
    /// How the profile mints the credential with the chosen strategy.
    pub spec: RefreshSpec,
    pub key: Option<CredentialKey>,
    /// The stored provider; `None` if this login creates it.
    pub known: Option<v1::Provider>,
    /// The stored refresh of this strategy; empty if there is none.
    pub status: v1::RefreshStatus,
    /// Settings and public material to store, by any of their names.
    pub config: BTreeMap<String, String>,
    /// Secrets to store, by any of their names.
    pub credentials: BTreeMap<String, String>,
    /// Settings to delete.
    pub forgotten: Vec<&'static str>,
    /// The token endpoint, if it is given or discovered.
    pub token_url: Option<String>,
    pub revoke_url: Option<String>,
    /// The replay policy, if discovery has found an issuer whose policy is known.
    pub replay: Option<v1::ReplayPolicy>,
    /// Whether the stored client, with its secrets, gives way to another one.
    pub has_new_client: bool,
    /// Whether the cluster receives the redirect.
    pub is_hosted: bool,
}

impl Draft {
    /// Reads the provider and its profile, and takes over the options.
    pub(super) async fn new(
        args: &LoginArgs,
        known: Option<v1::Provider>,
        profile: Profile,
        client: &ClientContext,
    ) -> Result<Self> {
        let mut reader = ValueReader::default();
        let credentials = reader.secret(&args.credential)?;
        let config = reader.plain(&args.config)?;
        reader.warn();

        let key = args.credential_key.as_deref();
        let refreshes = match &known {
            Some(known) => {
                let found = queries::statuses(client, &known.name, key.unwrap_or_default(), true);
                found.await?.refreshes
            }
            None => Vec::new(),
        };

        let is_discovered = known.iter().any(|p| p.config.contains_key(setting::SERVER));
        let stored = if is_discovered {
            refreshes.first()
        } else {
            None
        };
        let strategy = match (args.strategy, &args.identity_provider) {
            (Some(strategy), _) => strategy,
            (None, Some(_)) => Strategy::OAuth2JwtBearer,
            (None, None) => stored
                .and_then(|status| status.strategy.parse().ok())
                .unwrap_or(Strategy::OAuth2RefreshToken),
        };

        let mut refreshes = refreshes.into_iter();
        let status = refreshes.find(|status| status.strategy == strategy.as_str());
        let status = status.unwrap_or_default();
        let key = match key {
            Some(key) => Some(CredentialKey::new(key).map_err(|e| usage(e.to_string()))?),
            None => CredentialKey::new(status.credential_key.as_str()).ok(),
        };

        let spec = profile.refresh_spec(key.as_ref(), strategy).cloned();
        let spec = spec.ok_or_else(|| {
            let id = &profile.id;
            advised(
                format!(
                    "providers of type {id} have no login: {strategy} does not mint their \
                     credentials"
                ),
                format!(
                    "{} lists the secrets that they take instead",
                    hint!("provider profile show {}", id)
                ),
            )
        })?;

        let mut draft = Self {
            profile,
            spec,
            key,
            known,
            status,
            config,
            credentials,
            forgotten: Vec::new(),
            token_url: args.token_url.clone(),
            revoke_url: args.revoke_url.clone(),
            replay: None,
            has_new_client: false,
            is_hosted: false,
        };
        draft.refuse_unused_values()?;
        draft.remember(args);
        Ok(draft)
    }

    /// The provider of this name, if it exists.
    pub(super) async fn provider(
        name: &str,
        client: &ClientContext,
    ) -> Result<Option<v1::Provider>> {
        let request = v1::GetProviderRequest {
            workspace: client.workspace.clone(),
            name: name.to_owned(),
            consistent: false,
        };
        let found = client.gateways.read_unless(Code::NotFound, request).await?;
        Ok(found.and_then(|found| found.provider))
    }

    fn refuse_unused_values(&self) -> Result<()> {
        let profile = &self.profile;
        let material = &self.spec.material;
        let is_material = |name: &str| material.iter().any(|m| m.is_called(name));
        let is_setting = |name: &str| {
            [setting::PAGE, setting::DEVICE_PAGE, setting::SCOPES].contains(&name)
                || [setting::ISSUER, setting::RESPONSE_ISS].contains(&name)
                || profile.config.iter().any(|key| key.is_called(name))
        };
        let is_secret = |name: &str| {
            let mut keys = profile.credentials.iter().flat_map(|c| &c.env_vars);
            name == "client_secret_next" || keys.any(|key| key.as_str() == name)
        };

        let settings = self.config.keys().filter(|name| !is_setting(name));
        let secrets = self.credentials.keys().filter(|name| !is_secret(name));
        if let Some(name) = settings.chain(secrets).find(|name| !is_material(name)) {
            let known = material.iter().map(|m| m.name.as_str());
            let known = known.filter(|name| *name != REFRESH_TOKEN);
            let known = known.chain(profile.config.iter().map(|key| key.name.as_str()));
            return Err(usage(format!(
                "{name} would have no effect: a login of type {} takes {}",
                profile.id,
                known.collect::<Vec<_>>().join(", ")
            )));
        }
        Ok(())
    }

    /// Stores the options of this login as settings, so that the next login can omit them.
    fn remember(&mut self, args: &LoginArgs) {
        let is_first = self.status.strategy.is_empty();
        for (name, value) in [
            (setting::PAGE, args.authorization_endpoint.clone()),
            (
                setting::DEVICE_PAGE,
                args.device_authorization_endpoint.clone(),
            ),
            (
                setting::REDIRECT_URI,
                args.redirect_uri.as_ref().map(ToString::to_string),
            ),
            (
                setting::FLOW,
                (args.device && is_first).then(|| "device".to_owned()),
            ),
            (setting::IDENTITY_PROVIDER, args.identity_provider.clone()),
        ] {
            self.config
                .extend(value.map(|value| (name.to_owned(), value)));
        }

        if args.strategy.is_some() {
            self.forgotten.push(setting::IDENTITY_PROVIDER);
        }
        if args.token_url.is_some() || args.authorization_endpoint.is_some() {
            let discovered = [
                setting::SERVER,
                setting::ISSUER,
                setting::RESPONSE_ISS,
                setting::REGISTRATION,
            ];
            self.forgotten.extend(discovered);
        }
    }

    /// A setting of the last login.
    pub(super) fn stored(&self, name: &str) -> Option<&str> {
        self.known.as_ref()?.config.get(name).map(String::as_str)
    }

    /// A setting as it is going to be.
    pub(super) fn setting(&self, name: &str) -> Option<&str> {
        let stored = if self.forgotten.contains(&name) {
            None
        } else {
            self.stored(name)
        };
        self.config.get(name).map(String::as_str).or(stored)
    }

    pub(super) fn set(&mut self, name: &str, value: impl Into<String>) {
        self.config.insert(name.to_owned(), value.into());
    }

    /// Lets the cluster receive the redirect, at this URI.
    pub(super) fn host(&mut self, redirect_uri: String) {
        self.set(setting::REDIRECT_URI, redirect_uri);
        self.is_hosted = true;
    }

    /// The new value of an item of material, under whichever of its names.
    pub(super) fn given(&self, name: &str) -> Option<&str> {
        let material = self.spec.material.iter().find(|m| m.name == name)?;
        let mut values = self.config.iter().chain(&self.credentials);
        let (_, value) = values.find(|(name, _)| material.is_called(name))?;
        Some(value.as_str())
    }

    /// Sets an item of material, unless it is given or the profile does not have it.
    pub(super) fn offer(&mut self, name: &str, value: &str) {
        if self.given(name).is_some() {
            return;
        }

        let material = self.spec.material.iter().find(|m| m.name == name);
        let values = match material {
            Some(material) if material.secret => &mut self.credentials,
            Some(_) => &mut self.config,
            None => return,
        };
        values.insert(name.to_owned(), value.to_owned());
    }

    /// The request for the provider `name`.
    pub(super) fn request(
        &self,
        name: &str,
        client: &ClientContext,
    ) -> v1::CreateProviderLinkRequest {
        let stale = self
            .forgotten
            .iter()
            .filter(|name| !self.config.contains_key(**name));
        let credentials = self.credentials.clone().into_iter().map(|(name, value)| {
            let expires_at_ms = None;
            (
                name,
                v1::StaticCredential {
                    value,
                    expires_at_ms,
                },
            )
        });

        v1::CreateProviderLinkRequest {
            workspace: client.workspace.clone(),
            provider: name.to_owned(),
            r#type: self.profile.id.to_string(),
            config: self.config.clone(),
            delete_config: stale.map(|name| (*name).to_owned()).collect(),
            credentials: credentials.collect(),
            refresh: Some(v1::ConfigureRefreshRequest {
                credential_key: self
                    .key
                    .as_ref()
                    .map(ToString::to_string)
                    .unwrap_or_default(),
                strategy: self.spec.strategy.to_string(),
                token_url: self.token_url.clone().unwrap_or_default(),
                revoke_url: self.revoke_url.clone().unwrap_or_default(),
                replay: self.replay,
                ..Default::default()
            }),
            ..Default::default()
        }
    }

    /// The scopes of the login; empty for those of the profile.
    pub(super) fn scopes(&self) -> Vec<String> {
        words(self.setting(setting::SCOPES))
    }

    pub(super) fn set_scopes(&mut self, scopes: &[String]) {
        if scopes.is_empty() {
            self.forgotten.push(setting::SCOPES);
        } else {
            self.set(setting::SCOPES, scopes.join(" "));
        }
    }

    /// Takes over settings that the issuer has returned with the login, such as the user's tenant,
    /// unless the command line has set them.
    pub(super) fn connect(
        &mut self,
        found: &BTreeMap<String, Vec<String>>,
        settings: &BTreeMap<String, String>,
    ) -> Result<()> {
        for wanted in &self.spec.login.connection {
            let mut keys = self.profile.config.iter();
            let key = keys.find(|key| key.name == wanted.setting);
            let is_given = key.is_some_and(|key| self.config.keys().any(|n| key.is_called(n)));
            if is_given {
                continue;
            }

            let Some(values) = found.get(&wanted.setting) else {
                continue;
            };
            let value = self.profile.connection_setting(wanted, values, settings);
            let value = value.map_err(|why| anyhow::anyhow!("nothing was changed: {why}"))?;
            self.config
                .extend(value.map(|v| (wanted.setting.clone(), v)));
        }
        Ok(())
    }
}

pub(super) fn words(text: Option<&str>) -> Vec<String> {
    let words = text.unwrap_or_default().split_whitespace();
    words.map(str::to_owned).collect()
}
