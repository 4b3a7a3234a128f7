//! What the variables of all model SDKs take from the sandbox's routes.

use evermint_client::{Route, Snapshot};

use crate::protocols::serves;

/// SDKs do not start without an API key, so they get this one. The agent removes it from every call.
pub const DUMMY_KEY: &str = "evermint-agent";

/// The route that is preferred.
const DEFAULT_ROUTE: &str = "inference.local";

/// The routes with a protocol of an API, the default route first.
pub(crate) fn serving<'a>(snapshot: &'a Snapshot, api: &str) -> Vec<Route<'a>> {
    let serves_api = |route: &Route<'_>| serves(*route, api);
    let mut routes: Vec<_> = snapshot.routes().filter(serves_api).collect();
    routes.sort_by_key(|route| route.name() != DEFAULT_ROUTE);
    routes
}

/// A model without its publisher.
pub(crate) fn bare(route: Route<'_>) -> &str {
    route.model().rsplit('/').next().unwrap_or_default()
}
