//! Opens and closes sled, the embedded database that holds a copy of the replicated state.
//!
//! sled overwrites old pages before their new copies are on the disk, so a power cut can leave
//! anything in its file. A store therefore gets a *mark*, an empty file in its directory, once it
//! is closed and synced. Opening it removes the mark. Nothing may depend on a store without the
//! mark.

use std::fs::{self, File};
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::{io, thread};

use evermint_core::version::Newer;

use super::error::{Damage, StoreError};
use super::files::{Hold, create_dir, remove, sync_dir, write_file};
use super::table::Table;

/// Version of the tables. A store with another one is refused.
const FORMAT: u32 = 1;

const META: &str = "meta";
const FORMAT_KEY: &[u8] = b"format";

/// The name of the mark.
const CLOSED: &str = "closed";

/// A sled database. Clones share it; dropping the last one closes it, and blocks.
#[derive(Clone)]
pub(crate) struct Store(Arc<StoreInner>);

struct StoreInner {
    db: sled::Db,
    // Dropped after `db`.
    closing: Closing,
}

/// Syncs and marks a store when it is dropped.
struct Closing {
    path: PathBuf,
    file: File,
    is_sound: AtomicBool,
    _hold: Hold,
}

impl Store {
    /// Whether the store in `path` was closed and synced after its last use.
    pub(crate) fn was_closed(path: &Path) -> bool {
        path.join(CLOSED).exists()
    }

    /// Removes the mark of the store in `path`, durably.
    pub(crate) fn unmark(path: &Path) -> Result<(), StoreError> {
        remove(&path.join(CLOSED))?;
        sync_dir(path)
    }

    /// Opens the store in `path`, or creates it there. Blocks.
    ///
    /// # Errors
    /// See [`StoreError`]; a panic of sled counts as damage.
    pub(crate) fn open(path: &Path, cache: u64, hold: Hold) -> Result<Self, StoreError> {
        create_dir(path)?;
        Self::unmark(path)?;
        let db = open_sled(path, cache)?;
        let file = File::open(path.join("db")).map_err(StoreError::io("open the database file"))?;

        let closing = Closing {
            path: path.to_owned(),
            file,
            is_sound: AtomicBool::new(false),
            _hold: hold,
        };
        let store = Self(Arc::new(StoreInner { db, closing }));
        store.check_format()?;
        Ok(store)
    }

    /// Sets whether the store's content is consistent, so that it gets its mark when it is closed.
    /// A newly opened store does not count as sound.
    pub(crate) fn set_sound(&self, is_sound: bool) {
        self.0.closing.is_sound.store(is_sound, Ordering::Relaxed);
    }

    fn check_format(&self) -> Result<(), StoreError> {
        let meta = self.table(META)?;
        match meta.get(FORMAT_KEY)? {
            Some(bytes) => {
                let found = bytes.try_into().map_or(0, u32::from_be_bytes);
                if found == FORMAT {
                    Ok(())
                } else {
                    Err(StoreError::Newer(Newer {
                        found,
                        known: FORMAT,
                    }))
                }
            }
            // A crash directly after the creation leaves an empty store without a format.
            None if self.is_empty()? => meta.put(FORMAT_KEY, &FORMAT.to_be_bytes()),
            None => Err(Damage::new("meta/format", "missing").into()),
        }
    }

    fn is_empty(&self) -> Result<bool, StoreError> {
        for name in self.0.db.tree_names() {
            let name = String::from_utf8_lossy(&name);
            if name != "__sled__default" && !self.table(&name)?.is_empty() {
                return Ok(false);
            }
        }
        Ok(true)
    }

    /// The table with the store's own metadata, such as its format and the pointer to the current
    /// table of the state.
    pub(crate) fn meta(&self) -> Result<Table, StoreError> {
        self.table(META)
    }

    /// A table by name, created if need be.
    pub(crate) fn table(&self, name: &str) -> Result<Table, StoreError> {
        let tree = self
            .0
            .db
            .open_tree(name)
            .map_err(StoreError::sled(format!("table {name}")))?;
        Ok(Table::new(tree, name, self))
    }

    /// Removes a table with all its records.
    pub(crate) fn drop_table(&self, name: &str) -> Result<(), StoreError> {
        self.0
            .db
            .drop_tree(name)
            .map(|_| ())
            .map_err(StoreError::sled(format!("table {name}")))
    }

    /// Writes everything to the disk. Blocks.
    pub(crate) fn sync(&self) -> Result<(), StoreError> {
        self.0.db.flush().map_err(StoreError::sled("database"))?;
        let synced = self.0.closing.file.sync_data();
        synced.map_err(StoreError::io("sync the database file"))
    }
}

impl Drop for StoreInner {
    fn drop(&mut self) {
        if thread::panicking() {
            // Closing would run the code that has panicked again, and a second panic ends the
            // process.
            std::mem::forget(self.db.clone());
        }
        if thread::panicking() || self.db.flush().is_err() {
            *self.closing.is_sound.get_mut() = false;
        }
    }
}

impl Drop for Closing {
    fn drop(&mut self) {
        if !*self.is_sound.get_mut() {
            return;
        }
        let synced = sync_all(&self.path).map_err(StoreError::io("sync the state store"));
        if let Err(error) = synced.and_then(|()| write_file(&self.path.join(CLOSED), b"")) {
            tracing::warn!(%error, "cannot close the state store; the next start rebuilds it");
        }
    }
}

fn sync_all(path: &Path) -> io::Result<()> {
    if path.is_dir() {
        for entry in fs::read_dir(path)? {
            sync_all(&entry?.path())?;
        }
    }
    File::open(path)?.sync_all()
}

/// Opens sled. Tries once more without sled's own snapshot files: they only shorten recovery, and
/// sled fails if one is incomplete.
fn open_sled(path: &Path, cache: u64) -> Result<sled::Db, StoreError> {
    // sled's background thread moves pages to reclaim space, for minutes after the last write. Without
    // it, sled reclaims only while it is written to, so the recorder replaces a store that has grown.
    let config = sled::Config::new()
        .path(path)
        .cache_capacity(cache)
        .flush_every_ms(None);
    let mut without_snapshots = false;
    loop {
        let config = config.clone();
        match thread::spawn(move || config.open()).join() {
            Ok(Ok(db)) => return Ok(db),
            Ok(Err(sled::Error::Corruption { .. })) | Err(_) if !without_snapshots => {
                tracing::warn!("the store does not open; trying without sled's snapshot files");
                remove_snapshots(path).map_err(StoreError::io("remove sled's snapshot files"))?;
                without_snapshots = true;
            }
            Ok(Err(e)) => return Err(StoreError::sled("database")(e)),
            Err(_) => return Err(Damage::new("database", "sled panicked on it").into()),
        }
    }
}

fn remove_snapshots(path: &Path) -> io::Result<()> {
    for entry in fs::read_dir(path)? {
        let entry = entry?;
        if entry.file_name().to_string_lossy().starts_with("snap.") {
            fs::remove_file(entry.path())?;
        }
    }
    Ok(())
}
