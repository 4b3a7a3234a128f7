//! Requests to token issuers.
//!
//! Each strategy has a file in [`strategy`] that builds its request. The other modules are shared:
//! `transport` contains the HTTP client and enforces limits and the deadline; `endpoint`, `address` and
//! `resolver` decide which endpoints are allowed; `issuer_limiter` limits the requests to each issuer;
//! `response` parses responses; `classify` classifies errors; `redact` removes secrets from error texts.
//!
//! This crate knows the [`MintDeadline`](evermint_core::mint::MintDeadline) of a mint, but nothing of
//! tickets, schedules or the cluster. Start reading at [`HttpMinter`], then [`CredentialRefresher`].

mod config;
mod context;
mod failure;
#[cfg(test)]
mod fuzz;
mod host;
mod http;
mod identity;
mod limits;
mod login;
mod material;
mod minter;
mod narrow;
mod oauth;
pub mod strategy;

pub use config::Config;
pub use context::{Attempt, MintContext, Setup};
pub use evermint_core::network::IpNetwork;
pub use host::allowed_workspaces::{AllowedWorkspace, TokenDirectory};
pub use host::cloud_tool::CloudTool;
pub use host::command::CommandLine;
pub use host::token_file::TokenFiles;
pub use http::endpoint::{EndpointPattern, EndpointRefused};
pub use http::endpoint_override::{EndpointOverride, NotAnEndpointOverride};
pub use http::form::EncodedForm;
pub use http::kubernetes::KubernetesApi;
pub use http::transport::{ANSWER_MAX, IssuerRequest, IssuerResponse, NoAnswer, Transport};
pub use http::web::WebClient;
pub use identity::cluster::{ClusterKey, ClusterKeys};
pub use identity::host::{HostRequest, HostVariables};
pub use login::browser::BrowserLogin;
pub use login::device::{DeviceLogin, LoginGrant};
pub use login::discovery::Discovered;
pub use login::error::LoginError;
pub use login::metadata::{IssuerMetadata, OFFLINE_ACCESS};
pub use login::redirect_uri::RedirectUri;
pub use login::registration::{RegisteredClient, check_client_metadata_url};
pub use login::request::LoginRequest;
pub use material::{
    FieldError, MATERIAL_MAX, Material, MaterialField, MaterialFormat, Need, StrategySchema,
};
pub use minter::HttpMinter;
pub use narrow::check_narrowing;
pub use oauth::revocation::RevocationOutcome;
pub use oauth::skew::{Skew, Skews};
pub use strategy::exec::{TokenOwner, TriedCommand, try_command};
pub use strategy::{CredentialRefresher, Outputs, refresher};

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
