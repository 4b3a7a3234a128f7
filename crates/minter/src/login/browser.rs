//! The authorization code flow with PKCE ([RFC 7636](https://www.rfc-editor.org/rfc/rfc7636)): the
//! address of the login page, and the checks of the redirect.

use std::collections::BTreeMap;

use aws_lc_rs::digest::{SHA256, digest};
use base64::Engine;
use base64::engine::general_purpose::URL_SAFE_NO_PAD;
use evermint_core::credential::RefreshConfig;
use evermint_core::profile::login::ExpectedIssuer;
use evermint_core::secret::Secret;
use url::Url;
use zeroize::Zeroizing;

use super::code;
use super::error::{InvalidLoginUrl, LoginError, plain};
use super::request::LoginRequest;
use crate::http::web::FixedDeadline;
use crate::minter::HttpMinter;
use crate::oauth::response::ID_TOKEN;

/// One login with an authorization code.
pub struct BrowserLogin {
    state: String,
    verifier: Zeroizing<String>,
    redirect_uri: String,
    request: LoginRequest,
    issuer: Option<ExpectedIssuer>,
}

impl BrowserLogin {
    /// Starts a login that ends with a redirect to `redirect_uri`.
    ///
    /// # Errors
    /// If the system has no random numbers.
    pub fn start(
        redirect_uri: impl Into<String>,
        request: LoginRequest,
    ) -> Result<Self, LoginError> {
        let mut random = Zeroizing::new([0; 64]);
        aws_lc_rs::rand::fill(&mut *random)
            .map_err(|_| LoginError::Failed("the system has no random numbers".to_owned()))?;
        Ok(Self::new(&random, redirect_uri, request))
    }

    fn new(random: &[u8; 64], redirect_uri: impl Into<String>, request: LoginRequest) -> Self {
        Self {
            state: URL_SAFE_NO_PAD.encode(&random[..16]),
            verifier: Zeroizing::new(URL_SAFE_NO_PAD.encode(&random[16..])),
            redirect_uri: redirect_uri.into(),
            request,
            issuer: None,
        }
    }

    /// Accepts only a redirect of this issuer
    /// ([RFC 9207 §2.4](https://www.rfc-editor.org/rfc/rfc9207#section-2.4)).
    pub fn at(self, issuer: Option<ExpectedIssuer>) -> Self {
        Self { issuer, ..self }
    }

    /// The state, which is also in the URL to which the issuer redirects the browser.
    pub fn state(&self) -> &str {
        &self.state
    }

    /// The page where the user logs in. Keeps the query of `endpoint`, which has priority over
    /// further parameters.
    ///
    /// # Errors
    /// If `endpoint` is not the URL of a web page.
    pub fn url(&self, endpoint: &str, client_id: &str) -> Result<Url, InvalidLoginUrl> {
        let mut url = Url::parse(endpoint).map_err(|error| InvalidLoginUrl::Malformed {
            url: endpoint.to_owned(),
            error,
        })?;
        if !matches!(url.scheme(), "https" | "http") {
            return Err(InvalidLoginUrl::NotWebPage {
                url: endpoint.to_owned(),
            });
        }

        // A parameter that `endpoint` already has is not added again, except for `scope`.
        let mut parameters = self.request.parameters();
        parameters.retain(|name, _| name == "scope" || url.query_pairs().all(|(n, _)| n != *name));
        let mut query = url.query_pairs_mut();
        query
            .append_pair("response_type", "code")
            .append_pair("client_id", client_id)
            .append_pair("redirect_uri", &self.redirect_uri)
            .append_pair("state", &self.state);
        if let Some(verifier) = self.verifier() {
            let challenge = URL_SAFE_NO_PAD.encode(digest(&SHA256, verifier.as_bytes()));
            query
                .append_pair("code_challenge", &challenge)
                .append_pair("code_challenge_method", "S256");
        }
        query.extend_pairs(parameters);
        drop(query);
        Ok(url)
    }

    /// The material for `refresh_token` from the URL to which the issuer redirected the browser.
    ///
    /// # Errors
    /// [`LoginError::Foreign`] if the URL does not belong to this login,
    /// [`LoginError::OtherIssuer`] if it comes from another issuer, [`LoginError::Denied`] if the
    /// issuer refused.
    pub fn material(&self, redirected: &Url) -> Result<Secret, LoginError> {
        let query: BTreeMap<_, _> = redirected.query_pairs().collect();
        if query.get("state").map(|state| &**state) != Some(self.state.as_str()) {
            return Err(LoginError::Foreign);
        }

        // Check the issuer first, so that the error text of another issuer is not shown.
        if let Some(issuer) = &self.issuer {
            issuer
                .check(query.get("iss").map(|iss| &**iss))
                .map_err(LoginError::OtherIssuer)?;
        }
        if let Some(error) = query.get("error") {
            let about = query.get("error_description").map(|d| format!(" ({d})"));
            let about = format!("{error}{}", about.unwrap_or_default());
            return Err(LoginError::Denied(plain(&about)));
        }

        let code = query.get("code").ok_or(LoginError::Foreign)?;
        let mut parameters = vec![("code", &**code), ("redirect_uri", &*self.redirect_uri)];
        parameters.extend(self.verifier().map(|verifier| ("code_verifier", verifier)));
        Ok(code::material(&parameters))
    }

    /// The settings that the redirect reveals about the user, such as a tenant id: the candidates
    /// for each setting, by its name.
    pub fn connection(&self, redirected: &Url) -> BTreeMap<String, Vec<String>> {
        super::connection::in_redirect(&self.request.rules.connection, redirected)
    }

    fn verifier(&self) -> Option<&str> {
        (!self.request.rules.refuses_pkce).then_some(self.verifier.as_str())
    }
}

impl HttpMinter {
    /// Exchanges the code that [`BrowserLogin::material`] returned for the ID token of the user,
    /// and a refresh token if the issuer gives one. `config` has the token endpoint and the client.
    pub async fn id_token(
        &self,
        config: &RefreshConfig,
        secrets: &BTreeMap<String, Secret>,
        code: &Secret,
    ) -> Result<(Secret, Option<Secret>), LoginError> {
        let attempt = self
            .setup(config, secrets)
            .attempt_until(FixedDeadline::after(code::REQUEST_TIMEOUT));
        let parameters = code::parameters(code).ok_or(LoginError::Foreign)?;
        let (tokens, _) = code::redeem(&attempt, &parameters, Some(ID_TOKEN)).await?;
        Ok((tokens.minted.token, tokens.refresh_token))
    }
}

#[cfg(test)]
mod tests {
    use evermint_core::profile::login::LoginRules;

    use super::*;

    const REDIRECT: &str = "http://127.0.0.1:9/";

    fn login(rules: LoginRules) -> BrowserLogin {
        let material = BTreeMap::from([("audience".to_owned(), "api".to_owned())]);
        let request = LoginRequest::new(vec!["a".to_owned(), "b".to_owned()], rules, &material, "");
        BrowserLogin::new(&[7; 64], REDIRECT, request)
    }

    fn query_of(login: &BrowserLogin, endpoint: &str) -> BTreeMap<String, String> {
        let url = login.url(endpoint, "me").unwrap();
        url.query_pairs().into_owned().collect()
    }

    fn redirected(login: &BrowserLogin, query: &str) -> Result<String, LoginError> {
        let url = format!("{REDIRECT}?{}", query.replace("STATE", login.state()));
        let material = login.material(&url.parse().unwrap())?;
        Ok(material.expose_str().unwrap().to_owned())
    }

    #[test]
    fn the_login_page_keeps_its_query_and_gets_the_challenge_but_not_the_verifier() {
        let login = login(LoginRules::default());
        let query = query_of(&login, "https://idp.example/auth?access_type=offline");
        assert_eq!(query["access_type"], "offline");
        assert_eq!(query["scope"], "a b");
        assert_eq!(query["audience"], "api");
        assert_eq!(query["redirect_uri"], REDIRECT);
        let verifier = URL_SAFE_NO_PAD.encode([7; 48]);
        let challenge = URL_SAFE_NO_PAD.encode(digest(&SHA256, verifier.as_bytes()));
        assert_eq!(query["code_challenge"], challenge);
        assert!(!query.values().any(|value| *value == verifier));
        assert!(login.url("file:///etc/passwd", "me").is_err());

        let material = redirected(&login, "code=a%26b%3D&state=STATE").unwrap();
        let parameters = "code=a%26b%3D&redirect_uri=http%3A%2F%2F127.0.0.1%3A9%2F";
        let expected = format!("authorization-code?{parameters}&code_verifier={verifier}");
        assert_eq!(material, expected);
    }

    #[test]
    fn a_service_gets_its_own_separator_and_no_pkce_if_it_refuses_it() {
        let login = login(LoginRules {
            refuses_pkce: true,
            scope_separator: ",".to_owned(),
            ..LoginRules::default()
        });
        let query = query_of(&login, "https://idp.example/auth?audience=own");
        assert_eq!((&*query["scope"], &*query["audience"]), ("a,b", "own"));
        assert!(!query.contains_key("code_challenge"));
        let material = redirected(&login, "code=a&state=STATE").unwrap();
        assert!(!material.contains("code_verifier"));
    }

    #[test]
    fn a_redirect_of_another_login_is_ignored_and_a_refusal_is_told() {
        let login = login(LoginRules::default());
        for query in [
            "code=a",
            "code=a&state=other",
            "state=STATE",
            "error=x&state=other",
        ] {
            let refused = redirected(&login, query);
            assert_eq!(refused, Err(LoginError::Foreign), "{query}");
        }
        let denied = "error=access_denied&error_description=No%0Away&state=STATE";
        assert_eq!(
            redirected(&login, denied),
            Err(LoginError::Denied("access_denied (Noway)".to_owned()))
        );
    }

    /// The table of MCP 2026-07-28, "Authorization Response Validation".
    #[test]
    fn the_issuer_in_a_redirect_is_compared_as_text() {
        for (is_announced, rest, is_accepted) in [
            (true, "code=a&iss=https://idp.example", true),
            (true, "code=a", false),
            (false, "code=a", true),
            (false, "code=a&iss=https://other.example", false),
            (false, "code=a&iss=https://idp.example/", false),
            (false, "error=x&iss=https://other.example", false),
        ] {
            let login = login(LoginRules::default()).at(Some(ExpectedIssuer {
                id: Some("https://idp.example".to_owned()),
                sends_iss: is_announced,
                endpoints: Default::default(),
            }));
            let found = redirected(&login, &format!("state=STATE&{rest}"));
            assert_eq!(
                matches!(found, Err(LoginError::OtherIssuer(_))),
                !is_accepted,
                "{rest}"
            );
        }
    }
}
