//! Reads that several commands need.

use anyhow::Result;
use evermint_core::labels::Labels;
use evermint_proto::v1;
use tonic::Code;

use super::context::ClientContext;
use super::{ListArgs, PAGE, all_pages};

/// Returns the refresh status of one credential of a provider, or of all of them if `key` is empty.
pub async fn statuses(
    client: &ClientContext,
    provider: &str,
    key: &str,
    consistent: bool,
) -> Result<v1::GetRefreshStatusResponse> {
    let request = v1::GetRefreshStatusRequest {
        workspace: client.workspace.clone(),
        provider: provider.to_owned(),
        credential_key: key.to_owned(),
        consistent,
    };
    client.gateways.read(request).await
}

/// Like a consistent [`statuses`] in any workspace, but `None` if there is no such provider.
pub(crate) async fn find_refreshes(
    client: &ClientContext,
    workspace: &str,
    provider: &str,
    key: &str,
) -> Result<Option<Vec<v1::RefreshStatus>>> {
    let request = v1::GetRefreshStatusRequest {
        workspace: workspace.to_owned(),
        provider: provider.to_owned(),
        credential_key: key.to_owned(),
        consistent: true,
    };
    let found = client.gateways.read_unless(Code::NotFound, request).await?;
    Ok(found.map(|found| found.refreshes))
}

pub(crate) async fn provider(
    name: &str,
    consistent: bool,
    client: &ClientContext,
) -> Result<v1::Provider> {
    let response = provider_response(name, consistent, client).await?;
    Ok(response.provider.unwrap_or_default())
}

pub(crate) async fn provider_response(
    name: &str,
    consistent: bool,
    client: &ClientContext,
) -> Result<v1::GetProviderResponse> {
    let request = v1::GetProviderRequest {
        workspace: client.workspace.clone(),
        name: name.to_owned(),
        consistent,
    };
    client.gateways.read(request).await
}

pub(crate) async fn connector(
    name: &str,
    consistent: bool,
    client: &ClientContext,
) -> Result<v1::GetConnectorResponse> {
    let request = v1::GetConnectorRequest {
        workspace: client.workspace.clone(),
        name: name.to_owned(),
        consistent,
    };
    client.gateways.read(request).await
}

/// Returns every provider of the workspace, or of all workspaces.
pub async fn providers(args: &ListArgs, client: &ClientContext) -> Result<Vec<v1::Provider>> {
    labelled(args, &Labels::new(), client).await
}

/// Returns those of the [`providers`] that have all of these labels.
pub async fn labelled(
    args: &ListArgs,
    labels: &Labels,
    client: &ClientContext,
) -> Result<Vec<v1::Provider>> {
    let request = |page_token| v1::ListProvidersRequest {
        workspace: args.workspace(client),
        all_workspaces: args.all_workspaces,
        labels: labels.clone(),
        page_size: PAGE,
        page_token,
    };
    all_pages(client, request, |page| {
        (page.providers, page.next_page_token)
    })
    .await
}

/// Shows the cluster, as the first available replica reports it.
pub async fn cluster(client: &ClientContext) -> Result<v1::GetClusterStatusResponse> {
    let request = v1::GetClusterStatusRequest::default();
    client.gateways.read(request).await
}
