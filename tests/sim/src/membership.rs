//! Raft's membership: replicas join, leave, are upgraded, and get and lose their votes, by the
//! rules that the product uses.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use evermint_core::command::{Command, DrainReplica, Proposal, RaiseFeatureLevel, RemoveReplica};
use evermint_core::doubt::answers_owed;
use evermint_core::id::{InstallationId, ReplicaId, RequestId};
use evermint_core::state::State;
use evermint_core::time::MonoMs;
use evermint_core::version::{FEATURE_LEVEL, Feature, LEVEL_3};
use evermint_protocol::membership::{Membership, MembershipStep, next_feature_level, next_step};
use evermint_protocol::voters::{
    Contact, Observer, RegisteredReplicas, VOTERS_MAX, VoterHealth, check_removal, majority,
    next_voters,
};

use crate::config::{Fault, Slot};
use crate::mutant::Mutant;
use crate::world::{EventKind, Global, Local, World};

/// How long a standby has to be caught up before it may vote.
const STABLE_AFTER: Duration = Duration::from_secs(2);

/// Log entries by which a replica may be behind and still count as caught up.
const LAG_MAX: usize = 20;

/// How often a replica that leaves checks whether it may stop, in milliseconds.
const LEAVE_CHECK: u64 = 300;

/// How long a drained replica gets no tickets, in milliseconds.
const DRAIN: u64 = 30_000;

/// The members of the cluster, as Raft has them.
#[derive(Default)]
pub(crate) struct Group {
    /// Voters and standbys.
    pub(crate) membership: Membership,
    /// While one set of voters replaces another: a majority of both has committed to the change.
    pub(crate) is_joint_committed: bool,
    /// The machine and the disk behind each replica id.
    disks: BTreeMap<ReplicaId, (Slot, InstallationId)>,
}

/// The leader's observations of the other replicas.
pub(crate) struct Observations {
    observer: Observer,
    heartbeats: BTreeMap<ReplicaId, Heartbeat>,
    health: RegisteredReplicas,
}

#[derive(Clone, Copy)]
struct Heartbeat {
    at: MonoMs,
    version: u32,
}

impl Observations {
    pub(crate) fn new(lost_after: Duration) -> Self {
        Self {
            observer: Observer::new(lost_after, STABLE_AFTER),
            heartbeats: BTreeMap::new(),
            health: RegisteredReplicas::new(),
        }
    }

    /// Records a heartbeat of a replica with this version.
    pub(crate) fn heartbeat(&mut self, replica: ReplicaId, version: u32, at: MonoMs) {
        self.heartbeats.insert(replica, Heartbeat { at, version });
    }
}

/// The address of the replica in `slot`. It survives the loss of its disk.
pub(crate) fn address(slot: Slot) -> String {
    format!("replica-{slot}")
}

impl World {
    /// Creates the cluster with as many voters as the rule allows.
    pub(crate) fn found_group(&mut self) {
        let state = self.consensus.state();
        let nodes = state.replicas.values();
        let nodes = nodes.map(|r| (r.id, r.peer_address.clone())).collect();
        let members: RegisteredReplicas = state
            .replicas
            .keys()
            .map(|id| (*id, VoterHealth::Stable))
            .collect();
        let first = BTreeSet::from([ReplicaId(1)]);
        let voters = next_voters(ReplicaId(1), &first, &members).unwrap_or(first);
        self.consensus.group.membership = Membership {
            voters: vec![voters],
            nodes,
        };
    }

    /// Remembers the disk of a replica that was registered.
    pub(crate) fn registered(&mut self, replica: ReplicaId, installation: InstallationId) {
        let slot = self
            .replicas
            .iter()
            .position(|r| r.installation == installation);
        if let Some(slot) = slot {
            let disks = &mut self.consensus.group.disks;
            disks.insert(replica, (slot, installation));
        }
    }

    /// The machine of a replica, unless its disk was lost.
    pub(crate) fn slot_of(&self, replica: ReplicaId) -> Option<Slot> {
        let (slot, installation) = self.consensus.group.disks.get(&replica)?;
        (self.replicas[*slot].installation == *installation).then_some(*slot)
    }

    /// The id of the replica in `slot`, also if it is not registered any more.
    fn id_of(&self, slot: Slot) -> Option<ReplicaId> {
        let mut ids = self.consensus.group.disks.keys().copied();
        ids.find(|id| self.slot_of(*id) == Some(slot))
    }

    /// Whether the log is replicated to the replica in `slot`.
    pub(crate) fn is_member(&self, slot: Slot) -> bool {
        let nodes = &self.consensus.group.membership.nodes;
        self.id_of(slot).is_some_and(|id| nodes.contains_key(&id))
    }

    pub(crate) fn is_voter(&self, slot: Slot) -> bool {
        let mut voters = self.consensus.group.membership.voters.iter();
        self.id_of(slot)
            .is_some_and(|id| voters.any(|voters| voters.contains(&id)))
    }

    /// Each set of voters, with the machines of those that have their disks.
    pub(crate) fn voters(&self) -> impl Iterator<Item = (usize, Vec<Slot>)> {
        let voters = self.consensus.group.membership.voters.iter();
        voters.map(|voters| {
            let slots = voters.iter().filter_map(|id| self.slot_of(*id));
            (voters.len(), slots.collect())
        })
    }

    /// Whether the replicas for which `counts` is true are a majority of the voters.
    pub(crate) fn is_majority(&self, counts: impl Fn(Slot) -> bool) -> bool {
        let mut voters = self.voters();
        voters.all(|(size, slots)| {
            let count = slots.into_iter().filter(|slot| counts(*slot)).count();
            count >= majority(size)
        })
    }

    /// The voters by id, with the machines of those that have their disks.
    pub(crate) fn voter_ids(&self) -> BTreeMap<ReplicaId, Option<Slot>> {
        let voters = self.consensus.group.membership.voters.iter().flatten();
        voters.map(|id| (*id, self.slot_of(*id))).collect()
    }

    /// Does the leader's next step towards the intended membership.
    pub(crate) fn manage_members(&mut self, slot: Slot) {
        let Some(leader) = self.id_of(slot) else {
            return;
        };
        if !self.truly_leads(slot) || !self.has_quorum(slot) {
            return;
        }
        let len = self.consensus.log.len();
        let now = self.replicas[slot].hardware.read(self.now).boot;
        let state = self.replicas[slot].state.clone();
        let heartbeats = self.replicas[slot].observations.heartbeats.clone();
        let contact = |id: &ReplicaId| Contact {
            last_contact: if *id == leader {
                Some(now)
            } else {
                heartbeats.get(id).map(|heartbeat| heartbeat.at)
            },
            caught_up: self
                .slot_of(*id)
                .is_some_and(|s| self.replicas[s].durable + LAG_MAX >= len),
        };
        let contacts = state.replicas.keys().map(|id| (*id, contact(id))).collect();
        let observations = &mut self.replicas[slot].observations;
        let health = observations.observer.assess(&contacts, now);
        observations.health.clone_from(&health);

        let own = self.replicas[slot].version;
        let version = |id: &ReplicaId| {
            if *id == leader {
                Some(own)
            } else {
                heartbeats.get(id).map(|heartbeat| heartbeat.version)
            }
        };
        let versions = state.replicas.keys().map(version);
        let level = match self.mutant {
            Some(Mutant::RaiseLevelEarly) => versions.flatten().max().filter(|v| *v > 1),
            _ => next_feature_level(state.meta.feature_level, versions),
        };
        if let Some(level) = level.filter(|level| *level > state.meta.feature_level)
            && !self.consensus.has_joins_after(&state)
        {
            self.command(
                slot,
                Command::RaiseFeatureLevel(RaiseFeatureLevel { level }),
            );
        }

        let group = &mut self.consensus.group;
        let step = next_step(&state, leader, &group.membership, &health);
        match step {
            None => {}
            Some(
                MembershipStep::AddLearner(id, address)
                | MembershipStep::SettleAddress(id, address),
            ) => {
                group.membership.nodes.insert(id, address);
            }
            Some(MembershipStep::DropLearners(ids)) => {
                group.membership.nodes.retain(|id, _| !ids.contains(id));
            }
            Some(MembershipStep::SetVoters(next)) => {
                if group.membership.voters.len() == 1 {
                    group.membership.voters.push(next);
                    group.is_joint_committed = false;
                }
                let delay = self.rng.range(1, 15);
                let term = self.consensus.term;
                self.later(slot, delay, Local::VotersReplicated(term));
            }
            Some(MembershipStep::RemoveReplica(replica)) => {
                self.coverage
                    .note("replicas replaced after the loss of a disk");
                self.command(
                    slot,
                    Command::RemoveReplica(RemoveReplica::unconditional(replica)),
                );
            }
        }
    }

    fn command(&mut self, slot: Slot, command: Command) {
        let request = RequestId(self.rng.id());
        let proposal = Proposal {
            request,
            by: None,
            command,
        };
        self.append(slot, slot, proposal);
    }

    /// An entry with new voters may be committed: first the one with both sets, then the one with
    /// the next set.
    pub(crate) fn voters_replicated(&mut self, slot: Slot, term: u64) {
        let is_joint = self.consensus.group.membership.voters.len() == 2;
        let leads = self.truly_leads(slot) && self.consensus.term == term;
        if !is_joint || !leads || !self.can_commit(slot) {
            return;
        }
        self.replicated(slot);
        let group = &mut self.consensus.group;
        if !group.is_joint_committed {
            group.is_joint_committed = true;
            let delay = self.rng.range(1, 15);
            return self.later(slot, delay, Local::VotersReplicated(term));
        }
        group.membership.voters.remove(0);
        self.coverage.note("changes of voters");
        if !self.is_voter(slot) {
            self.coverage.note("leaders that lost their vote");
            self.consensus.leader = None;
            let replica = &mut self.replicas[slot];
            replica.leading = None;
            replica.leader.lost_leadership();
        }
    }

    /// A replica starts to leave the cluster: it finishes its mints, is removed, and stops after it
    /// has lost its vote. Another one takes its place after `away`.
    pub(crate) fn leave(&mut self, slot: Slot, away: u64) {
        if self.replicas[slot].up && !self.replicas[slot].is_leaving && self.removing.is_none() {
            self.replicas[slot].is_leaving = true;
            let installation = self.replicas[slot].installation;
            self.check_leave(slot, installation, away);
        }
    }

    pub(crate) fn check_leave(&mut self, slot: Slot, installation: InstallationId, away: u64) {
        if self.replicas[slot].installation != installation {
            return;
        }
        let id = self.id_of(slot);
        let is_registered = id.is_some_and(|id| self.consensus.state().replicas.contains_key(&id));
        // A replica that cannot leave in time stays, and so does one that restarts before it was
        // removed.
        if is_registered && (self.healed.is_some() || !self.replicas[slot].is_leaving) {
            self.coverage.note("replicas that could not leave");
            self.replicas[slot].is_leaving = false;
            return;
        }
        let again = Global::CheckLeave(slot, installation, away);
        self.after(LEAVE_CHECK, EventKind::Global(again));
        let replica = &self.replicas[slot];
        let Some(id) = id.filter(|_| !replica.paused) else {
            return;
        };
        let state = self.consensus.state();
        if is_registered {
            let has_shards = state.shards.values().any(|owner| owner.replica == id);
            let tickets = state.ticketed().filter_map(|c| c.ticket());
            let has_ticket = tickets.into_iter().any(|ticket| ticket.owner == id);
            let mints = has_ticket || !replica.journal.is_empty();
            if !mints && !has_shards && self.may_remove(id) {
                let is_drained = state
                    .is_draining(id, state.meta.clock + Duration::from_millis(DRAIN / 2))
                    || !state.has(Feature::Draining);
                let drain = Command::DrainReplica(DrainReplica {
                    replica: id,
                    for_ms: DRAIN,
                });
                self.perform(
                    vec![if is_drained {
                        removal(state, id)
                    } else {
                        drain
                    }],
                    1,
                );
            }
            return;
        }
        let group = &self.consensus.group;
        let has_vote = match (self.mutant, &group.membership.voters[..]) {
            (Some(Mutant::LeaveBeforeCommit), [_, next]) if group.is_joint_committed => {
                next.contains(&id)
            }
            _ => self.is_voter(slot),
        };
        if !has_vote {
            self.coverage.note("replicas that left");
            self.replace_disk(slot);
            self.after(away, EventKind::Global(Global::Restart(slot)));
        }
    }

    /// Whether the leader's view allows the removal of a replica.
    fn may_remove(&self, id: ReplicaId) -> bool {
        let Some(leader) = self.consensus.leader else {
            return false;
        };
        let voters = self.voter_ids().into_keys().collect();
        let health = &self.replicas[leader].observations.health;
        let leader = self.id_of(leader).unwrap_or(id);
        self.consensus.state().replicas.len() > 1
            && check_removal(leader, &voters, health, id).is_ok()
    }

    /// An operator removes a running replica, one at a time: it is drained, and removed when it
    /// owes no answer.
    pub(crate) fn remove(&mut self, slot: Slot, checks: u32) {
        let state = self.consensus.state();
        let Some(replica) = self
            .id_of(slot)
            .filter(|id| state.replicas.contains_key(id))
        else {
            return;
        };
        let is_drained = state.is_draining(replica, state.meta.clock)
            && (answers_owed(state, replica) == 0
                || self.mutant == Some(Mutant::RemoveWhileMinting));
        if checks == 0 {
            let is_busy = self.removing.is_some() || self.replicas.iter().any(|r| r.is_leaving);
            if is_busy || state.meta.feature_level < LEVEL_3 || !self.may_remove(replica) {
                return;
            }
            self.removing = Some(replica);
            let for_ms = DRAIN;
            self.perform(
                vec![Command::DrainReplica(DrainReplica { replica, for_ms })],
                1,
            );
        } else if self.removing != Some(replica) || u64::from(checks) * LEAVE_CHECK > DRAIN / 2 {
            return;
        } else if is_drained && self.may_remove(replica) {
            return self.perform(vec![removal(state, replica)], 1);
        }
        let checks = checks + 1;
        let again = Global::Fault(Fault::Remove { slot, checks });
        self.after(LEAVE_CHECK, EventKind::Global(again));
    }

    /// Handles the removal of a replica. Its process may have restarted since it started to leave.
    pub(crate) fn removed(&mut self, replica: ReplicaId) {
        self.removing.take_if(|removing| *removing == replica);
        if let Some(slot) = self.slot_of(replica) {
            let installation = self.replicas[slot].installation;
            let check = Global::CheckLeave(slot, installation, LEAVE_CHECK);
            self.after(LEAVE_CHECK, EventKind::Global(check));
        }
    }

    /// Restarts the process in `slot` with the newest version.
    pub(crate) fn upgrade(&mut self, slot: Slot) {
        if self.replicas[slot].up {
            self.coverage.note("upgrades");
            self.kill(slot);
            self.replicas[slot].version = FEATURE_LEVEL;
            self.after(200, EventKind::Global(Global::Restart(slot)));
        }
    }

    /// Checks a new feature level: every registered replica has to support it.
    pub(crate) fn check_level(&mut self, level: u32) {
        self.coverage.note("feature levels raised");
        let state = self.consensus.state();
        let slots = state.replicas.keys().filter_map(|id| self.slot_of(*id));
        let old = slots
            .into_iter()
            .find(|s| self.replicas[*s].version < level);
        if let Some(slot) = old {
            self.broken(
                "upgrade",
                format!("replica {slot} does not know level {level}"),
            );
        }
    }

    /// Explains why the final membership is wrong; `None` if it is right.
    pub(crate) fn unsettled_members(&self) -> Option<String> {
        let membership = &self.consensus.group.membership;
        if let Some(slot) = (0..self.replicas.len()).find(|s| !self.is_member(*s)) {
            return Some(format!("replica {slot} is not a member: {membership:?}"));
        }
        let most = self.replicas.len().min(VOTERS_MAX);
        let expected = most - (most + 1) % 2;
        let is_settled = membership.voters.len() == 1
            && membership.voters[0].len() == expected
            && membership.nodes.len() == self.replicas.len();
        (!is_settled).then(|| format!("{expected} replicas should vote: {membership:?}"))
    }
}

/// The command with which a replica leaves, or an operator removes it.
fn removal(state: &State, replica: ReplicaId) -> Command {
    Command::RemoveReplica(RemoveReplica {
        keeps_grants: state.has(Feature::Custody),
        ..RemoveReplica::unconditional(replica)
    })
}
