//! Collects what `evermint doctor` finds in a cluster, for the console's start page.

use std::cmp::Reverse;
use std::collections::BTreeSet;

use evermint_core::revocation::{End, Revocation, Stage};
use evermint_proto::v1;
use evermint_report::findings::{Finding, Level, cluster, connectors, credentials};
use tonic::Status;

use crate::trail::audit::revoked_name;
use crate::visit::{LIST_PAGE, Visit, Workspaces};

/// Maximum number of failed revocations that are named.
const REVOCATIONS_MAX: usize = 5;

/// The problems and then the warnings, in the cluster and in the workspaces that the user may read.
pub(super) async fn all(
    visit: &Visit,
    status: &mut v1::GetClusterStatusResponse,
) -> Result<Vec<Finding>, Status> {
    let target = visit.target();
    for check in &mut status.checks {
        if check.name == "revocations" && !check.finding.is_empty() {
            check.finding += &failed_revocations(visit);
        }
    }

    let mut found = cluster::replicas(status, status.replicas.len() == 1, &target);
    found.extend(cluster::clocks(status, 0));

    for workspace in Workspaces::for_method::<v1::ListRefreshesRequest>(&visit.caller).names() {
        let list = troubled_refreshes(visit, &workspace).await?;
        found.extend(match workspace.as_str() {
            "" => credentials::check(&list, status, None, &target),
            own => credentials::check(&list, status, Some(own), &target.in_workspace(own)),
        });
    }

    found.extend(connectors::check(
        &crate::connectors::show::all(visit).await?,
        &target,
    ));
    for webhook in webhooks_behind(visit).await? {
        found.extend(connectors::of_webhook(&webhook, &target));
    }
    found.extend(cluster::monitor(status, &[], &target));

    found.retain(|finding| finding.level != Level::Ok);
    found.sort_by_key(|finding| Reverse(finding.level));
    Ok(found)
}

/// Lists one workspace, or all for an empty name.
async fn troubled_refreshes(
    visit: &Visit,
    workspace: &str,
) -> Result<v1::ListRefreshesResponse, Status> {
    let request = |page_token| v1::ListRefreshesRequest {
        workspace: workspace.to_owned(),
        all_workspaces: workspace.is_empty(),
        page_size: LIST_PAGE,
        page_token,
        problems: true,
        ..Default::default()
    };
    let mut all = v1::ListRefreshesResponse::default();
    for page in visit.pages(request, |page| &page.next_page_token).await? {
        all.refreshes.extend(page.refreshes);
        all.expired_static.extend(page.expired_static);
        all.refused_keys.extend(page.refused_keys);
        all.routes_without_key.extend(page.routes_without_key);
    }
    Ok(all)
}

/// The webhooks of the workspaces in which one is disabled or has waiting events.
async fn webhooks_behind(visit: &Visit) -> Result<Vec<v1::Webhook>, Status> {
    let readable = Workspaces::for_method::<v1::ListWebhooksRequest>(&visit.caller);
    let mut workspaces = BTreeSet::new();
    for webhook in visit.view.state().webhooks.all.values() {
        let is_behind = webhook.deliveries.is_gone || webhook.deliveries.waiting > 0;
        if is_behind && readable.contains(&webhook.workspace) {
            workspaces.insert(webhook.workspace.to_string());
        }
    }

    let mut webhooks = Vec::new();
    for workspace in workspaces {
        let request = v1::ListWebhooksRequest {
            workspace,
            ..Default::default()
        };
        webhooks.extend(visit.call(request).await?.webhooks);
    }
    Ok(webhooks)
}

/// Names the newest failed revocations that the user may read. The replica's check only counts
/// them, because readers of any workspace see it.
fn failed_revocations(visit: &Visit) -> String {
    let readable = Workspaces::for_method::<v1::ListRevocationsRequest>(&visit.caller);
    let state = visit.view.state();
    let mut all = Vec::from_iter(
        state
            .revocations
            .values()
            .filter(|r| readable.contains(&r.workspace)),
    );
    all.sort_by_key(|revocation| Reverse(revocation.asked_at));

    let describe = |revocation: &Revocation| {
        let cause = match &revocation.stage {
            Stage::Open(work) if work.tries > 1 => &work.cause,
            Stage::Ended(ended) if let End::NotRevoked(cause) = &ended.end => cause,
            Stage::Open(_) | Stage::Ended(_) => return None,
        };
        Some(format!("; {} ({cause})", revoked_name(revocation)))
    };
    all.into_iter()
        .filter_map(|r| describe(r))
        .take(REVOCATIONS_MAX)
        .collect()
}
