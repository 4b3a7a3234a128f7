//! `aws-sts-web-identity`: assumes a role with a token of an identity provider that AWS trusts
//! ([AssumeRoleWithWebIdentity](https://docs.aws.amazon.com/STS/latest/APIReference/API_AssumeRoleWithWebIdentity.html)).
//! The request is not signed, because the token authenticates it.

use async_trait::async_trait;
use evermint_core::identity::Identity;
use evermint_core::mint::{Failure, FailureClass, Minted};
use evermint_core::strategy::Strategy;

use crate::context::{Attempt, Setup};
use crate::failure::redact::Redactor;
use crate::http::transport::IssuerRequest;
use crate::identity;
use crate::material::{FieldError, MaterialField, MaterialFormat, StrategySchema};
use crate::oauth::exchange::Proof;
use crate::strategy::aws;
use crate::strategy::interface::{CredentialRefresher, Outputs};

/// Assumes an AWS role with a token of an identity provider.
#[derive(Clone, Copy, Debug)]
pub struct AwsStsWebIdentity;

const TOKEN: &str = "web_identity_token";
const TOKEN_FILE: &str = "web_identity_token_file";

const SCHEMA: StrategySchema = StrategySchema {
    strategy: Strategy::AwsStsWebIdentity,
    refused: FailureClass::GrantRefused,
    remedy: "configure the refresh with a fresh token of the identity \
             provider, or with a file that contains one",
    is_revocable: false,
    parts: &[
        &[
            MaterialField::public(
                TOKEN_FILE,
                "a file on the replicas with the identity provider's token, below \
                 issuers.token_file_dirs",
            )
            .format(MaterialFormat::Path)
            .or(TOKEN),
            MaterialField::secret(TOKEN, "the identity provider's token").or(TOKEN_FILE),
        ],
        aws::FIELDS,
        identity::CLUSTER,
    ],
};

#[async_trait]
impl CredentialRefresher for AwsStsWebIdentity {
    fn schema(&self) -> &'static StrategySchema {
        &SCHEMA
    }

    fn outputs(&self) -> Outputs {
        aws::OUTPUTS
    }

    fn endpoints(&self, setup: &Setup<'_>) -> Vec<(&'static str, String)> {
        aws::endpoints(setup)
    }

    fn check(&self, setup: &Setup<'_>) -> Vec<FieldError> {
        let mut errors = aws::check(setup);
        let material = &setup.material;
        let error = |problem| Some(FieldError::new(TOKEN_FILE, problem));
        errors.extend(match (material.get(TOKEN_FILE), material.has(TOKEN)) {
            (Some(_), true) => error(
                "cannot be combined with web_identity_token; give one or \
                 the other",
            ),
            (Some(_), false) => setup.check_path(TOKEN_FILE),
            (None, true) => None,
            (None, false) if setup.uses(Identity::Cluster) => None,
            (None, false) => error("is missing; give it, or web_identity_token"),
        });
        errors
    }

    async fn refresh(&self, attempt: &Attempt<'_>) -> Result<Minted, Failure> {
        let (token, proof) = match attempt.material.get(TOKEN_FILE) {
            Some(path) => (
                &attempt.read_token_file(TOKEN_FILE, path).await?,
                Proof::FromFile,
            ),
            None if attempt.uses(Identity::Cluster) => (
                &attempt.cluster_assertion(&aws::url(attempt), "")?,
                Proof::Timestamped,
            ),
            None => (attempt.material.require_secret(TOKEN)?, Proof::Static),
        };

        let mut form = aws::form(attempt, "AssumeRoleWithWebIdentity");
        form.add("WebIdentityToken", token.expose());

        let redactor = Redactor::new([token]);
        let request = IssuerRequest::form(aws::url(attempt), form);
        attempt.call(request, &redactor, proof, aws::read).await
    }
}
