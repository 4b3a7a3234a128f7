//! Decides whether this replica may vote, lead or follow, given that its disk may have lost data or
//! been restored from an older snapshot.
//!
//! Raft is safe only if a replica remembers what it has acknowledged. `DiskTrust` collects the
//! evidence to the contrary, from the repair at startup, from the leader's appends and from surveys
//! of the peers. The handlers of votes and appends consult it before openraft sees a message, and
//! `membership::rejoin` drives the recovery.

use std::collections::BTreeSet;
use std::path::{Path, PathBuf};
use std::sync::Mutex;
use std::sync::atomic::{AtomicBool, Ordering};

use evermint_core::id::{ReplicaId, TicketId};
use evermint_runtime::lock;
use tokio::sync::Notify;

use crate::error::Error;
use crate::raft::{LogId, Vote};
use crate::storage::activity::DiskActivity;
use crate::storage::disk::{DataDir, blocking};
use crate::storage::durable::{remove, sync_dir, write_file};
use crate::storage::format::{DAMAGED_LOG, LOST_DATA};
use crate::storage::log::LogReader;

/// The evidence about one replica's disk.
pub(crate) struct DiskTrust {
    /// The path of the file that records a loss across restarts.
    mark: PathBuf,
    pub(crate) log: LogReader,
    pub(crate) activity: DiskActivity,
    loss: Mutex<Option<Loss>>,
    /// The newest entry that another replica has called committed.
    committed: Mutex<Option<LogId>>,
    /// The open tickets on the disk at the start.
    tickets: Mutex<BTreeSet<TicketId>>,
    /// The replicas whose committed history conflicts with this one. Their messages are ignored.
    forked: Mutex<BTreeSet<ReplicaId>>,
    /// The replicas that have called although this disk does not know them.
    strangers: Mutex<BTreeSet<ReplicaId>>,
    /// Whether this replica has to compare its history with more peers before it leads.
    awaits_peers: AtomicBool,
    /// Notified when a message suggests that histories conflict.
    pub(crate) suspicion: Notify,
}

/// The stages of recovery for a replica that has lost what it acknowledged.
#[derive(Clone, Copy)]
enum Loss {
    /// It may have forgotten a vote, so it could help a deposed leader to commit. It follows
    /// nobody.
    Found,
    /// A quorum of the others has confirmed this leader since. It follows that one, and later ones.
    CatchingUp(Vote),
}

impl DiskTrust {
    pub(crate) fn new(dir: &Path, disk: &DataDir) -> Result<Self, Error> {
        let mark = dir.join(LOST_DATA);
        Ok(Self {
            loss: Mutex::new(mark.exists().then_some(Loss::Found)),
            mark,
            log: disk.log.reader.clone(),
            activity: disk.log.activity.clone(),
            committed: Mutex::default(),
            tickets: Mutex::new(disk.tickets()?),
            forked: Mutex::default(),
            strangers: Mutex::default(),
            awaits_peers: AtomicBool::new(false),
            suspicion: Notify::new(),
        })
    }

    pub(crate) fn has_lost_data(&self) -> bool {
        lock(&self.loss).is_some()
    }

    pub(crate) fn started_with(&self, ticket: TicketId) -> bool {
        lock(&self.tickets).contains(&ticket)
    }

    /// Whether this replica may accept entries from `leader`. `acknowledged` is the newest entry
    /// that the leader says this replica has stored. If the log lacks it, this records the loss.
    pub(crate) fn may_follow(&self, leader: &Vote, acknowledged: Option<LogId>) -> bool {
        let mut loss = lock(&self.loss);

        // A missing entry is no loss if a later leader may have removed it.
        if loss.is_none() && acknowledged > self.last() && !self.log.has_vote_after(leader) {
            tracing::error!(
                "the disk has lost entries that this replica had acknowledged; it does not vote until it has them again"
            );
            lock(&self.tickets).clear();
            *loss = Some(Loss::Found);
        }
        match *loss {
            None => true,
            Some(Loss::Found) => false,
            Some(Loss::CatchingUp(confirmed)) => *leader >= confirmed,
        }
    }

    /// Whether this replica may vote for a candidate whose log ends with `last`.
    pub(crate) fn may_vote(&self, last: Option<LogId>) -> bool {
        // A restored replica can have a later term in a log that is too short, so the index counts
        // as well.
        let covers = |committed: LogId| {
            last.is_some_and(|last| last >= committed && last.index >= committed.index)
        };

        // What a peer has committed is irrelevant once this replica is on the other side of a fork.
        let of_peers = *lock(&self.committed);
        let of_peers = of_peers.filter(|id| !self.log.rules_out(*id));
        !self.has_lost_data() && of_peers.is_none_or(covers)
    }

    /// Whether this replica has everything that is known to be committed, so that it may stand for
    /// election, or count for the quorum of a read.
    pub(crate) fn is_complete(&self) -> bool {
        !self.awaits_peers.load(Ordering::Relaxed) && self.may_vote(self.last())
    }

    pub(crate) fn set_awaits_peers(&self, awaits: bool) {
        self.awaits_peers.store(awaits, Ordering::Relaxed);
    }

    /// Records a caller that this disk does not know, and asks for a comparison of histories.
    pub(crate) fn note_stranger(&self, caller: ReplicaId) {
        if lock(&self.strangers).insert(caller) {
            self.set_awaits_peers(true);
            self.suspicion.notify_one();
        }
    }

    pub(crate) fn strangers(&self) -> BTreeSet<ReplicaId> {
        lock(&self.strangers).clone()
    }

    pub(crate) fn is_forked(&self, replica: ReplicaId) -> bool {
        lock(&self.forked).contains(&replica)
    }

    /// Whether the last survey has found a peer with a conflicting history.
    pub(crate) fn has_opponents(&self) -> bool {
        !lock(&self.forked).is_empty()
    }

    pub(crate) fn set_forked(&self, replicas: BTreeSet<ReplicaId>) {
        *lock(&self.forked) = replicas;
    }

    /// Whether the log of `leader`, which contains the entries `ids`, lacks entries that this
    /// replica has committed.
    pub(crate) fn is_contradicted_by(
        &self,
        leader: &Vote,
        ids: impl IntoIterator<Item = LogId>,
    ) -> bool {
        // A deposed leader may well have entries that were never committed. Raft tells it to step
        // down.
        ids.into_iter().any(|id| self.log.rules_out(id)) && !self.log.has_vote_after(leader)
    }

    pub(crate) fn learn_committed(&self, id: Option<LogId>) {
        let mut committed = lock(&self.committed);
        *committed = id.max(*committed);
    }

    /// Records the loss on disk for the next start, because the leader's appends no longer reveal
    /// it once this replica follows again.
    pub(crate) async fn mark(&self) -> Result<(), Error> {
        let mark = self.mark.clone();
        blocking(move || Ok(write_file(&mark, b"")?)).await
    }

    /// Follows a leader that a quorum of the others has confirmed after the loss.
    pub(crate) fn follow(&self, leader: Vote) {
        *lock(&self.loss) = Some(Loss::CatchingUp(leader));
    }

    /// Completes the recovery, once the log has received everything that the leader had.
    pub(crate) async fn restored(&self) -> Result<(), Error> {
        self.activity.flushed().await;
        let mark = self.mark.clone();
        blocking(move || {
            remove(&mark.with_file_name(DAMAGED_LOG))?;
            remove(&mark)?;

            // A power cut must not bring the mark back. Two marked voters of three are no majority.
            Ok(sync_dir(mark.parent().unwrap_or(Path::new(".")))?)
        })
        .await?;
        *lock(&self.loss) = None;
        Ok(())
    }

    fn last(&self) -> Option<LogId> {
        self.log.last().map(LogId::from)
    }
}
