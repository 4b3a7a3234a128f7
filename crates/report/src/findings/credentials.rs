//! The problems of credentials, and of the routes that lack one.

use std::collections::BTreeMap;

use evermint_core::refused_key::expired_remedy;
use evermint_core::suggest;
use evermint_core::suggestion::Target;
use evermint_proto::v1;

use super::{Finding, Level};
use crate::explain::Explanation;
use crate::page::Tone;
use crate::words::{counted, name, placed, verdict_tone};
use crate::{changes, refused_key};

/// Up to this number, credentials with the same verdict get a finding each; more share one.
const SEPARATE_FINDINGS_MAX: usize = 10;

/// Whether a refresh is a problem: it has no token, or will get none without an operator.
pub fn is_problem(verdict: &str, failures: u32, has_token: bool) -> bool {
    verdict_tone(verdict) == Tone::Bad || (failures > 0 && !has_token)
}

/// Checks the credentials in `list`, which are those of `workspace`, or of all workspaces.
pub fn check(
    list: &v1::ListRefreshesResponse,
    cluster: &v1::GetClusterStatusResponse,
    workspace: Option<&str>,
    target: &Target,
) -> Vec<Finding> {
    let mut found = refreshes(&list.refreshes, cluster, workspace.is_none(), target);
    if found.is_empty() {
        let place = workspace.map_or("all workspaces".to_owned(), |w| format!("workspace {w}"));
        let count = list.refreshes.len();
        let text = format!("refreshes in {place}: {count}, none with a problem");
        found.push(Finding::new("credentials", Level::Ok, text, ""));
    }

    if let Some(example) = list.expired_static.first()
        && let [workspace, provider, key] = Vec::from_iter(example.splitn(3, '/'))[..]
    {
        let count = list.expired_static.len();
        let subject = counted(count, "static credential has", "static credentials have");
        let text = format!("{subject} expired; for example, {example}");
        let remedy = expired_remedy(workspace, provider, key);
        let remedy = target.in_workspace(workspace).complete(&remedy);
        found.push(Finding::warning("credentials", text, remedy).about(workspace, provider, key));
    }

    // The cluster's own check has the total.
    let refused = list.refused_keys.iter().take(SEPARATE_FINDINGS_MAX);
    found.extend(refused.map(|key| refused_key::finding(key, target)));

    let keyless = list.routes_without_key.iter();
    for (workspace, route) in keyless.filter_map(|name| name.split_once('/')) {
        let text = format!("route {route} in workspace {workspace} has no key, so its calls fail");
        let remedy = format!(
            "{} shows its provider and credentials; add the missing one to the provider, or set the route again",
            target.aim(suggest!(
                "inference get {} --workspace {}",
                route,
                workspace
            ))
        );
        found.push(Finding::warning("routes", text, remedy));
    }

    found.extend(failovers(&list.refreshes));
    found
}

/// Reports the refreshes that fail or have a warning, grouped by verdict.
fn refreshes(
    all: &[v1::RefreshStatus],
    cluster: &v1::GetClusterStatusResponse,
    is_of_all_workspaces: bool,
    target: &Target,
) -> Vec<Finding> {
    let mut groups: BTreeMap<_, Vec<&v1::RefreshStatus>> = BTreeMap::new();
    for r in all.iter().filter(|r| r.has_problem()) {
        let is_problem = is_problem(&name(r.verdict()), r.failures, r.issued_at_ms.is_some());
        let kind = (r.stopped_by_restore, Level::of_fault(is_problem), r.verdict);
        groups.entry(kind).or_default().push(r);
    }

    let [resume, list] = if is_of_all_workspaces {
        [
            suggest!("provider rotate --restored --all-workspaces --wait"),
            suggest!("provider refresh status --problems --all-workspaces"),
        ]
    } else {
        [
            suggest!("provider rotate --restored --wait"),
            suggest!("provider refresh status --problems"),
        ]
    };
    let (resume, list) = (target.aim(resume), target.aim(list));

    let mut found = Vec::new();
    for ((is_restored, level, _), group) in groups {
        let finding = |refresh| of_refresh(refresh, level, cluster, target);
        if !is_restored && group.len() <= SEPARATE_FINDINGS_MAX {
            found.extend(group.into_iter().map(finding));
            continue;
        }

        let mut shared = finding(group[0]);
        let summary = if is_restored {
            shared.remedy = format!(
                "if nothing has refreshed them since the state was saved, {resume} uses their \
                 tokens; otherwise authorize them again"
            );
            counted(group.len(), "credential was", "credentials were") + " stopped by a restore"
        } else {
            shared.remedy += &format!("; {list} shows how to fix each one");
            format!("{} credentials have the same verdict", group.len())
        };
        shared.text = format!("{summary}; for example, {}", shared.text);
        found.push(shared);
    }
    found
}

/// The verdict and its cause, with the next step that `explain` shows.
fn of_refresh(
    refresh: &v1::RefreshStatus,
    level: Level,
    cluster: &v1::GetClusterStatusResponse,
    target: &Target,
) -> Finding {
    let (provider, key) = (&refresh.provider, &refresh.credential_key);
    let credential = placed(&refresh.workspace, &format!("{provider}/{key}"));
    let mut text = format!("{credential} is {}", name(refresh.verdict()));
    if !refresh.cause.is_empty() {
        text += &format!(": {}", refresh.cause);
    }

    // `explain` shows a pending change in a field of its own.
    let mut remedy = Explanation::new(refresh.clone(), Ok(Vec::new()), cluster, target).remedy();
    if refresh.remedy.is_empty()
        && let Some(change) = changes::untested(refresh)
    {
        remedy += &format!("; {}", change.description());
    }
    Finding::new("credentials", level, text, remedy).about(&refresh.workspace, provider, key)
}

/// Reports each replica that has failed to mint credentials which another replica then minted.
fn failovers(refreshes: &[v1::RefreshStatus]) -> impl Iterator<Item = Finding> {
    let mut by_replica: BTreeMap<u64, Vec<String>> = BTreeMap::new();
    for refresh in refreshes {
        // If no replica has succeeded, the fault is probably the issuer's, and the credential has
        // its own finding.
        let taken_over = refresh.failover.iter().filter(|f| f.substitute.is_some());
        for attempt in taken_over.flat_map(|failover| &failover.failed) {
            let (provider, key) = (&refresh.provider, &refresh.credential_key);
            let failure = format!("{provider}/{key}: {}", attempt.cause);
            by_replica.entry(attempt.replica).or_default().push(failure);
        }
    }

    by_replica.into_iter().map(|(replica, failures)| {
        let (count, example) = (failures.len(), &failures[0]);
        let text = format!(
            "replica {replica} could not mint {count} of its credentials, so other replicas took \
             over; for example, {example}"
        );
        let remedy = "the warning clears once that replica has minted these credentials again, or is removed";
        Finding::warning("failover", text, remedy)
    })
}
