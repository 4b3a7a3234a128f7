//! Applies the commands for the [cluster CA](crate::cluster_ca), which signs the certificates of
//! replicas, and for the single-use join tokens with which new replicas get one.
//!
//! The CA is replaced in three steps, so that replicas trust each other throughout: the new CA is
//! trusted too (`CaStep::Next`), then it signs while the old one is still trusted
//! (`CaStep::Former`), and then the old one is deleted.

use std::sync::Arc;
use std::time::Duration;

use crate::apply::provider::check_count;
use crate::apply::{Tx, changed};
use crate::cluster_ca::{
    BadJoinToken, CaChange, CaStep, ClusterCa, JOIN_TOKEN_LIFETIME_MAX, JOIN_TOKENS_MAX, JoinToken,
    JoinTokenId, JoinedReplica,
};
use crate::command::{
    AddClusterCa, AdmitReplica, AdvanceClusterCa, CreateJoinToken, Done, Outcome, Refusal,
    ReplaceClusterCa,
};
use crate::record::Key;
use crate::time::UnixMs;

impl Tx<'_> {
    pub(crate) fn add_cluster_ca(&mut self, command: &AddClusterCa) -> Outcome {
        let AddClusterCa { certificate, key } = command;
        if self.state.cluster_ca.is_some() {
            return Err(Refusal::ClusterCaExists);
        }

        let cluster_ca = ClusterCa {
            certificate: certificate.to_vec(),
            key: key.clone(),
            since: self.stamp.at,
            change: None,
        };
        self.put_cluster_ca(cluster_ca, None);
        self.audit_change("add-authority", "");
        Ok(Done::Ok)
    }

    /// Begins the change to another CA. Open join tokens name the old one, so they are deleted.
    pub(crate) fn replace_cluster_ca(&mut self, command: &ReplaceClusterCa) -> Outcome {
        let cluster_ca = self.stable_cluster_ca()?;
        let (certificate, key) = (command.certificate.clone(), command.key.clone());
        self.put_cluster_ca(cluster_ca, Some(CaStep::Next { certificate, key }));
        for (id, _) in std::mem::take(&mut self.state.join_tokens) {
            self.touched.insert(Key::JoinToken(id));
        }
        self.audit_change("replace-authority", "begun");
        Ok(Done::Ok)
    }

    /// Does the next step of the change to another CA. The command names the log position of the
    /// previous step, so a duplicate changes nothing.
    pub(crate) fn advance_cluster_ca(&mut self, command: &AdvanceClusterCa) -> Outcome {
        let position = command.position;
        let cluster_ca = self.state.cluster_ca.as_deref().cloned();
        let mut cluster_ca = cluster_ca.ok_or(Refusal::NoClusterCa)?;
        let change = cluster_ca.change.take();
        let Some(change) = change.filter(|change| change.position == position) else {
            return changed(false);
        };
        match change.step {
            CaStep::Next { certificate, key } => {
                let certificate = std::mem::replace(&mut cluster_ca.certificate, certificate);
                cluster_ca.key = key;
                cluster_ca.since = self.stamp.at;
                self.put_cluster_ca(cluster_ca, Some(CaStep::Former { certificate }));
                self.require_log_purge();
                self.audit_change("replace-authority", "the new one signs");
            }
            CaStep::Former { .. } => {
                self.put_cluster_ca(cluster_ca, None);
                self.audit_change(
                    "replace-authority",
                    "the former one is not trusted any more",
                );
            }
        }
        changed(true)
    }

    fn put_cluster_ca(&mut self, mut cluster_ca: ClusterCa, step: Option<CaStep>) {
        let position = self.stamp.position;
        cluster_ca.change = step.map(|step| CaChange { position, step });
        self.state.cluster_ca = Some(Arc::new(cluster_ca));
        self.touched.insert(Key::ClusterCa);
    }

    /// The CA, if it is not being replaced.
    fn stable_cluster_ca(&self) -> Result<ClusterCa, Refusal> {
        let cluster_ca = self.state.cluster_ca.as_deref();
        let cluster_ca = cluster_ca.ok_or(Refusal::NoClusterCa)?;
        match cluster_ca.change {
            Some(_) => Err(Refusal::ClusterCaChanges),
            None => Ok(cluster_ca.clone()),
        }
    }

    /// Stores a new join token, and removes those that have certainly expired.
    pub(crate) fn create_join_token(&mut self, command: &CreateJoinToken) -> Outcome {
        let CreateJoinToken { id, lifetime_ms } = *command;
        self.stable_cluster_ca()?;
        let tokens = &self.state.join_tokens;
        if tokens.contains_key(&id) {
            return changed(false);
        }

        let now = self.stamp.at;
        let valid = tokens.values().filter(|token| now < token.expires_at);
        check_count("join tokens", valid.count() + 1, JOIN_TOKENS_MAX)?;

        // A token that only a jump of the clock has expired stays, because the jump may be undone.
        let changes = &self.state.meta.clock_changes;
        let has_certainly_expired = |end: UnixMs| end + changes.uncertain_since(end) <= now;
        let expired = tokens
            .iter()
            .filter(|(_, token)| has_certainly_expired(token.expires_at));
        let expired: Vec<JoinTokenId> = expired.map(|(id, _)| *id).collect();
        for id in expired {
            self.state.join_tokens.remove(&id);
            self.touched.insert(Key::JoinToken(id));
        }

        let lifetime = Duration::from_millis(lifetime_ms).min(JOIN_TOKEN_LIFETIME_MAX);
        let token = JoinToken {
            expires_at: self.stamp.at + lifetime,
            used: None,
        };
        self.put_join_token(id, token);
        self.audit_change("create-join-token", id);
        Ok(Done::Ok)
    }

    /// Registers a replica that presents a join token. The same replica may retry until the token
    /// expires, unless it was removed.
    pub(crate) fn admit_replica(&mut self, command: &AdmitReplica) -> Outcome {
        let (id, installation, key) = (command.token, command.installation, command.key);
        let bad = |why| Err(Refusal::BadJoinToken(why));
        let Some(token) = self.state.join_tokens.get(&id).cloned() else {
            return bad(BadJoinToken::Unknown);
        };
        if token.expires_at <= self.stamp.at {
            return bad(BadJoinToken::Expired);
        }

        // A used token admits only the same data directory (`installation`) with the same key
        // again.
        if let Some(used) = token.used {
            let is_same = used.installation == installation && used.key == key;
            if !is_same || !self.state.replicas.contains_key(&used.replica) {
                return bad(BadJoinToken::Used);
            }
        }

        let done = self.put_replica(installation, &command.peer_address, &command.api_address)?;
        if let (None, Done::Replica(replica)) = (token.used, &done) {
            let used = Some(JoinedReplica {
                installation,
                key,
                replica: *replica,
            });
            self.put_join_token(id, JoinToken { used, ..*token });
            self.audit_change("admit-replica", format_args!("{replica} by {id}"));
        }
        Ok(done)
    }

    pub(super) fn put_join_token(&mut self, id: JoinTokenId, token: JoinToken) {
        self.touched.insert(Key::JoinToken(id));
        self.state.join_tokens.insert(id, Arc::new(token));
    }
}
