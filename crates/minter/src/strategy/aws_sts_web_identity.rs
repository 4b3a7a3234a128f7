//! `aws-sts-web-identity`: assumes a role with a token of an identity provider that AWS trusts
//! ([AssumeRoleWithWebIdentity](https://docs.aws.amazon.com/STS/latest/APIReference/API_AssumeRoleWithWebIdentity.html)).
//! The request is not signed, because the token authenticates it.

use std::borrow::Cow;
use std::sync::Arc;

use async_trait::async_trait;
use evermint_core::mint::{Failure, FailureClass, MintDeadline, Minted};
use evermint_core::secret::Secret;
use evermint_core::strategy::Strategy;

use super::{CredentialRefresher, Grant, Outputs, aws};
use crate::classify::ErrorClassifier;
use crate::context::Setup;
use crate::exchange::{Proof, send};
use crate::material::{FieldError, MaterialField, MaterialFormat, MaterialSchema, bad_material};
use crate::redact::Redactor;
use crate::transport::IssuerRequest;

/// Assumes an AWS role with a token of an identity provider.
#[derive(Clone, Copy, Debug)]
pub struct AwsStsWebIdentity;

const TOKEN: &str = "web_identity_token";
const TOKEN_FILE: &str = "web_identity_token_file";

const SCHEMA: MaterialSchema = MaterialSchema {
    strategy: Strategy::AwsStsWebIdentity,
    parts: &[
        &[
            MaterialField::public(
                TOKEN_FILE,
                MaterialFormat::Path,
                "a file on the replicas with the identity provider's token, below issuers.token_file_dirs",
            )
            .or(TOKEN),
    MaterialField::secret(TOKEN, MaterialFormat::Line, "the identity provider's token")
                .or(TOKEN_FILE),
        ],
        aws::FIELDS,
    ],
};

#[async_trait]
impl CredentialRefresher for AwsStsWebIdentity {
    fn schema(&self) -> &'static MaterialSchema {
        &SCHEMA
    }

    fn grant(&self) -> Grant {
        Grant {
            refused: FailureClass::GrantRefused,
            remedy: "configure the refresh with a fresh token of the identity provider, or with a file that contains one",
        }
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
        match (material.get(TOKEN_FILE), material.has(TOKEN)) {
            (Some(_), true) => {
                let problem = "excludes web_identity_token; give one or the other";
                errors.push(FieldError::new(TOKEN_FILE, problem));
            }
            (Some(path), false) => {
                let checked = setup.check_token_file(path);
                errors.extend(checked.err().map(|p| FieldError::new(TOKEN_FILE, p)));
            }
            (None, true) => {}
            (None, false) => {
                let problem = "is missing; give it, or web_identity_token";
                errors.push(FieldError::new(TOKEN_FILE, problem));
            }
        }
        errors
    }

    fn is_revocable(&self) -> bool {
        false
    }

    async fn refresh(
        &self,
        setup: &Setup<'_>,
        deadline: &Arc<dyn MintDeadline>,
    ) -> Result<Minted, Failure> {
        let (token, proof) = token(setup, deadline).await?;
        let url = aws::url(setup);
        let mut form = aws::form(setup, "AssumeRoleWithWebIdentity");
        form.add("WebIdentityToken", token.expose());
        let redactor = Redactor::new([&*token]);
        let classifier = ErrorClassifier {
            strategy: Strategy::AwsStsWebIdentity,
            redactor: &redactor,
            proof,
        };
        let answer = send(
            setup,
            deadline,
            &classifier,
            &url,
            IssuerRequest::form(url.as_str(), form),
        )
        .await?;
        aws::read(&answer).map_err(|why| classifier.answer(&answer, why))
    }
}

/// The identity provider's token, and its kind.
async fn token<'a>(
    setup: &Setup<'a>,
    deadline: &Arc<dyn MintDeadline>,
) -> Result<(Cow<'a, Secret>, Proof), Failure> {
    if let Some(path) = setup.material.get(TOKEN_FILE) {
        let files = &setup.context.token_files;
        let token = files.read(&**deadline, TOKEN_FILE, path).await?;
        return Ok((Cow::Owned(token), Proof::FromFile));
    }
    let token = setup.material.secret(TOKEN);
    let token = token.ok_or_else(|| bad_material(TOKEN, "is missing"))?;
    Ok((Cow::Borrowed(token), Proof::Static))
}
