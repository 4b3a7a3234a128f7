//! `oauth2-refresh-token`: renews a grant that a user gave once, with its refresh token
//! ([RFC 6749 §6](https://www.rfc-editor.org/rfc/rfc6749#section-6)). If the response contains a new refresh
//! token, it replaces the old one; otherwise the old one stays valid.

use std::sync::Arc;

use async_trait::async_trait;
use evermint_core::mint::{Failure, FailureClass, MintDeadline, Minted};
use evermint_core::secret::Secret;
use evermint_core::strategy::Strategy;

use super::{CredentialRefresher, Grant, client, entra};
use crate::context::Setup;
use crate::exchange::exchange;
use crate::material::{FieldError, MaterialField, MaterialFormat, MaterialSchema, bad_material};

/// Mints tokens with a refresh token.
#[derive(Clone, Copy, Debug)]
pub struct OAuth2RefreshToken;

const REFRESH_TOKEN: &str = "refresh_token";

const SCHEMA: MaterialSchema = MaterialSchema {
    strategy: Strategy::OAuth2RefreshToken,
    parts: &[
        &[
            client::CLIENT_ID.required(),
            MaterialField::secret(
                REFRESH_TOKEN,
                MaterialFormat::Line,
                "the current refresh token of the grant; nothing else may use it from now on",
            )
            .required(),
        ],
        client::AUTHENTICATION,
        entra::FIELDS,
        client::TARGET,
        client::DIALECT,
    ],
};

#[async_trait]
impl CredentialRefresher for OAuth2RefreshToken {
    fn schema(&self) -> &'static MaterialSchema {
        &SCHEMA
    }

    fn grant(&self) -> Grant {
        Grant {
            refused: FailureClass::GrantRefused,
            remedy: "authorize again, and use the new refresh token only here: the old one has expired, was revoked or was used elsewhere",
        }
    }

    fn endpoints(&self, setup: &Setup<'_>) -> Vec<(&'static str, String)> {
        entra::endpoints(setup)
    }

    fn check(&self, setup: &Setup<'_>) -> Vec<FieldError> {
        let mut errors = client::check(setup);
        errors.extend(entra::check(setup));
        errors
    }

    fn grant_tokens(&self, setup: &Setup<'_>) -> Result<Vec<Secret>, Failure> {
        Ok(setup
            .material
            .secret(REFRESH_TOKEN)
            .cloned()
            .into_iter()
            .collect())
    }

    async fn refresh(
        &self,
        setup: &Setup<'_>,
        deadline: &Arc<dyn MintDeadline>,
    ) -> Result<Minted, Failure> {
        let old = setup
            .material
            .secret(REFRESH_TOKEN)
            .ok_or_else(|| bad_material(REFRESH_TOKEN, "is missing"))?;
        let mut request = client::request(setup, deadline, REFRESH_TOKEN).await?;
        request.form.add(REFRESH_TOKEN, old.expose());
        let tokens = exchange(setup, deadline, request).await?;
        Ok(tokens.renewing(REFRESH_TOKEN, old))
    }
}
