//! The keys of a replica: its key-encryption keys (KEKs), the data keys in the state, and on the
//! leader the rotation of both.
//!
//! A KEK encrypts (*wraps*) the data keys, and a data key seals the secrets. After an operator has
//! given all replicas a new KEK, the leader *rewraps* the data keys. After a new data key was
//! added, it *reseals* the secrets.
//!
//! Each replica that believes itself to be the leader rotates keys. This is safe: a command names
//! the state that it is based on, and has no effect on a newer one. So a rotation continues after a
//! crash of the leader, and two leaders do no harm.

use std::collections::BTreeMap;
use std::ops::Bound;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::{Duration, Instant};

use anyhow::{Context as _, Result, anyhow};
use evermint_core::command::{Command, Refusal, Reseal, RewrapDataKeys};
use evermint_core::id::{CredentialId, ReplicaId};
use evermint_core::keys::{self, RESEAL_MAX, Resealed};
use evermint_core::port::{Proposer, StateView};
use evermint_core::record::Key;
use evermint_core::secret::DataKeyId;
use evermint_core::state::State;
use evermint_core::suggest;
use evermint_gateway::{MemberRole, MemberStatus, RaftStatus};
use evermint_process::exit::advised;
use evermint_seal::{FileAccess, Kek, Keyring, rotation};
use futures::StreamExt as _;
use tokio::sync::watch;

use crate::settings::{KEK_FORMER_VARIABLE, KEK_VARIABLE, Settings};

/// How often the leader checks whether keys have to be rotated.
const POLL_INTERVAL: Duration = Duration::from_secs(1);

/// How often the leader looks for secrets under older data keys after it found none. With many
/// credentials, the search is slow.
const RESEAL_EVERY: Duration = Duration::from_secs(10);

/// Longest runtime of a command that prints a key.
const COMMAND_TIME: Duration = Duration::from_secs(30);

/// Delay between two batches of resealed secrets, so that other writes are not held up.
const BATCH_EVERY: Duration = Duration::from_millis(20);

/// Maximum size of the cipher text in a batch, in bytes.
const BATCH_BYTES_MAX: usize = 128 * 1024;

/// Returns the configured key-encryption keys, without blocking the runtime.
///
/// # Errors
/// The problem with the key or its source, with a remedy.
pub async fn keyring(settings: &Settings) -> Result<Arc<Keyring>> {
    let settings = settings.clone();
    let keyring = tokio::task::spawn_blocking(move || read(&settings));
    Ok(Arc::new(keyring.await.context("the key-encryption key")??))
}

/// May run a command: blocks.
fn read(settings: &Settings) -> Result<Keyring> {
    let access = if settings.kek_any_mode {
        FileAccess::Any
    } else {
        FileAccess::OwnerOnly
    };
    let from = |file: &Option<PathBuf>, command: &[String], variable: &str| match file {
        Some(path) => from_file(path, access).map(Some),
        None if !command.is_empty() => Ok(Some(Kek::from_command(command, COMMAND_TIME)?)),
        None if std::env::var_os(variable).is_some() => Ok(Some(Kek::from_env(variable)?)),
        None => Ok(None),
    };

    let kek = from(&settings.kek_file, &settings.kek_command, KEK_VARIABLE)?;
    let former = from(
        &settings.kek_former_file,
        &settings.kek_former_command,
        KEK_FORMER_VARIABLE,
    )?;

    let kek = kek.ok_or_else(|| anyhow!("no key-encryption key is given"))?;
    let keyring = Keyring::new(kek);
    Ok(match former {
        Some(former) => keyring.with_former(former),
        None => keyring,
    })
}

fn from_file(path: &Path, access: FileAccess) -> Result<Kek> {
    if !path.exists() {
        let path = evermint_files::shown(path);
        return Err(advised(
            format!("there is no key-encryption key at {path}"),
            format!(
                "{} for a new cluster; for one that exists, copy the file of another replica",
                suggest!("keygen --out {}", path)
            ),
        ));
    }
    Ok(Kek::from_file(path, access)?)
}

/// Loads data keys whenever they change, and reports when the first one is loaded. Fails if one
/// cannot be used: a replica with the wrong KEK must not own credentials that it cannot decrypt.
pub(crate) async fn follow_data_keys(
    view: Arc<dyn StateView>,
    keyring: Arc<Keyring>,
    loaded: watch::Sender<bool>,
) -> Result<()> {
    let mut changes = view.changes();

    // Load the keys that were added between the first load and the subscription.
    keyring.follow(&view.state())?;
    loop {
        loaded.send_if_modified(|ready| {
            let before = std::mem::replace(ready, keyring.active().is_some());
            before != *ready
        });
        let Some(change) = changes.next().await else {
            return std::future::pending().await;
        };
        if change.touched.any(|key| matches!(key, Key::DataKey(_))) {
            let state = view.state();
            keyring.follow(&state)?;
            log_if_locked_out(&keyring, &state);
        }
    }
}

/// Logs an error if this replica could not decrypt all data keys after a restart.
fn log_if_locked_out(keyring: &Keyring, state: &State) {
    let mine = keyring.kek_names();
    for (id, wrapped) in &state.data_keys {
        if !mine.contains(&wrapped.kek) {
            tracing::error!(
                data_key = id.0,
                needed = wrapped.kek,
                given = mine.join(" and "),
                "this replica will not start again with the key-encryption keys that it has"
            );
            return;
        }
    }
}

/// The leader's task that rewraps data keys and reseals secrets.
#[derive(Clone)]
pub(crate) struct KeyRotator {
    pub(crate) proposer: Arc<dyn Proposer>,
    pub(crate) view: Arc<dyn StateView>,
    pub(crate) keyring: Arc<Keyring>,
    pub(crate) raft: watch::Receiver<RaftStatus>,
    /// The last check that found no secret under an older data key: the newest data key then, and
    /// its time.
    pub(crate) resealed: Option<(DataKeyId, Instant)>,
}

impl KeyRotator {
    /// Rotates keys when necessary while this replica leads. Never returns.
    pub(crate) async fn run(mut self) {
        loop {
            if self.leads() {
                self.step().await;
            }
            tokio::time::sleep(POLL_INTERVAL).await;
        }
    }

    fn leads(&self) -> bool {
        self.raft.borrow().role == MemberRole::Leader
    }

    async fn step(&mut self) {
        if let Err(error) = self.rewrap().await {
            tracing::warn!(%error, "the data keys are not wrapped with the new key-encryption key yet");
        }
        if let Err(error) = self.reseal().await {
            tracing::warn!(%error, "secrets are not encrypted with the new data key yet");
        }
    }

    /// Wraps all data keys with the key-encryption key that all replicas prefer.
    async fn rewrap(&self) -> Result<()> {
        let state = self.view.state();
        let kek = self.keyring.kek_name();
        let is_wanted = all_prefer(&state, &self.raft.borrow().peers, &kek);
        if !is_wanted || state.data_keys.values().all(|key| key.kek == kek) {
            return Ok(());
        }

        let keys = rotation::rewrap(&self.keyring, &state)?;
        let count = keys.len();
        let joined = state.meta.next_replica;
        let command = Command::RewrapDataKeys(RewrapDataKeys { joined, keys });
        match self.proposer.propose(command).await?.outcome {
            Ok(_) => tracing::info!(
                kek,
                data_keys = count,
                "data keys are wrapped with another KEK"
            ),
            // Another command was first, or the members changed: the next check handles it.
            Err(Refusal::KeysChanged) => {}
            Err(refusal) => return Err(refusal.into()),
        }
        Ok(())
    }

    /// Encrypts secrets under older data keys again, in batches.
    async fn reseal(&mut self) -> Result<()> {
        let state = self.view.state();
        let newest = keys::newest(&state).map(|(key, _)| key);
        let is_done =
            |(key, at): (DataKeyId, Instant)| Some(key) == newest && at.elapsed() < RESEAL_EVERY;
        if state.data_keys.len() < 2 || self.resealed.is_some_and(is_done) {
            return Ok(());
        }

        let is_needed = rotation::stale_count(&state) > 0;
        drop(state);

        // Each batch reads the newest state. One state for the whole rotation would keep the old
        // version of every credential in memory.
        let mut done = 0;
        let mut rest = is_needed.then_some(Bound::Unbounded);
        while let Some(start) = rest {
            if !self.leads() {
                return Ok(());
            }
            let secrets;
            (secrets, rest) = self.reseal_credentials(start)?;
            done += self.propose_in_batches(secrets).await?;
        }
        if is_needed {
            let state = self.view.state();
            self.keyring.follow(&state)?;
            let others = rotation::stale_outside_credentials(&state);
            let secrets = others.filter_map(|stale| self.reseal_one(stale)).collect();
            drop(state);
            done += self.propose_in_batches(secrets).await?;
        }

        match done {
            0 => self.resealed = newest.map(|key| (key, Instant::now())),
            _ => tracing::info!(
                secrets = done,
                "re-encrypted secrets with the newest data key"
            ),
        }
        Ok(())
    }

    /// Encrypts the stale secrets of the credentials from `start` on, until they fill about one
    /// command. Returns them, and where the rest begins.
    fn reseal_credentials(
        &self,
        start: Bound<CredentialId>,
    ) -> Result<(Vec<Resealed>, Option<Bound<CredentialId>>)> {
        let state = self.view.state();
        self.keyring.follow(&state)?;

        let mut secrets = Vec::new();
        for (id, credential) in state.credentials.range((start, Bound::Unbounded)) {
            let stale: Vec<_> = rotation::stale_in(&state, credential).collect();
            if !secrets.is_empty() && secrets.len() + stale.len() > RESEAL_MAX {
                return Ok((secrets, Some(Bound::Included(id.clone()))));
            }
            secrets.extend(stale.into_iter().filter_map(|stale| self.reseal_one(stale)));
        }
        Ok((secrets, None))
    }

    fn reseal_one(&self, stale: rotation::Stale<'_>) -> Option<Resealed> {
        let place = stale.place().clone();
        stale
            .reseal(&self.keyring)
            .inspect_err(|error| tracing::error!(?place, %error, "cannot re-encrypt a secret"))
            .ok()
    }

    /// Proposes `secrets` in commands of a limited size, and returns their number.
    async fn propose_in_batches(&self, secrets: Vec<Resealed>) -> Result<usize> {
        let count = secrets.len();
        let mut rest = secrets.into_iter().peekable();
        while rest.peek().is_some() {
            let (mut items, mut bytes) = (Vec::new(), 0);
            while items.len() < RESEAL_MAX
                && bytes < BATCH_BYTES_MAX
                && let Some(secret) = rest.next()
            {
                bytes += secret.to.ciphertext.len();
                items.push(secret);
            }

            let command = Command::Reseal(Reseal { items });
            self.proposer.propose(command).await?.outcome?;
            tokio::time::sleep(BATCH_EVERY).await;
        }
        Ok(count)
    }
}

/// Whether every member has reported that it prefers `kek` for all data keys. One without a report
/// may restart without that key.
fn all_prefer(state: &State, peers: &BTreeMap<ReplicaId, MemberStatus>, kek: &str) -> bool {
    state.replicas.keys().all(|id| {
        let first = peers.get(id).and_then(|peer| peer.keks.first());
        first.is_some_and(|first| first == kek)
    })
}
