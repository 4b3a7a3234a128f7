//! Field names of log events.

/// Address and URL of an endpoint.
pub(crate) const ENDPOINT: &str = "endpoint";
pub(crate) const GENERATION: &str = "generation";
pub(crate) const REVISION: &str = "revision";
/// An error text without secrets.
pub(crate) const CAUSE: &str = "cause";
pub(crate) const HOST: &str = "host";
pub(crate) const BACKOFF_MS: &str = "backoff_ms";
