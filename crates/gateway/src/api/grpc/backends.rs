//! Converts between `evermint.v1.Backend` and what a backend may attach.

use evermint_core::backend::Backend;
use evermint_core::client::limit;
use evermint_core::provider::Provider;
use evermint_core::state::State;
use evermint_proto::v1;
use evermint_proto::v1::create_client_request::Login;

use crate::operations::clients::NewBackend;
use crate::validate::RequestValidator;

/// Decodes the backend of a new client, and refuses the settings that a backend cannot have.
pub(super) fn decode(
    fields: &mut RequestValidator,
    request: &v1::CreateClientRequest,
) -> Option<NewBackend> {
    let given = request.backend.as_ref()?;

    let reads_tokens = request.agent
        || !request.credentials.is_empty()
        || !request.labels.is_empty()
        || !request.connector.is_empty()
        || request.min_lifetime_ms > 0;
    if reads_tokens {
        fields.problem(
            "backend",
            "reads no token, so it cannot be combined with credentials, labels, connector, agent \
             or min_lifetime_ms",
        );
    }
    if *given == v1::Backend::default() {
        fields.problem("backend", "must name a connector, a provider or a label");
    }
    // Only the token endpoint accepts these.
    if matches!(
        request.login,
        Some(Login::PublicKey(_) | Login::Certificate(_))
    ) {
        fields.problem(
            "backend",
            "authenticates with a secret or an identity token",
        );
    }

    fields.labels(&given.labels);
    Some(NewBackend {
        connectors: fields.list("backend.connectors", &given.connectors, limit::CREDENTIALS),
        providers: fields.list("backend.providers", &given.providers, limit::CREDENTIALS),
        labels: given.labels.clone(),
    })
}

pub(super) fn encode(state: &State, backend: &Backend) -> v1::Backend {
    let names = |is_of_kind: fn(&Provider) -> bool| {
        backend
            .providers
            .iter()
            .filter_map(|id| state.providers.get(id))
            .filter(|provider| is_of_kind(provider))
            .map(|provider| provider.name.to_string())
            .collect()
    };

    v1::Backend {
        connectors: names(Provider::is_connector),
        providers: names(Provider::is_plain),
        labels: backend.labels.clone(),
    }
}
