//! The data directory of a replica: its identity, its log with the guard record, and its state.

use std::path::Path;

use crate::error::Error;
use crate::storage::durable::{
    Damage, Hold, StoreError, SyncPolicy, bytes_in, create_dir, remove, slots,
};
use crate::storage::format::{CHECKPOINT, FORMAT, GUARD, IDENTITY, LOG, STORE, check_format};
use crate::storage::identity::DiskIdentity;
use crate::storage::legacy;
use crate::storage::log::LogStore;
use crate::storage::log::guard::GuardClaims;
use crate::storage::log::scan::{self, Head};
use crate::storage::machine::Machine;
use crate::storage::state::checkpoint::Checkpoint;
use crate::storage::state::rebuild::StorePlace;
use crate::time::clock::SharedClock;

/// The files of this crate, with the identity last.
pub(crate) const FILES: [&str; 5] = [STORE, CHECKPOINT, LOG, GUARD, IDENTITY];

/// Everything on the disk of a replica, open and checked.
pub(crate) struct DataDir {
    pub(crate) identity: DiskIdentity,
    pub(crate) log: LogStore,
    pub(crate) machine: Machine,
    pub(crate) hold: Hold,
}

impl DataDir {
    /// Opens the data directory, or creates a new one.
    ///
    /// # Errors
    /// As [`Node::start`](crate::Node::start).
    pub(crate) async fn open(path: &Path, cache: u64, clock: SharedClock) -> Result<Self, Error> {
        let path = path.to_owned();
        blocking(move || Self::open_blocking(&path, cache, SyncPolicy::Durable, clock)).await
    }

    /// As [`open`](Self::open). Blocks.
    pub(crate) fn open_blocking(
        path: &Path,
        cache: u64,
        policy: SyncPolicy,
        clock: SharedClock,
    ) -> Result<Self, Error> {
        check_format(path)?;
        create_dir(path)?;
        let hold = Hold::lock(path)?;
        let mut known = DiskIdentity::read(&path.join(IDENTITY))?;
        if known.is_some_and(|identity| identity.left) {
            // The other replicas have all its data. An interrupted removal continues.
            tracing::info!("this replica had left its cluster: it starts as a new one");
            for name in FILES {
                remove(&path.join(name))?;
            }
            known = None;
        }
        let identity = known.unwrap_or_else(DiskIdentity::new);
        if known.is_none() {
            check_unused(path)?;
            let head = Head {
                installation: identity.installation,
                vote: None,
                purged: None,
            };
            create(path, &head)?;
            // Written last: an identity means that all other files are complete.
            identity.write(&path.join(IDENTITY))?;
        }
        legacy::upgrade(path, cache, &hold)?;
        let mut log = LogStore::open(&path.join(LOG), &path.join(GUARD), policy, hold.clone())?;
        let head = log.head();
        if head.installation != identity.installation {
            return Err(Damage::new("identity", "the log belongs to another installation").into());
        }
        let checkpoint = Checkpoint::new(&path.join(CHECKPOINT), head.installation, hold.clone());
        let place = StorePlace {
            path: &path.join(STORE),
            cache,
            hold: &hold,
        };
        let first = place.open(&checkpoint, &head)?;
        if first.index() > log.last.map(|id| id.index) {
            // Entries are applied when a majority has them, perhaps without this replica. Raft purges the log up to there.
            checkpoint.write(first.meta(), first.state())?;
        }
        log.follow(checkpoint.covered());
        let mut machine = Machine::start(first, checkpoint, clock)?;
        // Without a leader, a replica needs the addresses and the certificates in these entries to find one.
        let end = log.committed.map_or(0, |index| index + 1);
        log.reader.for_each(machine.next_index(), end, |entries| {
            machine.try_apply(entries).map(drop)
        })?;
        Ok(Self {
            identity,
            log,
            machine,
            hold,
        })
    }
}

/// Runs work on the disk outside of the runtime.
pub(crate) async fn blocking<T: Send + 'static>(
    work: impl FnOnce() -> Result<T, Error> + Send + 'static,
) -> Result<T, Error> {
    // sled panics on some kinds of damage.
    let done = tokio::task::spawn_blocking(work).await;
    done.map_err(|e| Damage::new("store", e.to_string()))?
}

/// Creates a log without entries and its guard record.
pub(crate) fn create(path: &Path, head: &Head) -> Result<(), StoreError> {
    scan::create(&path.join(LOG), head, &[])?;
    let claims = GuardClaims {
        format: FORMAT,
        vote: head.vote,
        last: head.purged,
        purged: head.purged,
        committed: None,
    };
    slots::create(&path.join(GUARD), &claims)
}

/// Checks that a directory without an identity has only what an interrupted first start leaves. Data must not get
/// another identity.
fn check_unused(path: &Path) -> Result<(), Damage> {
    let guarded = GuardClaims::read(&path.join(GUARD)).unwrap_or_default();
    let is_used =
        guarded.vote.is_some() || guarded.last.is_some() || scan::has_segments(&path.join(LOG));
    match is_used || path.join(STORE).exists() || path.join(CHECKPOINT).exists() {
        true => Err(Damage::new("identity", "missing, but there are data")),
        false => Ok(()),
    }
}

/// The bytes of the log and the state.
pub(crate) fn bytes(path: &Path) -> u64 {
    FILES.iter().map(|name| bytes_in(&path.join(name))).sum()
}
