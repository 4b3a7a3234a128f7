//! `aws-sts-assume-role`: assumes a role with a key pair or with the host's role
//! ([AssumeRole](https://docs.aws.amazon.com/STS/latest/APIReference/API_AssumeRole.html)). AWS's
//! own library signs the request, and this crate's transport sends it.

use std::collections::BTreeMap;
use std::time::SystemTime;

use async_trait::async_trait;
use aws_credential_types::Credentials;
use aws_sigv4::http_request::{SignableBody, SignableRequest, SigningSettings, sign};
use aws_sigv4::sign::v4;
use evermint_core::identity::Identity;
use evermint_core::mint::{Failure, FailureClass, Minted};
use evermint_core::strategy::Strategy;
use http::{HeaderMap, HeaderName, HeaderValue};

use crate::context::{Attempt, Setup};
use crate::failure::redact::Redactor;
use crate::http::transport::IssuerRequest;
use crate::identity;
use crate::identity::host::request::HostRequest;
use crate::material::{
    FieldError, Material, MaterialField, StrategySchema, bad_material, ensure_rule,
};
use crate::oauth::exchange::Proof;
use crate::strategy::aws;
use crate::strategy::aws::{SECRET_KEY, SESSION_TOKEN};
use crate::strategy::interface::{CredentialRefresher, Outputs};

/// Assumes an AWS role with a key pair or with the host's role. With the host's identity and no
/// `role_arn`, it returns the host's own session instead.
#[derive(Clone, Copy, Debug)]
pub struct AwsStsAssumeRole;

pub(crate) const KEY_ID: &str = "access_key_id";
const EXTERNAL_ID: &str = "external_id";

const SCHEMA: StrategySchema = StrategySchema {
    strategy: Strategy::AwsStsAssumeRole,
    refused: FailureClass::ConfigRefused,
    remedy: "check the keys and the role, and try again",
    is_revocable: false,
    parts: &[
        &[
            MaterialField::public(KEY_ID, "the id of the access key that may assume the role")
                .required(),
            MaterialField::secret(SECRET_KEY, "the secret of the access key").required(),
            MaterialField::secret(
                SESSION_TOKEN,
                "the session token of the access key, if it belongs to a session",
            ),
            MaterialField::public(
                EXTERNAL_ID,
                "the external id that the role's trust policy requires",
            )
            .checked(|id| {
                let fits = |c: char| c.is_ascii_alphanumeric() || "_+=,.@:/-".contains(c);
                ensure_rule(
                    (2..=1224).contains(&id.len()) && id.chars().all(fits),
                    "2 to 1224 letters, digits and _+=,.@:/-",
                )
            }),
        ],
        aws::FIELDS,
        identity::HOST,
    ],
};

#[async_trait]
impl CredentialRefresher for AwsStsAssumeRole {
    fn schema(&self) -> &'static StrategySchema {
        &SCHEMA
    }

    fn outputs(&self) -> Outputs {
        aws::OUTPUTS
    }

    fn endpoints(&self, setup: &Setup<'_>) -> Vec<(&'static str, String)> {
        if is_direct(setup) {
            Vec::new()
        } else {
            aws::endpoints(setup)
        }
    }

    fn check(&self, setup: &Setup<'_>) -> Vec<FieldError> {
        let mut errors = aws::check(setup);
        if is_direct(setup) {
            errors.extend(setup.refuse_if_given(
                &[&aws::SESSION_PARAMETERS[..], &[EXTERNAL_ID]].concat(),
                "needs a role_arn: the host's own session cannot be changed",
            ));
        } else if !setup.material.has(aws::REGION) {
            let problem = "is missing: requests are signed for a region";
            errors.push(FieldError::new(aws::REGION, problem));
        }
        errors
    }

    fn host_request(&self, setup: &Setup<'_>) -> Option<HostRequest> {
        setup.uses(Identity::Host).then_some(HostRequest::Aws)
    }

    async fn refresh(&self, attempt: &Attempt<'_>) -> Result<Minted, Failure> {
        if is_direct(attempt) {
            return attempt.host_token(&HostRequest::Aws).await;
        }

        let key = AccessKey::for_attempt(attempt).await?;
        let url = aws::url(attempt);
        let mut form = aws::form(attempt, "AssumeRole");
        form.add_some("ExternalId", attempt.material.get(EXTERNAL_ID));
        let body = form.into_bytes();

        let signature = key.signature(attempt, &url, &[("content-type", FORM)], &body)?;
        let request = IssuerRequest::form_bytes(url, body).headers(&signature);
        attempt
            .call(request, &key.redactor(), Proof::Timestamped, aws::read)
            .await
    }
}

const FORM: &str = "application/x-www-form-urlencoded";

/// Whether sandboxes get the session of the host's own role.
fn is_direct(setup: &Setup<'_>) -> bool {
    setup.uses(Identity::Host) && !setup.material.has(aws::ROLE_ARN)
}

/// The access key in the material or that of the host, and the region for which it signs.
pub(crate) struct AccessKey {
    values: Credentials,
    pub(crate) region: String,
}

impl AccessKey {
    pub(crate) async fn for_attempt(attempt: &Attempt<'_>) -> Result<Self, Failure> {
        if !attempt.uses(Identity::Host) {
            return Self::from_keys(attempt, &attempt.material, None);
        }

        // The token of an AWS session is its access key id. The other parts are additional outputs.
        let session = attempt.ask_host(&HostRequest::Aws).await?;
        let mut secrets = session.minted.extra_outputs;
        secrets.insert(KEY_ID.to_owned(), session.minted.token);

        let public = BTreeMap::new();
        Self::from_keys(attempt, &Material::new(&public, &secrets), session.region)
    }

    /// Reads the access key from `keys`. A configured region takes precedence over that of the
    /// host.
    fn from_keys(
        setup: &Setup<'_>,
        keys: &Material<'_>,
        host_region: Option<String>,
    ) -> Result<Self, Failure> {
        let token = keys.get(SESSION_TOKEN).map(str::to_owned);
        let values = Credentials::new(
            keys.require(KEY_ID)?,
            keys.require(SECRET_KEY)?,
            token,
            None,
            "evermint",
        );

        let region = match setup.material.require(aws::REGION) {
            Ok(region) => region.to_owned(),
            Err(missing) => host_region.ok_or(missing)?,
        };
        Ok(Self { values, region })
    }

    fn redactor(&self) -> Redactor {
        let mut redactor = Redactor::default();
        if let Some(token) = self.values.session_token() {
            redactor.add(token.as_bytes());
        }
        redactor.add(self.values.secret_access_key().as_bytes());
        redactor
    }

    /// The headers with the signature of a POST request to STS. `headers` are signed, too. Uses
    /// [version 4](https://docs.aws.amazon.com/IAM/latest/UserGuide/reference_sigv.html), and AWS's
    /// clock if its difference is known.
    pub(crate) fn signature(
        &self,
        setup: &Setup<'_>,
        url: &str,
        headers: &[(&str, &str)],
        body: &[u8],
    ) -> Result<HeaderMap, Failure> {
        let now = setup.context.skews.now(url);
        self.sign(now, url, headers, body)
            .map_err(|_| bad_material(SECRET_KEY, "cannot sign the request"))
    }

    fn sign(
        &self,
        now: SystemTime,
        url: &str,
        headers: &[(&str, &str)],
        body: &[u8],
    ) -> Result<HeaderMap, Box<dyn std::error::Error + Send + Sync>> {
        let identity = self.values.clone().into();
        let params = v4::SigningParams::builder()
            .identity(&identity)
            .region(&self.region)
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
}
