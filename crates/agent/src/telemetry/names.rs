//! Field names of log events.

pub(crate) const ROUTE: &str = "route";
pub(crate) const PROVIDER: &str = "provider";
pub(crate) const GENERATION: &str = "generation";
/// An HTTP status.
pub(crate) const STATUS: &str = "status";
/// A stable reason code.
pub(crate) const REASON: &str = "reason";
/// An error text without secrets.
pub(crate) const CAUSE: &str = "cause";
pub(crate) const ELAPSED_MS: &str = "elapsed_ms";
pub(crate) const ENDPOINT: &str = "endpoint";
pub(crate) const HOST: &str = "host";
pub(crate) const SIGNAL: &str = "signal";
pub(crate) const LISTEN: &str = "listen";
pub(crate) const SANDBOX: &str = "sandbox";
