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
use crate::storage::identity::DiskIdentity;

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
        identity: &DiskIdentity,
    ) -> Result<Self, Error> {
        let (path, installation) = (data_dir.join(FILE), identity.installation);
        let (key, admitted) = match std::fs::read(&path) {
            Ok(bytes) => {
                let damaged = || Damage::new(FILE, "cannot be read");
                let stored: StoredJoinKey = decode(&bytes).map_err(|_| damaged())?;
                let has_joined = identity.member.is_some() || stored.admitted.is_some();
                let ring = keyring.without_data_keys();
                match ring.load([(DATA_KEY, &stored.wrapped)]) {
                    // The first start had a wrong KEK. Without a certificate, the replica has
                    // neither received data nor voted, so it loses nothing with this key.
                    Err(evermint_seal::Error::WrongKek { .. }) if !has_joined => (new_key()?, None),
                    loaded => {
                        loaded?;
                        let key =
                            ring.open(&Context::JoinIdentity { installation }, &stored.key)?;
                        let key = KeyPair::try_from(&PrivatePkcs8KeyDer::from(key.expose()));
                        (key.map_err(|_| damaged())?, stored.admitted)
                    }
                }
            }
            Err(e) if e.kind() == io::ErrorKind::NotFound => (new_key()?, None),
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

fn new_key() -> Result<KeyPair, Error> {
    KeyPair::generate().map_err(|e| Error::Config(format!("cannot generate a key: {e}")))
}

#[cfg(test)]
mod tests {
    use evermint_seal::Kek;

    use super::*;

    #[test]
    fn another_kek_replaces_the_key_only_if_the_replica_has_never_joined() {
        let keyring = || Arc::new(Keyring::new(Kek::generate().unwrap()));
        let certificate = JoinCertificate {
            certificate: Vec::new(),
            ca: Vec::new(),
            ends: 0,
        };

        for (is_member, admitted, opens) in [
            (false, None, true),
            (false, Some(certificate), false),
            (true, None, false),
        ] {
            let dir = tempfile::tempdir().unwrap();
            let mut identity = DiskIdentity::new();
            let mut first = JoinIdentity::open(dir.path(), &keyring(), &identity).unwrap();
            first.admitted = admitted;
            first.write().unwrap();
            if is_member {
                identity.member = Some(identity.first_replica());
            }

            let second = JoinIdentity::open(dir.path(), &keyring(), &identity);
            assert_eq!(second.is_ok(), opens, "{is_member}, {:?}", first.admitted);
        }
    }
}
