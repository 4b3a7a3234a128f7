//! The sandbox's account at Vertex AI, and the variables that select its region.

use evermint_client::{Credential, Route, Snapshot};

use crate::place::Choices;
use crate::variables::Variables;

/// The host of the location `global`. Calls with an API key go there too.
pub const GLOBAL_HOST: &str = "aiplatform.googleapis.com";

/// The provider's region, or the profile's default.
pub const REGION: &str = "VERTEX_AI_REGION";
/// The same value, under the name that Anthropic's clients for Vertex AI read.
pub const CLAUDE_REGION: &str = "CLOUD_ML_REGION";

/// The variables of a provider for all of Google Cloud.
const CLOUD_TOKENS: [&str; 2] = ["GOOGLE_OAUTH_ACCESS_TOKEN", "CLOUDSDK_AUTH_ACCESS_TOKEN"];

/// The access token of the sandbox that works at Vertex AI.
pub fn credential(snapshot: &Snapshot) -> Option<Credential<'_>> {
    let mut tokens = google_tokens(snapshot).into_iter();
    tokens.find(|token| token.endpoint(GLOBAL_HOST, 443).is_some())
}

/// The sandbox's access tokens for Google's APIs, in the order in which they serve as the default
/// credentials: that for Vertex AI, that for all of Google Cloud, and others. Their hosts cannot
/// decide that, because a token for Google Workspace may be sent to all of Google's too.
pub fn google_tokens(snapshot: &Snapshot) -> Vec<Credential<'_>> {
    let is_google_token = |credential: &Credential<'_>| {
        let mut endpoints = credential.endpoints().iter();
        credential.key().ends_with("_TOKEN")
            && !credential.key().ends_with("ID_TOKEN")
            && endpoints.any(|endpoint| endpoint.host.ends_with(".googleapis.com"))
    };

    let mut tokens = Vec::from_iter(snapshot.credentials().filter(is_google_token));
    tokens.sort_by_key(|token| {
        (
            !token.key().contains("VERTEX"),
            !is_for_all_of_cloud(*token),
        )
    });
    tokens
}

/// Whether a token is that of a `google-cloud` provider.
pub fn is_for_all_of_cloud(token: Credential<'_>) -> bool {
    CLOUD_TOKENS.contains(&token.key())
}

/// Whether the agent chooses between two regions for this route.
pub fn has_two_regions(route: Route<'_>) -> bool {
    let has_location = |url: &str| url.contains("/locations/");
    has_location(route.base_url()) && route.fallback_base_url().is_some_and(has_location)
}

/// Whether a base URL is that of Claude in the location `global`.
pub fn is_global_claude(base_url: &str) -> bool {
    base_url.ends_with("/locations/global/publishers/anthropic/models")
}

/// The variables that lead Anthropic's clients to `global`, while Google's `aiplatform` SDK stays
/// in `region`. That SDK reads both variables, and prefers its own.
pub fn for_global_claude(region: &str) -> [(&'static str, &str); 2] {
    [(CLAUDE_REGION, "global"), ("GOOGLE_CLOUD_REGION", region)]
}

/// Leads Anthropic's clients to `global` if nobody has chosen a region, because the profile's default
/// does not serve current Claude models.
pub(crate) fn configure_claude_region(
    variables: &mut Variables,
    snapshot: &Snapshot,
    choices: &Choices,
) {
    let mut plain = snapshot.plain().iter();
    if let Some(of_provider) = plain.find(|plain| plain.key == CLAUDE_REGION)
        && choices
            .get(snapshot, &of_provider.provider, CLAUDE_REGION)
            .is_none()
        && (snapshot.routes().any(|r| is_global_claude(r.base_url()))
            || (snapshot.is_default_variable(CLAUDE_REGION) && of_provider.value == "us-central1"))
    {
        let [(for_claude, global), (for_google, region)] = for_global_claude(&of_provider.value);
        variables.set(for_claude, global);
        variables.offer(for_google, region);
    }
}
