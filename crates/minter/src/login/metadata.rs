//! The metadata of an issuer ([RFC 8414](https://www.rfc-editor.org/rfc/rfc8414)), and the requests
//! for such documents.

use evermint_core::profile::login::is_same_issuer;
use std::iter::once;
use std::time::Duration;

use evermint_core::network::is_loopback;
use http::header::{LOCATION, RETRY_AFTER};
use http::{Method, StatusCode};
use serde::de::DeserializeOwned;
use serde::{Deserialize, Deserializer};
use url::Url;

use super::error::DiscoveryError;
use super::retry::Retries;
use crate::http::transport::{IssuerRequest, IssuerResponse};
use crate::http::web::{WebClient, WebError};

/// The scope for a refresh token ([OpenID Connect Core
/// §11](https://openid.net/specs/openid-connect-core-1_0.html#OfflineAccess)).
pub const OFFLINE_ACCESS: &str = "offline_access";

/// The scope for an ID token ([OpenID Connect Core
/// §3.1.2.1](https://openid.net/specs/openid-connect-core-1_0.html#AuthRequest)).
const OPENID: &str = "openid";
/// The scopes for claims that can grant roles.
const CLAIMS: [&str; 4] = ["profile", "email", "groups", "roles"];

/// Maximum number of redirects to a document.
const REDIRECTS_MAX: usize = 3;
/// The longest pause that a server can request between two tries.
const PAUSE_MAX: Duration = Duration::from_secs(30);

/// The metadata of an issuer ([RFC 8414 §2](https://www.rfc-editor.org/rfc/rfc8414#section-2)).
/// Absent fields are empty.
#[derive(Clone, Debug, Default, Deserialize)]
pub struct IssuerMetadata {
    /// The issuer's identifier.
    #[serde(default, deserialize_with = "or_default")]
    pub issuer: String,
    /// The page where users log in.
    #[serde(default, deserialize_with = "or_default")]
    pub authorization_endpoint: String,
    /// The URL for token requests.
    pub token_endpoint: String,
    /// The endpoint for logins on another device.
    #[serde(default, deserialize_with = "or_default")]
    pub device_authorization_endpoint: String,
    /// The endpoint for new clients.
    #[serde(default, deserialize_with = "or_default")]
    pub registration_endpoint: String,
    /// The endpoint for revocations.
    #[serde(default, deserialize_with = "or_default")]
    pub revocation_endpoint: String,
    /// Whether the URL of a client's metadata document can be its id.
    #[serde(default, deserialize_with = "or_default")]
    pub client_id_metadata_document_supported: bool,
    /// Whether each redirect names the issuer.
    #[serde(default, deserialize_with = "or_default")]
    pub authorization_response_iss_parameter_supported: bool,
    /// The methods of PKCE.
    #[serde(default, deserialize_with = "or_default")]
    pub code_challenge_methods_supported: Vec<String>,
    /// The methods of client authentication.
    #[serde(default, deserialize_with = "or_default")]
    pub token_endpoint_auth_methods_supported: Vec<String>,
    /// The scopes that the issuer knows.
    #[serde(default, deserialize_with = "or_default")]
    pub scopes_supported: Vec<String>,
}

/// Reads `null` as an absent field.
pub(super) fn or_default<'de, D, T>(from: D) -> Result<T, D::Error>
where
    D: Deserializer<'de>,
    T: Deserialize<'de> + Default,
{
    Option::deserialize(from).map(Option::unwrap_or_default)
}

impl IssuerMetadata {
    /// The scopes that a login at an OpenID provider needs for the claims about its user, as far as
    /// it knows them.
    pub fn identity_scopes(&self) -> Vec<String> {
        let known = self.scopes_supported.iter();
        let known = known.filter(|s| CLAIMS.contains(&s.as_str())).cloned();
        once(OPENID.to_owned()).chain(known).collect()
    }

    /// Adds the scope for a refresh token, if the issuer knows it.
    pub fn add_offline_access(&self, scopes: &mut Vec<String>) {
        let offline = OFFLINE_ACCESS.to_owned();
        if self.scopes_supported.contains(&offline) && !scopes.contains(&offline) {
            scopes.push(offline);
        }
    }

    /// Checks these endpoints with [`secure_url`]. A remote `server` must not send the login to
    /// plain HTTP, or to a URL scheme that opens another program than a browser.
    pub(super) fn check_endpoints(&self, server: &Url) -> Result<(), DiscoveryError> {
        let all = [
            &self.token_endpoint,
            &self.authorization_endpoint,
            &self.device_authorization_endpoint,
            &self.registration_endpoint,
        ];
        let mut given = all.into_iter().filter(|url| !url.is_empty());
        given.try_for_each(|url| secure_url(url, server).map(drop))
    }
}

/// Whether the metadata `found` belongs to the issuer `expected`, for which it was downloaded
/// ([RFC 8414 §3.3](https://www.rfc-editor.org/rfc/rfc8414#section-3.3)). A slash at the end does
/// not count, because both forms have the same well-known URL.
pub(super) fn is_issuer(found: &IssuerMetadata, expected: &str) -> bool {
    is_same_issuer(
        found.issuer.trim_end_matches('/'),
        expected.trim_end_matches('/'),
    )
}

/// Parses a URL that `server` has named. It needs HTTPS, unless both are on loopback.
pub(super) fn secure_url(text: &str, server: &Url) -> Result<Url, DiscoveryError> {
    let is_local = |url: &Url| url.host_str().is_some_and(is_loopback);
    let url = Url::parse(text).ok().filter(|url| match url.scheme() {
        "https" => true,
        "http" => is_local(url) && is_local(server),
        _ => false,
    });
    url.ok_or_else(|| DiscoveryError::InsecureUrl {
        url: text.to_owned(),
    })
}

/// Whether a server may answer otherwise a moment later.
pub(super) fn is_busy(status: StatusCode) -> bool {
    matches!(status.as_u16(), 408 | 425 | 429 | 500 | 502..=504)
}

impl WebClient {
    /// Reads the metadata of an OpenID provider that an operator has configured
    /// ([OpenID Connect Discovery §4](https://openid.net/specs/openid-connect-discovery-1_0.html#ProviderConfig)).
    pub async fn openid_provider(&self, issuer: &str) -> Result<IssuerMetadata, DiscoveryError> {
        let issuer = issuer.trim_end_matches('/');
        let page = format!("{issuer}/.well-known/openid-configuration");
        let body = self.get(&page).await?;
        serde_json::from_slice(&body)
            .map_err(|error| DiscoveryError::InvalidMetadata { url: page, error })
    }

    /// Sends a request, again while the server is busy or does not answer. The response can have
    /// any status.
    pub(super) async fn send_with_retries(
        &self,
        request: impl Fn() -> IssuerRequest,
    ) -> Result<IssuerResponse, WebError> {
        let mut retries = Retries::default();
        loop {
            let answer = self.send(request()).await;
            let requested = match &answer {
                Ok(response) if !is_busy(response.status) => return answer,
                Ok(response) => response.headers.get(RETRY_AFTER),
                Err(_) => None,
            };
            let seconds = requested.and_then(|value| value.to_str().ok()?.parse().ok());
            let requested = seconds.map(Duration::from_secs);
            if !retries.pause(requested, PAUSE_MAX).await {
                return answer;
            }
        }
    }

    /// Downloads the pages in order, and returns the first that parses as a `T`; `None` if none
    /// does.
    ///
    /// # Errors
    /// If none does and one could not be downloaded, because that page may be the right one.
    pub(super) async fn first_document<T: DeserializeOwned>(
        &self,
        pages: &[Url],
        server: &Url,
    ) -> Result<Option<T>, DiscoveryError> {
        let mut problem = None;
        for page in pages {
            match self.document(page.clone(), server).await {
                Ok(Some(found)) => return Ok(Some(found)),
                Ok(None) => {}
                Err(error) => problem = problem.or(Some(error)),
            }
        }
        problem.map_or(Ok(None), Err)
    }

    /// Downloads and parses one page, following redirects to secure URLs. `None` if the page is
    /// missing or is not a `T`.
    async fn document<T: DeserializeOwned>(
        &self,
        mut page: Url,
        server: &Url,
    ) -> Result<Option<T>, DiscoveryError> {
        for _ in 0..=REDIRECTS_MAX {
            let request = || IssuerRequest::bare(Method::GET, page.as_str());
            let answer = self.send_with_retries(request).await?;
            if is_busy(answer.status) {
                return Err(WebError::Status {
                    url: page.to_string(),
                    status: answer.status,
                }
                .into());
            }
            if !answer.status.is_redirection() {
                let body = answer.body.filter(|_| answer.status.is_success());
                return Ok(body.and_then(|body| serde_json::from_slice(&body).ok()));
            }

            let location = answer.headers.get(LOCATION);
            let next = location.and_then(|location| page.join(location.to_str().ok()?).ok());
            match next.and_then(|next| secure_url(next.as_str(), server).ok()) {
                Some(next) => page = next,
                None => break,
            }
        }
        Ok(None)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn metadata_counts_only_for_its_own_issuer() {
        for (published, asked, is_own) in [
            ("https://a.example", "https://a.example/", true),
            ("https://a.example/x", "https://a.example", false),
            ("https://b.example", "https://a.example", false),
            ("", "https://a.example", false),
            (
                "https://a.example/{tenantid}/v2.0",
                "https://a.example/common/v2.0",
                true,
            ),
            (
                "https://b.example/{tenantid}/v2.0",
                "https://a.example/common/v2.0",
                false,
            ),
            ("https://{tenantid}/v2.0", "https://a.example/v2.0", false),
        ] {
            let found = IssuerMetadata {
                issuer: published.to_owned(),
                ..IssuerMetadata::default()
            };
            assert_eq!(is_issuer(&found, asked), is_own, "{published} {asked}");
        }
    }

    #[test]
    fn only_a_server_on_loopback_can_name_plain_http() {
        for (server, url, is_secure) in [
            ("https://mcp.example", "https://idp.example/a", true),
            ("https://mcp.example", "http://idp.example/a", false),
            ("https://mcp.example", "http://127.0.0.1:9/a", false),
            ("https://mcp.example", "javascript:alert(1)", false),
            ("http://localhost:9", "http://127.0.0.1:9/a", true),
        ] {
            let found = secure_url(url, &server.parse().unwrap());
            assert_eq!(found.is_ok(), is_secure, "{server} {url}");
        }
    }
}
