//! Points the SDKs of a model API at the Evermint agent, if one of the sandbox's routes serves that
//! API.
//!
//! Without such a route, the API's variables are left alone: a program may have its key in a
//! variable, in a `.env` file or in a stored login, and a base URL or key of the agent would take
//! precedence over each of them.
//!
//! `set` replaces any value, `impose` replaces only the user's, and `offer` replaces none. `own`
//! returns a value from the sandbox or the agent, such as a placeholder.

use evermint_client::{PlainVariable, Route, Snapshot};
use evermint_core::profile::pasted_url::AZURE_API_VERSION;

use crate::address::AgentAddress;
use crate::protocols::serves;
use crate::variables::Variables;

/// A dummy, because SDKs do not start without an API key. The agent removes it from every call.
const NO_KEY: &str = "evermint-agent";
/// The route that is preferred.
const DEFAULT_ROUTE: &str = "inference.local";
/// Selects Vertex AI instead of the Gemini API in Google's SDKs and in Gemini CLI.
const USE_VERTEX: &str = "GOOGLE_GENAI_USE_VERTEXAI";

/// Sets the variables for the SDKs of OpenAI, Azure, Anthropic and Google. `google` has the
/// settings of the provider whose tokens the agent serves as Google's metadata server, if it does.
pub(crate) fn configure(
    variables: &mut Variables,
    snapshot: &Snapshot,
    agent: &AgentAddress<'_>,
    google: Option<&[&PlainVariable]>,
) {
    // Codex ignores `OPENAI_API_KEY` and `OPENAI_BASE_URL`, so only a placeholder is of use to it.
    if let Some(placeholder) = variables.own("OPENAI_API_KEY").map(str::to_owned) {
        variables.impose("CODEX_API_KEY", placeholder);
    }
    if !serving(snapshot, "openai_").is_empty() {
        let url = key_and_url(variables, "OPENAI_API_KEY", agent);
        // LangChain and LlamaIndex read the second name.
        for name in ["OPENAI_BASE_URL", "OPENAI_API_BASE"] {
            variables.set(name, format!("{url}/v1"));
        }
    }
    azure(variables, &serving(snapshot, "openai_"), agent);
    anthropic(variables, &serving(snapshot, "anthropic_"), agent);
    foundry(variables, snapshot);
    match (serving(snapshot, "google_").first(), google) {
        (Some(&route), google) if google.is_none() || !is_vertex(route) => {
            google_by_route(variables, route, agent.models(), google.is_some());
        }
        (_, Some(settings)) => google_by_metadata(variables, settings),
        _ => {}
    }
}

/// The routes with a protocol of an API, the default route first.
fn serving<'a>(snapshot: &'a Snapshot, api: &str) -> Vec<Route<'a>> {
    let serves_api = |route: &Route<'_>| serves(*route, api);
    let mut routes: Vec<_> = snapshot.routes().filter(serves_api).collect();
    routes.sort_by_key(|route| route.name() != DEFAULT_ROUTE);
    routes
}

/// Replaces the user's key, but not the placeholder of a provider. Returns the URL at which the key
/// works.
fn key_and_url<'a>(variables: &mut Variables, name: &str, agent: &'a AgentAddress<'_>) -> &'a str {
    if variables.own(name).is_some() {
        return agent.models();
    }
    variables.set(name, agent.secret.unwrap_or(NO_KEY));
    agent.url
}

/// Lets `AzureOpenAI()` start without arguments, if a route leads to Azure or to a gateway with its
/// API.
fn azure(variables: &mut Variables, routes: &[Route<'_>], agent: &AgentAddress<'_>) {
    let is_azure = |route: &Route<'_>| {
        route.provider_type() == "azure-openai"
            || route.query().contains("api-version=")
            || route.base_url().contains(".azure-api.")
    };
    if !routes.iter().any(is_azure) {
        return;
    }

    if !variables.has("AZURE_OPENAI_AD_TOKEN") && !variables.has("AZURE_OPENAI_API_KEY") {
        variables.set("AZURE_OPENAI_API_KEY", NO_KEY);
        // With variables of both APIs, the module-level client of OpenAI's Python SDK refuses to
        // choose.
        variables.offer("OPENAI_API_TYPE", "openai");
    }

    // The user's own endpoint keeps working through the proxy. The route decides the version that
    // is sent.
    variables.offer("AZURE_OPENAI_ENDPOINT", agent.models());
    variables.offer("OPENAI_API_VERSION", AZURE_API_VERSION);
}

/// Gives the placeholder of an Azure key to Anthropic's clients for Foundry, if the user has pointed
/// them at that key's resource. The agent sets no address, which would conflict with one in the
/// program.
fn foundry(variables: &mut Variables, snapshot: &Snapshot) {
    const KEY: &str = "AZURE_OPENAI_API_KEY";
    let host = match (
        variables.inherited("ANTHROPIC_FOUNDRY_BASE_URL"),
        variables.inherited("ANTHROPIC_FOUNDRY_RESOURCE"),
    ) {
        (Some(url), _) => url.split('/').nth(2).unwrap_or_default().to_owned(),
        (None, Some(resource)) => format!("{resource}.services.ai.azure.com"),
        (None, None) => return,
    };

    let is_own_resource = snapshot.credentials().any(|credential| {
        credential.key() == KEY
            && credential
                .endpoints()
                .iter()
                .any(|endpoint| endpoint.host.eq_ignore_ascii_case(&host))
    });
    if is_own_resource && let Some(placeholder) = variables.own(KEY).map(str::to_owned) {
        variables.impose("ANTHROPIC_FOUNDRY_API_KEY", placeholder);
    }
}

/// A model without its publisher.
fn bare(route: Route<'_>) -> &str {
    route.model().rsplit('/').next().unwrap_or_default()
}

/// Sets the key and the URL for Anthropic's SDKs, and the model names for Claude Code.
fn anthropic(variables: &mut Variables, routes: &[Route<'_>], agent: &AgentAddress<'_>) {
    let Some(&default) = routes.first() else {
        return;
    };
    let url = key_and_url(variables, "ANTHROPIC_API_KEY", agent);
    variables.set("ANTHROPIC_BASE_URL", url);
    if !default.model().contains("claude") {
        return;
    }
    // Anthropic's Vertex clients take their region from this variable, and the provider's default
    // does not serve Claude.
    if let Some(region) = variables.own("CLOUD_ML_REGION").map(str::to_owned)
        && default.base_url().contains("/locations/global/")
    {
        // Google's `aiplatform` SDK reads both variables, this one first.
        variables.offer("GOOGLE_CLOUD_REGION", region);
        variables.set("CLOUD_ML_REGION", "global");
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

fn is_vertex(route: Route<'_>) -> bool {
    route.provider_type().contains("vertex") || route.base_url().contains("aiplatform.")
}

/// Makes Google's SDKs and Gemini CLI send their calls to the agent at `url`.
fn google_by_route(variables: &mut Variables, route: Route<'_>, url: &str, has_metadata: bool) {
    variables.set("GOOGLE_GEMINI_BASE_URL", url);
    variables.impose("GEMINI_API_KEY", NO_KEY);
    // For Vertex AI, Gemini CLI prefers this key to the metadata endpoint. The user's may be for
    // other APIs of Google.
    if !has_metadata {
        variables.offer("GOOGLE_API_KEY", NO_KEY);
    }
    if route.model().contains("gemini") {
        variables.offer("GEMINI_MODEL", bare(route));
    }
    // The bodies of the two APIs differ in details, and the agent converts only embeddings. But
    // with a project or a location, the Vertex AI client of google-genai sends each call to the
    // base URL itself, without a path.
    let has_place = variables.has("GOOGLE_CLOUD_PROJECT") || variables.has("GOOGLE_CLOUD_LOCATION");
    if is_vertex(route) && !has_place {
        variables.set("GOOGLE_VERTEX_BASE_URL", url);
        variables.set(USE_VERTEX, "true");
        return;
    }
    // A client for Vertex AI uses the preview version by default, and one for the Gemini API does not.
    if is_vertex(route) {
        variables.offer("GOOGLE_GENAI_API_VERSION", "v1beta1");
    }
    for name in [USE_VERTEX, "GOOGLE_GENAI_USE_ENTERPRISE"] {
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
fn google_by_metadata(variables: &mut Variables, settings: &[&PlainVariable]) {
    let setting = |name: &str| {
        let found = settings.iter().find(|plain| plain.key == name);
        found.map(|plain| plain.value.as_str())
    };
    let has_key = variables.has("GEMINI_API_KEY") || variables.has("GOOGLE_API_KEY");
    let Some(project) = setting("VERTEX_AI_PROJECT_ID").filter(|_| !has_key) else {
        return;
    };
    variables.offer(USE_VERTEX, "true");
    variables.offer("GOOGLE_CLOUD_PROJECT", project);
    let region = setting("VERTEX_AI_REGION").filter(|region| !region.is_empty());
    variables.offer("GOOGLE_CLOUD_LOCATION", region.unwrap_or("global"));
}
