//! Checks of credentials, of their issuers, and of the issuers of identity tokens.

use std::collections::BTreeSet;

use evermint_core::proxy::Proxies;
use evermint_minter::EndpointOverride;
use evermint_proto::v1;
use evermint_report::findings::credentials;
use futures::StreamExt as _;

use super::connect;
use crate::common::context::ClientContext;
use crate::common::{ListArgs, hints, queries};
use crate::doctor::view::CheckResults;
use crate::refresh::refresh_status::{self, RefreshQuery};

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
            let found = credentials::check(&list, &cluster, workspace, &hints::target());
            findings.0.extend(found);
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
