//! `oauth2-client-credentials`: the client itself is the grant
//! ([RFC 6749 §4.4](https://www.rfc-editor.org/rfc/rfc6749#section-4.4)).

use async_trait::async_trait;
use evermint_core::mint::{Failure, FailureClass, Minted};
use evermint_core::strategy::Strategy;

use crate::context::{Attempt, Setup};
use crate::identity;
use crate::identity::host::request::HostRequest;
use crate::material::{FieldError, StrategySchema};
use crate::oauth::dialect::DIALECT;
use crate::oauth::exchange::exchange;
use crate::oauth::{client, entra};
use crate::strategy::interface::CredentialRefresher;

/// Mints tokens for the client itself.
#[derive(Clone, Copy, Debug)]
pub struct OAuth2ClientCredentials;

const SCHEMA: StrategySchema = StrategySchema {
    strategy: Strategy::OAuth2ClientCredentials,
    refused: FailureClass::ConfigRefused,
    remedy: "check the client's registration at the issuer",
    is_revocable: true,
    parts: &[
        &[client::CLIENT_ID.required()],
        client::AUTHENTICATION,
        entra::FIELDS,
        identity::BOTH,
        &[entra::MANAGED_IDENTITY],
        client::TARGET,
        DIALECT,
    ],
};

#[async_trait]
impl CredentialRefresher for OAuth2ClientCredentials {
    fn schema(&self) -> &'static StrategySchema {
        &SCHEMA
    }

    fn check(&self, setup: &Setup<'_>) -> Vec<FieldError> {
        let mut errors = client::check(setup);
        if setup.config.identity().is_none() {
            errors.extend(client::check_proof(&setup.material));
        }
        errors.extend(entra::check_host(setup));
        errors.extend(entra::check(setup));
        errors
    }

    fn host_request(&self, setup: &Setup<'_>) -> Option<HostRequest> {
        entra::host_request(setup)
    }

    async fn refresh(&self, attempt: &Attempt<'_>) -> Result<Minted, Failure> {
        if let Some(request) = entra::host_request(attempt)
            && entra::is_direct(attempt)
        {
            return attempt.host_token(&request).await;
        }

        let request = client::request(attempt, "client_credentials").await?;
        // The response should not contain a refresh token (RFC 6749 §4.4.3); ignore it.
        Ok(exchange(attempt, request).await?.minted)
    }
}
