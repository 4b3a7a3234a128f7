//! Stores successful responses of issuers that cannot be parsed.
//!
//! Such a response may contain the only copy of a new refresh token. It is encrypted and written to
//! disk before the mint is reported as failed, so that an operator can read it. It is kept until
//! the credential has a newer token or configuration.

use std::collections::BTreeMap;
use std::path::{Path, PathBuf};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::{fs, io};

use evermint_core::id::{AuthorizationEpoch, CredentialId, Generation, Position, TicketId};
use evermint_core::secret::Sealed;
use evermint_core::state::State;
use serde::{Deserialize, Serialize};
use xxhash_rust::xxh3::xxh3_128;

use crate::journal::{FORMAT_SINGLE, blocking, decode, store, sync_dir};

/// The extension of the files. Each credential has at most one.
const SUFFIX: &str = "response";

/// A response that could not be read.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct StoredResponse {
    /// The credential of the mint.
    pub credential: CredentialId,
    /// Identifies the mint.
    pub ticket: TicketId,
    /// Identifies the refresh configuration with which the mint was made.
    pub epoch: AuthorizationEpoch,
    /// The version number of the credential's token before the mint.
    pub generation: Generation,
    /// A log position at which `epoch` and `generation` were current. An older state, as during a
    /// replay of the log, says nothing about them.
    pub position: Position,
    /// The body, sealed for the [journal](evermint_seal::Context::journal).
    pub body: Sealed,
}

impl StoredResponse {
    /// Whether the credential still has the token and the configuration that it had during the
    /// mint. A state from before the mint cannot tell, so the response is kept then too.
    fn is_needed(&self, state: &State) -> bool {
        let credential = state.credentials.get(&self.credential);
        state.meta.position < self.position
            || credential.is_some_and(|credential| {
                // The mint may have tested a new grant, which has an epoch of its own.
                credential.generation == self.generation
                    && credential.refresh_of(self.epoch).is_some()
            })
    }
}

/// The stored responses of one replica.
#[derive(Debug)]
pub struct Responses {
    dir: PathBuf,
    stored: Mutex<BTreeMap<CredentialId, StoredResponse>>,
}

impl Responses {
    /// Reads the directory, which may be missing. Files that cannot be decoded are left in place,
    /// because another version of Evermint may have written them.
    ///
    /// # Errors
    /// The error of the file system.
    pub fn open(dir: impl Into<PathBuf>) -> io::Result<Self> {
        let dir = dir.into();
        let mut stored = BTreeMap::new();
        let files = if dir.exists() {
            fs::read_dir(&dir)?.collect::<io::Result<Vec<_>>>()?
        } else {
            Vec::new()
        };

        for path in files.into_iter().map(|file| file.path()) {
            if path.extension().is_none_or(|e| e != SUFFIX) {
                continue;
            }
            match decode::<StoredResponse>(FORMAT_SINGLE, &fs::read(&path)?) {
                Ok(response) => drop(stored.insert(response.credential.clone(), response)),
                Err(problem) => {
                    tracing::warn!(path = %path.display(), problem = problem.to_string(), "cannot read a stored response");
                }
            }
        }
        Ok(Self {
            dir,
            stored: Mutex::new(stored),
        })
    }

    /// The newest response for a credential.
    pub fn get(&self, credential: &CredentialId) -> Option<StoredResponse> {
        self.lock().get(credential).cloned()
    }

    /// Stores a response. It is on disk when this returns.
    ///
    /// # Errors
    /// The error of the file system. The response is then only in memory.
    pub(crate) async fn save(self: &Arc<Self>, response: StoredResponse) -> io::Result<()> {
        self.lock()
            .insert(response.credential.clone(), response.clone());
        let this = Arc::clone(self);
        blocking(move || {
            fs::create_dir_all(&this.dir)?;
            store(&this.path(&response.credential), FORMAT_SINGLE, &response)?;
            sync_dir(&this.dir)?;
            this.dir.parent().map_or(Ok(()), sync_dir)
        })
        .await
    }

    /// Removes the responses that are no longer needed.
    pub(crate) fn prune(&self, state: &State) {
        let mut stored = self.lock();
        let obsolete = stored
            .values()
            .filter(|response| !response.is_needed(state));
        let obsolete: Vec<CredentialId> = obsolete
            .map(|response| response.credential.clone())
            .collect();
        for credential in obsolete {
            match fs::remove_file(self.path(&credential)) {
                Err(error) if error.kind() != io::ErrorKind::NotFound => {
                    tracing::warn!(%error, "cannot remove a stored response");
                }
                _ => drop(stored.remove(&credential)),
            }
        }
    }

    fn path(&self, credential: &CredentialId) -> PathBuf {
        let key = xxh3_128(credential.key.as_str().as_bytes());
        let name = format!("{}-{key:032x}.{SUFFIX}", credential.provider);
        Path::new(&self.dir).join(name)
    }

    fn lock(&self) -> MutexGuard<'_, BTreeMap<CredentialId, StoredResponse>> {
        self.stored.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

#[cfg(test)]
mod tests {
    use evermint_core::id::{CredentialKey, ProviderId};
    use evermint_core::secret::DataKeyId;

    use super::*;

    fn response(ticket: u128) -> StoredResponse {
        StoredResponse {
            credential: CredentialId {
                provider: ProviderId(1),
                key: CredentialKey::new("TOKEN").unwrap(),
            },
            ticket: TicketId(ticket),
            epoch: AuthorizationEpoch(3),
            generation: Generation(1),
            position: Position(7),
            body: Sealed {
                key: DataKeyId(1),
                nonce: [0; 12],
                ciphertext: vec![1, 2, 3],
            },
        }
    }

    #[tokio::test]
    async fn a_response_outlives_the_process_until_the_state_does_not_need_it() {
        let dir = tempfile::tempdir().unwrap();
        let path = dir.path().join("responses");
        let responses = Arc::new(Responses::open(&path).unwrap());
        responses.save(response(1)).await.unwrap();
        responses.save(response(2)).await.unwrap();
        fs::write(path.join("x.response"), "of another version").unwrap();

        let again = Responses::open(&path).unwrap();
        let id = response(2).credential;
        assert_eq!(again.get(&id), Some(response(2)));

        // The replay after a restart has not reached the credential yet.
        let mut state = State::default();
        again.prune(&state);
        assert!(again.get(&id).is_some());
        // At a newer position, the credential is gone.
        state.meta.position = Position(8);
        again.prune(&state);
        assert!(again.get(&id).is_none());
        assert!(Responses::open(&path).unwrap().get(&id).is_none());
        assert!(path.join("x.response").exists());
    }

    #[tokio::test]
    async fn without_a_disk_the_response_stays_in_memory() {
        let dir = tempfile::tempdir().unwrap();
        let path = dir.path().join("responses");
        fs::write(&path, "in the way").unwrap();
        let responses = Arc::new(Responses {
            dir: path,
            stored: Mutex::default(),
        });
        assert!(responses.save(response(1)).await.is_err());
        assert_eq!(responses.get(&response(1).credential), Some(response(1)));
    }
}
