//! Finds the providers that could have given a token to a call that had none.

use std::time::Duration;

use evermint_agent::Agent;
use evermint_core::profile::binding::Binding;
use evermint_core::wildcard::endpoint_host;
use evermint_proto::v1;
use tokio::time::timeout;

use crate::common::PAGE;
use crate::common::context::ClientContext;
use crate::common::gateways::ClientArgs;
use crate::provider::direct_destinations;

/// How long the search may delay the end of a run.
const READ_TIMEOUT: Duration = Duration::from_secs(1);

/// The providers in the first page of the workspace that are for the `called` host, but not
/// attached. Those that work come first. `None` if there is none, or the cluster does not say.
pub(super) async fn providers_for(
    called: &str,
    agent: &Agent,
    operator: &ClientArgs,
) -> Option<Vec<String>> {
    let Binding { host, port, .. } = Binding::below(&format!("https://{called}"))?;
    if agent.has_credential_for(&host, port) {
        return None;
    }

    let client = ClientContext::new(operator).ok()?;
    let read = client.gateways.read(v1::ListProvidersRequest {
        workspace: client.workspace.clone(),
        page_size: PAGE,
        ..Default::default()
    });
    let mut providers = timeout(READ_TIMEOUT, read).await.ok()?.ok()?.providers;

    let attached = agent.providers();
    providers.retain(|provider| {
        let mut destinations = provider.credentials.iter().flat_map(direct_destinations);
        !attached.contains(&provider.name)
            && destinations.any(|to| to.port == port && endpoint_host(&to.host, &host))
    });
    providers.sort_by_key(|provider| provider.credentials.iter().all(|c| !c.live));

    let names = Vec::from_iter(providers.into_iter().map(|provider| provider.name));
    (!names.is_empty()).then_some(names)
}
