//! Keeps a program's own token from a server that only the agent has chosen.
//!
//! The agent sets variables such as `GH_HOST` for a company's server. With them, `GH_TOKEN=… gh` would
//! send a token for github.com there. A request does not show who has chosen its host, so the agent
//! refuses other tokens at that server's API, unless the user has named the server too.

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
    if is_for_git_or_registry(&client, request.uri().path())
        || !confinement::has_foreign_credential(snapshot, endpoint, request)?
    {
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

/// The named server whose API is at `endpoint`.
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

    if let Some(program) = state.program.get() {
        return program.named_servers.iter().find(|s| is_here(s)).cloned();
    }

    // Another program may not have got the variable, and its user cannot show that they have set it.
    // So only the tools that read it count.
    let is_tool = |server: &NamedServer| server.clients.iter().any(|name| client.contains(name));
    let mut servers = named_for_remote_program(snapshot).into_iter();
    servers.find(|server| is_tool(server) && is_here(server))
}

/// git and the clients of registries take their host from a URL, and also send tokens that the server
/// has just issued.
fn is_for_git_or_registry(client: &str, path: &str) -> bool {
    let is_git = ["git/", "git-lfs/", "jgit/"]
        .iter()
        .any(|name| client.starts_with(name));
    let is_for_images = path.starts_with("/v2/") || path == "/jwt/auth";
    let is_for_gitlabs_packages = path.starts_with("/api/v4/") && path.contains("/packages/");
    is_git || is_for_images || is_for_gitlabs_packages
}
