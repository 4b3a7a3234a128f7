//! Collects what is intact in a damaged data directory, and replaces its log where that is safe.
//!
//! The newest intact copy of the state, from the checkpoint or from sled, is the *base*. Log
//! entries with valid checksums continue it up to the first gap, and those after the gap are
//! *stranded*. A starting replica calls `repair`, which builds a new log without the stranded
//! entries, so that the leader can supply the rest. `evermint cluster recover` calls `into_state`,
//! which applies them too.

use std::collections::BTreeMap;
use std::fs;
use std::path::Path;
use std::sync::Arc;

use evermint_core::apply::apply_all;
use evermint_core::id::{InstallationId, ReplicaId};
use evermint_core::state::State;
use openraft::EntryPayload;

use crate::raft::stored::{Ballot, StoredLogId};
use crate::raft::{Entry, SnapshotMeta};
use crate::storage::durable::{StoreError, remove, slots, sync_dir, write_file};
use crate::storage::format::{CHECKPOINT, DAMAGED_LOG, FORMAT, GUARD, LOG, LOST_DATA, STORE};
use crate::storage::log::guard::GuardClaims;
use crate::storage::log::scan::{self, HEAD, Head};
use crate::storage::state::checkpoint::Checkpoint;
use crate::storage::state::rebuild::StoreHome;

/// The log while it is built, and the one that it replaces.
const NEW_LOG: &str = "log.new";
const OLD_LOG: &str = "log.old";

/// The intact parts of a data directory.
pub(crate) struct Salvage<'a> {
    dir: &'a Path,
    installation: InstallationId,
    checkpoint: Checkpoint,
    head: Option<Head>,
    guarded: Option<GuardClaims>,
    /// The newer of the states in sled and in the checkpoint.
    base: (SnapshotMeta, Arc<State>),
    /// The entries that continue `base`.
    entries: Vec<Entry>,
    /// The entries after the first missing one.
    stranded: BTreeMap<u64, Entry>,
}

impl<'a> Salvage<'a> {
    /// Reads every file of the data directory. Blocks.
    pub(crate) fn read(home: &'a StoreHome) -> Result<Self, StoreError> {
        let (dir, installation) = (&home.data_dir, home.installation);
        let checkpoint = Checkpoint::new(&dir.join(CHECKPOINT), installation, home.hold.clone());
        let (meta, state) = intact(checkpoint.read())?.unwrap_or_default();
        let mut base = (meta, Arc::new(state));
        let covered = base.0.last_log_id.map(|id| id.index);
        if home.path().exists()
            && let Ok(stored) = home.read(covered)
        {
            base = (stored.meta, stored.state);
        }

        let head: Option<Head> = intact(slots::read(&dir.join(LOG).join(HEAD), "log"))?;
        let mut found = scan::intact_entries(&dir.join(LOG))?;
        let mut last = base.0.last_log_id;
        let is_foreign = head.is_some_and(|head| head.installation != installation);

        // An older copy of the log can have entries that a later leader has replaced.
        let is_replaced =
            last.is_some_and(|id| found.get(&id.index).is_some_and(|entry| entry.log_id != id));
        found.retain(|index, entry| {
            !is_foreign
                && !is_replaced
                && last.is_none_or(|id| *index > id.index && entry.log_id > id)
        });

        // Take the entries that continue the base without a gap.
        let mut entries = Vec::new();
        while let Some(next) = found.first_entry()
            && *next.key() == last.map_or(0, |id| id.index + 1)
            && Some(next.get().log_id) > last
        {
            last = Some(next.get().log_id);
            entries.push(next.remove());
        }

        Ok(Self {
            dir,
            installation,
            checkpoint,
            head: head.filter(|_| !is_foreign),
            guarded: intact(GuardClaims::read(&dir.join(GUARD)))?,
            base,
            entries,
            stranded: found,
        })
    }

    fn last(&self) -> Option<StoredLogId> {
        let last = self.entries.last().map(|entry| entry.log_id);
        last.or(self.base.0.last_log_id).map(StoredLogId::from)
    }

    /// The newest entry of which any file has evidence. If that is beyond `last`, entries were
    /// lost.
    fn known(&self) -> Option<StoredLogId> {
        let stranded = self
            .stranded
            .values()
            .last()
            .map(|entry| entry.log_id.into());
        let guarded = self.guarded.and_then(|claims| claims.last);
        stranded
            .max(guarded)
            .max(self.head.and_then(|head| head.purged))
    }

    /// Replaces the log of the replica `me`. Returns `false`, and keeps the log, if data are
    /// missing that no other voter can supply. Blocks.
    pub(crate) fn repair(self, me: ReplicaId) -> Result<bool, StoreError> {
        let mut state = self.base.1.as_ref().clone();
        apply(&mut state, &self.entries)?;
        let mut memberships = self
            .entries
            .iter()
            .filter_map(|entry| match &entry.payload {
                EntryPayload::Membership(membership) => Some(membership),
                _ => None,
            });
        let membership = memberships
            .next_back()
            .unwrap_or(self.base.0.last_membership.membership());

        let is_alone = membership.voter_ids().all(|id| id == me.0);
        let has_entries = self.last() >= self.known();
        let has_format = self
            .guarded
            .map_or(self.head.is_some(), |claims| claims.format == FORMAT);
        if !has_format || !state.replicas.contains_key(&me) || (is_alone && !has_entries) {
            return Ok(false);
        }

        // If an entry or the vote may be lost, the replica must not vote until it has caught up
        // with a leader.
        let is_whole = has_entries && self.head.is_some() && self.guarded.is_some();
        if !is_alone && !is_whole {
            write_file(&self.dir.join(LOST_DATA), b"")?;
        }
        self.write().map(|()| true)
    }

    /// Writes the base as the checkpoint, and replaces the log and the guard record.
    fn write(self) -> Result<(), StoreError> {
        let last = self.last();

        // Keep the highest vote of which there is evidence. The last entry shows that this replica
        // followed its leader.
        let followed = last.map(|id| Ballot {
            term: id.term,
            candidate: id.leader,
            committed: true,
        });
        let votes = [
            followed,
            self.head.and_then(|head| head.vote),
            self.guarded.and_then(|claims| claims.vote),
        ];
        let head = Head {
            installation: self.installation,
            vote: votes
                .into_iter()
                .flatten()
                .max_by_key(|vote| (vote.term, vote.candidate, vote.committed)),
            purged: self.base.0.last_log_id.map(StoredLogId::from),
        };

        self.checkpoint.write(&self.base.0, &self.base.1)?;
        remove(&self.dir.join(STORE))?;
        scan::create(&self.dir.join(NEW_LOG), &head, &self.entries)?;
        finish_repair(self.dir)?;

        let claims = GuardClaims {
            format: FORMAT,
            vote: head.vote,
            last,
            purged: head.purged,
            // Entries of an older copy of the log may not be the ones that were committed.
            committed: self
                .guarded
                .filter(|claims| claims.last.map(|id| id.term) == last.map(|id| id.term))
                .and_then(|claims| claims.committed),
        };
        slots::create(&self.dir.join(GUARD), &claims)
    }

    /// The state after all intact entries, and descriptions of the changes that it may lack.
    pub(crate) fn into_state(mut self) -> Result<(State, Vec<String>), StoreError> {
        let last = self.last();
        for (index, entry) in scan::intact_entries(&self.dir.join(DAMAGED_LOG))? {
            if last.is_none_or(|last| index > last.index && StoredLogId::from(entry.log_id) > last)
            {
                self.stranded.entry(index).or_insert(entry);
            }
        }

        let mut state = self.base.1.as_ref().clone();
        apply(&mut state, &self.entries)?;
        let mut missing = Vec::new();
        if let Some(known) = self.known().filter(|known| Some(*known) > self.last()) {
            let (next, later) = (
                self.last().map_or(0, |id| id.index + 1),
                self.stranded.len() as u64,
            );
            missing.push(format!(
                "changes after {} may be missing, deletions and revocations too: {} entries of the log are lost; \
                 {later} later ones were applied where they still fit",
                date(&state),
                (known.index + 1).saturating_sub(next + later).max(1),
            ));
        } else if self.guarded.is_none() {
            missing.push(format!(
                "changes after {} may be missing: no intact file says where the log ended",
                date(&state)
            ));
        }
        apply(&mut state, self.stranded.values())?;
        Ok((state, missing))
    }
}

/// Puts a repaired log in its place, if one is complete, and removes what a repair has left.
/// Blocks.
pub(crate) fn finish_repair(dir: &Path) -> Result<(), StoreError> {
    let [log, new, old] = [LOG, NEW_LOG, OLD_LOG].map(|name| dir.join(name));
    if new.join(HEAD).exists() {
        let failed = || StoreError::io("replace the damaged log");

        // The entries behind the damage are the last copy if the other replicas never return.
        let kept = dir.join(DAMAGED_LOG);
        let is_needed = dir.join(LOST_DATA).exists() && !kept.exists();
        if log.exists() {
            fs::rename(&log, if is_needed { &kept } else { &old }).map_err(failed())?;
        }
        fs::rename(&new, &log).map_err(failed())?;
        sync_dir(dir)?;
    }
    remove(&new)?;
    remove(&old)
}

/// Applies the commands in `entries`.
pub(crate) fn apply<'a>(
    state: &mut State,
    entries: impl IntoIterator<Item = &'a Entry>,
) -> Result<(), StoreError> {
    for entry in entries {
        if let EntryPayload::Normal(batch) = &entry.payload {
            let batch = batch
                .decode()
                .map_err(|e| e.into_store_error(format!("log entry {}", entry.log_id.index)))?;
            apply_all(state, &batch.proposals, batch.at);
        }
    }
    Ok(())
}

/// Turns an error about damage into `None`, and passes other errors on.
fn intact<T>(read: Result<T, StoreError>) -> Result<Option<T>, StoreError> {
    match read {
        Err(StoreError::Damaged(_)) => Ok(None),
        read => read.map(Some),
    }
}

fn date(state: &State) -> jiff::Timestamp {
    let ms = state.date(state.meta.clock).0.cast_signed();
    jiff::Timestamp::from_millisecond(ms).unwrap_or_default()
}
