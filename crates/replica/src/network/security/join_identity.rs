//! The key and the certificate of a replica that does not have the cluster's state yet. They are on
//! the disk, so that a replica that crashes while it joins continues with them. The key is
//! encrypted with the key-encryption key.

use std::io;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use evermint_core::encoding::{decode, encode};
use evermint_core::id::InstallationId;
use evermint_core::secret::{DataKeyId, Sealed, Secret, WrappedKey};
use evermint_seal::{Context, Keyring};
use rcgen::KeyPair;
use rustls::pki_types::PrivatePkcs8KeyDer;
use serde::{Deserialize, Serialize};

use crate::error::Error;
use crate::storage::durable::{Damage, write_file};

/// Name of the file in the data directory.
const FILE: &str = "newcomer";

/// Id of the data key of the file, which is used for nothing else.
const DATA_KEY: DataKeyId = DataKeyId(0);

/// The private key of a joining replica, and its first certificate once the cluster has admitted
/// it.
pub(crate) struct JoinIdentity {
    path: PathBuf,
    keyring: Arc<Keyring>,
    installation: InstallationId,
    pub(super) key: KeyPair,
    pub(super) admitted: Option<JoinCertificate>,
}

/// The certificates from the cluster's response to a join.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct JoinCertificate {
    /// The replica's certificate in DER.
    pub(super) certificate: Vec<u8>,
    /// The CA certificate in DER.
    #[serde(rename = "authority")]
    pub(super) ca: Vec<u8>,
    /// The certificate's expiry in Unix seconds.
    pub(super) ends: u64,
}

#[derive(Serialize, Deserialize)]
struct StoredJoinKey {
    wrapped: WrappedKey,
    key: Sealed,
    admitted: Option<JoinCertificate>,
}

impl JoinIdentity {
    /// Reads the file, or creates a key. The caller has to call [`write`](Self::write) before it
    /// uses the key.
    pub(crate) fn open(
        data_dir: &Path,
        keyring: &Arc<Keyring>,
        installation: InstallationId,
    ) -> Result<Self, Error> {
        let path = data_dir.join(FILE);
        let (key, admitted) = match std::fs::read(&path) {
            Ok(bytes) => {
                let damaged = || Damage::new(FILE, "cannot be read");
                let stored: StoredJoinKey = decode(&bytes).map_err(|_| damaged())?;
                let ring = keyring.without_data_keys();
                ring.load([(DATA_KEY, &stored.wrapped)])?;
                let key = ring.open(&Context::JoinIdentity { installation }, &stored.key)?;
                let key = KeyPair::try_from(&PrivatePkcs8KeyDer::from(key.expose()));
                (key.map_err(|_| damaged())?, stored.admitted)
            }
            Err(e) if e.kind() == io::ErrorKind::NotFound => {
                let key = KeyPair::generate();
                (
                    key.map_err(|e| Error::Config(format!("cannot generate a key: {e}")))?,
                    None,
                )
            }
            Err(e) => return Err(Error::io(format!("read {}", path.display()))(e)),
        };
        Ok(Self {
            path,
            keyring: Arc::clone(keyring),
            installation,
            key,
            admitted,
        })
    }

    /// Writes the file durably.
    pub(crate) fn write(&self) -> Result<(), Error> {
        let installation = self.installation;
        let ring = self.keyring.without_data_keys();
        let wrapped = ring.first_data_key()?;
        ring.load([(DATA_KEY, &wrapped)])?;
        let key = Secret::new(self.key.serialize_der());
        let stored = StoredJoinKey {
            key: ring.seal(&Context::JoinIdentity { installation }, &key)?,
            wrapped,
            admitted: self.admitted.clone(),
        };
        let bytes = encode(&stored);
        Ok(write_file(&self.path, &bytes)?)
    }

    /// Removes the file. It is not needed once the replica's state has the cluster CA.
    pub(crate) fn forget(&self) {
        match std::fs::remove_file(&self.path) {
            Err(error) if error.kind() != io::ErrorKind::NotFound => {
                tracing::warn!(%error, "cannot remove {}", self.path.display());
            }
            _ => {}
        }
    }
}
