//! The traits through which the gateway uses Raft, the issuers and the network. The server crate
//! implements them.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use async_trait::async_trait;
use evermint_core::attachment::Narrowing;
use evermint_core::audit::Origin;
use evermint_core::command::RemoveReplica;
use evermint_core::credential::RefreshConfig;
use evermint_core::field::FieldError;
use evermint_core::id::{CredentialId, Name, Position, ReplicaId, TicketId, Workspace};
use evermint_core::network::IpNetwork;
use evermint_core::port::{Prober, ProposeError, Proposer, ShareAnswers, ShareHandler, StateView};
use evermint_core::profile::catalog::Catalog;
use evermint_core::secret::{Sealed, Secret};
use evermint_core::state::State;
use evermint_core::strategy::Strategy;
pub use evermint_protocol::status::{MemberRole, MemberStatus};
use evermint_seal::Keyring;

use crate::metrics::Metrics;

/// Everything that the gateway needs from other crates.
#[derive(Clone)]
pub struct Ports {
    /// Proposes commands to the log.
    pub proposer: Arc<dyn Proposer>,
    /// Reads the applied state.
    pub view: Arc<dyn StateView>,
    /// Encrypts and decrypts secrets.
    pub keyring: Arc<Keyring>,
    /// The built-in profiles.
    pub catalog: Arc<Catalog>,
    /// Checks refresh configurations.
    pub policy: Arc<dyn RefreshPolicy>,
    /// Runs dry runs.
    pub prober: Arc<dyn Prober>,
    /// Shows and changes the Raft group.
    pub control: Arc<dyn ClusterControl>,
    /// Responses of issuers that this replica could not read.
    pub responses: Arc<dyn StoredResponses>,
    /// Fetches the keys of the OpenID provider.
    pub web: Arc<dyn Web>,
    /// Counts calls.
    pub metrics: Metrics,
    /// The export of the audit trail, if sensitive calls depend on it.
    pub audit_export: Option<Arc<dyn AuditExport>>,
    /// The networks in which routes may use plain HTTP.
    pub http_networks: Vec<IpNetwork>,
    /// Computes the variables of a program that uses a shared agent.
    pub program_environment: fn(ProgramSetting<'_>) -> BTreeMap<String, String>,
}

/// What determines the variables of a program that uses a shared agent.
pub struct ProgramSetting<'a> {
    /// The bundle of its sandbox. The tokens only decide the shape of the placeholders.
    pub bundle: evermint_proto::v1::Bundle,
    /// The agent's scheme, host and port.
    pub url: &'a str,
    /// The secret of its sandbox.
    pub secret: &'a str,
    /// The directory in which it has the agent's public files.
    pub files: Option<&'a str>,
}

/// The export of the audit trail.
#[async_trait]
pub trait AuditExport: Send + Sync + 'static {
    /// Waits a few seconds until all records up to `position` are written.
    ///
    /// # Errors
    /// The reason why they are not written.
    async fn written(&self, position: Position) -> Result<(), String>;
}

/// The rules for refresh configurations. The binary connects it to the minter.
pub trait RefreshPolicy: Send + Sync + 'static {
    /// Whether `strategy` treats this material as secret. It is encrypted then, even if the request
    /// contains it as plain text.
    fn is_secret(&self, strategy: Strategy, material: &str) -> bool;

    /// Whether `strategy` uses this material.
    fn takes(&self, strategy: Strategy, material: &str) -> bool;

    /// The endpoints to which a mint sends the secrets.
    fn endpoints(
        &self,
        config: &RefreshConfig,
        _secrets: &BTreeMap<String, Secret>,
    ) -> Vec<String> {
        vec![config.token_url.clone()]
    }

    /// The canonical form of a narrowing of this refresh, for the sandbox or client `user`.
    ///
    /// # Errors
    /// The value that is malformed, or that asks for more than the refresh does.
    fn narrow(
        &self,
        _config: &RefreshConfig,
        _secrets: &BTreeMap<String, Secret>,
        wanted: Narrowing,
        _user: &Name,
    ) -> Result<Narrowing, FieldError> {
        Ok(wanted)
    }

    /// Returns every problem of a configuration, in the order of its fields: material that is
    /// missing, malformed or unknown, and a token endpoint that is not allowed. Problems of
    /// material have its name, others the field's name in `evermint.v1`.
    ///
    /// The replicas' configuration binds commands and token files to workspaces. `workspace` is the
    /// one whose editor calls; `None` for an editor of all workspaces, who may use all of them.
    fn check(
        &self,
        workspace: Option<&Workspace>,
        config: &RefreshConfig,
        secrets: &BTreeMap<String, Secret>,
    ) -> Vec<FieldError>;
}

/// Responses of issuers that this replica could not read and has stored.
pub trait StoredResponses: Send + Sync + 'static {
    /// The ticket and the body of each, which is sealed for the journal. The oldest is first.
    fn responses(&self, credential: &CredentialId) -> Vec<(TicketId, Sealed)>;
}

/// HTTP requests that this replica is allowed to send.
#[async_trait]
pub trait Web: Send + Sync + 'static {
    /// Returns the body at `url`, of at most 1 MiB, within a few seconds.
    ///
    /// # Errors
    /// The problem, for the log.
    async fn get(&self, url: &str) -> Result<Vec<u8>, String>;

    /// Checks that the events of a webhook may be sent to `url`.
    ///
    /// # Errors
    /// What is wrong with the URL, without repeating it.
    fn check_receiver(&self, _url: &str) -> Result<(), String> {
        Ok(())
    }

    /// Returns the key set of `issuer` from the API server, if it is the Kubernetes cluster in
    /// which the replica runs.
    async fn cluster_keys(&self, _issuer: &str) -> Option<Result<Vec<u8>, String>> {
        None
    }
}

/// The status of the Raft group, and its changes by operators.
#[async_trait]
pub trait ClusterControl: Send + Sync + 'static {
    /// Returns the group as this replica sees it now.
    fn status(&self) -> RaftStatus;

    /// Removes a replica for the caller `by`: its vote first, then its record. `false` if there
    /// is no such member.
    async fn remove_replica(
        &self,
        by: Option<Origin>,
        removal: RemoveReplica,
    ) -> Result<bool, ControlError>;

    /// Makes these replicas the voters, for the caller `by`. Without any, the leader chooses them.
    async fn choose_voters(
        &self,
        by: Option<Origin>,
        voters: BTreeSet<ReplicaId>,
    ) -> Result<(), ControlError>;

    /// Starts to replace the cluster's certificate authority, for the caller `by`.
    async fn replace_authority(&self, by: Option<Origin>) -> Result<(), ControlError>;

    /// Sends a message to the gateways of all other replicas, outside of the log.
    async fn share(&self, _payload: Vec<u8>) -> ShareAnswers {
        ShareAnswers::new()
    }

    /// Lets all replicas erase the secrets that were deleted up to `position` at once.
    fn erase_up_to(&self, _position: Position) {}

    /// Checks the background work of this replica, and what can expire.
    async fn checks(&self) -> Vec<evermint_proto::v1::ClusterCheck> {
        Vec::new()
    }

    /// Sets the function that answers such messages.
    fn answer_shares(&self, _handler: ShareHandler) {}

    /// How long this replica keeps a scheduled backup.
    fn backup_retention(&self) -> Duration {
        Duration::ZERO
    }

    /// Returns the bytes of a backup of `state`, in pieces.
    ///
    /// # Errors
    /// The problem, for the log.
    fn backup(&self, state: Arc<State>) -> Result<BackupPieces, String>;
}

/// A backup file in pieces; an error ends it.
pub type BackupPieces = Box<dyn Iterator<Item = Result<Vec<u8>, String>> + Send>;

/// The reason why the group was not changed.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum ControlError {
    /// The change would do harm, for this reason.
    #[error("{0}")]
    Refused(String),
    /// The change has to wait for running mints.
    #[error("{0}")]
    Minting(String),
    /// The outcome is unknown.
    #[error(transparent)]
    Propose(#[from] ProposeError),
}

/// The Raft group as one replica sees it.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct RaftStatus {
    /// The role of this replica.
    pub role: MemberRole,
    /// The newest Raft term that the replica knows.
    pub term: u64,
    /// The leader, if it knows one that has a majority.
    pub leader: Option<ReplicaId>,
    /// The replicas that vote.
    pub voters: BTreeSet<ReplicaId>,
    /// How many voters may fail before writes stop; `None` without a majority.
    pub tolerated_failures: Option<usize>,
    /// The newest index in its log.
    pub last_log_index: u64,
    /// The newest index that it has applied.
    pub applied_index: u64,
    /// The index of its newest snapshot; 0 without one.
    pub snapshot_index: u64,
    /// The members, as the leader knows them.
    pub peers: BTreeMap<ReplicaId, MemberStatus>,
}
