//! Plans a user's login, and keeps its page and its token endpoint at one issuer.
//!
//! The *page* is the URL at which the user signs in: the issuer's authorization endpoint, or its
//! endpoint for the device flow. It comes from the profile, unless a setting of the provider
//! replaces it. A login can also *look up* values, such as the id of a tenant, which are stored as
//! settings. In a *hosted* login, the cluster receives the issuer's redirect.

use std::collections::BTreeMap;

use evermint_core::change::NO_LOGIN;
use evermint_core::connector::LOGIN_SCOPE;
use evermint_core::connector::login::NO_REFRESH_TOKEN;
use evermint_core::profile::RefreshSpec;
use evermint_core::profile::catalog::CatalogEntry;
use evermint_core::profile::login::{ValueSource, is_same_origin, setting};
use evermint_core::profile::refresh::RefreshRequest;
use evermint_core::provider::Provider;
use evermint_core::spent::REFRESH_TOKEN;
use evermint_core::strategy::Strategy::OAuth2RefreshToken;
use evermint_core::suggest;
use evermint_proto::reason::Reason;

use super::change::Mode;
use super::grant::has_refresh_token;
use super::material::declared_name;
use super::planner::Planner;
use super::stages::{Draft, LoginLookups, PlannedRefresh};
use crate::error::{self, Error};
use crate::operations::login::address::web_address;
use crate::validate::entry;

/// The settings for the login page: that of the browser flow, and that of the device flow.
pub(super) const PAGES: [&str; 2] = [setting::PAGE, setting::DEVICE_PAGE];

/// The settings that describe an issuer besides its pages.
const ISSUER_SETTINGS: [&str; 4] = [
    setting::SERVER,
    setting::ISSUER,
    setting::RESPONSE_ISS,
    setting::REGISTRATION,
];

impl Planner<'_> {
    /// Checks that the profile has a login, and gives the request its strategy.
    pub(super) fn check_login(&self, request: &mut RefreshRequest) -> Result<(), Error> {
        let unknown = format!(
            "is not that of a profile; {} shows them",
            suggest!("provider profile list")
        );
        let profile = self
            .profile
            .ok_or_else(|| error::invalid_field("type", &unknown))?;

        // Connectors and hosted pages serve only logins of users.
        if self.change.connector.is_some() || self.change.is_hosted {
            request.strategy = None;
        }
        let strategy = *request.strategy.get_or_insert(OAuth2RefreshToken);
        let Some(spec) = profile.refresh_spec(request.key.as_ref(), strategy) else {
            let problem = format!(
                "{} has no login: {strategy} does not mint its credentials",
                profile.id
            );
            return Err(error::invalid_field("type", &problem));
        };

        // Without a page, the login cannot work. Say so before the user registers an OAuth client.
        if self.stored.is_none() && self.is_login() && strategy == OAuth2RefreshToken {
            self.page(
                |name| self.change.config.get(name),
                [
                    &spec.authorization_endpoint,
                    &spec.device_authorization_endpoint,
                ],
            )?;
        }

        let mut given = self.change.given().chain(request.material_names());
        match given.find(|name| declared_name(Some(spec), name) == REFRESH_TOKEN) {
            Some(name) if self.change.mode != Mode::Login => Err(error::invalid_field(
                &entry("credentials", name),
                "would be replaced by the login; leave it out, or create or update the \
                     provider without a login",
            )),
            Some(_) | None => Ok(()),
        }
    }

    /// The page for the flow of this login: the one in the provider's settings, which `setting`
    /// looks up, or else the profile's. `of_profile` has the profile's pages in the order of
    /// [`PAGES`].
    fn page<'p>(
        &self,
        setting: impl Fn(&str) -> Option<&'p String>,
        of_profile: [&'p String; 2],
    ) -> Result<&'p String, Error> {
        let flow = usize::from(self.change.is_on_device);
        let name = PAGES[flow];
        let place = ["", " on another device"][flow];
        let page = setting(name).unwrap_or(of_profile[flow]);
        if !page.is_empty() {
            return Ok(page);
        }

        let option = name.replace('_', "-");
        let problem = format!(
            "is missing, and the profile has no endpoint for a login{place}: add --{option} URL"
        );
        Err(error::invalid_field(&entry("config", name), &problem))
    }

    /// Finds the values that a login has to look up. If its code has been exchanged already, this
    /// also adds the issuer's response: the new material to the refresh, and the values to the
    /// settings.
    pub(super) fn add_login_values(&self, draft: &mut Draft) -> Result<(), Error> {
        let provider = &mut draft.provider;
        let Some((catalog_entry, new)) = self.catalog_entry.zip(draft.refreshes.first_mut()) else {
            return Ok(());
        };
        let lookups = self.lookups(catalog_entry, provider, new);

        // A login that yields only an access token must not replace a working refresh token.
        let known = self.state.credentials.get(&new.id);
        let needs_refresh_token =
            known.is_some_and(|c| c.has_accepted_grant()) && has_refresh_token(&new.stored);
        let plan = &mut new.plan;

        // The code of a hosted login is stored, and the first mint exchanges it. That of any other
        // login has been exchanged before this plan.
        if let Some(deferred) = &self.change.deferred {
            deferred.add_to(&mut plan.config, &mut plan.secrets, needs_refresh_token);
        }

        if let Some(finished) = &self.change.exchanged {
            if finished.lacks_refresh_token && needs_refresh_token {
                return Err(login_failed(NO_REFRESH_TOKEN));
            }

            for wanted in &lookups.wanted {
                let values = finished
                    .connection
                    .get(&wanted.setting)
                    .map_or(&[][..], Vec::as_slice);
                let value = catalog_entry
                    .profile()
                    .connection_setting(wanted, values, &provider.config)
                    .map_err(|why| login_failed(&why.to_string()))?;
                let setting = value.map(|value| (wanted.setting.clone(), value));
                self.set(provider, BTreeMap::from_iter(setting));
            }
            plan.config
                .material_ends
                .extend(finished.ends_at.map(|end| (REFRESH_TOKEN.to_owned(), end)));
            plan.secrets.extend(finished.material.clone());
        }
        draft.login.lookups = lookups;
        Ok(())
    }

    /// The values that a login has to look for: those of the profile, except for the ones that the
    /// operator has given.
    fn lookups(
        &self,
        catalog_entry: &CatalogEntry,
        provider: &Provider,
        new: &PlannedRefresh,
    ) -> LoginLookups {
        // A provider's stored values may come from its previous login, and are looked up again. A
        // connector stores only what the operator has given.
        let given = if provider.is_plain() {
            &self.change.config
        } else {
            &provider.config
        };
        let mut wanted = new.plan.login.rules.connection.clone();
        wanted.retain(|wanted| {
            !given
                .keys()
                .any(|name| self.is_same_setting(name, &wanted.setting))
        });

        // These APIs receive the new access token. They are allowed without an entry in the
        // replicas' configuration only if a built-in or platform profile decides their host.
        let mut api_urls = Vec::new();
        for wanted in &wanted {
            if catalog_entry.is_platform_wide()
                && let ValueSource::Api(url) = &wanted.source
                && !catalog_entry.profile().can_select_api_host(&wanted.setting)
            {
                api_urls.push(url.clone());
            }
        }
        LoginLookups { wanted, api_urls }
    }

    /// Refuses a change after which the code from one issuer's page would go to the token endpoint
    /// of another ([RFC 9700 §4.4](https://www.rfc-editor.org/rfc/rfc9700#section-4.4)). If the
    /// token endpoint moves to another issuer, it returns the names of the settings that describe
    /// the old one, which the caller removes.
    pub(super) fn check_issuer(&self, draft: &Draft) -> Result<Vec<&'static str>, Error> {
        let logins = self
            .credentials()
            .filter_map(|c| Some((c, c.refresh.as_ref()?)));
        let mut logins =
            logins.filter(|(_, refresh)| refresh.config.strategy == OAuth2RefreshToken);
        let Some((stored, (credential, old))) = self.stored.zip(logins.next()) else {
            return Ok(Vec::new());
        };

        let change = self.change;
        let old_url = &old.config.token_url;

        // A login replaces the stored grant, even if it names another credential.
        let new = draft
            .refreshes
            .iter()
            .find(|new| new.id == credential.id || self.is_login())
            .map(|new| &new.plan.config);
        // The token endpoint after the change: that of the request, or else that of a running
        // trial, or else the stored one.
        let url = new
            .or(old.trial().map(|trial| &*trial.refresh.config))
            .map_or(old_url, |new| &new.token_url);

        // The old issuer consists of the origins of the stored pages and the stored token endpoint.
        let profile_page = self
            .profile
            .and_then(|p| Some(&p.spec_of(credential)?.authorization_endpoint));
        let old_pages = PAGES.iter().filter_map(|name| stored.config.get(*name));
        let old_pages: Vec<_> = old_pages
            .chain(profile_page.filter(|page| !page.is_empty()))
            .collect();
        let is_at_old_issuer = |url: &str| {
            old_pages
                .iter()
                .chain([&old_url])
                .any(|old| is_same_origin(old, url))
        };

        // If this request moves the endpoint, the old issuer's settings are stale, except for those
        // that the request sets again.
        let has_moved = !is_at_old_issuer(url);
        let mut stale = Vec::new();
        if has_moved && new.is_some() {
            stale.extend(
                PAGES
                    .into_iter()
                    .chain(ISSUER_SETTINGS)
                    .filter(|name| !change.config.contains_key(*name)),
            );
        }

        // A login that gives the token URL confirms that it belongs to the page. `evermint apply`
        // sends both in every run, so there they confirm nothing.
        let is_confirmed =
            self.is_login() && change.refreshes.iter().any(|r| !r.token_url.is_empty());
        if is_confirmed || (change.skip_check && stored.is_connector()) {
            return Ok(stale);
        }

        // The page and the token endpoint have to move together.
        for name in PAGES {
            let Some(page) = change.config.get(name) else {
                continue;
            };
            let only_endpoint_moves = has_moved && is_same_origin(page, old_url);
            let only_page_moves = !has_moved && !old_pages.is_empty() && !is_at_old_issuer(page);
            if only_endpoint_moves || only_page_moves {
                let remedy = if draft.provider.is_plain() {
                    "log in with both it and --token-url"
                } else {
                    "update it with --no-check"
                };
                let problem = format!(
                    "would send the code of a login at {page} to {url}; if that is the same issuer, {remedy}"
                );
                return Err(error::invalid_field(&entry("config", name), &problem));
            }
        }
        Ok(stale)
    }

    /// Finds the page and the scopes, if the change is a login or that of a connector.
    pub(super) fn prepare_login(&self, draft: &mut Draft) -> Result<(), Error> {
        let (provider, login) = (&draft.provider, &mut draft.login);
        let new = draft
            .refreshes
            .first_mut()
            .filter(|new| new.plan.config.strategy == OAuth2RefreshToken);
        let spec = new.as_ref().and_then(|new| {
            self.profile?
                .refresh_spec(Some(&new.id.key), OAuth2RefreshToken)
        });
        let has_login = !provider.is_plain() || self.is_login();
        match new.zip(spec) {
            Some((new, spec)) if has_login => {
                login.page = self.login_page(provider, new)?;
                login.scopes = login_scopes(provider, new, spec)?;
                login.lifetime_days = spec.login_lifetime_days;

                // Some issuers need the scopes of the login in later requests too, and their
                // profiles declare this material.
                let material = &mut new.plan.config.material;
                material.remove(LOGIN_SCOPE);
                if !login.scopes.is_empty() && spec.material.iter().any(|m| m.name == LOGIN_SCOPE) {
                    material.insert(LOGIN_SCOPE.to_owned(), login.scopes.join(" "));
                }
            }
            Some((new, _)) if new.lacks_login() => {
                draft.warnings.push(format!(
                    "{NO_LOGIN}: run {}",
                    suggest!("provider login {}", provider.name).in_workspace(&provider.workspace)
                ));
            }
            Some(_) | None => {}
        }
        Ok(())
    }

    fn login_page(&self, provider: &Provider, new: &PlannedRefresh) -> Result<String, Error> {
        let login = &new.plan.login;
        let of_profile = [
            &login.authorization_endpoint,
            &login.device_authorization_endpoint,
        ];
        let page = self.page(|name| provider.config.get(name), of_profile)?;

        if provider.is_connector() {
            web_address(page).map_err(|problem| {
                error::invalid_field(&entry("config", setting::PAGE), &problem.to_string())
            })?;
        }
        Ok(page.clone())
    }
}

/// The scopes that a login requests: those of the provider's setting, or else those of the profile.
fn login_scopes(
    provider: &Provider,
    new: &PlannedRefresh,
    spec: &RefreshSpec,
) -> Result<Vec<String>, Error> {
    let of_profile = &new.plan.login.scopes;
    let scopes = match provider.config.get(setting::SCOPES) {
        Some(given) => with_scope_for_refresh(given, of_profile, &new.plan.config.token_url),
        None => of_profile.clone(),
    };
    if scopes.is_empty() && spec.scopes_required {
        return Err(error::invalid_field(
            "scopes",
            "are missing; this issuer requires at least one: add --scope SCOPE",
        ));
    }
    Ok(scopes)
}

/// The `given` scopes, and the profile's scope without which the issuer gives no refresh token.
fn with_scope_for_refresh(given: &str, of_profile: &[String], token_url: &str) -> Vec<String> {
    const FOR_REFRESH: [&str; 3] = ["offline_access", "offline.access", "refresh_token"];
    let is_for_refresh = |scope: &&String| FOR_REFRESH.contains(&scope.as_str());
    let mut scopes = Vec::from_iter(given.split_whitespace().map(str::to_owned));

    // Keycloak gives a refresh token anyway, and refuses the scope unless the client may use it.
    let is_keycloak = token_url.contains("/protocol/openid-connect/");
    if !is_keycloak && !scopes.iter().any(|scope| is_for_refresh(&scope)) {
        scopes.extend(of_profile.iter().find(is_for_refresh).cloned());
    }
    scopes
}

fn login_failed(why: &str) -> Error {
    error::new(
        Reason::LoginFailed,
        format!("the login did not succeed, so nothing was changed: {why}"),
    )
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn own_scopes_keep_the_one_for_a_refresh_token() {
        const ANY: &str = "https://idp.example/token";
        const KEYCLOAK: &str = "https://idp.example/realms/acme/protocol/openid-connect/token";
        for (given, of_profile, token_url, requested) in [
            (
                "Mail.Read",
                "offline_access .default",
                ANY,
                "Mail.Read offline_access",
            ),
            (
                "tweet.write",
                "tweet.read offline.access",
                ANY,
                "tweet.write offline.access",
            ),
            (
                "web offline_access",
                "api refresh_token",
                ANY,
                "web offline_access",
            ),
            ("read", "write", ANY, "read"),
            ("openid", "offline_access", KEYCLOAK, "openid"),
        ] {
            let of_profile = Vec::from_iter(of_profile.split(' ').map(str::to_owned));
            let scopes = with_scope_for_refresh(given, &of_profile, token_url);
            assert_eq!(scopes.join(" "), requested);
        }
    }
}
