//! Revokes tokens at an issuer ([RFC 7009](https://www.rfc-editor.org/rfc/rfc7009)), with the same
//! limits and checks as token requests.

use evermint_core::mint::Failure;
use evermint_core::profile::revocation::RequestFormat;
use evermint_core::secret::Secret;
use http::header::CONTENT_LENGTH;
use http::{HeaderValue, Method, StatusCode};
use zeroize::Zeroizing;

use crate::context::Attempt;
use crate::http::form::basic;
use crate::http::transport::IssuerRequest;
use crate::material::{MaterialError, bad_material};
use crate::oauth::exchange::{ExchangeRequest, RequestAuth, send_as_client};
use crate::oauth::response::UnusableResponse;
use crate::oauth::{client, exchange};

/// Token type hint of an access token.
pub(crate) const ACCESS_TOKEN: &str = "access_token";

/// The result of a revocation.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum RevocationOutcome {
    /// The token is not valid any more: it was revoked or unknown.
    Revoked,
    /// The issuer does not revoke tokens of this type.
    Unsupported,
}

/// Adds the token to an authenticated request, sends it to the revocation endpoint, and reads the
/// result.
pub(crate) async fn request(
    attempt: &Attempt<'_>,
    mut request: ExchangeRequest,
    token: &Secret,
    hint: &str,
) -> Result<RevocationOutcome, Failure> {
    request.url.clone_from(&attempt.config.revoke_url);
    request.redactor.add(token.expose());
    let bearer_request = add_token(attempt, &mut request, token, hint)?;
    let is_bearer = bearer_request.is_some();
    let classifier = attempt.classifier(&request.redactor, request.proof);
    let answer = match bearer_request {
        Some(bearer_request) => exchange::send(attempt, &classifier, bearer_request).await?,
        None => send_as_client(attempt, &classifier, &request).await?.0,
    };

    // Slack and Zoho refuse with status 200.
    let body = answer
        .body
        .as_ref()
        .and_then(|body| serde_json::from_slice::<serde_json::Value>(body).ok());
    let has_error = body.is_some_and(|body| {
        body["ok"] == false || body["error"].as_str().is_some_and(|e| !e.is_empty())
    });

    // If the token itself authenticates the request, 401 means that it is already invalid.
    let is_already_invalid = is_bearer && answer.status == StatusCode::UNAUTHORIZED;
    if (answer.status.is_success() && !has_error) || is_already_invalid {
        return Ok(RevocationOutcome::Revoked);
    }

    match classifier.code(&answer).as_str() {
        // RFC 7009 requires status 200 for a token that has ended, but Google and Slack return
        // errors.
        "invalid_token" | "token_revoked" | "token_expired" | "account_inactive" => {
            Ok(RevocationOutcome::Revoked)
        }
        "unsupported_token_type" => Ok(RevocationOutcome::Unsupported),
        _ => Err(classifier.response(&answer, UnusableResponse::Refusal)),
    }
}

/// Adds the token to `request` in the issuer's format. If the issuer takes the token as a bearer
/// token, returns a separate request to send instead.
fn add_token(
    attempt: &Attempt<'_>,
    request: &mut ExchangeRequest,
    token: &Secret,
    hint: &str,
) -> Result<Option<IssuerRequest>, Failure> {
    let (format, token) = (attempt.config.revocation.format, token.expose());
    let id = attempt.material.get("client_id").unwrap_or_default();
    let unfit = |name| bad_material(name, MaterialError::InvalidHeaderValue);

    // `None` is the form of RFC 7009. The vendors' own formats use JSON, if they have a body.
    request.is_json = format.is_some();
    match format {
        None => {
            request.form.add("token", token);
            request.form.add("token_type_hint", hint);
        }
        Some(RequestFormat::Json) => request.form.add("token", token),
        Some(RequestFormat::Notion) => {
            request.form.add("token", token);
            request
                .headers
                .insert("notion-version", HeaderValue::from_static("2022-06-28"));
        }
        Some(format @ (RequestFormat::Bearer | RequestFormat::BearerDelete)) => {
            let method = if format == RequestFormat::Bearer {
                Method::POST
            } else {
                Method::DELETE
            };
            let bearer_request =
                IssuerRequest::bare(method, &request.url).header(CONTENT_LENGTH, 0.into());
            return bearer_request
                .bearer(token)
                .map(Some)
                .map_err(|_| unfit("token"));
        }
        Some(RequestFormat::Github) => {
            let client = String::from_iter(url::form_urlencoded::byte_serialize(id.as_bytes()));
            (request.method, request.url) =
                (Method::DELETE, format!("{}/{client}/grant", request.url));
            request.form.add(ACCESS_TOKEN, token);
            authenticate(attempt, request, &|auth, secret| {
                auth.authorization = Some(basic(id, secret))
            })?;
        }
        Some(RequestFormat::Miro) => {
            request.form.add("accessToken", token);
            request.form.add("clientId", id);
            authenticate(attempt, request, &|auth, secret| {
                auth.form.add("clientSecret", secret.expose())
            })?;
        }
        Some(RequestFormat::Square) => {
            request.form.add(ACCESS_TOKEN, token);
            request.form.add("client_id", id);
            authenticate(attempt, request, &|auth, secret| {
                let text = Zeroizing::new([b"Client ", secret.expose()].concat());
                auth.authorization = HeaderValue::from_bytes(&text).ok();
            })?;
        }
    }
    Ok(None)
}

/// Replaces the client authentication of OAuth by the issuer's own. `add` puts the client secret
/// where this issuer expects it.
fn authenticate(
    attempt: &Attempt<'_>,
    request: &mut ExchangeRequest,
    add: &dyn Fn(&mut RequestAuth, &Secret),
) -> Result<(), Failure> {
    let (current, _) = client::secrets(&attempt.material);
    let secret = current.ok_or_else(|| {
        bad_material(
            "client_secret",
            "is missing; this issuer requires it to revoke tokens",
        )
    })?;
    (request.client, request.other_client) = (RequestAuth::default(), None);
    request.other_audience = None;
    add(&mut request.client, secret);

    // Errors must not repeat the header's credentials, which follow a scheme such as `Basic`.
    if let Some(header) = &mut request.client.authorization {
        header.set_sensitive(true);
        let credentials = header.as_bytes().rsplit(|b| *b == b' ').next();
        request.redactor.add(credentials.unwrap_or_default());
    }
    Ok(())
}
