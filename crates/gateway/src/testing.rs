//! Fakes of the traits in `ports`, on top of the cluster in memory, for tests of this crate and
//! others.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use async_trait::async_trait;
use evermint_core::audit::Origin;
use evermint_core::command::{
    ChooseVoters, Command, Done, Outcome, RemoveReplica, ReplaceClusterCa,
};
use evermint_core::credential::RefreshConfig;
use evermint_core::field::FieldError;
use evermint_core::id::{CredentialId, Position, ReplicaId, TicketId, Workspace};
use evermint_core::port::{Proposer as _, StateView as _};
use evermint_core::secret::{DataKeyId, Sealed, Secret};
use evermint_core::state::State;
use evermint_core::strategy::Strategy;
pub use evermint_fakes::{FakeCluster, START};
use evermint_protocol::voters::VoterHealth;
use evermint_seal::Context;

use crate::ports::{
    BackupPieces, ClusterControl, ControlError, MemberRole, MemberStatus, Ports, RaftStatus,
    RefreshPolicy, StoredResponses, Web,
};

/// Returns all ports, with [`AllowAll`] as policy.
pub fn ports(cluster: &FakeCluster) -> Ports {
    ports_with(cluster, Arc::new(AllowAll))
}

/// Returns all ports, with the given policy.
pub fn ports_with(cluster: &FakeCluster, policy: Arc<dyn RefreshPolicy>) -> Ports {
    Ports {
        proposer: Arc::new(cluster.clone()),
        view: Arc::new(cluster.clone()),
        keyring: Arc::clone(cluster.keyring()),
        catalog: Arc::new(evermint_profiles::catalog()),
        policy,
        prober: Arc::new(cluster.clone()),
        control: Arc::new(cluster.clone()),
        responses: Arc::new(cluster.clone()),
        web: Arc::new(cluster.clone()),
        metrics: crate::Metrics::default(),
        audit_export: None,
        http_networks: Vec::new(),
        program_environment: |program| [("SECRET".to_owned(), program.secret.to_owned())].into(),
    }
}

/// One stored response for each credential with the key `UNREAD`.
impl StoredResponses for FakeCluster {
    fn responses(&self, credential: &CredentialId) -> Vec<(TicketId, Sealed)> {
        let ticket = TicketId(9);
        let body = Secret::from("{\"token\": \"new\"}");
        let sealed = self.keyring().seal(&Context::journal(ticket), &body);
        match sealed {
            Ok(sealed) if credential.key.as_str() == "UNREAD" => vec![(ticket, sealed)],
            _ => Vec::new(),
        }
    }
}

/// An HTTP client that finds nothing.
#[async_trait]
impl Web for FakeCluster {
    async fn get(&self, url: &str) -> Result<Vec<u8>, String> {
        Err(format!("nothing is at {url}"))
    }
}

#[async_trait]
impl ClusterControl for FakeCluster {
    fn backup(&self, state: Arc<State>) -> Result<BackupPieces, String> {
        let records = state.records().map(|(_, bytes)| Ok(bytes));
        Ok(Box::new(records.collect::<Vec<_>>().into_iter()))
    }

    fn status(&self) -> RaftStatus {
        let (replica, session) = self.identity();
        let applied = self.state().meta.position.0;
        let own = MemberStatus {
            version: env!("CARGO_PKG_VERSION").to_owned(),
            feature_level: evermint_core::version::FEATURE_LEVEL,
            session: Some(session),
            lag: Some(0),
            last_contact: Some(Duration::ZERO),
            applied: Some(Position(applied)),
            purged: Some(self.state().meta.destroyed),
            keks: self.keyring().kek_names(),
            clock_ahead_ms: Some(0),
            health: Some(VoterHealth::Stable),
            last_backup: None,
            backup_problem: String::new(),
            impairment: None,
        };
        RaftStatus {
            role: MemberRole::Leader,
            term: 3,
            leader: Some(replica),
            voters: BTreeSet::from([replica]),
            tolerated_failures: Some(0),
            last_log_index: applied,
            applied_index: applied,
            snapshot_index: 0,
            peers: BTreeMap::from([(replica, own)]),
        }
    }

    async fn remove_replica(
        &self,
        by: Option<Origin>,
        removal: RemoveReplica,
    ) -> Result<bool, ControlError> {
        if removal.replica == self.identity().0 {
            return Err(ControlError::Refused(
                "the last voter cannot be removed".to_owned(),
            ));
        }
        let outcome: Outcome = self
            .propose_for(by, Command::RemoveReplica(removal))
            .await?
            .outcome;
        Ok(outcome == Ok(Done::Changed(true)))
    }

    async fn choose_voters(
        &self,
        by: Option<Origin>,
        voters: BTreeSet<ReplicaId>,
    ) -> Result<(), ControlError> {
        let chosen = self.propose_for(by, Command::ChooseVoters(ChooseVoters { voters }));
        let outcome: Outcome = chosen.await?.outcome;
        outcome
            .map(drop)
            .map_err(|e| ControlError::Refused(e.to_string()))
    }

    async fn replace_authority(&self, by: Option<Origin>) -> Result<(), ControlError> {
        let replace = Command::ReplaceClusterCa(ReplaceClusterCa {
            certificate: vec![2],
            key: Sealed {
                key: DataKeyId(1),
                nonce: [0; 12],
                ciphertext: vec![2],
            },
        });
        let outcome: Outcome = self.propose_for(by, replace).await?.outcome;
        outcome
            .map(drop)
            .map_err(|e| ControlError::Refused(e.to_string()))
    }
}

/// A policy without problems, which knows the usual secrets.
#[derive(Clone, Copy, Debug, Default)]
pub struct AllowAll;

impl RefreshPolicy for AllowAll {
    fn is_secret(&self, _: Strategy, material: &str) -> bool {
        matches!(material, "client_secret" | "refresh_token" | "private_key")
    }

    fn takes(&self, _: Strategy, _: &str) -> bool {
        true
    }

    fn check(
        &self,
        _: Option<&Workspace>,
        _: &RefreshConfig,
        _: &BTreeMap<String, Secret>,
    ) -> Vec<FieldError> {
        Vec::new()
    }
}

/// A policy with the usual requirements: `client_id` and the secret of each strategy, and a token
/// endpoint with https or on loopback.
#[derive(Clone, Copy, Debug, Default)]
pub struct WantMaterial;

impl RefreshPolicy for WantMaterial {
    fn is_secret(&self, strategy: Strategy, material: &str) -> bool {
        AllowAll.is_secret(strategy, material)
    }

    fn takes(&self, _: Strategy, material: &str) -> bool {
        matches!(
            material,
            "client_id" | "client_secret" | "refresh_token" | "client_email" | "private_key"
        )
    }

    fn check(
        &self,
        _: Option<&Workspace>,
        config: &RefreshConfig,
        secrets: &BTreeMap<String, Secret>,
    ) -> Vec<FieldError> {
        let (public, secret) = match config.strategy {
            Strategy::OAuth2RefreshToken => ("client_id", "refresh_token"),
            Strategy::GoogleServiceAccountJwt => ("client_email", "private_key"),
            _ => ("client_id", "client_secret"),
        };
        let mut problems = Vec::new();
        let url = &config.token_url;
        if !url.starts_with("https://") && !url.starts_with("http://127.0.0.1") {
            problems.push(FieldError::new("token_url", "must be an https URL"));
        }
        let missing = [
            (public, config.material.contains_key(public)),
            (secret, secrets.contains_key(secret)),
        ];
        for (name, there) in missing {
            if !there {
                let problem = format!("is needed by {}", config.strategy);
                problems.push(FieldError::new(name, problem));
            }
        }
        problems
    }
}
