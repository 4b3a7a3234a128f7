//! The scopes and parameters with which a discovered issuer gives a refresh token for a server.
//!
//! Most issuers follow OpenID Connect. For Google and Microsoft Entra, their built-in profiles say
//! what to send.

use evermint_core::profile::RefreshSpec;
use evermint_core::profile::known_issuer::KnownIssuer;
use evermint_core::strategy::Strategy;
use evermint_minter::{IssuerMetadata, OFFLINE_ACCESS};
use url::form_urlencoded;

/// The scopes that belong to no API.
const IDENTITY_SCOPES: [&str; 4] = ["email", OFFLINE_ACCESS, "openid", "profile"];

/// Entra's name for all permissions that a client has at an API.
const ALL_PERMISSIONS: &str = "/.default";

pub(super) struct IssuerRules<'a> {
    metadata: &'a IssuerMetadata,
    known: Option<KnownIssuer>,
    /// How the built-in profile of a known issuer logs in.
    pub(super) login: Option<RefreshSpec>,
}

impl<'a> IssuerRules<'a> {
    pub(super) fn for_issuer(metadata: &'a IssuerMetadata) -> Self {
        let known = KnownIssuer::at(&metadata.token_endpoint);
        let login = known.and_then(|issuer| {
            let catalog = evermint_profiles::catalog();
            let profile = catalog.builtin_named(&issuer.profile().parse().ok()?)?;
            let spec = profile.refresh_spec(None, Strategy::OAuth2RefreshToken);
            spec.cloned()
        });

        Self {
            metadata,
            known,
            login,
        }
    }

    /// Whether the issuer is known to support PKCE, whatever its metadata says.
    pub(super) fn has_pkce(&self) -> bool {
        self.login
            .as_ref()
            .is_some_and(|spec| !spec.login.refuses_pkce)
    }

    /// The scopes to request at this issuer for those that the server `resource` lists.
    pub(super) fn server_scopes(
        &self,
        listed: &[String],
        resource: &str,
        strategy: Strategy,
    ) -> Vec<String> {
        match self.known {
            Some(KnownIssuer::Entra) => entra_scopes(listed, resource, strategy),
            Some(KnownIssuer::Google) | None => listed.to_vec(),
        }
    }

    /// Adds the scope for a refresh token, or removes it at an issuer that refuses it.
    pub(super) fn ask_for_offline_access(&self, scopes: &mut Vec<String>) {
        let Some(spec) = &self.login else {
            return self.metadata.add_offline_access(scopes);
        };

        scopes.retain(|scope| scope != OFFLINE_ACCESS);
        let mut usual = spec.authorization_scopes.iter();
        scopes.extend(usual.find(|scope| *scope == OFFLINE_ACCESS).cloned());
    }

    /// The parameters of the login page that lead to a refresh token.
    ///
    /// OpenID Connect requires `prompt=consent`. Entra must not get it: in a tenant whose users may
    /// not consent, it blocks the login even after an admin has consented.
    pub(super) fn page_parameters(&self, scopes: &[String]) -> Vec<(String, String)> {
        let query = match &self.login {
            Some(spec) => {
                spec.authorization_endpoint
                    .split_once('?')
                    .unwrap_or_default()
                    .1
            }
            None if scopes.iter().any(|scope| scope == OFFLINE_ACCESS) => "prompt=consent",
            None => "",
        };
        form_urlencoded::parse(query.as_bytes())
            .into_owned()
            .collect()
    }
}

/// Entra finds the API in the scopes, and takes a scope without one for Microsoft Graph. So each
/// scope has to name the API, or the server would get a token for Graph.
fn entra_scopes(listed: &[String], resource: &str, strategy: Strategy) -> Vec<String> {
    let resource = resource.trim_end_matches('/');
    let (identity, of_api): (Vec<_>, Vec<_>) = listed
        .iter()
        .cloned()
        .partition(|scope| IDENTITY_SCOPES.contains(&scope.as_str()));

    let mut scopes: Vec<_> = of_api
        .into_iter()
        .map(|scope| {
            if scope.contains('/') {
                scope
            } else {
                format!("{resource}/{scope}")
            }
        })
        .collect();

    // `.default` cannot be combined with other scopes of an API, and a client without a user can
    // ask for nothing else.
    let has_user = strategy == Strategy::OAuth2RefreshToken;
    let all_permissions = scopes.iter().find(|scope| scope.ends_with(ALL_PERMISSIONS));
    if all_permissions.is_some() || scopes.is_empty() || !has_user {
        let named = all_permissions.or(scopes.first());
        let api = named.and_then(|scope| scope.rsplit_once('/'));
        let api = api.map_or(resource, |(api, _)| api);
        scopes = vec![format!("{api}{ALL_PERMISSIONS}")];
    }

    if has_user {
        scopes.extend(identity);
    }
    scopes
}

#[cfg(test)]
mod tests {
    use super::*;

    fn words(text: &str) -> Vec<String> {
        text.split_whitespace().map(str::to_owned).collect()
    }

    fn issuer(token_endpoint: &str) -> IssuerMetadata {
        IssuerMetadata {
            token_endpoint: token_endpoint.to_owned(),
            scopes_supported: words("openid offline_access"),
            ..IssuerMetadata::default()
        }
    }

    #[test]
    fn each_issuer_is_asked_for_a_refresh_token_in_its_own_way() {
        for (endpoint, expected_scopes, expected_query) in [
            (
                "https://idp.example/token",
                "read offline_access",
                "prompt=consent",
            ),
            (
                "https://oauth2.googleapis.com/token",
                "read",
                "access_type=offline prompt=consent",
            ),
            (
                "https://login.microsoftonline.com/t/oauth2/v2.0/token",
                "read offline_access",
                "",
            ),
        ] {
            let metadata = issuer(endpoint);
            let rules = IssuerRules::for_issuer(&metadata);

            let mut scopes = words("read offline_access");
            rules.ask_for_offline_access(&mut scopes);
            let query = rules.page_parameters(&scopes).into_iter();
            let query: Vec<_> = query
                .map(|(name, value)| format!("{name}={value}"))
                .collect();

            assert_eq!(scopes, words(expected_scopes), "{endpoint}");
            assert_eq!(query, words(expected_query), "{endpoint}");
        }
    }

    #[test]
    fn scopes_for_entra_name_their_api_and_do_not_mix_default_with_others() {
        let (user, client) = (
            Strategy::OAuth2RefreshToken,
            Strategy::OAuth2ClientCredentials,
        );
        for (listed, strategy, expected) in [
            (
                "api://n/Read api://n/Write",
                user,
                "api://n/Read api://n/Write",
            ),
            ("openid Read", user, "https://mcp.example/Read openid"),
            ("openid", user, "https://mcp.example/.default openid"),
            ("api://n/Read api://n/.default", user, "api://n/.default"),
            ("openid api://n/Read", client, "api://n/.default"),
        ] {
            let scopes = entra_scopes(&words(listed), "https://mcp.example/", strategy);
            assert_eq!(scopes, words(expected), "{listed}");
        }
    }
}
