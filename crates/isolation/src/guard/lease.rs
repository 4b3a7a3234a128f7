//! Lets several runs share a directory that exists only while one of them needs it.
//!
//! Removing a mount point drops its mounts in all sandboxes, so only the last run may do that. The
//! lock ends with its process, so the next run cleans up after a crash.

use std::fs::{self, File};
use std::io::{self, ErrorKind};
use std::os::unix::fs::MetadataExt as _;
use std::path::{Path, PathBuf};

use serde::{Deserialize, Serialize};

use crate::paths::{Entry, file_id};

#[derive(Deserialize, Serialize)]
pub(super) struct Lease {
    pub(super) dir: PathBuf,
    #[serde(skip)]
    lock: Option<File>,
}

impl Lease {
    /// Creates the directory if it is missing. The command must not see it, or it could lock it.
    pub(super) fn take(dir: &Path) -> io::Result<Self> {
        loop {
            let entry = Entry::at(dir)?;
            if let Err(error) = fs::create_dir(entry.path())
                && error.kind() != ErrorKind::AlreadyExists
            {
                return Err(error);
            }
            let lock = match entry.open_directory() {
                Err(error) if error.kind() == ErrorKind::NotFound => continue,
                opened => opened?,
            };
            lock.lock_shared()?;

            // The last of the earlier runs may have removed it meanwhile.
            let locked = lock.metadata()?;
            if file_id(dir) == Some((locked.dev(), locked.ino())) {
                return Ok(Self {
                    dir: dir.to_owned(),
                    lock: Some(lock),
                });
            }
        }
    }

    /// If no other run has a lease, calls `empty`, and removes the directory if that has emptied it.
    pub(super) fn end(&mut self, empty: impl FnOnce(&Path)) {
        self.lock = None;
        if let Ok(entry) = Entry::at(&self.dir)
            && let Ok(lock) = entry.open_directory()
            && lock.try_lock().is_ok()
        {
            empty(&self.dir);
            let _ = fs::remove_dir(entry.path());
        }
    }
}
