//! The part of the log that is in memory: the lengths of all entries, and the newest entries
//! themselves.
//!
//! Raft reads each entry again to send it to each follower, and to apply it. The cache serves these
//! reads without the disk. Entries that are not on the disk yet are never evicted.

use std::collections::VecDeque;
use std::sync::{Arc, Mutex};

use evermint_runtime::lock;

use crate::raft::Entry;
use crate::raft::stored::payload_bytes;

/// Bytes that the log needs for each entry in addition to its content.
const ENTRY_OVERHEAD: usize = 32;

/// The most bytes of entries in memory.
const CACHE_BYTES: u64 = 4 * 1024 * 1024;

/// A cache of one log. Clones share it.
#[derive(Clone, Debug, Default)]
pub(crate) struct LogCache(Arc<Mutex<CachedEntries>>);

#[derive(Debug, Default)]
struct CachedEntries {
    /// The index after the last entry.
    next: u64,
    /// The index after the last entry on the disk.
    unwritten: u64,
    /// The length of every entry in the log, oldest first.
    lengths: VecDeque<u32>,
    /// The sum of the lengths.
    bytes: u64,
    /// The newest entries. They correspond to the end of `lengths`.
    newest: VecDeque<Entry>,
    /// The sum of the lengths of the newest entries.
    newest_bytes: u64,
}

impl LogCache {
    /// Adds the next entry.
    pub(crate) fn add(&self, entry: Entry) {
        let bytes = payload_bytes(&entry).len();
        let mut cache = lock(&self.0);
        if entry.log_id.index != cache.next {
            // The log continues after a snapshot.
            *cache = CachedEntries {
                unwritten: cache.unwritten,
                ..CachedEntries::default()
            };
        }

        cache.next = entry.log_id.index + 1;
        let bytes = u32::try_from(bytes + ENTRY_OVERHEAD).unwrap_or(u32::MAX);
        cache.lengths.push_back(bytes);
        cache.bytes += u64::from(bytes);
        cache.newest.push_back(entry);
        cache.newest_bytes += u64::from(bytes);

        // Evict the oldest entries, but only those that are on the disk.
        while cache.newest_bytes > CACHE_BYTES
            && cache.next - (cache.newest.len() as u64) < cache.unwritten
        {
            let oldest = cache.lengths.len() - cache.newest.len();
            cache.newest_bytes -= u64::from(cache.lengths[oldest]);
            cache.newest.pop_front();
        }
    }

    /// Records that the entries up to `index` are on the disk.
    pub(crate) fn set_written(&self, index: u64) {
        lock(&self.0).unwritten = index + 1;
    }

    /// Removes the entries up to `index`.
    pub(crate) fn purge(&self, index: u64) {
        let mut cache = lock(&self.0);
        while cache.next - cache.lengths.len() as u64 <= index
            && let Some(bytes) = cache.lengths.pop_front()
        {
            cache.bytes -= u64::from(bytes);
            if cache.newest.len() > cache.lengths.len() {
                cache.newest.pop_front();
                cache.newest_bytes -= u64::from(bytes);
            }
        }
    }

    /// Removes the entries from `index` on.
    pub(crate) fn truncate(&self, index: u64) {
        let mut cache = lock(&self.0);
        cache.unwritten = cache.unwritten.min(index);
        while cache.next > index
            && let Some(bytes) = cache.lengths.pop_back()
        {
            cache.next -= 1;
            cache.bytes -= u64::from(bytes);
            if cache.newest.pop_back().is_some() {
                cache.newest_bytes -= u64::from(bytes);
            }
        }
    }

    /// Entries from `start` on and before `end`: at least one, and then as many as have at most
    /// `bytes_max` together. `None` if the first one is not in memory.
    pub(crate) fn read(&self, start: u64, end: u64, bytes_max: usize) -> Option<Vec<Entry>> {
        let cache = lock(&self.0);
        let first = cache.next - cache.newest.len() as u64;
        let skipped = usize::try_from(start.checked_sub(first)?).ok()?;
        let lengths = cache.lengths.len() - cache.newest.len();
        let lengths = cache.lengths.iter().skip(lengths + skipped);
        let entries = cache.newest.iter().skip(skipped).zip(lengths);

        let mut bytes = 0;
        let read: Vec<Entry> = entries
            .take_while(|(entry, length)| {
                let is_first = bytes == 0;
                bytes += **length as usize;
                entry.log_id.index < end && (is_first || bytes <= bytes_max)
            })
            .map(|(entry, _)| entry.clone())
            .collect();
        (!read.is_empty()).then_some(read)
    }

    /// Returns the last entry to purge from a log with more than `max` bytes, so that half of `max`
    /// is left.
    pub(crate) fn excess(&self, max: u64) -> Option<u64> {
        let cache = lock(&self.0);
        if cache.bytes <= max {
            return None;
        }
        let mut rest = cache.bytes;
        let removed = cache.lengths.iter().take_while(|bytes| {
            let is_excess = rest > max / 2;
            rest -= u64::from(**bytes);
            is_excess
        });
        let first = cache.next - cache.lengths.len() as u64;
        Some(first + removed.count() as u64 - 1)
    }
}

#[cfg(test)]
mod tests {
    use evermint_core::command::Batch;
    use evermint_core::time::UnixMs;
    use openraft::EntryPayload;

    use super::*;
    use crate::raft::stored::{EncodedBatch, StoredLogId};

    fn add(cache: &LogCache, index: u64, bytes: usize) {
        let stored_id = StoredLogId {
            term: 1,
            leader: 1,
            index,
        };
        let batch = Batch {
            at: UnixMs(1),
            proposals: vec![],
        };
        let entry = Entry {
            log_id: stored_id.into(),
            payload: EntryPayload::Normal(EncodedBatch::padded(&batch, bytes - ENTRY_OVERHEAD)),
        };
        cache.add(entry);
    }

    fn read(cache: &LogCache, start: u64, end: u64, bytes_max: usize) -> Option<Vec<u64>> {
        let entries = cache.read(start, end, bytes_max)?;
        Some(entries.iter().map(|entry| entry.log_id.index).collect())
    }

    #[test]
    fn half_of_the_longest_log_is_left() {
        let cache = LogCache::default();
        for index in 5..15 {
            add(&cache, index, 1_000);
        }
        assert_eq!(cache.excess(10_000), None);
        add(&cache, 15, 1_000);

        // Of 11 entries with 1,000 bytes each, 6 are purged and 5 stay.
        assert_eq!(cache.excess(10_000), Some(10));
        cache.purge(10);
        assert_eq!(cache.excess(5_000), None);
        assert_eq!(cache.excess(4_999), Some(13));
        cache.truncate(13);
        assert_eq!(cache.excess(2_000), None);
        assert_eq!(cache.excess(1_999), Some(12));
        cache.purge(100);
        assert_eq!(cache.excess(0), None);
        add(&cache, 101, 1_000);
        assert_eq!(cache.excess(0), Some(101));
    }

    #[test]
    fn the_newest_entries_are_read_from_memory() {
        let cache = LogCache::default();
        assert_eq!(read(&cache, 0, 9, 100), None);
        let quarter = usize::try_from(CACHE_BYTES / 4).unwrap();
        for index in 0..5 {
            add(&cache, index, quarter);
        }
        assert_eq!(
            read(&cache, 0, 1, 1),
            Some(vec![0]),
            "it is not on the disk"
        );
        cache.set_written(4);
        add(&cache, 5, quarter);
        assert_eq!(read(&cache, 1, 6, usize::MAX), None, "only four fit");
        assert_eq!(read(&cache, 2, 6, usize::MAX), Some(vec![2, 3, 4, 5]));
        assert_eq!(read(&cache, 3, 5, usize::MAX), Some(vec![3, 4]));
        assert_eq!(read(&cache, 2, 6, 2 * quarter), Some(vec![2, 3]));
        assert_eq!(read(&cache, 2, 6, 1), Some(vec![2]));
        cache.truncate(5);
        assert_eq!(read(&cache, 3, 6, usize::MAX), Some(vec![3, 4]));
        cache.purge(3);
        assert_eq!(read(&cache, 3, 6, usize::MAX), None);
        assert_eq!(read(&cache, 4, 6, usize::MAX), Some(vec![4]));
        assert_eq!(read(&cache, 5, 6, usize::MAX), None);
    }
}
