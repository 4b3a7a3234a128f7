//! The mint cycle of one credential, on the replica that owns its shard.
//!
//! [`Owner::step`] takes an event, the time, and facts from the replicated state, and returns
//! actions. It is *level-triggered*: an event only says that something may have changed; decisions
//! are based on the facts. The match over (stage, event) in `transition` is the complete
//! specification. It guarantees:
//!
//! - A ticket is requested only when the issuer admits a request, so an issuer that does not
//!   answer, or that is busy, costs the log nothing.
//! - The time budget starts before the ticket is requested. A request is sent only if the ticket
//!   was granted for this attempt, `sending` is on disk in the journal, half of the budget is left
//!   on every clock, and the configuration is unchanged (guarantee G2).
//! - The issuer's response is written to the journal before it is proposed (guarantee G5), and
//!   proposed until it is committed or refused. There is never a second request with the same
//!   ticket.
//! - A ticket under which nothing was sent is abandoned, so nobody has to wait for its expiry.
//! - A disk that hangs causes no doubt: after [`JOURNAL_WAIT`], the ticket is abandoned, or the
//!   response is proposed.
//! - A mint that can lose a grant keeps reading after its ticket has expired, until shortly before
//!   the earliest retry. Its response then ends the doubt.
//! - A retry in an issuer's grace period is sent before the end of that period, or not at all.
//! - After losing the shard, the replica finishes the running mint and starts no new one.
//! - The owner of a refresh token also mints for the [derived credentials](evermint_core::derived)
//!   that need it, one at a time and under its own tickets.
//! - After an outage of the quorum, a mint in doubt is retried only after a recovery grace period
//!   ([`RECOVERY_GRACE`]): a returning replica may have the issuer's response in its journal.
//!
//! # Requirements for the caller
//! - Run every [`Action`] in order. Send exactly one [`Event::Proposed`] for each
//!   [`Action::Propose`], one [`Event::Journalled`] for each [`Action::Journal`], and one
//!   [`Event::Minted`] for each [`Action::Mint`], also after errors. There is never more than one
//!   action of a kind in progress.
//! - Send [`Event::Changed`] after a change of the credential or its shard, and [`Event::Woken`] at
//!   the time of the newest [`Action::WakeAt`] or when the cluster clock jumps ahead. Additional
//!   events are harmless.
//! - Pass facts from this replica's applied state, never older than those of the previous step. Set
//!   [`Facts::max_clock_lead`] in them.
//! - After each step, ask for the issuer's admission if [`Owner::needs_admission`], and return it
//!   if not. Send [`Event::Changed`] when it is given, with [`Facts::is_admitted`].
//! - Run at most one `Owner` for each credential in a process. Create it when this replica owns the
//!   shard, or when a ticket of this session is open (after a panic), and keep it until
//!   [`Owner::is_done`] or [`Owner::may_be_recreated`]. Before creating a new one, close the old
//!   one's connection, wait for its journal writes, and pass the current journal entry.
//!
//! # Terms
//! - The *caller* is the credential's actor in the `actors` crate, or the simulation.
//! - To *settle* a ticket is to commit its outcome to the log: a value, a failure, or that it was
//!   *abandoned* unused.
//! - A *flight* is one attempt to mint, from the request for a ticket on.
//! - The journal records that a request may have been sent, and then the response.
//! - An *admission* is the permission to send one request within the issuer's rate limit,
//!   concurrency limit and circuit breaker.
//!
//! A successful mint passes through the stages `Waiting`, `Requesting`, `JournalingRequest`,
//! `Minting`, `JournalingResponse` and `Settling`. The numbered guarantees are in
//! `docs/internals/invariants.md`.

mod facts;
mod flight;

use std::sync::Arc;
use std::time::Duration;

use evermint_core::command::{AbandonTicket, Answer, Command, Done, FailMint, GrantTicket};
use evermint_core::credential::Credential;
use evermint_core::derived::Derivation;
use evermint_core::id::{Attempt, CredentialId, Position, TicketId};
use evermint_core::mint::{Failure, SealedMint};
use evermint_core::port::ProposeError;
use evermint_core::time::{MonoMs, millis};

pub use self::facts::{Facts, GraceRetry, Now, RECOVERY_GRACE, RESUME_WAIT};
use self::flight::Flight;
use crate::deadline::Deadline;
pub use crate::identity::Identity;
use crate::journal::{JournalEntry, Progress};
use crate::recovery;

/// First backoff after a local failure (no leader, a refusal, a full disk); doubles each time.
pub const BACKOFF_MIN: Duration = Duration::from_millis(200);

/// Maximum backoff.
pub const BACKOFF_MAX: Duration = Duration::from_secs(30);

/// Maximum backoff while the cluster accepts no writes. Such an attempt costs little, and tokens
/// that expired during the outage should return soon after it.
const UNAVAILABLE_BACKOFF_MAX: Duration = Duration::from_secs(4);

/// Maximum backoff between attempts to commit an issuer's response. If it takes too long, another
/// owner may retry with the refresh token that is already used up.
pub const COMMIT_BACKOFF_MAX: Duration = Duration::from_secs(2);

/// How long a mint waits for a write of the journal. After a write that took longer, the next mint
/// waits for up to half of its budget instead, so a cluster in which each disk is slow still mints.
pub const JOURNAL_WAIT: Duration = Duration::from_secs(2);

/// Interval between checks whether the applied state has caught up with a command's result.
pub const LAG_POLL: Duration = Duration::from_millis(250);

/// Interval between checks whether the leader's clock has caught up, while a mint is due only by
/// this replica's clock. No event announces that, because neither the state nor this replica's
/// clock changes.
pub const CLOCK_LEAD_POLL: Duration = Duration::from_secs(5);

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
    /// Remove the credential's journal entry if it belongs to this ticket. No event follows; an
    /// entry that remains is harmless.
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
    /// A log position at which the ticket is already granted. The owner's own state may be behind
    /// it.
    pub granted_by: Position,
    /// The credential at the time of the grant, with configuration and sealed material.
    pub credential: Arc<Credential>,
    /// Set if the token is for a derived credential.
    pub derivation: Option<Derivation>,
}

/// The stage of the mint cycle. Backoff after issuer errors, doubt and stopped refreshes are part
/// of the replicated state; see [`Credential::due`].
///
/// The content is boxed, because nearly all owners are waiting.
#[derive(Clone, Debug, PartialEq, Eq)]
enum OwnerStage {
    /// No mint is running.
    Waiting,
    /// The ticket was requested.
    Requesting(Box<Flight>),
    /// The outcome of the request for a ticket is unknown. The same request is repeated after a
    /// backoff.
    GrantUnknown(Box<Flight>),
    /// The ticket is granted, and `sending` is being written to the journal.
    JournalingRequest(Box<Flight>),
    /// The request to the issuer is running.
    Minting { flight: Box<Flight>, aborted: bool },
    /// The issuer's response is being written to the journal.
    JournalingResponse(Box<Flight>, Box<SealedMint>),
    /// The outcome of the ticket was proposed.
    Settling(TicketId, Box<Command>),
    /// The proposal failed. It is repeated after a backoff.
    Unsettled(TicketId, Box<Command>),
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
    journal: Option<Box<JournalEntry>>,
    stage: OwnerStage,
    /// Facts before this position are outdated: they lack the results of this replica's commands.
    min_position: Position,
    /// How far the cluster clock was ahead of the leader's stamp at the newest grant. If a leader's
    /// clock is behind, its stamps are too early. Without this correction, every new value would be
    /// due immediately.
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
    /// The last journal write failed.
    has_journal_failed: bool,
    /// The time of the timer that the caller has set.
    wake: Option<MonoMs>,
}

impl Owner {
    /// Creates the state machine from the credential's journal entry. Send [`Event::Changed`]
    /// first.
    pub fn new(credential: CredentialId, me: Identity, journal: Option<JournalEntry>) -> Self {
        Self {
            credential,
            me,
            journal: journal.map(Box::new),
            stage: OwnerStage::Waiting,
            min_position: Position(0),
            clock_lead: Duration::ZERO,
            failures: 0,
            retry_at: MonoMs(0),
            is_queued: false,
            writing_since: None,
            is_journal_slow: false,
            has_journal_failed: false,
            wake: None,
        }
    }

    /// Whether the state machine may be dropped: another replica owns the shard, and nothing is
    /// left to settle here.
    pub fn is_done(&self, facts: &Facts) -> bool {
        self.stage == OwnerStage::Waiting
            && self.writing_since.is_none()
            && facts.owned.is_none()
            && !self.has_late_response(facts)
            && self.is_caught_up(facts)
            && self.unsettled(facts).is_none()
    }

    /// Whether the state machine may be dropped until the credential changes or is due: it has no
    /// mint and no journal entry.
    pub fn is_at_rest(&self, facts: &Facts) -> bool {
        !self.is_queued && self.may_be_recreated(facts)
    }

    /// Whether a new state machine could continue in its place: it has at most a mint that waits
    /// for admission.
    pub fn may_be_recreated(&self, facts: &Facts) -> bool {
        self.stage == OwnerStage::Waiting
            && self.writing_since.is_none()
            && self.journal.is_none()
            && self.is_caught_up(facts)
            && self.unsettled(facts).is_none()
    }

    /// Whether the issuer's admission is needed: a mint is due, or has a ticket and has not begun.
    /// The admission then belongs to the [`Action::Mint`].
    pub fn needs_admission(&self) -> bool {
        self.is_queued
            || matches!(
                self.stage,
                OwnerStage::Requesting(_)
                    | OwnerStage::GrantUnknown(_)
                    | OwnerStage::JournalingRequest(_)
            )
    }

    /// Processes an event. `new_ticket_id` has to return a random id, and is called at most once.
    pub fn step(
        &mut self,
        event: Event,
        now: Now,
        facts: &Facts,
        new_ticket_id: impl FnOnce() -> TicketId,
    ) -> Vec<Action> {
        let mut out = Vec::new();
        self.observe(&event, now.clocks.mono, facts);
        self.is_queued = false;

        self.stage = self.transition(event, now, facts, &mut out);
        if self.stage == OwnerStage::Waiting {
            self.start_due(now, facts, new_ticket_id, &mut out);
        }

        self.set_timer(now, facts, &mut out);
        out
    }

    /// Updates what the owner tracks in every stage: its timer, the speed of the journal, and how
    /// far its clock is ahead of the leader's.
    fn observe(&mut self, event: &Event, now: MonoMs, facts: &Facts) {
        if *event == Event::Woken {
            self.wake = None;
        }

        if let Event::Journalled(result) = event
            && let Some(since) = self.writing_since.take()
        {
            self.is_journal_slow = now.since(since) >= JOURNAL_WAIT;
            self.has_journal_failed = result.is_err();
        }

        if let Some(flight) = self.stage.flight()
            && let Some(clock_lead) = flight.clock_lead(facts)
        {
            self.clock_lead = clock_lead;
        }
    }

    /// Takes the current stage, and returns the stage that follows it after `event`.
    fn transition(
        &mut self,
        event: Event,
        now: Now,
        facts: &Facts,
        out: &mut Vec<Action>,
    ) -> OwnerStage {
        let mono = now.clocks.mono;
        let is_journal_late = self.journal_deadline().is_some_and(|at| at <= mono);
        let stage = std::mem::replace(&mut self.stage, OwnerStage::Waiting);

        match (stage, event) {
            // Request a ticket. If a request that was given up is granted later, the ticket is
            // abandoned in the stage `Waiting`, because the journal has no entry for it.
            (OwnerStage::Requesting(flight), Event::Proposed(Ok(answer))) => {
                self.min_position = self.min_position.max(answer.position);
                match answer.outcome {
                    Ok(Done::Granted { attempt }) if attempt == flight.attempt => {
                        self.journal_sending(flight, now, facts, out)
                    }
                    Ok(_) | Err(_) => self.back_off(mono, flight.ticket, OwnerStage::Waiting),
                }
            }
            (
                OwnerStage::Requesting(flight),
                Event::Proposed(Err(ProposeError::Unavailable(_))),
            ) => {
                self.delay_retry(mono, flight.ticket, UNAVAILABLE_BACKOFF_MAX);
                OwnerStage::Waiting
            }
            (OwnerStage::Requesting(flight), Event::Proposed(Err(ProposeError::Unknown(_)))) => {
                self.back_off(mono, flight.ticket, OwnerStage::GrantUnknown(flight))
            }
            // The request may have been committed without an answer. Continue if the state shows
            // the ticket, and otherwise repeat the request until it is too late.
            (OwnerStage::GrantUnknown(flight), Event::Changed | Event::Woken) => {
                if facts.is_current(flight.ticket) {
                    self.min_position = self.min_position.max(facts.position);
                    self.journal_sending(flight, now, facts, out)
                } else if flight.is_over(now, facts) {
                    OwnerStage::Waiting
                } else if mono >= self.retry_at {
                    self.request(flight, out)
                } else {
                    OwnerStage::GrantUnknown(flight)
                }
            }

            // Run the mint.
            (OwnerStage::JournalingRequest(flight), Event::Journalled(Ok(()))) => {
                self.start_mint(flight, now, facts, out)
            }
            (OwnerStage::JournalingRequest(flight), Event::Journalled(Err(JournalFailed))) => {
                let next = self.abandon(flight.ticket, out);
                self.back_off(mono, flight.ticket, next)
            }
            (OwnerStage::JournalingRequest(flight), _) if is_journal_late => {
                self.abandon(flight.ticket, out)
            }
            (
                OwnerStage::Minting {
                    flight,
                    aborted: false,
                },
                Event::Changed | Event::Woken,
            ) if flight.is_result_unwanted(facts) => {
                out.push(Action::AbortMint);
                OwnerStage::Minting {
                    flight,
                    aborted: true,
                }
            }
            (OwnerStage::Minting { flight, .. }, Event::Minted(Err(failure))) => {
                let credential = self.credential.clone();
                let ticket = flight.ticket;
                let end = Command::FailMint(FailMint {
                    credential,
                    ticket,
                    failure,
                });
                self.settle(ticket, end, out)
            }
            (OwnerStage::Minting { flight, .. }, Event::Minted(Ok(mint))) => {
                let response = Progress::Response(mint.clone());
                self.record(flight.ticket, response, mono, out);
                OwnerStage::JournalingResponse(flight, Box::new(mint))
            }

            // Commit the outcome. If the disk fails or hangs, the result exists only in memory, so
            // commit it anyway.
            (OwnerStage::JournalingResponse(flight, mint), event)
                if is_journal_late || matches!(event, Event::Journalled(_)) =>
            {
                let end = mint.commit(self.credential.clone(), flight.ticket);
                self.settle(flight.ticket, end, out)
            }
            (OwnerStage::Settling(ticket, _), Event::Proposed(Ok(answer))) => {
                self.min_position = self.min_position.max(answer.position);
                match answer.outcome {
                    Ok(_) => OwnerStage::Waiting,
                    Err(_) => self.back_off(mono, ticket, OwnerStage::Waiting),
                }
            }
            (OwnerStage::Settling(ticket, end), Event::Proposed(Err(_))) => {
                // Neither the log nor the disk has the response, so try both again.
                if let Command::CommitMint(commit) = &*end
                    && self.has_journal_failed
                    && self.writing_since.is_none()
                {
                    self.record(ticket, Progress::Response(commit.mint.clone()), mono, out);
                }
                self.back_off(mono, ticket, OwnerStage::Unsettled(ticket, end))
            }
            // Propose the outcome again, unless an up-to-date state shows that the ticket is
            // closed.
            (OwnerStage::Unsettled(ticket, end), Event::Changed | Event::Woken) => {
                if self.is_caught_up(facts) && !facts.is_open(ticket) {
                    OwnerStage::Waiting
                } else if mono >= self.retry_at {
                    self.settle(ticket, *end, out)
                } else {
                    OwnerStage::Unsettled(ticket, end)
                }
            }

            // The event is irrelevant in this stage.
            (stage, _) => stage,
        }
    }

    /// In the stage `Waiting`: removes a settled journal entry, settles an open ticket, or starts a
    /// mint that is due.
    fn start_due(
        &mut self,
        now: Now,
        facts: &Facts,
        new_ticket_id: impl FnOnce() -> TicketId,
        out: &mut Vec<Action>,
    ) {
        // Outdated facts could show a ticket as open that this owner has settled, and a running
        // write leaves it open what the journal contains.
        if !self.is_caught_up(facts) || self.writing_since.is_some() {
            return;
        }

        let credential = facts.credential.as_deref();
        let settled =
            |entry: &mut Box<JournalEntry>| recovery::is_settled(facts.position, credential, entry);
        if let Some(entry) = self.journal.take_if(settled) {
            out.push(Action::Forget(entry.ticket));
        }

        if now.clocks.mono < self.retry_at {
            return;
        }

        // An earlier ticket comes first: a new mint would overwrite its entry in the journal.
        if let Some((ticket, end)) = self.unsettled(facts) {
            self.stage = self.settle(ticket, end, out);
        } else if let Some(flight) =
            Flight::due(now, self.remaining_lead(facts), facts, new_ticket_id)
        {
            self.is_queued = !facts.is_admitted;
            if facts.is_admitted {
                self.stage = self.request(Box::new(flight), out);
            }
        }
    }

    /// How far this replica's cluster clock may still be ahead of the leader's: the lead measured
    /// at the newest grant, capped by the lead at the newest contact with the leader.
    ///
    /// Only a grant updates `clock_lead`. Without the cap, an outdated lead would postpone that
    /// very grant, and the token would expire.
    fn remaining_lead(&self, facts: &Facts) -> Duration {
        let limit = facts.max_clock_lead.unwrap_or(Duration::MAX);
        self.clock_lead.min(limit)
    }

    /// Whether `facts` include the results of the commands that this owner has proposed.
    fn is_caught_up(&self, facts: &Facts) -> bool {
        facts.position >= self.min_position
    }

    /// Whether it holds the response of a superseded mint. If the disk has failed, that is the only
    /// copy.
    fn has_late_response(&self, facts: &Facts) -> bool {
        let both = facts.credential.as_deref().zip(self.journal.as_deref());
        both.is_some_and(|(credential, entry)| recovery::late_response(credential, entry).is_some())
    }

    /// The command that settles an open or superseded ticket of this replica for which no mint is
    /// running, such as one from before a restart.
    fn unsettled(&self, facts: &Facts) -> Option<(TicketId, Command)> {
        let credential = facts.credential.as_deref()?;
        if let Some(entry) = &self.journal
            && let Some(commit) = recovery::late_commit(credential, entry)
        {
            return Some((entry.ticket, commit));
        }

        let ticket = credential.open_ticket()?.id;
        let end = recovery::ticket_outcome(credential, self.journal.as_deref(), self.me)?;
        Some((ticket, end))
    }

    /// Requests a ticket.
    fn request(&self, flight: Box<Flight>, out: &mut Vec<Action>) -> OwnerStage {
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
        flight: Box<Flight>,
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

    /// Starts the request to the issuer, once `sending` is on disk.
    fn start_mint(
        &mut self,
        flight: Box<Flight>,
        now: Now,
        facts: &Facts,
        out: &mut Vec<Action>,
    ) -> OwnerStage {
        // Check again, because the journal write took time and the state may have changed
        // meanwhile.
        let Some(credential) = self.ready(&flight, now, facts) else {
            return self.abandon(flight.ticket, out);
        };

        self.failures = 0;
        out.push(Action::Mint(MintTask {
            ticket: flight.ticket,
            granted_by: self.min_position,
            deadline: flight.deadline,
            derivation: facts.derivation(&credential, flight.borrower.as_ref()),
            credential,
        }));
        OwnerStage::Minting {
            flight,
            aborted: false,
        }
    }

    /// The credential to mint with, if the request may still be sent: the ticket is not lost,
    /// enough time is left, and the configuration is unchanged.
    fn ready(&self, flight: &Flight, now: Now, facts: &Facts) -> Option<Arc<Credential>> {
        // A state that has not caught up with the grant cannot show that the ticket was lost.
        let is_ticket_lost = self.is_caught_up(facts) && !facts.is_current(flight.ticket);
        if is_ticket_lost || !flight.deadline.has_room(now.clocks) || flight.is_reconfigured(facts)
        {
            return None;
        }

        let credential = facts.credential.as_ref()?;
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

    /// Proposes `end`, the command with the ticket's outcome.
    fn settle(&self, ticket: TicketId, end: Command, out: &mut Vec<Action>) -> OwnerStage {
        out.push(Action::Propose(end.clone()));
        OwnerStage::Settling(ticket, Box::new(end))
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

    /// Starts writing the ticket's progress to the journal.
    fn record(&mut self, ticket: TicketId, progress: Progress, now: MonoMs, out: &mut Vec<Action>) {
        self.writing_since = Some(now);
        let entry = JournalEntry {
            credential: self.credential.clone(),
            ticket,
            granted: self.min_position,
            progress,
        };
        self.journal = Some(Box::new(entry.clone()));
        out.push(Action::Journal(entry));
    }

    /// Enters `next` after a local failure, and delays the next proposal.
    fn back_off(&mut self, now: MonoMs, ticket: TicketId, next: OwnerStage) -> OwnerStage {
        let longest = match &next {
            OwnerStage::Unsettled(_, end) if matches!(**end, Command::CommitMint(_)) => {
                COMMIT_BACKOFF_MAX
            }
            _ => BACKOFF_MAX,
        };
        self.delay_retry(now, ticket, longest);
        next
    }

    /// Delays the next proposal with exponential backoff. The random ticket id adds jitter, so that
    /// owners that failed together do not retry together.
    fn delay_retry(&mut self, now: MonoMs, ticket: TicketId, longest: Duration) {
        let full = BACKOFF_MIN
            .saturating_mul(1 << self.failures.min(16))
            .min(longest);
        let spread = u32::try_from(ticket.0 % 1024).unwrap_or(0);
        self.failures = self.failures.saturating_add(1);

        // The delay is between half of the backoff and all of it.
        self.retry_at = now + full / 2 + full / 2 * spread / 1024;
    }

    /// When to check whether this replica may request its next ticket; `None` if it does not own
    /// the shard or no mint is scheduled.
    fn next_mint_at(&self, now: Now, facts: &Facts) -> Option<MonoMs> {
        let due = facts.owned.and(facts.due_at(now.cluster))?;

        // Wait until the mint is due by the leader's clock too. That clock may catch up meanwhile,
        // so check again soon after it is due by this replica's.
        let until_due_for_leader = (due + self.remaining_lead(facts)).since(now.cluster);
        let until_due = until_due_for_leader.min(due.since(now.cluster) + CLOCK_LEAD_POLL);
        let until_recovered = facts.recovery_grace.saturating_sub(now.contact_duration);

        let wait = until_due.max(until_recovered);
        Some(self.retry_at.max(now.clocks.mono + wait))
    }

    /// Sets the timer for the next time-dependent step.
    fn set_timer(&mut self, now: Now, facts: &Facts, out: &mut Vec<Action>) {
        let mono = now.clocks.mono;
        let wake = match &self.stage {
            OwnerStage::Waiting if self.writing_since.is_some() => None,
            OwnerStage::Waiting if !self.is_caught_up(facts) => Some(mono + LAG_POLL),
            OwnerStage::Waiting if self.unsettled(facts).is_some() => Some(self.retry_at),
            OwnerStage::Waiting if self.is_queued => None,
            OwnerStage::Waiting => self.next_mint_at(now, facts),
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

        if wake != self.wake
            && let Some(at) = wake
        {
            out.push(Action::WakeAt(at));
        }
        self.wake = wake;
    }
}
