//! Collects the problems of connectors and webhooks, for the console's start page.

use std::collections::BTreeSet;

use evermint_proto::{Method as _, v1};
use evermint_report::connectors::{of_connector, of_webhook};
use evermint_report::page::Cell;
use tonic::Status;

use super::show;
use crate::html::link_in;
use crate::visit::Visit;

/// One problem, with a link to the list of the affected users if it is that of a connector.
pub(crate) struct Notice {
    pub(crate) text: Cell,
    pub(crate) link: Option<String>,
    pub(crate) link_text: &'static str,
}

/// The problems in the workspaces that the user may read, the serious ones first.
pub(crate) async fn all(visit: &Visit) -> Result<Vec<Notice>, Status> {
    let (state, mut found) = (visit.view.state(), Vec::new());
    if state.connection_count() > 0 && visit.workspace_for::<v1::ListConnectorsRequest>().is_some()
    {
        for connector in show::all(visit).await? {
            let query = [("connector", connector.name.as_str()), ("show", "problems")];
            let link = connector
                .workspace
                .parse()
                .ok()
                .map(|workspace| link_in(&workspace, "/connector", &query));
            found.extend(
                of_connector(&connector, &visit.target())
                    .into_iter()
                    .map(|finding| (finding, link.clone())),
            );
        }
    }

    // Ask the API only about workspaces in which a webhook is disabled or has waiting events.
    let behind = state
        .webhooks
        .all
        .values()
        .filter(|w| w.deliveries.is_gone || w.deliveries.waiting > 0);
    let mut workspaces: BTreeSet<_> = behind.map(|webhook| webhook.workspace.clone()).collect();
    workspaces.retain(|workspace| {
        visit
            .caller
            .may(v1::ListWebhooksRequest::PATH, Some(workspace))
    });
    for workspace in workspaces {
        let request = v1::ListWebhooksRequest {
            workspace: workspace.to_string(),
            ..Default::default()
        };
        let webhooks = visit.call(request).await?.webhooks;
        found.extend(
            webhooks
                .iter()
                .filter_map(|webhook| of_webhook(webhook, &visit.target()))
                .map(|finding| (finding, None)),
        );
    }

    found.sort_by_key(|(finding, _)| !finding.is_serious);
    Ok(found
        .into_iter()
        .map(|(finding, link)| Notice {
            text: finding.cell(),
            link_text: "Show the users",
            link,
        })
        .collect())
}
