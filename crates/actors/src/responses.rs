//! Stores successful responses of issuers that cannot be parsed.
//!
//! Such a response may contain the only copy of a new refresh token. It is encrypted and written to
//! disk before the mint is reported as failed, so that an operator can read it. It is kept until
//! the credential has a newer token or configuration. The response to a retry is stored beside it,
//! because either of them may have the token.

use std::collections::BTreeMap;
use std::path::{Path, PathBuf};
use std::sync::{Arc, Mutex};
use std::{fs, io};

use evermint_core::id::{AuthorizationEpoch, CredentialId, Generation, Position, TicketId};
use evermint_core::secret::Sealed;
use evermint_core::state::State;
use evermint_runtime::lock;
use serde::{Deserialize, Serialize};
use xxhash_rust::xxh3::xxh3_128;

use crate::journal::{FORMAT_SINGLE, blocking, decode, store, sync_dir};

/// The extensions of the files that one credential can have. Releases before 0.1.9 know only the
/// first.
const SUFFIXES: [&str; 4] = ["response", "response-2", "response-3", "response-4"];

/// The responses for one credential, by the extension of their file.
type Slots = BTreeMap<&'static str, StoredResponse>;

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
    stored: Mutex<BTreeMap<CredentialId, Slots>>,
}

impl Responses {
    /// Reads the directory, which may be missing. Files that cannot be decoded are left in place,
    /// because another version of Evermint may have written them.
    ///
    /// # Errors
    /// The error of the file system.
    pub fn open(dir: impl Into<PathBuf>) -> io::Result<Self> {
        let dir = dir.into();
        let mut stored = BTreeMap::<_, Slots>::new();
        let files = if dir.exists() {
            fs::read_dir(&dir)?.collect::<io::Result<Vec<_>>>()?
        } else {
            Vec::new()
        };

        for path in files.into_iter().map(|file| file.path()) {
            let extension = path.extension().unwrap_or_default();
            let Some(suffix) = SUFFIXES.into_iter().find(|suffix| extension == *suffix) else {
                continue;
            };
            match decode::<StoredResponse>(FORMAT_SINGLE, &fs::read(&path)?) {
                Ok(response) => {
                    let slots = stored.entry(response.credential.clone()).or_default();
                    slots.insert(suffix, response);
                }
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

    /// The responses for a credential; the oldest is first.
    pub fn get(&self, credential: &CredentialId) -> Vec<StoredResponse> {
        let slots = lock(&self.stored)
            .get(credential)
            .cloned()
            .unwrap_or_default();
        let mut responses: Vec<_> = slots.into_values().collect();
        responses.sort_by_key(|response| response.position);
        responses
    }

    pub(crate) fn has(&self, credential: &CredentialId) -> bool {
        lock(&self.stored).contains_key(credential)
    }

    /// Stores a response. It is on disk when this returns. If the credential has no file left, it
    /// replaces the newest one: a single-use token can only have worked in the first requests.
    ///
    /// # Errors
    /// The error of the file system. The response is then only in memory.
    pub(crate) async fn save(self: &Arc<Self>, response: StoredResponse) -> io::Result<()> {
        let suffix = {
            let mut stored = lock(&self.stored);
            let slots = stored.entry(response.credential.clone()).or_default();
            let suffix = next_suffix(slots);
            slots.insert(suffix, response.clone());
            suffix
        };

        let this = Arc::clone(self);
        blocking(move || {
            fs::create_dir_all(&this.dir)?;
            store(
                &this.path(&response.credential, suffix),
                FORMAT_SINGLE,
                &response,
            )?;
            sync_dir(&this.dir)?;
            this.dir.parent().map_or(Ok(()), sync_dir)
        })
        .await
    }

    /// Removes the responses that are no longer needed.
    pub(crate) fn prune(&self, state: &State) {
        lock(&self.stored).retain(|credential, slots| {
            slots.retain(|suffix, response| {
                response.is_needed(state) || !remove(&self.path(credential, suffix))
            });
            !slots.is_empty()
        });
    }

    fn path(&self, credential: &CredentialId, suffix: &str) -> PathBuf {
        let key = xxh3_128(credential.key.as_str().as_bytes());
        let name = format!("{}-{key:032x}.{suffix}", credential.provider);
        Path::new(&self.dir).join(name)
    }
}

/// A free extension, or else that of the newest response.
fn next_suffix(slots: &Slots) -> &'static str {
    let free = SUFFIXES
        .into_iter()
        .find(|suffix| !slots.contains_key(suffix));
    let newest = slots.iter().max_by_key(|(_, response)| response.position);
    free.or(newest.map(|(suffix, _)| *suffix))
        .expect("an extension is either free or used")
}

/// Removes a file, and returns whether it is gone.
fn remove(path: &Path) -> bool {
    match fs::remove_file(path) {
        Err(error) if error.kind() != io::ErrorKind::NotFound => {
            tracing::warn!(%error, "cannot remove a stored response");
            false
        }
        _ => true,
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
        assert_eq!(again.get(&id), [response(1), response(2)]);

        // The replay after a restart has not reached the credential yet.
        let mut state = State::default();
        again.prune(&state);
        assert!(again.has(&id));
        // At a newer position, the credential is gone.
        state.meta.position = Position(8);
        again.prune(&state);
        assert!(!again.has(&id));
        assert!(Responses::open(&path).unwrap().get(&id).is_empty());
        assert!(path.join("x.response").exists());
    }

    #[tokio::test]
    async fn many_retries_displace_only_each_other() {
        let dir = tempfile::tempdir().unwrap();
        let responses = Arc::new(Responses::open(dir.path()).unwrap());
        for ticket in 1..=9_u8 {
            let response = StoredResponse {
                position: Position(ticket.into()),
                ..response(ticket.into())
            };
            responses.save(response).await.unwrap();
        }

        let stored = Responses::open(dir.path())
            .unwrap()
            .get(&response(1).credential);

        let tickets = Vec::from_iter(stored.iter().map(|response| response.ticket.0));
        assert_eq!(tickets, [1, 2, 3, 9]);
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
        assert_eq!(responses.get(&response(1).credential), [response(1)]);
    }
}
