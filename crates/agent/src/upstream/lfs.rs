//! Removes the credentials that a Git LFS server puts into its responses.
//!
//! They can contain the live token, or give the program a way around the token's rules.

use std::time::Duration;

use http::header::CONTENT_LENGTH;
use http::{Response, StatusCode, Uri};
use serde_json::Value;

use crate::error_response::ErrorResponse;
use crate::upstream::response_body::ResponseBody;

/// Limits of the answer to a batch request, in bytes and time.
const BATCH_MAX: usize = 4 << 20;
const BATCH_TIMEOUT: Duration = Duration::from_secs(30);

/// Removes the `Basic` credentials for `host` from the response to a batch request, in which GitLab
/// sends them with each object. The LFS client then asks git for its credentials instead, so that
/// its requests get their token from the agent.
pub(super) async fn hide_logins(
    answer: &mut Response<ResponseBody>,
    host: &str,
) -> Result<(), ErrorResponse> {
    let body = answer
        .body_mut()
        .inspect_within(BATCH_MAX, BATCH_TIMEOUT)
        .await;
    let mut batch: Value = body
        .and_then(|body| serde_json::from_slice(&body).ok())
        .ok_or_else(|| {
            let text =
                format!("the Git LFS response from {host} is not JSON, or is larger than 4 MiB");
            ErrorResponse::new(StatusCode::BAD_GATEWAY, "upstream-broken", text)
        })?;
    let objects = batch.get_mut("objects").and_then(Value::as_array_mut);
    for object in objects.into_iter().flatten() {
        let actions = object.get_mut("actions").and_then(Value::as_object_mut);
        let actions = actions.into_iter().flat_map(|actions| actions.values_mut());
        if actions
            .filter_map(|action| take_login(action, host))
            .count()
            > 0
        {
            object["authenticated"] = false.into();
        }
    }
    answer.headers_mut().remove(CONTENT_LENGTH);
    answer.body_mut().replace(batch.to_string().into_bytes());
    Ok(())
}

/// Removes the `Authorization` header from one download or upload action, if it has `Basic`
/// credentials for `host`.
fn take_login(action: &mut Value, host: &str) -> Option<Value> {
    let url: Uri = action["href"].as_str()?.parse().ok()?;
    let is_login = url.host() == Some(host)
        && action["header"]["Authorization"]
            .as_str()?
            .starts_with("Basic ");
    is_login.then(|| action["header"].as_object_mut()?.remove("Authorization"))?
}
