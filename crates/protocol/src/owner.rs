//! The mint cycle of one credential, on the replica that owns its shard.
//!
//! [`Owner::step`] takes an event, the time, and facts from the replicated state, and returns actions.
//! It is *level-triggered*: an event only says that something may have changed; decisions are based on
//! the facts. The match over (stage, event) is the complete specification. It guarantees:
//!
//! - A ticket is requested only when the issuer admits a request, so an issuer that does not answer, or that is busy,
//!   costs the log nothing.
//! - The time budget starts before the ticket is requested. A request is sent only if the ticket was
//!   granted for this attempt, `sending` is on disk in the journal, half of the budget is left on every
//!   clock, and the configuration is unchanged (guarantee G2).
//! - The issuer's response is written to the journal before it is proposed (guarantee G5), and proposed
//!   until it is committed or refused. There is never a second request with the same ticket.
//! - A ticket under which nothing was sent is abandoned, so nobody has to wait for its expiry.
//! - A disk that hangs causes no doubt: after [`JOURNAL_WAIT`], the ticket is abandoned, or the response is proposed.
//! - A retry in an issuer's grace period is sent before the end of that period, or not at all.
//! - After losing the shard, the replica finishes the running mint and starts no new one.
//! - The owner of a refresh token also mints for the [derived credentials](evermint_core::derived) that need it, one
//!   at a time and under its own tickets.
//! - After an outage of the quorum, a mint in doubt is retried only after a recovery grace period
//!   ([`RECOVERY_GRACE`]): a returning replica may have the issuer's response in its journal.
//!
//! # Requirements for the caller
//! - Run every [`Action`] in order. Send exactly one [`Event::Proposed`] for each [`Action::Propose`],
//!   one [`Event::Journalled`] for each [`Action::Journal`], and one [`Event::Minted`] for each
//!   [`Action::Mint`], also after errors. There is never more than one action of a kind in progress.
//! - Send [`Event::Changed`] after a change of the credential or its shard, and [`Event::Woken`] at the
//!   time of the newest [`Action::WakeAt`] or when the cluster clock jumps ahead. Additional events are
//!   harmless.
//! - Pass facts from this replica's applied state, never older than those of the previous step.
//! - After each step, ask for the issuer's admission if [`Owner::needs_admission`], and return it if not. Send
//!   [`Event::Changed`] when it is given, with [`Facts::is_admitted`].
//! - Run at most one `Owner` for each credential in a process. Create it when this replica owns the
//!   shard, or when a ticket of this session is open (after a panic), and keep it until
//!   [`Owner::is_done`] or [`Owner::is_at_rest`]. Before creating a new one, close the old one's connection, wait for its journal
//!   writes, and pass the current journal entry.

use std::sync::Arc;
use std::time::Duration;

use evermint_core::command::{AbandonTicket, Answer, Command, Done, FailMint, GrantTicket};
use evermint_core::credential::{Credential, Phase, Reason};
use evermint_core::derived::{self, Derivation};
use evermint_core::doubt::{self, GraceWindow};
use evermint_core::id::{
    Attempt, AuthorizationEpoch, CredentialId, Generation, Position, ReplicaId, SessionId,
    ShardEpoch, TicketId,
};
use evermint_core::mint::{Failure, SealedMint};
use evermint_core::port::ProposeError;
use evermint_core::state::State;
use evermint_core::time::{Clocks, MonoMs, UnixMs, millis};

use crate::deadline::Deadline;
use crate::journal::{JournalEntry, Progress};
use crate::recovery;

/// Recovery grace period: how long a replica that returns with the quorum has to commit results from
/// its journal before another replica retries a mint in doubt. Shorter if the doubt itself waits less.
pub const RECOVERY_GRACE: Duration = Duration::from_secs(10);

/// First backoff after a local failure (no leader, a refusal, a full disk); doubles each time.
pub const BACKOFF_MIN: Duration = Duration::from_millis(200);

/// Maximum backoff.
pub const BACKOFF_MAX: Duration = Duration::from_secs(30);

/// Maximum backoff between attempts to commit an issuer's response. If it takes too long, another owner
/// may retry with the refresh token that is already used up.
pub const COMMIT_BACKOFF_MAX: Duration = Duration::from_secs(2);

/// How long a mint waits for a write of the journal. After a write that took longer, the next ticket waits for half
/// of its budget, so a cluster in which each disk is slow still mints.
pub const JOURNAL_WAIT: Duration = Duration::from_secs(2);

/// Interval between checks whether the applied state has caught up with a command's result.
pub const LAG_POLL: Duration = Duration::from_millis(250);

/// A process of a replica.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Identity {
    /// The replica, identified by its data directory.
    pub replica: ReplicaId,
    /// The process, identified by its start.
    pub session: SessionId,
}

/// An event for the state machine.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Event {
    /// The replicated state may have changed.
    Changed,
    /// A timer expired.
    Woken,
    /// The result of a proposal, including refusals.
    Proposed(Result<Answer, ProposeError>),
    /// The result of a journal write. After an error, the entry may or may not be on disk.
    Journalled(Result<(), JournalFailed>),
    /// The result of a mint. Its connection is closed.
    Minted(Result<SealedMint, Failure>),
}

/// The journal could not be written because of a disk error.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
#[error("cannot write the mint journal")]
pub struct JournalFailed;

/// An action for the caller, to be run in order.
#[derive(Clone, Debug, PartialEq, Eq)]
#[allow(
    clippy::large_enum_variant,
    reason = "actions are run at once, and never stored"
)]
pub enum Action {
    /// Propose the command, then send [`Event::Proposed`].
    Propose(Command),
    /// Replace the credential's journal entry and sync it, then send [`Event::Journalled`].
    Journal(JournalEntry),
    /// Remove the credential's journal entry if it belongs to this ticket. No event follows; an entry
    /// that remains is harmless.
    Forget(TicketId),
    /// Run the mint within the deadline, then send [`Event::Minted`].
    Mint(MintTask),
    /// Abort the running mint. [`Event::Minted`] still follows.
    AbortMint,
    /// Send [`Event::Woken`] at this time. Replaces the previous timer.
    WakeAt(MonoMs),
}

/// A mint to run.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct MintTask {
    /// The ticket of the mint.
    pub ticket: TicketId,
    /// Time limit of the connection. Check it again directly before sending the request.
    pub deadline: Deadline,
    /// The credential at the time of the grant, with configuration and sealed material.
    pub credential: Arc<Credential>,
    /// Set if the token is for a derived credential.
    pub derivation: Option<Derivation>,
}

/// The time of a step on several clocks.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Now {
    /// All clocks of this process.
    pub clocks: Clocks,
    /// The cluster clock.
    pub cluster: UnixMs,
    /// How long this replica has been in contact with a quorum without interruption.
    pub contact_duration: Duration,
}

/// The applied state of one credential on this replica.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Facts {
    /// The newest applied position.
    pub position: Position,
    /// `None` if the credential does not exist.
    pub credential: Option<Arc<Credential>>,
    /// The epoch of the shard's assignment to this process; `None` if another one owns it.
    pub owned: Option<ShardEpoch>,
    /// Time limit of one mint.
    pub budget: Duration,
    /// The recovery grace period that must pass before a ticket is requested.
    pub recovery_grace: Duration,
    /// The window for the retry of a lost mint, and the earliest time of the retry after that window.
    pub grace: Option<(GraceWindow, UnixMs)>,
    /// Tickets whose results are needed for revocations, although the refresh was deleted.
    pub revoked: Vec<TicketId>,
    /// Whether the issuer admits a request now.
    pub is_admitted: bool,
    /// The credential from which this one is derived.
    pub parent: Option<Arc<Credential>>,
    /// The derived credential that is first in line for a ticket of this one.
    pub borrower: Option<Arc<Credential>>,
}

impl Facts {
    /// Reads the facts about credential `id` for the process `me`, for an issuer that admits each request.
    pub fn of(state: &State, id: &CredentialId, me: Identity) -> Self {
        let credential = state.credentials.get(id).cloned();
        let owned = credential
            .as_ref()
            .and_then(|c| state.shards.get(&c.shard))
            .filter(|a| a.replica == me.replica && a.session == me.session)
            .map(|a| a.epoch);
        let settings = state.settings();
        let mut budget = settings.mint_budget();
        let (mut recovery_grace, mut grace) = (Duration::ZERO, None);
        if let Some(credential) = credential.as_deref()
            && let Some((refresh, ..)) = credential.next_mint()
        {
            let limits = doubt::ticket_limits(state, credential, refresh);
            budget = Duration::from_millis(limits.budget_ms);
            let mut last_resort = UnixMs(0);
            if let Phase::InDoubt(doubt) = &credential.phase {
                last_resort = doubt::last_resort(state, credential, doubt);
                if doubt.waits() && !doubt.is_lost() {
                    let wait = Duration::from_millis(settings.doubt_wait_ms);
                    recovery_grace = RECOVERY_GRACE.min(wait);
                }
            }
            grace = GraceWindow::of(state, refresh).map(|window| (window, last_resort));
        }
        Self {
            position: state.meta.position,
            parent: derived::parent(state, id).cloned(),
            borrower: credential
                .as_deref()
                .and_then(|c| derived::next_borrower(state, c)),
            credential,
            owned,
            budget,
            recovery_grace,
            grace,
            revoked: awaited(state, id).collect(),
            is_admitted: true,
        }
    }

    /// Whether the configuration has changed since `flight` was requested.
    fn reconfigured(&self, flight: &Flight) -> bool {
        let credential = self.credential.as_ref();
        credential.is_none_or(|c| c.refresh_of(flight.epoch).is_none())
    }

    /// The derived credential that gets the next token, if it is due before the credential itself.
    pub fn next_borrower(&self) -> Option<&Arc<Credential>> {
        let (own, _) = self.credential.as_ref()?.due()?;
        let is_first = |child: &&Arc<Credential>| child.due().is_some_and(|(due, _)| due < own);
        self.borrower.as_ref().filter(is_first)
    }

    /// The credentials of a mint of `credential`, or for `borrower` under its ticket.
    pub fn derivation(
        &self,
        credential: &Arc<Credential>,
        borrower: Option<&Arc<Credential>>,
    ) -> Option<Derivation> {
        let (parent, child) = match borrower {
            Some(child) => (Some(Arc::clone(credential)), Arc::clone(child)),
            None if credential.id.key.is_derived() => (self.parent.clone(), Arc::clone(credential)),
            None => return None,
        };
        Some(Derivation { parent, child })
    }

    /// The time of the next mint, as seen at `now`.
    fn due_at(&self, now: UnixMs) -> Option<UnixMs> {
        let credential = self.credential.as_ref().filter(|c| !c.borrows_tickets())?;
        let (due, _) = self.next_borrower().unwrap_or(credential).due()?;
        Some(match self.grace {
            Some((window, last_resort)) if now > window.last_start => due.max(last_resort),
            Some(_) | None => due,
        })
    }

    fn is_current(&self, ticket: TicketId) -> bool {
        let current = self.credential.as_ref().and_then(|c| c.ticket());
        current.is_some_and(|t| t.id == ticket)
    }

    /// How far this replica's cluster clock was ahead of the leader's stamp when `flight` began.
    /// `None` if its ticket is not the current one.
    fn clock_lead(&self, flight: &Flight) -> Option<Duration> {
        let current = self.credential.as_ref().and_then(|c| c.ticket())?;
        (current.id == flight.ticket).then(|| flight.asked_at.since(current.granted_at))
    }

    /// Whether the outcome of `ticket` is still open.
    fn is_open(&self, ticket: TicketId) -> bool {
        let open = self.credential.as_deref().and_then(Credential::open_ticket);
        open.is_some_and(|t| t.id == ticket)
    }
}

/// Tickets of a credential whose results are needed by open revocations.
pub(crate) fn awaited<'a>(
    state: &'a State,
    id: &'a CredentialId,
) -> impl Iterator<Item = TicketId> + 'a {
    let open = state.revocations_of(id).filter_map(|r| r.work());
    open.filter_map(|work| work.awaits)
}

/// One mint attempt, from before its ticket is requested.
#[derive(Clone, Debug, PartialEq, Eq)]
struct Flight {
    ticket: TicketId,
    attempt: Attempt,
    shard_epoch: ShardEpoch,
    epoch: AuthorizationEpoch,
    generation: Generation,
    reason: Reason,
    /// The cluster clock of this replica at the start.
    asked_at: UnixMs,
    deadline: Deadline,
    /// The derived credential that gets the token.
    borrower: Option<Arc<Credential>>,
}

/// The stage of the mint cycle. Backoff after issuer errors, doubt and stopped refreshes are part of
/// the replicated state; see [`Credential::due`].
#[derive(Clone, Debug, PartialEq, Eq)]
enum OwnerStage {
    /// No mint is running.
    Waiting,
    /// The ticket was requested.
    Requesting(Flight),
    /// The outcome of the request for a ticket is unknown. The same request is repeated after a backoff.
    GrantUnknown(Flight),
    /// The ticket is granted, and `sending` is being written to the journal.
    JournalingRequest(Flight),
    /// The request to the issuer is running.
    Minting { flight: Flight, aborted: bool },
    /// The issuer's response is being written to the journal.
    JournalingResponse(Flight, SealedMint),
    /// The outcome of the ticket was proposed.
    Settling(TicketId, Command),
    /// The proposal failed. It is repeated after a backoff.
    Unsettled(TicketId, Command),
}

impl OwnerStage {
    /// The attempt that has or requests a ticket.
    fn flight(&self) -> Option<&Flight> {
        match self {
            Self::Requesting(flight)
            | Self::GrantUnknown(flight)
            | Self::JournalingRequest(flight)
            | Self::Minting { flight, .. }
            | Self::JournalingResponse(flight, _) => Some(flight),
            Self::Waiting | Self::Settling(..) | Self::Unsettled(..) => None,
        }
    }
}

/// The state machine of one credential's mints.
#[derive(Clone, Debug)]
pub struct Owner {
    credential: CredentialId,
    me: Identity,
    /// The credential's journal entry on disk, or the one being written.
    journal: Option<JournalEntry>,
    stage: OwnerStage,
    /// Facts before this position are outdated: they lack the results of this replica's commands.
    min_position: Position,
    /// How far the cluster clock was ahead of the leader's stamp at the newest grant. If a leader's
    /// clock is behind, its stamps are too early. Without this correction, every new value would be due
    /// immediately (simulation seed 13530).
    clock_lead: Duration,
    /// Number of local failures in a row.
    failures: u32,
    /// No proposals before this time.
    retry_at: MonoMs,
    /// A mint is due, and waits for the issuer's admission.
    is_queued: bool,
    /// The start of the running journal write.
    writing_since: Option<MonoMs>,
    /// The last journal write took longer than [`JOURNAL_WAIT`].
    is_journal_slow: bool,
    wake: Option<MonoMs>,
}

impl Owner {
    /// Creates the state machine from the credential's journal entry. Send [`Event::Changed`] first.
    pub fn new(credential: CredentialId, me: Identity, journal: Option<JournalEntry>) -> Self {
        Self {
            credential,
            me,
            journal,
            stage: OwnerStage::Waiting,
            min_position: Position(0),
            clock_lead: Duration::ZERO,
            failures: 0,
            retry_at: MonoMs(0),
            is_queued: false,
            writing_since: None,
            is_journal_slow: false,
            wake: None,
        }
    }

    /// Whether the state machine may be dropped: another replica owns the shard, and nothing is left to
    /// settle here.
    pub fn is_done(&self, facts: &Facts) -> bool {
        self.stage == OwnerStage::Waiting
            && self.writing_since.is_none()
            && facts.owned.is_none()
            && facts.position >= self.min_position
            && self.unsettled(facts).is_none()
    }

    /// Whether the state machine may be dropped until the credential changes or is due: it has no mint and no journal
    /// entry.
    pub fn is_at_rest(&self, facts: &Facts) -> bool {
        self.stage == OwnerStage::Waiting
            && self.writing_since.is_none()
            && self.journal.is_none()
            && !self.is_queued
            && facts.position >= self.min_position
            && self.unsettled(facts).is_none()
    }

    /// Whether the issuer's admission is needed: a mint is due, or has a ticket and has not begun. The admission then
    /// belongs to the [`Action::Mint`].
    pub fn needs_admission(&self) -> bool {
        self.is_queued
            || matches!(
                self.stage,
                OwnerStage::Requesting(_)
                    | OwnerStage::GrantUnknown(_)
                    | OwnerStage::JournalingRequest(_)
            )
    }

    /// Processes an event. `fresh` creates a random ticket id and is called at most once.
    pub fn step(
        &mut self,
        event: Event,
        now: Now,
        facts: &Facts,
        fresh: impl FnOnce() -> TicketId,
    ) -> Vec<Action> {
        let mut out = Vec::new();
        let mono = now.clocks.mono;
        if event == Event::Woken {
            self.wake = None;
        }
        if matches!(event, Event::Journalled(_))
            && let Some(since) = self.writing_since.take()
        {
            self.is_journal_slow = mono.since(since) >= JOURNAL_WAIT;
        }
        let is_journal_late = self.journal_deadline().is_some_and(|at| at <= mono);
        if let Some(clock_lead) = self
            .stage
            .flight()
            .and_then(|flight| facts.clock_lead(flight))
        {
            self.clock_lead = clock_lead;
        }
        self.is_queued = false;
        let stage = std::mem::replace(&mut self.stage, OwnerStage::Waiting);
        self.stage = match (stage, event) {
            // Request a ticket. If a request that was given up is granted later, the ticket is abandoned in the
            // stage `Waiting`, because the journal has no entry for it.
            (OwnerStage::Requesting(flight), Event::Proposed(Ok(answer))) => {
                self.min_position = self.min_position.max(answer.position);
                match answer.outcome {
                    Ok(Done::Granted { attempt }) if attempt == flight.attempt => {
                        self.journal_sending(flight, now, facts, &mut out)
                    }
                    Ok(_) | Err(_) => self.back_off(mono, flight.ticket, OwnerStage::Waiting),
                }
            }
            (
                OwnerStage::Requesting(flight),
                Event::Proposed(Err(ProposeError::Unavailable(_))),
            ) => self.back_off(mono, flight.ticket, OwnerStage::Waiting),
            (OwnerStage::Requesting(flight), Event::Proposed(Err(ProposeError::Unknown(_)))) => {
                self.back_off(mono, flight.ticket, OwnerStage::GrantUnknown(flight))
            }
            (OwnerStage::GrantUnknown(flight), Event::Changed | Event::Woken) => {
                if facts.is_current(flight.ticket) {
                    self.min_position = self.min_position.max(facts.position);
                    self.journal_sending(flight, now, facts, &mut out)
                } else if flight.is_over(now, facts) {
                    OwnerStage::Waiting
                } else if mono >= self.retry_at {
                    self.request(flight, &mut out)
                } else {
                    OwnerStage::GrantUnknown(flight)
                }
            }

            // Run the mint.
            (OwnerStage::JournalingRequest(flight), Event::Journalled(Ok(()))) => {
                match self.ready(&flight, now, facts) {
                    Some(credential) => {
                        self.failures = 0;
                        out.push(Action::Mint(MintTask {
                            ticket: flight.ticket,
                            deadline: flight.deadline,
                            derivation: facts.derivation(&credential, flight.borrower.as_ref()),
                            credential,
                        }));
                        let aborted = false;
                        OwnerStage::Minting { flight, aborted }
                    }
                    None => self.abandon(flight.ticket, &mut out),
                }
            }
            (OwnerStage::JournalingRequest(flight), Event::Journalled(Err(JournalFailed))) => {
                let next = self.abandon(flight.ticket, &mut out);
                self.back_off(mono, flight.ticket, next)
            }
            (OwnerStage::JournalingRequest(flight), _) if is_journal_late => {
                self.abandon(flight.ticket, &mut out)
            }
            (
                OwnerStage::Minting {
                    flight,
                    aborted: false,
                },
                Event::Changed | Event::Woken,
            ) if facts.reconfigured(&flight) && !facts.revoked.contains(&flight.ticket) => {
                out.push(Action::AbortMint);
                let aborted = true;
                OwnerStage::Minting { flight, aborted }
            }
            (OwnerStage::Minting { flight, .. }, Event::Minted(Err(failure))) => {
                let credential = self.credential.clone();
                let ticket = flight.ticket;
                let end = Command::FailMint(FailMint {
                    credential,
                    ticket,
                    failure,
                });
                self.settle(ticket, end, &mut out)
            }
            (OwnerStage::Minting { flight, .. }, Event::Minted(Ok(mint))) => {
                let response = Progress::Response(mint.clone());
                self.record(flight.ticket, response, mono, &mut out);
                OwnerStage::JournalingResponse(flight, mint)
            }

            // Commit the outcome. If the disk fails or hangs, the result exists only in memory, so commit it anyway.
            (OwnerStage::JournalingResponse(flight, mint), event)
                if is_journal_late || matches!(event, Event::Journalled(_)) =>
            {
                let end = mint.commit(self.credential.clone(), flight.ticket);
                self.settle(flight.ticket, end, &mut out)
            }
            (OwnerStage::Settling(ticket, _), Event::Proposed(Ok(answer))) => {
                self.min_position = self.min_position.max(answer.position);
                match answer.outcome {
                    Ok(_) => OwnerStage::Waiting,
                    Err(_) => self.back_off(mono, ticket, OwnerStage::Waiting),
                }
            }
            (OwnerStage::Settling(ticket, end), Event::Proposed(Err(_))) => {
                self.back_off(mono, ticket, OwnerStage::Unsettled(ticket, end))
            }
            (OwnerStage::Unsettled(ticket, end), Event::Changed | Event::Woken) => {
                if facts.position >= self.min_position && !facts.is_open(ticket) {
                    OwnerStage::Waiting
                } else if mono >= self.retry_at {
                    self.settle(ticket, end, &mut out)
                } else {
                    OwnerStage::Unsettled(ticket, end)
                }
            }

            // The event is irrelevant in this stage.
            (stage, _) => stage,
        };
        if self.stage == OwnerStage::Waiting {
            self.start_due(now, facts, fresh, &mut out);
        }
        self.set_timer(now, facts, &mut out);
        out
    }

    /// In the stage `Waiting`: removes a settled journal entry, settles an open ticket, or starts a
    /// mint that is due.
    fn start_due(
        &mut self,
        now: Now,
        facts: &Facts,
        fresh: impl FnOnce() -> TicketId,
        out: &mut Vec<Action>,
    ) {
        if facts.position < self.min_position || self.writing_since.is_some() {
            return;
        }
        let credential = facts.credential.as_deref();
        let settled =
            |entry: &mut JournalEntry| recovery::is_settled(facts.position, credential, entry);
        if let Some(entry) = self.journal.take_if(settled) {
            out.push(Action::Forget(entry.ticket));
        }
        if now.clocks.mono < self.retry_at {
            return;
        }
        if let Some((ticket, end)) = self.unsettled(facts) {
            self.stage = self.settle(ticket, end, out);
        } else if let Some(flight) = Flight::due(now, self.clock_lead, facts, fresh) {
            self.is_queued = !facts.is_admitted;
            if facts.is_admitted {
                self.stage = self.request(flight, out);
            }
        }
    }

    /// The outcome of an open ticket of this replica for which no mint is running.
    fn unsettled(&self, facts: &Facts) -> Option<(TicketId, Command)> {
        let credential = facts.credential.as_deref()?;
        let ticket = credential.open_ticket()?.id;
        let end = recovery::ticket_outcome(credential, self.journal.as_ref(), self.me)?;
        Some((ticket, end))
    }

    /// Requests a ticket.
    fn request(&self, flight: Flight, out: &mut Vec<Action>) -> OwnerStage {
        out.push(Action::Propose(Command::GrantTicket(GrantTicket {
            credential: self.credential.clone(),
            ticket: flight.ticket,
            owner: self.me.replica,
            session: self.me.session,
            shard_epoch: flight.shard_epoch,
            epoch: flight.epoch,
            expected_generation: flight.generation,
            expected_attempt: Attempt(flight.attempt.0 - 1),
            reason: flight.reason,
            budget_ms: millis(flight.deadline.budget),
            derived: flight.borrower.as_ref().map(|child| child.id.key.clone()),
        })));
        OwnerStage::Requesting(flight)
    }

    /// Writes `sending` to the journal after the ticket was granted.
    fn journal_sending(
        &mut self,
        flight: Flight,
        now: Now,
        facts: &Facts,
        out: &mut Vec<Action>,
    ) -> OwnerStage {
        if self.ready(&flight, now, facts).is_none() {
            return self.abandon(flight.ticket, out);
        }
        self.record(flight.ticket, Progress::Sending, now.clocks.mono, out);
        OwnerStage::JournalingRequest(flight)
    }

    /// The credential, if the request may still be sent.
    fn ready(&self, flight: &Flight, now: Now, facts: &Facts) -> Option<Arc<Credential>> {
        let ended = facts.position >= self.min_position && !facts.is_current(flight.ticket);
        let stays = !ended && flight.deadline.has_room(now.clocks) && !facts.reconfigured(flight);
        let credential = facts.credential.as_ref().filter(|_| stays)?;
        Some(credential.in_epoch(flight.epoch))
    }

    /// Ends a ticket under which no request was sent.
    fn abandon(&self, ticket: TicketId, out: &mut Vec<Action>) -> OwnerStage {
        let credential = self.credential.clone();
        self.settle(
            ticket,
            Command::AbandonTicket(AbandonTicket { credential, ticket }),
            out,
        )
    }

    fn settle(&self, ticket: TicketId, end: Command, out: &mut Vec<Action>) -> OwnerStage {
        out.push(Action::Propose(end.clone()));
        OwnerStage::Settling(ticket, end)
    }

    /// When the current stage stops waiting for the journal.
    fn journal_deadline(&self) -> Option<MonoMs> {
        let wait = match &self.stage {
            OwnerStage::JournalingRequest(flight) if self.is_journal_slow => {
                flight.deadline.budget / 2
            }
            OwnerStage::JournalingRequest(flight) => JOURNAL_WAIT.min(flight.deadline.budget / 2),
            OwnerStage::JournalingResponse(..) => JOURNAL_WAIT,
            _ => return None,
        };
        Some(self.writing_since? + wait)
    }

    fn record(&mut self, ticket: TicketId, progress: Progress, now: MonoMs, out: &mut Vec<Action>) {
        self.writing_since = Some(now);
        let entry = JournalEntry {
            credential: self.credential.clone(),
            ticket,
            granted: self.min_position,
            progress,
        };
        self.journal = Some(entry.clone());
        out.push(Action::Journal(entry));
    }

    /// Delays the next proposal with exponential backoff. The random ticket id adds jitter, so that
    /// owners that failed together do not retry together.
    fn back_off(&mut self, now: MonoMs, ticket: TicketId, next: OwnerStage) -> OwnerStage {
        let longest = match &next {
            OwnerStage::Unsettled(_, Command::CommitMint(_)) => COMMIT_BACKOFF_MAX,
            _ => BACKOFF_MAX,
        };
        let full = BACKOFF_MIN
            .saturating_mul(1 << self.failures.min(16))
            .min(longest);
        let spread = u32::try_from(ticket.0 % 1024).unwrap_or(0);
        self.failures = self.failures.saturating_add(1);
        self.retry_at = now + full / 2 + full / 2 * spread / 1024;
        next
    }

    /// Sets the timer for the next time-dependent step.
    fn set_timer(&mut self, now: Now, facts: &Facts, out: &mut Vec<Action>) {
        let mono = now.clocks.mono;
        let wake = match &self.stage {
            OwnerStage::Waiting if self.writing_since.is_some() => None,
            OwnerStage::Waiting if facts.position < self.min_position => Some(mono + LAG_POLL),
            OwnerStage::Waiting if self.unsettled(facts).is_some() => Some(self.retry_at),
            OwnerStage::Waiting if self.is_queued => None,
            OwnerStage::Waiting => facts
                .owned
                .and(facts.due_at(now.cluster))
                .map(|due| (due + self.clock_lead).since(now.cluster))
                .map(|left| left.max(facts.recovery_grace.saturating_sub(now.contact_duration)))
                .map(|left| self.retry_at.max(mono + left)),
            OwnerStage::GrantUnknown(flight) => {
                let end = mono + flight.deadline.remaining(now.clocks);
                Some(self.retry_at.min(end))
            }
            OwnerStage::Unsettled(..) => Some(self.retry_at),
            OwnerStage::JournalingRequest(_) | OwnerStage::JournalingResponse(..) => {
                self.journal_deadline()
            }
            OwnerStage::Requesting(_) | OwnerStage::Minting { .. } | OwnerStage::Settling(..) => {
                None
            }
        };
        if let Some(at) = wake.filter(|_| wake != self.wake) {
            out.push(Action::WakeAt(at));
        }
        self.wake = wake;
    }
}

impl Flight {
    /// Starts an attempt if one is due. Its time budget starts now.
    fn due(
        now: Now,
        clock_lead: Duration,
        facts: &Facts,
        fresh: impl FnOnce() -> TicketId,
    ) -> Option<Self> {
        let credential = facts.credential.as_deref()?;
        let shard_epoch = facts.owned?;
        let (refresh, _, reason) = credential.next_mint()?;
        let borrower = facts.next_borrower();
        let borrowed = borrower.and_then(|child| child.due());
        let reason = borrowed.map_or(reason, |(_, reason)| reason);
        let due = facts.due_at(now.cluster)?;
        let window = facts.grace.map(|(window, _)| window);
        let window = window.filter(|window| now.cluster <= window.last_start);
        let is_due =
            due + clock_lead <= now.cluster && facts.recovery_grace <= now.contact_duration;
        is_due.then(|| Self {
            ticket: fresh(),
            attempt: credential.attempt.next(),
            shard_epoch,
            epoch: refresh.epoch,
            generation: credential.generation,
            reason,
            asked_at: now.cluster,
            borrower: borrower.cloned(),
            deadline: Deadline {
                started: now.clocks,
                budget: facts.budget,
                send_within: window.map(|window| window.last_send.since(now.cluster)),
            },
        })
    }

    /// Whether the ticket is no longer needed.
    fn is_over(&self, now: Now, facts: &Facts) -> bool {
        self.deadline.passed(now.clocks)
            || facts.owned != Some(self.shard_epoch)
            || facts.reconfigured(self)
    }
}
