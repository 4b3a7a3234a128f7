//! Requests to token issuers.
//!
//! Each strategy has a file in [`strategy`] that builds its request. The other modules are shared:
//! `transport` contains the HTTP client and enforces limits and the deadline; `endpoint`, `address` and
//! `resolver` decide which endpoints are allowed; `issuer_limiter` limits the requests to each issuer;
//! `response` parses responses; `classify` classifies errors; `redact` removes secrets from error texts.
//!
//! This crate knows the [`MintDeadline`](evermint_core::mint::MintDeadline) of a mint, but nothing of
//! tickets, schedules or the cluster. Start reading at [`HttpMinter`], then [`CredentialRefresher`].

mod address;
mod allowed_workspaces;
mod assertion;
mod breaker;
mod classify;
mod command;
mod config;
mod context;
mod deadline;
mod discovery;
mod endpoint;
mod endpoint_override;
mod exchange;
mod form;
#[cfg(test)]
mod fuzz;
mod issuer_limiter;
mod lifetime;
mod login;
mod material;
mod minter;
mod queue;
mod redact;
mod remedy;
mod resolver;
mod response;
mod revocation;
mod skew;
pub mod strategy;
mod token_file;
mod transport;
mod web;

pub use allowed_workspaces::{AllowedWorkspace, TokenDirectory};
pub use command::CommandLine;
pub use config::Config;
pub use context::{Attempt, MintContext, Setup};
pub use discovery::{IssuerMetadata, OFFLINE_ACCESS, RegisteredClient};
pub use endpoint::{EndpointPattern, EndpointRefused};
pub use endpoint_override::{EndpointOverride, NotAnEndpointOverride};
pub use evermint_core::network::IpNetwork;
pub use form::EncodedForm;
pub use login::{BrowserLogin, DeviceLogin, LoginError};
pub use material::{
    FieldError, MATERIAL_MAX, Material, MaterialField, MaterialFormat, Need, StrategySchema,
};
pub use minter::HttpMinter;
pub use revocation::RevocationOutcome;
pub use skew::{Skew, Skews};
pub use strategy::{CredentialRefresher, Outputs, refresher};
pub use token_file::TokenFiles;
pub use transport::{ANSWER_MAX, IssuerRequest, IssuerResponse, NoAnswer, Transport};
pub use web::WebClient;

/// The configuration is wrong.
#[derive(Debug, thiserror::Error)]
pub enum Error {
    /// A CA certificate cannot be parsed.
    #[error("issuers.ca_files: cannot use a file: {0}")]
    Certificate(String),
    /// A limit of zero would prevent every mint.
    #[error("issuers.{0} must not be 0")]
    Zero(&'static str),
    /// The HTTP client cannot be created.
    #[error(
        "cannot set up TLS for issuers: {0}; install the system's root certificates (package ca-certificates), or set issuers.ca_files"
    )]
    Client(String),
}
