//! The middleware around every call, and health.

pub(crate) mod anonymous;
pub(crate) mod connections;
pub(crate) mod denied_calls;
mod freshness;
pub(crate) mod health;
pub(crate) mod http;
pub(crate) mod middleware;
pub(crate) mod routes;
