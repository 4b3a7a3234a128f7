//! `oauth2-client-credentials`: the client itself is the grant
//! ([RFC 6749 §4.4](https://www.rfc-editor.org/rfc/rfc6749#section-4.4)).

use std::sync::Arc;

use async_trait::async_trait;
use evermint_core::mint::{Failure, FailureClass, MintDeadline, Minted};
use evermint_core::strategy::Strategy;

use super::{CredentialRefresher, Grant, client, entra};
use crate::context::Setup;
use crate::exchange::exchange;
use crate::material::{FieldError, MaterialSchema};

/// Mints tokens for the client itself.
#[derive(Clone, Copy, Debug)]
pub struct OAuth2ClientCredentials;

const SCHEMA: MaterialSchema = MaterialSchema {
    strategy: Strategy::OAuth2ClientCredentials,
    parts: &[
        &[client::CLIENT_ID.required()],
        client::AUTHENTICATION,
        entra::FIELDS,
        client::TARGET,
        client::DIALECT,
    ],
};

#[async_trait]
impl CredentialRefresher for OAuth2ClientCredentials {
    fn schema(&self) -> &'static MaterialSchema {
        &SCHEMA
    }

    fn grant(&self) -> Grant {
        Grant {
            refused: FailureClass::ConfigRefused,
            remedy: "check the client's registration at the issuer",
        }
    }

    fn endpoints(&self, setup: &Setup<'_>) -> Vec<(&'static str, String)> {
        entra::endpoints(setup)
    }

    fn check(&self, setup: &Setup<'_>) -> Vec<FieldError> {
        let mut errors = client::check(setup);
        errors.extend(client::check_proof(&setup.material));
        errors.extend(entra::check(setup));
        errors
    }

    async fn refresh(
        &self,
        setup: &Setup<'_>,
        deadline: &Arc<dyn MintDeadline>,
    ) -> Result<Minted, Failure> {
        let request = client::request(setup, deadline, "client_credentials").await?;
        // The response should not contain a refresh token (RFC 6749 §4.4.3); ignore it.
        Ok(exchange(setup, deadline, request).await?.minted)
    }
}
