//! Opens the data directory of a replica: its identity, its Raft log and its state machine.
//!
//! Opening also creates a new directory, converts an older format, and repairs a damaged log where
//! that is safe. `storage/mod.rs` gives an overview of the files.

use std::collections::BTreeSet;
use std::path::Path;

use evermint_core::command::Command;
use evermint_core::id::TicketId;
use openraft::EntryPayload;

use crate::error::Error;
use crate::storage::durable::{Damage, Hold, StoreError, bytes_in, create_dir, remove, slots};
use crate::storage::format::{
    CHECKPOINT, DAMAGED_LOG, ERASED, FORMAT, GUARD, IDENTITY, LOG, LOST_DATA, MEMBER, STORE,
    check_format,
};
use crate::storage::identity::DiskIdentity;
use crate::storage::legacy;
use crate::storage::log::LogStore;
use crate::storage::log::guard::GuardClaims;
use crate::storage::log::scan::{self, Head};
use crate::storage::machine::Machine;
use crate::storage::salvage::{self, Salvage};
use crate::storage::state::checkpoint::Checkpoint;
use crate::storage::state::rebuild::StoreHome;
use crate::time::clock::SharedClock;

/// The files and directories that this crate keeps in a data directory. The identity is last, so
/// that an interrupted removal is resumed at the next start.
pub(crate) const FILES: [&str; 9] = [
    STORE,
    CHECKPOINT,
    LOG,
    DAMAGED_LOG,
    GUARD,
    ERASED,
    LOST_DATA,
    MEMBER,
    IDENTITY,
];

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
        blocking(move || Self::open_blocking(&path, cache, clock)).await
    }

    /// As [`open`](Self::open). Blocks.
    pub(crate) fn open_blocking(
        path: &Path,
        cache: u64,
        clock: SharedClock,
    ) -> Result<Self, Error> {
        check_format(path)?;
        create_dir(path)?;
        let hold = Hold::lock(path)?;
        salvage::finish_repair(path)?;

        let mut known = DiskIdentity::from_directory(path)?;
        if known.is_some_and(|identity| identity.left) {
            // The other replicas have all its data. If this removal is interrupted, the next start
            // continues it.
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

        let home = StoreHome {
            data_dir: path.to_owned(),
            installation: identity.installation,
            cache,
            hold: hold.clone(),
        };
        let open_log = || {
            legacy::upgrade(path, cache, &hold)?;
            LogStore::open(&path.join(LOG), &path.join(GUARD), hold.clone())
        };
        let mut log = match (open_log(), identity.member) {
            (Err(StoreError::Damaged(damage)), Some(me)) if !legacy::is_used(path) => {
                if !Salvage::read(&home)?.repair(me.replica)? {
                    return Err(damage.into());
                }
                tracing::warn!(%damage, "replaced a damaged log by what is intact; check this disk");
                open_log()?
            }
            (opened, _) => opened?,
        };

        let head = log.head();
        if head.installation != identity.installation {
            return Err(Damage::new("identity", "the log belongs to another installation").into());
        }
        identity.store(path)?;

        let checkpoint = Checkpoint::new(&path.join(CHECKPOINT), head.installation, hold.clone());
        let first = home.open(&checkpoint, &head)?;
        if first.index() > log.reader.last().map(|id| id.index) {
            // The state can be ahead of the log, because an entry is applied once a majority has
            // it, perhaps without this replica. Raft then purges the log up to the state, so the
            // checkpoint has to cover it.
            checkpoint.write(first.meta(), first.state())?;
        }
        log.follow(checkpoint.covered());

        let mut machine = Machine::start(first, home, checkpoint, clock)?;

        // Apply the entries that are known to be committed. The replica may need the addresses and
        // the certificates in them to find a leader.
        let end = log.committed.map_or(0, |index| index + 1);
        log.reader.for_each(machine.next_index(), end, |entries| {
            machine.try_apply(entries).map(drop)
        })?;
        log.reader.set_committed(machine.applied);

        Ok(Self {
            identity,
            log,
            machine,
            hold,
        })
    }

    /// The tickets that are open in the state, or are requested in the rest of the log.
    pub(crate) fn tickets(&self) -> Result<BTreeSet<TicketId>, StoreError> {
        let state = self.machine.views.state();
        let open = state
            .ticketed()
            .chain(state.credentials_in_doubt())
            .filter_map(|c| c.open_ticket());
        let mut tickets: BTreeSet<_> = open.map(|ticket| ticket.id).collect();
        self.log
            .reader
            .for_each(self.machine.next_index(), u64::MAX, |entries| {
                let batches = entries.into_iter().filter_map(|entry| match entry.payload {
                    EntryPayload::Normal(batch) => batch.decode().ok(),
                    _ => None,
                });
                for batch in batches {
                    for proposal in &batch.proposals {
                        if let Command::GrantTicket(grant) = &proposal.command {
                            tickets.insert(grant.ticket);
                        }
                    }
                }
                Ok(())
            })?;
        Ok(tickets)
    }
}

/// Runs blocking disk work outside of the async runtime's threads.
pub(crate) async fn blocking<T: Send + 'static>(
    work: impl FnOnce() -> Result<T, Error> + Send + 'static,
) -> Result<T, Error> {
    // sled panics on some kinds of damage.
    let done = evermint_runtime::on_disk(work).await;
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

/// Checks that a directory without an identity has only what an interrupted first start leaves.
/// Data must not get another identity.
fn check_unused(path: &Path) -> Result<(), Damage> {
    let guarded = GuardClaims::read(&path.join(GUARD)).unwrap_or_default();
    let is_used =
        guarded.vote.is_some() || guarded.last.is_some() || scan::has_segments(&path.join(LOG));
    if is_used || path.join(STORE).exists() || path.join(CHECKPOINT).exists() {
        Err(Damage::new("identity", "missing, but there are data"))
    } else {
        Ok(())
    }
}

/// The bytes of the log and the state.
pub(crate) fn bytes(path: &Path) -> u64 {
    FILES.iter().map(|name| bytes_in(&path.join(name))).sum()
}
