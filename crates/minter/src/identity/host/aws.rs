//! Gets a session of the AWS role that a pod, task or instance has.
//!
//! The sources are tried in the order of botocore: IAM roles for service accounts (IRSA), then EKS
//! Pod Identity and ECS, then the instance metadata service (IMDSv2). A source that is configured
//! and fails is an error, because falling back would select the wider role of the node.

use evermint_core::mint::{Failure, Minted};
use evermint_core::network::is_loopback;
use http::Method;
use serde_json::Value;
use url::Url;

use super::service::{
    LINK_LOCAL, MetadataRequest, failed, json, read_file, secret_field, text, time_until,
};
use super::token::HostToken;
use super::variables::HostVariables;
use crate::context::Attempt;
use crate::failure::redact::Redactor;
use crate::http::form::EncodedForm;
use crate::http::transport::IssuerRequest;
use crate::oauth::exchange::Proof;
use crate::strategy::aws;

pub(super) const REMEDY: &str = "give each replica a role: an EKS Pod Identity association, an ECS task role, or an instance profile (in a container with a hop limit of 2)";

/// The agents of ECS and of EKS Pod Identity.
const CONTAINER_HOSTS: [&str; 3] = ["169.254.170.2", "169.254.170.23", "fd00:ec2::23"];

pub(super) async fn session(
    attempt: &Attempt<'_>,
    variables: &HostVariables,
) -> Result<HostToken, Failure> {
    let region = variables
        .get("AWS_REGION")
        .or(variables.get("AWS_DEFAULT_REGION"))
        .map(str::to_owned);
    if let Some(file) = variables.get("AWS_WEB_IDENTITY_TOKEN_FILE") {
        session_from_web_identity(attempt, variables, file, region).await
    } else if let Some(url) = container_url(variables)? {
        session_from_container_agent(variables, &url, region).await
    } else {
        session_from_imds(instance_url(variables)?, region).await
    }
}

async fn session_from_web_identity(
    attempt: &Attempt<'_>,
    variables: &HostVariables,
    file: &str,
    region: Option<String>,
) -> Result<HostToken, Failure> {
    let role = variables
        .get("AWS_ROLE_ARN")
        .ok_or_else(|| failed("AWS_WEB_IDENTITY_TOKEN_FILE is set without AWS_ROLE_ARN"))?;
    let url = match (variables.get("AWS_ENDPOINT_URL_STS"), &region) {
        (Some(url), _) => url.to_owned(),
        (None, Some(region)) => aws::regional_url(region),
        (None, None) => "https://sts.amazonaws.com/".to_owned(),
    };
    let token = read_file(file).await?;

    let mut form = EncodedForm::default();
    form.add("Action", "AssumeRoleWithWebIdentity");
    form.add("Version", aws::VERSION);
    form.add("RoleArn", role);
    form.add(
        "RoleSessionName",
        variables.get("AWS_ROLE_SESSION_NAME").unwrap_or("evermint"),
    );
    form.add("WebIdentityToken", token.expose());

    let (request, redactor) = (IssuerRequest::form(url, form), Redactor::new([&token]));
    let minted = attempt.call(request, &redactor, Proof::FromFile, aws::read);
    Ok(HostToken {
        minted: minted.await?,
        principal: role.to_owned(),
        region,
    })
}

/// The credential endpoint of ECS or EKS Pod Identity; `None` if no variable names one.
fn container_url(variables: &HostVariables) -> Result<Option<String>, Failure> {
    let relative = variables
        .get("AWS_CONTAINER_CREDENTIALS_RELATIVE_URI")
        .map(|path| format!("http://{}{path}", CONTAINER_HOSTS[0]));
    let url = relative.or_else(|| {
        variables
            .get("AWS_CONTAINER_CREDENTIALS_FULL_URI")
            .map(str::to_owned)
    });

    // Plain HTTP may go only to this host or to the container agent. Without a URL, there is
    // nothing to check.
    let is_allowed = |url: Url| {
        let host = url.host_str().unwrap_or_default().trim_matches(['[', ']']);
        url.scheme() == "https" || is_loopback(host) || CONTAINER_HOSTS.contains(&host)
    };
    if url.iter().all(|url| Url::parse(url).is_ok_and(is_allowed)) {
        return Ok(url);
    }
    Err(failed(
        "AWS_CONTAINER_CREDENTIALS_FULL_URI must use https, loopback, or the address of the agent of ECS or EKS",
    ))
}

async fn session_from_container_agent(
    variables: &HostVariables,
    url: &str,
    region: Option<String>,
) -> Result<HostToken, Failure> {
    let token = match variables.get("AWS_CONTAINER_AUTHORIZATION_TOKEN_FILE") {
        Some(file) => Some(read_file(file).await?),
        None => variables
            .get("AWS_CONTAINER_AUTHORIZATION_TOKEN")
            .map(Into::into),
    };
    let call = MetadataRequest {
        secret_header: token.as_ref().map(|token| ("authorization", text(token))),
        ..MetadataRequest::default()
    };
    let answer = json(&call.send(url).await?);
    let principal = answer["RoleArn"].as_str().or(answer["AccountId"].as_str());
    Ok(HostToken {
        minted: parse_credentials(&answer)?,
        principal: principal.unwrap_or_default().to_owned(),
        region,
    })
}

fn instance_url(variables: &HostVariables) -> Result<&str, Failure> {
    let has_value = |name, value: &str| {
        variables
            .get(name)
            .is_some_and(|set| set.eq_ignore_ascii_case(value))
    };
    if has_value("AWS_EC2_METADATA_DISABLED", "true") {
        return Err(failed(
            "no variable names the role of a pod or task, and AWS_EC2_METADATA_DISABLED is set",
        ));
    }
    let default = if has_value("AWS_EC2_METADATA_SERVICE_ENDPOINT_MODE", "ipv6") {
        "http://[fd00:ec2::254]"
    } else {
        LINK_LOCAL
    };
    Ok(variables
        .get("AWS_EC2_METADATA_SERVICE_ENDPOINT")
        .unwrap_or(default)
        .trim_end_matches('/'))
}

/// IMDSv2 needs three requests: for a session token, for the name of the role, and for the role's
/// credentials.
async fn session_from_imds(base: &str, mut region: Option<String>) -> Result<HostToken, Failure> {
    let put = MetadataRequest {
        method: Method::PUT,
        headers: &[("x-aws-ec2-metadata-token-ttl-seconds", "60")],
        ..MetadataRequest::default()
    };
    let token = put.send(&format!("{base}/latest/api/token")).await?;
    let get = MetadataRequest {
        secret_header: Some(("x-aws-ec2-metadata-token", text(&token))),
        ..MetadataRequest::default()
    };

    let roles = format!("{base}/latest/meta-data/iam/security-credentials/");
    let principal = text(&get.send(&roles).await?)
        .lines()
        .next()
        .unwrap_or_default()
        .to_owned();
    let minted = parse_credentials(&json(&get.send(&format!("{roles}{principal}")).await?))?;

    if region.is_none() {
        let found = get
            .send(&format!("{base}/latest/meta-data/placement/region"))
            .await;
        region = found.ok().map(|region| text(&region).to_owned());
    }
    Ok(HostToken {
        minted,
        principal,
        region,
    })
}

fn parse_credentials(answer: &Value) -> Result<Minted, Failure> {
    let outputs = [
        (aws::SECRET_KEY, secret_field(answer, "SecretAccessKey")?),
        (aws::SESSION_TOKEN, secret_field(answer, "Token")?),
    ];
    Ok(Minted {
        extra_outputs: outputs.map(|(name, value)| (name.to_owned(), value)).into(),
        ..Minted::new(
            secret_field(answer, "AccessKeyId")?,
            time_until(&answer["Expiration"]),
        )
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_default_address_is_that_of_the_sdk() {
        let with = |name: &str, value: &str| {
            HostVariables::from_iter([(format!("AWS_{name}"), value.to_owned())])
        };
        assert_eq!(
            instance_url(&HostVariables::default()),
            Ok("http://169.254.169.254")
        );
        assert_eq!(
            instance_url(&with("EC2_METADATA_SERVICE_ENDPOINT_MODE", "IPv6")),
            Ok("http://[fd00:ec2::254]")
        );
        assert!(instance_url(&with("EC2_METADATA_DISABLED", "True")).is_err());
        assert_eq!(
            container_url(&with("CONTAINER_CREDENTIALS_RELATIVE_URI", "/v2/x")),
            Ok(Some("http://169.254.170.2/v2/x".to_owned()))
        );
        assert!(
            container_url(&with(
                "CONTAINER_CREDENTIALS_FULL_URI",
                "http://[fd00:ec2::23]/v1"
            ))
            .is_ok()
        );
        assert!(
            container_url(&with(
                "CONTAINER_CREDENTIALS_FULL_URI",
                "http://other.example/v1"
            ))
            .is_err()
        );
    }
}
