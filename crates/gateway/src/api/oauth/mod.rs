//! The OAuth 2.0 token endpoint ([RFC 6749](https://www.rfc-editor.org/rfc/rfc6749)) and its
//! metadata ([RFC 8414](https://www.rfc-editor.org/rfc/rfc8414)).
//!
//! A client gets the current token of a credential, with its remaining lifetime. A request does not
//! mint, unless the client needs a longer lifetime, or the token is that of an idle connection.

mod request;

use std::sync::Arc;

use axum::extract::{Request, State};
use axum::http::{HeaderMap, StatusCode, header};
use axum::response::Response;
use evermint_proto::reason::Reason;
use serde::Serialize;
use serde_json::json;

use crate::api::http::response;
use crate::api::oauth::request::{Form, TokenRequest};
use crate::auth::client::TOKEN_PATH;
use crate::error::{self, Error};
use crate::operations::reads::live_tokens::LiveToken;
use crate::transport::http::{Exchange, HttpServer};

pub(crate) const METADATA_PATH: &str = "/.well-known/oauth-authorization-server";

/// Maximum size of a request, in bytes. Its largest part can be a signed token.
const REQUEST_MAX: usize = 32 * 1024;

/// A successful answer ([RFC 6749 §5.1](https://www.rfc-editor.org/rfc/rfc6749#section-5.1)).
#[derive(Serialize)]
struct TokenResponse<'a> {
    access_token: &'a str,
    token_type: &'static str,
    /// The remaining lifetime in whole seconds, rounded down. A token without an end has none.
    #[serde(skip_serializing_if = "Option::is_none")]
    expires_in: Option<u64>,
    /// `PROVIDER/KEY`.
    scope: String,
    /// Only for token exchange
    /// ([RFC 8693 §2.2.1](https://www.rfc-editor.org/rfc/rfc8693#section-2.2.1)).
    #[serde(skip_serializing_if = "Option::is_none")]
    issued_token_type: Option<&'static str>,
}

/// Answers `POST /oauth2/token`.
pub(crate) async fn token(State(server): State<Arc<HttpServer>>, request: Request) -> Response {
    let mut exchange = server.begin("POST /oauth2/token", &request);
    let mut form = Form::default();
    let result = answer(&server, &mut exchange, &mut form, request).await;
    exchange.end(result, |error| refuse(error, &form))
}

async fn answer(
    server: &HttpServer,
    exchange: &mut Exchange<'_>,
    form: &mut Form,
    request: Request,
) -> Result<Response, Error> {
    let (head, body) = request.into_parts();
    *form = Form::new(&head.headers, &exchange.read(body, REQUEST_MAX).await?)?;
    form.complete(head.uri.query().unwrap_or_default());
    let request = TokenRequest::new(form, &exchange.connection)?;
    let authenticator = exchange.authenticator();
    authenticator.replica.prepare_read().await?;
    let caller = authenticator.identify_client(&request.login, &exchange.connection);
    let caller = caller.await?;
    let call = exchange.admit(caller)?;
    let name = match &request.by_scope {
        Some(by_scope) if !server.operations.may_read(&call, &request.name) => by_scope,
        _ => &request.name,
    };
    let token = server.operations.live_token(&call, name).await?;
    encode(&token, form.is_exchange())
}

fn encode(token: &LiveToken, is_exchange: bool) -> Result<Response, Error> {
    let value = token.value().and_then(|value| value.expose_str());
    let body = TokenResponse {
        access_token: value.ok_or_else(|| error::internal("the token is not valid UTF-8"))?,
        token_type: "Bearer",
        expires_in: token.expiry.map(|(left, _)| left.as_secs()),
        scope: [token.provider.as_str(), "/", token.key.as_str()].concat(),
        issued_token_type: is_exchange.then_some(request::ACCESS_TOKEN),
    };
    Ok(response::json(StatusCode::OK, &body))
}

/// Refuses a request with an error code of
/// [RFC 6749 §5.2](https://www.rfc-editor.org/rfc/rfc6749#section-5.2).
fn refuse(error: &Error, form: &Form) -> Response {
    let status = response::status(error.code());
    let bad = StatusCode::BAD_REQUEST;
    let (status, oauth_error) = match status {
        _ if error.reason == Reason::UnsupportedGrantType => (bad, "unsupported_grant_type"),
        // OpenID Connect Core §3.1.2.6.
        _ if error.reason == Reason::LoginRequired => (bad, "interaction_required"),
        // A subject token that is not accepted makes the request invalid (RFC 8693 §2.2.2).
        StatusCode::UNAUTHORIZED if form.is_exchange() => (bad, "invalid_request"),
        StatusCode::UNAUTHORIZED => (status, "invalid_client"),
        StatusCode::FORBIDDEN => (bad, "unauthorized_client"),
        // The credential that the request names is unknown, or the name is invalid.
        // RFC 8707 §2 and RFC 8693 §2.1 allow several targets, but a token is for one.
        _ if is_about_target(error) => (bad, "invalid_target"),
        _ if is_about_name(error) => (bad, form.name_refused()),
        StatusCode::SERVICE_UNAVAILABLE | StatusCode::TOO_MANY_REQUESTS => {
            (status, "temporarily_unavailable")
        }
        StatusCode::INTERNAL_SERVER_ERROR => (status, "server_error"),
        _ => (bad, "invalid_request"),
    };
    response::refuse(error, status, oauth_error)
}

fn is_about_target(error: &Error) -> bool {
    let mut problems = error.fields.iter();
    problems.any(|problem| matches!(problem.field.as_str(), "resource" | "audience"))
}

fn is_about_name(error: &Error) -> bool {
    let is_name = |field: &str| request::NAMES.iter().any(|(name, _)| *name == field);
    matches!(
        error.reason,
        Reason::UnknownCredential | Reason::AmbiguousCredential
    ) || error.fields.iter().any(|problem| is_name(&problem.field))
}

/// Answers `GET /.well-known/oauth-authorization-server`. The issuer is the address that the client
/// used, because a client compares them
/// ([RFC 8414 §3.3](https://www.rfc-editor.org/rfc/rfc8414#section-3.3)).
pub(crate) async fn metadata(State(server): State<Arc<HttpServer>>, request: Request) -> Response {
    let exchange = server.begin("GET /.well-known/oauth-authorization-server", &request);
    let authority = request.uri().authority().map(ToString::to_string);
    let host = |headers: &HeaderMap| Some(headers.get(header::HOST)?.to_str().ok()?.to_owned());
    let authority = authority.or_else(|| host(request.headers()));
    let scheme = if exchange.is_tls { "https" } else { "http" };
    let issuer = format!("{scheme}://{}", authority.unwrap_or_default());
    let body = json!({
        "issuer": issuer,
        "token_endpoint": format!("{issuer}{TOKEN_PATH}"),
        "response_types_supported": [],
        "grant_types_supported": [request::CLIENT_CREDENTIALS, request::TOKEN_EXCHANGE],
        "token_endpoint_auth_methods_supported": [
            "client_secret_basic", "client_secret_post", "private_key_jwt", "tls_client_auth",
        ],
        "token_endpoint_auth_signing_alg_values_supported": [
            "RS256", "RS384", "RS512", "PS256", "PS384", "PS512", "ES256", "ES384", "EdDSA",
        ],
    });
    exchange.end(Ok(response::json(StatusCode::OK, &body)), |_| {
        response::not_found()
    })
}
