//! Gives the minter the key with which the cluster signs assertions as an OpenID issuer, for
//! keyless providers.

use std::sync::Arc;

use evermint_core::id::Workspace;
use evermint_core::port::StateView;
use evermint_minter::{ClusterKey, ClusterKeyError, ClusterKeys};
use evermint_seal::{Context, Keyring};

/// Reads the current signing key from the replicated state, and decrypts it with the keyring.
pub(super) struct StoredKeys(pub(super) Arc<dyn StateView>, pub(super) Arc<Keyring>);

impl ClusterKeys for StoredKeys {
    fn current(&self, workspace: &Workspace) -> Result<ClusterKey, ClusterKeyError> {
        let state = self.0.state();
        let issuer = state
            .issuer_for(workspace)
            .map_err(|error| ClusterKeyError::NotAllowed(error.into()))?;
        let key = issuer
            .signer(self.0.now().max(state.meta.clock))
            .ok_or(ClusterKeyError::NoKey)?;
        let private = self.1.open(&Context::signing_key(key.id), &key.private);
        Ok(ClusterKey {
            issuer: issuer.url.clone(),
            id: key.id.to_string(),
            private: private.map_err(|error| ClusterKeyError::Undecryptable(error.into()))?,
        })
    }
}

impl std::fmt::Debug for StoredKeys {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.write_str("StoredKeys")
    }
}
