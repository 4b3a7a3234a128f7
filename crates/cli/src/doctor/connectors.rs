//! Checks of connectors, and of the webhooks that notify their apps.

use std::collections::BTreeSet;

use anyhow::Result;
use evermint_proto::v1;
use evermint_report::findings::connectors;
use tonic::Code;

use super::view::CheckResults;
use crate::common::context::ClientContext;
use crate::common::{ListArgs, PAGE, all_pages, hints};

pub(super) async fn check(
    workspaces: &ListArgs,
    client: &ClientContext,
    findings: &mut CheckResults,
) -> Result<()> {
    let request = |page_token| v1::ListConnectorsRequest {
        workspace: workspaces.workspace(client),
        all_workspaces: workspaces.all_workspaces,
        page_size: PAGE,
        page_token,
    };
    let connectors = all_pages(client, request, |page| {
        (page.connectors, page.next_page_token)
    })
    .await?;

    let target = hints::target();
    findings.0.extend(connectors::check(&connectors, &target));

    // The replica's own check counts the webhooks of the other workspaces.
    let webhook_workspaces: BTreeSet<_> = connectors
        .iter()
        .map(|c| &c.workspace)
        .chain([&client.workspace])
        .collect();
    for workspace in webhook_workspaces {
        for webhook in webhooks(workspace, client).await?.unwrap_or_default() {
            findings.0.extend(connectors::of_webhook(&webhook, &target));
        }
    }
    Ok(())
}

/// The webhooks of a workspace; `None` if the caller may not list them.
pub(crate) async fn webhooks(
    workspace: &str,
    client: &ClientContext,
) -> Result<Option<Vec<v1::Webhook>>> {
    let request = v1::ListWebhooksRequest {
        workspace: workspace.to_owned(),
        ..Default::default()
    };
    let list = client
        .gateways
        .read_unless(Code::PermissionDenied, request)
        .await?;
    Ok(list.map(|list| list.webhooks))
}
