//! Finds the issuer of the tokens for a server, as
//! [MCP](https://modelcontextprotocol.io/specification/2026-07-28/basic/authorization/authorization-server-discovery)
//! requires it: by the server's challenge and its metadata
//! ([RFC 9728](https://www.rfc-editor.org/rfc/rfc9728)).
//!
//! The *challenge* is the `WWW-Authenticate` header with which the server refuses a request without
//! a token. MCP's *revisions* are named by date. A server of revision 2025-03-26 has no such
//! metadata, and is the issuer itself.

use std::collections::BTreeMap;

use http::header::{ACCEPT, WWW_AUTHENTICATE};
use http::{HeaderName, HeaderValue, Method, StatusCode};
use serde::Deserialize;
use serde_json::json;
use url::Url;

use super::challenge::bearer_parameters;
use super::error::DiscoveryError;
use super::metadata::{IssuerMetadata, is_issuer, or_default, secure_url};
use crate::http::transport::IssuerRequest;
use crate::http::web::WebClient;

/// The revision of MCP in the request that asks for the challenge.
const REVISION: &str = "2026-07-28";
/// The method of that request. Some servers answer `initialize` without a token.
const METHOD: &str = "tools/list";
/// Maximum number of a server's issuers that are tried.
const ISSUERS_MAX: usize = 4;

/// What a server and its issuer publish about logins.
#[derive(Clone, Debug)]
pub struct Discovered {
    /// The issuer. Its identifier and the schemes of its endpoints are checked.
    pub issuer: IssuerMetadata,
    /// The server's identifier, for which tokens are requested
    /// ([RFC 8707](https://www.rfc-editor.org/rfc/rfc8707)).
    pub resource: String,
    /// The scopes of the server's challenge, or else those of its metadata.
    pub scopes: Vec<String>,
    /// Whether the server has metadata of its own.
    pub has_resource_metadata: bool,
}

/// The metadata of a server that needs tokens
/// ([RFC 9728 §2](https://www.rfc-editor.org/rfc/rfc9728#section-2)).
#[derive(Deserialize)]
struct ResourceMetadata {
    #[serde(default, deserialize_with = "or_default")]
    resource: String,
    authorization_servers: Vec<String>,
    #[serde(default, deserialize_with = "or_default")]
    scopes_supported: Vec<String>,
}

impl Discovered {
    /// Whether the issuer is known to check PKCE. With an issuer that ignores it, a stolen code can
    /// be used.
    pub fn has_pkce(&self) -> bool {
        let methods = &self.issuer.code_challenge_methods_supported;
        // Revision 2025-03-26 requires PKCE, but not its announcement.
        methods.iter().any(|m| m == "S256") || (methods.is_empty() && !self.has_resource_metadata)
    }
}

impl WebClient {
    /// Finds the issuer of the tokens for `server`. Of several, `preferred` is tried first.
    pub async fn discover(
        &self,
        server: &Url,
        preferred: &str,
    ) -> Result<Discovered, DiscoveryError> {
        secure_url(server.as_str(), server)?;
        let challenge = self.challenge(server).await?;
        let parameter = |name: &str| challenge.as_ref()?.get(name);

        // Look for the server's metadata at the URL in its challenge, and then at the well-known
        // URLs.
        let mut pages = Vec::new();
        if let Some(named) = parameter("resource_metadata") {
            let named = server.join(named).map_or(named.clone(), String::from);
            pages.push(secure_url(&named, server)?);
        }
        let for_server_path = well_known(server, "oauth-protected-resource");
        pages.extend([
            for_server_path,
            well_known(&root(server), "oauth-protected-resource"),
        ]);
        pages.dedup();
        let found: Option<ResourceMetadata> = self.first_document(&pages, server).await?;
        let found = found.filter(|found| !found.authorization_servers.is_empty());

        let has_resource_metadata = found.is_some();
        let (resource, issuer, mut scopes) = match found {
            Some(mut found) => {
                let resource = checked_resource(&found.resource, server)?;
                let issuers = &mut found.authorization_servers;
                // `false` sorts first, which moves the preferred issuer to the front.
                issuers.sort_by_key(|i| i.trim_end_matches('/') != preferred.trim_end_matches('/'));
                let issuer = self.first_issuer(issuers, server).await?;
                (resource, issuer, found.scopes_supported)
            }
            None => {
                let issuer = self.server_as_issuer(server, challenge.is_some()).await?;
                (canonical(server), issuer, Vec::new())
            }
        };
        issuer.check_endpoints(server)?;

        if let Some(wanted) = parameter("scope").filter(|scope| !scope.trim().is_empty()) {
            scopes = wanted.split_whitespace().map(str::to_owned).collect();
        }
        Ok(Discovered {
            issuer,
            resource,
            scopes,
            has_resource_metadata,
        })
    }

    /// Reads the metadata of the issuer with this identifier. `server` has named it.
    pub async fn issuer(&self, id: &str, server: &Url) -> Result<IssuerMetadata, DiscoveryError> {
        let pages = issuer_pages(&secure_url(id, server)?);
        let found: Option<IssuerMetadata> = self.first_document(&pages, server).await?;
        let found = found.ok_or_else(|| DiscoveryError::NoMetadata {
            issuer: id.to_owned(),
        })?;
        if !is_issuer(&found, id) {
            return Err(DiscoveryError::IssuerMismatch {
                expected: id.to_owned(),
                found: found.issuer,
            });
        }
        found.check_endpoints(server)?;
        Ok(found)
    }

    /// The first of the issuers `ids` that has valid metadata.
    async fn first_issuer(
        &self,
        ids: &[String],
        server: &Url,
    ) -> Result<IssuerMetadata, DiscoveryError> {
        let mut problems = Vec::new();
        for id in ids.iter().take(ISSUERS_MAX) {
            match self.issuer(id, server).await {
                Ok(found) => return Ok(found),
                Err(problem) => problems.push(problem),
            }
        }
        Err(DiscoveryError::NoUsableIssuer(problems))
    }

    /// The issuer of a server that publishes no resource metadata. `wants_token` says whether the
    /// server has refused a request without a token.
    async fn server_as_issuer(
        &self,
        server: &Url,
        wants_token: bool,
    ) -> Result<IssuerMetadata, DiscoveryError> {
        let mut pages = issuer_pages(server);
        if server.path() != "/" {
            pages.extend(issuer_pages(&root(server)));
            // The metadata of OAuth comes before that of OpenID Connect.
            pages.sort_by_key(|page| page.path().contains("/openid-configuration"));
        }

        let origin = server.origin().ascii_serialization();
        match self
            .first_document::<IssuerMetadata>(&pages, server)
            .await?
        {
            Some(mut found) => match Url::parse(&found.issuer) {
                // The server repeats the metadata of another host. Only that host's own copy
                // counts.
                Ok(id) if id.origin() != server.origin() => {
                    self.issuer(&found.issuer, server).await
                }
                Ok(_) => Ok(found),
                Err(_) => {
                    found.issuer = origin;
                    Ok(found)
                }
            },
            // The default endpoints of revision 2025-03-26, whose servers take a client's secret in
            // the body.
            None if wants_token => Ok(IssuerMetadata {
                authorization_endpoint: format!("{origin}/authorize"),
                token_endpoint: format!("{origin}/token"),
                registration_endpoint: format!("{origin}/register"),
                token_endpoint_auth_methods_supported: ["none", "client_secret_post"]
                    .map(str::to_owned)
                    .into(),
                issuer: origin,
                ..IssuerMetadata::default()
            }),
            None => Err(DiscoveryError::NotProtected),
        }
    }

    /// The parameters with which the server refuses a request without a token; `None` if it does
    /// not.
    async fn challenge(
        &self,
        server: &Url,
    ) -> Result<Option<BTreeMap<String, String>>, DiscoveryError> {
        let message = json!({"jsonrpc": "2.0", "id": 1, "method": METHOD, "params": {"_meta": {
            "io.modelcontextprotocol/protocolVersion": REVISION,
            "io.modelcontextprotocol/clientInfo": {"name": "Evermint", "version": env!("CARGO_PKG_VERSION")},
            "io.modelcontextprotocol/clientCapabilities": {},
        }}});
        let with_headers = |request: IssuerRequest| {
            let (name, value) = (HeaderName::from_static, HeaderValue::from_static);
            request
                .header(ACCEPT, value("application/json, text/event-stream"))
                .header(name("mcp-protocol-version"), value(REVISION))
                .header(name("mcp-method"), value(METHOD))
        };

        let post = || with_headers(IssuerRequest::json(server.as_str(), &message));
        let mut answer = self.send_with_retries(post).await?;
        // The transport of revision 2024-11-05 begins with GET. Without authorization, its response
        // does not end.
        if matches!(answer.status.as_u16(), 404 | 405 | 501) {
            let get = with_headers(IssuerRequest::bare(Method::GET, server.as_str()));
            answer = self.send(get).await.unwrap_or(answer);
        }

        let headers = answer.headers.get_all(WWW_AUTHENTICATE).iter();
        let headers: Vec<_> = headers.filter_map(|value| value.to_str().ok()).collect();
        let parameters = bearer_parameters(&headers.join(", "));
        let is_refusal = answer.status == StatusCode::UNAUTHORIZED || !parameters.is_empty();
        Ok(is_refusal.then_some(parameters))
    }
}

/// Checks the resource identifier that a server's metadata names. It must be the server's own URL
/// or a parent path of it. Otherwise the server would receive tokens that it can use at another
/// server ([RFC 9728 §7.3](https://www.rfc-editor.org/rfc/rfc9728#section-7.3)).
fn checked_resource(named: &str, server: &Url) -> Result<String, DiscoveryError> {
    let folder = |url: &Url| format!("{}/", url.path().trim_end_matches('/'));
    match Url::parse(named) {
        _ if named.is_empty() => Ok(canonical(server)),
        Ok(url) if url.origin() == server.origin() && folder(server).starts_with(&folder(&url)) => {
            Ok(named.split(['?', '#']).next().unwrap_or(named).to_owned())
        }
        _ => Err(DiscoveryError::ResourceMismatch {
            found: named.to_owned(),
        }),
    }
}

/// A server's URL without query, and without a slash after the host alone.
fn canonical(server: &Url) -> String {
    let path = Some(server.path()).filter(|path| *path != "/");
    server.origin().ascii_serialization() + path.unwrap_or_default()
}

fn with_path(url: &Url, path: &str) -> Url {
    let mut url = url.clone();
    url.set_path(path);
    url.set_query(None);
    url.set_fragment(None);
    url
}

fn root(url: &Url) -> Url {
    with_path(url, "/")
}

/// The page with the metadata of `url`
/// ([RFC 8414 §3.1](https://www.rfc-editor.org/rfc/rfc8414#section-3.1)).
fn well_known(url: &Url, name: &str) -> Url {
    let path = url.path().trim_end_matches('/');
    with_path(url, &format!("/.well-known/{name}{path}"))
}

/// The pages that may contain the metadata of an issuer, in the order of MCP.
fn issuer_pages(issuer: &Url) -> Vec<Url> {
    let path = issuer.path().trim_end_matches('/');
    let mut pages = vec![
        well_known(issuer, "oauth-authorization-server"),
        well_known(issuer, "openid-configuration"),
        with_path(issuer, &format!("{path}/.well-known/openid-configuration")),
    ];
    pages.dedup();
    pages
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_pages_of_an_issuer_have_the_order_of_the_specification() {
        let paths = |issuer: &str| -> Vec<String> {
            let pages = issuer_pages(&issuer.parse().unwrap());
            pages.iter().map(|page| page.path().to_owned()).collect()
        };
        let expected = [
            "/.well-known/oauth-authorization-server/a",
            "/.well-known/openid-configuration/a",
            "/a/.well-known/openid-configuration",
        ];
        assert_eq!(paths("https://idp.example/a/"), expected);
        let expected = [
            "/.well-known/oauth-authorization-server",
            "/.well-known/openid-configuration",
        ];
        assert_eq!(paths("https://idp.example"), expected);
    }

    #[test]
    fn a_server_can_name_only_itself_or_a_path_above_it() {
        let server = "https://mcp.example/team/mcp?x=1".parse().unwrap();
        for (named, is_own) in [
            ("https://mcp.example/team/mcp", true),
            ("https://mcp.example/team/mcp/", true),
            ("https://mcp.example", true),
            ("https://mcp.example/te", false),
            ("https://mcp.example/other/mcp", false),
            ("https://mcp.example:8443/team/mcp", false),
            ("https://other.example/team/mcp", false),
            ("api://notes", false),
        ] {
            let resource = checked_resource(named, &server).ok();
            assert_eq!(resource.as_deref(), is_own.then_some(named));
        }
        let unnamed = checked_resource("", &server).unwrap();
        assert_eq!(unnamed, "https://mcp.example/team/mcp");
    }
}
