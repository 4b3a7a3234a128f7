//! The errors of a login, and of the steps before it: discovery and client registration.

use evermint_core::mint::Failure;
use http::StatusCode;

use crate::http::web::WebError;

/// Why a login failed. Contains no secret.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum LoginError {
    /// A redirect that belongs to another login, or to none.
    #[error("the redirect does not belong to this login")]
    Foreign,
    /// The redirect names another issuer than the login began with, or none although it has to.
    #[error("the code of the login was not used (RFC 9207): {0}")]
    OtherIssuer(&'static str),
    /// The user or the issuer refused.
    #[error("the issuer refused the login: {0}")]
    Denied(String),
    /// The user did not log in in time.
    #[error("the code expired before anyone entered it")]
    Expired,
    /// A request failed.
    #[error("{0}")]
    Failed(String),
}

impl From<Failure> for LoginError {
    fn from(failure: Failure) -> Self {
        Self::Failed(failure.cause)
    }
}

/// A URL that cannot be used for a login.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[allow(missing_docs, reason = "the messages describe the variants")]
pub enum InvalidLoginUrl {
    #[error("{url:?}: {error}")]
    Malformed { url: String, error: url::ParseError },
    #[error("{url:?} is not the URL of a web page")]
    NotWebPage { url: String },
    /// The text completes a sentence that begins with the name of the URL.
    #[error("must be an https URL with a path, and without a user or a fragment")]
    NotClientId,
}

/// Why the issuer of a server, or the metadata of an issuer, was not found. In the texts, "it" is
/// the server.
#[derive(Debug, thiserror::Error)]
#[allow(missing_docs, reason = "the messages describe the variants")]
pub enum DiscoveryError {
    #[error(transparent)]
    Web(#[from] WebError),
    #[error("{:?} is not an https URL", plain(url))]
    InsecureUrl { url: String },
    #[error("the issuer {} has no metadata", plain(issuer))]
    NoMetadata { issuer: String },
    #[error("{url} is not the metadata of an issuer: {error}")]
    InvalidMetadata {
        url: String,
        error: serde_json::Error,
    },
    #[error(
        "the metadata of the issuer {} names a different issuer, {:?} (RFC 8414 section 3.3)",
        plain(expected),
        plain(found)
    )]
    IssuerMismatch { expected: String, found: String },
    #[error(
        "its metadata describes another server, {:?} (RFC 9728 section 3.3)",
        plain(found)
    )]
    ResourceMismatch { found: String },
    #[error("its response names no issuer, and it has no metadata below /.well-known")]
    NotProtected,
    /// Has one error for each issuer that was tried.
    #[error("{}", .0.iter().map(ToString::to_string).collect::<Vec<_>>().join("; "))]
    NoUsableIssuer(Vec<DiscoveryError>),
}

/// Why no client was registered.
#[derive(Debug, thiserror::Error)]
#[allow(missing_docs, reason = "the messages describe the variants")]
pub enum RegistrationError {
    #[error(transparent)]
    Web(#[from] WebError),
    /// `details` has the issuer's error code and description, each after a colon.
    #[error("{}", plain(&format!("{endpoint} answered {status}{details}")))]
    Refused {
        endpoint: String,
        status: StatusCode,
        details: String,
    },
    #[error("{endpoint} returned a client registration that cannot be parsed")]
    InvalidResponse { endpoint: String },

    // The remaining errors occur only when a deleted client is replaced.
    #[error(transparent)]
    Settings(#[from] crate::Error),
    #[error("the stored discovery URL is invalid")]
    InvalidDiscoveryUrl,
    #[error(transparent)]
    Discovery(#[from] DiscoveryError),
    #[error("the server now names another token endpoint")]
    TokenEndpointChanged,
    #[error("the issuer no longer offers dynamic registration")]
    NotOffered,
    #[error("login.public_url is not valid in a redirect URI")]
    InvalidRedirectUri,
}

/// Makes a server's text safe to print in a terminal: removes control characters, and shortens it.
pub(super) fn plain(text: &str) -> String {
    text.chars().filter(|c| !c.is_control()).take(300).collect()
}
