//! The storage and wire formats of Raft's log ids, votes, memberships and entries.
//!
//! They are separate from openraft's types, so that an upgrade of openraft cannot change what is
//! stored or sent.

use std::collections::{BTreeMap, BTreeSet};

use bytes::Bytes;
use evermint_core::command::Batch;
use evermint_core::encoding::{decode, encode_after};
use evermint_core::version::{self, Newer};
use evermint_proto::replica::v1 as wire;
use openraft::impls::leader_id_adv::LeaderId;
use openraft::{EntryPayload, Membership};
use serde::{Deserialize, Serialize};

use crate::raft::{Entry, LogId, Peer, StoredMembership, Vote};
use crate::storage::durable::{Damage, StoreError};

/// Position of an entry in the log, with the leader that wrote it.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub(crate) struct StoredLogId {
    pub(crate) term: u64,
    pub(crate) leader: u64,
    pub(crate) index: u64,
}

impl From<LogId> for StoredLogId {
    fn from(id: LogId) -> Self {
        Self {
            term: id.leader_id.term,
            leader: id.leader_id.node_id,
            index: id.index,
        }
    }
}

impl From<StoredLogId> for LogId {
    fn from(stored_id: StoredLogId) -> Self {
        Self::new(
            LeaderId {
                term: stored_id.term,
                node_id: stored_id.leader,
            },
            stored_id.index,
        )
    }
}

/// Converts a log id for a message.
pub(crate) fn to_wire(id: LogId) -> wire::LogId {
    wire::LogId {
        term: id.leader_id.term,
        leader: id.leader_id.node_id,
        index: id.index,
    }
}

/// Converts a log id from a message.
pub(crate) fn from_wire(id: wire::LogId) -> LogId {
    let leader = LeaderId {
        term: id.term,
        node_id: id.leader,
    };
    LogId::new(leader, id.index)
}

/// The stored form of a Raft vote. `committed` means that a quorum has elected the candidate.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Ballot {
    pub(crate) term: u64,
    pub(crate) candidate: u64,
    pub(crate) committed: bool,
}

impl From<Vote> for Ballot {
    fn from(vote: Vote) -> Self {
        Self {
            term: vote.leader_id.term,
            candidate: vote.leader_id.node_id,
            committed: vote.committed,
        }
    }
}

impl From<Ballot> for Vote {
    fn from(ballot: Ballot) -> Self {
        if ballot.committed {
            Self::new_committed(ballot.term, ballot.candidate)
        } else {
            Self::new(ballot.term, ballot.candidate)
        }
    }
}

/// Converts a vote for a message.
pub(crate) fn vote_to_wire(vote: Vote) -> wire::Ballot {
    wire::Ballot {
        term: vote.leader_id.term,
        candidate: vote.leader_id.node_id,
        committed: vote.committed,
    }
}

/// Converts a vote from a message.
pub(crate) fn vote_from_wire(ballot: wire::Ballot) -> Vote {
    Ballot {
        term: ballot.term,
        candidate: ballot.candidate,
        committed: ballot.committed,
    }
    .into()
}

/// A membership and the entry that set it.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Members {
    set_by: Option<StoredLogId>,
    configs: Vec<BTreeSet<u64>>,
    peers: BTreeMap<u64, Peer>,
}

impl Members {
    fn plain(membership: &Membership<u64, Peer>) -> Self {
        Self {
            set_by: None,
            configs: membership.get_joint_config().clone(),
            peers: membership.nodes().map(|(id, p)| (*id, p.clone())).collect(),
        }
    }

    fn membership(self) -> Membership<u64, Peer> {
        // A new replica has no voters yet.
        Membership::new(self.configs.clone(), self.peers.clone())
            .unwrap_or_else(|_| Membership::new_with_defaults(self.configs, self.peers.into_keys()))
    }
}

impl From<&StoredMembership> for Members {
    fn from(stored: &StoredMembership) -> Self {
        Self {
            set_by: stored.log_id().map(StoredLogId::from),
            ..Self::plain(stored.membership())
        }
    }
}

impl From<Members> for StoredMembership {
    fn from(members: Members) -> Self {
        Self::new(members.set_by.map(LogId::from), members.membership())
    }
}

/// Bytes that cannot be read.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub(crate) enum UnreadableBytes {
    /// A newer version wrote them.
    #[error(transparent)]
    Newer(#[from] Newer),
    /// They are damaged.
    #[error("{0} that cannot be read")]
    Damaged(&'static str),
}

impl UnreadableBytes {
    /// Converts to an error of one record: damage, unless a newer version wrote it.
    pub(crate) fn into_store_error(self, record: impl Into<String>) -> StoreError {
        match self {
            Self::Newer(newer) => newer.into(),
            Self::Damaged(_) => Damage::new(record, self.to_string()).into(),
        }
    }
}

// The first byte of an entry's payload says which kind it is.
const BLANK: u8 = 0;
const BATCH: u8 = 1;
const MEMBERS: u8 = 2;

/// Bytes before a batch: its kind, and the feature level (`u32`, big endian) that it may use.
const BATCH_HEAD: usize = 5;

/// A batch in its stored form: encoded once, by the leader that appends it, and decoded once on
/// each replica, where it is applied.
#[derive(Clone, PartialEq, Eq)]
pub(crate) struct EncodedBatch(Bytes);

impl EncodedBatch {
    /// A batch that uses features up to `level`.
    pub(crate) fn new(batch: &Batch, level: u32) -> Self {
        let mut head = vec![BATCH];
        head.extend_from_slice(&level.to_be_bytes());
        Self(batch.encode_after(head).into())
    }

    /// Returns a batch followed by zeros, with a length that a test chooses.
    #[cfg(test)]
    pub(crate) fn padded(batch: &Batch, len: usize) -> Self {
        let mut bytes = Self::new(batch, 1).0.to_vec();
        bytes.resize(len, 0);
        Self(bytes.into())
    }

    pub(crate) fn decode(&self) -> Result<Batch, UnreadableBytes> {
        let damaged = UnreadableBytes::Damaged("a batch");
        let (head, batch) = self.0.split_at_checked(BATCH_HEAD).ok_or(damaged)?;
        let level = head[1..].try_into().map_or(0, u32::from_be_bytes);
        version::check(level)?;
        Batch::decode(batch).map_err(|_| damaged)
    }
}

impl std::fmt::Debug for EncodedBatch {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        std::fmt::Display::fmt(self, f)
    }
}

impl std::fmt::Display for EncodedBatch {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        write!(f, "Batch({} bytes)", self.0.len())
    }
}

/// An entry's payload in its stored form.
pub(crate) fn payload_bytes(entry: &Entry) -> Bytes {
    match &entry.payload {
        EntryPayload::Blank => Bytes::from_static(&[BLANK]),
        EntryPayload::Normal(batch) => batch.0.clone(),
        EntryPayload::Membership(membership) => {
            let members = Members::plain(membership);
            encode_after(vec![MEMBERS], &members).into()
        }
    }
}

/// The entry at `id` with a payload in its stored form.
pub(crate) fn entry(id: LogId, payload: Bytes) -> Result<Entry, UnreadableBytes> {
    let payload = match payload.split_first() {
        Some((&BLANK, [])) => EntryPayload::Blank,
        Some((&BATCH, _)) => EntryPayload::Normal(EncodedBatch(payload)),
        Some((&MEMBERS, members)) => decode::<Members>(members)
            .map(|members| EntryPayload::Membership(members.membership()))
            .map_err(|_| UnreadableBytes::Damaged("a membership"))?,
        _ => return Err(UnreadableBytes::Damaged("a payload")),
    };
    Ok(Entry {
        log_id: id,
        payload,
    })
}

#[cfg(test)]
mod tests {
    use evermint_core::time::UnixMs;
    use evermint_core::version::FEATURE_LEVEL;

    use super::*;

    #[test]
    fn every_kind_of_entry_is_read_back() {
        let id: LogId = StoredLogId {
            term: 3,
            leader: 2,
            index: 7,
        }
        .into();
        let batch = Batch {
            at: UnixMs(5),
            proposals: vec![],
        };
        let peers = BTreeMap::from([(1, Peer::new("a:1")), (4, Peer::new("b:2"))]);
        let joint = vec![BTreeSet::from([1]), BTreeSet::from([1, 4])];
        for payload in [
            EntryPayload::Blank,
            EntryPayload::Normal(EncodedBatch::new(&batch, 1)),
            EntryPayload::Membership(Membership::new(joint, peers).unwrap()),
        ] {
            let whole = Entry {
                log_id: id,
                payload,
            };
            assert_eq!(entry(id, payload_bytes(&whole)), Ok(whole));
        }
        assert_eq!(EncodedBatch::new(&batch, 1).decode(), Ok(batch.clone()));
        let newer = EncodedBatch::new(&batch, FEATURE_LEVEL + 1);
        assert!(matches!(newer.decode(), Err(UnreadableBytes::Newer(_))));
        assert!(entry(id, Bytes::new()).is_err());
        assert!(entry(id, Bytes::from_static(&[9, 9])).is_err());
    }
}
