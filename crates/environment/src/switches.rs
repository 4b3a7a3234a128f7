//! Warns about the user's variables with which a tool ignores the sandbox's routes, and calls a
//! cloud with the user's own login. They stay set, because that may be intended. Also warns about
//! a region of the user that a provider replaces.

use evermint_client::Snapshot;
use evermint_core::suggest;
use evermint_core::suggestion::Target;

use crate::protocols::serves;
use crate::variables::Variables;

/// What Google's SDKs get as their default credentials.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) enum GoogleDefaults {
    LiveToken,
    Placeholder,
    /// Whatever the user has.
    Own,
}

pub(crate) fn warn(variables: &Variables, snapshot: &Snapshot, google: GoogleDefaults) {
    let is_on = |name: &str| variables.is_on(name);
    let has_route = |api: &str| snapshot.routes().any(|route| serves(route, api));
    let has_claude_route = has_route("anthropic_");

    if is_on("CLAUDE_CODE_USE_VERTEX") && !is_on("CLAUDE_CODE_SKIP_VERTEX_AUTH") {
        let has_vertex = variables.own("VERTEX_AI_PROJECT_ID").is_some();
        match google {
            GoogleDefaults::Placeholder if has_claude_route => tracing::warn!(
                "CLAUDE_CODE_USE_VERTEX is set, so Claude Code ignores the route and calls Vertex AI \
                 itself; to use the route, run `unset CLAUDE_CODE_USE_VERTEX` first"
            ),
            GoogleDefaults::Own if has_claude_route => {
                bypassed("CLAUDE_CODE_USE_VERTEX", "Claude Code", "Google");
            }
            GoogleDefaults::Own if has_vertex => tracing::warn!(
                "CLAUDE_CODE_USE_VERTEX is set, so Claude Code uses your own Google credentials \
                 instead of the provider's; unset it and set a route to Claude, or add --metadata \
                 google"
            ),
            GoogleDefaults::LiveToken | GoogleDefaults::Placeholder | GoogleDefaults::Own => {}
        }
    }

    // With the sandbox's credentials for these clouds, the tools work without a route.
    let has_aws = snapshot.credentials().any(|credential| {
        ["AWS_ACCESS_KEY_ID", "AWS_BEARER_TOKEN_BEDROCK"].contains(&credential.key())
    });
    let has_foundry = variables.own("ANTHROPIC_FOUNDRY_API_KEY").is_some();
    for (name, cloud, is_served) in [
        ("CLAUDE_CODE_USE_BEDROCK", "AWS", has_aws),
        ("CLAUDE_CODE_USE_MANTLE", "AWS", has_aws),
        ("CLAUDE_CODE_USE_FOUNDRY", "Azure", has_foundry),
    ] {
        if has_claude_route && is_on(name) && !is_served {
            bypassed(name, "Claude Code", cloud);
        }
    }
    if has_claude_route && is_on("ANTHROPIC_FOUNDRY_API_KEY") && !has_foundry {
        tracing::warn!(
            "ANTHROPIC_FOUNDRY_API_KEY is set, so AnthropicFoundry() ignores the route and uses \
             your own key; unset it, and use Anthropic()"
        );
    }

    if has_route("google_") && is_on("GOOGLE_GENAI_USE_GCA") {
        bypassed("GOOGLE_GENAI_USE_GCA", "Gemini CLI", "Google");
    }
}

/// Warns if a provider replaces the user's AWS region. The provider's has to win, because its
/// endpoints can be limited to that region.
pub(crate) fn warn_of_aws_region(variables: &Variables, snapshot: &Snapshot, target: &Target) {
    let chosen = variables.inherited("AWS_REGION");
    let chosen = chosen.or(variables.inherited("AWS_DEFAULT_REGION"));
    let of_provider = snapshot.plain().iter().find(|v| v.key == "AWS_REGION");

    if let Some((chosen, of_provider)) = chosen.zip(of_provider)
        && chosen != of_provider.value
    {
        let provider = &of_provider.provider;
        let remedy = suggest!(
            "provider update {} --config AWS_REGION={}",
            provider,
            chosen
        );
        tracing::warn!(
            "the program gets the AWS region {} of provider {provider}, and not your {chosen}; to \
             change that, run {}",
            of_provider.value,
            target.aim(remedy)
        );
    }
}

fn bypassed(name: &str, tool: &str, cloud: &str) {
    tracing::warn!(
        "{name} is set, so {tool} ignores the route and uses your own {cloud} credentials; to use \
         the route, run `unset {name}` first"
    );
}
