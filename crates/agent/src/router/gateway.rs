//! Adds secret headers and a fixed query to calls that go to a *model gateway*: a third party's
//! proxy in front of model APIs, such as LiteLLM. It is unrelated to the gateway of an Evermint
//! replica.
//!
//! An operator configures both on the route. A secret header takes its value from another
//! credential of the route's provider.

use evermint_client::{CredentialHeader, Route, Unusable};
use evermint_core::secret::Secret;
use evermint_core::upstream::parameter_name;
use http::{HeaderMap, HeaderName, HeaderValue, StatusCode};

use crate::error_response::ErrorResponse;
use crate::upstream::echo::SentSecret;

/// Sets the headers whose values are credentials. They replace any header of the caller with the
/// same name.
pub(super) fn add_credential_headers(
    route: Route<'_>,
    headers: &mut HeaderMap,
) -> Result<(), ErrorResponse> {
    for header in route.credential_headers() {
        let describe = |problem: &str| {
            let (name, credential_key) = (&header.name, &header.credential_key);
            format!(
                "route {:?} cannot send {credential_key} in the header {name}: {problem}",
                route.name()
            )
        };
        let secret = header_secret(route, header).map_err(|problem| {
            let why = match &problem {
                HeaderSecretError::Unusable(why) => Some(why),
                HeaderSecretError::NoCredential | HeaderSecretError::NoSingleValue => None,
            };
            ErrorResponse::no_token(describe(&problem.to_string()), why)
        })?;

        let text = Secret::new([header.prefix.as_bytes(), secret.expose()].concat());
        let (Ok(name), Ok(mut value)) = (
            header.name.parse::<HeaderName>(),
            HeaderValue::from_bytes(text.expose()),
        ) else {
            let text = describe("its value contains a line break or another control character");
            return Err(ErrorResponse::new(
                StatusCode::BAD_GATEWAY,
                "bad-route",
                text,
            ));
        };
        value.set_sensitive(true);
        headers.insert(name, value);
    }
    Ok(())
}

/// The secrets that the route sends in its headers, so that they can be kept out of responses and
/// messages.
pub(crate) fn header_secrets(route: Route<'_>) -> impl Iterator<Item = SentSecret> {
    let headers = route.credential_headers().iter();
    headers.filter_map(move |header| {
        Some((
            header.credential_key.clone(),
            header_secret(route, header).ok()?.clone(),
        ))
    })
}

/// Why the credential of a header has no value to send.
#[derive(Debug, thiserror::Error)]
enum HeaderSecretError {
    #[error("the provider lacks this credential, or is attached with a narrowing")]
    NoCredential,
    #[error(transparent)]
    Unusable(#[from] Unusable),
    #[error("it has no single value")]
    NoSingleValue,
}

/// The current token of the credential that a header refers to.
fn header_secret<'a>(
    route: Route<'a>,
    header: &CredentialHeader,
) -> Result<&'a Secret, HeaderSecretError> {
    let credential = route
        .credentials()
        .find(|c| c.key() == header.credential_key);
    let token = credential.ok_or(HeaderSecretError::NoCredential)?.token();
    token.usable()?;
    token.value().ok_or(HeaderSecretError::NoSingleValue)
}

/// Joins the route's query and the caller's. The caller cannot replace a parameter of the route.
pub(super) fn with_fixed_query(route: Route<'_>, callers: Option<String>) -> Option<String> {
    if route.query().is_empty() {
        return callers;
    }

    let fixed = route.query().split('&');
    let names = Vec::from_iter(fixed.clone().map(parameter_name));
    let others = callers
        .iter()
        .flat_map(|query| query.split('&'))
        .filter(|pair| !names.contains(&parameter_name(pair)));
    Some(Vec::from_iter(fixed.chain(others)).join("&"))
}
