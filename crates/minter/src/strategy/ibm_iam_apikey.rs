//! `ibm-iam-apikey`: exchanges an API key of IBM Cloud for an access token
//! ([documentation](https://cloud.ibm.com/docs/account?topic=account-iamtoken_from_apikey)). Its
//! errors do not follow OAuth, and have codes such as `BXNIM0415E`. `failure/classify` reads them,
//! and `failure/remedy.rs` has the advice for each known code.

use async_trait::async_trait;
use evermint_core::identity::Identity;
use evermint_core::mint::{Failure, FailureClass, Minted};
use evermint_core::strategy::Strategy;

use crate::context::{Attempt, Setup};
use crate::failure::redact::Redactor;
use crate::http::form::EncodedForm;
use crate::identity;
use crate::identity::host::request::HostRequest;
use crate::material::{FieldError, MaterialField, StrategySchema};
use crate::oauth::exchange::{ExchangeRequest, exchange};
use crate::strategy::interface::CredentialRefresher;

/// Mints tokens for an API key of IBM Cloud.
#[derive(Clone, Copy, Debug)]
pub struct IbmIamApikey;

const TOKEN_URL: &str = "https://iam.cloud.ibm.com/identity/token";

const GRANT_TYPE: &str = "urn:ibm:params:oauth:grant-type:apikey";

const API_KEY: &str = "api_key";
const PROFILE_ID: &str = "profile_id";
const PROFILE_NAME: &str = "profile_name";

const SCHEMA: StrategySchema = StrategySchema {
    strategy: Strategy::IbmIamApikey,
    refused: FailureClass::GrantRefused,
    remedy: "check in IBM Cloud (Manage, Access, API keys) that the key exists and is not locked or disabled; then configure the refresh with a new one",
    is_revocable: false,
    parts: &[
        &[MaterialField::secret(
            API_KEY,
            "the API key of a service ID (preferred) or of a user",
        )
        .required()],
        identity::HOST,
        &[
            MaterialField::public(PROFILE_ID, "the trusted profile of the host's identity"),
            MaterialField::public(
                PROFILE_NAME,
                "the name of the trusted profile, instead of its id",
            ),
        ],
    ],
};

fn endpoint(setup: &Setup<'_>) -> String {
    match setup.config.token_url.as_str() {
        "" => TOKEN_URL.to_owned(),
        url => url.to_owned(),
    }
}

#[async_trait]
impl CredentialRefresher for IbmIamApikey {
    fn schema(&self) -> &'static StrategySchema {
        &SCHEMA
    }

    fn endpoints(&self, setup: &Setup<'_>) -> Vec<(&'static str, String)> {
        // With the host's identity, no endpoint is listed: a virtual server gets its token from its
        // metadata service, and need not be able to reach IAM.
        Vec::from_iter((!setup.uses(Identity::Host)).then(|| ("token_url", endpoint(setup))))
    }

    fn check(&self, setup: &Setup<'_>) -> Vec<FieldError> {
        if setup.uses(Identity::Host) {
            // The profile is optional, but cannot be given by both its id and its name.
            setup
                .material
                .check_either(PROFILE_ID, &[], &[PROFILE_NAME])
        } else {
            setup.refuse_if_given(&[PROFILE_ID, PROFILE_NAME], "requires --identity host")
        }
    }

    fn host_request(&self, setup: &Setup<'_>) -> Option<HostRequest> {
        let given = |by, name| Some((by, setup.material.get(name)?.to_owned()));
        setup.uses(Identity::Host).then(|| HostRequest::Ibm {
            profile: given("id", PROFILE_ID).or_else(|| given("name", PROFILE_NAME)),
            token_url: endpoint(setup),
        })
    }

    async fn refresh(&self, attempt: &Attempt<'_>) -> Result<Minted, Failure> {
        if let Some(request) = self.host_request(attempt) {
            return attempt.host_token(&request).await;
        }

        let key = attempt.material.require_secret(API_KEY)?;

        // IBM's services on AWS take the key alone, in JSON.
        let is_saas = endpoint(attempt).ends_with("/apikeys/token");
        let mut form = if is_saas {
            EncodedForm::default()
        } else {
            EncodedForm::new(GRANT_TYPE)
        };
        form.add("apikey", key.expose());

        let mut request = ExchangeRequest::new(endpoint(attempt), form, Redactor::new([key]));
        if is_saas {
            request.is_json = true;
            request.field_paths.token = "token".into();
        }

        // The refresh token in the response works only for IBM's own clients.
        Ok(exchange(attempt, request).await?.minted)
    }
}
