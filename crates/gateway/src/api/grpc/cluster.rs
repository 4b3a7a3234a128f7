//! The gRPC service `evermint.v1.Cluster`: status, members, settings, backups and join tokens.

use std::collections::BTreeMap;

use evermint_core::cluster_ca::JOIN_TOKEN_LIFETIME_MAX;
use evermint_core::id::ReplicaId;
use evermint_core::time::millis;
use evermint_proto::v1;
use evermint_proto::v1::cluster_server::Cluster;
use evermint_protocol::voters::{VoterHealth, why_standby};
use tokio::sync::mpsc;
use tokio_stream::wrappers::ReceiverStream;
use tonic::{Request, Response, Status};

use super::{Services, encode, page, split_request};
use crate::auth::caller::Caller;
use crate::auth::roles::{Role, RoleTarget, Roles};
use crate::error;
use crate::operations::cluster::{ClusterStatus, backup_failed};
use crate::replica_state::ReplicaState;
use crate::validate::RequestValidator;

/// Maximum number of pieces of a backup that wait to be sent. Each has about a megabyte.
const BACKUP_QUEUE_LENGTH: usize = 2;

#[tonic::async_trait]
impl Cluster for Services {
    async fn get_cluster_status(
        &self,
        request: Request<v1::GetClusterStatusRequest>,
    ) -> Result<Response<v1::GetClusterStatusResponse>, Status> {
        let (call, request) = split_request(request)?;
        let status = self
            .operations
            .cluster_status(&call, request.consistent, request.state_hash);
        let replica = &self.operations.replica;
        let mut status = encode_status(&status.await?, replica);
        self.operations
            .ports
            .control
            .erase_up_to(evermint_core::id::Position(request.erase_up_to));
        if request.checks {
            status.checks = self.operations.ports.control.checks().await;
        }
        Ok(Response::new(status))
    }

    async fn get_caller(
        &self,
        request: Request<v1::GetCallerRequest>,
    ) -> Result<Response<v1::GetCallerResponse>, Status> {
        let (call, _) = split_request(request)?;
        let (roles, expires_at) = if let Caller::Operator(operator) = &call.caller {
            (operator.roles.clone(), operator.expires_at)
        } else {
            call.require(Role::Admin, RoleTarget::Everywhere)?;
            (Roles::admin(), None)
        };
        let roles = roles.each().map(|(workspace, role)| {
            (
                workspace.map_or("*", |w| w.as_str()).to_owned(),
                role.to_string(),
            )
        });

        Ok(Response::new(v1::GetCallerResponse {
            name: call.caller.to_string(),
            roles: roles.collect(),
            expires_at_ms: expires_at.map(|at| at.0),
        }))
    }

    async fn list_workspaces(
        &self,
        request: Request<v1::ListWorkspacesRequest>,
    ) -> Result<Response<v1::ListWorkspacesResponse>, Status> {
        let (call, request) = split_request(request)?;
        let all = self.operations.workspaces(&call)?.into_iter();
        let all = all.map(|(name, counts)| {
            let summary = v1::WorkspaceSummary {
                name: name.to_string(),
                providers: counts.providers,
                connectors: counts.connectors,
                connections: counts.connections,
                sandboxes: counts.sandboxes,
                clients: counts.clients,
            };
            (name.to_string(), summary)
        });
        let (workspaces, next_page_token) =
            page::by_key(all, &request.page_token, request.page_size)?;

        Ok(Response::new(v1::ListWorkspacesResponse {
            workspaces,
            next_page_token,
        }))
    }

    async fn remove_replica(
        &self,
        request: Request<v1::RemoveReplicaRequest>,
    ) -> Result<Response<v1::RemoveReplicaResponse>, Status> {
        let (call, request) = split_request(request)?;
        if request.replica == 0 {
            let problem = "must be the id of a replica, which starts at 1";
            return Err(error::invalid_field("replica", problem).into());
        }
        let removal = evermint_core::command::RemoveReplica {
            replica: ReplicaId(request.replica),
            keeps_grants: !request.give_up_grants,
            keeps_voters: !request.allow_single_voter,
        };
        let removed = self.operations.remove_replica(&call, removal).await?;
        Ok(Response::new(v1::RemoveReplicaResponse { removed }))
    }

    async fn change_settings(
        &self,
        request: Request<v1::ChangeSettingsRequest>,
    ) -> Result<Response<v1::ChangeSettingsResponse>, Status> {
        let (call, request) = split_request(request)?;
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
        let (call, request) = split_request(request)?;
        let voters = request.replicas.into_iter().map(ReplicaId).collect();
        self.operations.choose_voters(&call, voters).await?;
        Ok(Response::new(v1::ChooseVotersResponse {}))
    }

    type BackupStream = ReceiverStream<Result<v1::BackupResponse, Status>>;

    async fn backup(
        &self,
        request: Request<v1::BackupRequest>,
    ) -> Result<Response<Self::BackupStream>, Status> {
        let (call, _) = split_request(request)?;
        let pieces = self.operations.backup(&call).await?;
        let (send, receive) = mpsc::channel(BACKUP_QUEUE_LENGTH);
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
        let (call, request) = split_request(request)?;
        let mut fields = RequestValidator::default();
        let secs = request.lifetime_secs;
        let lifetime = fields.lifetime("lifetime_secs", secs, JOIN_TOKEN_LIFETIME_MAX);
        fields.finish(|| Some(()))?;
        let token = self.operations.create_join_token(&call, lifetime).await?;
        Ok(Response::new(v1::CreateJoinTokenResponse {
            token: token.join_token.expose(),
            expires_at_ms: token.expires_at.0,
            server_time_ms: self.operations.replica.date().0,
        }))
    }
}

fn encode_status(status: &ClusterStatus, replica: &ReplicaState) -> v1::GetClusterStatusResponse {
    let state = &status.state;
    let raft = &status.raft;
    let mut shard_counts: BTreeMap<ReplicaId, u32> = BTreeMap::new();
    for assignment in state.shards.values() {
        *shard_counts.entry(assignment.replica).or_default() += 1;
    }

    let replicas = state.replicas.values().map(|member| {
        let peer = raft.peers.get(&member.id).cloned().unwrap_or_default();
        v1::Replica {
            id: member.id.0,
            peer_address: member.peer_address.clone(),
            api_address: member.api_address.clone(),
            joined_at_ms: member.joined_at.0,
            voter: raft.voters.contains(&member.id),
            session: encode::text(peer.session),
            lag: peer.lag,
            version: peer.version.clone(),
            feature_level: peer.feature_level,
            last_heard_ms: peer.last_contact.map(millis),
            shards: shard_counts.get(&member.id).copied().unwrap_or_default(),
            erased_position: peer.purged.map(|position| position.0),
            clock_ahead_ms: peer.clock_ahead_ms,
            health: encode::health(peer.health).into(),
            last_backup_ms: peer.last_backup.map(|at| at.0),
            backup_problem: peer.backup_problem.clone(),
            problem: peer.impairment.map(|i| i.to_string()).unwrap_or_default(),
            standby_reason: if raft.voters.contains(&member.id) {
                String::new()
            } else if state.meta.voters.is_empty() {
                standby_reason(raft.voters.len(), peer.health)
            } else {
                "an operator chose the voters".to_owned()
            },
        }
    });
    let settings = state.meta.settings.as_ref();
    let shards = settings.map_or(0, |s| u32::from(s.shards));

    v1::GetClusterStatusResponse {
        replica: replica.id().0,
        session: replica.view.identity().1.to_string(),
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
        unowned_shards: shards.saturating_sub(shard_counts.values().sum()),
        counts: Some(v1::Counts {
            providers: (state.providers.len() - state.connection_count()) as u64,
            credentials: (state.credentials.len() - state.connection_count()) as u64,
            tickets: state.ticketed().count() as u64,
            routes: state.routes.len() as u64,
            sandboxes: state.sandboxes.len() as u64,
        }),
        state_hash: encode::text(status.state_hash.map(|hash| format!("{hash:016x}"))),
        checks: Vec::new(),
        chosen_voters: state.meta.voters.iter().map(|id| id.0).collect(),
        tolerated_failures: raft
            .tolerated_failures
            .map(|n| u32::try_from(n).unwrap_or(u32::MAX)),
        staleness_ms: replica.view.staleness().map(millis),
        server_time_ms: replica.date().0,
        version: replica.limits.version.to_owned(),
        feature_level: state.meta.feature_level,
        backup_retention_ms: millis(status.backup_retention),
        deleted_position: Some(state.meta.destroyed.0),
    }
}

/// Explains why the leader has not made a replica with this health a voter.
fn standby_reason(voters: usize, health: Option<VoterHealth>) -> String {
    why_standby(voters, health.unwrap_or(VoterHealth::Silent)).to_owned()
}
