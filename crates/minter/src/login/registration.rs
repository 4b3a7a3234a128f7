//! Gets a client for a login: by dynamic registration
//! ([RFC 7591](https://www.rfc-editor.org/rfc/rfc7591)), or by the URL of a
//! [metadata document](https://datatracker.ietf.org/doc/draft-ietf-oauth-client-id-metadata-document/).

use serde::Deserialize;
use serde_json::{Value, json};
use url::Url;

use super::error::{InvalidLoginUrl, RegistrationError};
use super::metadata::{IssuerMetadata, or_default};
use super::redirect_uri::RedirectUri;
use crate::http::transport::IssuerRequest;
use crate::http::web::WebClient;
use crate::oauth::exchange::{AUTHORIZATION_CODE, DEVICE_CODE};

const NONE: &str = "none";
const POST: &str = "client_secret_post";
const BASIC: &str = "client_secret_basic";

/// A client that the issuer has registered
/// ([RFC 7591 §3.2.1](https://www.rfc-editor.org/rfc/rfc7591#section-3.2.1)).
#[derive(Deserialize)]
pub struct RegisteredClient {
    /// The client's id.
    pub client_id: String,
    /// Its secret; `None` for a public client.
    pub client_secret: Option<String>,
    /// How it sends the secret.
    #[serde(default, deserialize_with = "or_default")]
    pub token_endpoint_auth_method: String,
}

impl IssuerMetadata {
    /// How a client with a secret authenticates here. The default is that of RFC 8414 §2.
    pub fn secret_method(&self) -> &'static str {
        let is_default = self.token_endpoint_auth_methods_supported.is_empty();
        if is_default || (self.has_method(BASIC) && !self.has_method(POST)) {
            BASIC
        } else {
            POST
        }
    }

    fn has_method(&self, method: &str) -> bool {
        let mut methods = self.token_endpoint_auth_methods_supported.iter();
        methods.any(|known| known == method)
    }
}

/// Checks that the URL of a metadata document can be a client's id.
pub fn check_client_metadata_url(text: &str) -> Result<(), InvalidLoginUrl> {
    let is_id = Url::parse(text).is_ok_and(|url| {
        let is_plain = url.fragment().is_none() && url.authority().rfind('@').is_none();
        url.scheme() == "https" && url.path() != "/" && is_plain
    });
    is_id.then_some(()).ok_or(InvalidLoginUrl::NotClientId)
}

impl WebClient {
    /// Registers a client for logins with these scopes; a public one, if the issuer has such
    /// clients. Without `redirect_uri`, it is for logins on another device.
    pub async fn register_client(
        &self,
        issuer: &IssuerMetadata,
        redirect_uri: Option<&RedirectUri>,
        scopes: &[String],
    ) -> Result<RegisteredClient, RegistrationError> {
        let needs_secret =
            !issuer.has_method(NONE) && (issuer.has_method(POST) || issuer.has_method(BASIC));
        let mut client = json!({
            "client_name": "Evermint",
            "application_type": "native",
            "redirect_uris": ["http://127.0.0.1/"],
            "response_types": ["code"],
            "grant_types": [AUTHORIZATION_CODE, "refresh_token"],
            "token_endpoint_auth_method": if needs_secret { issuer.secret_method() } else { NONE },
        });

        // Adapt the defaults above to the kind of login.
        match redirect_uri {
            Some(uri) => client["redirect_uris"] = json!([uri.to_string()]),
            None => {
                client["grant_types"] = json!([AUTHORIZATION_CODE, DEVICE_CODE, "refresh_token"])
            }
        }
        if redirect_uri.is_some_and(|uri| !uri.is_local() && uri.url().scheme() == "https") {
            client["application_type"] = json!("web");
        }
        if !scopes.is_empty() {
            client["scope"] = json!(scopes.join(" "));
        }

        let endpoint = issuer.registration_endpoint.as_str();
        let mut answer = self
            .send_with_retries(|| IssuerRequest::json(endpoint, &client))
            .await?;
        // Some issuers register only the scopes of their own metadata, and not those of the server.
        if answer.status == http::StatusCode::BAD_REQUEST
            && client
                .as_object_mut()
                .and_then(|c| c.remove("scope"))
                .is_some()
        {
            answer = self
                .send_with_retries(|| IssuerRequest::json(endpoint, &client))
                .await?;
        }

        let body = answer.body.as_ref().map_or(&[][..], |body| &body[..]);
        if !answer.status.is_success() {
            let error: Value = serde_json::from_slice(body).unwrap_or_default();
            let said = ["error", "error_description"].map(|name| error[name].as_str());
            let said = said.iter().flatten().map(|text| format!(": {text}"));
            return Err(RegistrationError::Refused {
                endpoint: endpoint.to_owned(),
                status: answer.status,
                details: said.collect(),
            });
        }

        let mut registered: RegisteredClient =
            serde_json::from_slice(body).map_err(|_| RegistrationError::InvalidResponse {
                endpoint: endpoint.to_owned(),
            })?;

        let secret = registered.client_secret.take();
        registered.client_secret = secret.filter(|secret| !secret.is_empty());

        // Decide how a secret is sent, if there is one. The MCP SDKs give a secret to a client of
        // the method `none`, and then require it in the body.
        let method = &mut registered.token_endpoint_auth_method;
        if method == NONE {
            *method = POST.to_owned();
        } else if method != POST && method != BASIC {
            *method = issuer.secret_method().to_owned();
        }
        Ok(registered)
    }
}
