//! The check of `evermint inference set`: one real call to the model of a route.

use anyhow::{Context, Result};
use evermint_agent::{CheckAnswer, CheckError, check_route};
use evermint_client::Snapshot;
use evermint_process::exit::{advised, in_one_line};
use evermint_process::stdio::note;
use evermint_process::{memory, proxies};
use evermint_proto::v1;

use crate::common::context::ClientContext;
use crate::common::queries;

/// The request that restores the route `old`. `None` if that route may be stopped: setting it again
/// would give its key to another server.
pub(super) async fn fallback(
    old: v1::Route,
    client: &ClientContext,
) -> Option<v1::SetRouteRequest> {
    let found = queries::provider(&old.provider, true, client).await.ok()?;
    let mut stopped = found.stopped_routes.into_iter();
    (!stopped.any(|route| route.name == old.name)).then(|| request_for(old))
}

/// The request that sets a route as it is.
pub(super) fn request_for(route: v1::Route) -> v1::SetRouteRequest {
    v1::SetRouteRequest {
        workspace: route.workspace,
        name: route.name,
        provider: route.provider,
        credential_key: route.effective_credential_key,
        model: route.model,
        timeout_secs: route.timeout_secs,
        limit_models: route.limit_models,
        url: route.url,
        protocol: route.protocol,
        headers: route.headers,
        refuse_doubtful_credential: true,
    }
}

/// Calls the model of a route and reports the answer. If the API refuses the call, this sends the
/// `fallback` and fails. Any other failed check is only a warning.
pub async fn report(
    name: &str,
    url: &str,
    authorities: &[u8],
    fallback: Option<v1::SetRouteRequest>,
    client: &ClientContext,
) -> Result<()> {
    let checked = Box::pin(check(name, url, authorities, client)).await;

    // A rate limit, a fault of the server or this machine's network say nothing about the route.
    let is_refused =
        (checked.as_ref()).is_ok_and(|answer| matches!(answer.status, 400..=407 | 409..=428));
    let problem = match checked {
        Ok(answer) if (200..300).contains(&answer.status) => {
            let line = format!("check: {}", describe_response(&answer));
            if client.out.is_for_programs() {
                note(&line);
            }
            return client.out.say(&line);
        }
        Ok(answer) => format!("failed: {}", describe_response(&answer)),
        Err(CheckError::Failed(cause)) => format!("failed: {cause}"),
        Err(CheckError::NotPossible(cause)) => format!("was not made: {cause}"),
    };
    if is_refused && let Some(fallback) = fallback {
        let restored = client.gateways.write(fallback).await;
        restored.with_context(|| format!("cannot restore route {name}, whose check {problem}"))?;
        return Err(advised(
            format!("route {name} is restored, because the check of its change {problem}"),
            "to keep such a route, add --no-check",
        ));
    }
    note(&format!(
        "warning: route {name} is set, but its check {problem}"
    ));
    Ok(())
}

/// Fetches the route with its live token, and calls the model the way an agent would.
async fn check(
    name: &str,
    url: &str,
    authorities: &[u8],
    client: &ClientContext,
) -> Result<CheckAnswer, CheckError> {
    let not_possible = |error: anyhow::Error| CheckError::NotPossible(in_one_line(&error));

    // This process is about to hold a token.
    memory::no_core_dumps().map_err(not_possible)?;
    let request = v1::ResolveRouteRequest {
        workspace: client.workspace.clone(),
        name: name.to_owned(),
    };
    let resolved = client.gateways.read(request).await.map_err(not_possible)?;
    let snapshot = Snapshot::of_resolved(resolved);
    note("checking the route with one small call to its model (--no-check skips this)");
    check_route(&snapshot, url, proxies::from_environment(), authorities).await
}

fn describe_response(answer: &CheckAnswer) -> String {
    let CheckAnswer { host, status, text } = answer;
    match text.as_str() {
        "" => format!("{host} answered {status}"),
        text => format!("{host} answered {status}: {text}"),
    }
}
