//! Checks a data directory without changing it, for `evermint doctor` and
//! `evermint cluster recover`.

use std::fs::{File, TryLockError};
use std::path::{Path, PathBuf};
use std::sync::Arc;

use evermint_core::state::State;

use crate::config::CACHE_BYTES;
use crate::error::Error;
use crate::storage::disk::{self, DataDir, FILES};
use crate::storage::durable::{Damage, StoreError, copy, lock_shared};
use crate::storage::format::{GUARD, STORE, check_format};
use crate::storage::identity::DiskIdentity;
use crate::storage::salvage;
use crate::time::clock::{SharedClock, SystemClock};

/// The content of a data directory.
#[derive(Debug)]
pub enum Inspection {
    /// No replica has used it, or its replica has left its cluster.
    Unused,
    /// A replica is running on it, so its store cannot be read.
    Running,
    /// The store opens. The state contains all entries of its log.
    Intact(Box<State>),
}

/// Opens a copy of `data_dir` as a start would. The copy is made in the empty directory `scratch`.
///
/// # Errors
/// The error with which a replica would refuse to start.
pub async fn inspect(data_dir: &Path, scratch: &Path) -> Result<Inspection, Error> {
    check_format(data_dir)?;
    let identity = DiskIdentity::from_directory(data_dir)?;
    if identity.is_none_or(|identity| identity.left) {
        return Ok(Inspection::Unused);
    }

    let is_locked = |file: File| matches!(file.try_lock_shared(), Err(TryLockError::WouldBlock));
    if locks(data_dir).flat_map(File::open).any(is_locked) {
        return if data_dir.join(GUARD).exists() {
            Ok(Inspection::Running)
        } else {
            Err(Damage::new("guard", "missing").into())
        };
    }
    let state = whole_state(data_dir, scratch).await?;
    Ok(Inspection::Intact(Box::new(state)))
}

/// What a running replica locks: its directory, or up to release 0.1.1 the file of sled.
fn locks(data_dir: &Path) -> impl Iterator<Item = PathBuf> {
    let paths = [data_dir.to_owned(), data_dir.join(STORE).join("db")];
    paths.into_iter().filter(|path| path.exists())
}

/// The state of a data directory after applying all entries of its log, since any of them may have
/// been acknowledged. Only a copy in the empty directory `scratch` is opened, so that the directory
/// stays usable for its cluster and its version.
pub(crate) async fn whole_state(data_dir: &Path, scratch: &Path) -> Result<State, Error> {
    copy_files(data_dir, scratch).await?;
    let clock = SharedClock::new(Arc::new(SystemClock));
    let disk = DataDir::open(scratch, CACHE_BYTES, clock).await?;
    let mut state = disk.machine.views.state().as_ref().clone();
    let applied = disk
        .log
        .reader
        .for_each(disk.machine.next_index(), u64::MAX, |entries| {
            salvage::apply(&mut state, &entries)
        });
    let released = disk.hold.released();
    drop(disk);
    released.await;
    applied?;
    Ok(state)
}

/// Copies the files of a replica that does not run.
pub(crate) async fn copy_files(data_dir: &Path, scratch: &Path) -> Result<(), Error> {
    check_format(data_dir)?;
    let (from, to) = (data_dir.to_owned(), scratch.to_owned());
    let copying = disk::blocking(move || {
        let locks: Result<Vec<File>, StoreError> =
            locks(&from).map(|path| lock_shared(&path)).collect();
        let _locks = locks?;
        for name in FILES {
            copy(&from.join(name), &to.join(name))?;
        }
        Ok(())
    });
    copying.await
}
