//! Syncs, locks, copies and removals of files and directories.

use std::fs::{self, File, TryLockError};
use std::path::Path;
use std::sync::Arc;
use std::time::{Duration, Instant};
use std::{io, thread};

use evermint_failpoint::{Defect, has_defect};
use tokio::sync::watch;

use super::error::StoreError;

/// How long to wait until another process has closed a data directory.
const LOCK_TIMEOUT: Duration = Duration::from_secs(5);

/// Syncs the content of a file of the log.
pub(crate) fn sync_log_file(file: &File) -> io::Result<()> {
    if has_defect(Defect::NoLogSync) {
        return Ok(());
    }
    file.sync_data()
}

/// The exclusive lock on a data directory. Everything that writes to the directory keeps a clone,
/// so the lock lasts until the last writer has finished.
#[derive(Clone, Default)]
pub(crate) struct Hold {
    // Declared first, so that the lock is released before `released` returns.
    _lock: Option<Arc<File>>,
    users: watch::Sender<()>,
}

impl Hold {
    /// Locks a directory. Blocks.
    ///
    /// # Errors
    /// [`StoreError::InUse`] if another process keeps it.
    pub(crate) fn lock(dir: &Path) -> Result<Self, StoreError> {
        Ok(Self {
            _lock: Some(Arc::new(lock(dir, File::try_lock)?)),
            users: watch::Sender::default(),
        })
    }

    /// Returns when every clone is dropped: everything is written, and the lock is released.
    pub(crate) fn released(&self) -> impl Future<Output = ()> + 'static + use<> {
        let mut users = self.users.subscribe();
        async move { while users.changed().await.is_ok() {} }
    }
}

/// Takes a shared lock on a file or a directory, so that no replica can start on it meanwhile.
/// Blocks.
///
/// # Errors
/// [`StoreError::InUse`] if there is one.
pub(crate) fn lock_shared(path: &Path) -> Result<File, StoreError> {
    lock(path, File::try_lock_shared)
}

fn lock(path: &Path, try_lock: fn(&File) -> Result<(), TryLockError>) -> Result<File, StoreError> {
    let failed = || StoreError::io(format!("lock {}", path.display()));
    let file = File::open(path).map_err(failed())?;
    let deadline = Instant::now() + LOCK_TIMEOUT;
    loop {
        match try_lock(&file) {
            Ok(()) => return Ok(file),
            Err(TryLockError::Error(error)) => return Err(failed()(error)),
            Err(TryLockError::WouldBlock) if Instant::now() > deadline => {
                return Err(StoreError::InUse(path.to_owned()));
            }
            Err(TryLockError::WouldBlock) => thread::sleep(Duration::from_millis(20)),
        }
    }
}

/// Creates a directory durably.
pub(crate) fn create_dir(path: &Path) -> Result<(), StoreError> {
    let what = || format!("create {}", path.display());
    fs::create_dir_all(path).map_err(StoreError::io(what()))?;
    let parent = path.parent().filter(|p| !p.as_os_str().is_empty());
    sync_dir(parent.unwrap_or(Path::new(".")))
}

/// Makes the entries of a directory durable.
pub(crate) fn sync_dir(path: &Path) -> Result<(), StoreError> {
    File::open(path)
        .and_then(|dir| dir.sync_all())
        .map_err(StoreError::io(format!("sync {}", path.display())))
}

/// Writes a whole file so that after a power cut either the old or the new one is there.
pub(crate) fn write_file(path: &Path, bytes: &[u8]) -> Result<(), StoreError> {
    let what = || format!("write {}", path.display());
    let new = path.with_extension("new");
    let written = File::create(&new).and_then(|mut file| {
        io::Write::write_all(&mut file, bytes)?;
        file.sync_all()
    });
    written.map_err(StoreError::io(what()))?;
    fs::rename(&new, path).map_err(StoreError::io(what()))?;
    sync_dir(path.parent().unwrap_or(Path::new(".")))
}

/// Removes a file or a directory, if it is there.
pub(crate) fn remove(path: &Path) -> Result<(), StoreError> {
    let removed = if path.is_dir() {
        fs::remove_dir_all(path)
    } else {
        fs::remove_file(path)
    };
    match removed {
        Err(e) if e.kind() != io::ErrorKind::NotFound => {
            Err(StoreError::io(format!("remove {}", path.display()))(e))
        }
        Ok(()) | Err(_) => Ok(()),
    }
}

/// Copies a file or a directory, without permissions: the source may be read-only. A missing one
/// stays missing.
pub(crate) fn copy(from: &Path, to: &Path) -> Result<(), StoreError> {
    let what = format!("copy {} to {}", from.display(), to.display());
    try_copy(from, to).map_err(StoreError::io(what))
}

fn try_copy(from: &Path, to: &Path) -> io::Result<()> {
    if from.is_dir() {
        fs::create_dir_all(to)?;
        for entry in fs::read_dir(from)? {
            let entry = entry?;
            try_copy(&entry.path(), &to.join(entry.file_name()))?;
        }
    } else if from.try_exists()? {
        io::copy(&mut File::open(from)?, &mut File::create(to)?)?;
    }
    Ok(())
}

/// The length of a file, or of all files in a directory.
pub(crate) fn bytes_in(path: &Path) -> u64 {
    match fs::read_dir(path) {
        Ok(entries) => entries.flatten().map(|entry| bytes_in(&entry.path())).sum(),
        Err(_) => fs::metadata(path).map_or(0, |file| file.len()),
    }
}
