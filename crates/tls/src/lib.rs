//! TLS 1.3 for gRPC servers and clients, with certificates that can change while a process runs.
//!
//! tonic's own TLS reads its certificates once. Here, [`incoming`] and [`Connector`] use the newest
//! configuration for each new connection. Existing connections are not affected.
//! [`ConnectionLimiter`] limits the number and duration of connections, and [`NewestCalls`] the
//! number of unfinished calls without a login.

mod accept;
mod balancer;
mod config;
mod connect;
mod error;
mod failure;
mod files;
mod limiter;
mod newest;

pub use accept::{incoming, incoming_reporting};
pub use balancer::IsBalancer;
pub use config::{ClientAuth, ClientFiles, client_config, following, server_config};
pub use connect::Connector;
pub use error::Error;
pub use evermint_net::tls::provider;
pub use failure::ConnectFailure;
pub use files::{Files, ParsedFiles, RELOAD_EVERY, follow, follow_checked};
pub use limiter::{ConnectionLimiter, ConnectionLimits, LimitedStream, OnDrop, network};
pub use newest::NewestCalls;

/// The configuration for new connections of a server.
pub type ServerConfigs = tokio::sync::watch::Receiver<std::sync::Arc<rustls::ServerConfig>>;

/// The configuration for new connections of a client.
pub type ClientConfigs = tokio::sync::watch::Receiver<std::sync::Arc<rustls::ClientConfig>>;
