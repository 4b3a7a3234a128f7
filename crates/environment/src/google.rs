//! The variables for Google's SDKs and Gemini CLI.
//!
//! A program can reach Gemini in two ways:
//!
//! - **Through a route.** The program gets the agent as its base URL, and a dummy key without which
//!   the SDKs do not start. The agent replaces that key with the provider's token.
//! - **With live tokens.** The agent acts as Google's metadata server, and the program calls Vertex
//!   AI itself.
//!
//! [`Variables`] has three ways to give a value: `set` replaces any other, `impose` only the user's,
//! and `offer` none.

use evermint_client::{Route, Snapshot};

use crate::address::AgentAddress;
use crate::place::Choices;
use crate::route_api::Vendor;
use crate::routes::{DUMMY_KEY, bare, serving};
use crate::variables::Variables;
use crate::vertex;

/// Selects Vertex AI instead of the Gemini API.
const USE_VERTEX: &str = "GOOGLE_GENAI_USE_VERTEXAI";
/// A newer name of the same switch.
const USE_ENTERPRISE: &str = "GOOGLE_GENAI_USE_ENTERPRISE";
/// The region that the user has chosen.
const LOCATION: &str = "GOOGLE_CLOUD_LOCATION";
/// Replaces the host of every client for Vertex AI, even of one with its own project and identity.
pub(crate) const VERTEX_BASE_URL: &str = "GOOGLE_VERTEX_BASE_URL";

/// Sets the variables for a route or for live tokens, or none if the sandbox has neither.
pub(crate) fn configure(
    variables: &mut Variables,
    snapshot: &Snapshot,
    agent: &AgentAddress<'_>,
    has_live_tokens: bool,
) {
    let default_route = serving(snapshot, "google_").first().copied();

    // Live tokens already reach Vertex AI, so only a route to another API is needed beside them.
    let is_needed = |route: &Route<'_>| !(has_live_tokens && Vendor::Vertex.is_behind(*route));
    if let Some(route) = default_route.filter(is_needed) {
        set_route_variables(variables, route, agent, has_live_tokens);
        select_api(variables, snapshot, route, agent);
    } else if has_live_tokens {
        use_live_tokens(variables);
    }
}

/// Whether a client for Vertex AI reaches the default Gemini route at Vertex AI's own host. The
/// agent intercepts that host, and recognizes the dummy key.
pub(crate) fn is_routed_at_vertex(snapshot: &Snapshot) -> bool {
    let routes = serving(snapshot, "google_");
    routes
        .first()
        .is_some_and(|route| Vendor::Vertex.is_behind(*route))
        && snapshot.binds(vertex::GLOBAL_HOST, 443)
}

/// Warns if neither the provider nor the user has chosen a region, so that the agent chooses it.
///
/// The program may name a region in its code. But frameworks drop that argument when they find an
/// API key such as the dummy key, so the agent never learns of it.
pub(crate) fn warn_of_open_region(variables: &Variables, snapshot: &Snapshot, choices: &Choices) {
    let is_routed = variables.own("GOOGLE_GEMINI_BASE_URL").is_some();
    if let Some(&route) = serving(snapshot, "google_").first()
        && is_routed
        && vertex::has_two_regions(route)
        && choices.get(snapshot, route.provider(), LOCATION).is_none()
    {
        tracing::warn!(
            "Google's SDKs follow route {:?}, which has no fixed region, and frameworks such as \
             CrewAI then ignore a location in the program; to choose a region, set {LOCATION}, or \
             give provider {} one",
            route.name(),
            route.provider()
        );
    }
}

fn set_route_variables(
    variables: &mut Variables,
    route: Route<'_>,
    agent: &AgentAddress<'_>,
    has_live_tokens: bool,
) {
    variables.set("GOOGLE_GEMINI_BASE_URL", agent.models());
    variables.impose("GEMINI_API_KEY", DUMMY_KEY);
    // For Vertex AI, Gemini CLI prefers this key to the metadata endpoint. The user's may be for
    // other APIs of Google.
    if !has_live_tokens {
        let key = variables
            .own("GEMINI_API_KEY")
            .unwrap_or(DUMMY_KEY)
            .to_owned();
        variables.offer("GOOGLE_API_KEY", key);
    }
    if route.model().contains("gemini") {
        variables.offer("GEMINI_MODEL", bare(route));
    }
}

/// Decides whether `genai.Client()` writes its calls for Vertex AI or for the Gemini API. The bodies
/// differ in details, and the agent converts only embeddings.
fn select_api(
    variables: &mut Variables,
    snapshot: &Snapshot,
    route: Route<'_>,
    agent: &AgentAddress<'_>,
) {
    // With a project or a location, a client for Vertex AI ignores the dummy key, and so the route.
    let has_place = variables.has("GOOGLE_CLOUD_PROJECT") || variables.has(LOCATION);

    // With a key for the Gemini API, that gets the calls for other models.
    let is_for_vertex =
        Vendor::Vertex.is_behind(route) && snapshot.credential("GEMINI_API_KEY").is_none();
    if is_for_vertex && !has_place {
        variables.set(USE_VERTEX, "true");

        // The agent would not recognize the user's own key, which the SDK prefers.
        let sends_dummy_key = variables.own("GOOGLE_API_KEY") == Some(DUMMY_KEY);
        let is_intercepted = sends_dummy_key && is_routed_at_vertex(snapshot);

        // The base URL would also divert the clients that have their own identity, so it is set
        // only if the call cannot reach the route otherwise.
        if !is_intercepted {
            variables.set(VERTEX_BASE_URL, agent.models());
        }
        return;
    }

    // A client for Vertex AI uses the preview version by default, and one for the Gemini API does not.
    if is_for_vertex {
        variables.offer("GOOGLE_GENAI_API_VERSION", "v1beta1");
    }

    // A client for Vertex AI would ignore `GOOGLE_GEMINI_BASE_URL`, and so the route.
    for name in [USE_VERTEX, USE_ENTERPRISE] {
        if variables.has(name) {
            variables.set(name, "false");
        }
    }
    // Gemini CLI derives a method of authentication from the base URL, and then refuses it as
    // invalid.
    variables.offer("GEMINI_CLI_AUTH_OVERRIDE", "gemini-api-key");
}

/// Google's SDKs get the token from the metadata endpoint and call Vertex AI directly. Any key
/// would prevent that.
fn use_live_tokens(variables: &mut Variables) {
    let own = |name: &str| variables.own(name).map(str::to_owned);
    let (project, region) = (own("VERTEX_AI_PROJECT_ID"), own(vertex::REGION));
    let has_key = variables.has("GEMINI_API_KEY") || variables.has("GOOGLE_API_KEY");
    let Some(project) = project.filter(|_| !has_key) else {
        return;
    };
    variables.offer(USE_VERTEX, "true");
    variables.offer("GOOGLE_CLOUD_PROJECT", project);
    let region = region.filter(|region| !region.is_empty());
    variables.offer(LOCATION, region.as_deref().unwrap_or("global"));
}
