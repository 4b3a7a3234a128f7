//! The gRPC service `evermint.v1.Cluster`: status, members, settings, backups and join tokens.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use evermint_core::cluster_ca::{JOIN_TOKEN_LIFETIME_MAX, JoinTokenId, PinnedJoinToken, sha256};
use evermint_core::command::{Command, CreateJoinToken, RecordBackup};
use evermint_core::id::{ReplicaId, Workspace};
use evermint_core::profile::Scope;
use evermint_core::secret::Secret;
use evermint_core::state::State;
use evermint_core::time::millis;
use evermint_core::version::Feature;
use evermint_proto::v1;
use evermint_protocol::voters::{VoterHealth, why_standby};
use tokio::sync::mpsc;
use tokio_stream::wrappers::ReceiverStream;
use tonic::Status;

use super::{encode, page};
use crate::auth::caller::{Call, Caller};
use crate::auth::roles::{Role, RoleTarget, Roles};
use crate::error::{self, Error};
use crate::operations::Operations;
use crate::operations::login::steps::random;
use crate::ports::RaftStatus;
use crate::replica_state::ReplicaState;
use crate::validate::RequestValidator;

/// Maximum number of pieces of a backup that wait to be sent. Each has about a megabyte.
const BACKUP_QUEUE_LENGTH: usize = 2;

pub(super) type BackupStream = ReceiverStream<Result<v1::BackupResponse, Status>>;

/// Default lifetime of a join token.
const JOIN_TOKEN_LIFETIME: Duration = Duration::from_secs(15 * 60);

/// How long a backup waits for its audit record.
const RECORD_WAIT: Duration = Duration::from_secs(2);

impl Operations {
    pub(crate) async fn get_cluster_status(
        &self,
        call: &Call,
        request: v1::GetClusterStatusRequest,
    ) -> Result<v1::GetClusterStatusResponse, Error> {
        call.require(Role::Reader, RoleTarget::Anywhere)?;
        let state = self.replica.read(request.consistent).await?;
        let state_hash = if request.state_hash {
            Some(hash(Arc::clone(&state)).await?)
        } else {
            None
        };
        let control = &self.ports.control;
        let mut status = encode_status(&state, &control.status(), &self.replica);
        status.state_hash = encode::text(state_hash.map(|hash| format!("{hash:016x}")));
        status.backup_retention_ms = millis(control.backup_retention());

        control.erase_up_to(evermint_core::id::Position(request.erase_up_to));
        if request.checks {
            status.checks = control.checks().await;
        }
        Ok(status)
    }

    pub(crate) async fn get_caller(
        &self,
        call: &Call,
        _: v1::GetCallerRequest,
    ) -> Result<v1::GetCallerResponse, Error> {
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

        Ok(v1::GetCallerResponse {
            name: call.caller.to_string(),
            roles: roles.collect(),
            expires_at_ms: expires_at.map(|at| at.0),
        })
    }

    /// The workspaces that the caller may read. A workspace has no record of its own, and exists
    /// while it contains an object.
    pub(crate) async fn list_workspaces(
        &self,
        call: &Call,
        request: v1::ListWorkspacesRequest,
    ) -> Result<v1::ListWorkspacesResponse, Error> {
        call.require(Role::Reader, RoleTarget::Anywhere)?;
        let state = self.state();
        let mut by_name: BTreeMap<&Workspace, v1::WorkspaceSummary> = BTreeMap::new();
        for provider in state.named_providers() {
            let counts = by_name.entry(&provider.workspace).or_default();
            if provider.is_connector() {
                counts.connectors += 1;
                counts.connections += state.connection_count_of(provider.id);
            } else {
                counts.providers += 1;
            }
        }

        for (workspace, count) in state.sandbox_counts() {
            by_name.entry(workspace).or_default().sandboxes += count;
        }

        for client in state.clients.values() {
            by_name.entry(&client.workspace).or_default().clients += 1;
        }

        // Webhooks and profiles are not counted, but their workspaces exist.
        for webhook in state.webhooks.all.values() {
            by_name.entry(&webhook.workspace).or_default();
        }

        for (scope, _) in state.profiles.keys() {
            if let Scope::Workspace(workspace) = scope {
                by_name.entry(workspace).or_default();
            }
        }

        by_name.retain(|workspace, _| call.require(Role::Reader, *workspace).is_ok());
        let all = by_name.into_iter().map(|(name, mut summary)| {
            summary.name = name.to_string();
            (name.to_string(), summary)
        });
        let (workspaces, next_page_token) =
            page::by_key(all, &request.page_token, request.page_size)?;
        Ok(v1::ListWorkspacesResponse {
            workspaces,
            next_page_token,
        })
    }

    pub(crate) async fn remove_replica(
        &self,
        call: &Call,
        request: v1::RemoveReplicaRequest,
    ) -> Result<v1::RemoveReplicaResponse, Error> {
        if request.replica == 0 {
            let problem = "must be the id of a replica, which starts at 1";
            return Err(error::invalid_field("replica", problem));
        }
        let removal = evermint_core::command::RemoveReplica {
            replica: ReplicaId(request.replica),
            keeps_grants: !request.give_up_grants,
            keeps_voters: !request.allow_single_voter,
        };

        let permit = call.require(Role::Admin, RoleTarget::Everywhere)?;
        self.replica.admit_writer().await?;
        let control = &self.ports.control;
        let removed = control
            .remove_replica(Some(permit.origin()), removal)
            .await?;
        Ok(v1::RemoveReplicaResponse { removed })
    }

    pub(crate) async fn change_settings(
        &self,
        call: &Call,
        request: v1::ChangeSettingsRequest,
    ) -> Result<v1::ChangeSettingsResponse, Error> {
        let permit = call.require(Role::Admin, RoleTarget::Everywhere)?;
        let command = Command::change_settings(request.changes.into_iter().collect());
        let state = self.propose(&permit, command).await?.state;
        Ok(v1::ChangeSettingsResponse {
            settings: Some(encode::settings(&state.settings())),
        })
    }

    /// Chooses these replicas as voters. Without any, the leader chooses them.
    pub(crate) async fn choose_voters(
        &self,
        call: &Call,
        request: v1::ChooseVotersRequest,
    ) -> Result<v1::ChooseVotersResponse, Error> {
        let voters = request.replicas.into_iter().map(ReplicaId).collect();
        let permit = call.require(Role::Admin, RoleTarget::Everywhere)?;
        self.replica.admit_writer().await?;
        let control = &self.ports.control;
        control.choose_voters(Some(permit.origin()), voters).await?;
        Ok(v1::ChooseVotersResponse {})
    }

    /// Creates a backup of everything that was committed when the call began.
    pub(crate) async fn backup(&self, call: &Call) -> Result<BackupStream, Error> {
        let permit = call.require(Role::Admin, RoleTarget::Everywhere)?;
        let state = self.replica.read(true).await?;

        // A cluster whose disks are full cannot write the record, and needs the backup all the more.
        if state.has(Feature::Custody) {
            let record = self.propose(&permit, Command::RecordBackup(RecordBackup {}));
            if !matches!(tokio::time::timeout(RECORD_WAIT, record).await, Ok(Ok(_))) {
                tracing::warn!(who = permit.origin().who, "a backup has no audit record");
            }
        }
        let pieces = self.ports.control.backup(state).map_err(backup_failed)?;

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
        Ok(ReceiverStream::new(receive))
    }

    pub(crate) async fn create_join_token(
        &self,
        call: &Call,
        request: v1::CreateJoinTokenRequest,
    ) -> Result<v1::CreateJoinTokenResponse, Error> {
        let mut fields = RequestValidator::default();
        let secs = request.lifetime_secs;
        let lifetime = fields.lifetime("lifetime_secs", secs, JOIN_TOKEN_LIFETIME_MAX);
        fields.finish(|| Some(()))?;

        let permit = call.require(Role::Admin, RoleTarget::Everywhere)?;
        let token = Secret::new(*random::<32>()?);
        let id = JoinTokenId(sha256(token.expose()));
        let lifetime_ms = millis(lifetime.unwrap_or(JOIN_TOKEN_LIFETIME));

        let command = Command::CreateJoinToken(CreateJoinToken { id, lifetime_ms });
        let state = self.propose(&permit, command).await?.state;
        let gone = || error::internal("the join token was already removed");
        let created = state.join_tokens.get(&id).ok_or_else(gone)?;
        let ca = state.cluster_ca.as_ref().ok_or_else(gone)?;

        let pinned = PinnedJoinToken {
            ca_digest: sha256(&ca.certificate),
            token,
        };
        Ok(v1::CreateJoinTokenResponse {
            token: pinned.expose(),
            expires_at_ms: state.date(created.expires_at).0,
            server_time_ms: self.replica.date().0,
        })
    }
}

fn encode_status(
    state: &State,
    raft: &RaftStatus,
    replica: &ReplicaState,
) -> v1::GetClusterStatusResponse {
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
                why_standby(
                    raft.voters.len(),
                    peer.health.unwrap_or(VoterHealth::Silent),
                )
                .to_owned()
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

        chosen_voters: state.meta.voters.iter().map(|id| id.0).collect(),
        tolerated_failures: raft
            .tolerated_failures
            .map(|n| u32::try_from(n).unwrap_or(u32::MAX)),
        staleness_ms: replica.view.staleness().map(millis),
        server_time_ms: replica.date().0,
        version: replica.limits.version.to_owned(),
        feature_level: state.meta.feature_level,

        deleted_position: Some(state.meta.destroyed.0),
        ..Default::default()
    }
}

/// Logs why a backup failed, and returns an error that refers the caller to the log.
fn backup_failed(problem: String) -> Error {
    tracing::error!(error = problem, "cannot make a backup");
    error::internal("cannot make the backup; see this replica's log")
}

/// Hashes every record on a separate thread.
async fn hash(state: Arc<State>) -> Result<u64, Error> {
    let hash = tokio::task::spawn_blocking(move || state.hash()).await;
    hash.map_err(|_| error::internal("cannot hash the state"))
}
