//! Adapters that implement the gateway's traits with the minter, the actors and the node.
//!
//! The gateway depends on none of those crates, so it declares what it needs as traits, and this
//! module connects them.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use anyhow::Result;
use async_trait::async_trait;
use evermint_actors::Responses;
use evermint_core::attachment::Narrowing;
use evermint_core::audit::Origin;
use evermint_core::command::{Refusal, RemoveReplica};
use evermint_core::credential::RefreshConfig;
use evermint_core::field::FieldError;
use evermint_core::id::{CredentialId, Name, Position, ReplicaId, TicketId, Workspace};
use evermint_core::port::{ShareAnswers, ShareHandler};
use evermint_core::secret::{Sealed, Secret};
use evermint_core::state::State;
use evermint_core::strategy::Strategy;
use evermint_gateway::{
    BackupPieces, ClusterControl, ControlError, RaftStatus, RefreshPolicy, StoredResponses,
};
use evermint_minter::{HttpMinter, KubernetesApi, WebClient, refresher};
use evermint_replica::{Error, Status};
use evermint_runtime::lock;

use super::config;
use crate::backups;
use crate::monitor::{Monitor, identities, shared_settings};
use crate::settings::Settings;
use crate::webhooks::WebhookClient;

/// Checks refresh configurations for the gateway, with the minter.
pub(super) struct Policy(pub(super) Arc<HttpMinter>);

impl RefreshPolicy for Policy {
    fn is_secret(&self, strategy: Strategy, material: &str) -> bool {
        let field = refresher(strategy).schema().field(material);
        field.is_some_and(|field| field.secret)
    }

    fn takes(&self, strategy: Strategy, material: &str) -> bool {
        refresher(strategy).schema().field(material).is_some()
    }

    fn endpoints(&self, config: &RefreshConfig, secrets: &BTreeMap<String, Secret>) -> Vec<String> {
        self.0.endpoints(config, secrets)
    }

    fn narrow(
        &self,
        config: &RefreshConfig,
        secrets: &BTreeMap<String, Secret>,
        wanted: Narrowing,
        user: &Name,
    ) -> Result<Narrowing, FieldError> {
        evermint_minter::check_narrowing(config, secrets, wanted, user)
    }

    fn check(
        &self,
        workspace: Option<&Workspace>,
        config: &RefreshConfig,
        secrets: &BTreeMap<String, Secret>,
    ) -> Vec<FieldError> {
        self.0.validate_for(workspace, config, secrets)
    }
}

/// The clients for other servers, under the minter's rules for destinations.
pub(super) struct Outbound {
    pub(super) minter: Arc<HttpMinter>,
    pub(super) web: Arc<WebClient>,
    pub(super) receivers: Arc<WebhookClient>,
    kubernetes: Option<KubernetesApi>,
}

impl Outbound {
    pub(super) fn new(settings: &Settings, host: evermint_minter::HostVariables) -> Result<Self> {
        let issuers = config::issuers(settings, host)?;
        Ok(Self {
            minter: Arc::new(HttpMinter::new(&issuers)?),
            web: Arc::new(WebClient::new(&issuers)?),
            receivers: Arc::new(WebhookClient::new(&issuers)?),
            kubernetes: config::kubernetes(settings)?,
        })
    }
}

#[async_trait]
impl evermint_gateway::Web for Outbound {
    async fn get(&self, url: &str) -> Result<Vec<u8>, String> {
        self.web.get(url).await.map_err(|error| error.to_string())
    }

    fn check_receiver(&self, url: &str) -> Result<(), String> {
        self.receivers.check(url)
    }

    async fn cluster_keys(&self, issuer: &str) -> Option<Result<Vec<u8>, String>> {
        let api = self.kubernetes.as_ref()?;
        if api.current_issuer().await? != issuer {
            return None;
        }
        Some(api.keys().await.map_err(|error| error.to_string()))
    }
}

/// Gives the gateway the unreadable issuer responses that the actors have saved.
pub(super) struct ActorResponses(pub(super) Arc<Responses>);

impl StoredResponses for ActorResponses {
    fn responses(&self, credential: &CredentialId) -> Vec<(TicketId, Sealed)> {
        let stored = self.0.get(credential).into_iter();
        stored
            .map(|response| (response.ticket, response.body))
            .collect()
    }
}

/// The gateway's view of the Raft group.
pub(super) struct Control(pub(super) Arc<Monitor>);

#[async_trait]
impl ClusterControl for Control {
    fn status(&self) -> RaftStatus {
        self.0.raft.borrow().clone()
    }

    async fn remove_replica(
        &self,
        by: Option<Origin>,
        removal: RemoveReplica,
    ) -> Result<bool, ControlError> {
        match self.0.node.remove_replica(by, removal).await {
            Ok(()) => Ok(true),
            Err(Error::Refused(Refusal::NotFound(_))) => Ok(false),
            Err(error) => Err(refused(error)),
        }
    }

    async fn choose_voters(
        &self,
        by: Option<Origin>,
        voters: BTreeSet<ReplicaId>,
    ) -> Result<(), ControlError> {
        self.0.node.choose_voters(by, voters).await.map_err(refused)
    }

    async fn replace_authority(&self, by: Option<Origin>) -> Result<(), ControlError> {
        self.0.node.replace_authority(by).await.map_err(refused)
    }

    async fn share(&self, payload: Vec<u8>) -> ShareAnswers {
        self.0.node.share(payload).await
    }

    fn erase_up_to(&self, position: Position) {
        self.0.node.erase_up_to(position);
    }

    async fn checks(&self) -> Vec<evermint_proto::v1::ClusterCheck> {
        let monitor = Arc::clone(&self.0);
        tokio::task::spawn_blocking(move || monitor.checks())
            .await
            .unwrap_or_default()
    }

    fn answer_shares(&self, handler: ShareHandler) {
        let hosts = Arc::clone(&self.0.hosts);
        let settings = Arc::clone(&self.0.shared_settings);
        self.0
            .node
            .answer_shares(Box::new(move |message| match message {
                identities::QUESTION => lock(&hosts.answer).clone(),
                shared_settings::QUESTION => lock(&settings.answer).clone(),
                _ => handler(message),
            }));
    }

    fn backup_retention(&self) -> Duration {
        let settings = &self.0.settings;
        let keep = u32::try_from(settings.backup_keep).unwrap_or(u32::MAX);
        settings.backup_every.get().saturating_mul(keep)
    }

    fn backup(&self, state: Arc<State>) -> Result<BackupPieces, String> {
        let source = backups::source(&self.0.settings, &self.0.node).map_err(|e| e.to_string())?;
        let pieces =
            evermint_replica::backup(state, &source, &self.0.keyring).map_err(|e| e.to_string())?;
        Ok(Box::new(
            pieces.map(|piece| piece.map_err(|e| e.to_string())),
        ))
    }
}

fn refused(error: Error) -> ControlError {
    match error {
        Error::Propose(error) => ControlError::Propose(error),
        error @ Error::StillMints { .. } => ControlError::Minting(error.to_string()),
        error => ControlError::Refused(error.to_string()),
    }
}

/// Converts the status for the gateway.
pub(super) fn raft_status(status: Status) -> RaftStatus {
    RaftStatus {
        role: status.role,
        term: status.term,
        leader: status.leader,
        voters: status.voters.into_iter().collect(),
        tolerated_failures: status.tolerated_failures,
        last_log_index: status.log.last.unwrap_or(0),
        applied_index: status.log.applied.unwrap_or(0),
        snapshot_index: status.log.snapshot.unwrap_or(0),
        peers: status.members,
    }
}
