//! The variables for the clients of Azure OpenAI and of Claude on Azure.

use evermint_client::{Credential, Snapshot};
use evermint_core::origin::Origin;
use evermint_core::profile::pasted_url::AZURE_API_VERSION;

use crate::address::AgentAddress;
use crate::route_api::Vendor;
use crate::routes::{DUMMY_KEY, serving};
use crate::variables::Variables;

/// The variable of a token from Microsoft Entra.
pub const TOKEN: &str = "AZURE_OPENAI_AD_TOKEN";
/// The variable of a resource's API key.
pub const KEY: &str = "AZURE_OPENAI_API_KEY";

/// The sandbox's token from Microsoft Entra for Azure OpenAI.
pub fn entra_credential(snapshot: &Snapshot) -> Option<Credential<'_>> {
    snapshot.credential(TOKEN)
}

/// The sandbox's tokens from Microsoft Entra, for any resource.
pub fn entra_tokens(snapshot: &Snapshot) -> impl Iterator<Item = Credential<'_>> {
    snapshot.credentials().filter(|credential| {
        let key = credential.key();
        let mut words = key.split('_');
        let has_name = key.ends_with("_TOKEN")
            && words.any(|word| ["AZURE", "ENTRA", "MICROSOFT"].contains(&word));
        has_name
            || credential
                .scopes()
                .iter()
                .any(|scope| scope.ends_with("/.default"))
    })
}

/// Whether Azure's default credentials get one of these tokens. A static one that is no JWT, such as a
/// personal token of Azure DevOps, is for no resource of Entra.
pub fn has_default_credentials(snapshot: &Snapshot) -> bool {
    entra_tokens(snapshot).any(|token| {
        let value = token.token().value();
        token.key() == TOKEN
            || !token.scopes().is_empty()
            || value.is_some_and(|value| value.expose().starts_with(b"eyJ"))
    })
}

/// Whether the sandbox has a credential for Azure OpenAI, or a route with its API.
pub(crate) fn is_attached(snapshot: &Snapshot) -> bool {
    let has_credential = snapshot.credential(TOKEN).or(snapshot.credential(KEY));
    has_credential.is_some() || has_route(snapshot)
}

pub(crate) fn configure(variables: &mut Variables, snapshot: &Snapshot, agent: &AgentAddress<'_>) {
    if has_route(snapshot) {
        use_route(variables, agent);
    }
    set_key_variables(variables);
    set_foundry_key(variables, snapshot);
}

/// Whether a route leads to Azure OpenAI, or to a gateway with its API.
fn has_route(snapshot: &Snapshot) -> bool {
    let mut routes = serving(snapshot, "openai_").into_iter();
    routes.any(|route| Vendor::Azure.is_behind(route))
}

/// Lets `AzureOpenAI()` start without arguments.
fn use_route(variables: &mut Variables, agent: &AgentAddress<'_>) {
    if !variables.has(TOKEN) && !variables.has(KEY) {
        variables.set(KEY, DUMMY_KEY);
        // With variables of both APIs, the module-level client of OpenAI's Python SDK refuses to
        // choose.
        variables.offer("OPENAI_API_TYPE", "openai");
    }

    // The user's own endpoint keeps working through the proxy. The route decides the version that
    // is sent.
    variables.offer("AZURE_OPENAI_ENDPOINT", agent.models());
    variables.offer("OPENAI_API_VERSION", AZURE_API_VERSION);
}

/// Many classes take only an API key. They get the placeholder of the Entra token in its place, and
/// the agent moves it to the header for tokens.
fn set_key_variables(variables: &mut Variables) {
    if let Some(token) = variables.own(TOKEN).map(str::to_owned) {
        variables.impose(KEY, token);
    }

    // The AI SDK reads this name. The user's own value may be for another service of Azure.
    if let Some(key) = variables.own(KEY).map(str::to_owned) {
        variables.offer("AZURE_API_KEY", key);
    }
}

/// Gives the placeholder of an Azure key to Anthropic's clients for Foundry, if the user has pointed
/// them at that key's resource. The agent sets no address, which would conflict with one in the
/// program.
fn set_foundry_key(variables: &mut Variables, snapshot: &Snapshot) {
    let host = match (
        variables.inherited("ANTHROPIC_FOUNDRY_BASE_URL"),
        variables.inherited("ANTHROPIC_FOUNDRY_RESOURCE"),
    ) {
        (Some(url), _) => Origin::service_host(url).unwrap_or_default(),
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
