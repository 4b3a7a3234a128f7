//! Creates the directory of a log, and reads and checks a whole log at startup.
//!
//! The directory has the segments with the entries, and the file `head` with the vote and the last
//! purged entry. The check compares them with the claims of the guard record, to detect that synced
//! data was lost.

use std::path::Path;

use evermint_core::id::InstallationId;
use serde::{Deserialize, Serialize};

use super::guard::GuardClaims;
pub(crate) use super::segments::intact_entries;
use super::segments::{Segments, damage};
use crate::raft::stored::{Ballot, StoredLogId};
use crate::raft::{Entry, Vote};
use crate::storage::durable::{Damage, StoreError, create_dir, remove, slots};

/// The name of the file with the [`Head`].
pub(crate) const HEAD: &str = "head";

/// Maximum number of entries in one write of a new log.
const WRITE_ENTRIES: usize = 1_000;

/// The metadata of a log, which is stored beside its entries.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Head {
    /// The data directory that the log belongs to.
    pub(crate) installation: InstallationId,
    pub(crate) vote: Option<Ballot>,
    /// The last purged entry.
    pub(crate) purged: Option<StoredLogId>,
}

/// An intact log.
pub(crate) struct Scanned {
    pub(crate) head: Head,
    /// The last entry, stored or purged.
    pub(crate) last: Option<StoredLogId>,
    pub(super) segments: Segments,
}

/// Replaces `dir` by a log with this content. Blocks.
pub(crate) fn create(dir: &Path, head: &Head, entries: &[Entry]) -> Result<(), StoreError> {
    remove(dir)?;
    create_dir(dir)?;
    let segments = Segments::scan(dir, None, |_| Ok(()))?;
    for entries in entries.chunks(WRITE_ENTRIES) {
        segments
            .append(entries)
            .map_err(StoreError::io("write the log"))?;
    }
    slots::create(&dir.join(HEAD), head)
}

/// Whether the log in `dir` has files with entries.
pub(crate) fn has_segments(dir: &Path) -> bool {
    let mut files = std::fs::read_dir(dir).into_iter().flatten().flatten();
    files.any(|file| {
        file.path()
            .extension()
            .is_some_and(|suffix| suffix == "log")
    })
}

/// Passes each entry of the log in `dir` to `found`. Changes nothing. Blocks.
///
/// # Errors
/// [`Damage`] if an entry is missing, a term decreases, or the log has less than `guarded`.
pub(crate) fn scan(
    dir: &Path,
    guarded: &GuardClaims,
    mut found: impl FnMut(Entry),
) -> Result<Scanned, StoreError> {
    let head: Head = slots::read(&dir.join(HEAD), "log")?;
    let purged = head.purged.map(|id| id.index);
    let mut last = head.purged;
    let segments = Segments::scan(dir, purged, |entry| {
        let id = StoredLogId::from(entry.log_id);
        if Some(id.index) <= purged {
            return Ok(());
        }

        let next = last.map_or(0, |last| last.index + 1);

        // The first log of a cluster begins at 0 or 1.
        let begins = last.is_none() && id.index <= 1;
        if id.index != next && !begins {
            return Err(damage(next, "missing").into());
        }
        if last.is_some_and(|last| id.term < last.term) {
            return Err(damage(next, "of an older term than the entry before it").into());
        }
        if guarded
            .last
            .is_some_and(|claimed| claimed.index == id.index && claimed != id)
        {
            return Err(damage(id.index, "not the one that was acknowledged").into());
        }
        last = Some(id);
        found(entry);
        Ok(())
    })?;

    check_guard(guarded, &head, last)?;
    Ok(Scanned {
        head,
        last,
        segments,
    })
}

/// Checks that the log has at least the vote, the purge and the last entry that the guard record
/// claims.
fn check_guard(
    guarded: &GuardClaims,
    head: &Head,
    last: Option<StoredLogId>,
) -> Result<(), Damage> {
    if let Some(vote) = guarded.vote
        && !head
            .vote
            .is_some_and(|found| Vote::from(found) >= Vote::from(vote))
    {
        let problem = format!("the guard knows a later vote, in term {}", vote.term);
        return Err(Damage::new("vote", problem));
    }
    if guarded.purged > head.purged {
        return Err(Damage::new("log", "the guard knows a later purge"));
    }
    match guarded.last {
        Some(claimed) if last.is_none_or(|last| last.index < claimed.index) => {
            let end = last.map_or("is empty".to_owned(), |last| {
                format!("ends at {}", last.index)
            });
            Err(damage(
                claimed.index,
                format!("acknowledged, but the log {end}"),
            ))
        }
        Some(_) | None => Ok(()),
    }
}
