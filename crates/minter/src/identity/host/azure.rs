//! Gets the token of an Azure managed identity.
//!
//! The sources are tried in the order of `azure-identity`: App Service and Container Apps, Azure ML
//! and Cloud Shell, AKS workload identity, and finally the instance metadata service (IMDS).

use evermint_core::mint::{Failure, Minted};

use super::service::{LINK_LOCAL, MetadataRequest, access_token, failed, read_file};
use super::variables::HostVariables;
use crate::context::Attempt;
use crate::failure::redact::Redactor;
use crate::http::form::EncodedForm;
use crate::oauth::client::ASSERTION_TYPE;
use crate::oauth::exchange::{ExchangeRequest, exchange};

pub(super) const REMEDY: &str = "assign a managed identity to each replica, and select a user-assigned one with --config AZURE_CLIENT_ID; a pod on AKS needs the label azure.workload.identity/use";

fn instance_url(variables: &HostVariables) -> String {
    let base = variables
        .get("AZURE_POD_IDENTITY_AUTHORITY_HOST")
        .unwrap_or(LINK_LOCAL);
    format!(
        "{}/metadata/identity/oauth2/token",
        base.trim_end_matches('/')
    )
}

pub(super) async fn token(
    attempt: &Attempt<'_>,
    variables: &HostVariables,
    resource: &str,
    client_id: Option<&str>,
) -> Result<Minted, Failure> {
    let client_id = client_id.or(variables.get("AZURE_CLIENT_ID"));

    // Azure ML and Cloud Shell set only `MSI_ENDPOINT`.
    if variables.get("IDENTITY_ENDPOINT").is_none()
        && let Some(url) = variables.get("MSI_ENDPOINT")
    {
        let secret = variables.get("MSI_SECRET");
        // Without a client id, a compute instance of Azure ML returns the token of the person who
        // owns it.
        let default_id = secret.and(variables.get("DEFAULT_IDENTITY_CLIENT_ID"));
        return token_from_msi_endpoint(url, secret, resource, client_id.or(default_id)).await;
    }

    // Service Fabric also sets `IDENTITY_HEADER`, but has another protocol. Only it sets a
    // thumbprint.
    let secret = match variables.get("IDENTITY_SERVER_THUMBPRINT") {
        Some(_) => None,
        None => variables.get("IDENTITY_HEADER"),
    };
    let (url, version, secret_header) = match (
        variables.get("IDENTITY_ENDPOINT"),
        secret,
        variables.get("AZURE_FEDERATED_TOKEN_FILE"),
    ) {
        // App Service and Container Apps.
        (Some(url), Some(secret), _) => (
            url.to_owned(),
            "2019-08-01",
            Some(("x-identity-header", secret)),
        ),
        (Some(_), None, _) => {
            return Err(failed(
                "IDENTITY_ENDPOINT belongs to Azure Arc or Service Fabric, which are not supported",
            ));
        }
        // AKS workload identity.
        (None, _, Some(file)) => {
            return exchange_pod_token(attempt, variables, file, resource, client_id).await;
        }
        // A virtual machine, with IMDS.
        (None, _, None) => (instance_url(variables), "2018-02-01", None),
    };

    let mut query = vec![("api-version", version), ("resource", resource)];
    query.extend(client_id.map(|id| ("client_id", id)));
    // IMDS answers 404 and 410 while it is updated.
    let call = MetadataRequest {
        query: &query,
        headers: &[("metadata", "true")],
        secret_header,
        retried_statuses: &[404, 410],
        ..MetadataRequest::default()
    };
    access_token(&call.send(&url).await?)
}

/// Gets a token from `MSI_ENDPOINT`. With a `secret`, that belongs to Azure ML. Without one, it
/// belongs to Cloud Shell, which takes a form.
async fn token_from_msi_endpoint(
    url: &str,
    secret: Option<&str>,
    resource: &str,
    client_id: Option<&str>,
) -> Result<Minted, Failure> {
    if let Some(secret) = secret {
        let mut query = vec![("api-version", "2017-09-01"), ("resource", resource)];
        query.extend(client_id.map(|id| ("clientid", id)));
        let call = MetadataRequest {
            query: &query,
            secret_header: Some(("secret", secret)),
            ..MetadataRequest::default()
        };
        return access_token(&call.send(url).await?);
    }

    if client_id.is_some() {
        return Err(failed(
            "MSI_ENDPOINT belongs to Cloud Shell, which has no user-assigned identities",
        ));
    }
    let body = url::form_urlencoded::Serializer::new(String::new())
        .append_pair("resource", resource)
        .finish();
    let call = MetadataRequest {
        method: http::Method::POST,
        headers: &[
            ("metadata", "true"),
            ("content-type", "application/x-www-form-urlencoded"),
        ],
        body: &body,
        ..MetadataRequest::default()
    };
    access_token(&call.send(url).await?)
}

/// AKS workload identity: exchanges the pod's service account token at Microsoft Entra.
async fn exchange_pod_token(
    attempt: &Attempt<'_>,
    variables: &HostVariables,
    file: &str,
    resource: &str,
    client_id: Option<&str>,
) -> Result<Minted, Failure> {
    let lacking =
        || failed("AZURE_FEDERATED_TOKEN_FILE is set without AZURE_TENANT_ID or AZURE_CLIENT_ID");
    let (tenant, client_id) = variables
        .get("AZURE_TENANT_ID")
        .zip(client_id)
        .ok_or_else(lacking)?;
    let authority = variables
        .get("AZURE_AUTHORITY_HOST")
        .unwrap_or("login.microsoftonline.com")
        .trim_end_matches('/');
    let scheme = if authority.contains("://") {
        ""
    } else {
        "https://"
    };

    let mut form = EncodedForm::new("client_credentials");
    form.add("client_id", client_id);
    form.add("scope", format!("{resource}/.default"));
    form.add("client_assertion_type", ASSERTION_TYPE);
    let url = format!("{scheme}{authority}/{tenant}/oauth2/v2.0/token");
    let mut request = ExchangeRequest::new(url, form, Redactor::default());
    request.add_secret("client_assertion", read_file(file).await?.expose());
    Ok(exchange(attempt, request).await?.minted)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_default_address_is_that_of_the_sdk() {
        assert_eq!(
            instance_url(&HostVariables::default()),
            "http://169.254.169.254/metadata/identity/oauth2/token"
        );
    }
}
