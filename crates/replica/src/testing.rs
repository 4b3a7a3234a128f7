//! The store without the rest of the replica, for the power-loss test: it writes as Raft would, and
//! reads back the data after a power cut.

use std::collections::BTreeMap;
use std::path::Path;
use std::sync::Arc;

use evermint_core::command::{
    Batch, Bootstrap, Command, CreateProvider, Proposal, RaiseFeatureLevel, UpdateProvider,
};
use evermint_core::id::{InstallationId, Name, ProviderId, ProviderType, RequestId, Workspace};
use evermint_core::secret::{DataKeyId, WrappedKey};
use evermint_core::settings::Settings;
use evermint_core::time::UnixMs;
use evermint_core::version::GROUPED_RECORDS;
use openraft::storage::{RaftLogStorage, RaftLogStorageExt, RaftStateMachine};
use openraft::{EntryPayload, RaftSnapshotBuilder};

use crate::error::Error;
use crate::raft::stored::{EncodedBatch, StoredLogId};
use crate::raft::{Entry, LogId, Vote};
use crate::storage::disk::DataDir;
use crate::storage::durable::Hold;
use crate::storage::log::LogStore;
use crate::storage::machine::Machine;
use crate::time::clock::{SharedClock, SystemClock};

/// Number of providers, which are changed repeatedly.
const PROVIDERS: u64 = 20;

/// Number of entries that a purge leaves.
const KEPT: u64 = 7;

/// The entry that raises the feature level, so that the store has both single records and groups.
const UPGRADE_INDEX: u64 = 50;

/// The log and the state machine of one replica.
pub struct BareStore {
    log: LogStore,
    machine: Machine,
    hold: Hold,
    term: u64,
    next: u64,
}

/// The content of a store.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Contents {
    /// Number of entries that the log has had: the index of the last one plus one.
    pub entries: u64,
    /// The term of the vote.
    pub term: u64,
    /// Number of commands in the state.
    pub commands: u64,
}

fn stopped(e: impl std::fmt::Display) -> Error {
    Error::Stopped(e.to_string())
}

impl BareStore {
    /// Opens or creates the store in `dir`, checks it, and applies the log entries that the state
    /// machine does not have.
    ///
    /// # Errors
    /// As [`Node::start`](crate::Node::start).
    pub async fn open(dir: &Path) -> Result<Self, Error> {
        let clock = SharedClock::new(Arc::new(SystemClock));
        let DataDir {
            mut log,
            mut machine,
            hold,
            ..
        } = DataDir::open_blocking(dir, 1 << 20, clock)?;
        log.reader
            .for_each(machine.next_index(), u64::MAX, |entries| {
                machine.try_apply(entries).map(drop)
            })?;
        let (applied, _) = machine.applied_state().await.map_err(stopped)?;
        if let Some(applied) = applied.filter(|id| Some(StoredLogId::from(*id)) > log.reader.last())
        {
            // A snapshot was installed, but the log was not purged.
            log.purge(applied).await.map_err(stopped)?;
        }
        let next = machine.next_index();
        if next != log.reader.last().map_or(0, |id| id.index + 1) {
            return Err(Error::Stopped(format!(
                "entries from {next} on were not applied"
            )));
        }
        let term = log.head().vote.map_or(0, |vote| vote.term);
        Ok(Self {
            log,
            machine,
            hold,
            term,
            next,
        })
    }

    /// Waits until the state store has the whole state, and is closed.
    pub async fn close(self) {
        let closed = self.hold.released();
        drop(self);
        closed.await;
    }

    /// Its content.
    pub fn contents(&self) -> Contents {
        Contents {
            entries: self.next,
            commands: self.machine.views.state().meta.position.0,
            term: self.term,
        }
    }

    /// Appends `count` entries with about `bytes` of content each, waits until they are durable,
    /// and applies them.
    ///
    /// # Errors
    /// [`Error::Stopped`] when the disk fails.
    pub async fn append(&mut self, count: u64, bytes: usize) -> Result<(), Error> {
        self.write(count, |index| batch(index, command(index, bytes)))
            .await
    }

    /// Adds providers with `bytes` of content each, until the state has `providers`.
    ///
    /// # Errors
    /// [`Error::Stopped`] when the disk fails, or the state does not grow.
    pub async fn grow(&mut self, providers: usize, bytes: usize) -> Result<(), Error> {
        self.append((UPGRADE_INDEX + 1).saturating_sub(self.next), 0)
            .await?;
        let count = |store: &Self| store.machine.views.state().providers.len();
        while count(self) < providers {
            let before = count(self);
            self.write(32, |index| batch(index, create(index, index, bytes)))
                .await?;
            if count(self) == before {
                return Err(Error::Stopped("the providers were refused".to_owned()));
            }
        }
        Ok(())
    }

    async fn write(&mut self, count: u64, batch: impl Fn(u64) -> Batch) -> Result<(), Error> {
        let entries: Vec<Entry> = (self.next..self.next + count)
            .map(|index| Entry {
                log_id: self.id(index),
                payload: EntryPayload::Normal(EncodedBatch::new(&batch(index), 1)),
            })
            .collect();
        self.log
            .blocking_append(entries.clone())
            .await
            .map_err(stopped)?;
        self.next += count;
        self.machine.try_apply(entries)?;
        Ok(())
    }

    /// Votes in the next term.
    ///
    /// # Errors
    /// [`Error::Stopped`] when the disk fails.
    pub async fn vote(&mut self) -> Result<(), Error> {
        let vote = Vote::new(self.term + 1, 1);
        self.log.save_vote(&vote).await.map_err(stopped)?;
        self.term += 1;
        Ok(())
    }

    /// Appends entries and removes them again, as a follower of a replaced leader does.
    ///
    /// # Errors
    /// [`Error::Stopped`] when the disk fails.
    pub async fn append_and_truncate(&mut self, count: u64) -> Result<(), Error> {
        let entries: Vec<Entry> = (self.next..self.next + count)
            .map(|index| Entry {
                log_id: self.id(index),
                payload: EntryPayload::Blank,
            })
            .collect();
        self.log.blocking_append(entries).await.map_err(stopped)?;
        let last = self.next.checked_sub(1).map(|index| self.id(index));
        self.log.truncate_after(last).await.map_err(stopped)
    }

    /// Writes a checkpoint.
    ///
    /// # Errors
    /// [`Error::Stopped`] when the disk fails.
    pub async fn checkpoint(&mut self) -> Result<(), Error> {
        let mut builder = self.machine.get_snapshot_builder().await;
        let snapshot = builder.build_snapshot().await.map_err(stopped)?;
        self.machine
            .checkpoint
            .write(&snapshot.meta, &snapshot.snapshot.0)?;
        Ok(())
    }

    /// Purges the log after a checkpoint. Some entries stay, so that a segment is split.
    ///
    /// # Errors
    /// [`Error::Stopped`] when the disk fails.
    pub async fn purge(&mut self) -> Result<(), Error> {
        let older = self
            .next
            .checked_sub(KEPT + 1)
            .filter(|index| Some(*index) > self.log.head().purged.map(|id| id.index));
        let Some(index) = older else {
            return Ok(());
        };
        let last = self.log.reader.read(index, index + 1, 0)?[0].log_id;
        self.log.purge(last).await.map_err(stopped)?;
        self.log.queue.flush().await.map_err(stopped)
    }

    /// Installs a snapshot that is `ahead` entries ahead of the log, as a replica does after a long
    /// time.
    ///
    /// # Errors
    /// [`Error::Stopped`] when the disk fails.
    pub async fn install(&mut self, ahead: u64) -> Result<(), Error> {
        let mut builder = self.machine.get_snapshot_builder().await;
        let mut snapshot = builder.build_snapshot().await.map_err(stopped)?;
        let last = self.id(self.next + ahead);
        snapshot.meta.last_log_id = Some(last);
        let installed = self
            .machine
            .install_snapshot(&snapshot.meta, snapshot.snapshot)
            .await;
        installed.map_err(stopped)?;
        self.log.purge(last).await.map_err(stopped)?;
        self.next = last.index + 1;
        Ok(())
    }

    fn id(&self, index: u64) -> LogId {
        StoredLogId {
            term: self.term,
            leader: 1,
            index,
        }
        .into()
    }
}

/// The command of the entry at `index`.
fn command(index: u64, bytes: usize) -> Command {
    let id = ProviderId(u128::from(index % PROVIDERS));
    let config = [("text".to_owned(), "x".repeat(bytes))];
    match index {
        0 => Command::Bootstrap(Bootstrap {
            settings: Settings {
                audit_retention: 100,
                ..Settings::default()
            },
            data_key: DataKeyId(1),
            wrapped: WrappedKey {
                kek: String::new(),
                nonce: [0; 12],
                ciphertext: Vec::new(),
            },
            installation: InstallationId(1),
            peer_address: String::new(),
            api_address: String::new(),
        }),
        1..=PROVIDERS => create(index % PROVIDERS, index, bytes),
        UPGRADE_INDEX => Command::RaiseFeatureLevel(RaiseFeatureLevel {
            level: GROUPED_RECORDS,
        }),
        _ => Command::UpdateProvider(UpdateProvider {
            id,
            expected_version: None,
            config: config.map(|(key, value)| (key, Some(value))).into(),
            credentials: BTreeMap::new(),
            expires_at: BTreeMap::new(),
        }),
    }
}

fn create(id: u64, index: u64, bytes: usize) -> Command {
    let id = ProviderId(id.into());
    let config = [("text".to_owned(), "x".repeat(bytes))];
    Command::CreateProvider(CreateProvider {
        id,
        workspace: Workspace::default_workspace(),
        name: Name::new(format!("p{index}")).expect("letters and digits"),
        kind: ProviderType::new("generic").expect("letters"),
        config: config.into(),
        credentials: BTreeMap::new(),
        refreshes: Default::default(),
    })
}

fn batch(index: u64, command: Command) -> Batch {
    Batch {
        at: UnixMs(index),
        proposals: vec![Proposal {
            by: None,
            request: RequestId(u128::from(index)),
            command,
        }],
    }
}
