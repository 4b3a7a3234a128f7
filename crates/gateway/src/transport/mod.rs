//! The middleware around every call, and health.

pub(crate) mod anonymous;
mod browser;
pub(crate) mod connections;
pub(crate) mod denied_calls;
mod forwarded;
mod freshness;
pub(crate) mod health;
pub(crate) mod http;
pub(crate) mod message;
pub(crate) mod middleware;
mod overload;
pub(crate) mod routes;
mod streams;
