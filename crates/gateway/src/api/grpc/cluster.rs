//! `evermint.v1.Cluster`.

use std::collections::BTreeMap;

use evermint_core::admission::JOIN_TOKEN_LIFETIME_MAX;
use evermint_core::id::ReplicaId;
use evermint_core::time::millis;
use evermint_proto::v1;
use evermint_proto::v1::cluster_server::Cluster;
use evermint_protocol::voters::{VoterHealth, why_standby};
use tokio::sync::mpsc;
use tokio_stream::wrappers::ReceiverStream;
use tonic::{Request, Response, Status};

use super::{Services, encode, open};
use crate::operations::cluster::{ClusterStatus, backup_failed};
use crate::validate::RequestValidator;

/// Pieces of a backup that wait to be sent, of about a megabyte each.
const BACKUP_PIECES: usize = 2;

#[tonic::async_trait]
impl Cluster for Services {
    async fn get_cluster_status(
        &self,
        request: Request<v1::GetClusterStatusRequest>,
    ) -> Result<Response<v1::GetClusterStatusResponse>, Status> {
        let (call, request) = open(request)?;
        let status = self
            .operations
            .cluster_status(&call, request.consistent, request.state_hash);
        let status = status.await?;
        let replica = &self.operations.replica;
        Ok(Response::new(v1::GetClusterStatusResponse {
            staleness_ms: replica.view.staleness().map(millis),
            server_time_ms: replica.date().0,
            version: replica.limits.version.to_owned(),
            ..encode_status(&status)
        }))
    }

    async fn remove_replica(
        &self,
        request: Request<v1::RemoveReplicaRequest>,
    ) -> Result<Response<v1::RemoveReplicaResponse>, Status> {
        let (call, request) = open(request)?;
        let mut fields = RequestValidator::default();
        if request.replica == 0 {
            fields.problem("replica", "must be the id of a replica, which starts at 1");
        }
        let replica = fields.finish(|| Some(ReplicaId(request.replica)))?;
        let removed = self.operations.remove_replica(&call, replica).await?;
        Ok(Response::new(v1::RemoveReplicaResponse { removed }))
    }

    async fn change_settings(
        &self,
        request: Request<v1::ChangeSettingsRequest>,
    ) -> Result<Response<v1::ChangeSettingsResponse>, Status> {
        let (call, request) = open(request)?;
        let changes = request.changes.into_iter().collect();
        let settings = self.operations.change_settings(&call, changes).await?;
        Ok(Response::new(v1::ChangeSettingsResponse {
            settings: Some(encode::settings(&settings)),
        }))
    }

    async fn choose_voters(
        &self,
        request: Request<v1::ChooseVotersRequest>,
    ) -> Result<Response<v1::ChooseVotersResponse>, Status> {
        let (call, request) = open(request)?;
        let voters = request.replicas.into_iter().map(ReplicaId).collect();
        self.operations.choose_voters(&call, voters).await?;
        Ok(Response::new(v1::ChooseVotersResponse {}))
    }

    type BackupStream = ReceiverStream<Result<v1::BackupResponse, Status>>;

    async fn backup(
        &self,
        request: Request<v1::BackupRequest>,
    ) -> Result<Response<Self::BackupStream>, Status> {
        let (call, _) = open(request)?;
        let pieces = self.operations.backup(&call).await?;
        let (send, receive) = mpsc::channel(BACKUP_PIECES);
        tokio::task::spawn_blocking(move || {
            for piece in pieces {
                let piece = piece.map_err(|problem| backup_failed(problem).into());
                let piece = piece.map(|data| v1::BackupResponse { data: data.into() });
                let is_last = piece.is_err();
                if send.blocking_send(piece).is_err() || is_last {
                    return;
                }
            }
        });
        Ok(Response::new(ReceiverStream::new(receive)))
    }

    async fn create_join_token(
        &self,
        request: Request<v1::CreateJoinTokenRequest>,
    ) -> Result<Response<v1::CreateJoinTokenResponse>, Status> {
        let (call, request) = open(request)?;
        let mut fields = RequestValidator::default();
        let secs = request.lifetime_secs;
        let lifetime = fields.lifetime("lifetime_secs", secs, JOIN_TOKEN_LIFETIME_MAX);
        fields.finish(|| Some(()))?;
        let token = self.operations.create_join_token(&call, lifetime).await?;
        Ok(Response::new(v1::CreateJoinTokenResponse {
            token: token.ticket.expose(),
            expires_at_ms: token.expires_at.0,
            server_time_ms: self.operations.replica.date().0,
        }))
    }
}

fn encode_status(status: &ClusterStatus) -> v1::GetClusterStatusResponse {
    let (state, raft) = (&status.state, &status.raft);
    let mut owned: BTreeMap<ReplicaId, u32> = BTreeMap::new();
    for assignment in state.shards.values() {
        *owned.entry(assignment.replica).or_default() += 1;
    }
    let replicas = state.replicas.values().map(|member| {
        let peer = raft.peers.get(&member.id).cloned().unwrap_or_default();
        v1::Replica {
            id: member.id.0,
            peer_address: member.peer_address.clone(),
            api_address: member.api_address.clone(),
            joined_at_ms: member.joined_at.0,
            voter: raft.voters.contains(&member.id),
            session: peer.session.map(|s| s.to_string()).unwrap_or_default(),
            lag: peer.lag,
            last_heard_ms: peer.last_contact.map(millis),
            shards: owned.get(&member.id).copied().unwrap_or_default(),
            erased_position: peer.erased.map(|position| position.0),
            clock_ahead_ms: peer.clock_ahead_ms,
            health: encode::health(peer.health).into(),
            last_backup_ms: peer.last_backup.map(|at| at.0),
            backup_problem: peer.backup_problem.clone(),
            standby_reason: match raft.voters.contains(&member.id) {
                true => String::new(),
                false if !state.meta.voters.is_empty() => "an operator chose the voters".to_owned(),
                false => standby_reason(raft.voters.len(), peer.health),
            },
        }
    });
    let settings = state.meta.settings.as_ref();
    let shards = settings.map_or(0, |s| u32::from(s.shards));
    v1::GetClusterStatusResponse {
        replica: status.replica.0,
        session: status.session.to_string(),
        role: encode::role(raft.role).into(),
        term: raft.term,
        leader: raft.leader.map(|id| id.0),
        replicas: replicas.collect(),
        position: state.meta.position.0,
        last_log_index: raft.last_log_index,
        applied_index: raft.applied_index,
        snapshot_index: raft.snapshot_index,
        settings: settings.map(encode::settings),
        placement_version: state.meta.placement_version,
        unowned_shards: shards.saturating_sub(owned.values().sum()),
        counts: Some(v1::Counts {
            providers: count(state.providers.len()),
            credentials: count(state.credentials.len()),
            tickets: count(state.ticketed().count()),
            routes: count(state.routes.len()),
            sandboxes: count(state.sandboxes.len()),
        }),
        state_hash: status
            .state_hash
            .map(|hash| format!("{hash:016x}"))
            .unwrap_or_default(),
        chosen_voters: state.meta.voters.iter().map(|id| id.0).collect(),
        tolerated_failures: raft
            .tolerated_failures
            .map(|n| u32::try_from(n).unwrap_or(u32::MAX)),
        ..Default::default()
    }
}

fn standby_reason(voters: usize, health: Option<VoterHealth>) -> String {
    why_standby(voters, health.unwrap_or(VoterHealth::Silent)).to_owned()
}

fn count(n: usize) -> u64 {
    u64::try_from(n).unwrap_or(u64::MAX)
}
