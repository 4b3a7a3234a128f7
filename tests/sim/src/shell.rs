//! Performs the actions of one owner's state machine, on a disk, a network and an issuer that may
//! fail.

use std::time::Duration;

use evermint_core::command::{Answer, Command, GrantTicket};
use evermint_core::granted::Granted;
use evermint_core::id::{CredentialId, RequestId, TicketId};
use evermint_core::mint::{Failure, FailureClass, SealedMint};
use evermint_core::port::ProposeError;
use evermint_core::secret::{DataKeyId, Sealed};
use evermint_core::version::{Feature, LEVEL_3};
use evermint_protocol::journal::{JournalEntry, Progress};
use evermint_protocol::owner::{Action, Event, Facts, JournalFailed, MintTask, Now, Owner};

use crate::config::{Slot, Step};
use crate::issuer::{Fate, RefreshToken, Request, Verdict};
use crate::mutant::Mutant;
use crate::network::Proposer;
use crate::operators::further_outputs;
use crate::partial::HUNG_POLL;
use crate::slips::fingerprint;
use crate::world::{EventKind, Global, Local, World};

/// How long an issuer may go on with the request of a closed connection, in milliseconds.
const UNNOTICED: u64 = 1_000;

/// The state machine of one credential in one process.
pub(crate) struct Shell {
    pub(crate) owner: Owner,
    timer: u64,
    turn: Turn,
    mint: Option<Running>,
}

/// State of the next mint at the issuer limiter.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Turn {
    None,
    /// The mint waits; the number identifies this wait.
    Waiting(u64),
    Admitted,
}

/// A running mint.
struct Running {
    number: u64,
    task: MintTask,
    /// Number of its request, once it was sent.
    request: Option<usize>,
}

/// Returns a sealed text; the simulation does not encrypt.
pub(crate) fn sealed(text: String) -> Sealed {
    Sealed {
        key: DataKeyId(1),
        nonce: [0; 12],
        ciphertext: text.into_bytes(),
    }
}

/// Returns a failure of this class.
pub(crate) fn failure(class: FailureClass) -> Failure {
    Failure {
        class,
        cause: format!("{class:?}"),
        remedy: String::new(),
        kind: Default::default(),
        retry_after_ms: match class {
            FailureClass::Throttled => Some(3_000),
            _ => None,
        },
    }
}

impl World {
    /// Creates the state machine of a credential if it does not exist and this replica owns it, or
    /// if this process has an open ticket for it (perhaps from a machine that panicked).
    pub(crate) fn ensure_shell(&mut self, slot: Slot, id: &CredentialId) {
        let replica = &mut self.replicas[slot];
        let Some(me) = replica.me() else {
            return;
        };
        let facts = Facts::from_state(&replica.state, id, me);
        let open = facts.credential.as_ref().and_then(|c| c.open_ticket());
        let needed = facts.owned.is_some() || open.is_some_and(|t| t.session == me.session);
        let writing = replica.writes.iter().any(|e| e.credential == *id);
        if needed && !writing && !replica.shells.contains_key(id) {
            let journal = replica.journal.get(id).cloned();
            let shell = Shell {
                owner: Owner::new(id.clone(), me, journal),
                timer: 0,
                turn: Turn::None,
                mint: None,
            };
            replica.shells.insert(id.clone(), shell);
        }
    }

    /// Passes an event to the state machine, and performs its actions.
    pub(crate) fn step(&mut self, slot: Slot, id: &CredentialId, event: Event) {
        let fresh = TicketId(self.rng.id());
        let replica = &mut self.replicas[slot];
        let Some(me) = replica.me() else {
            return;
        };
        let mut facts = Facts::from_state(&replica.state, id, me);
        if self.mutant == Some(Mutant::SkipDeadline) {
            facts.budget = Duration::from_secs(365 * 86_400);
        }
        facts.max_clock_lead = replica.clock.lead();
        let clocks = replica.hardware.read(self.now);
        let now = Now {
            clocks,
            cluster: replica.clock.read(clocks.boot),
            contact_duration: match self.mutant {
                Some(Mutant::GambleAtOnce) => Duration::MAX,
                _ => replica.freshness.contact_duration(clocks.boot),
            },
        };
        let Some(shell) = replica.shells.get_mut(id) else {
            return;
        };
        facts.is_admitted = shell.turn == Turn::Admitted;
        let actions = shell.owner.step(event, now, &facts, || fresh);
        let mut queued = None;
        match (shell.owner.needs_admission(), shell.turn) {
            (false, _) => shell.turn = Turn::None,
            (true, Turn::None) => {
                let number = self.rng.roll();
                shell.turn = Turn::Waiting(number);
                queued = Some(number);
            }
            (true, Turn::Waiting(_) | Turn::Admitted) => {}
        }
        if shell.owner.is_done(&facts) {
            replica.shells.remove(id);
        }
        for action in actions {
            self.act(slot, id, action);
        }
        if let Some(number) = queued {
            let latency = if self.healed.is_none() && self.rng.chance(100) {
                self.rng.range(5, 1_000)
            } else {
                0
            };
            self.later(slot, latency, Local::Admitted(id.clone(), number));
        }
    }

    /// The issuer limiter admits the waiting mint.
    pub(crate) fn admitted(&mut self, slot: Slot, id: &CredentialId, number: u64) {
        let shell = self.replicas[slot].shells.get_mut(id);
        if let Some(shell) = shell.filter(|shell| shell.turn == Turn::Waiting(number)) {
            shell.turn = Turn::Admitted;
            self.step(slot, id, Event::Changed);
        }
    }

    fn act(&mut self, slot: Slot, id: &CredentialId, action: Action) {
        match action {
            Action::Propose(mut command) => {
                // `apply` refuses a budget above the settings, so the mutant reports a smaller one.
                if let Command::GrantTicket(GrantTicket { budget_ms, .. }) = &mut command
                    && self.mutant == Some(Mutant::SkipDeadline)
                {
                    *budget_ms = 0;
                }
                let step = match &command {
                    Command::GrantTicket(_) => Some(Step::Asked),
                    Command::CommitMint(_) => Some(Step::Recorded),
                    _ => None,
                };
                if let Command::GrantTicket(GrantTicket { ticket, .. }) = &command {
                    self.asked.entry(*ticket).or_insert(self.now);
                }
                let request = RequestId(self.rng.id());
                self.propose(slot, Proposer::Owner(id.clone()), request, command);
                step.into_iter()
                    .for_each(|step| self.reach_step(slot, step));
            }
            Action::Journal(entry) => {
                let step = match &entry.progress {
                    Progress::Sending => Step::Granted,
                    Progress::Response(_) => Step::Answered,
                };
                let good = self.replicas[slot].full_until <= self.now;
                if !good {
                    self.coverage.note("journal writes that failed");
                }
                let latency = if self.rng.chance(50) {
                    self.rng.range(100, 1_000)
                } else {
                    self.rng.range(1, 10)
                };
                self.replicas[slot].writes.push(entry.clone());
                // The file and its directory are synced.
                let latency = latency + 2 * self.sync_time(slot);
                self.later(slot, latency, Local::Written(entry, good));
                self.reach_step(slot, step);
            }
            Action::Forget(ticket) => {
                let replica = &mut self.replicas[slot];
                if replica.journal.get(id).is_some_and(|e| e.ticket == ticket) {
                    replica.removed.extend(replica.journal.remove(id));
                }
            }
            Action::Mint(task) => {
                let number = self.rng.roll();
                if let Some(shell) = self.replicas[slot].shells.get_mut(id) {
                    shell.mint = Some(Running {
                        number,
                        task,
                        request: None,
                    });
                }
                let latency = self.rng.range(1, 30);
                self.later(slot, latency, Local::Connected(id.clone(), number));
                self.reach_step(slot, Step::Announced);
            }
            Action::AbortMint => {
                self.coverage.note("mints interrupted by a reconfiguration");
                self.end_without_answer(slot, id);
            }
            Action::WakeAt(mono) => {
                let now = self.now;
                let replica = &mut self.replicas[slot];
                let delay = replica.hardware.when(mono, now) - now;
                let Some(shell) = replica.shells.get_mut(id) else {
                    return;
                };
                shell.timer += 1;
                let timer = shell.timer;
                self.later(slot, delay, Local::Wake(id.clone(), timer));
            }
        }
    }

    pub(crate) fn wake(&mut self, slot: Slot, id: &CredentialId, timer: u64) {
        let shell = self.replicas[slot].shells.get(id);
        if shell.is_some_and(|shell| shell.timer == timer) {
            self.step(slot, id, Event::Woken);
        }
    }

    /// Handles the end of a journal write.
    pub(crate) fn written(&mut self, slot: Slot, entry: JournalEntry, good: bool) {
        if self.disk_hangs(slot) {
            return self.later(slot, HUNG_POLL, Local::Written(entry, good));
        }
        let replica = &mut self.replicas[slot];
        replica.writes.retain(|e| *e != entry);
        let id = entry.credential.clone();
        // A failed write may still be on the disk.
        if good || self.rng.chance(500) {
            self.write(slot, entry);
        } else if self.orphaned_writes.contains(&entry)
            && self.issuer.fate(entry.ticket) == Some(&Fate::Delivered(slot))
        {
            // The response was in two places, the actor's memory and this write, and independent
            // faults have destroyed both. G5 lists this as a lost response. The checks still demand
            // that the status names the mint.
            self.issuer.mark(
                entry.ticket,
                Fate::Lost("its actor crashed, and the disk refused it"),
            );
        }
        let result = if good { Ok(()) } else { Err(JournalFailed) };
        self.ensure_shell(slot, &id);
        self.step(slot, &id, Event::Journalled(result));
    }

    /// Writes an entry to the disk.
    pub(crate) fn write(&mut self, slot: Slot, entry: JournalEntry) {
        match (&entry.progress, self.mutant) {
            (Progress::Sending, Some(Mutant::SendUnannounced)) => return,
            (Progress::Response(_), Some(Mutant::CommitUnjournalled)) => {
                // The response is on the disk now.
                if self.issuer.fate(entry.ticket) == Some(&Fate::Delivered(slot)) {
                    self.issuer.mark(entry.ticket, Fate::Journalled(slot));
                }
                return;
            }
            _ => {}
        }
        if matches!(entry.progress, Progress::Response(_))
            && self.issuer.fate(entry.ticket) == Some(&Fate::Delivered(slot))
        {
            self.issuer.mark(entry.ticket, Fate::Journalled(slot));
        }
        let replica = &mut self.replicas[slot];
        replica.removed.retain(|e| e.credential != entry.credential);
        replica.journal.insert(entry.credential.clone(), entry);
    }

    /// Returns the mint with this number, if it still runs.
    fn running(&mut self, slot: Slot, id: &CredentialId, number: u64) -> Option<&mut Running> {
        let shell = self.replicas[slot].shells.get_mut(id)?;
        shell.mint.as_mut().filter(|mint| mint.number == number)
    }

    /// Returns the number of a credential's running mint.
    pub(crate) fn mint_number(&self, slot: Slot, id: &CredentialId) -> Option<u64> {
        let shell = self.replicas[slot].shells.get(id)?;
        Some(shell.mint.as_ref()?.number)
    }

    /// The connection is open: checks the deadline again, and sends the request.
    pub(crate) fn connected(&mut self, slot: Slot, id: &CredentialId, number: u64) {
        let now = self.now;
        let clocks = self.replicas[slot].hardware.read(now);
        let down = self.issuer.down_until > now;
        let Some(mint) = self.running(slot, id, number) else {
            return;
        };
        let task = mint.task.clone();
        if down || task.deadline.passed(clocks) {
            self.coverage.note(if down {
                "connections refused"
            } else {
                "deadlines that passed before the request was sent"
            });
            let unsent = failure(FailureClass::Unsent);
            self.minted(slot, id, Err(unsent));
            return;
        }
        let refresh = task.credential.refresh.as_ref();
        let token = refresh
            .and_then(|r| r.material.get("refresh_token"))
            .and_then(|sealed| RefreshToken::parse(&sealed.ciphertext));
        let subject = task.derivation.as_ref().map_or(id, |d| &d.child.id);
        let request = Request {
            credential: id.clone(),
            subject: subject.key.clone(),
            ticket: task.ticket,
            slot,
            deadline: task.deadline,
            token,
            sent_at: now,
            open: true,
            closed_at: 0,
            received: false,
            failed_at: None,
        };
        self.note(|| format!("replica {slot} sends {:?} under {}", token, task.ticket));
        self.check_send(&request);
        self.coverage.note("requests sent");
        let request_number = self.issuer.requests.len();
        self.issuer.requests.push(request);
        if let Some(mint) = self.running(slot, id, number) {
            mint.request = Some(request_number);
        }
        self.check_deadline(slot, id, number);
        let latency = self.latency();
        self.after(
            latency,
            EventKind::Global(Global::Handle(request_number, number)),
        );
        self.reach_step(slot, Step::Sent);
    }

    /// Returns a random delay of the issuer or the network.
    pub(crate) fn latency(&mut self) -> u64 {
        if self.healed.is_some() || self.rng.chance(800) {
            self.rng.range(5, 60)
        } else {
            self.rng.range(5, self.config.slowest)
        }
    }

    /// The issuer handles a request, perhaps without noticing that the connection is closed.
    pub(crate) fn handle_request(&mut self, request: usize, number: u64) {
        let wrong =
            |world: &mut Self, permille| world.healed.is_none() && world.rng.chance(permille);
        let Request {
            open, closed_at, ..
        } = self.issuer.requests[request];
        let unnoticed = self.now < closed_at + UNNOTICED && self.rng.chance(500);
        if wrong(self, self.config.hung) || !(open || unnoticed) {
            self.coverage.note("requests that the issuer never handled");
            return;
        }
        let result = if wrong(self, self.config.failed) {
            Err(failure(FailureClass::Transient))
        } else if wrong(self, self.config.throttled) {
            Err(failure(FailureClass::Throttled))
        } else {
            match self.issuer.exchange(request, self.now) {
                Verdict::Refused { reuse } => {
                    let ticket = self.issuer.requests[request].ticket;
                    self.note(|| format!("the issuer refuses {ticket}, reuse: {reuse}"));
                    if reuse {
                        self.check_reuse(request);
                    }
                    Err(failure(FailureClass::GrantRefused))
                }
                Verdict::Token(token, rotated) => {
                    self.note(|| format!("the issuer gives token {token}, {rotated:?}"));
                    if !self.issuer.requests[request].open || wrong(self, self.config.undelivered) {
                        self.coverage
                            .note("answers that were lost after a rotation");
                        // In a run without other faults, the client sees its connection break.
                        let is_noticed =
                            self.config.schedule.is_empty() && self.issuer.requests[request].open;
                        self.issuer.close(request, self.now);
                        self.issuer.requests[request].open = is_noticed;
                        Err(failure(FailureClass::Unclear))
                    } else {
                        Ok(self.mint_result(request, token, rotated))
                    }
                }
            }
        };
        let latency = self.latency();
        let deliver = Global::Deliver(request, number, result);
        self.after(latency, EventKind::Global(deliver));
    }

    fn mint_result(
        &mut self,
        request: usize,
        token: u64,
        rotated: Option<RefreshToken>,
    ) -> SealedMint {
        let credential = &self.issuer.requests[request].credential;
        // Search by key: after concurrent operations, the provider may have another id than
        // expected.
        let mut ids = self.ids.iter();
        let index = ids.position(|id| id.key == credential.key.base());
        let grant = self.config.credentials[index.unwrap_or(0)];
        let further = further_outputs(grant.strategy, credential)
            .into_values()
            .filter(|_| index.is_some());
        let output = sealed(format!("at-{token}"));
        let material = rotated.map(|t| ("refresh_token".to_owned(), sealed(t.text())));
        let Request {
            slot, token: used, ..
        } = self.issuer.requests[request];
        let remembers = self.replicas[slot].state.meta.feature_level >= LEVEL_3
            && self.mutant != Some(Mutant::ForgetSpentTokens);
        let subject = self.issuer.requests[request].subject.clone();
        let is_lent = subject != credential.key;
        let is_wider = is_lent && self.healed.is_none() && self.rng.chance(50);
        let scopes = if is_lent { "s0" } else { "s0 s1 s2" };
        let granted = Granted {
            scopes: Some(scopes.to_owned().into()),
            ..Granted::default()
        };
        SealedMint {
            spent: used.filter(|_| remembers).map(fingerprint),
            unused: None,
            is_unchanged: false,
            outputs: std::iter::once(subject)
                .chain(further)
                .filter(|_| !is_wider)
                .map(|key| (key, output.clone()))
                .collect(),
            lifetime_ms: (!self.rng.chance(100)).then_some(grant.lifetime),
            new_material: material.into_iter().collect(),
            material_lifetimes_ms: Default::default(),
            excess: is_wider.then(|| "more than was asked for".to_owned()),
            settings: Default::default(),
            granted: granted.stored().filter(|_| {
                used.is_some() && self.replicas[slot].state.has(Feature::ConnectionDetails)
            }),
        }
    }

    /// The response has arrived at the machine, whose process may be stopped.
    pub(crate) fn deliver_answer(
        &mut self,
        request: usize,
        number: u64,
        result: Result<SealedMint, Failure>,
    ) {
        let Request {
            slot,
            credential,
            open,
            ..
        } = self.issuer.requests[request].clone();
        if !open {
            return self.issuer.close(request, self.now);
        }
        self.issuer.requests[request].open = false;
        let incarnation = self.replicas[slot].incarnation;
        let reply = Local::Reply(credential, number, result);
        self.after(0, EventKind::Local(slot, incarnation, reply));
    }

    /// The process reads the response.
    pub(crate) fn reply(
        &mut self,
        slot: Slot,
        id: &CredentialId,
        number: u64,
        result: Result<SealedMint, Failure>,
    ) {
        let clocks = self.replicas[slot].hardware.read(self.now);
        let Some(mint) = self.running(slot, id, number) else {
            return;
        };
        let request = mint.request;
        let deadline = mint.task.deadline;
        let passed = deadline.remaining_for_response(clocks).is_zero();
        let is_closed = deadline.remaining_for_late_response(clocks).is_zero();
        if is_closed && !self.config.answer_first {
            self.coverage.note("answers dropped at the deadline");
            return self.end_without_answer(slot, id);
        }
        if passed {
            self.coverage.note("answers read after the deadline");
        }
        if let Some(request) = request {
            self.issuer.requests[request].received = true;
            self.issuer.requests[request].failed_at = result.is_err().then_some(self.now);
            let ticket = self.issuer.requests[request].ticket;
            if result.is_ok() && self.issuer.fate(ticket) == Some(&Fate::Issued) {
                self.issuer.mark(ticket, Fate::Delivered(slot));
            }
        }
        self.minted(slot, id, result);
    }

    /// Checks the deadline of a running mint. It may be later than planned if a wall clock was set
    /// back.
    pub(crate) fn check_deadline(&mut self, slot: Slot, id: &CredentialId, number: u64) {
        let now = self.now;
        let hardware = self.replicas[slot].hardware.clone();
        let clocks = hardware.read(now);
        let Some(mint) = self.running(slot, id, number) else {
            return;
        };
        let deadline = mint.task.deadline;
        let remaining = match mint.request {
            Some(_) => deadline.remaining_for_late_response(clocks),
            None => deadline.remaining(clocks),
        };
        if remaining.is_zero() {
            self.coverage.note("requests closed at the deadline");
            self.end_without_answer(slot, id);
        } else {
            let delay = hardware.when(clocks.mono + remaining, now) - now;
            self.later(slot, delay, Local::Deadline(id.clone(), number));
        }
    }

    /// Closes the connection, and reports the result that is certain.
    fn end_without_answer(&mut self, slot: Slot, id: &CredentialId) {
        let Some(shell) = self.replicas[slot].shells.get_mut(id) else {
            return;
        };
        let Some(mint) = &shell.mint else {
            return;
        };
        let class = match mint.request {
            Some(_) => FailureClass::Unclear,
            None => FailureClass::Unsent,
        };
        self.close(slot, id);
        self.minted(slot, id, Err(failure(class)));
    }

    /// Closes the connection of the running mint.
    pub(crate) fn close(&mut self, slot: Slot, id: &CredentialId) {
        let shell = self.replicas[slot].shells.get_mut(id);
        let mint = shell.and_then(|shell| shell.mint.as_mut());
        if let Some(request) = mint.and_then(|mint| mint.request.take()) {
            self.issuer.close(request, self.now);
        }
    }

    fn minted(&mut self, slot: Slot, id: &CredentialId, result: Result<SealedMint, Failure>) {
        if let Some(shell) = self.replicas[slot].shells.get_mut(id) {
            shell.mint = None;
        }
        self.note(|| format!("replica {slot} minted {:?}", result.as_ref().map(|_| ())));
        self.step(slot, id, Event::Minted(result));
    }

    /// The actor of a credential panics, and its supervisor restarts it.
    pub(crate) fn panic(&mut self, slot: Slot, id: &CredentialId) {
        self.coverage.note("panics");
        self.close(slot, id);
        let replica = &mut self.replicas[slot];
        replica.shells.remove(id);
        replica
            .outgoing
            .retain(|_, o| !matches!(&o.proposer, Proposer::Owner(owner) if owner == id));
        let own = replica.writes.iter().filter(|e| e.credential == *id);
        self.orphaned_writes.extend(own.cloned());
        let writing: Vec<TicketId> = replica.writes.iter().map(|e| e.ticket).collect();
        let tickets: Vec<TicketId> = (self.issuer.requests.iter())
            .filter(|r| r.credential == *id && !writing.contains(&r.ticket))
            .map(|r| r.ticket)
            .collect();
        for rotation in self.issuer.rotations.values_mut() {
            if rotation.fate == Fate::Delivered(slot) && tickets.contains(&rotation.ticket) {
                rotation.fate = Fate::Lost("its actor crashed between answer and journal");
            }
        }
        self.later(slot, 100, Local::Reborn(id.clone()));
    }

    /// Triggers the fault that waits for this step, if there is one.
    pub(crate) fn reach_step(&mut self, slot: Slot, step: Step) {
        if let Some(at) = self.traps.iter().position(|(s, _)| *s == step) {
            let (_, fault) = self.traps.remove(at);
            self.after(0, EventKind::Global(Global::Fault(fault.aimed_at(slot))));
        }
    }

    /// Records coverage of an owner's responses.
    pub(crate) fn after_proposal(
        &mut self,
        slot: Slot,
        command: &Command,
        answer: &Result<Answer, ProposeError>,
    ) {
        let Ok(answer) = answer else {
            return;
        };
        if matches!(command, Command::CommitMint(_)) && answer.outcome.is_ok() {
            self.reach_step(slot, Step::Committed);
        }
        if Self::is_granted(answer) && self.position(slot) < answer.position {
            self.coverage
                .note("grants known before they were applied here");
        }
    }
}
