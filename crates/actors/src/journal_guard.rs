//! Detects a mint journal that has lost files.
//!
//! A replica writes a journal entry before each request to an issuer, so after a restart, a missing
//! entry normally proves that no request was sent. That is wrong if a file was deleted, or if the
//! directory was restored from an older copy, and a spent refresh token could then be sent again.
//!
//! The *guard* is a file next to the journal's directory. It holds the id of the *session*, the run
//! of the process that writes the journal, and a digest of the journal's file names. At the next
//! start, a missing entry counts as proof only if the digest matches.
//!
//! The guard is not synced with each write. After a crash it can be out of date, which only means
//! that more requests count as possibly sent.

use std::fs::{self, File};
use std::io;
use std::os::unix::fs::FileExt as _;
use std::path::{Path, PathBuf};

use evermint_core::id::SessionId;
use xxhash_rust::xxh3::xxh3_64;

/// The length of the file: a session and a digest.
const GUARD_BYTES: u64 = 24;

/// The guard of the running session.
#[derive(Debug)]
pub(crate) struct JournalGuard {
    file: File,
    session: SessionId,
}

impl JournalGuard {
    /// The session that left the journal in `dir`, if the journal still has the files with this
    /// `digest`.
    pub(crate) fn last_session(dir: &Path, digest: u64) -> Option<SessionId> {
        let bytes = fs::read(path(dir)).ok()?;
        let (session, rest) = bytes.split_first_chunk()?;
        (rest == digest.to_be_bytes()).then_some(SessionId(u128::from_be_bytes(*session)))
    }

    /// Replaces the guard durably, so that the last session's journal is checked only once.
    pub(crate) fn create(dir: &Path, session: SessionId, digest: u64) -> io::Result<Self> {
        // Overwriting in place also works on a full disk.
        let file = File::options()
            .write(true)
            .create(true)
            .truncate(false)
            .open(path(dir))?;
        let guard = Self { file, session };
        guard.write(digest)?;
        guard.file.set_len(GUARD_BYTES)?;
        guard.file.sync_all()?;
        Ok(guard)
    }

    /// Removes the guard of an earlier session, if there is one.
    pub(crate) fn remove(dir: &Path) -> io::Result<()> {
        match fs::remove_file(path(dir)) {
            Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(()),
            removed => removed,
        }
    }

    /// Overwrites the digest in place, without syncing it.
    pub(crate) fn write(&self, digest: u64) -> io::Result<()> {
        let bytes = [&self.session.0.to_be_bytes()[..], &digest.to_be_bytes()].concat();
        self.file.write_all_at(&bytes, 0)
    }
}

/// A digest of file names that does not depend on their order.
pub(crate) fn digest<'a>(names: impl Iterator<Item = &'a String>) -> u64 {
    names.fold(0, |sum, name| sum ^ xxh3_64(name.as_bytes()))
}

fn path(dir: &Path) -> PathBuf {
    dir.with_extension("guard")
}
