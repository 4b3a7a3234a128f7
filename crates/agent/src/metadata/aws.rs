//! The container credentials endpoint of AWS, for `AWS_CONTAINER_CREDENTIALS_FULL_URI`
//! ([reference](https://docs.aws.amazon.com/sdkref/latest/guide/feature-container-credentials.html)).

use http::{Response, StatusCode};
use jiff::Timestamp;
use serde_json::{Value, json};

use crate::error_response::json_response;
use crate::metadata::request::{MetadataRequest, check_key};
use crate::metadata::{MetadataProblem, ProviderCredentials, ends_at, secret_text};
use crate::upstream::body::Body;

pub(crate) const PATH: &str = "/aws/credentials";

/// Responds with the provider's AWS credentials: a session, or a long-lived key pair. `key` is the
/// secret that the SDK has to present.
pub(crate) fn serve(
    provider: Result<ProviderCredentials<'_>, MetadataProblem>,
    request: &MetadataRequest<'_>,
    key: &str,
) -> Response<Body> {
    let answered = check_key(request.header("authorization"), key)
        .and(provider)
        .and_then(|provider| session(&provider));
    let problem = match answered {
        Ok(session) => return json_response(StatusCode::OK, &session),
        Err(problem) => problem,
    };
    let code = match problem.status() {
        StatusCode::UNAUTHORIZED => "AccessDenied",
        StatusCode::NOT_FOUND => "NotFound",
        _ => "Unavailable",
    };
    let body = json!({"code": code, "message": problem.to_string()});
    json_response(problem.status(), &body)
}

/// The response body. Each value is found by the end of its variable's name.
fn session(provider: &ProviderCredentials<'_>) -> Result<Value, MetadataProblem> {
    let value = |end: &str| provider.value(|name| name.ends_with(end));
    let (id, token) = value("ACCESS_KEY_ID")?;
    let (secret, _) = value("SECRET_ACCESS_KEY")?;
    let end = i64::try_from(ends_at(token))
        .ok()
        .and_then(|s| Timestamp::from_second(s).ok());
    let mut session = json!({
        "AccessKeyId": secret_text(provider.name, id)?,
        "SecretAccessKey": secret_text(provider.name, secret)?,
        "Token": "",
        "Expiration": end.unwrap_or(Timestamp::MAX).to_string(),
    });
    // A long-lived key pair has no session token, and botocore requires the member.
    if let Ok((value, _)) = value("SESSION_TOKEN") {
        session["Token"] = secret_text(provider.name, value)?.into();
    }
    Ok(session)
}
