//! Keeps git's configuration out of an isolated command's reach while the user goes on changing it.
//!
//! git replaces its configuration by renaming, and the kernel then drops every mount on that file.
//! But git follows a link first. So during a run, `config` is a link into the directory
//! `evermint-config`. Outside the sandbox, that has the real file, and inside it has the command's
//! copy. Nobody replaces the link, so the mount that *pins* it stays.
//!
//! Each step is atomic, and git works after any of them.

use std::fs;
use std::io::{self, ErrorKind};
use std::os::unix::fs::symlink;
use std::path::Path;
use std::time::{Duration, Instant};

use super::lease::Lease;
use crate::git::{CONFIG_DIRECTORY, CONFIG_FILES, config_file};
use crate::paths::Entry;

/// How long to wait for git, or for another run, to finish a change.
const LOCK_TIMEOUT: Duration = Duration::from_secs(2);
const LOCK_POLL_INTERVAL: Duration = Duration::from_millis(5);

/// Turns a configuration file into a link, unless it is one already. `lease` is that of its
/// `evermint-config`.
pub(super) fn link(path: &Path, lease: &Lease) -> io::Result<()> {
    let name = path.file_name().unwrap_or_default();
    while_locked(path, || {
        if config_file(path) != path {
            return Ok(());
        }

        let moved = Entry::at(&lease.dir.join(name))?;
        let link = Entry::at(&lease.dir.join(name).with_added_extension("link"))?;
        let original = Entry::at(path)?;

        // A run that was killed here may have left these.
        let _ = (moved.remove(), link.remove());
        fs::hard_link(original.path(), moved.path())?;
        symlink(Path::new(CONFIG_DIRECTORY).join(name), link.path())?;
        fs::rename(link.path(), original.path())
    })
}

/// Moves the files in `dir`, an `evermint-config`, back in place of their links.
pub(super) fn restore(dir: &Path) {
    for name in CONFIG_FILES {
        let (path, moved) = (dir.with_file_name(name), dir.join(name));

        // If this fails, the link goes on working, and the next run tries again.
        let _ = while_locked(&moved, || {
            if config_file(&path) == moved {
                fs::rename(Entry::at(&moved)?.path(), Entry::at(&path)?.path())
            } else {
                // An editor may have replaced the link by a newer version.
                Entry::at(&path)?.read()?;
                Entry::at(&moved)?.remove()
            }
        });
    }
}

/// Holds the lock that git takes for a file.
pub(super) fn while_locked(file: &Path, change: impl FnOnce() -> io::Result<()>) -> io::Result<()> {
    let lock = Entry::at(&file.with_added_extension("lock"))?;
    let began = Instant::now();
    while let Err(error) = lock.create(b"") {
        if error.kind() != ErrorKind::AlreadyExists || began.elapsed() > LOCK_TIMEOUT {
            return Err(error);
        }
        std::thread::sleep(LOCK_POLL_INTERVAL);
    }

    let changed = change();
    lock.remove().and(changed)
}
