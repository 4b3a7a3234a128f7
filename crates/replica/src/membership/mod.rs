//! How replicas join, vote, upgrade and leave.

pub(crate) mod callers;
pub(crate) mod certificates;
pub(crate) mod drain;
pub(crate) mod fork;
pub(crate) mod join;
mod join_failure;
pub(crate) mod join_limiter;
pub(crate) mod members;
pub(crate) mod own_address;
pub(crate) mod progress;
pub(crate) mod readiness;
pub(crate) mod refused;
pub(crate) mod refused_audit;
pub(crate) mod rejoin;
pub(crate) mod succession;
pub(crate) mod survey;
pub(crate) mod upgrade;
