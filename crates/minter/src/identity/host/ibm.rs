//! Gets the token of a *trusted profile*, which is IBM Cloud's identity for a workload.
//!
//! As in `ibm-cloud-sdk-core`, a pod exchanges the compute resource token in a file, and a virtual
//! server calls its metadata service.

use std::path::Path;

use evermint_core::mint::{Failure, Minted};
use http::Method;
use serde_json::json;

use super::service::{LINK_LOCAL, MetadataRequest, access_token, failed, read_file, text};
use super::token::HostToken;
use super::variables::HostVariables;
use crate::context::Attempt;
use crate::failure::redact::Redactor;
use crate::http::form::EncodedForm;
use crate::oauth::exchange::{ExchangeRequest, exchange};

pub(super) const REMEDY: &str = "link each replica to the trusted profile of --config profile_id; a pod needs a token with the audience iam in /var/run/secrets/tokens/sa-token, and a virtual server its metadata service";

const TOKEN_FILES: [&str; 3] = [
    "/var/run/secrets/tokens/vault-token",
    "/var/run/secrets/tokens/sa-token",
    "/var/run/secrets/codeengine.cloud.ibm.com/compute-resource-token/token",
];

/// Selects a trusted profile: `id` or `name`, and its value.
type Profile<'a> = Option<&'a (&'static str, String)>;

pub(super) async fn token(
    attempt: &Attempt<'_>,
    variables: &HostVariables,
    profile: Profile<'_>,
    token_url: &str,
) -> Result<HostToken, Failure> {
    // A variable that names a token file has priority, then one that names a metadata service.
    // Without either, a token file at a default path shows that this is a pod.
    let server = variables.get("IBMCLOUD_CR_VPC_URL");
    let default_file = || {
        TOKEN_FILES
            .into_iter()
            .find(|file| server.is_none() && Path::new(file).exists())
    };
    let minted = match variables
        .get("IBMCLOUD_CR_TOKEN_FILENAME")
        .or_else(default_file)
    {
        Some(file) => exchange_pod_token(attempt, file, profile, token_url).await?,
        None => {
            token_from_metadata_service(server.unwrap_or(LINK_LOCAL).trim_end_matches('/'), profile)
                .await?
        }
    };
    Ok(HostToken::from_jwt(minted, "iam_id"))
}

async fn exchange_pod_token(
    attempt: &Attempt<'_>,
    file: &str,
    profile: Profile<'_>,
    token_url: &str,
) -> Result<Minted, Failure> {
    let (by, value) = profile.ok_or_else(|| failed("a pod has no default profile"))?;
    let mut form = EncodedForm::new("urn:ibm:params:oauth:grant-type:cr-token");
    form.add(&format!("profile_{by}"), value);
    let mut request = ExchangeRequest::new(token_url.to_owned(), form, Redactor::default());
    request.add_secret("cr_token", read_file(file).await?.expose());
    Ok(exchange(attempt, request).await?.minted)
}

/// A virtual server first gets its instance identity token, and then exchanges that for an IAM
/// token.
async fn token_from_metadata_service(base: &str, profile: Profile<'_>) -> Result<Minted, Failure> {
    let put = MetadataRequest {
        method: Method::PUT,
        query: &[("version", "2022-03-01")],
        headers: &[
            ("metadata-flavor", "ibm"),
            ("content-type", "application/json"),
            ("accept", "application/json"),
        ],
        body: r#"{"expires_in":300}"#,
        ..MetadataRequest::default()
    };
    let url = |name: &str| format!("{base}/instance_identity/v1/{name}");
    let instance_token = access_token(&put.send(&url("token")).await?)?;

    let bearer = format!("Bearer {}", text(&instance_token.token));
    let body = profile
        .map(|(by, value)| json!({"trusted_profile": {*by: value}}).to_string())
        .unwrap_or_default();
    let post = MetadataRequest {
        method: Method::POST,
        secret_header: Some(("authorization", &bearer)),
        body: &body,
        ..put
    };
    access_token(&post.send(&url("iam_token")).await?)
}
