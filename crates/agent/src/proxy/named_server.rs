//! Keeps a program's own token from a server that only the agent has chosen.
//!
//! The agent sets variables such as `GH_HOST` for a company's server. With them, `GH_TOKEN=… gh` would
//! send a token for github.com there. A request does not show who has chosen its host, so the agent
//! refuses other tokens from the tools that read the variable, unless the user has named the server
//! too. Any other client may have been given the server in full, as a CI job is with its own token.

use evermint_client::Snapshot;
use evermint_environment::tool_hosts::{NamedServer, named_for_remote_program};
use http::header::USER_AGENT;
use http::{Request, StatusCode};

use crate::error_response::ErrorResponse;
use crate::proxy::confinement;
use crate::proxy::target::ProxyTarget;
use crate::state::AgentState;

/// Checks a request without a placeholder from a program that is not confined.
pub(super) fn check<B>(
    state: &AgentState,
    snapshot: &Snapshot,
    endpoint: &ProxyTarget,
    request: &Request<B>,
) -> Result<(), ErrorResponse> {
    // Such a program is confined unless the list has this host, which allows other credentials.
    if state.destinations.has_allowed_hosts() || snapshot.has_allowed_hosts() {
        return Ok(());
    }

    let client = request.headers().get(USER_AGENT);
    let client = client.and_then(|value| value.to_str().ok());
    let client = client.unwrap_or_default().to_ascii_lowercase();
    let Some(server) = server_at(state, snapshot, endpoint, &client) else {
        return Ok(());
    };
    if !confinement::has_foreign_credential(snapshot, endpoint, request)? {
        return Ok(());
    }

    let variable = server.variable;
    let remedy = match state.program.get() {
        Some(program) if program.is_isolated => format!("pass {variable} with --env"),
        Some(_) => format!("export {variable} before you start the agent"),
        None => format!(
            "attach it as a provider, or list {} in --allow-host",
            endpoint.host
        ),
    };
    let text = format!(
        "the program's own token was not sent to {host}, because Evermint has set {variable} to \
         that server and the token may be for another one; set {variable} together with the token, \
         or if the token is for {host}, {remedy}",
        host = server.host
    );
    Err(ErrorResponse::new(
        StatusCode::FORBIDDEN,
        "foreign-credential",
        text,
    ))
}

/// The named server whose API is at `endpoint`, if `client` is a tool that reads its variable.
fn server_at(
    state: &AgentState,
    snapshot: &Snapshot,
    endpoint: &ProxyTarget,
    client: &str,
) -> Option<NamedServer> {
    let is_here = |server: &NamedServer| {
        let address = endpoint.to_string();
        let address = address.strip_suffix(":443").unwrap_or(&address);
        // GHE.com has its API in subdomains.
        matches!(
            address.strip_suffix(&server.host),
            Some("" | "api." | "uploads.")
        )
    };

    let is_tool = |server: &NamedServer| server.clients.iter().any(|name| client.contains(name));
    let is_match = |server: &NamedServer| is_tool(server) && is_here(server);

    match state.program.get() {
        Some(program) => program.named_servers.iter().find(|s| is_match(s)).cloned(),
        None => named_for_remote_program(snapshot)
            .into_iter()
            .find(is_match),
    }
}
