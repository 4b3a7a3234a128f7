//! Checks the sender and the receiver of a call between members.
//!
//! Every handler in `members` calls `authorize` first. A message's *envelope* names its cluster,
//! sender and receiver. The *proof* in the call's metadata shows that the sender has the cluster's
//! key-encryption key, and has already been verified.

use std::sync::Arc;

use evermint_core::id::ReplicaId;
use evermint_proto::replica::v1 as wire;
use tonic::{Extensions, Status};

use super::ServerState;
use crate::local::Local;
use crate::membership::callers;
use crate::network::security::{self, Security};

impl ServerState {
    /// Returns the running replica if it is the receiver of the message, and the sender is
    /// authenticated. Another replica may have used this address before. Only heartbeats and
    /// surveys are accepted from a removed member: their response reports the removal.
    pub(super) fn authorize(
        &self,
        extensions: &Extensions,
        envelope: Option<&wire::Envelope>,
        sent: MessageKind,
    ) -> Result<&Arc<Local>, Status> {
        let local = self.running()?;
        let envelope = envelope.ok_or_else(|| Status::invalid_argument("no envelope"))?;

        // The message must be addressed to this replica.
        if envelope.cluster[..] != local.me.cluster.0.to_be_bytes() {
            return Err(Status::failed_precondition(
                "this replica is in another cluster",
            ));
        }
        if envelope.to != local.me.replica.0 {
            let problem = format!("this is replica {}, not {}", local.me.replica, envelope.to);
            return Err(Status::failed_precondition(problem));
        }

        // The sender must be who it claims to be.
        let proof = extensions.get::<wire::Proof>();
        let proven = proof.map(|proof| (&proof.cluster, proof.from, proof.to));
        if proven != Some((&envelope.cluster, envelope.from, envelope.to)) {
            let problem = "the proof of this call is for another sender or receiver";
            return Err(Status::permission_denied(problem));
        }
        let from = ReplicaId(envelope.from);
        if !matches!(self.security, Security::Plain) {
            let names = self.security.names();
            let names = names.ok_or_else(|| Status::unavailable("no certificate yet"))?;
            let name = names.for_replica(from, local.address(from).as_deref());
            let name = name.map_err(|e| Status::permission_denied(e.to_string()))?;
            security::check_certificate(extensions, name.as_ref())?;
        }
        if matches!(sent, MessageKind::Ballot(Some(ballot)) if ballot.candidate != from.0) {
            let problem = format!("replica {from} sent the id of another replica");
            return Err(Status::permission_denied(problem));
        }

        // The sender must still belong to the cluster, and share this replica's history.
        if !matches!(sent, MessageKind::Heartbeat | MessageKind::Survey) && local.was_removed(from)
        {
            let problem = format!("replica {from} was removed from this cluster");
            return Err(Status::failed_precondition(problem));
        }
        if callers::note_call(local, from) {
            self.remember_address(local, extensions, envelope);

            // Raft would adopt the unknown caller's term and then elect this replica again, which
            // deposes the majority's leader.
            if local.leads() && !matches!(sent, MessageKind::Survey) {
                return Err(conflicting_history());
            }
        }
        if matches!(sent, MessageKind::Call) && !local.views.state().replicas.contains_key(&from) {
            let problem = format!("replica {from} is not a member of this cluster");
            return Err(Status::failed_precondition(problem));
        }
        if !matches!(sent, MessageKind::Survey) && local.trust.is_forked(from) {
            return Err(conflicting_history());
        }

        self.remember_address(local, extensions, envelope);
        Ok(local)
    }

    /// Stores the address at which the sender of a message says that it can be reached.
    fn remember_address(&self, local: &Local, extensions: &Extensions, envelope: &wire::Envelope) {
        let from = ReplicaId(envelope.from);
        if self.certificate_matches(extensions, from, &envelope.address) {
            local.peer_status.set_address(from, &envelope.address);
        }
    }

    /// Whether the certificate of a call is valid for a replica at `address`: if certificates
    /// contain hosts, a replica must not claim the address of another one.
    fn certificate_matches(&self, extensions: &Extensions, from: ReplicaId, address: &str) -> bool {
        let Some(names) = self.security.names() else {
            return true;
        };
        let name = names.for_replica(from, Some(address));
        name.is_ok_and(|name| security::check_certificate(extensions, name.as_ref()).is_ok())
    }
}

pub(super) fn conflicting_history() -> Status {
    Status::failed_precondition("the histories of sender and receiver conflict")
}

/// The kind of a message, which decides whether it is accepted.
pub(super) enum MessageKind {
    /// A message from a candidate or leader, which has to be its sender.
    Ballot(Option<wire::Ballot>),
    Heartbeat,
    /// A comparison of histories, which any replica of the cluster may ask for.
    Survey,
    /// Any other call, which only a registered member may make.
    Call,
}
