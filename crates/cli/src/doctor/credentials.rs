//! Checks of credentials, of their issuers, and of the issuers of identity tokens.

use std::collections::{BTreeMap, BTreeSet};

use evermint_core::proxy::Proxies;
use evermint_core::refused_key::expired_remedy;
use evermint_minter::EndpointOverride;
use evermint_proto::v1;
use evermint_proto::v1::Verdict;
use evermint_report::changes;
use evermint_report::explain::Explanation;
use evermint_report::refused_key;
use evermint_report::words::{counted, name};
use futures::StreamExt as _;

use super::connect;
use crate::common::ListArgs;
use crate::common::context::ClientContext;
use crate::common::hints::{self, hint};
use crate::common::queries;
use crate::doctor::view::{CheckLevel, CheckResults};
use crate::refresh::refresh_status::{self, RefreshQuery};

/// Up to this number, credentials with the same verdict get a finding each; more share one.
const SEPARATE_FINDINGS_MAX: usize = 10;
/// Number of connections to issuers that are tested at the same time.
const CONNECTIONS_MAX: usize = 64;

pub async fn check(
    workspaces: &ListArgs,
    proxies: &Proxies,
    overrides: &[EndpointOverride],
    client: &ClientContext,
    findings: &mut CheckResults,
) {
    let list = refresh_status::list(workspaces, RefreshQuery::default(), client);
    match Box::pin(futures::future::try_join(list, queries::cluster(client))).await {
        Ok((list, cluster)) => {
            let workspace = (!workspaces.all_workspaces).then_some(client.workspace.as_str());
            report_credentials(&list, &cluster, workspace, findings);
            report_keys(&list, findings);
            report_failovers(&list.refreshes, findings);
            check_issuer_connections(&list.refreshes, proxies, overrides, findings).await;
        }
        Err(error) => findings.error("issuers", &error, "check the roles of your token"),
    }
    check_routes(workspaces, client, findings).await;
    if let Err(error) = super::connectors::check(workspaces, client, findings).await {
        findings.warning(
            "connectors",
            format!("connectors and webhooks were not checked: {error:#}"),
            "check the roles of your token, and the version of the replica",
        );
    }
    check_identity_issuers(workspaces, client, findings).await;
}

/// A credential is a problem if it has no token or will get none without an operator.
fn level(refresh: &v1::RefreshStatus) -> CheckLevel {
    match refresh.verdict() {
        Verdict::NeedsReauthorization | Verdict::Misconfigured | Verdict::Expired => {
            CheckLevel::Problem
        }
        _ if refresh.failures > 0 && refresh.issued_at_ms.is_none() => CheckLevel::Problem,
        _ => CheckLevel::Warning,
    }
}

/// Reports the credentials that have a problem, grouped by verdict.
fn report_credentials(
    list: &v1::ListRefreshesResponse,
    cluster: &v1::GetClusterStatusResponse,
    workspace: Option<&str>,
    findings: &mut CheckResults,
) {
    let mut groups: BTreeMap<_, Vec<&v1::RefreshStatus>> = BTreeMap::new();
    for refresh in list.refreshes.iter().filter(|r| r.has_problem()) {
        let kind = (refresh.stopped_by_restore, level(refresh), refresh.verdict);
        groups.entry(kind).or_default().push(refresh);
    }
    if groups.is_empty() {
        let place = workspace.map_or("all workspaces".to_owned(), |w| format!("workspace {w}"));
        let count = list.refreshes.len();
        findings.ok(
            "credentials",
            format!("refreshes in {place}: {count}, none with a problem"),
        );
    }

    let (resume, list_problems) = match workspace {
        Some(_) => (
            hint!("provider rotate --restored --wait"),
            hint!("provider refresh status --problems"),
        ),
        None => (
            hint!("provider rotate --restored --all-workspaces --wait"),
            hint!("provider refresh status --problems --all-workspaces"),
        ),
    };
    for ((is_restored, level, _), group) in groups {
        let (count, example) = (group.len(), describe(group[0]));
        if is_restored {
            let subject = counted(count, "credential was", "credentials were");
            let finding = format!("{subject} stopped by a restore; for example, {example}");
            let remedy = format!(
                "if nothing has refreshed them since the state was saved, {resume} uses their \
                 tokens; otherwise authorize them again"
            );
            findings.add("credentials", level, finding, &remedy);
        } else if count > SEPARATE_FINDINGS_MAX {
            let finding =
                format!("{count} credentials have the same verdict; for example, {example}");
            let remedy = format!(
                "{}; {list_problems} shows how to fix each one",
                remedy(group[0], cluster)
            );
            findings.add("credentials", level, finding, &remedy);
        } else {
            for refresh in group {
                findings.add(
                    "credentials",
                    level,
                    describe(refresh),
                    &remedy(refresh, cluster),
                );
            }
        }
    }

    if let Some(example) = list.expired_static.first()
        && let [workspace, provider, key] = Vec::from_iter(example.splitn(3, '/'))[..]
    {
        let count = list.expired_static.len();
        let subject = counted(count, "static credential has", "static credentials have");
        findings.warning(
            "credentials",
            format!("{subject} expired; for example, {example}"),
            &hints::target()
                .in_workspace(workspace)
                .complete(&expired_remedy(workspace, provider, key)),
        );
    }
}

/// Reports the keys that APIs refuse, and the routes that have none.
fn report_keys(list: &v1::ListRefreshesResponse, findings: &mut CheckResults) {
    // The cluster's own check has the total.
    for key in list.refused_keys.iter().take(SEPARATE_FINDINGS_MAX) {
        findings.warning(
            "credentials",
            refused_key::finding(key),
            &refused_key::remedy(key, &hints::target()),
        );
    }

    for (workspace, route) in list
        .routes_without_key
        .iter()
        .filter_map(|name| name.split_once('/'))
    {
        let remedy = format!(
            "{} shows its provider and credentials; add the missing one to the provider, or set the route again",
            hint!("inference get {} --workspace {}", route, workspace)
        );
        findings.warning(
            "routes",
            format!("route {route} in workspace {workspace} has no key, so its calls fail"),
            &remedy,
        );
    }
}

/// Reports the routes that have stopped, because one of their keys belongs to another server, and
/// the keys that may have a wrong host.
async fn check_routes(workspaces: &ListArgs, client: &ClientContext, findings: &mut CheckResults) {
    // The list of refreshes needs the same role, and has reported a failure already.
    let providers = queries::providers(workspaces, client).await;
    for provider in providers.unwrap_or_default() {
        for v1::StoppedRoute { name, problem } in &provider.stopped_routes {
            let finding = format!(
                "route {name} in workspace {} has stopped, so its calls fail",
                provider.workspace
            );
            findings.warning("routes", finding, problem);
        }
        for credential in &provider.credentials {
            if !credential.destination_doubt.is_empty() {
                let finding = format!(
                    "{}/{} in workspace {} may reach the server of another key",
                    provider.name, credential.key, provider.workspace
                );
                findings.warning("credentials", finding, &credential.destination_doubt);
            }
        }
    }
}

/// Reports each replica that has failed to mint credentials which another replica then minted.
fn report_failovers(refreshes: &[v1::RefreshStatus], findings: &mut CheckResults) {
    let mut by_replica: BTreeMap<u64, Vec<_>> = BTreeMap::new();
    for refresh in refreshes {
        // If no replica has succeeded, the fault is probably the issuer's, and the credential has
        // its own finding.
        let taken_over = refresh
            .failover
            .iter()
            .filter(|failover| failover.substitute.is_some());
        for attempt in taken_over.flat_map(|failover| &failover.failed) {
            by_replica
                .entry(attempt.replica)
                .or_default()
                .push((refresh, attempt));
        }
    }

    for (replica, failures) in by_replica {
        let (refresh, attempt) = failures[0];
        let finding = format!(
            "replica {replica} could not mint {} of its credentials, so other replicas took \
             over; for example, {}/{}: {}",
            failures.len(),
            refresh.provider,
            refresh.credential_key,
            attempt.cause,
        );
        let remedy = "the warning clears once that replica has minted these credentials again, or is removed";
        findings.warning("failover", finding, remedy);
    }
}

fn describe(refresh: &v1::RefreshStatus) -> String {
    let place = match refresh.workspace.as_str() {
        "default" => String::new(),
        workspace => format!(" in workspace {workspace}"),
    };
    let (provider, key) = (&refresh.provider, &refresh.credential_key);
    let verdict = name(refresh.verdict());
    match refresh.cause.as_str() {
        "" => format!("{provider}/{key}{place} is {verdict}"),
        cause => format!("{provider}/{key}{place} is {verdict}: {cause}"),
    }
}

/// The next step that `explain` shows.
fn remedy(refresh: &v1::RefreshStatus, cluster: &v1::GetClusterStatusResponse) -> String {
    let step =
        Explanation::new(refresh.clone(), Ok(Vec::new()), cluster, &hints::target()).remedy();

    // `explain` shows a pending change in a field of its own.
    match changes::untested(refresh) {
        Some(change) if refresh.remedy.is_empty() => format!("{step}; {}", change.description()),
        Some(_) | None => step,
    }
}

/// Tests whether this host can open a TCP connection to each issuer, or to its proxy.
async fn check_issuer_connections(
    refreshes: &[v1::RefreshStatus],
    proxies: &Proxies,
    overrides: &[EndpointOverride],
    findings: &mut CheckResults,
) {
    let urls: BTreeSet<&str> = refreshes.iter().map(|r| r.token_url.as_str()).collect();
    let target = |url: &str| {
        let url = reqwest::Url::parse(url).ok()?;
        let url = overrides
            .iter()
            .find_map(|o| o.replacement_for(&url))
            .unwrap_or(&url);
        let host = url.host_str()?;
        let issuer = format!("{host}:{}", url.port_or_known_default()?);
        Some(match proxies.for_host(host) {
            Some(proxy) => (proxy.authority.clone(), format!("the proxy for {issuer}")),
            None => (issuer, "an issuer".to_owned()),
        })
    };

    let targets: BTreeSet<_> = urls.into_iter().filter_map(target).collect();
    let tests = futures::stream::iter(targets).map(|(address, what)| async move {
        let result = connect(&address).await;
        (address, what, result)
    });
    for (address, what, result) in tests.buffered(CONNECTIONS_MAX).collect::<Vec<_>>().await {
        match result {
            Ok(()) => findings.ok(
                "issuers",
                format!("{address}, {what}, accepts connections from this host"),
            ),
            Err(error) => findings.warning(
                "issuers",
                format!("cannot connect to {address}, {what}, from this host: {error}"),
                "check DNS, routes and firewalls; the replicas' hosts may be set up \
                 differently from this one",
            ),
        }
    }
}

/// Lets a replica test whether it can fetch the keys of the OpenID issuers that clients and
/// sandboxes authenticate with.
async fn check_identity_issuers(
    workspaces: &ListArgs,
    client: &ClientContext,
    findings: &mut CheckResults,
) {
    let request = v1::TestIdentityIssuersRequest {
        workspace: workspaces.workspace(client),
        all_workspaces: workspaces.all_workspaces,
    };
    let answer = match client.gateways.read(request).await {
        Ok(answer) => answer,
        Err(error) => {
            let finding = format!("the issuers of identity rules were not tested: {error:#}");
            let remedy = "run doctor as an editor, against a replica of this version";
            return findings.warning("identity", finding, remedy);
        }
    };
    for tested in answer.issuers {
        let (issuer, rules, example) = (tested.issuer, tested.rules, tested.example);
        match tested.problem.as_str() {
            "" => findings.ok("identity", format!("the replica gets the keys of {issuer}")),
            problem => findings.problem(
                "identity",
                format!(
                    "{rules} identity rules, such as that of {example}, accept no token of \
                     {issuer}: {problem}"
                ),
                "the issuer has to be exactly the `iss` of its tokens: if it is not, create the \
                 client or sandbox again; if it is, let the replicas reach and trust it (settings \
                 `issuers.*`)",
            ),
        }
    }
    if answer.untested > 0 {
        let finding = format!("{} more issuers were not tested", answer.untested);
        findings.warning("identity", finding, "check one --workspace at a time");
    }
}
