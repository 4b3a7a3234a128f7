//! A strict OAuth 2.0 token issuer on loopback, for `evermint dev` and for tests. It stands in for
//! a real authorization server, and checks from the outside how Evermint mints.
//!
//! `docs/concepts/README.md` defines the product's terms.
//!
//! It has *tokens* (refresh tokens that rotate, with reuse detection as in [RFC 9700 §4.14.2]), a
//! *history* with the start and end of every token request, and *faults* (hold, lose or truncate a
//! response). It uses no code of Evermint. Its history proves that two mints of one credential
//! never overlapped, and that no refresh token was presented twice.
//!
//! Tokens are stored only as SHA-256 digests; history and logs have the first 12 hex digits.
//!
//! Start reading at [`Issuer::start`]. [`Handle`] controls the issuer in the same process, `admin`
//! does so over HTTP, `token` handles a request, and `ledger` has the rules.
//!
//! ```no_run
//! # async fn example() -> Result<(), evermint_issuer::Error> {
//! use evermint_issuer::{Client, Config, Fault, Issuer, Mode, Release};
//!
//! let issuer = Issuer::start(Config::default()).await?;
//! let grant = issuer.handle().seed(Client::new("rt-000").secret("s3cret"));
//! issuer.handle().fault(Fault::once("rt-000", Mode::HoldAfter));
//! // … a client posts grant.refresh_token to issuer.token_url() …
//! issuer.handle().held("rt-000").await;
//! issuer.handle().release("rt-000", Release::Answer);
//! assert!(issuer.handle().history().overlaps().is_empty());
//! issuer.shutdown().await;
//! # Ok(()) }
//! ```
//!
//! [RFC 9700 §4.14.2]: https://www.rfc-editor.org/rfc/rfc9700#section-4.14.2

mod client;
mod config;
mod desk;
mod endpoints;
mod fault;
mod handle;
mod history;
mod ledger;
mod secret;
mod server;

pub use client::service_account::ServiceAccount;
pub use client::{Authentication, Client, ExpiresIn, Policy, Rotation};
pub use config::Config;
pub use desk::Held;
pub use fault::{Fault, Mode, Release};
pub use handle::{Handle, Seeded};
pub use history::{End, History, Overlap, Record};
pub use ledger::Family;
pub use secret::Secret;
pub use server::{Issuer, Running};

/// Errors outside of the token protocol.
#[derive(Debug, thiserror::Error)]
pub enum Error {
    /// The address is not a loopback address, which this issuer requires.
    #[error("{0} is not a loopback address")]
    NotLoopback(std::net::SocketAddr),
    /// The listener cannot be opened.
    #[error("cannot listen on {address}")]
    Listen {
        /// The requested address.
        address: std::net::SocketAddr,
        /// The error of the system.
        source: std::io::Error,
    },
    /// The text is not an RSA public key in PEM.
    #[error("not an RSA public key in PEM")]
    PublicKey(#[from] jsonwebtoken::errors::Error),
    /// The key pair of a service account cannot be generated.
    #[error("cannot generate an RSA key pair")]
    KeyGeneration,
}
