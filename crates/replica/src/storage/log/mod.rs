//! The Raft log and the vote, as openraft's `RaftLogStorage`.
//!
//! Entries are stored in append-only `segments`, and the vote and the last purged entry in the file
//! `head`. One thread, the `writer`, makes all changes, and `scan` checks the log at startup.
//!
//! Acknowledged data is on the disk: an append reports its success after the sync; a vote and a
//! truncation return after it. The [guard] is updated afterwards. Entries can be read from the
//! `cache`, and so sent to followers, while they are being written.

pub(crate) mod cache;
pub(crate) mod guard;
pub(crate) mod scan;
mod segments;
#[cfg(test)]
mod tests;
pub(crate) mod writer;

use std::fmt::Debug;
use std::io;
use std::ops::{Bound, RangeBounds};
use std::path::Path;
use std::sync::{Arc, Mutex};

use evermint_failpoint::{Defect, has_defect};
use evermint_runtime::lock;
use openraft::storage::{IOFlushed, RaftLogStorage};
use openraft::{LogState, OptionalSend, RaftLogReader};
use tokio::sync::watch;

use self::cache::LogCache;
use self::guard::{Guard, GuardClaims};
use self::scan::{HEAD, Head, Scanned};
use self::segments::Segments;
use self::writer::{Job, Queue, Writer};
use crate::metrics::Metrics;
use crate::raft::stored::StoredLogId;
use crate::raft::{Entry, LogId, TypeConfig, Vote};
use crate::storage::activity::DiskActivity;
use crate::storage::durable::slots::SlotFile;
use crate::storage::durable::{Hold, StoreError};

/// Maximum size of an append message in bytes, unless it has only one entry. A follower applies
/// nothing before the whole message has arrived, which takes a second at 2 Mbit/s.
pub(crate) const READ_BYTES_MAX: usize = 256 * 1024;

/// The log of one replica.
pub(crate) struct LogStore {
    pub(crate) reader: LogReader,
    pub(crate) queue: Queue,
    pub(crate) activity: DiskActivity,
    pub(crate) metrics: Metrics,
    /// The index up to which entries were known to be committed when the log was opened.
    pub(crate) committed: Option<u64>,
    guard: Guard,
    /// The index of the last entry that the checkpoint covers.
    checkpoint: Option<watch::Receiver<Option<u64>>>,
}

/// Reads the log while it is written.
#[derive(Clone)]
pub(crate) struct LogReader {
    pub(crate) cache: LogCache,
    segments: Segments,
    head: Arc<Mutex<Head>>,
    last: Arc<Mutex<Option<StoredLogId>>>,
    committed: Arc<Mutex<Option<LogId>>>,
}

impl LogStore {
    /// Reads the log in `dir`, checks it against the guard record at `guard`, and removes what a
    /// crash has left. Blocks.
    ///
    /// # Errors
    /// [`StoreError::Damaged`] names the first record that is damaged or missing. Nothing is
    /// changed then.
    pub(crate) fn open(dir: &Path, guard: &Path, hold: Hold) -> Result<Self, StoreError> {
        let guarded = GuardClaims::read(guard)?;
        let cache = LogCache::default();
        let Scanned {
            head,
            last,
            segments,
        } = scan::scan(dir, &guarded, |entry| {
            cache.set_written(entry.log_id.index);
            cache.add(entry);
        })?;
        let head_file = SlotFile::open(&dir.join(HEAD))?;
        let repaired = segments.repair(head.purged.map(|id| id.index));
        repaired.map_err(StoreError::io("repair the log"))?;

        let claims = GuardClaims {
            format: guarded.format,
            vote: head.vote,
            last,
            purged: head.purged,
            committed: guarded.committed.min(last.map(|id| id.index)),
        };
        let guard = Guard::open(guard, claims, hold.clone())?;

        let (activity, metrics) = (DiskActivity::default(), Metrics::default());
        let writer = Writer {
            segments: segments.clone(),
            head,
            head_file,
            guard: guard.clone(),
            cache: cache.clone(),
            metrics: metrics.clone(),
            _hold: hold,
        };

        let head = Arc::new(Mutex::new(head));
        Ok(Self {
            reader: LogReader {
                cache,
                segments,
                head,
                last: Arc::new(Mutex::new(last)),
                committed: Arc::default(),
            },
            queue: writer.start(activity.clone())?,
            activity,
            metrics,
            committed: claims.committed,
            guard,
            checkpoint: None,
        })
    }

    pub(crate) fn head(&self) -> Head {
        *lock(&self.reader.head)
    }

    /// From now on, a purge waits until the checkpoint covers its entries. Otherwise, a crash would
    /// lose them.
    pub(crate) fn follow(&mut self, checkpoint: watch::Receiver<Option<u64>>) {
        self.checkpoint = Some(checkpoint);
    }
}

impl LogReader {
    /// The last entry, purged, stored or being written.
    pub(crate) fn last(&self) -> Option<StoredLogId> {
        *lock(&self.last)
    }

    /// The newest entry that this replica knows to be committed.
    pub(crate) fn committed(&self) -> Option<LogId> {
        let purged = lock(&self.head).purged.map(LogId::from);
        purged.max(*lock(&self.committed))
    }

    pub(crate) fn set_committed(&self, id: Option<LogId>) {
        let mut committed = lock(&self.committed);
        *committed = id.max(*committed);
    }

    /// Whether the entry `id` conflicts with this replica's committed entries, that is, whether no
    /// log can contain both.
    pub(crate) fn rules_out(&self, id: LogId) -> bool {
        let Some(committed) = self.committed() else {
            return false;
        };

        // Within one log, a later entry never has an earlier leader.
        if id.index > committed.index {
            return id.leader_id < committed.leader_id;
        }
        if id.leader_id >= committed.leader_id {
            return id.leader_id > committed.leader_id;
        }

        let purged = lock(&self.head).purged.map(LogId::from);
        match purged {
            Some(purged) if id.index == purged.index => id != purged,
            Some(purged) if id.index < purged.index => id.leader_id > purged.leader_id,
            _ => {
                let own = self.read(id.index, id.index + 1, 0).unwrap_or_default();
                own.first().is_some_and(|entry| entry.log_id != id)
            }
        }
    }

    /// Whether the stored vote is for a later leader or candidate than that of `vote`.
    pub(crate) fn has_vote_after(&self, vote: &Vote) -> bool {
        let stored = lock(&self.head).vote;
        stored.is_some_and(|stored| Vote::from(stored).leader_id > vote.leader_id)
    }

    /// The first entries from `start` on and before `end`, of at most `bytes_max` unless it is only
    /// one.
    pub(crate) fn read(
        &self,
        start: u64,
        end: u64,
        bytes_max: usize,
    ) -> Result<Vec<Entry>, StoreError> {
        let start = start.max(lock(&self.head).purged.map_or(0, |id| id.index + 1));
        if end <= start {
            return Ok(Vec::new());
        }
        match self.cache.read(start, end, bytes_max) {
            Some(entries) => Ok(entries),
            None => self.segments.read(start, end, bytes_max),
        }
    }

    /// Passes all entries from `start` on and before `end` to `found`, in parts.
    pub(crate) fn for_each(
        &self,
        mut start: u64,
        end: u64,
        mut found: impl FnMut(Vec<Entry>) -> Result<(), StoreError>,
    ) -> Result<(), StoreError> {
        loop {
            let entries = self.read(start, end, READ_BYTES_MAX)?;
            let Some(last) = entries.last() else {
                return Ok(());
            };
            start = last.log_id.index + 1;
            found(entries)?;
        }
    }
}

impl RaftLogReader<TypeConfig> for LogReader {
    async fn try_get_log_entries<RB: RangeBounds<u64> + Clone + Debug + OptionalSend>(
        &mut self,
        range: RB,
    ) -> io::Result<Vec<Entry>> {
        let start = match range.start_bound() {
            Bound::Included(index) => *index,
            Bound::Excluded(index) => index.saturating_add(1),
            Bound::Unbounded => 0,
        };
        let end = match range.end_bound() {
            Bound::Included(index) => index.saturating_add(1),
            Bound::Excluded(index) => *index,
            Bound::Unbounded => u64::MAX,
        };
        let mut entries = Vec::new();
        self.for_each(start, end, |part| {
            entries.extend(part);
            Ok(())
        })?;
        Ok(entries)
    }

    async fn read_vote(&mut self) -> io::Result<Option<Vote>> {
        Ok(lock(&self.head).vote.map(Vote::from))
    }

    async fn limited_get_log_entries(&mut self, start: u64, end: u64) -> io::Result<Vec<Entry>> {
        let mut entries = self.read(start, end, READ_BYTES_MAX)?;

        // A purge has removed entries that a replication stream still wanted. Return nothing, or
        // the stream would send later entries in their place.
        if has_gap(start.checked_sub(1), &entries) {
            entries.clear();
        }
        Ok(entries)
    }
}

impl RaftLogStorage<TypeConfig> for LogStore {
    type LogReader = LogReader;

    async fn get_log_state(&mut self) -> io::Result<LogState<TypeConfig>> {
        Ok(LogState {
            last_purged_log_id: self.head().purged.map(LogId::from),
            last_log_id: self.reader.last().map(LogId::from),
        })
    }

    async fn get_log_reader(&mut self) -> LogReader {
        self.reader.clone()
    }

    async fn save_vote(&mut self, vote: &Vote) -> io::Result<()> {
        let vote = (*vote).into();
        self.queue.run(Job::Vote(vote)).await?;
        lock(&self.reader.head).vote = Some(vote);
        Ok(())
    }

    async fn save_committed(&mut self, committed: Option<LogId>) -> io::Result<()> {
        self.reader.set_committed(committed);
        let index = committed.map(|id| id.index);
        self.guard
            .write_later(|claims| claims.committed = index)
            .inspect_err(|_| self.activity.note_write_error())
    }

    async fn append<I>(&mut self, entries: I, callback: IOFlushed<TypeConfig>) -> io::Result<()>
    where
        I: IntoIterator<Item = Entry> + OptionalSend,
        I::IntoIter: OptionalSend,
    {
        let entries: Vec<Entry> = entries.into_iter().collect();
        if has_gap(self.reader.last().map(|id| id.index), &entries) {
            return Err(io::Error::other("the entries do not continue the log"));
        }

        for entry in &entries {
            *lock(&self.reader.last) = Some(entry.log_id.into());
            self.reader.cache.add(entry.clone());
        }

        let mut waiting = Some(callback);
        if let Some(callback) = waiting.take_if(|_| has_defect(Defect::AckBeforeFlush)) {
            callback.io_completed(Ok(()));
        }
        self.queue.submit(Job::Append(entries), move |result| {
            if let Some(callback) = waiting {
                callback.io_completed(result);
            }
        });
        Ok(())
    }

    async fn truncate_after(&mut self, last: Option<LogId>) -> io::Result<()> {
        // `DiskTrust` refuses the messages that lead here. Stopping is better than losing an
        // acknowledged write.
        let committed = lock(&self.reader.committed).map(|id| id.index);
        let kept = last.map(|id| id.index);
        let removes_entries = kept < self.reader.last().map(|id| id.index);
        if removes_entries && kept < committed && !has_defect(Defect::FollowsAnyHistory) {
            return Err(io::Error::other(
                "the leader's log conflicts with entries that this replica has committed",
            ));
        }

        let last = last.map(StoredLogId::from);
        self.queue.run(Job::Truncate(last)).await?;
        self.reader
            .cache
            .truncate(last.map_or(0, |id| id.index + 1));
        let last = self.reader.last().min(last.max(self.head().purged));
        *lock(&self.reader.last) = last;
        Ok(())
    }

    /// Purges without waiting for the disk, because Raft would send no heartbeats meanwhile. If the
    /// purge fails, all later changes fail.
    async fn purge(&mut self, up_to: LogId) -> io::Result<()> {
        if let Some(checkpoint) = &mut self.checkpoint {
            let has = checkpoint.wait_for(|index| *index >= Some(up_to.index));
            has.await.map(drop).map_err(io::Error::other)?;
        }

        let up_to = StoredLogId::from(up_to);
        lock(&self.reader.head).purged = Some(up_to);

        // A snapshot may replace the whole log.
        let last = self.reader.last().max(Some(up_to));
        *lock(&self.reader.last) = last;
        self.reader.cache.purge(up_to.index);
        self.queue.submit(Job::Purge(up_to), drop);
        Ok(())
    }
}

/// Whether an index is skipped between the entry at `previous` and `entries`, or among them.
pub(crate) fn has_gap(previous: Option<u64>, entries: &[Entry]) -> bool {
    let mut indexes = previous
        .into_iter()
        .chain(entries.iter().map(|entry| entry.log_id.index));
    let first = indexes.next().unwrap_or(0);
    (1..)
        .zip(indexes)
        .any(|(n, index)| first.checked_add(n) != Some(index))
}
