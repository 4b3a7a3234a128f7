//! Pure functions of the state: what is due, who owns it, what a sandbox gets, and what always
//! holds.

pub mod amendment;
pub mod backoff;
pub mod bundle;
pub mod change;
pub mod client_secrets;
pub mod clock_changes;
pub mod derived;
pub mod destinations;
pub mod doubt;
pub mod environment;
pub mod failover;
pub mod forwarding;
pub mod invariant;
pub mod lineage;
pub mod losses;
pub mod material_expiry;
pub mod placement;
pub mod priority;
pub mod refresh;
pub mod refused_key;
pub mod refused_token;
pub mod removal;
pub mod renewal;
pub mod requester;
pub mod schedule;
pub mod shared_grant;
pub mod spent;
pub mod superseded;
pub mod tickets;
