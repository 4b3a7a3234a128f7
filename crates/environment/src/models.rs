//! Points the SDKs of a model API at the Evermint agent, if one of the sandbox's routes serves that
//! API.
//!
//! Without such a route, the API's variables are left alone: a program may have its key in a
//! variable, in a `.env` file or in a stored login, and a base URL or key of the agent would take
//! precedence over each of them.
//!
//! `set` replaces any value, `impose` replaces only the user's, and `offer` replaces none. `own`
//! returns a value from the sandbox or the agent, such as a placeholder.

use evermint_client::{Route, Snapshot};

use crate::address::AgentAddress;
use crate::place::Choices;
use crate::route_api::Vendor;
use crate::routes::{DUMMY_KEY, bare, serving};
use crate::variables::Variables;
use crate::{azure, google, vertex, watsonx};

/// An older name of `OPENAI_BASE_URL`, and the only one that LlamaIndex reads.
pub(crate) const OPENAI_API_BASE: &str = "OPENAI_API_BASE";

/// Sets the variables for the SDKs of OpenAI, Azure, Anthropic, Google and IBM.
/// `has_live_google` says whether the agent serves live tokens as Google's metadata server.
pub(crate) fn configure(
    variables: &mut Variables,
    snapshot: &Snapshot,
    agent: &AgentAddress<'_>,
    choices: &Choices,
    has_live_google: bool,
) {
    openai(variables, snapshot, agent);
    azure::configure(variables, snapshot, agent);
    anthropic(variables, &serving(snapshot, "anthropic_"), agent);
    vertex::configure_claude_region(variables, snapshot, choices);
    google::configure(variables, snapshot, agent, has_live_google);
    watsonx::configure(variables);
}

/// Whether the dummy key at OpenAI's own host takes the place of [`OPENAI_API_BASE`].
///
/// LangChain's classes for Azure refuse to start with that variable. It has to stay if the sandbox
/// has a key for OpenAI, because LlamaIndex would then call OpenAI instead of the route.
pub(crate) fn is_routed_at_openai(snapshot: &Snapshot) -> bool {
    !serving(snapshot, "openai_").is_empty()
        && azure::is_attached(snapshot)
        && snapshot.credential("OPENAI_API_KEY").is_none()
}

fn openai(variables: &mut Variables, snapshot: &Snapshot, agent: &AgentAddress<'_>) {
    // Codex ignores `OPENAI_API_KEY` and `OPENAI_BASE_URL`, so only a placeholder is of use to it.
    if let Some(placeholder) = variables.own("OPENAI_API_KEY").map(str::to_owned) {
        variables.impose("CODEX_API_KEY", placeholder);
    }
    if serving(snapshot, "openai_").is_empty() {
        return;
    }

    let url = format!("{}/v1", key_and_url(variables, "OPENAI_API_KEY", agent));
    if !is_routed_at_openai(snapshot) {
        variables.set(OPENAI_API_BASE, &url);
    }
    variables.set("OPENAI_BASE_URL", url);
}

/// Replaces the user's key, but not the placeholder of a provider. Returns the URL at which the key
/// works.
fn key_and_url<'a>(variables: &mut Variables, name: &str, agent: &'a AgentAddress<'_>) -> &'a str {
    if variables.own(name).is_some() {
        return agent.models();
    }
    variables.set(name, agent.secret.unwrap_or(DUMMY_KEY));
    agent.url
}

/// Sets the key and the URL for Anthropic's SDKs, and the model names for Claude Code.
fn anthropic(variables: &mut Variables, routes: &[Route<'_>], agent: &AgentAddress<'_>) {
    let Some(&default) = routes.first() else {
        return;
    };
    let url = key_and_url(variables, "ANTHROPIC_API_KEY", agent);
    variables.set("ANTHROPIC_BASE_URL", url);

    // Claude Code reports nothing to Anthropic if it runs at another vendor, but takes any route for
    // Anthropic's API.
    if routes
        .iter()
        .any(|route| !Vendor::Anthropic.is_behind(*route))
    {
        variables.offer("CLAUDE_CODE_DISABLE_NONESSENTIAL_TRAFFIC", "1");
    }
    if !default.model().contains("claude") {
        return;
    }
    // Claude Code chooses `max_tokens`, thinking and effort by the name of the model, and other
    // models refuse them.
    variables.offer("ANTHROPIC_MODEL", bare(default));
    for family in ["opus", "sonnet", "haiku"] {
        let route = routes.iter().find(|route| route.model().contains(family));
        let name = format!("ANTHROPIC_DEFAULT_{}_MODEL", family.to_uppercase());
        variables.offer(&name, bare(route.copied().unwrap_or(default)));
    }
}
