//! Keeps the user's own credentials from overriding those of the sandbox.
//!
//! Many tools read a token from several variables. If the user has set one that a tool prefers, a
//! *rival*, the tool would use that instead of the sandbox's placeholder. So a command does not
//! inherit rivals. An *alias*, another name for the same credential, gets the placeholder instead.

use std::collections::BTreeSet;

use evermint_client::Snapshot;
use evermint_core::variable::is_forbidden;

use crate::protocols::serves;
use crate::variables::Variables;
use crate::{azure, default_credentials, google, models, vertex};

/// The variables from which Anthropic's tools take a token instead of the API key.
const ANTHROPIC: &[&str] = &["ANTHROPIC_AUTH_TOKEN", "CLAUDE_CODE_OAUTH_TOKEN"];

/// A variable of a credential, and the rivals that well-known tools read, in addition to those that
/// the cluster names.
const OF_TOOLS: [(&str, &[&str]); 6] = [
    ("ANTHROPIC_API_KEY", ANTHROPIC),
    (
        "AWS_ACCESS_KEY_ID",
        &[
            "AWS_SESSION_TOKEN",
            "AWS_SECURITY_TOKEN",
            "AWS_BEARER_TOKEN_BEDROCK",
            // The SDK for JavaScript prefers a profile to the keys in variables, and all SDKs prefer
            // these to the agent's endpoint.
            "AWS_PROFILE",
            "AWS_DEFAULT_PROFILE",
            "AWS_WEB_IDENTITY_TOKEN_FILE",
            "AWS_CONTAINER_CREDENTIALS_RELATIVE_URI",
        ],
    ),
    ("AZURE_DEVOPS_ACCESS_TOKEN", &["AZURE_DEVOPS_EXT_PAT"]),
    (
        "GITHUB_TOKEN",
        &["GH_TOKEN", "GITHUB_PERSONAL_ACCESS_TOKEN"],
    ),
    ("GITLAB_TOKEN", &["GITLAB_PRIVATE_TOKEN", "GL_TOKEN"]),
    ("OPENAI_API_KEY", &["CODEX_API_KEY"]),
];

/// The sources that `DefaultAzureCredential` tries before the instance metadata service.
const AZURE_SOURCES: [&str; 6] = [
    "AZURE_CLIENT_CERTIFICATE_PATH",
    "AZURE_CLIENT_SECRET",
    "AZURE_FEDERATED_TOKEN_FILE",
    "AZURE_PASSWORD",
    "IDENTITY_ENDPOINT",
    "MSI_ENDPOINT",
];

/// The variables that a command must not inherit, because its tools would prefer them to the
/// sandbox's credentials.
pub fn rival_variables(snapshot: &Snapshot) -> BTreeSet<String> {
    let mut rivals = BTreeSet::new();
    for credential in snapshot.credentials() {
        let own = credential.variables().iter().map(|variable| &variable.key);
        let names: Vec<_> = own
            .chain(credential.aliases())
            .map(String::as_str)
            .collect();
        let of_tools = OF_TOOLS.iter().filter(|(name, _)| names.contains(name));
        rivals.extend(of_tools.flat_map(|(_, rivals)| rivals.iter().copied()));
        rivals.extend(
            credential
                .aliases()
                .iter()
                .chain(credential.rival_variables())
                .map(String::as_str),
        );
    }
    for name in snapshot.rival_variables() {
        let of_tools = OF_TOOLS.iter().filter(|(key, _)| key == name);
        rivals.extend(of_tools.flat_map(|(_, rivals)| rivals.iter().copied()));
        rivals.insert(name);
    }
    if snapshot.routes().any(|route| serves(route, "anthropic_")) {
        rivals.extend(ANTHROPIC.iter().copied());
    }
    if vertex::credential(snapshot).is_some() {
        rivals.insert(default_credentials::GOOGLE_FILE);
    }
    if azure::has_default_credentials(snapshot) {
        rivals.extend(AZURE_SOURCES);
    }
    // The agent leaves these out where the dummy key leads to the route. The user's values would
    // lead elsewhere.
    if models::is_routed_at_openai(snapshot) {
        rivals.insert(models::OPENAI_API_BASE);
    }
    if google::is_routed_at_vertex(snapshot) {
        rivals.insert(google::VERTEX_BASE_URL);
    }
    rivals
        .into_iter()
        .filter(|name| !is_forbidden(name))
        .map(str::to_owned)
        .collect()
}

/// The user's variables with which a coding agent would call a cloud instead of the sandbox's route or
/// key. A program keeps one only if the user passes it on purpose.
pub fn rival_switches(snapshot: &Snapshot) -> BTreeSet<String> {
    let has_route = |api: &str| snapshot.routes().any(|route| serves(route, api));
    let has = |keys: &[&str]| keys.iter().any(|key| snapshot.credential(key).is_some());
    let has_aws = has(&["AWS_ACCESS_KEY_ID", "AWS_BEARER_TOKEN_BEDROCK"]);
    let has_azure = has(&[azure::KEY, azure::TOKEN]);

    let mut switches = BTreeSet::new();
    for (name, has_cloud) in [
        (
            "CLAUDE_CODE_USE_VERTEX",
            vertex::credential(snapshot).is_some(),
        ),
        ("CLAUDE_CODE_USE_BEDROCK", has_aws),
        ("CLAUDE_CODE_USE_MANTLE", has_aws),
        ("CLAUDE_CODE_USE_FOUNDRY", has_azure),
        ("ANTHROPIC_FOUNDRY_API_KEY", has_azure),
    ] {
        if has_route("anthropic_") || (has(&["ANTHROPIC_API_KEY"]) && !has_cloud) {
            switches.insert(name.to_owned());
        }
    }
    if has_route("google_") || has(&["GEMINI_API_KEY"]) {
        switches.insert("GOOGLE_GENAI_USE_GCA".to_owned());
    }
    switches
}

/// Gives the placeholder to each alias that the user may have set, so that a script which reads it
/// keeps working.
pub(crate) fn set_aliases(
    variables: &mut Variables,
    snapshot: &Snapshot,
    may_be_set: fn(&Variables, &str) -> bool,
) {
    for credential in snapshot.credentials() {
        let Some(placeholder) = variables.own(credential.key()).map(str::to_owned) else {
            continue;
        };
        for alias in credential.aliases() {
            if may_be_set(variables, alias) && !is_forbidden(alias) {
                variables.impose(alias, placeholder.as_str());
            }
        }
    }
}
