//! Identifies callers, and decides what they may do.

pub(crate) mod admin_token;
pub(crate) mod agent;
pub(crate) mod authenticate;
pub(crate) mod caller;
pub(crate) mod certificate;
pub(crate) mod client;
pub(crate) mod client_session;
#[cfg(test)]
mod fuzz;
pub(crate) mod identity;
pub(crate) mod login_throttle;
mod methods;
pub(crate) mod person;
pub(crate) mod policy;
pub(crate) mod roles;
pub(crate) mod sandbox_token;
mod token_error;
