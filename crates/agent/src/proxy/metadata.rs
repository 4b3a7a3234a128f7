//! Stands in for the metadata service of Google Cloud and Azure, for SDKs that ask it through the
//! proxy.
//!
//! No variable leads them to the agent if the program runs elsewhere, or on a machine that has such
//! a service. The proxy would otherwise refuse these requests, so no program loses an identity.

use http::{Request, Response};

use crate::metadata::placeholders;
use crate::proxy::destination::{METADATA_ADDRESS, METADATA_HOSTS, NoConnection};
use crate::proxy::errors::{connection_error, refuse};
use crate::proxy::target::ProxyTarget;
use crate::state::AgentState;
use crate::upstream::body::Body;

/// Whether the agent responds in place of this endpoint.
pub(super) fn is_imitated(state: &AgentState, endpoint: &ProxyTarget) -> bool {
    endpoint.port == 80
        && METADATA_HOSTS.contains(&endpoint.host.trim_end_matches('.'))
        && !state.destinations.allows_metadata()
        && placeholders::has_any(state)
}

/// Responds with a placeholder. Any other request, such as one for AWS's service at the same address,
/// is refused.
pub(super) fn serve<B>(
    state: &AgentState,
    endpoint: &ProxyTarget,
    request: &Request<B>,
) -> Response<Body> {
    placeholders::serve(state, request).unwrap_or_else(|| {
        let forbidden = NoConnection::Local(METADATA_ADDRESS);
        let refusal = refuse(&connection_error(state, endpoint, &forbidden));
        super::begin_record(state, request.method(), endpoint).end_with(refusal)
    })
}
