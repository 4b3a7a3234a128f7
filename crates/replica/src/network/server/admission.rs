//! Handles the calls of replicas that are in no cluster yet.
//!
//! `Hello` tells anybody which replica and cluster is at this address. `Join` admits the caller, if
//! its release supports the cluster's feature level and it proves that it has the key-encryption
//! key. With built-in certificates, it also needs a join token, and receives its first certificate.
//! With certificates from files, its host has to be allowed.

use std::collections::BTreeSet;

use evermint_core::cluster_ca::BadJoinToken;
use evermint_core::command::{AdmitReplica, Command, Done, Refusal, RegisterReplica};
use evermint_core::id::{InstallationId, ReplicaId};
use evermint_proto::replica::v1 as wire;
use evermint_proto::replica::v1::admission_server::Admission;
use tonic::{Extensions, Request, Response, Status};

use super::ServerState;
use crate::local::Local;
use crate::membership::refused::JoinRefusal;
use crate::network::security::{self, CheckedJoin, Security};
use crate::raft::propose;

#[tonic::async_trait]
impl Admission for ServerState {
    async fn hello(
        &self,
        request: Request<wire::HelloRequest>,
    ) -> Result<Response<wire::HelloResponse>, Status> {
        let member = self.member.get();
        let mut response = wire::HelloResponse {
            cluster: member
                .map(|m| m.cluster.0.to_be_bytes().to_vec().into())
                .unwrap_or_default(),
            replica: member.map_or(0, |m| m.replica.0),
            installation: self.installation.0.to_be_bytes().to_vec().into(),
            peer_address: self.peer_address.clone(),
            would_bootstrap: member.is_none() && self.may_bootstrap,
            vetoes_bootstrap: self.vetoes_bootstrap,
            challenge: self.challenge.to_vec().into(),
            ..wire::HelloResponse::default()
        };

        if let Some(standing) = self.succession.get().and_then(|own| own.standing()) {
            security::tell_standing(&self.keyring, request.get_ref(), &standing, &mut response);
        }
        Ok(Response::new(response))
    }

    async fn join(
        &self,
        request: Request<wire::JoinRequest>,
    ) -> Result<Response<wire::JoinResponse>, Status> {
        let local = self.running()?;
        let from = request.remote_addr().map(|address| address.ip());
        let (_, extensions, request) = request.into_parts();
        let answer = self.admit(local, &extensions, request).await;

        let reason = match &answer {
            Ok(answer) if answer.keks_lacking.is_empty() => None,
            Ok(_) => Some(JoinRefusal::AnotherKek),
            Err(status) => JoinRefusal::from_status(status),
        };
        if let Some(reason) = reason {
            let me = local.me.replica;
            local.refused.count(me, from, reason, local.clock.now());
        }
        answer.map(Response::new)
    }
}

impl ServerState {
    /// Admits a new replica, or returns the reason for the refusal.
    async fn admit(
        &self,
        local: &Local,
        extensions: &Extensions,
        request: wire::JoinRequest,
    ) -> Result<wire::JoinResponse, Status> {
        let installation = <[u8; 16]>::try_from(&request.installation[..])
            .map_err(|_| Status::invalid_argument("installation: must be 16 bytes"))?;
        if request.peer_address.is_empty() {
            return Err(Status::invalid_argument("peer_address: must not be empty"));
        }
        let installation = InstallationId(u128::from_be_bytes(installation));

        let (needed, known) = (local.stamper.feature_level(), request.feature_level.max(1));
        if known < needed {
            let problem = format!(
                "the cluster uses features up to level {needed}, and this version of Evermint \
                 knows level {known}: start the version that the other replicas run"
            );
            return Err(Status::permission_denied(problem));
        }

        // Check the credentials that the TLS mode requires.
        let certificate_request = match &self.security {
            Security::BuiltIn(built_in) => {
                let checked = built_in.check_join_request(&request)?;
                self.check_token_known(local, &checked).await?;
                Some((built_in, checked))
            }
            Security::Files(files) => {
                files.check_joining_host(&local.views.state(), &request.peer_address)?;

                // A new replica has no id yet, but it has an address.
                let name = files
                    .names
                    .for_replica(ReplicaId(0), Some(&request.peer_address));
                let name = name.map_err(|e| Status::invalid_argument(e.to_string()))?;
                security::check_certificate(extensions, name.as_ref())?;
                None
            }
            Security::Plain => None,
        };

        // The proof needs the right key-encryption key. Compare the names first, so that the
        // replica learns which key it lacks.
        if let Some(refused) = missing_kek_response(local, &request) {
            return Ok(refused);
        }
        security::check_join(&self.keyring, &self.challenge, &request)?;

        // Without built-in certificates, there is no token to spend and no certificate to sign.
        let Some((built_in, checked)) = certificate_request else {
            let register = Command::RegisterReplica(RegisterReplica {
                installation,
                peer_address: request.peer_address,
                api_address: request.api_address,
            });
            return Ok(join_response(local, propose_join(local, register).await?));
        };

        let admit = Command::AdmitReplica(AdmitReplica {
            token: checked.token,
            installation,
            key: checked.key,
            peer_address: request.peer_address,
            api_address: request.api_address,
        });
        let replica = propose_join(local, admit).await?;
        let state = local.views.state();
        let (certificate, ca) = built_in.certify(&state, local.me, replica, &checked)?;
        Ok(wire::JoinResponse {
            certificate: certificate.into(),
            ca: ca.into(),
            ..join_response(local, replica)
        })
    }

    /// Checks that a join token is known, so that callers without one cannot cause log entries. A
    /// token may be too new for this replica's state, so it catches up with the leader before it
    /// refuses one.
    async fn check_token_known(&self, local: &Local, checked: &CheckedJoin) -> Result<(), Status> {
        let known = || local.views.state().join_tokens.contains_key(&checked.token);
        if known() {
            return Ok(());
        }

        let position = propose::read_index(local).await;
        let position = position.map_err(|e| Status::unavailable(e.to_string()))?;
        if !local.views.reached(position, local.timing.propose).await {
            return Err(Status::unavailable("this replica is behind"));
        }

        let refusal = Refusal::BadJoinToken(BadJoinToken::Unknown);
        if known() {
            Ok(())
        } else {
            Err(Status::permission_denied(refusal.to_string()))
        }
    }
}

/// Returns the response to a new replica that lacks the cluster's key-encryption key.
fn missing_kek_response(local: &Local, request: &wire::JoinRequest) -> Option<wire::JoinResponse> {
    let state = local.views.state();
    let in_use: BTreeSet<&String> = state.data_keys.values().map(|key| &key.kek).collect();
    let lacking = in_use.into_iter().filter(|k| !request.keks.contains(*k));
    let keks_lacking: Vec<String> = lacking.cloned().collect();
    if keks_lacking.is_empty() {
        return None;
    }
    tracing::warn!(
        peer = request.peer_address,
        lacks = keks_lacking.join(" and "),
        "join refused: the replica has another key-encryption key"
    );
    Some(wire::JoinResponse {
        keks_lacking,
        ..wire::JoinResponse::default()
    })
}

/// Proposes `command`, and returns the id of the new replica.
async fn propose_join(local: &Local, command: Command) -> Result<ReplicaId, Status> {
    let answer = propose::propose(local, command).await;
    let answer = answer.map_err(|e| Status::unavailable(e.to_string()))?;
    match answer.outcome {
        Ok(Done::Replica(replica)) => Ok(replica),
        Ok(other) => Err(Status::internal(format!("an unexpected answer: {other:?}"))),
        Err(refusal @ (Refusal::BadJoinToken(_) | Refusal::JoinTokenNeeded)) => {
            Err(Status::permission_denied(refusal.to_string()))
        }
        Err(refusal) => Err(Status::failed_precondition(refusal.to_string())),
    }
}

fn join_response(local: &Local, replica: ReplicaId) -> wire::JoinResponse {
    wire::JoinResponse {
        cluster: local.me.cluster.0.to_be_bytes().to_vec().into(),
        replica: replica.0,
        ..wire::JoinResponse::default()
    }
}
