//! The simulated world: its time, its events, and the event loop.

use std::cmp::Reverse;
use std::collections::{BTreeMap, BTreeSet, BinaryHeap};

use evermint_core::command::{Answer, Proposal};
use evermint_core::id::{
    CredentialId, Generation, InstallationId, Position, ReplicaId, RequestId, SessionId, TicketId,
};
use evermint_core::mint::{Failure, SealedMint};
use evermint_core::revocation::RevocationId;
use evermint_core::time::{CalendarMs, MonoMs, UnixMs};
use evermint_protocol::journal::JournalEntry;
use evermint_protocol::owner::Identity;
use evermint_protocol::progress::Impairment;

use crate::config::{Config, Fault, Slot, Step};
use crate::consensus::Consensus;
use crate::hardware::Time;
use crate::issuer::{Family, Issuer};
use crate::late_responses::LateResponses;
use crate::mutant::Mutant;
use crate::operators::Script;
use crate::outage::Outage;
use crate::partial::PartialFailures;
use crate::readers::{Client, Reader, Served};
use crate::replica::Replica;
use crate::report::{Broken, Coverage, Passed};
use crate::reports::LastEarly;
use crate::revoking::{RevokeRequest, Revoking};
use crate::rng::SeededRng;
use crate::users::Users;
use crate::webhook::Received;

/// The state of a run.
pub struct World {
    pub(crate) config: Config,
    pub(crate) mutant: Option<Mutant>,
    pub(crate) rng: SeededRng,
    /// Decides whether operators also revoke.
    pub(crate) whim: SeededRng,
    pub(crate) now: Time,
    queue: BinaryHeap<Reverse<(Time, u64)>>,
    waiting: BTreeMap<u64, EventKind>,
    next_event: u64,
    pub(crate) replicas: Vec<Replica>,
    pub(crate) consensus: Consensus,
    pub(crate) issuer: Issuer,
    pub(crate) late_responses: LateResponses,
    pub(crate) readers: Vec<Reader>,
    pub(crate) clients: Vec<Client>,
    /// The journal writes whose actors have crashed.
    pub(crate) orphaned_writes: Vec<JournalEntry>,
    pub(crate) users: Users,
    pub(crate) received: Received,
    pub(crate) scripts: BTreeMap<u64, Script>,
    /// The id of each configured credential; some operations change it.
    pub(crate) ids: Vec<CredentialId>,
    /// Blocked directions, with the number of faults that block each.
    pub(crate) cuts: BTreeMap<(Slot, Slot), u32>,
    pub(crate) partial: PartialFailures,
    pub(crate) traps: Vec<(Step, Fault)>,
    /// Every ticket that was ever granted.
    pub(crate) granted: BTreeMap<TicketId, Granted>,
    /// Tickets that retry a mint in doubt before its full wait was over.
    pub(crate) hasty: BTreeSet<TicketId>,
    /// Families that the issuer revoked because it handled a request too late.
    pub(crate) spoiled: BTreeSet<Family>,
    /// Number of tickets that were granted well before their credential was due.
    pub(crate) early: u32,
    /// The last early mint of each credential.
    pub(crate) last_early: BTreeMap<CredentialId, LastEarly>,
    /// When the cluster clock was last set ahead.
    pub(crate) pushed_at: Option<Time>,
    /// When each ticket was first requested.
    pub(crate) asked: BTreeMap<TicketId, Time>,
    pub(crate) outage: Outage,
    /// The replica that an operator is removing.
    pub(crate) removing: Option<ReplicaId>,
    /// Machines whose wall clocks were set.
    pub(crate) set: BTreeSet<Slot>,
    /// Whether at least half of the voters had their wall clocks set at some time.
    pub(crate) most_walls_set: bool,

    /// Set when the faults have ended.
    pub(crate) healed: Option<Healed>,
    pub(crate) coverage: Coverage,
    broken: Option<Broken>,
    done: bool,
    hash: u64,
    trace: Vec<String>,
    /// Number of trace lines to keep.
    tail: usize,
}

/// A granted ticket.
pub(crate) struct Granted {
    pub(crate) credential: CredentialId,
    /// Real time of the grant.
    pub(crate) at: Time,
    /// Cluster time of the grant.
    pub(crate) stamp: UnixMs,
}

/// State at the end of the faults, for the final checks.
pub(crate) struct Healed {
    /// Whether everything but revocations and events has been seen to work since.
    pub(crate) has_recovered: bool,
    pub(crate) at: Time,
    /// Last change of each credential before the faults ended.
    pub(crate) newest: BTreeMap<CredentialId, Position>,
}

#[derive(Clone, Debug)]
pub(crate) enum EventKind {
    /// A message arrives.
    Message(Slot, Message),
    /// A local event of one process; ignored after a restart.
    Local(Slot, u64, Local),
    /// An event of the world.
    Global(Global),
}

#[derive(Clone, Debug)]
pub(crate) enum Message {
    /// A proposal, forwarded to the replica that the sender takes for the leader.
    Propose(Slot, Box<Proposal>),
    Answered(RequestId, Answer),
    NotLeader(RequestId),
    /// The log is committed up to this position.
    Append {
        term: u64,
        leader: Slot,
        upto: usize,
        /// Whether the follower has to answer with a receipt.
        wants_receipt: bool,
        /// The time on the leader's clock, from which it measures the round trip.
        sent_at: MonoMs,
    },
    /// The answer to an append, with the follower's own time.
    Receipt {
        from: Slot,
        incarnation: u64,
        as_of: MonoMs,
        wall: CalendarMs,
        append_sent_at: MonoMs,
        applied: Position,
    },
    Heartbeat {
        from: Slot,
        incarnation: u64,
        me: Option<Identity>,
        as_of: MonoMs,
        version: u32,
        is_leaving: bool,
        applied: Position,
        impairment: Option<Impairment>,
    },
    /// The log was committed up to this position at `as_of` of the replica's own clock.
    Confirmed {
        incarnation: u64,
        as_of: MonoMs,
        position: Position,
        /// No replica answers by itself from a state before this position.
        settled: Position,
        /// The cluster time of the leader.
        clock: UnixMs,
        /// For the checks: when the leader's clock was last seen to be right.
        clock_right_at: Time,
        /// The wall clock times that the leader knows, extrapolated to now.
        walls: Vec<(Slot, CalendarMs)>,
    },
    Read {
        reader: usize,
        serial: u64,
        min_generation: Option<Position>,
        /// Minimum remaining lifetime of values, in milliseconds; 0 for any.
        min_ttl: u64,
        tries: u32,
    },
    RequestTokens {
        client: usize,
        serial: u64,
    },
    /// A sandbox reports that an API refuses this value.
    Report(CredentialId, Generation),
}

#[derive(Clone, Debug)]
pub(crate) enum Local {
    /// The credential changed.
    Look(CredentialId),
    Wake(CredentialId, u64),
    /// The issuer limiter admits a mint.
    Admitted(CredentialId, u64),
    Written(JournalEntry, bool),
    /// The connection of a mint is open: send the request.
    Connected(CredentialId, u64),
    Deadline(CredentialId, u64),
    /// The response to this request has arrived in the kernel's buffer.
    Reply(CredentialId, u64, Result<SealedMint, Failure>),
    /// The proposer repeats a proposal.
    Resend(RequestId),
    /// The proposer gives up.
    GiveUp(RequestId),
    Unavailable(RequestId),
    /// The supervisor restarts the credential's actor after a panic.
    Reborn(CredentialId),
    /// An event of a revocation.
    Revoking(RevocationId, Revoking),
    Tick(u64),
    Heartbeat,
    Recover,
    /// A sync that tests the disk begins.
    Probe,
    Probed,
    /// A majority has the entry.
    Committed(u64, u64),
    /// An entry with new voters, of that term, has reached a majority.
    VotersReplicated(u64),
}

#[derive(Clone, Debug)]
pub(crate) enum Global {
    Fault(Fault),
    Restart(Slot),
    Resume(Slot),
    Heal(Vec<(Slot, Slot)>),
    /// A partial failure ends.
    Repaired(Slot),
    Election,
    /// The issuer handles a request.
    Handle(usize, u64),
    /// The issuer's response arrives at the machine.
    Deliver(usize, u64, Result<SealedMint, Failure>),
    /// The issuer receives a revocation request.
    Revoke(RevokeRequest),
    Read(usize),
    RequestTokens(usize),
    Tokens {
        client: usize,
        serial: u64,
        /// The position of the token of each credential.
        tokens: Vec<(CredentialId, Position)>,
    },
    Answer {
        reader: usize,
        serial: u64,
        bundle: Option<Served>,
    },
    /// A malicious sandbox sends its next report.
    Nag {
        reader: usize,
        until: Time,
    },
    Operate(u64),
    DeliverEvents,
    /// Checks whether a leaving replica may stop. Another one takes its place after this time.
    CheckLeave(Slot, InstallationId, u64),
    HealAll,
    Finish,
}

impl World {
    /// Creates the world of `config`.
    pub fn new(config: Config, mutant: Option<Mutant>) -> Self {
        let rng = SeededRng::new(config.seed, 3);
        let whim = SeededRng::new(config.seed, 4);
        let mut world = Self {
            replicas: Vec::new(),
            consensus: Consensus::default(),
            issuer: Issuer::new(config.seed.is_multiple_of(2), config.unknown_grace),
            late_responses: LateResponses::default(),
            readers: Vec::new(),
            clients: vec![Client::default(), Client::default()],
            orphaned_writes: Vec::new(),
            users: Users::default(),
            received: Received::new(),
            scripts: BTreeMap::new(),
            ids: Vec::new(),
            cuts: BTreeMap::new(),
            partial: PartialFailures::default(),
            traps: Vec::new(),
            granted: BTreeMap::new(),
            hasty: BTreeSet::new(),
            spoiled: BTreeSet::new(),
            early: 0,
            last_early: BTreeMap::new(),
            pushed_at: None,
            asked: BTreeMap::new(),
            outage: Outage::default(),
            removing: None,
            set: BTreeSet::new(),
            most_walls_set: false,
            healed: None,
            coverage: Coverage::default(),
            broken: None,
            done: false,
            hash: 0,
            trace: Vec::new(),
            tail: 0,
            now: 0,
            queue: BinaryHeap::new(),
            waiting: BTreeMap::new(),
            next_event: 0,
            config,
            mutant,
            rng,
            whim,
        };
        world.found();
        for (at, fault) in world.config.schedule.clone() {
            world.after(at, EventKind::Global(Global::Fault(fault)));
        }
        world.after(world.config.duration, EventKind::Global(Global::HealAll));
        world.after(200, EventKind::Global(Global::Election));

        for reader in 0..world.config.sandboxes {
            world.after(500, EventKind::Global(Global::Read(reader)));
        }
        for client in 0..world.clients.len() {
            world.after(500, EventKind::Global(Global::RequestTokens(client)));
        }
        world
    }

    /// Keeps at least the last `tail` events for a report.
    pub fn with_trace(mut self, tail: usize) -> Self {
        self.tail = tail;
        self
    }

    /// Runs all events until the end.
    ///
    /// # Errors
    /// The first violation, and the last events before it.
    pub fn run(mut self) -> Result<Passed, (Broken, Vec<String>)> {
        let events = self.handle_events();
        if let Some(broken) = self.broken.take() {
            return Err((broken, self.trace));
        }

        let state = self.consensus.state().hash();
        self.stir(state);
        Ok(Passed {
            hash: self.hash,
            events,
            coverage: self.coverage,
        })
    }

    /// Runs until the end or the first violation, and returns the committed log.
    pub fn into_log(mut self) -> Vec<(UnixMs, Proposal)> {
        self.handle_events();
        let log = self.consensus.log.iter();
        log.map(|entry| (entry.at, entry.proposal.clone()))
            .collect()
    }

    /// Handles events until the end or the first violation, and returns their number.
    fn handle_events(&mut self) -> u64 {
        let mut events = 0;
        while let Some(Reverse((time, number))) = self.queue.pop() {
            let Some(what) = self.waiting.remove(&number) else {
                continue;
            };
            self.now = time;
            events += 1;
            self.stir(time ^ (number << 20));
            self.happen(what);
            self.watch_majority();
            if self.broken.is_some() || self.done {
                break;
            }
        }
        events
    }

    fn stir(&mut self, revoke: u64) {
        self.hash = (self.hash.rotate_left(5) ^ revoke).wrapping_mul(0x9e37_79b9_7f4a_7c15);
    }

    fn happen(&mut self, what: EventKind) {
        match what {
            EventKind::Message(slot, _) | EventKind::Local(slot, ..)
                if self.replicas[slot].paused =>
            {
                self.replicas[slot].deferred.push(what);
            }
            EventKind::Message(slot, message) => {
                if self.replicas[slot].up {
                    self.stir(slot as u64);
                    self.receive(slot, message);
                }
            }
            EventKind::Local(slot, incarnation, local) => {
                if self.replicas[slot].up && self.replicas[slot].incarnation == incarnation {
                    self.local(slot, local);
                }
            }
            EventKind::Global(global) => self.global(global),
        }
    }

    fn global(&mut self, global: Global) {
        match global {
            Global::Fault(fault) => self.inject(fault),
            Global::Restart(slot) => self.restart(slot),
            Global::Resume(slot) => self.resume(slot),
            Global::Heal(ways) => self.mend(&ways),
            Global::Repaired(slot) => self.repaired(slot),
            Global::Election => self.consider_election(),
            Global::Handle(request, mint) => self.handle_request(request, mint),
            Global::Deliver(request, mint, result) => self.deliver_answer(request, mint, result),
            Global::Revoke(revoke) => self.receive_revoke(revoke),
            Global::Read(reader) => self.read(reader),
            Global::RequestTokens(client) => self.request_tokens(client),
            Global::Tokens {
                client,
                serial,
                tokens,
            } => self.receive_tokens(client, serial, tokens),
            Global::Answer {
                reader,
                serial,
                bundle,
            } => self.receive_bundle(reader, serial, bundle),
            Global::Nag { reader, until } => self.ask_in_a_loop(reader, until),
            Global::Operate(script) => self.operate(script),
            Global::CheckLeave(slot, disk, away) => self.check_leave(slot, disk, away),
            Global::DeliverEvents => self.deliver_events(),
            Global::HealAll => self.heal_all(),
            Global::Finish => self.finish(),
        }
    }

    /// Schedules an event `delay` from now, after all others for that time.
    pub(crate) fn after(&mut self, delay: u64, what: EventKind) {
        self.next_event += 1;
        self.queue
            .push(Reverse((self.now + delay, self.next_event)));
        self.waiting.insert(self.next_event, what);
    }

    /// Schedules a local event of the process in `slot`.
    pub(crate) fn later(&mut self, slot: Slot, delay: u64, local: Local) {
        let incarnation = self.replicas[slot].incarnation;
        self.after(delay, EventKind::Local(slot, incarnation, local));
    }

    /// Records a violation. Only the first one counts.
    pub(crate) fn broken(&mut self, promise: &'static str, what: String) {
        self.note(|| format!("BROKEN {promise}: {what}"));
        let at = self.now;
        self.broken.get_or_insert(Broken { promise, what, at });
    }

    /// Ends the run.
    pub(crate) fn done(&mut self) {
        self.done = true;
    }

    /// Adds a line to the trace.
    pub(crate) fn note(&mut self, line: impl FnOnce() -> String) {
        if self.tail > 0 {
            if self.trace.len() >= 2 * self.tail {
                self.trace.drain(..self.tail);
            }
            self.trace.push(format!("{:>7} {}", self.now, line()));
        }
    }

    /// Returns a new session id.
    pub(crate) fn session(&mut self) -> SessionId {
        SessionId(self.rng.id())
    }
}
