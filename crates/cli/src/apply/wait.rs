//! `--wait`: waits until each declared credential has a token.

use std::process::ExitCode;
use std::time::{Duration, Instant};

use anyhow::Result;
use evermint_core::mint::FailureKind;
use evermint_process::duration::Time;
use evermint_process::exit::{NO_OUTCOME, success_if};
use evermint_process::stdio::note;
use evermint_proto::v1::{self, Verdict};
use evermint_report::words::text_or;

use super::files::{Files, Kind, ObjectName};
use crate::common::context::ClientContext;
use crate::common::{PAGE, all_pages, queries};
use crate::refresh::mint_outcome::has_cause;

const POLL_INTERVAL: Duration = Duration::from_millis(300);

/// The most providers of a workspace that are read one by one.
const SINGLE_READS_MAX: usize = 20;

/// Waits until each declared credential has a token or was refused, at most for `bound`, and
/// returns the exit code.
///
/// Unchanged providers count too, so that a second run does not pass where the first one failed.
pub(super) async fn for_mints(
    files: &Files,
    bound: Time,
    client: &ClientContext,
) -> Result<ExitCode> {
    let deadline = Instant::now() + bound.get();
    loop {
        let waiting = credentials_without_token(files, client).await?;
        let is_refused = |status: &v1::RefreshStatus| {
            matches!(
                status.verdict(),
                Verdict::Misconfigured | Verdict::NeedsReauthorization
            )
        };
        if Instant::now() < deadline && !waiting.iter().all(|(_, status)| is_refused(status)) {
            tokio::time::sleep(POLL_INTERVAL).await;
            continue;
        }

        for (name, status) in &waiting {
            let (place, key) = (files.objects[name].place(""), &status.credential_key);
            note(&format!(
                "error: {place}: {name}: {key} does not mint: {}",
                text_or(&status.cause, "no outcome in time")
            ));
        }

        let has_failed = waiting
            .iter()
            .any(|(_, status)| is_refused(status) || status.failures > 0);
        return Ok(if has_failed || waiting.is_empty() {
            success_if(!has_failed)
        } else {
            ExitCode::from(NO_OUTCOME)
        });
    }
}

/// The declared credentials whose last mint has failed or is not finished. Those that wait for a
/// login or for a pushed token are left out, because the cluster cannot mint them.
async fn credentials_without_token(
    files: &Files,
    client: &ClientContext,
) -> Result<Vec<(ObjectName, v1::RefreshStatus)>> {
    let mut waiting = Vec::new();
    for workspace in files.workspaces.iter().filter(|name| !name.is_empty()) {
        for status in refreshes_in(workspace, files, client).await? {
            let name = ObjectName {
                workspace: workspace.clone(),
                kind: Kind::Provider,
                name: status.provider.clone(),
            };
            let is_done = status.verdict() == Verdict::Fresh
                || has_cause(&status, FailureKind::NoLogin)
                || status.strategy == "external";
            if !is_done && files.objects.contains_key(&name) {
                waiting.push((name, status));
            }
        }
    }
    Ok(waiting)
}

/// The refreshes of at least the declared providers of a workspace, which may have many others.
async fn refreshes_in(
    workspace: &str,
    files: &Files,
    client: &ClientContext,
) -> Result<Vec<v1::RefreshStatus>> {
    let is_provider =
        |name: &&ObjectName| name.kind == Kind::Provider && name.workspace == workspace;
    let declared = Vec::from_iter(files.objects.keys().filter(is_provider));
    if declared.len() > SINGLE_READS_MAX {
        let request = |page_token| v1::ListRefreshesRequest {
            workspace: workspace.to_owned(),
            page_size: PAGE,
            page_token,
            consistent: true,
            ..Default::default()
        };
        return all_pages(client, request, |page| {
            (page.refreshes, page.next_page_token)
        })
        .await;
    }

    let mut refreshes = Vec::new();
    for provider in declared {
        let found = queries::find_refreshes(client, workspace, &provider.name, "").await?;
        refreshes.extend(found.unwrap_or_default());
    }
    Ok(refreshes)
}
