//! Field names of log events.

/// The credential, as `provider id:key`.
pub const CREDENTIAL: &str = "credential";
/// The id of a mint's ticket.
pub const TICKET: &str = "ticket";
/// The number of the ticket for its credential.
pub const ATTEMPT: &str = "attempt";
/// Why the token is requested, such as `due` or `rotate`.
pub const REASON: &str = "reason";
