//! Replaces a dynamically registered client that its issuer has deleted.

use evermint_core::mint::FailureKind;
use evermint_core::port::{NewClient, Registration};
use evermint_core::secret::Secret;
use evermint_core::spent::REFRESH_TOKEN;
use uuid::Uuid;

use super::error::RegistrationError;
use crate::config::Config;
use crate::context::Attempt;
use crate::http::web::WebClient;
use crate::oauth::client;
use crate::oauth::exchange::exchange;

/// Registers a new client, if the issuer confirms that it no longer knows the client of `attempt`.
/// Returns `None` otherwise.
pub(crate) async fn replace_client(
    attempt: &Attempt<'_>,
    config: &Config,
    registration: Registration,
) -> Result<Option<NewClient>, RegistrationError> {
    if !is_deleted(attempt).await {
        return Ok(None);
    }

    let web = WebClient::new(config)?;
    let server = registration
        .server
        .parse()
        .map_err(|_| RegistrationError::InvalidDiscoveryUrl)?;
    let issuer = web.discover(&server, &registration.issuer).await?.issuer;

    // Only an operator may move users to another issuer.
    if issuer.token_endpoint != attempt.config.token_url {
        return Err(RegistrationError::TokenEndpointChanged);
    }
    if issuer.registration_endpoint.is_empty() {
        return Err(RegistrationError::NotOffered);
    }

    let redirect_uri = registration
        .redirect_uri
        .parse()
        .map_err(|_| RegistrationError::InvalidRedirectUri)?;
    let client = web
        .register_client(&issuer, Some(&redirect_uri), &registration.scopes)
        .await?;
    let secret = client.client_secret.map(Secret::from);
    Ok(Some(NewClient {
        id: client.client_id,
        authentication: secret.map(|secret| (client.token_endpoint_auth_method, secret)),
    }))
}

/// Tests whether the issuer has deleted the client, by sending a made-up refresh token. An issuer
/// that knows the client objects to the token instead (RFC 6749 §5.2).
async fn is_deleted(attempt: &Attempt<'_>) -> bool {
    let Ok(mut request) = client::request(attempt, REFRESH_TOKEN).await else {
        return false;
    };
    request.form.add(REFRESH_TOKEN, Uuid::new_v4().to_string());

    let result = exchange(attempt, request).await;
    result.is_err_and(|failure| {
        failure.class.is_refusal() && failure.kind == FailureKind::InvalidClient
    })
}
