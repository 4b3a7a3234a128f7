//! Turns the [`RefreshRequest`] of an operator into a complete [`Plan`], with the defaults and
//! endpoints of a profile.
//!
//! The gateway calls `Profile::plan` whenever a refresh is configured or changed. The plan's
//! `RefreshConfig` is what the cluster stores, so a later change of the profile cannot redirect the
//! refresh's secrets.
//!
//! A profile gives its endpoints as *templates*, such as `https://{subdomain}.example.com/token`,
//! whose placeholders are filled from public material and settings. An endpoint is *fixed* if the
//! profile alone decides its host. Replicas call any other endpoint only if their configuration
//! allows it.

use std::collections::{BTreeMap, BTreeSet};

use super::login::{ConnectionValue, LoginRules, ValueSource};
use super::{Format, Profile, ProfileCredential, RefreshSpec, TokenUrl, template};
use crate::credential::RefreshConfig;
use crate::field::FieldError;
use crate::id::CredentialKey;
use crate::identity::{self, Identity};
use crate::secret::Secret;
use crate::strategy::{ReplayPolicy, Strategy};
use crate::time::CalendarMs;
use crate::timing::RefreshTiming;
use crate::upstream::UpstreamUrl;

/// The configuration that an operator requests. Empty and `None` stand for the profile's value.
#[derive(Clone, Debug, Default)]
pub struct RefreshRequest {
    /// The credential to refresh.
    pub key: Option<CredentialKey>,
    /// `None` selects the first strategy of the profile.
    pub strategy: Option<Strategy>,
    /// The expiry of the value that is served now. `None` leaves it unchanged, and `Some(None)`
    /// means that it never expires.
    pub expires_at: Option<Option<CalendarMs>>,
    /// The issuer's token endpoint.
    pub token_url: String,
    /// The issuer's revocation endpoint.
    pub revoke_url: String,
    /// The requested scopes.
    pub scopes: Vec<String>,
    /// Public material by name.
    pub material: BTreeMap<String, String>,
    /// Secret material by name.
    pub secrets: BTreeMap<String, Secret>,
    /// The names of the secrets that keep their stored values. The planner fills these in.
    pub kept: BTreeSet<String>,
    /// The environment variables for additional outputs, by output.
    pub outputs: BTreeMap<String, CredentialKey>,
    /// The expiry of material, if known.
    pub material_ends: BTreeMap<String, CalendarMs>,
    /// Whether the issuer accepts a refresh token that was already used.
    pub replay: Option<ReplayPolicy>,
    /// When tokens are replaced.
    pub timing: RefreshTiming,
    /// Whether the gaps in `timing` stay unset instead of taking the profile's defaults.
    pub ignores_profile_timing: bool,
}

/// The completed configuration.
#[derive(Clone, Debug)]
pub struct Plan {
    /// The configuration for the log. Its fixed endpoints count only if the profile
    /// [`is_platform_wide`](super::catalog::CatalogEntry::is_platform_wide).
    pub config: RefreshConfig,
    /// Secret material by name, which is sealed for the log.
    pub secrets: BTreeMap<String, Secret>,
    /// See [`RefreshRequest::expires_at`].
    pub expires_at: Option<Option<CalendarMs>>,
    /// The names of the placeholders in the endpoints' templates. Material with such a name is in
    /// use, even if the strategy does not need it.
    pub placed: BTreeSet<String>,
    /// The endpoints and scopes with which a user logs in.
    pub login: LoginSpec,
    /// All problems that the profile shows. Fields are `token_url`, `revoke_url` and names of
    /// material. With an error, `config` is not usable.
    pub errors: Vec<FieldError>,
}

/// The endpoints and scopes with which a user logs in, to create a grant with a refresh token.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct LoginSpec {
    /// The login page; empty if there is none, or if a setting for it is missing.
    pub authorization_endpoint: String,
    /// The endpoint for logins on another device; empty if there is none, or if a setting for it is
    /// missing.
    pub device_authorization_endpoint: String,
    /// The scopes of the login.
    pub scopes: Vec<String>,
    /// The profile's rules with the values of their placeholders. Those that lack a value are left
    /// out.
    pub rules: LoginRules,
}

impl RefreshRequest {
    /// The names of all its material: public, secret and kept.
    pub fn material_names(&self) -> impl Iterator<Item = &String> {
        self.material
            .keys()
            .chain(self.secrets.keys())
            .chain(&self.kept)
    }

    /// Removes the material whose name `stays` rejects, together with its expiry.
    pub fn retain_material(&mut self, stays: impl Fn(&str) -> bool) {
        self.material.retain(|name, _| stays(name));
        self.secrets.retain(|name, _| stays(name));
        self.kept.retain(|name| stays(name));
        self.material_ends.retain(|name, _| stays(name));
    }

    /// Whether a strategy works without a profile, because it has no token endpoint.
    pub fn needs_no_profile(strategy: Strategy) -> bool {
        matches!(strategy, Strategy::Exec | Strategy::External)
    }

    /// Creates the configuration without a profile.
    pub fn without_profile(self, strategy: Strategy) -> Plan {
        Plan {
            secrets: self.secrets,
            expires_at: self.expires_at,
            placed: BTreeSet::new(),
            login: LoginSpec::default(),
            errors: Vec::new(),
            config: RefreshConfig {
                revoke_url: self.revoke_url,
                scopes: self.scopes,
                material: self.material,
                material_ends: self.material_ends,
                outputs: self.outputs,
                replay: self.replay.unwrap_or_default(),
                timing: self.timing,
                ..RefreshConfig::new(strategy, self.token_url)
            },
        }
    }
}

impl RefreshSpec {
    /// Whether its issuer is Microsoft Entra.
    pub fn is_of_entra(&self) -> bool {
        self.material.iter().any(|m| m.name == "tenant_id")
    }

    /// The default timing. Profiles store it in seconds.
    pub fn timing(&self) -> RefreshTiming {
        let millis = |secs: Option<u64>| secs.map(|secs| secs.saturating_mul(1000));
        RefreshTiming {
            refresh_before_ms: millis(self.refresh_before_secs),
            not_before_ms: millis(self.not_before_secs),
            max_lifetime_ms: millis(self.max_lifetime_secs),
        }
    }

    /// Recovers the material that was filled into `token_url`, such as a tenant, because it is not
    /// stored separately.
    pub fn placed_in(&self, token_url: &str) -> BTreeMap<String, String> {
        let TokenUrl::Template(template) = &self.token_url else {
            return BTreeMap::new();
        };
        let variants = self.behavior.variants.iter().map(|v| &v.token_url);
        let mut templates = std::iter::once(template).chain(variants);

        // Prefer a template that matches the whole URL. Otherwise, read as much of the URL as
        // matches the default template.
        let read = templates.find_map(|template| template::read_whole(template, token_url));
        let read = read.or_else(|| Some(template::read(template, token_url)?.values));

        let is_material = |name: &String| self.material.iter().any(|m| m.name == *name);
        let values = read.into_iter().flatten();
        values.filter(|(name, _)| is_material(name)).collect()
    }
}

/// Fills the placeholders of `rules`, and leaves out the entries that lack a value. `url` fills a
/// URL template, and `value` looks up a name.
fn fill_login_rules(
    rules: &LoginRules,
    url: impl Fn(&str) -> String,
    value: impl Fn(&str) -> Option<String>,
) -> LoginRules {
    let parameters = rules.parameters.iter().filter_map(|(name, text)| {
        let text = LoginRules::placeholder(text).map_or(Some(text.clone()), &value)?;
        Some((name.clone(), text))
    });
    let connection = rules.connection.iter().filter_map(|wanted| {
        let source = match &wanted.source {
            ValueSource::Api(template) => {
                ValueSource::Api(Some(url(template)).filter(|url| !url.is_empty())?)
            }
            ValueSource::Redirect | ValueSource::Token => wanted.source.clone(),
        };
        Some(ConnectionValue {
            source,
            ..wanted.clone()
        })
    });
    LoginRules {
        parameters: parameters.collect(),
        connection: connection.collect(),
        ..rules.clone()
    }
}

impl Profile {
    /// The specification for a mint of the credential `key` with `strategy`. If no credential of
    /// the profile has this key, the first one that supports the strategy is used, because
    /// operators can select other keys.
    pub fn refresh_spec(
        &self,
        key: Option<&CredentialKey>,
        strategy: Strategy,
    ) -> Option<&RefreshSpec> {
        let mut candidates = self.candidates(key).iter();
        candidates.find_map(|credential| credential.refresh_by(strategy))
    }

    /// The strategies for the credential `key`, the usual one first.
    pub fn strategies(&self, key: Option<&CredentialKey>) -> Vec<Strategy> {
        let mut all = Vec::new();
        for spec in self.candidates(key).iter().flat_map(|c| &c.refresh) {
            if !all.contains(&spec.strategy) {
                all.push(spec.strategy);
            }
        }
        all
    }

    /// The profile's credential with this key, or all of its credentials if it has no such key.
    pub(super) fn candidates(&self, key: Option<&CredentialKey>) -> &[ProfileCredential] {
        match key.and_then(|key| self.credential_for(key)) {
            Some(credential) => std::slice::from_ref(credential),
            None => &self.credentials,
        }
    }

    /// Completes a request with the specification `spec`, for a provider with these settings.
    ///
    /// The result has the defaults and the endpoints filled in. Problems do not end the work: they
    /// are collected in its `errors`, so that the operator sees all of them at once.
    pub fn plan(
        &self,
        spec: &RefreshSpec,
        settings: &BTreeMap<String, String>,
        request: RefreshRequest,
    ) -> Plan {
        let selected = spec.selected(self, settings, &request.material);
        let spec = selected.as_ref();
        let mut errors = Vec::new();

        // Fill in the defaults of the material, and report what is missing or malformed.
        let mut material = request.material;
        let identity = Identity::from_material(&material);
        let is_waived = |name: &str| identity.is_some_and(|identity| identity.waives(name));
        let is_public_client = spec.material.iter().any(|m| {
            m.name == "client_secret" && !m.required && !request.secrets.contains_key(&m.name)
        });
        for known in &spec.material {
            let sends_secret = known.name == "client_auth"
                && known.default.as_deref() == Some("client_secret_basic");

            // Skip material that does not apply. A public client has no secret to send, and a
            // keyless provider's identity replaces some of the material.
            if (is_public_client && sends_secret)
                || (identity.is_some() && identity::REPLACED.contains(&known.name.as_str()))
            {
                continue;
            }

            let is_given =
                material.contains_key(&known.name) || request.secrets.contains_key(&known.name);
            let setting = self.setting_for(known).and_then(|key| key.value(settings));
            let default = setting.or(known.default.as_deref());
            if !is_given && let Some(default) = default {
                material.insert(known.name.clone(), default.to_owned());
            } else if known.required && !is_given && !is_waived(&known.name) {
                let about = match known.description.as_str() {
                    "" => String::new(),
                    about => format!(": {about}"),
                };
                errors.push(FieldError::new(&known.name, format!("is missing{about}")));
            }

            if let Some(value) = material.get(&known.name)
                && let Err(problem) = known.format.check(value)
            {
                errors.push(FieldError::new(&known.name, problem.to_string()));
            }
        }

        // Fill the templates of the endpoints from the public material, or else from the provider's
        // settings.
        let value = |name: &str| -> Option<(&str, &Format)> {
            let known = spec.material.iter().find(|m| m.name == name && !m.secret);
            let given = known.and_then(|m| Some((material.get(name)?.as_str(), &m.format)));
            given.or_else(|| self.config_value(settings, name))
        };
        let token_url = match &spec.token_url {
            TokenUrl::FromOperator => Ok(request.token_url),
            TokenUrl::None if request.token_url.is_empty() => Ok(String::new()),
            TokenUrl::None => Err(format!("is not for strategy {}", spec.strategy)),
            TokenUrl::Template(template) => match template::fill(template, value) {
                Ok(url) if request.token_url.is_empty() || request.token_url == url => Ok(url),
                Ok(_) => Err(format!(
                    "comes from the profile {}; leave it out, use the type generic-oauth2, or import a profile of your own",
                    self.id
                )),
                // The identity makes this material optional, so its absence is no error.
                Err(template::TemplateError::Missing(name)) if is_waived(&name) => {
                    Ok(String::new())
                }
                // Missing or invalid material is already reported under its own name.
                Err(
                    template::TemplateError::Missing(name)
                    | template::TemplateError::Unfit { name, .. },
                ) if errors.iter().any(|reported| reported.field == name) => Ok(String::new()),
                Err(error) => Err(error.to_string()),
            },
        };
        let token_url = token_url.unwrap_or_else(|problem| {
            errors.push(FieldError::new("token_url", problem));
            String::new()
        });

        // The revocation endpoint is the profile's, unless the operator gives another one.
        let mut has_own_revocation = false;
        let revoke_url = match (spec.revoke_url.as_str(), request.revoke_url.as_str()) {
            ("", given) => given.to_owned(),
            // A problem of the token endpoint usually affects this one, too, and is already
            // reported.
            (template, given) => match template::fill(template, value) {
                Ok(url) if given.is_empty() || given == url => url,
                // The operator gave another endpoint, perhaps because an earlier version of the
                // profile had none. It does not count as fixed, so the replicas' configuration has
                // to allow it.
                Ok(_) => {
                    has_own_revocation = true;
                    given.to_owned()
                }
                Err(error) => {
                    if errors.is_empty() {
                        errors.push(FieldError::new("revoke_url", error.to_string()));
                    }
                    String::new()
                }
            },
        };

        // A login page that cannot be filled stays empty, and matters only if somebody logs in.
        let page = |template: &str| template::fill(template, value).unwrap_or_default();
        let login = LoginSpec {
            authorization_endpoint: page(&spec.authorization_endpoint),
            device_authorization_endpoint: page(&spec.device_authorization_endpoint),
            // The request's scopes, or else the profile's for logins, or else its general ones.
            scopes: match (request.scopes.as_slice(), &spec.authorization_scopes) {
                ([], for_login) if for_login.is_empty() => spec.scopes.clone(),
                ([], for_login) => for_login.clone(),
                (given, _) => given.to_vec(),
            },
            rules: fill_login_rules(&spec.login, page, |name| Some(value(name)?.0.to_owned())),
        };

        // A refresh token has the scopes of its login, and the login checks them. Only other
        // strategies need scopes here.
        let needs_scopes = spec.scopes_required && !spec.strategy.has_long_lived_grant();
        if needs_scopes && request.scopes.is_empty() && spec.scopes.is_empty() {
            let problem = "are missing; this issuer requires at least one: add --scope SCOPE";
            errors.push(FieldError::new("scopes", problem));
        }

        // An endpoint is fixed if the profile determines its host, whatever values the operator
        // enters.
        let format = |name: &str| value(name).map(|(_, format)| format);
        let fixed = |template: &str, url: &str| {
            let is_fixed = !url.is_empty() && !template::can_select_host(template, format);
            is_fixed.then(|| url.to_owned())
        };
        let mut fixed_urls = BTreeSet::new();
        if let TokenUrl::Template(template) = &spec.token_url {
            fixed_urls.extend(fixed(template, &token_url));
        }
        if !spec.revoke_url.is_empty() && !has_own_revocation {
            fixed_urls.extend(fixed(&spec.revoke_url, &revoke_url));
        }

        // With a target audience, the issuer returns an ID token, which has no scopes.
        let skips_default_scopes =
            !request.scopes.is_empty() || material.contains_key("target_audience");
        let outputs = if request.outputs.is_empty() {
            self.output_keys(spec)
        } else {
            request.outputs
        };

        Plan {
            secrets: request.secrets,
            expires_at: request.expires_at,
            placed: self.placeholders(spec),
            login,
            errors,
            config: RefreshConfig {
                revoke_url,
                // The profile's rules describe only its own endpoint.
                revocation: if has_own_revocation {
                    Default::default()
                } else {
                    spec.behavior.revocation
                },
                fixed_urls,
                scopes: if skips_default_scopes {
                    request.scopes
                } else {
                    spec.scopes.clone()
                },
                material,
                material_ends: request.material_ends,
                outputs,
                replay: request.replay.unwrap_or(spec.replay),
                timing: if request.ignores_profile_timing {
                    request.timing
                } else {
                    request.timing.or(spec.timing())
                },
                ..RefreshConfig::new(spec.strategy, token_url)
            },
        }
    }

    /// Checks a provider's settings.
    pub fn check_config(&self, settings: &BTreeMap<String, String>) -> Vec<FieldError> {
        let mut errors = Vec::new();
        for key in &self.config {
            let names = std::iter::once(&key.name).chain(&key.aliases);
            let given: Vec<&String> = names.filter(|name| settings.contains_key(*name)).collect();
            if given.len() > 1 {
                let problem = format!("is the same as {}; give one of them", given[1]);
                errors.push(FieldError::new(given[0], problem));
            }

            for name in &given {
                let value = settings[*name].as_str();
                let mut checked = key.format.check(value);

                // The URL of a model API can also have a query, or use plain HTTP where the replica
                // allows it.
                if checked.is_err() && key.format == Format::Url && self.is_base_url(name) {
                    checked = value
                        .parse::<UpstreamUrl>()
                        .map(drop)
                        .map_err(template::FormatError::Syntax);
                }
                if let Err(problem) = checked
                    && !value.is_empty()
                {
                    errors.push(FieldError::new(*name, problem.to_string()));
                }
            }

            if key.required && key.value(settings).is_none() {
                errors.push(FieldError::new(&key.name, "is missing"));
            }
        }
        errors
    }

    /// The names of the placeholders in the token and revocation endpoints.
    fn placeholders(&self, spec: &RefreshSpec) -> BTreeSet<String> {
        let token_url = match &spec.token_url {
            TokenUrl::Template(template) => template.as_str(),
            TokenUrl::None | TokenUrl::FromOperator => "",
        };
        [token_url, &spec.revoke_url]
            .into_iter()
            .flat_map(|text| template::pieces(text).unwrap_or_default())
            .filter_map(|piece| match piece {
                template::Piece::Placeholder(name, _) => Some(name.to_owned()),
                template::Piece::Text(_) => None,
            })
            .collect()
    }
}
