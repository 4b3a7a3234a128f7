//! The guard record: a separate file that states what the log must at least contain.
//!
//! A log that lost its newest entries looks like a shorter log, and a replica that votes with it
//! may lose acknowledged writes. So this file contains *claims*: the vote and the last entry that
//! are durable. A log with less is damaged.
//!
//! *Order of writes.* The guard never claims data that is not durable: a claim grows only after the
//! sync that covers it, and is reduced durably before entries are removed. So a crash at any point
//! is safe.
//!
//! *Cost.* Only truncations wait for the file. Other claims are written every 100 ms, so that a
//! commit and a vote need one sync instead of two. If a disk loses the last 100 ms in spite of a
//! successful sync, the guard does not detect it.

use std::io;
use std::path::Path;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Mutex};
use std::time::Duration;

use evermint_runtime::lock;
use serde::{Deserialize, Serialize};
use tokio::sync::mpsc;
use tokio::time::timeout;

use crate::raft::stored::{Ballot, StoredLogId};
use crate::storage::durable::slots::{self, SlotFile};
use crate::storage::durable::{Hold, StoreError};
use crate::storage::probe::is_full;

/// Time between two writes that nothing waits for.
const LAZY_WRITE_INTERVAL: Duration = Duration::from_millis(100);

/// The minimum content of the log.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct GuardClaims {
    /// The format of the data directory.
    pub(crate) format: u32,
    pub(crate) vote: Option<Ballot>,
    /// The last entry, stored or purged.
    pub(crate) last: Option<StoredLogId>,
    /// The last purged entry.
    pub(crate) purged: Option<StoredLogId>,
    /// Entries up to this index are committed, so a start may apply them. Not a claim: the log may
    /// end before it.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(crate) committed: Option<u64>,
}

impl GuardClaims {
    /// The claims in the file at `path`.
    pub(crate) fn read(path: &Path) -> Result<Self, StoreError> {
        slots::read(path, "guard")
    }
}

/// The guard record of one log. Clones share it. The last claims are written after all are dropped.
#[derive(Clone)]
pub(crate) struct Guard {
    shared: Arc<Shared>,
    _runs: mpsc::Sender<()>,
}

struct Shared {
    claims: Mutex<GuardClaims>,
    /// The file, and the claims in it.
    file: Mutex<(SlotFile, Option<GuardClaims>)>,
    has_failed: AtomicBool,
}

impl Guard {
    /// Opens the file at `path`, and starts the thread that writes `claims` and their later changes
    /// to it.
    pub(crate) fn open(path: &Path, claims: GuardClaims, hold: Hold) -> Result<Self, StoreError> {
        let shared = Arc::new(Shared {
            claims: Mutex::new(claims),
            file: Mutex::new((SlotFile::open(path)?, None)),
            has_failed: AtomicBool::new(false),
        });

        let (runs, mut ended) = mpsc::channel(1);
        let lazy = shared.clone();
        let write_lazily = async move {
            let _hold = hold;
            loop {
                let is_closed = timeout(LAZY_WRITE_INTERVAL, ended.recv()).await.is_ok();
                evermint_runtime::disk_latency().await;
                let has_failed = lazy.write().is_err_and(|error| !is_full(&error));
                if has_failed || is_closed {
                    return;
                }
            }
        };
        evermint_runtime::spawn_worker("evermint-guard", write_lazily)
            .map_err(StoreError::io("start the thread of the guard record"))?;
        Ok(Self {
            shared,
            _runs: runs,
        })
    }

    /// Changes the claims; they are written soon.
    ///
    /// # Errors
    /// If an earlier write failed.
    pub(crate) fn write_later(&self, change: impl FnOnce(&mut GuardClaims)) -> io::Result<()> {
        change(&mut lock(&self.shared.claims));
        if self.shared.has_failed.load(Ordering::Acquire) {
            Err(io::Error::other("the guard record could not be written"))
        } else {
            Ok(())
        }
    }

    /// Changes the claims, and returns when they are durable. Blocks.
    pub(crate) fn write_durably(&self, change: impl FnOnce(&mut GuardClaims)) -> io::Result<()> {
        self.write_later(change)?;
        self.shared.write()
    }
}

impl Shared {
    fn write(&self) -> io::Result<()> {
        let (file, written) = &mut *lock(&self.file);
        let claims = *lock(&self.claims);
        if *written == Some(claims) {
            return Ok(());
        }
        *written = None;
        file.write(&claims).inspect_err(|error| {
            // A copy-on-write file system needs space even to overwrite. The next write tries
            // again.
            if !is_full(error) {
                tracing::error!(%error, "cannot write the guard record");
                self.has_failed.store(true, Ordering::Release);
            }
        })?;
        *written = Some(claims);
        Ok(())
    }
}
