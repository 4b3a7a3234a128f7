//! The files with the entries of the log.
//!
//! A segment is named after the index of its first entry. Each entry is a [frame]: term, leader and
//! index (`u64`, big endian), and the payload. Entries are added to the newest segment only; the
//! others are complete and synced. So a power cut can only leave an incomplete end, which
//! [`Segments::repair`] removes.

use std::collections::BTreeMap;
use std::fs::{self, File};
use std::io;
use std::os::unix::fs::FileExt;
use std::path::{Path, PathBuf};
use std::sync::{Arc, Mutex};

use bytes::Bytes;
use evermint_failpoint::{Point, check, reach};
use evermint_runtime::lock;

use crate::raft::Entry;
use crate::raft::stored::{StoredLogId, entry, payload_bytes};
use crate::storage::durable::{Damage, StoreError, frame, sync_log_file};
use crate::storage::probe::is_full;

/// A segment of this length gets no more entries. This bounds the cost of a purge, which copies at
/// most one segment.
const SEGMENT_BYTES: u64 = 4 * 1024 * 1024;

/// A segment is preallocated with zeros in steps of this size. Syncing blocks that the file already
/// has is faster, because it needs no commit of the file system's journal.
const GROWTH_BYTES: u64 = 256 * 1024;

/// The segments of one log. Clones share them; only one may write.
#[derive(Clone)]
pub(super) struct Segments {
    dir: Arc<Path>,
    /// Not locked during a sync.
    list: Arc<Mutex<Vec<Segment>>>,
}

struct Segment {
    first: u64,
    file: Arc<File>,
    /// The offset after each entry.
    ends: Vec<u64>,
    /// The length of the file.
    len: u64,
}

impl Segment {
    /// The index after its last entry.
    fn next(&self) -> u64 {
        self.first + self.ends.len() as u64
    }

    /// The number of its entries before `index`.
    fn count_before(&self, index: u64) -> usize {
        (index.clamp(self.first, self.next()) - self.first) as usize
    }

    /// The offset of the entry at `index`, or the end of the entries.
    fn offset(&self, index: u64) -> u64 {
        self.ends[..self.count_before(index)]
            .last()
            .copied()
            .unwrap_or(0)
    }

    fn bytes(&self, start: u64, end: u64) -> io::Result<Vec<u8>> {
        let mut bytes = vec![0; (self.offset(end) - self.offset(start)) as usize];
        self.file.read_exact_at(&mut bytes, self.offset(start))?;
        Ok(bytes)
    }
}

impl Segments {
    /// Reads the segments in `dir` without changing them, and passes their intact entries to
    /// `found` in order. Segments that were purged up to `purged` are left out. Blocks.
    pub(super) fn scan(
        dir: &Path,
        purged: Option<u64>,
        mut found: impl FnMut(Entry) -> Result<(), StoreError>,
    ) -> Result<Self, StoreError> {
        let failed = || StoreError::io(format!("read {}", dir.display()));
        let this = Self {
            dir: dir.into(),
            list: Arc::default(),
        };
        let firsts = firsts(dir).map_err(failed())?;
        for (n, first) in firsts.iter().enumerate() {
            let path = this.path(*first);
            let file = File::options().read(true).write(true).open(&path);
            let mut segment = Segment {
                first: *first,
                file: Arc::new(file.map_err(failed())?),
                ends: Vec::new(),
                len: 0,
            };

            // A segment that ends before the first unpurged entry was left by an interrupted purge.
            // It is not read, and `repair` removes it.
            let is_replaced = firsts
                .get(n + 1)
                .is_some_and(|next| Some(next - 1) <= purged);
            let bytes = if is_replaced {
                Vec::new()
            } else {
                fs::read(&path).map_err(failed())?
            };

            let mut rest = &bytes[..];
            while let Some(body) = frame::read(&mut rest).map_err(failed())? {
                found(parse(segment.next(), body)?)?;
                segment.ends.push((bytes.len() - rest.len()) as u64);
            }
            lock(&this.list).push(segment);
        }
        Ok(this)
    }

    /// Removes what a crash has left: an incomplete end, empty segments, and the rest of a purge up
    /// to `purged`.
    pub(super) fn repair(&self, purged: Option<u64>) -> io::Result<()> {
        let empty: Vec<_> = lock(&self.list)
            .extract_if(.., |s| s.ends.is_empty())
            .collect();
        for segment in empty {
            fs::remove_file(self.path(segment.first))?;
        }
        self.sync_dir()?;

        // Frames after the incomplete one may be intact. They must not reappear behind later
        // entries.
        self.truncate(u64::MAX)?;
        purged.map_or(Ok(()), |index| self.purge(index))
    }

    /// Entries of one segment from `start` on and before `end`: at least one if there is any, and
    /// then as many as have at most `bytes_max` together.
    pub(super) fn read(
        &self,
        start: u64,
        end: u64,
        bytes_max: usize,
    ) -> Result<Vec<Entry>, StoreError> {
        let failed = || StoreError::io("read the log");
        let list = lock(&self.list);
        let Some(segment) = list
            .iter()
            .find(|s| s.next() > start.max(s.first) && s.first < end)
        else {
            return Ok(Vec::new());
        };

        let start = start.max(segment.first);
        let limit = segment.offset(start).saturating_add(bytes_max as u64);
        let fitting = segment.first + segment.ends.partition_point(|end| *end <= limit) as u64;
        let end = end.min(fitting.max(start + 1));
        let bytes = segment.bytes(start, end).map_err(failed())?;
        drop(list);

        let mut rest = &bytes[..];
        let entries = (start..end).map(|index| {
            let body = frame::read(&mut rest).map_err(failed())?;
            parse(
                index,
                body.ok_or_else(|| damage(index, "checksum mismatch"))?,
            )
        });
        entries.collect()
    }

    /// Adds entries, durably. Consecutive ones share one write and one sync.
    pub(super) fn append(&self, entries: &[Entry]) -> io::Result<()> {
        let mut runs = entries.chunk_by(|a, b| a.log_id.index + 1 == b.log_id.index);
        runs.try_for_each(|run| self.append_run(run))
    }

    fn append_run(&self, entries: &[Entry]) -> io::Result<()> {
        let first = entries[0].log_id.index;
        let (file, start, len) = match self.open_end(first) {
            Some(end) => end,
            None => (self.create(first)?, 0, 0),
        };

        let (mut bytes, mut ends) = (Vec::new(), Vec::new());
        for entry in entries {
            let id = StoredLogId::from(entry.log_id);
            let id = [id.term, id.leader, id.index].map(u64::to_be_bytes);
            frame::append(&mut bytes, &[id.as_flattened(), &payload_bytes(entry)]);
            ends.push(start + bytes.len() as u64);
        }

        let end = start + bytes.len() as u64;
        let len = reserve(&file, len, end)?;
        file.write_all_at(&bytes, start)?;
        check(Point::BeforeSync, "")?;
        sync_log_file(&file)?;
        reach(Point::AfterSync, "");

        if let Some(segment) = lock(&self.list).last_mut() {
            segment.ends.extend(ends);
            segment.len = len;
        }
        Ok(())
    }

    /// The file, the offset and the file's length for the entry at `index`, if the newest segment
    /// takes it.
    fn open_end(&self, index: u64) -> Option<(Arc<File>, u64, u64)> {
        let list = lock(&self.list);
        let last = list.last().filter(|last| last.next() == index)?;
        let end = last.offset(index);
        (end < SEGMENT_BYTES).then(|| (last.file.clone(), end, last.len))
    }

    fn create(&self, first: u64) -> io::Result<Arc<File>> {
        let file = Arc::new(create_file(&self.path(first))?);
        self.sync_dir()?;
        lock(&self.list).push(Segment {
            first,
            file: file.clone(),
            ends: Vec::new(),
            len: 0,
        });
        Ok(file)
    }

    /// Removes the entries from `index` on, durably. A crash leaves no hole.
    pub(super) fn truncate(&self, index: u64) -> io::Result<()> {
        // Opened first, so that a lack of file descriptors cannot leave a removal unsynced.
        let dir = File::open(&self.dir)?;
        let pop = || lock(&self.list).pop_if(|last| last.first >= index);
        while let Some(segment) = pop() {
            fs::remove_file(self.path(segment.first))?;
            dir.sync_all()?;
        }
        let rest = lock(&self.list).last_mut().map(|last| {
            last.len = last.offset(index);
            last.ends.truncate(last.count_before(index));
            (last.file.clone(), last.len)
        });
        rest.map_or(Ok(()), |(file, len)| {
            file.set_len(len)?;
            sync_log_file(&file)
        })
    }

    /// Removes every byte of the entries up to `index`: they may contain deleted secrets. The
    /// caller has stored `index` durably, so that a start completes the work.
    pub(super) fn purge(&self, index: u64) -> io::Result<()> {
        let first = index + 1;

        // If the purge ends inside a segment, copy the rest of that segment to a new file.
        let is_split = |segment: &&Segment| segment.first < first && first < segment.next();
        let kept = lock(&self.list).iter().find(is_split).map(|segment| {
            let ends = &segment.ends[segment.count_before(first)..];
            let ends: Vec<u64> = ends.iter().map(|end| end - segment.offset(first)).collect();
            (segment.bytes(first, u64::MAX), ends)
        });
        let mut copy = None;
        if let Some((bytes, ends)) = kept {
            let (bytes, new) = (bytes?, self.dir.join("segment.new"));
            let file = create_file(&new)?;
            file.write_all_at(&bytes, 0)?;
            sync_log_file(&file)?;
            fs::rename(&new, self.path(first))?;
            self.sync_dir()?;
            let (file, len) = (Arc::new(file), bytes.len() as u64);
            copy = Some(Segment {
                first,
                file,
                ends,
                len,
            });
        }

        // Replace the purged segments by the copy, and delete their files.
        let gone: Vec<Segment> = {
            let mut list = lock(&self.list);
            let count = list.partition_point(|segment| segment.first < first);
            list.splice(..count, copy).collect()
        };
        for segment in &gone {
            fs::remove_file(self.path(segment.first))?;
        }
        self.sync_dir()
    }

    fn path(&self, first: u64) -> PathBuf {
        path(&self.dir, first)
    }

    fn sync_dir(&self) -> io::Result<()> {
        File::open(&self.dir)?.sync_all()
    }
}

/// Keeps at least [`GROWTH_BYTES`] of zeros behind the offset `end` in a file of length `len`, and
/// returns the new length. When the disk fills up, these zeros are what the log has left for
/// elections and for the results of running mints.
fn reserve(file: &File, len: u64, end: u64) -> io::Result<u64> {
    if len >= end + GROWTH_BYTES {
        return Ok(len);
    }

    let from = len.max(end);
    let grown = (end + GROWTH_BYTES).next_multiple_of(GROWTH_BYTES);
    match file.write_all_at(&vec![0; (grown - from) as usize], from) {
        Ok(()) => Ok(grown),
        Err(error) if is_full(&error) => Ok(from),
        Err(error) => Err(error),
    }
}

fn path(dir: &Path, first: u64) -> PathBuf {
    dir.join(format!("{first:020}.log"))
}

/// The first index of each segment in `dir`, in order.
fn firsts(dir: &Path) -> io::Result<Vec<u64>> {
    let mut firsts: Vec<u64> = Vec::new();
    for file in fs::read_dir(dir)? {
        let name = file?.file_name();
        let number = name.to_str().and_then(|name| name.strip_suffix(".log"));
        firsts.extend(number.and_then(|number| number.parse::<u64>().ok()));
    }
    firsts.sort_unstable();
    Ok(firsts)
}

/// Every entry in `dir` with a valid checksum, by index, including those after a damaged part.
/// Blocks.
pub(crate) fn intact_entries(dir: &Path) -> Result<BTreeMap<u64, Entry>, StoreError> {
    /// The offset of the entry's index in a frame: after the length, the checksum, the term and the
    /// leader.
    const INDEX_AT: usize = 24;
    let mut entries = BTreeMap::new();
    for first in firsts(dir).unwrap_or_default() {
        let bytes = fs::read(path(dir, first)).map_err(StoreError::io("read the log"))?;
        let (mut rest, mut next) = (&bytes[..], first);
        while let Some(index) = rest.get(INDEX_AT..).and_then(<[u8]>::first_chunk) {
            let (index, mut after) = (u64::from_be_bytes(*index), rest);

            // After damage, the next frame is searched byte by byte. Check the index first, because
            // a checksum at every offset would take minutes.
            let is_plausible = index >= next && index - first < bytes.len() as u64;
            let body = is_plausible.then(|| frame::read(&mut after).ok().flatten());
            match body.flatten().map(|body| parse(index, body)) {
                Some(Ok(entry)) => {
                    entries.insert(index, entry);
                    (rest, next) = (after, index + 1);
                }
                Some(Err(error @ StoreError::Newer(_))) => return Err(error),
                Some(Err(_)) | None => rest = &rest[1..],
            }
        }
    }
    Ok(entries)
}

fn create_file(path: &Path) -> io::Result<File> {
    File::options()
        .read(true)
        .write(true)
        .create(true)
        .truncate(true)
        .open(path)
}

/// Decodes the frame at the place of `index`.
fn parse(index: u64, body: Vec<u8>) -> Result<Entry, StoreError> {
    let ([term, leader, found, ..], _) = body.as_chunks::<8>() else {
        return Err(damage(index, "too short").into());
    };
    let [term, leader, found] = [*term, *leader, *found].map(u64::from_be_bytes);
    if found != index {
        return Err(damage(index, "another entry is in its place").into());
    }
    let id = StoredLogId {
        term,
        leader,
        index,
    };
    entry(id.into(), Bytes::from(body).split_off(24))
        .map_err(|e| e.into_store_error(format!("log entry {index}")))
}

/// Damage of the entry at `index`.
pub(super) fn damage(index: u64, problem: impl Into<String>) -> Damage {
    Damage::new(format!("log entry {index}"), problem)
}
