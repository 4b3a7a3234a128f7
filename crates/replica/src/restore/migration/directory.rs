//! Reads and checks the files of one data directory of release 0.1.0.

use std::fs::{self, File, TryLockError};
use std::ops::Bound;
use std::path::{Path, PathBuf};

use xxhash_rust::xxh3::xxh3_64;

use super::records::{Claims, JournalEntry, Summary};
use super::{damaged, parse};
use crate::config::CACHE_BYTES;
use crate::error::Error;
use crate::storage::durable::{self, Hold, Store, slots};
use crate::storage::format::{GUARD, IDENTITY, STORE, check_format};
use crate::storage::identity::{DiskIdentity, Member};

/// The name of a temporary copy of the old sled database, in the new data directory. Only the copy
/// is opened, because sled writes to every database that it opens.
const COPY: &str = "migration";
const JOURNAL: &str = "journal";
const JOURNAL_MAGIC: &[u8] = b"EVMINTJ1";
/// The first byte of the payload of a log entry with commands.
const BATCH: u8 = 1;

/// The contents of a data directory, with valid checksums.
pub(super) struct OldDirectory {
    pub(super) path: PathBuf,
    pub(super) member: Member,
    /// Keys and values of the state.
    pub(super) records: Vec<(Vec<u8>, Vec<u8>)>,
    /// The index of the last entry in the state.
    pub(super) applied: Option<u64>,
    /// The log entries with commands, by index.
    pub(super) batches: Vec<(u64, Vec<u8>)>,
    /// Term, leader and index of the last entry.
    pub(super) last: Option<(u64, u64, u64)>,
    pub(super) journal: Vec<JournalEntry>,
    /// Keeps the old replica from starting meanwhile.
    _lock: File,
}

impl OldDirectory {
    /// Reads the directory at `path`, through a copy of its store below `scratch`.
    pub(super) async fn read(path: &Path, scratch: &Path) -> Result<Self, Error> {
        let (path, copy) = (path.to_owned(), scratch.join(COPY));
        let reading = tokio::task::spawn_blocking(move || {
            let read = read(&path, &copy);

            // A copy that remains is harmless: it is sealed, and nothing reads it.
            let _ = fs::remove_dir_all(&copy);
            read
        });
        reading.await.map_err(|e| Error::Stopped(e.to_string()))?
    }

    /// Reads the records of the state, and checks them against the digest in the table's summary.
    fn read_state(&mut self, store: &Store) -> Result<(), Error> {
        let table_number = match store.meta()?.get(b"machine")? {
            None => 0,
            Some(bytes) => u64::from_be_bytes(self.number(&bytes, "meta/machine")?),
        };
        let table = store
            .table(&format!("sm-{table_number}"))?
            .checked_by_name();
        let summary = table
            .get(b"!seal")?
            .map(|bytes| parse(&bytes, "the summary"));
        let summary: Summary = summary.transpose()?.unwrap_or_default();

        let mut records = table.range(Bound::Included(b"r"), Bound::Unbounded);
        for record in &mut records {
            let (key, value) = record?;
            self.records.push((key[1..].to_vec(), value));
        }

        let found = records.digest();
        if (found.chunks, found.sum) != summary.digest {
            return Err(damaged(&self.path, "state", "a record is missing or stale"));
        }
        self.applied = summary.applied.map(|(_, _, index)| index);
        self.last = summary.applied;
        Ok(())
    }

    /// Reads the log entries, and checks that none is missing after the applied state.
    fn read_log(&mut self, store: &Store) -> Result<(), Error> {
        let log = store.table("log")?;
        for record in log.all() {
            let (key, value) = record?;
            let index = u64::from_be_bytes(self.number(&key, "log")?);
            let name = format!("log entry {index}");
            let (head, payload) = value.split_at(value.len().min(16));
            let head = u128::from_be_bytes(self.number(head, &name)?);
            if Some(index) > self.applied {
                if index > self.last.map_or(1, |(_, _, last)| last + 1) {
                    return Err(damaged(&self.path, &name, "the entry before it is missing"));
                }
                self.last = Some(((head >> 64) as u64, head as u64, index));
            }
            if let [BATCH, batch @ ..] = payload {
                self.batches.push((index, batch.to_vec()));
            }
        }

        // The guard file names the last entry that the log must contain.
        let claims = slots::encoded(&self.path.join(GUARD)).unwrap_or_default();
        if parse::<Claims>(&claims, "the guard record")?.last > self.last {
            return Err(damaged(&self.path, "log", "its last entries are missing"));
        }
        Ok(())
    }

    fn number<const N: usize>(&self, bytes: &[u8], record: &str) -> Result<[u8; N], Error> {
        let number = bytes.try_into();
        number.map_err(|_| damaged(&self.path, record, "has the wrong length"))
    }
}

fn read(path: &Path, copy: &Path) -> Result<OldDirectory, Error> {
    let unusable = |problem| Error::Config(format!("{} {problem}", path.display()));
    let identity = DiskIdentity::read(&path.join(IDENTITY))?;
    let identity = identity.ok_or_else(|| unusable("is not the data directory of a replica"))?;
    if !matches!(check_format(path), Err(Error::NeedsMigration(_))) {
        return Err(unusable("was not written by release 0.1.0"));
    }
    let member = identity.member;
    let member = member.ok_or_else(|| unusable("has no data: its replica joined no cluster"))?;

    let source = path.join(STORE);
    let lock = lock(&source)?;
    let _ = fs::remove_dir_all(copy);
    durable::copy(&source, copy)?;

    let mut dir = OldDirectory {
        path: path.to_owned(),
        member,
        records: Vec::new(),
        applied: None,
        batches: Vec::new(),
        last: None,
        journal: read_journal(path)?,
        _lock: lock,
    };
    let store = Store::open(copy, CACHE_BYTES, Hold::default())?;
    dir.read_state(&store)?;
    dir.read_log(&store)?;
    Ok(dir)
}

/// Shares the lock that sled takes exclusively while a replica runs.
fn lock(store: &Path) -> Result<File, Error> {
    let path = store.join("db");
    let failed = || Error::io(format!("open {}", path.display()));
    let file = File::open(&path).map_err(failed())?;
    match file.try_lock_shared() {
        Ok(()) => Ok(file),
        Err(TryLockError::WouldBlock) => Err(Error::InUse(store.to_owned())),
        Err(TryLockError::Error(error)) => Err(failed()(error)),
    }
}

/// Reads every entry of the mint journal. A missing journal is an error and not an empty one,
/// because a missing entry would be taken as proof that no request was sent.
fn read_journal(data_dir: &Path) -> Result<Vec<JournalEntry>, Error> {
    let dir = data_dir.join(JOURNAL);
    let failed = || Error::io(format!("read the mint journal {}", dir.display()));
    let mut entries = Vec::new();
    for file in fs::read_dir(&dir).map_err(failed())? {
        let path = file.map_err(failed())?.path();

        // Other files are interrupted writes.
        if path.extension().is_some_and(|suffix| suffix == "mint") {
            let bytes = fs::read(&path).map_err(failed())?;
            let parts = bytes.strip_prefix(JOURNAL_MAGIC);
            let parts = parts.and_then(<[u8]>::split_first_chunk::<8>);
            let valid = parts.filter(|(sum, body)| xxh3_64(body).to_be_bytes() == **sum);
            let (_, body) = valid.ok_or_else(|| damaged(&path, "entry", "checksum mismatch"))?;
            entries.push(parse(body, "an entry of the mint journal")?);
        }
    }
    Ok(entries)
}
