//! The integration with openraft: its type parameters, and the path of a proposal into the log.
//!
//! `propose` retries a proposal until its outcome is known, `forward` sends it to the leader, and
//! `batch` writes it there.

pub(crate) mod batch;
pub(crate) mod digests;
pub(crate) mod forward;
pub(crate) mod instance;
pub(crate) mod leader_tasks;
pub(crate) mod leadership;
pub(crate) mod propose;
pub(crate) mod stored;

use evermint_core::command::{Answer, Command, Proposal};
use evermint_core::id::RequestId;
use openraft::EntryPayload;
use openraft::impls::leader_id_adv::LeaderId;
use serde::{Deserialize, Serialize};
use uuid::Uuid;

use crate::raft::stored::EncodedBatch;
use crate::storage::snapshot::SnapshotData;

openraft::declare_raft_types!(
    /// Each entry is a batch of proposals, with a batch of answers.
    pub(crate) TypeConfig:
        D = EncodedBatch,
        R = Vec<Answer>,
        NodeId = u64,
        Node = Peer,
);

type Leader = LeaderId<u64, u64>;
type Membership = openraft::Membership<u64, Peer>;
pub(crate) type Entry = openraft::Entry<Leader, EntryPayload<EncodedBatch, Membership>>;
pub(crate) type LogId = openraft::LogId<Leader>;
pub(crate) type Vote = openraft::Vote<Leader>;
pub(crate) type Metrics = openraft::RaftMetrics<TypeConfig>;
pub(crate) type Snapshot = openraft::Snapshot<Leader, Membership, SnapshotData>;
pub(crate) type SnapshotMeta = openraft::SnapshotMeta<Leader, Membership>;
pub(crate) type StoredMembership = openraft::StoredMembership<Leader, Membership>;

/// A member of the Raft cluster, as its membership records it.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Peer {
    /// The address at which it has joined or settled. The replicated state may have a newer one.
    pub(crate) address: String,
}

impl Peer {
    pub(crate) fn new(address: impl Into<String>) -> Self {
        Self {
            address: address.into(),
        }
    }
}

/// A proposal of this replica itself, which is sent only once.
pub(crate) fn own_proposal(command: Command) -> Proposal {
    Proposal {
        request: RequestId(Uuid::new_v4().as_u128()),
        by: None,
        command,
    }
}
