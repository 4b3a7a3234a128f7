//! Messages between replicas, which may be delayed, reordered, duplicated and lost; and the
//! proposer, which repeats its proposals.

use evermint_core::command::{Answer, Command, Proposal};
use evermint_core::id::{CredentialId, Position, ReplicaId, RequestId};
use evermint_core::port::ProposeError;
use evermint_core::revocation::RevocationId;
use evermint_core::time::MonoMs;
use evermint_protocol::clock::ROUND_TRIP_MAX;
use evermint_protocol::owner::Event;
use evermint_protocol::revoker;

use crate::config::Slot;
use crate::world::{EventKind, Local, Message, World};

/// When the proposer repeats a proposal, in milliseconds.
const RESEND: u64 = 700;

/// When the proposer gives up, in milliseconds.
const GIVE_UP: u64 = 2_500;

/// A proposal that waits for its response.
#[derive(Clone, Debug)]
pub(crate) struct Outgoing {
    pub(crate) proposer: Proposer,
    pub(crate) proposal: Proposal,
    sent: u32,
}

/// The part that made the proposal.
#[derive(Clone, Debug)]
pub(crate) enum Proposer {
    Owner(CredentialId),
    Revoker(RevocationId),
    Operator(u64),

    Nobody,
}

impl World {
    /// Sends a message; messages from a machine to itself always arrive.
    pub(crate) fn send(&mut self, from: Slot, to: Slot, message: Message) {
        if from == to {
            self.after(0, EventKind::Message(to, message));
            return;
        }
        // Responses use the connection of their request.
        let is_request = matches!(
            message,
            Message::Propose(..) | Message::Append { .. } | Message::Heartbeat { .. }
        );
        if is_request && !self.connects(from, to) {
            return;
        }
        let copies = if self.healed.is_none() && self.rng.chance(self.config.doubled) {
            2
        } else {
            1
        };
        for _ in 0..copies {
            let lost = self.healed.is_none() && self.rng.chance(self.config.lost);
            if lost || self.cuts.contains_key(&(from, to)) {
                self.coverage.note("messages lost");
                continue;
            }
            let late = self.healed.is_none() && self.rng.chance(self.config.late);
            let delay = if late {
                self.rng.range(1_000, 20_000)
            } else {
                self.rng.range(1, 12) + self.distance()
            };
            self.after(delay, EventKind::Message(to, message.clone()));
        }
    }

    pub(crate) fn receive(&mut self, slot: Slot, message: Message) {
        match message {
            Message::Propose(from, proposal) => {
                if self.replicas[slot].leading.is_some() {
                    self.append(slot, from, *proposal);
                } else {
                    self.send(slot, from, Message::NotLeader(proposal.request));
                }
            }
            Message::Answered(request, answer) => self.answered(slot, request, Ok(answer)),
            Message::NotLeader(request) => {
                let outgoing = self.replicas[slot].outgoing.get(&request);
                if outgoing.is_some_and(|o| o.sent <= 1) {
                    self.unavailable(slot, request);
                }
            }
            Message::Append {
                term,
                leader,
                upto,
                wants_receipt,
                sent_at,
            } => {
                self.follow(slot, term, leader);
                if self.replicas[slot].term == term && !self.disk_hangs(slot) {
                    self.replicas[slot].durable = self.replicas[slot].durable.max(upto);
                    self.advance(slot, upto);
                }
                let replica = &self.replicas[slot];
                if wants_receipt && replica.term == term {
                    let receipt = Message::Receipt {
                        from: slot,
                        incarnation: replica.incarnation,
                        as_of: self.freshness_time(slot),
                        wall: replica.hardware.read(self.now).date(),
                        append_sent_at: sent_at,
                        applied: replica.state.meta.position,
                    };
                    self.send(slot, leader, receipt);
                }
            }
            Message::Receipt {
                from,
                incarnation,
                as_of,
                wall,
                append_sent_at,
                applied,
            } => {
                let boot = self.replicas[slot].hardware.read(self.now).boot;
                if boot.since(append_sent_at) <= ROUND_TRIP_MAX {
                    self.replicas[slot].hear_wall(from, wall, self.now);
                }
                self.heard(slot, from).receipt = boot;
                self.confirm(slot, from, incarnation, as_of, applied);
            }
            Message::Heartbeat {
                from,
                incarnation,
                me,
                as_of,
                version,
                is_leaving,
                applied,
                impairment,
            } => {
                let boot = self.replicas[slot].hardware.read(self.now).boot;
                let heard = self.heard(slot, from);
                (heard.heartbeat, heard.impairment) = (boot, impairment);
                let is_fit = self.may_own_shards(slot, from);
                let mono = self.leader_time(slot);
                let replica = &mut self.replicas[slot];
                if let Some(me) = me
                    && replica.state.replicas.contains_key(&me.replica)
                {
                    let now = replica.clock.read(boot);
                    let is_leaving = is_leaving || replica.state.is_draining(me.replica, now);
                    let (observations, leader) = (&mut replica.observations, &mut replica.leader);
                    observations.heartbeat(me.replica, version, boot);
                    leader.heartbeat(me.replica, me.session, is_fit && !is_leaving, mono);
                    self.arm_leader(slot);
                }
                self.confirm(slot, from, incarnation, as_of, applied);
            }
            Message::Confirmed {
                incarnation,
                as_of,
                position,
                settled,
                clock,
                clock_right_at,
                walls,
            } => {
                let boot = self.replicas[slot].hardware.read(self.now).boot;
                let replica = &mut self.replicas[slot];
                if replica.incarnation != incarnation {
                    return;
                }
                let newest_entry = replica.state.meta.clock;
                let went_back = replica.clock.fall_back(clock, as_of, newest_entry, boot);
                let is_first_contact = replica.clock.lead().is_none();
                if is_first_contact || !went_back.is_zero() {
                    // It has taken over the leader's drift.
                    replica.clock_right_at = replica.clock_right_at.min(clock_right_at);
                }
                let push = replica.clock.synchronize(clock, boot).max(went_back);
                if replica.leading.is_none() && boot.since(as_of) <= ROUND_TRIP_MAX {
                    for (from, wall) in walls {
                        replica.hear_wall(from, wall, self.now);
                    }
                }
                replica.settled = replica.settled.max(settled);
                replica.freshness.confirmed(position, as_of, boot);
                replica.freshness.reached(replica.state.meta.position, boot);
                // Timers were set by the old time of the clock.
                if push.as_millis() > 1_000 {
                    self.reconcile(slot, None);
                }
            }
            Message::Read {
                reader,
                serial,
                min_generation,
                min_ttl,
                tries,
            } => self.answer_read(slot, reader, serial, (min_generation, min_ttl), tries),
            Message::RequestTokens { client, serial } => self.send_tokens(slot, client, serial),
            Message::Report(credential, generation) => {
                self.take_report(slot, &credential, generation);
            }
        }
    }

    /// The leader sends its commit position and the cluster time to a replica, if it knows the
    /// time.
    fn confirm(
        &mut self,
        slot: Slot,
        to: Slot,
        incarnation: u64,
        as_of: MonoMs,
        applied: Position,
    ) {
        if !self.truly_leads(slot) || !self.has_quorum(slot) {
            return;
        }
        let Some(clock) = self.stamp(slot) else {
            return self
                .coverage
                .note("leaders that did not know the cluster time yet");
        };
        let committed = self.consensus.state().meta.position;
        let leader = &mut self.replicas[slot];
        let (holder, boot) = (ReplicaId(to as u64), leader.hardware.read(self.now).boot);
        leader.leases.applied(holder, applied);
        let grant = leader.leases.grant(holder, committed, boot, boot);
        let leader = &self.replicas[slot];
        let own = (slot, leader.hardware.read(self.now).date());
        let others = leader.walls(self.now).filter(|(other, _)| *other != slot);
        let confirmed = Message::Confirmed {
            incarnation,
            as_of: as_of - grant.age,
            position: grant.position,
            settled: leader
                .leases
                .stable_position(leader.state.meta.position, boot),
            clock,
            clock_right_at: leader.clock_right_at,
            walls: others.chain([own]).collect(),
        };
        self.send(slot, to, confirmed);
    }

    /// Proposes a command of `proposer` through the replica in `slot`.
    pub(crate) fn propose(
        &mut self,
        slot: Slot,
        proposer: Proposer,
        request: RequestId,
        command: Command,
    ) {
        let proposal = Proposal {
            request,
            by: None,
            command,
        };
        let outgoing = Outgoing {
            proposer,
            proposal,
            sent: 0,
        };
        self.replicas[slot].outgoing.insert(request, outgoing);
        self.resend(slot, request);
        let sent = self.replicas[slot]
            .outgoing
            .get(&request)
            .is_some_and(|o| o.sent > 0);
        if sent {
            self.later(slot, RESEND, Local::Resend(request));
            self.later(slot, GIVE_UP, Local::GiveUp(request));
        } else {
            self.later(slot, 50, Local::Unavailable(request));
        }
    }

    /// Sends a proposal to the leader, if one is known.
    pub(crate) fn resend(&mut self, slot: Slot, request: RequestId) {
        let replica = &mut self.replicas[slot];
        let (leading, hint) = (replica.leading, replica.hint);
        let Some(outgoing) = replica.outgoing.get_mut(&request) else {
            return;
        };
        let proposal = outgoing.proposal.clone();
        if leading.is_some() {
            outgoing.sent += 1;
            self.append(slot, slot, proposal);
        } else if let Some(hint) = hint.filter(|hint| *hint != slot) {
            outgoing.sent += 1;
            self.send(slot, hint, Message::Propose(slot, Box::new(proposal)));
        }
    }

    pub(crate) fn unavailable(&mut self, slot: Slot, request: RequestId) {
        self.coverage.note("proposals without a leader");
        let error = ProposeError::Unavailable(String::new());
        self.answered(slot, request, Err(error));
    }

    pub(crate) fn give_up(&mut self, slot: Slot, request: RequestId) {
        if self.replicas[slot].outgoing.contains_key(&request) {
            self.coverage.note("proposals of unknown outcome");
            let error = ProposeError::Unknown(String::new());
            self.answered(slot, request, Err(error));
        }
    }

    fn answered(&mut self, slot: Slot, request: RequestId, answer: Result<Answer, ProposeError>) {
        let Some(outgoing) = self.replicas[slot].outgoing.remove(&request) else {
            return;
        };
        match outgoing.proposer {
            Proposer::Owner(credential) => {
                self.after_proposal(slot, &outgoing.proposal.command, &answer);
                self.step(slot, &credential, Event::Proposed(answer));
            }
            Proposer::Revoker(id) => {
                self.revoke_step(slot, &id, revoker::RevokerEvent::Proposed(answer));
            }
            Proposer::Operator(script) => self.operated(script, request, answer),
            Proposer::Nobody => {}
        }
    }

    /// Follows the leader of the newest known term.
    fn follow(&mut self, slot: Slot, term: u64, leader: Slot) {
        let replica = &mut self.replicas[slot];
        if term < replica.term {
            return;
        }
        if term > replica.term && replica.leading.take().is_some() {
            replica.leader.lost_leadership();
        }
        replica.term = term;
        replica.hint = Some(leader);
    }
}
