//! Operations on the cluster as a whole: its status, settings, backups, members and join tokens.

pub(crate) mod audit;
mod audit_owners;
mod audit_subject;
pub(crate) mod diagnosis;
pub(crate) mod identity;
pub(crate) mod keys;
mod workspaces;

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use evermint_core::cluster_ca::{JoinTokenId, PinnedJoinToken, sha256};
use evermint_core::command::{Command, CreateJoinToken};
use evermint_core::command::{RecordBackup, RemoveReplica};
use evermint_core::id::ReplicaId;
use evermint_core::secret::Secret;
use evermint_core::settings::Settings;
use evermint_core::state::State;
use evermint_core::time::{CalendarMs, millis};
use evermint_core::version::Feature;
use zeroize::Zeroizing;

use super::Operations;
use crate::auth::caller::Call;
use crate::auth::roles::{Role, RoleTarget};
use crate::error::{self, Error};
use crate::ports::{BackupPieces, RaftStatus};

/// Default lifetime of a join token.
const JOIN_TOKEN_LIFETIME: Duration = Duration::from_secs(15 * 60);

/// The cluster, as this replica sees it.
pub(crate) struct ClusterStatus {
    pub(crate) raft: RaftStatus,
    pub(crate) state: Arc<State>,
    /// The hash of the state, which is equal on all replicas at the same position; only if
    /// requested.
    pub(crate) state_hash: Option<u64>,
    pub(crate) backup_retention: Duration,
}

/// A token that admits one replica.
pub(crate) struct IssuedJoinToken {
    pub(crate) join_token: PinnedJoinToken,
    pub(crate) expires_at: CalendarMs,
}

/// How long a backup waits for its audit record.
const RECORD_WAIT: Duration = Duration::from_secs(2);

impl Operations {
    pub(crate) async fn cluster_status(
        &self,
        call: &Call,
        consistent: bool,
        with_hash: bool,
    ) -> Result<ClusterStatus, Error> {
        call.require(Role::Reader, RoleTarget::Anywhere)?;
        let state = self.replica.read(consistent).await?;
        let state_hash = if with_hash {
            Some(hash(Arc::clone(&state)).await?)
        } else {
            None
        };
        Ok(ClusterStatus {
            raft: self.ports.control.status(),
            state,
            state_hash,
            backup_retention: self.ports.control.backup_retention(),
        })
    }

    /// Changes settings of the cluster, and returns all of them.
    pub(crate) async fn change_settings(
        &self,
        call: &Call,
        changes: BTreeMap<String, u64>,
    ) -> Result<Settings, Error> {
        let permit = call.require(Role::Admin, RoleTarget::Everywhere)?;
        let command = Command::change_settings(changes);
        Ok(self.propose(&permit, command).await?.state.settings())
    }

    /// Creates a backup of everything that was committed when the call began.
    pub(crate) async fn backup(&self, call: &Call) -> Result<BackupPieces, Error> {
        let permit = call.require(Role::Admin, RoleTarget::Everywhere)?;
        let state = self.replica.read(true).await?;

        // A cluster whose disks are full cannot write the record, and needs the backup all the more.
        if state.has(Feature::Custody) {
            let record = self.propose(&permit, Command::RecordBackup(RecordBackup {}));
            if !matches!(tokio::time::timeout(RECORD_WAIT, record).await, Ok(Ok(_))) {
                tracing::warn!(who = permit.origin().who, "a backup has no audit record");
            }
        }
        self.ports.control.backup(state).map_err(backup_failed)
    }

    /// Removes a replica from the cluster. Returns whether it was a member.
    pub(crate) async fn remove_replica(
        &self,
        call: &Call,
        removal: RemoveReplica,
    ) -> Result<bool, Error> {
        let permit = call.require(Role::Admin, RoleTarget::Everywhere)?;
        self.replica.admit_writer().await?;
        let control = &self.ports.control;
        let removed = control.remove_replica(Some(permit.origin()), removal).await;
        Ok(removed?)
    }

    /// Chooses these replicas as voters. Without any, the leader chooses them.
    pub(crate) async fn choose_voters(
        &self,
        call: &Call,
        voters: BTreeSet<ReplicaId>,
    ) -> Result<(), Error> {
        let permit = call.require(Role::Admin, RoleTarget::Everywhere)?;
        self.replica.admit_writer().await?;
        let control = &self.ports.control;
        Ok(control.choose_voters(Some(permit.origin()), voters).await?)
    }

    pub(crate) async fn create_join_token(
        &self,
        call: &Call,
        lifetime: Option<Duration>,
    ) -> Result<IssuedJoinToken, Error> {
        let permit = call.require(Role::Admin, RoleTarget::Everywhere)?;
        let mut token = Zeroizing::new([0; 32]);
        aws_lc_rs::rand::fill(&mut *token)
            .map_err(|_| error::internal("the system provides no random numbers"))?;
        let token = Secret::new(*token);
        let id = JoinTokenId(sha256(token.expose()));
        let lifetime_ms = millis(lifetime.unwrap_or(JOIN_TOKEN_LIFETIME));

        let command = Command::CreateJoinToken(CreateJoinToken { id, lifetime_ms });
        let state = self.propose(&permit, command).await?.state;
        let gone = || error::internal("the join token was already removed");
        let created = state.join_tokens.get(&id).ok_or_else(gone)?;
        let ca = state.cluster_ca.as_ref().ok_or_else(gone)?;

        Ok(IssuedJoinToken {
            join_token: PinnedJoinToken {
                ca_digest: sha256(&ca.certificate),
                token,
            },
            expires_at: state.date(created.expires_at),
        })
    }
}

/// Logs why a backup failed, and returns an error that refers the caller to the log.
pub(crate) fn backup_failed(problem: String) -> Error {
    tracing::error!(error = problem, "cannot make a backup");
    error::internal("cannot make the backup; see this replica's log")
}

/// Hashes every record on a separate thread.
async fn hash(state: Arc<State>) -> Result<u64, Error> {
    let hash = tokio::task::spawn_blocking(move || state.hash()).await;
    hash.map_err(|_| error::internal("cannot hash the state"))
}
