//! Consensus, modelled as one committed log with changing leaders and lost entries and responses.
//! The guarantees of Raft hold by construction; everything that Raft does not guarantee can go
//! wrong.

use std::sync::Arc;
use std::time::Duration;

use evermint_core::apply::apply;
use evermint_core::command::{
    AbandonTicket, Answer, AssignShards, Bootstrap, Command, CommitMint, ConfigureRefresh,
    DeleteRefresh, Done, ExpireTicket, FailMint, GrantTicket, MintEarly, Proposal,
    RaiseFeatureLevel, RegisterReplica, RemoveReplica, ReplaceMaterial, RotateCredential,
};
use evermint_core::credential::Refresh;
use evermint_core::encoding::{decode, encode};
use evermint_core::id::RequestId;
use evermint_core::record::Key;
use evermint_core::state::State;
use evermint_core::time::UnixMs;
use evermint_protocol::leases::Leases;

use crate::config::Slot;
use crate::hardware::Time;
use crate::membership::{Group, Observations};
use crate::mutant::Mutant;
use crate::world::{EventKind, Global, Local, Message, World};

/// How long a majority waits before it elects a new leader, in milliseconds.
const ELECTION: (u64, u64) = (500, 2_000);

/// The log and its leader.
#[derive(Default)]
pub(crate) struct Consensus {
    pub(crate) log: Vec<Arc<Entry>>,
    pub(crate) group: Group,
    /// When each entry was committed.
    pub(crate) committed_at: Vec<Time>,
    /// The state after each prefix of the log; the empty prefix first.
    pub(crate) history: Vec<State>,
    pub(crate) term: u64,
    pub(crate) leader: Option<Slot>,
    /// Entries that the leader appended and that are not committed yet.
    pending: Vec<Pending>,
    next_entry: u64,
    /// Time of the leader's election.
    pub(crate) elected_at: Time,
    /// When the leader last had a majority.
    fine_at: Time,
    election_timeout: u64,
}

/// A log entry.
#[derive(Clone, Debug)]
pub(crate) struct Entry {
    pub(crate) at: UnixMs,
    pub(crate) proposal: Proposal,
}

struct Pending {
    number: u64,
    entry: Entry,
    reply_to: Slot,
    /// The machines that have the entry, and may carry it into the next term.
    seen_by: Vec<bool>,
}

impl Consensus {
    /// Whether the log has registrations of replicas that `state` does not show.
    pub(crate) fn has_joins_after(&self, state: &State) -> bool {
        let mut pending = self.pending.iter().map(|p| &p.entry.proposal.command);
        self.state().meta.next_replica != state.meta.next_replica
            || pending.any(|command| matches!(command, Command::RegisterReplica(_)))
    }

    /// The newest state.
    pub(crate) fn state(&self) -> &State {
        self.history.last().expect("the empty state comes first")
    }
}

/// Returns a short description of a command for the trace.
fn brief(command: &Command) -> String {
    match command {
        Command::GrantTicket(GrantTicket {
            credential,
            ticket,
            owner,
            reason,
            ..
        }) => {
            let (key, reason) = (&credential.key, reason.as_str());
            format!("grant {key} {ticket} to {owner}, {reason}")
        }
        Command::FailMint(FailMint {
            credential,
            ticket,
            failure,
        }) => format!("fail {} {ticket}: {:?}", credential.key, failure.class),
        Command::CommitMint(CommitMint {
            credential, ticket, ..
        })
        | Command::ExpireTicket(ExpireTicket { credential, ticket })
        | Command::AbandonTicket(AbandonTicket { credential, ticket }) => {
            format!("{} {} {ticket}", command.name(), credential.key)
        }
        Command::AssignShards(AssignShards { moves, .. }) => {
            format!("assign {} shards", moves.len())
        }
        Command::ConfigureRefresh(ConfigureRefresh { credential, .. })
        | Command::ReplaceMaterial(ReplaceMaterial { credential, .. })
        | Command::RotateCredential(RotateCredential { credential })
        | Command::DeleteRefresh(DeleteRefresh { credential }) => {
            format!("{} {}", command.name(), credential.key)
        }
        other => other.name().to_owned(),
    }
}

/// Applies one entry, as every replica does. Contains the mutants of the state machine.
pub(crate) fn apply_entry(
    mutant: Option<Mutant>,
    state: &mut State,
    entry: &Entry,
) -> (Answer, Vec<Key>) {
    let mut proposal = entry.proposal.clone();
    match (mutant, &mut proposal.command) {
        (Some(Mutant::RefuseLateResponse), Command::CommitMint(commit)) => {
            let known = state.credentials.get(&commit.credential);
            if known.is_some_and(|c| c.superseded_ticket(commit.ticket).is_some()) {
                commit.mint.new_material.clear();
            }
        }
        (
            Some(Mutant::AcceptReplacedTicket),
            Command::CommitMint(CommitMint {
                credential, ticket, ..
            }),
        ) => {
            let known = state.credentials.get(credential);
            if let Some(current) = known.and_then(|c| c.ticket()) {
                *ticket = current.id;
            }
        }
        (
            Some(Mutant::NoAttemptCheck),
            Command::GrantTicket(GrantTicket {
                credential,
                expected_attempt,
                ..
            }),
        ) => {
            if let Some(known) = state.credentials.get(credential) {
                *expected_attempt = known.attempt;
            }
        }
        (Some(Mutant::ForgetLentRotation), Command::CommitMint(CommitMint { mint, .. }))
            if mint.outputs.keys().any(|key| key.is_derived()) =>
        {
            mint.new_material.clear();
        }
        (Some(Mutant::GiveUpRevocation), Command::SettleRevocation(settle)) => {
            if let Some(failure) = &mut settle.failure {
                failure.class = evermint_core::mint::FailureClass::ConfigRefused;
            }
        }
        (Some(Mutant::ForgetReplacedGrant), Command::DeleteConnection(_)) => {
            for (id, revocation) in state.revocations.clone() {
                if revocation.work().is_some_and(|work| work.hold().is_some()) {
                    state.revocations.remove(&id);
                }
            }
        }
        _ => {}
    }
    let (answer, mut touched) = apply(state, &proposal, entry.at);
    if let (
        Some(Mutant::ReassignWithoutWaiting),
        Command::AssignShards(AssignShards { moves, .. }),
        Ok(_),
    ) = (mutant, &proposal.command, &answer.outcome)
    {
        let freed: Vec<_> = state
            .ticketed()
            .filter(|c| moves.iter().any(|(shard, ..)| *shard == c.shard))
            .filter_map(|c| Some((c.id.clone(), c.ticket()?.id)))
            .collect();
        for (credential, ticket) in freed {
            let proposal = Proposal {
                by: None,
                request: RequestId(ticket.0),
                command: Command::AbandonTicket(AbandonTicket { credential, ticket }),
            };
            touched.extend(apply(state, &proposal, entry.at).1);
        }
    }
    if let (Some(Mutant::ForgetEarly), Command::MintEarly(MintEarly { credential, .. })) =
        (mutant, &proposal.command)
        && let Some(known) = state.credentials.get_mut(credential)
        && let Some(refresh) = &mut Arc::make_mut(known).refresh
    {
        *refresh = without_early_limit(refresh);
    }
    (answer, touched)
}

/// Only `apply` can write the schedule of a refresh, so this edits its stored form.
fn without_early_limit(refresh: &Refresh) -> Refresh {
    let field = |at: UnixMs| [encode(&"early_from"), encode(&at)].concat();
    let (mut bytes, old) = (encode(refresh), field(refresh.early_from()));
    let start = bytes.windows(old.len()).position(|part| part == old);
    let start = start.expect("a refresh has this field");
    bytes.splice(start..start + old.len(), field(UnixMs(0)));
    decode(&bytes).expect("only a number has changed")
}

impl World {
    /// Whether messages pass in both directions.
    fn linked(&self, a: Slot, b: Slot) -> bool {
        a == b || (!self.cuts.contains_key(&(a, b)) && !self.cuts.contains_key(&(b, a)))
    }

    /// Returns the replicas that the one in `slot` can work with.
    fn reach(&self, slot: Slot) -> Vec<bool> {
        let awake = |s: Slot| self.replicas[s].up && !self.replicas[s].paused;
        (0..self.replicas.len())
            .map(|s| awake(slot) && awake(s) && self.linked(slot, s) && self.connects(slot, s))
            .collect()
    }

    /// Returns the replicas that can store an entry of the one in `slot`.
    fn stored_by(&self, slot: Slot) -> Vec<bool> {
        let reached = self.reach(slot).into_iter().enumerate();
        reached.map(|(s, is)| is && !self.disk_hangs(s)).collect()
    }

    /// Whether the replica in `slot` and a majority can store entries.
    pub(crate) fn can_commit(&self, slot: Slot) -> bool {
        let stored = self.stored_by(slot);
        stored[slot] && self.is_majority(|other| stored[other])
    }

    /// Whether the replica in `slot` reaches a majority.
    pub(crate) fn has_quorum(&self, slot: Slot) -> bool {
        let reached = self.reach(slot);
        self.is_majority(|other| reached[other])
    }

    /// Whether the replica in `slot` is the current leader. A deposed leader may still believe that
    /// it leads.
    pub(crate) fn truly_leads(&self, slot: Slot) -> bool {
        self.consensus.leader == Some(slot)
            && self.replicas[slot].leading == Some(self.consensus.term)
    }

    /// Appends a proposal at the leader, or at a replica that believes that it leads.
    pub(crate) fn append(&mut self, slot: Slot, reply_to: Slot, proposal: Proposal) {
        if !self.truly_leads(slot) {
            self.coverage.note("proposals to a deposed leader");
            return;
        }
        let Some(at) = self.stamp(slot) else {
            self.coverage
                .note("leaders that did not know the cluster time yet");
            return self.send(slot, reply_to, Message::NotLeader(proposal.request));
        };
        self.consensus.next_entry += 1;
        let number = self.consensus.next_entry;
        let seen_by = self.stored_by(slot);
        self.consensus.pending.push(Pending {
            number,
            entry: Entry { at, proposal },
            reply_to,
            seen_by,
        });
        let latency = self.rng.range(1, 15) + 2 * self.distance() + self.sync_time(slot);
        let term = self.consensus.term;
        self.later(slot, latency, Local::Committed(term, number));
    }

    /// Commits the entry if a majority has it.
    pub(crate) fn try_commit(&mut self, slot: Slot, term: u64, number: u64) {
        let pending = &self.consensus.pending;
        if !self.truly_leads(slot)
            || self.consensus.term != term
            || pending.iter().all(|p| p.number > number)
        {
            return;
        }
        if !self.can_commit(slot) {
            self.later(slot, 100, Local::Committed(term, number));
            return;
        }
        let count = pending.iter().take_while(|p| p.number <= number).count();
        let ready: Vec<Pending> = self.consensus.pending.drain(..count).collect();
        for pending in ready {
            let request = pending.entry.proposal.request;
            let answer = self.commit(pending.entry);
            self.replicated(slot);
            self.advance(slot, self.consensus.log.len());
            self.send(slot, pending.reply_to, Message::Answered(request, answer));
        }
        self.announce_commits(slot, false);
    }

    /// Marks the log as replicated to all members that the leader in `slot` reaches.
    pub(crate) fn replicated(&mut self, slot: Slot) {
        let upto = self.consensus.log.len();
        let reached = self.stored_by(slot);
        for (s, reached) in reached.into_iter().enumerate() {
            if reached && self.is_member(s) {
                self.replicas[s].durable = upto;
            }
        }
    }

    /// Sends the commit position from the leader to the others.
    pub(crate) fn announce_commits(&mut self, slot: Slot, wants_receipt: bool) {
        let Some(term) = self.replicas[slot].leading else {
            return;
        };
        let upto = if self.truly_leads(slot) {
            self.consensus.log.len()
        } else {
            self.replicas[slot].applied
        };
        for other in (0..self.replicas.len()).filter(|s| *s != slot) {
            let leader = slot;
            if self.is_member(other) {
                let append = Message::Append {
                    term,
                    leader,
                    upto,
                    wants_receipt,
                    sent_at: self.replicas[slot].hardware.read(self.now).boot,
                };
                self.send(slot, other, append);
            }
        }
    }

    /// Commits an entry, and checks its effects.
    pub(crate) fn commit(&mut self, entry: Entry) -> Answer {
        let before = self.consensus.state().clone();
        let mut after = before.clone();
        let (answer, _) = apply_entry(self.mutant, &mut after, &entry);
        let passed = self.now - self.consensus.committed_at.last().copied().unwrap_or(0);
        let stamped = entry.at.since(before.meta.clock).as_millis();
        if stamped > u128::from(passed) + 1_000 && before.meta.clock.0 > 0 {
            self.pushed_at = Some(self.now);
        }
        self.note(|| {
            format!(
                "commit {} {} -> {:?}",
                answer.position,
                brief(&entry.proposal.command),
                answer.outcome
            )
        });
        self.check_step(&before, &after, &entry.proposal.command, &answer);
        let command = entry.proposal.command.clone();
        self.consensus.log.push(Arc::new(entry));
        self.consensus.committed_at.push(self.now);
        self.consensus.history.push(after);
        match (command, &answer.outcome) {
            (Command::RaiseFeatureLevel(RaiseFeatureLevel { level }), Ok(_)) => {
                self.check_level(level)
            }
            (Command::RemoveReplica(RemoveReplica { replica, .. }), Ok(_)) => self.removed(replica),
            (
                Command::Bootstrap(Bootstrap { installation, .. })
                | Command::RegisterReplica(RegisterReplica { installation, .. }),
                Ok(Done::Replica(replica)),
            ) => self.registered(*replica, installation),
            _ => {}
        }
        answer
    }

    /// Elects a leader if there is none, and sometimes without a reason. Called regularly.
    pub(crate) fn consider_election(&mut self) {
        self.after(200, EventKind::Global(Global::Election));
        let leader = self.consensus.leader;
        if leader.is_some_and(|l| self.truly_leads(l) && self.has_quorum(l)) {
            self.consensus.fine_at = self.now;
        } else if self.now > self.consensus.fine_at + self.consensus.election_timeout {
            self.elect();
        }
    }

    /// Returns the voters that have every committed entry and reach a majority.
    fn candidates(&mut self, is_wanted: impl Fn(Slot) -> bool) -> Vec<Slot> {
        let len = self.consensus.log.len();
        let is_fit = |world: &Self, slot: Slot| {
            let is_complete = world.replicas[slot].durable == len;
            is_complete && world.is_voter(slot) && world.can_commit(slot) && is_wanted(slot)
        };
        let slots = 0..self.replicas.len();
        // Only the old leader may have the entry that starts a change of voters.
        let group = &mut self.consensus.group;
        if let [former, _] = &group.membership.voters[..]
            && !group.is_joint_committed
            && self.rng.chance(500)
        {
            let former = vec![former.clone()];
            let both = std::mem::replace(&mut group.membership.voters, former);
            let leader = self.consensus.leader;
            let fit = slots
                .clone()
                .filter(|s| Some(*s) != leader && is_fit(self, *s));
            let fit: Vec<Slot> = fit.collect();
            if !fit.is_empty() {
                self.coverage.note("changes of voters that were lost");
                return fit;
            }
            self.consensus.group.membership.voters = both;
        }
        slots.filter(|s| is_fit(self, *s)).collect()
    }

    /// Elects a replica that has every committed entry and reaches a majority, if there is one.
    pub(crate) fn elect(&mut self) {
        self.elect_among(|_| true);
    }

    /// Like [`elect`](Self::elect), among some replicas.
    pub(crate) fn elect_among(&mut self, is_wanted: impl Fn(Slot) -> bool) {
        let fit = self.candidates(is_wanted);
        if fit.is_empty() {
            return;
        }
        let slot = self.rng.pick(&fit);
        self.coverage.note("elections");
        self.consensus.term += 1;
        self.consensus.leader = Some(slot);
        self.consensus.elected_at = self.now;
        self.consensus.fine_at = self.now;
        self.consensus.election_timeout = self.rng.range(ELECTION.0, ELECTION.1);
        let term = self.consensus.term;
        self.note(|| format!("replica {slot} leads term {term}"));
        // Each vote has the wall clock time of its voter.
        for (voter, has_voted) in self.stored_by(slot).into_iter().enumerate() {
            if has_voted && voter != slot && self.is_voter(voter) {
                let wall = self.replicas[voter].hardware.read(self.now).date();
                self.replicas[slot].hear_wall(voter, wall, self.now);
            }
        }

        // The new leader may commit entries that it received, in order. Their proposers get no
        // response.
        let pending = std::mem::take(&mut self.consensus.pending);
        let whole = pending.iter().take_while(|p| p.seen_by[slot]).count();
        let kept = self.rng.below(whole + 1);
        for pending in pending.into_iter().take(kept) {
            self.coverage.note("entries committed by the next leader");
            self.commit(pending.entry);
        }
        let upto = self.consensus.log.len();
        self.replicated(slot);
        // The leader's state machine has to work whether or not it has applied the whole log at its
        // election.
        let early = self.rng.chance(500);
        if !early {
            self.advance(slot, upto);
        }
        let mono = self.leader_time(slot);
        let lost_after = Duration::from_millis(self.config.lost_after);
        let replica = &mut self.replicas[slot];
        replica.observations = Observations::new(lost_after);
        replica.leases = Leases::new(replica.hardware.read(self.now).boot);
        replica.heard.clear();
        replica.term = term;
        replica.leading = Some(term);
        replica.hint = Some(slot);
        replica.leader.became_leader(&replica.state, mono);
        if early {
            self.advance(slot, upto);
        }
        self.arm_leader(slot);
        self.announce_commits(slot, true);
    }

    /// Whether a ticket was granted; for coverage.
    pub(crate) fn is_granted(answer: &Answer) -> bool {
        matches!(answer.outcome, Ok(Done::Granted { .. }))
    }
}
