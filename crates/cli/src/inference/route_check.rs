//! The check of `evermint inference set`: one real call to the model of a route.

use anyhow::Result;
use evermint_agent::{CheckAnswer, CheckError, check_route};
use evermint_client::Snapshot;
use evermint_process::exit::in_one_line;
use evermint_process::stdio::note;
use evermint_process::{memory, proxies};
use evermint_proto::v1;

use crate::common::context::ClientContext;

/// Calls the model of a route and reports the answer. A failed check is only a warning.
pub async fn report(
    name: &str,
    url: &str,
    authorities: &[u8],
    client: &ClientContext,
) -> Result<()> {
    let problem = match Box::pin(check(name, url, authorities, client)).await {
        Ok(answer) if (200..300).contains(&answer.status) => {
            let line = format!("check: {}", describe_response(&answer));
            if client.out.is_for_programs() {
                note(&line);
            }
            return client.out.say(&line);
        }
        Ok(answer) => format!(
            "failed: {}; {}",
            describe_response(&answer),
            advice(&answer, url)
        ),
        Err(CheckError::Failed(cause)) => format!("failed: {cause}"),
        Err(CheckError::NotPossible(cause)) => format!("was not made: {cause}"),
    };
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

fn advice(answer: &CheckAnswer, url: &str) -> &'static str {
    match answer.status {
        401 | 403 if !url.is_empty() => {
            "check that the provider's account may use this model; a gateway may also need --header"
        }
        401 | 403 => {
            "check that the provider's account may use this model, and its project id and region if it has any"
        }
        429 | 500.. => "the route may be right: run the command again later",
        _ if !url.is_empty() => "check the model's name, --url and --protocol",
        _ if answer.host.contains(".azure.") => {
            "check that the model's name is that of your deployment"
        }
        _ => "check the model's name, and the provider's region and project if it has any",
    }
}
