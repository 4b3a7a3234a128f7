//! Errors of certificates and TLS configurations.

use std::path::PathBuf;

/// An error of a certificate or a TLS configuration.
#[derive(Debug, thiserror::Error)]
pub enum Error {
    /// The file cannot be read; check its path and permissions.
    #[error("cannot read {}: {cause}", path.display())]
    Read {
        /// The file.
        path: PathBuf,
        /// The error of the operating system.
        cause: std::io::Error,
    },
    /// The content of the file is wrong.
    #[error("{} {problem}", path.display())]
    File {
        /// The file.
        path: PathBuf,
        /// The end of a sentence that begins with the path.
        problem: String,
    },
    /// The certificate does not match its key, or is not supported.
    #[error("cannot use the certificate with its key: {0}")]
    Tls(rustls::Error),
    /// The CA certificates are missing or invalid.
    #[error("cannot use the CA certificates: {0}")]
    Authorities(String),
}
