//! Asks other replicas what they have committed. It needs no running Raft, so a replica can ask
//! before it starts.
//!
//! The members that a disk lists are not enough: a disk that was restored from a snapshot does not
//! know the replicas that joined later. So a survey also covers the configured peer addresses.
//!
//! `rejoin` runs the surveys and acts on their findings, and `respond` answers those of other
//! replicas.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use evermint_core::encoding::{decode, encode};
use evermint_core::id::ReplicaId;
use evermint_core::lineage::History;
use evermint_core::state::State;
use evermint_failpoint::{Defect, has_defect};
use evermint_proto::replica::v1 as wire;
use futures::future::{join, join_all};
use prost::Message as _;
use tokio::time::timeout;

use crate::local::Local;
use crate::membership::members;
use crate::network::peer_status::PeerStatus;
use crate::network::peers::{PeerClients, TrafficClass};
use crate::network::transport;
use crate::raft::LogId;
use crate::raft::instance::membership;
use crate::raft::stored::{from_wire, to_wire};
use crate::storage::identity::Member;
use crate::storage::trust::DiskTrust;

/// How long a starting replica waits for a peer that is cut off.
pub(crate) const START_TIMEOUT: Duration = Duration::from_secs(1);

/// How long a running replica waits. A first connection to a distant peer takes several round
/// trips.
const RESPONSE_TIMEOUT: Duration = Duration::from_secs(2);

/// The parts of a replica that a survey uses.
pub(crate) struct Survey<'a> {
    pub(crate) me: Member,
    pub(crate) peers: &'a PeerClients,
    pub(crate) peer_status: &'a PeerStatus,
    pub(crate) trust: &'a DiskTrust,
    pub(crate) timeout: Duration,
}

/// The result of a survey.
#[derive(Debug, Default)]
pub(crate) struct Findings {
    pub(crate) histories: BTreeMap<ReplicaId, PeerHistory>,
    /// Replicas of this cluster that this disk does not know, and that run but did not report their
    /// history.
    pub(crate) strangers: BTreeSet<ReplicaId>,
    /// Whether a member or a configured address did not respond.
    pub(crate) is_incomplete: bool,
    /// The standing of the cluster at each address that has proved one.
    pub(crate) standings: Vec<(String, wire::Standing)>,
}

/// What one peer has committed.
#[derive(Debug, Default)]
pub(crate) struct PeerHistory {
    pub(crate) committed: Option<LogId>,
    pub(crate) history: History,
    pub(crate) voters: BTreeSet<ReplicaId>,
    /// Whether the peer and this replica have each committed something that the other one lacks.
    pub(crate) conflicts: bool,
    /// The address at which the peer knows this replica.
    pub(crate) our_address: String,
}

impl<'a> Survey<'a> {
    pub(crate) fn from_local(local: &'a Local) -> Self {
        Self {
            me: local.me,
            peers: &local.peers,
            peer_status: &local.peer_status,
            trust: &local.trust,
            timeout: RESPONSE_TIMEOUT,
        }
    }

    /// Waits up to `limit` for the DNS lookups of all members and `configured` addresses.
    pub(crate) async fn look_up(&self, state: &State, configured: &[String], limit: Duration) {
        let mut addresses = configured.to_vec();
        addresses.extend(
            state
                .replicas
                .keys()
                .filter_map(|id| self.peer_status.address(*id)),
        );
        transport::look_up(addresses, limit).await;
    }

    /// Compares `state` with all members, and with the replicas at the `configured` addresses.
    pub(crate) async fn run(&self, state: &State, configured: &[String]) -> Findings {
        let configured = if has_defect(Defect::IgnoresConfiguredPeers) {
            &[]
        } else {
            configured
        };
        let members: BTreeMap<ReplicaId, String> = state
            .replicas
            .keys()
            .filter(|id| **id != self.me.replica)
            .filter_map(|id| Some((*id, self.peer_status.address(*id)?)))
            .collect();
        let hellos = join_all(configured.iter().map(|address| self.hello(address)));
        let (mut histories, hellos) = join(self.ask_all(state, &members), hellos).await;

        // The remaining replicas have moved, or have joined since this disk was written.
        let is_stranger = |id: &ReplicaId| id.0 >= state.meta.next_replica;
        let mut others = BTreeMap::new();
        for (address, hello) in configured.iter().zip(&hellos) {
            if let Some(hello) = hello
                && hello.cluster[..] == self.me.cluster.0.to_be_bytes()
                && let id = ReplicaId(hello.replica)
                && id != self.me.replica
                && (members.contains_key(&id) || is_stranger(&id))
                && !histories.contains_key(&id)
            {
                others.insert(id, address.clone());
            }
        }
        histories.extend(self.ask_all(state, &others).await);

        let is_silent = |id: &ReplicaId| !histories.contains_key(id);

        // A replica of another cluster may have taken the address of a member.
        let unlisted = members
            .iter()
            .filter(|(id, address)| is_silent(id) && !configured.contains(address));
        let unlisted = Vec::from_iter(unlisted.map(|(_, address)| address));
        let further = join_all(unlisted.iter().map(|address| self.hello(address))).await;
        let responses = configured
            .iter()
            .chain(unlisted)
            .zip(hellos.iter().chain(&further));
        let standings = responses.filter_map(|(address, hello)| {
            let standing = &hello.as_ref().filter(|h| !h.standing.is_empty())?.standing;
            Some((address.clone(), wire::Standing::decode(&standing[..]).ok()?))
        });

        Findings {
            standings: standings.collect(),
            strangers: others
                .into_keys()
                .filter(is_stranger)
                .filter(is_silent)
                .collect(),
            is_incomplete: hellos.contains(&None) || members.keys().any(is_silent),
            histories,
        }
    }

    pub(crate) async fn hello(&self, address: &str) -> Option<wire::HelloResponse> {
        timeout(self.timeout, self.peers.hello(address))
            .await
            .ok()?
            .ok()
    }

    async fn ask_all(
        &self,
        state: &State,
        replicas: &BTreeMap<ReplicaId, String>,
    ) -> BTreeMap<ReplicaId, PeerHistory> {
        let mut questions = Vec::new();
        for (id, address) in replicas {
            questions.push(async move { Some((*id, self.history(state, *id, address).await?)) });
        }
        join_all(questions).await.into_iter().flatten().collect()
    }

    /// Compares `state` with one replica. Returns `None` if it does not respond.
    pub(crate) async fn history(
        &self,
        state: &State,
        replica: ReplicaId,
        address: &str,
    ) -> Option<PeerHistory> {
        let request = wire::HistoryRequest {
            envelope: self.envelope(replica),
            committed: self.trust.log.committed().map(to_wire),
        };
        let mut client = self
            .peers
            .client(replica, address, TrafficClass::Bulk)
            .ok()?;

        let response = timeout(self.timeout, client.get_history(request)).await;
        let response = response.ok()?.ok()?.into_inner();
        let mut peer = PeerHistory {
            committed: response.committed.map(from_wire),
            history: decode(&response.history).ok()?,
            voters: response.voters.into_iter().map(ReplicaId).collect(),
            conflicts: response.conflicts,
            our_address: response.caller_address,
        };

        // Only the side with the longer log can look up the other's newest entry, so both sides
        // check.
        peer.conflicts |= peer
            .committed
            .is_some_and(|id| self.trust.log.rules_out(id));
        peer.conflicts |= History::from_state(state).conflicts_with(&peer.history);
        peer.conflicts &= !has_defect(Defect::FollowsAnyHistory);
        Some(peer)
    }

    /// Asks `replica` at `address` where its log ends. `None` if it does not respond, or refuses
    /// the call.
    pub(crate) async fn log_end(&self, replica: ReplicaId, address: &str) -> Option<wire::LogEnd> {
        let request = wire::ReadIndexRequest {
            envelope: self.envelope(replica),
        };
        let mut client = self
            .peers
            .client(replica, address, TrafficClass::Bulk)
            .ok()?;
        let response = timeout(self.timeout, client.get_log_end(request))
            .await
            .ok()?;
        Some(response.ok()?.into_inner())
    }

    /// An envelope without this process's address. If this process is a copy of a running replica,
    /// peers must keep sending to the original.
    fn envelope(&self, to: ReplicaId) -> Option<wire::Envelope> {
        let mut envelope = self.peer_status.envelope(to)?;
        envelope.address.clear();
        Some(envelope)
    }
}

/// Responds to the survey of another replica.
pub(crate) fn respond(local: &Local, request: &wire::HistoryRequest) -> wire::HistoryResponse {
    let log = &local.trust.log;
    let caller = request
        .envelope
        .as_ref()
        .map(|envelope| ReplicaId(envelope.from));
    let voters = members::voters(&membership(&local.raft));

    let conflicts = request
        .committed
        .is_some_and(|id| log.rules_out(from_wire(id)));
    if conflicts {
        tracing::warn!(
            replica = caller.map(|id| id.0),
            "another replica has changes that conflict with this one's history; keep its data directory, and see \
             \"Conflicting histories\" in docs/guides/troubleshooting.md"
        );
    }

    wire::HistoryResponse {
        committed: log.committed().map(to_wire),
        history: encode(&History::from_state(&local.views.state())).into(),
        conflicts,
        voters: voters.into_iter().map(|id| id.0).collect(),
        caller_address: caller.and_then(|id| local.address(id)).unwrap_or_default(),
    }
}
