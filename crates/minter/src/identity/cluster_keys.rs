//! How the minter gets the key with which the [cluster](super::cluster) signs its assertions.

use evermint_core::id::Workspace;
use evermint_core::secret::Secret;

/// The key with which the cluster signs now.
#[derive(Debug)]
pub struct ClusterKey {
    /// The claim `iss`.
    pub issuer: String,
    /// The `kid`.
    pub id: String,
    /// An RSA key in PKCS #8.
    pub private: Secret,
}

/// Why the cluster cannot sign for a workspace. The text is shown as the remedy of the failed mint.
#[derive(Debug, thiserror::Error)]
pub enum ClusterKeyError {
    /// The cluster has no identity, or the workspace may not use it.
    #[error("{0}")]
    NotAllowed(Box<dyn std::error::Error + Send + Sync>),
    /// The cluster has no current signing key.
    #[error("the issuer has no key")]
    NoKey,
    /// This replica cannot decrypt the key.
    #[error("check this replica's KEK: {0}")]
    Undecryptable(Box<dyn std::error::Error + Send + Sync>),
}

/// Reads the cluster's key from the replicated state.
pub trait ClusterKeys: Send + Sync + std::fmt::Debug {
    /// The key for the assertions of a workspace.
    ///
    /// # Errors
    /// If the workspace may not use the cluster's identity or the key cannot be opened.
    fn current(&self, workspace: &Workspace) -> Result<ClusterKey, ClusterKeyError>;
}
