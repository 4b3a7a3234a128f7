//! Applies the commands that concern the cluster as a whole: its bootstrap, its settings, its
//! replicas and voters, and these:
//! - The feature level decides which commands and fields may be used.
//! - The assignment of shards says which replica mints a credential. A ticket outlasts a change of
//!   the assignment.

mod clock;
pub(crate) mod cluster_ca;
mod issuer;
pub(crate) mod keys;
pub(crate) mod restart;

use std::sync::Arc;
use std::time::Duration;

use super::{Tx, changed};
use crate::command::{
    AssignShards, Bootstrap, ChangeSettings, ChooseVoters, Done, DrainReplica, Kind, Outcome,
    RaiseFeatureLevel, Refusal, RegisterReplica, RemoveReplica,
};
use crate::id::{InstallationId, ReplicaId, ShardEpoch};
use crate::placement::Assignment;
use crate::record::Key;
use crate::state::Replica;
use crate::version::{Feature, GROUPED_RECORDS};

impl Tx<'_> {
    /// Creates the cluster: stores its settings and its first encryption key, and registers the
    /// first replica.
    pub(super) fn bootstrap(&mut self, command: &Bootstrap) -> Outcome {
        let (settings, installation) = (&command.settings, command.installation);
        if self.state.meta.settings.is_some() {
            return Err(Refusal::AlreadyBootstrapped);
        }
        settings
            .validate()
            .map_err(|e| Refusal::BadSetting(e.to_string()))?;

        self.state.meta.settings = Some(settings.clone());
        self.put_data_key(command.data_key, command.wrapped.clone());
        self.audit_change("bootstrap", installation);
        self.put_replica(installation, &command.peer_address, &command.api_address)
    }

    /// Registers a replica or updates its addresses. If the cluster has a CA, a new replica needs a
    /// join token instead.
    pub(super) fn register_replica(&mut self, command: &RegisterReplica) -> Outcome {
        let installation = command.installation;
        let mut replicas = self.state.replicas.values();
        let is_known = replicas.any(|r| r.installation == installation);
        if self.state.cluster_ca.is_some() && !is_known {
            return Err(Refusal::JoinTokenNeeded);
        }
        self.put_replica(installation, &command.peer_address, &command.api_address)
    }

    /// Registers the replica with this data directory (`installation`), or updates its addresses if
    /// it is already registered.
    pub(super) fn put_replica(
        &mut self,
        installation: InstallationId,
        peer_address: &str,
        api_address: &str,
    ) -> Outcome {
        let mut replicas = self.state.replicas.values();
        let (id, joined_at) = match replicas.find(|r| r.installation == installation).cloned() {
            Some(known) => {
                let id = known.id;
                if (&*known.peer_address, &*known.api_address) != (peer_address, api_address) {
                    self.audit_change("move-replica", format_args!("{id} to {peer_address}"));
                }
                (id, known.joined_at)
            }
            None => {
                let id = ReplicaId(self.state.meta.next_replica);
                self.state.meta.next_replica += 1;
                self.audit_change("register-replica", id);
                (id, self.date())
            }
        };

        let replica = Replica {
            id,
            installation,
            peer_address: peer_address.to_owned(),
            api_address: api_address.to_owned(),
            joined_at,
        };
        self.touched.insert(Key::Replica(id));
        self.state.replicas.insert(id, Arc::new(replica));
        Ok(Done::Replica(id))
    }

    /// Changes cluster-wide settings. A ticket that is already granted keeps its lifetime.
    pub(super) fn change_settings(&mut self, command: &ChangeSettings) -> Outcome {
        let changes = &command.changes;
        let old = self.settings();
        let new = old
            .changed(changes)
            .map_err(|e| Refusal::BadSetting(e.to_string()))?;

        if new != old {
            let texts = changes
                .iter()
                .map(|(name, value)| format!("{name}={value}"));
            let text = texts.collect::<Vec<_>>().join(" ");
            self.audit_change("change-settings", text);
            self.state.meta.settings = Some(new.clone());
        }
        changed(new != old)
    }

    /// Raises the [feature level](crate::version). The caller of `apply` has checked that this
    /// build knows the level.
    pub(super) fn raise_feature_level(&mut self, command: &RaiseFeatureLevel) -> Outcome {
        let level = command.level;
        let is_higher = level > self.state.meta.feature_level;
        if is_higher {
            let had_retries = self.state.has(Feature::RetriedRefusals);
            let had_custody = self.state.has(Feature::Custody);
            self.state.meta.feature_level = level;
            if !had_custody && self.state.has(Feature::Custody) {
                self.record_earlier_holders();
            }

            // Earlier releases stopped a credential after a refusal. Those credentials get their
            // retries now.
            if !had_retries && self.state.has(Feature::RetriedRefusals) {
                self.resume_refused_refreshes();
            }

            // From this position on, replicas store audit records and answers in groups.
            if level >= GROUPED_RECORDS {
                self.state
                    .meta
                    .grouped_since
                    .get_or_insert(self.stamp.position);
            }
            self.audit_change("raise-feature-level", level);
        }
        changed(is_higher)
    }

    /// Stops granting tickets to a replica that is about to be removed. This expires by itself, so
    /// that an interrupted removal leaves a working replica.
    pub(super) fn drain_replica(&mut self, command: &DrainReplica) -> Outcome {
        let (replica, now) = (command.replica, self.stamp.at);
        if !self.state.replicas.contains_key(&replica) {
            return changed(false);
        }

        // Concurrent removals have to leave a replica that mints, also if they are refused later.
        let is_leaving = |id: &ReplicaId| *id == replica || self.state.is_draining(*id, now);
        if self.state.has(Feature::Custody) && self.state.replicas.keys().all(is_leaving) {
            return Err(Refusal::LastReplica);
        }

        if !self.state.is_draining(replica, now) {
            self.audit_change("drain-replica", replica);
        }
        let until = now + Duration::from_millis(command.for_ms);
        self.state.meta.draining.insert(replica, until);
        changed(true)
    }

    /// Removes a replica from the state. Its tickets stay until the leader expires them.
    pub(super) fn remove_replica(&mut self, command: &RemoveReplica) -> Outcome {
        if self.state.has(Feature::Custody) {
            crate::removal::check(self.state, command)?;
        }

        let replica = command.replica;
        let removed = self.state.replicas.remove(&replica).is_some();
        if removed {
            self.state.meta.voters.remove(&replica);
            self.touched.insert(Key::Replica(replica));
            self.audit_change("remove-replica", replica);
            if self.state.has(Feature::Draining) {
                self.state.meta.draining.remove(&replica);

                // Responses that only this replica's disk may hold can no longer be committed, so
                // nothing waits for them any more.
                self.give_up_journals_of(replica);
            }
        }
        changed(removed)
    }

    /// Stores the voters that an operator chose. With an empty set, the leader chooses them.
    pub(super) fn choose_voters(&mut self, command: &ChooseVoters) -> Outcome {
        let voters = &command.voters;
        let replicas = &self.state.replicas;
        if !voters.iter().all(|id| replicas.contains_key(id)) {
            return Err(Refusal::NotFound(Kind::Replica));
        }

        let is_new = self.state.meta.voters != *voters;
        if is_new {
            self.state.meta.voters.clone_from(voters);
            let ids = voters.iter().map(ToString::to_string);
            let ids = ids.collect::<Vec<_>>().join(",");
            self.audit_change("choose-voters", if ids.is_empty() { "auto" } else { &ids });
        }
        changed(is_new)
    }

    /// Moves shards to other replicas, either all or none. A ticket of the previous owner stays
    /// valid until it is closed or expires, and the new owner gets none before that. So two
    /// requests for one credential never overlap.
    pub(super) fn assign_shards(&mut self, command: &AssignShards) -> Outcome {
        let current = self.state.meta.placement_version;
        if command.based_on != current {
            return Err(Refusal::PlacementChanged(current));
        }

        let shards = self.settings().shards;
        for (shard, replica, _) in &command.moves {
            if shard.0 >= shards {
                return Err(Refusal::NotFound(Kind::Shard));
            }
            if !self.state.replicas.contains_key(replica) {
                return Err(Refusal::NotFound(Kind::Replica));
            }
        }

        for (shard, replica, session) in &command.moves {
            let last = self.state.shards.get(shard).map_or(0, |a| a.epoch.0);
            let assignment = Assignment {
                replica: *replica,
                session: *session,
                epoch: ShardEpoch(last + 1),
            };
            self.touched.insert(Key::Shard(*shard));
            self.state.shards.insert(*shard, Arc::new(assignment));
        }
        self.state.meta.placement_version += 1;
        Ok(Done::Version(self.state.meta.placement_version))
    }
}
