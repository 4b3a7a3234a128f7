//! The checkpoint: the whole state at one log entry, in a file that is replaced as a whole.
//!
//! The log is purged only up to the checkpoint, so both together always have the state. The file
//! consists of [frames](frame): a [`Header`], one for the key and one for the value of each record or
//! [pack](pack), and an empty one.

use std::fs::{self, File};
use std::io::{self, BufReader, Write as _};
use std::path::{Path, PathBuf};
use std::sync::{Arc, Mutex};

use evermint_core::encoding::{decode, encode};
use evermint_core::id::InstallationId;
use evermint_core::record::BadRecord;
use evermint_core::state::State;
use evermint_failpoint::{Point, reach};
use evermint_runtime::lock;
use serde::{Deserialize, Serialize};
use tokio::sync::watch;

use crate::raft::stored::{Members, StoredLogId};
use crate::raft::{LogId, SnapshotMeta};
use crate::storage::durable::{Damage, Hold, StoreError, frame, remove, sync_dir};
use crate::storage::pack::{self, Record, Sequence};

/// A checkpoint is synced in parts of this length, so that syncs of the log do not wait for all of
/// it.
const PART_BYTES: usize = 4 * 1024 * 1024;

/// The checkpoint of one data directory. Clones share it.
#[derive(Clone)]
pub(crate) struct Checkpoint {
    path: PathBuf,
    installation: InstallationId,
    /// The index of its last entry, once it was read or written.
    covered: watch::Sender<Option<u64>>,
    writing: Arc<Mutex<()>>,
    _hold: Hold,
}

#[derive(Serialize, Deserialize)]
struct Header {
    installation: InstallationId,
    applied: Option<StoredLogId>,
    members: Members,
}

impl Checkpoint {
    pub(crate) fn new(path: &Path, installation: InstallationId, hold: Hold) -> Self {
        Self {
            path: path.to_owned(),
            installation,
            covered: watch::Sender::new(None),
            writing: Arc::default(),
            _hold: hold,
        }
    }

    /// Watches the index of the last log entry that the checkpoint covers.
    pub(crate) fn covered(&self) -> watch::Receiver<Option<u64>> {
        self.covered.subscribe()
    }

    /// Checks the whole file without decoding the records. Blocks.
    ///
    /// # Errors
    /// [`Damage`], also if it lacks entries up to `purged`.
    pub(crate) fn check(&self, purged: Option<u64>) -> Result<SnapshotMeta, StoreError> {
        // Remove the temporary file of an interrupted write.
        remove(&self.path.with_extension("new"))?;
        let meta = self.each_record(|_, _| Ok(()))?;
        let index = meta.last_log_id.map(|id| id.index);
        if let Some(purged) = purged.filter(|purged| Some(*purged) > index) {
            return Err(damage(format!(
                "missing, or older than the log, which begins after entry {purged}"
            )));
        }
        self.covered.send_replace(index);
        Ok(meta)
    }

    /// Reads the state. Without a checkpoint file, that is the empty state. Blocks.
    pub(crate) fn read(&self) -> Result<(SnapshotMeta, State), StoreError> {
        let mut state = State::default();
        let meta = self.each_record(|key, value| {
            pack::each_record(key, value, |key, value| state.load(key, value))
        })?;
        Ok((meta, state))
    }

    fn each_record(
        &self,
        mut found: impl FnMut(&[u8], &[u8]) -> Result<(), BadRecord>,
    ) -> Result<SnapshotMeta, StoreError> {
        let failed = || StoreError::io(format!("read {}", self.path.display()));
        let mut file = match File::open(&self.path) {
            Err(e) if e.kind() == io::ErrorKind::NotFound => return Ok(SnapshotMeta::default()),
            opened => BufReader::new(opened.map_err(failed())?),
        };
        let mut next = || -> Result<Vec<u8>, StoreError> {
            let body = frame::read(&mut file).map_err(failed())?;
            body.ok_or_else(|| damage("checksum mismatch or missing part"))
        };

        let header: Header = decode(&next()?).map_err(|e| damage(e.to_string()))?;
        if header.installation != self.installation {
            return Err(damage("belongs to another installation"));
        }

        loop {
            let key = next()?;
            if key.is_empty() {
                return Ok(SnapshotMeta {
                    last_log_id: header.applied.map(LogId::from),
                    last_membership: header.members.into(),
                });
            }
            found(&key, &next()?).map_err(|e| match e {
                BadRecord::Newer(newer) => newer.into(),
                BadRecord::Damaged(problem) => damage(problem),
            })?;
        }
    }

    /// Replaces the checkpoint durably, unless it already covers the last entry of `meta`. Blocks.
    pub(crate) fn write(&self, meta: &SnapshotMeta, state: &State) -> Result<(), StoreError> {
        let _alone = lock(&self.writing);
        let index = meta.last_log_id.map(|id| id.index);
        if *self.covered.borrow() >= index {
            return Ok(());
        }

        let new = self.path.with_extension("new");
        let replaced = self.write_to(&new, meta, state).and_then(|()| {
            reach(Point::BeforeSwitch, "");
            fs::rename(&new, &self.path)
        });
        if let Err(error) = replaced {
            // On a full disk, the log needs the space.
            remove(&new)?;
            return Err(StoreError::io(format!("write {}", new.display()))(error));
        }

        sync_dir(self.path.parent().unwrap_or(Path::new(".")))?;
        self.covered.send_replace(index);
        Ok(())
    }

    fn write_to(&self, path: &Path, meta: &SnapshotMeta, state: &State) -> io::Result<()> {
        let header = Header {
            installation: self.installation,
            applied: meta.last_log_id.map(StoredLogId::from),
            members: (&meta.last_membership).into(),
        };
        let (mut file, mut part) = (File::create(path)?, Vec::new());
        frame::append(&mut part, &[&encode(&header)]);
        let append = |part: &mut Vec<u8>, record: Option<Record>| {
            if let Some((key, value)) = record {
                frame::append(part, &[&key]);
                frame::append(part, &[&value]);
            }
        };

        let mut sequence = Sequence::for_state(state);
        for (key, value) in state.records() {
            append(&mut part, sequence.add(&key, value));
            if part.len() >= PART_BYTES {
                file.write_all(&part)?;
                file.sync_data()?;
                part.clear();
            }
        }
        append(&mut part, sequence.finish());
        frame::append(&mut part, &[]);
        file.write_all(&part)?;
        file.sync_all()
    }
}

fn damage(problem: impl Into<String>) -> StoreError {
    Damage::new("checkpoint", problem).into()
}
