//! `ibm-iam-apikey`: exchanges an API key of IBM Cloud for an access token
//! ([documentation](https://cloud.ibm.com/docs/account?topic=account-iamtoken_from_apikey)). Its errors do not
//! follow OAuth; see `classify`.

use std::sync::Arc;

use async_trait::async_trait;
use evermint_core::mint::{Failure, FailureClass, MintDeadline, Minted};
use evermint_core::strategy::Strategy;

use super::{CredentialRefresher, Grant};
use crate::context::Setup;
use crate::exchange::{ExchangeRequest, exchange};
use crate::form::EncodedForm;
use crate::material::{MaterialField, MaterialFormat, MaterialSchema, bad_material};
use crate::redact::Redactor;

/// Mints tokens for an API key of IBM Cloud.
#[derive(Clone, Copy, Debug)]
pub struct IbmIamApikey;

const TOKEN_URL: &str = "https://iam.cloud.ibm.com/identity/token";

const GRANT_TYPE: &str = "urn:ibm:params:oauth:grant-type:apikey";

const API_KEY: &str = "api_key";

const SCHEMA: MaterialSchema = MaterialSchema {
    strategy: Strategy::IbmIamApikey,
    parts: &[&[MaterialField::secret(
        API_KEY,
        MaterialFormat::Line,
        "the API key of a service ID (preferred) or of a user",
    )
    .required()]],
};

fn endpoint(setup: &Setup<'_>) -> String {
    match setup.config.token_url.as_str() {
        "" => TOKEN_URL.to_owned(),
        url => url.to_owned(),
    }
}

#[async_trait]
impl CredentialRefresher for IbmIamApikey {
    fn schema(&self) -> &'static MaterialSchema {
        &SCHEMA
    }

    fn grant(&self) -> Grant {
        Grant {
            refused: FailureClass::GrantRefused,
            remedy: "check in IBM Cloud (Manage, Access, API keys) that the key exists and is not locked or disabled; then configure the refresh with a new one",
        }
    }

    fn endpoints(&self, setup: &Setup<'_>) -> Vec<(&'static str, String)> {
        vec![("token_url", endpoint(setup))]
    }

    fn is_revocable(&self) -> bool {
        false
    }

    async fn refresh(
        &self,
        setup: &Setup<'_>,
        deadline: &Arc<dyn MintDeadline>,
    ) -> Result<Minted, Failure> {
        let key = setup
            .material
            .secret(API_KEY)
            .ok_or_else(|| bad_material(API_KEY, "is missing"))?;
        let mut form = EncodedForm::new(GRANT_TYPE);
        form.add("apikey", key.expose());
        let request = ExchangeRequest {
            url: endpoint(setup),
            form,
            redactor: Redactor::new([key]),
            ..ExchangeRequest::default()
        };
        // The refresh token in the response works only for IBM's own clients.
        Ok(exchange(setup, deadline, request).await?.minted)
    }
}
