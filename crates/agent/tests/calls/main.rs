//! Handling of calls: the token that is sent, the route, streaming, and errors.
#![allow(clippy::unwrap_used, reason = "a test that fails to unwrap has failed")]

mod answers;
mod aws;
mod bound;
mod confinement;
mod credentials;
mod default_credentials;
mod logins;
mod long_lived;
mod mcp;
mod metadata;
mod proxy;
mod records;
mod refusals;
mod relayed;
mod rotation;
mod rules;
mod streams;
mod tls;
mod transparent;
mod transport;
mod wire;
