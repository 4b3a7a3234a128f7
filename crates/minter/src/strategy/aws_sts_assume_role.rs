//! `aws-sts-assume-role`: assumes a role with a key pair
//! ([AssumeRole](https://docs.aws.amazon.com/STS/latest/APIReference/API_AssumeRole.html)). AWS's own library
//! signs the request, and this crate's transport sends it.

use std::sync::Arc;
use std::time::SystemTime;

use async_trait::async_trait;
use aws_credential_types::Credentials;
use aws_sigv4::http_request::{SignableBody, SignableRequest, SigningSettings, sign};
use aws_sigv4::sign::v4;
use aws_smithy_runtime_api::client::identity::Identity;
use bytes::Bytes;
use evermint_core::mint::{Failure, FailureClass, MintDeadline, Minted};
use evermint_core::strategy::Strategy;
use http::{HeaderName, HeaderValue};

use super::{CredentialRefresher, Grant, Outputs, aws};
use crate::classify::ErrorClassifier;
use crate::context::Setup;
use crate::exchange::{Proof, send};
use crate::material::{FieldError, MaterialField, MaterialFormat, MaterialSchema, bad_material};
use crate::redact::Redactor;
use crate::transport::IssuerRequest;

/// Assumes an AWS role with a key pair.
#[derive(Clone, Copy, Debug)]
pub struct AwsStsAssumeRole;

pub(crate) const KEY_ID: &str = "access_key_id";
pub(crate) const SECRET_KEY: &str = "secret_access_key";
pub(crate) const SESSION_TOKEN: &str = "session_token";
const EXTERNAL_ID: &str = "external_id";

const SCHEMA: MaterialSchema = MaterialSchema {
    strategy: Strategy::AwsStsAssumeRole,
    parts: &[
        &[
            MaterialField::public(
                KEY_ID,
                MaterialFormat::Line,
                "the id of the access key that may assume the role",
            )
            .required(),
            MaterialField::secret(
                SECRET_KEY,
                MaterialFormat::Line,
                "the secret of the access key",
            )
            .required(),
            MaterialField::secret(
                SESSION_TOKEN,
                MaterialFormat::Line,
                "the session token of the access key, if it belongs to a session",
            ),
            MaterialField::public(
                EXTERNAL_ID,
                MaterialFormat::Line,
                "the external id that the role's trust policy requires",
            )
            .checked(|id| {
                let fits = |c: char| c.is_ascii_alphanumeric() || "_+=,.@:/-".contains(c);
                match (2..=1224).contains(&id.len()) && id.chars().all(fits) {
                    true => Ok(()),
                    false => Err("must be 2 to 1224 letters, digits and _+=,.@:/-".to_owned()),
                }
            }),
        ],
        aws::FIELDS,
    ],
};

#[async_trait]
impl CredentialRefresher for AwsStsAssumeRole {
    fn schema(&self) -> &'static MaterialSchema {
        &SCHEMA
    }

    fn grant(&self) -> Grant {
        Grant {
            refused: FailureClass::ConfigRefused,
            remedy: "check the keys and the role, and configure the refresh again",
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
        if !setup.material.has(aws::REGION) {
            let problem = "is missing: requests are signed for a region";
            errors.push(FieldError::new(aws::REGION, problem));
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
        let url = aws::url(setup);
        let mut form = aws::form(setup, "AssumeRole");
        form.add_some("ExternalId", setup.material.get(EXTERNAL_ID));
        let outgoing = signed(setup, &url, form.into_bytes())?;
        let redactor = Redactor::new(setup.material.secrets());
        let classifier = ErrorClassifier {
            strategy: Strategy::AwsStsAssumeRole,
            redactor: &redactor,
            proof: Proof::Timestamped,
        };
        let answer = send(setup, deadline, &classifier, &url, outgoing).await?;
        aws::read(&answer).map_err(|why| classifier.answer(&answer, why))
    }
}

const FORM: &str = "application/x-www-form-urlencoded";

/// Signs the request with
/// [version 4](https://docs.aws.amazon.com/IAM/latest/UserGuide/reference_sigv.html), using AWS's clock if
/// its difference is known.
fn signed(setup: &Setup<'_>, url: &str, body: Bytes) -> Result<IssuerRequest, Failure> {
    let headers = signature(setup, url, &[("content-type", FORM)], &body)?;
    let mut outgoing = IssuerRequest::form_bytes(url, body);
    for (name, value) in headers {
        outgoing = outgoing.header(name, value);
    }
    Ok(outgoing)
}

/// The headers with the signature of a POST request to STS, by the access key in the material. `headers` are signed, too.
pub(crate) fn signature(
    setup: &Setup<'_>,
    url: &str,
    headers: &[(&str, &str)],
    body: &[u8],
) -> Result<Vec<(HeaderName, HeaderValue)>, Failure> {
    let material = &setup.material;
    let identity: Identity = Credentials::new(
        material.require(KEY_ID)?,
        material.require(SECRET_KEY)?,
        material.get(SESSION_TOKEN).map(str::to_owned),
        None,
        "evermint",
    )
    .into();
    let unfit = |_| bad_material(SECRET_KEY, "cannot sign the request");
    let region = material.require(aws::REGION)?;
    let now = setup.context.skews.now(url);
    sign_parts(&identity, (region, now), url, headers, body).map_err(unfit)
}

/// The headers that contain the signature.
fn sign_parts(
    identity: &Identity,
    (region, now): (&str, SystemTime),
    url: &str,
    headers: &[(&str, &str)],
    body: &[u8],
) -> Result<Vec<(HeaderName, HeaderValue)>, Box<dyn std::error::Error + Send + Sync>> {
    let params = v4::SigningParams::builder()
        .identity(identity)
        .region(region)
        .name("sts")
        .time(now)
        .settings(SigningSettings::default())
        .build()?
        .into();
    let headers = headers.iter().copied();
    let request = SignableRequest::new("POST", url, headers, SignableBody::Bytes(body))?;
    let (instructions, _) = sign(request, &params)?.into_parts();
    let (headers, _) = instructions.into_parts();
    headers
        .iter()
        .map(|header| {
            let mut value = HeaderValue::from_str(header.value())?;
            value.set_sensitive(true);
            Ok((HeaderName::from_bytes(header.name().as_bytes())?, value))
        })
        .collect()
}
