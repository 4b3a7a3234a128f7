//! Requests to token issuers: mints, revocations and the logins of users.
//!
//! `docs/concepts/README.md` defines the product's terms.
//!
//! Start reading at [`HttpMinter`], which implements the ports of the core crate, and then at
//! [`CredentialRefresher`], which every strategy implements.
//!
//! | module | contents |
//! | --- | --- |
//! | [`strategy`] | one file per way of minting: its material, its request and its response |
//! | `material` | the schemas of material, and validation against them |
//! | `oauth` | what the OAuth strategies share: client authentication, assertions, token responses, revocation |
//! | `http` | the HTTP client, with SSRF protection and the deadline of a mint |
//! | `limits` | concurrency, rate limit and circuit breaker per issuer |
//! | `failure` | decides whether a failed mint can be retried, and removes secrets from its text |
//! | `narrow` | requests for a token with less access than the provider has |
//! | `identity` | authentication without a stored key: as the replica's host, or as the cluster |
//! | `host` | commands and token files on the replica's machine |
//! | `login` | the authorization code flow, the device flow, discovery and client registration |
//!
//! This crate knows the [`MintDeadline`](evermint_core::mint::MintDeadline) of a mint, but nothing
//! of tickets, schedules or the cluster.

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
mod material_error;
mod minter;
mod narrow;
mod oauth;
pub mod strategy;

pub use config::Config;
pub use context::{Attempt, MintContext, Setup};
pub use evermint_core::network::IpNetwork;
pub use host::allowed_workspaces::{AllowedWorkspace, NotAWorkspace, TokenDirectory};
pub use host::cloud_tool::CloudTool;
pub use host::command::{CommandLine, InvalidCommand};
pub use host::token_file::{PathRefused, TokenFiles};
pub use http::endpoint::{EndpointProblem, EndpointRefused};
pub use http::endpoint_override::{EndpointOverride, NotAnEndpointOverride};
pub use http::endpoint_pattern::EndpointPattern;
pub use http::form::EncodedForm;
pub use http::kubernetes::{KubernetesApi, KubernetesError};
pub use http::transport::{ANSWER_MAX, IssuerRequest, IssuerResponse, NoAnswer, Transport};
pub use http::web::{WebClient, WebError};
pub use identity::cluster_keys::{ClusterKey, ClusterKeyError, ClusterKeys};
pub use identity::host::request::HostRequest;
pub use identity::host::variables::HostVariables;
// The replica simulation puts these in front of its own issuer.
pub use limits::issuer_limiter::{IssuerLimiter, IssuerLimiters, IssuerPermit};
pub use limits::request::Outcome as IssuerOutcome;
pub use login::browser::BrowserLogin;
pub use login::device::{DeviceLogin, LoginGrant};
pub use login::discovery::Discovered;
pub use login::error::{DiscoveryError, InvalidLoginUrl, LoginError, RegistrationError};
pub use login::metadata::{IssuerMetadata, OFFLINE_ACCESS};
pub use login::redirect_uri::RedirectUri;
pub use login::registration::{RegisteredClient, check_client_metadata_url};
pub use login::request::LoginRequest;
pub use material::{
    FieldError, MATERIAL_MAX, Material, MaterialError, MaterialField, MaterialFormat, Need,
    StrategySchema,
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
        "cannot set up TLS for issuers: {0}; install the system's root certificates (package ca-certificates), or set issuers.ca_files (--issuers-ca-files)"
    )]
    Client(String),
}
