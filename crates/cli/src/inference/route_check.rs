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
        Ok(answer) => match advice(&answer, url) {
            Some(advice) => {
                let response = describe_response(&answer);
                format!("failed: {}; {advice}", response.trim_end_matches('.'))
            }
            None => format!("failed: {}", describe_response(&answer)),
        },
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

/// The option that the answer concerns. For other errors, the API's own text says all that is known.
fn advice(answer: &CheckAnswer, url: &str) -> Option<&'static str> {
    let has_own_url = !url.is_empty();
    let text = answer.text.to_lowercase();
    let is_not_found = matches!(answer.status, 404 | 405);

    Some(match answer.status {
        502..=504 | 529 => "the route may be right: run the command again later",
        _ if has_own_url && text.contains("header") => {
            "--header adds a header to the route's calls"
        }
        _ if is_not_found && text.contains("deployment") => {
            "check that the model's name is that of your deployment"
        }
        // A server that speaks of the model has understood the path.
        _ if is_not_found && has_own_url && !text.contains("model") => "check --url and --protocol",
        _ => return None,
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_failed_check_gets_advice_only_if_the_answer_points_to_an_option() {
        let gateway = "https://llm.example/v1";
        for (status, text, url, expected) in [
            (403, "Country, region, or territory not supported", "", None),
            (429, "You exceeded your current quota", "", None),
            (400, "Your credit balance is too low", "", None),
            (401, "Invalid key", gateway, None),
            (
                400,
                "The x-team header is required",
                gateway,
                Some("--header"),
            ),
            (404, "", gateway, Some("--url")),
            (404, "No such model; try pulling it first", gateway, None),
            (404, "Your organization must be verified", "", None),
            (
                404,
                "The deployment does not exist",
                "",
                Some("model's name"),
            ),
            (500, "The model needs more memory", gateway, None),
            (503, "", "", Some("again later")),
        ] {
            let answer = CheckAnswer {
                host: "llm.example".to_owned(),
                status,
                text: text.to_owned(),
            };
            match (advice(&answer, url), expected) {
                (Some(advice), Some(part)) => assert!(advice.contains(part), "{advice}"),
                (advice, expected) => assert_eq!(advice, expected, "{status} {text}"),
            }
        }
    }
}
