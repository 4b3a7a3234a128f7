//! Common parts of the AWS STS strategies: the regional endpoint, the session parameters, and the
//! credentials in a response of the
//! [Query protocol](https://docs.aws.amazon.com/STS/latest/APIReference/welcome.html).

pub(crate) mod assume_role;
pub(crate) mod web_identity;

use std::collections::BTreeMap;

use evermint_core::mint::Minted;
use evermint_core::secret::Secret;
use serde::{Deserialize, Deserializer};

use crate::context::Setup;
use crate::http::form::EncodedForm;
use crate::http::transport::IssuerResponse;
use crate::material::{
    FieldError, MaterialError, MaterialField, MaterialFormat, ensure, ensure_kind, ensure_rule,
    list,
};
use crate::oauth::lifetime;
use crate::oauth::response::{self, UnusableResponse};
use crate::strategy::interface::Outputs;

pub(crate) const ROLE_ARN: &str = "role_arn";
pub(crate) const REGION: &str = "region";
const SESSION_NAME: &str = "role_session_name";
const DURATION: &str = "duration_seconds";
pub(crate) const POLICY: &str = "policy";
pub(crate) const POLICY_ARNS: &str = "policy_arns";

pub(crate) const VERSION: &str = "2011-06-15";

/// Maximum number of managed policies for a session.
pub(crate) const POLICY_ARNS_MAX: usize = 10;

/// The outputs in addition to the access key id, which is the credential itself.
pub(crate) const OUTPUTS: Outputs = Outputs::Fixed(&[SECRET_KEY, SESSION_TOKEN]);
pub(crate) const SECRET_KEY: &str = "secret_access_key";
pub(crate) const SESSION_TOKEN: &str = "session_token";

/// The parameters that take effect only in a request to STS, and so not on the host's own session.
const SESSION_PARAMETERS: [&str; 4] = [SESSION_NAME, DURATION, POLICY, POLICY_ARNS];

/// The role and the session parameters.
pub(crate) const FIELDS: &[MaterialField] = &[
    MaterialField::public(ROLE_ARN, "the role to assume: arn:aws:iam::…:role/…")
        .required()
        .checked(|arn| {
            ensure_kind(
                arn.starts_with("arn:") && arn.contains(":role/"),
                "the ARN of a role: arn:aws:iam::ACCOUNT:role/NAME",
            )
        }),
    MaterialField::public(
        REGION,
        "the region of the STS endpoint, such as eu-central-1",
    )
    .checked(check_region),
    MaterialField::public(
        SESSION_NAME,
        "the session name in AWS CloudTrail; default: evermint",
    )
    .checked(|name| {
        let fits = |c: char| c.is_ascii_alphanumeric() || "_+=,.@-".contains(c);
        ensure_rule(
            (2..=64).contains(&name.len()) && name.chars().all(fits),
            "2 to 64 letters, digits and _+=,.@-",
        )
    }),
    MaterialField::public(
        DURATION,
        "session duration in seconds, 900 to 43200 and at most the role's maximum; default: 3600",
    )
    .format(MaterialFormat::Number)
    .checked(|text| {
        ensure_rule(
            matches!(text.parse::<u32>(), Ok(900..=43_200)),
            "900 to 43200",
        )
    }),
    MaterialField::public(
        POLICY,
        "a session policy: the session may do what both the policy and the role allow",
    )
    .format(MaterialFormat::Json),
    MaterialField::public(
        POLICY_ARNS,
        "managed policies that restrict the session, at most 10, separated by commas",
    )
    .checked(|text| {
        let arns = list(text);
        let are_arns = arns.iter().all(|arn| arn.starts_with("arn:"));
        let problem = MaterialError::InvalidPolicyArns {
            max: POLICY_ARNS_MAX,
        };
        ensure(arns.len() <= POLICY_ARNS_MAX && are_arns, problem)
    }),
];

pub(crate) fn check_region(region: &str) -> Result<(), MaterialError> {
    let is_plain = |c: char| c.is_ascii_lowercase() || c.is_ascii_digit() || c == '-';
    ensure_kind(
        region.len() <= 32 && region.chars().all(is_plain),
        "a region; example: eu-central-1",
    )
}

/// The STS endpoint: the configured one, or that of the region.
pub(crate) fn url(setup: &Setup<'_>) -> String {
    match setup.material.get(REGION) {
        Some(region) if setup.config.token_url.is_empty() => regional_url(region),
        _ => setup.config.token_url.clone(),
    }
}

pub(crate) fn regional_url(region: &str) -> String {
    format!("https://sts.{region}.{}/", domain(region))
}

/// The domain of a region's endpoints. The partitions are those of botocore's `partitions.json`.
pub(crate) fn domain(region: &str) -> &'static str {
    const PARTITIONS: [(&str, &str); 6] = [
        ("cn-", "amazonaws.com.cn"),
        ("eusc-", "amazonaws.eu"),
        ("us-iso-", "c2s.ic.gov"),
        ("us-isob-", "sc2s.sgov.gov"),
        ("eu-isoe-", "cloud.adc-e.uk"),
        ("us-isof-", "csp.hci.ic.gov"),
    ];
    let found = PARTITIONS
        .iter()
        .find(|(start, _)| region.starts_with(start));
    found.map_or("amazonaws.com", |(_, domain)| domain)
}

/// The endpoint and the field that determines it.
pub(crate) fn endpoints(setup: &Setup<'_>) -> Vec<(&'static str, String)> {
    let field = if setup.config.token_url.is_empty() && setup.material.has(REGION) {
        REGION
    } else {
        "token_url"
    };
    vec![(field, url(setup))]
}

/// STS has no scopes; policies restrict sessions.
pub(crate) fn check(setup: &Setup<'_>) -> Vec<FieldError> {
    let problem = "are not supported by AWS; restrict the session with policy or policy_arns";
    let error = (!setup.config.scopes.is_empty()).then(|| FieldError::new("scopes", problem));
    error.into_iter().collect()
}

/// A form with the action and the session parameters.
pub(crate) fn form(setup: &Setup<'_>, action: &str) -> EncodedForm {
    let material = &setup.material;
    let mut form = EncodedForm::default();
    form.add("Action", action);
    form.add("Version", VERSION);
    form.add_some("RoleArn", material.get(ROLE_ARN));
    form.add(
        "RoleSessionName",
        material.get(SESSION_NAME).unwrap_or("evermint"),
    );

    form.add_some("DurationSeconds", material.get(DURATION));
    form.add_some("Policy", material.get(POLICY));
    let arns = list(material.get(POLICY_ARNS).unwrap_or(""));
    for (n, arn) in arns.iter().enumerate() {
        form.add(&format!("PolicyArns.member.{}.arn", n + 1), arn);
    }
    form
}

/// The response to either action.
#[derive(Deserialize)]
struct StsResponse {
    #[serde(rename = "AssumeRoleResult", alias = "AssumeRoleWithWebIdentityResult")]
    result: Assumed,
}

#[derive(Deserialize)]
struct Assumed {
    #[serde(rename = "Credentials")]
    credentials: StsCredentials,
}

#[derive(Deserialize)]
#[serde(rename_all = "PascalCase")]
struct StsCredentials {
    #[serde(deserialize_with = "secret")]
    access_key_id: Secret,
    #[serde(deserialize_with = "secret")]
    secret_access_key: Secret,
    #[serde(deserialize_with = "secret")]
    session_token: Secret,
    #[serde(default)]
    expiration: String,
}

/// Deserializes a text into a [`Secret`] without a copy.
fn secret<'de, D: Deserializer<'de>>(deserializer: D) -> Result<Secret, D::Error> {
    String::deserialize(deserializer).map(Secret::from)
}

/// Reads the three parts of the session's credentials.
pub(crate) fn read(answer: &IssuerResponse) -> Result<Minted, UnusableResponse> {
    let body = response::body(answer)?;
    let unreadable = UnusableResponse::Problem("a body that is not a token response");
    let text = std::str::from_utf8(body).map_err(|_| unreadable)?;
    let wire: StsResponse = quick_xml::de::from_str(text).map_err(|_| unreadable)?;
    let session = wire.result.credentials;

    // The parts end up in headers and environment variables.
    let parts = [
        &session.access_key_id,
        &session.secret_access_key,
        &session.session_token,
    ];
    let is_plain = |b: &u8| b.is_ascii_graphic();
    if parts
        .iter()
        .any(|p| p.is_empty() || !p.expose().iter().all(is_plain))
    {
        return Err(UnusableResponse::Problem(
            "credentials that are empty or contain invalid characters",
        ));
    }

    let lifetime = lifetime::until_rfc3339(&session.expiration, answer.now());
    Ok(Minted {
        extra_outputs: BTreeMap::from([
            (SECRET_KEY.to_owned(), session.secret_access_key),
            (SESSION_TOKEN.to_owned(), session.session_token),
        ]),
        ..Minted::new(session.access_key_id, lifetime)
    })
}

#[cfg(test)]
mod tests {
    use super::domain;

    #[test]
    fn each_partition_has_its_domain() {
        for (region, expected) in [
            ("eu-central-1", "amazonaws.com"),
            ("us-gov-west-1", "amazonaws.com"),
            ("cn-north-1", "amazonaws.com.cn"),
            ("eusc-de-east-1", "amazonaws.eu"),
            ("us-iso-east-1", "c2s.ic.gov"),
            ("us-isob-east-1", "sc2s.sgov.gov"),
            ("us-isof-south-1", "csp.hci.ic.gov"),
            ("eu-isoe-west-1", "cloud.adc-e.uk"),
        ] {
            assert_eq!(domain(region), expected, "{region}");
        }
    }
}
