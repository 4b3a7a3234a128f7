//! Gets the token of the host's service account from the metadata server of GCE, GKE or Cloud Run,
//! with the same requests as the library `google-auth`.

use evermint_core::mint::Failure;

use super::service::{MetadataRequest, access_token, json, text};
use super::token::HostToken;
use super::variables::HostVariables;

pub(super) const REMEDY: &str = "give each replica a service account: attach one to its machine, or turn on Workload Identity for its GKE node pool";

fn base_url(variables: &HostVariables) -> String {
    let host = variables
        .get("GCE_METADATA_HOST")
        .or(variables.get("GCE_METADATA_ROOT"));
    format!(
        "http://{}/computeMetadata/v1/",
        host.unwrap_or("metadata.google.internal")
    )
}

pub(super) async fn token(
    variables: &HostVariables,
    scopes: &[String],
) -> Result<HostToken, Failure> {
    let (base, scopes) = (base_url(variables), scopes.join(","));
    let account = format!("{base}instance/service-accounts/default/");
    let call = |query| MetadataRequest {
        query,
        headers: &[("metadata-flavor", "Google")],
        ..MetadataRequest::default()
    };
    let query = [("scopes", scopes.as_str())];
    let mut minted = access_token(&call(&query).send(&format!("{account}token")).await?)?;

    // The account and the project are informational, so the token is returned even if these
    // requests fail.
    let about = call(&[("recursive", "true")])
        .send(&account)
        .await
        .map(|body| json(&body))
        .unwrap_or_default();
    let project = call(&[]).send(&format!("{base}project/project-id")).await;
    if let Ok(id) = project {
        minted
            .settings
            .insert("project_id".to_owned(), text(&id).to_owned());
    }

    Ok(HostToken {
        minted,
        principal: about["email"].as_str().unwrap_or_default().to_owned(),
        region: None,
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_default_address_is_that_of_the_sdk() {
        assert!(
            base_url(&HostVariables::default())
                .starts_with("http://metadata.google.internal/computeMetadata/v1/")
        );
    }
}
