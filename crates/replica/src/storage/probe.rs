//! Tests whether the disk accepts writes and has free space. `membership::progress` runs the test
//! regularly, so that an idle replica also notices a failing disk.

use std::fs::{self, File};
use std::io::{self, ErrorKind};
use std::os::unix::fs::{FileExt as _, OpenOptionsExt as _};
use std::path::Path;
use std::time::Duration;

use evermint_core::time::MonoMs;

/// The file that each test overwrites.
const PROBE: &str = "probe";

/// The temporary file that tests for free space.
const ROOM: &str = "probe.new";

/// A disk without room for this many bytes is full: the log and the journal are about to fail.
const ROOM_BYTES: usize = 512 * 1024;

/// How often a write is retried while the disk is full.
pub(crate) const FULL_RETRY_INTERVAL: Duration = Duration::from_millis(500);

/// The size of a file system, in bytes.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct DiskSpace {
    /// What a process without privileges may still use; 0 if it can create no file.
    pub free: u64,
    /// Used and free.
    pub total: u64,
}

impl DiskSpace {
    /// Measures the file system that contains `path`. Blocks.
    ///
    /// # Errors
    /// The error of the system.
    pub fn measure(path: &Path) -> io::Result<Self> {
        let stats = rustix::fs::statvfs(path)?;
        let has_inodes = stats.f_files == 0 || stats.f_favail > 0;
        let blocks = if has_inodes { stats.f_bavail } else { 0 };
        Ok(Self {
            free: blocks.saturating_mul(stats.f_frsize),
            total: stats.f_blocks.saturating_mul(stats.f_frsize),
        })
    }
}

/// Syncs one write in `data_dir`. Blocks.
pub(crate) fn test(data_dir: &Path, now: MonoMs) -> io::Result<()> {
    if !has_room_for(data_dir, 0) {
        // The file system reports too little free space, but only a real write shows whether this
        // process may use its reserved blocks.
        let path = data_dir.join(ROOM);
        return sync(&path, &vec![1; ROOM_BYTES]).and(fs::remove_file(&path));
    }
    sync(&data_dir.join(PROBE), &now.0.to_be_bytes())
}

/// Whether the disk would still count as healthy after `bytes` more were written. Blocks.
pub(crate) fn has_room_for(data_dir: &Path, bytes: u64) -> bool {
    let is_short = |space: DiskSpace| space.total > 0 && space.free < bytes + ROOM_BYTES as u64;
    !DiskSpace::measure(data_dir).is_ok_and(is_short)
}

/// Whether a write has failed for lack of room.
pub(crate) fn is_full(error: &io::Error) -> bool {
    matches!(
        error.kind(),
        ErrorKind::StorageFull | ErrorKind::QuotaExceeded
    )
}

/// Whether a write has failed for lack of room or of file descriptors, and can succeed later.
pub(crate) fn is_shortage(error: &io::Error) -> bool {
    is_full(error) || evermint_runtime::open_files::are_exhausted(error)
}

fn sync(path: &Path, bytes: &[u8]) -> io::Result<()> {
    let mut options = File::options();
    options.write(true).create(true).truncate(false);
    let file = options.mode(0o600).open(path)?;
    file.write_all_at(bytes, 0)?;
    file.sync_data()
}
