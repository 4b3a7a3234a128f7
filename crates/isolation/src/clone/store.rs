//! Names the clones in the user's state directory, and keeps two runs from using the same one.

use std::fs::{File, TryLockError};
use std::hash::{BuildHasher as _, RandomState};
use std::path::{Path, PathBuf};
use std::str::FromStr;
use std::time::{Duration, Instant};

use aws_lc_rs::digest::{SHA256, digest};

use crate::error::Error;
use crate::{failed, home};

const NAME_LENGTH_MAX: usize = 64;

/// How long to wait for a lock. After a run was killed, it is held until the sandbox is empty.
const LOCK_TIMEOUT: Duration = Duration::from_secs(3);
const LOCK_POLL_INTERVAL: Duration = Duration::from_millis(20);

/// The name of a clone within its project. It is safe in a path, a branch name and a shell.
#[derive(Clone, Debug, derive_more::Display)]
pub struct CloneName(String);

/// A text that is not a [`CloneName`].
#[derive(Debug, thiserror::Error)]
#[error("use up to {NAME_LENGTH_MAX} letters, digits, - and _, and begin with a letter or digit")]
pub struct InvalidCloneName;

impl CloneName {
    /// A name for a fresh clone.
    pub fn random() -> Self {
        Self(format!("{:010x}", RandomState::new().hash_one(0) >> 24))
    }

    /// Where the project at `root` has its clone of this name.
    pub(super) fn directory(&self, root: &Path, clones: &Path) -> PathBuf {
        let project = root.file_name().unwrap_or_default().to_string_lossy();
        let hash = digest(&SHA256, root.as_os_str().as_encoded_bytes());
        let hash = hex::encode(&hash.as_ref()[..6]);
        clones.join(format!("{project:.40}-{hash}-{self}"))
    }
}

impl FromStr for CloneName {
    type Err = InvalidCloneName;

    fn from_str(text: &str) -> Result<Self, InvalidCloneName> {
        let is_valid = text.len() <= NAME_LENGTH_MAX
            && text.starts_with(|c: char| c.is_ascii_alphanumeric())
            && text
                .chars()
                .all(|c| c.is_ascii_alphanumeric() || "-_".contains(c));
        is_valid
            .then(|| Self(text.to_owned()))
            .ok_or(InvalidCloneName)
    }
}

/// The clone that contains a real path.
pub(crate) fn enclosing<'a>(path: &'a Path, users_home: &Path) -> Option<&'a Path> {
    let clones = home::all_clones(users_home).canonicalize().ok()?;
    path.ancestors().find(|dir| dir.parent() == Some(&clones))
}

/// Reserves the clone at `dir`, which need not exist yet, for as long as the returned file is open.
/// That file is outside the clone, where the command cannot replace it.
pub(crate) fn lock(dir: &Path) -> Result<File, Error> {
    let locks = dir.with_file_name(".locks");
    home::create(&locks)?;
    let path = locks.join(dir.file_name().unwrap_or_default());
    let cannot_lock = |error| failed(format!("cannot lock {}: {error}", path.display()));
    let file = File::create(&path).map_err(cannot_lock)?;

    let began = Instant::now();
    while began.elapsed() < LOCK_TIMEOUT {
        match file.try_lock() {
            Ok(()) => return Ok(file),
            Err(TryLockError::WouldBlock) => std::thread::sleep(LOCK_POLL_INTERVAL),
            Err(TryLockError::Error(error)) => return Err(cannot_lock(error)),
        }
    }
    Err(failed(format!(
        "another run is using the clone in {}; wait until it exits, or give --clone another name",
        dir.display()
    )))
}
