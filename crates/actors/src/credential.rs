//! The actor that keeps one credential fresh, by minting it.
//!
//! A mint has these steps: wait for *admission* by this replica's limits for the issuer, obtain a
//! ticket through the Raft log, note the attempt in the journal, send the request, add the response
//! to the journal, and commit it to the log.
//!
//! The state machine [`Owner`] makes all decisions. This actor passes it events and the current
//! state, and performs the actions that it returns: proposals, journal writes, the mint and the
//! timer. Each action runs as a task, and its result comes back as another event.

use std::sync::Arc;

use evermint_core::command::Command;
use evermint_core::credential::Credential;
use evermint_core::id::{CredentialId, TicketId};
use evermint_core::mint::Admission;
use evermint_core::priority::{Priority, READER_TIMEOUT, Rank};
use evermint_failpoint::{Point, reach};
use evermint_protocol::journal::{JournalEntry, Progress};
use evermint_protocol::owner::{Action, Event, Facts, JournalFailed, MintTask, Owner};
use futures::future::BoxFuture;
use ractor::{Actor, ActorProcessingErr, ActorRef};
use tokio::sync::oneshot;
use tokio_util::task::AbortOnDropHandle;
use tracing::{Instrument as _, Span};

use crate::app::AppState;
use crate::{decisions, failover, mint, resting, turn_away};

pub(crate) struct CredentialActor;

pub(crate) type CredentialMsg = Event;

pub(crate) struct CredentialState {
    app: Arc<AppState>,
    id: CredentialId,
    owner: Owner,
    /// The task that sends the next `Event::Woken`. Replacing it cancels the previous one.
    timer: Option<AbortOnDropHandle<()>>,
    /// Aborts the running mint.
    abort: Option<oneshot::Sender<()>>,
    /// The log context of the running mint, until its result is proposed.
    mint_span: Option<Span>,
    queue_position: QueuePosition,
    /// Proposals and the mint; aborted with the actor. Unlike a `JoinSet`, an empty one needs no
    /// memory.
    tasks: Vec<AbortOnDropHandle<()>>,
}

/// Where the next mint is in this replica's queue for its issuer. The queue enforces a rate limit,
/// a concurrency limit and a circuit breaker.
enum QueuePosition {
    /// No mint is due.
    None,
    /// The mint waits for the issuer.
    Waiting {
        admitted: oneshot::Receiver<Admission>,
        priority: Priority,
        /// Whether it was queued as a mint that a person is waiting for, which may bypass the
        /// circuit breaker.
        is_attended: bool,
        /// Holds the place in the queue. Dropping it leaves the queue.
        _task: AbortOnDropHandle<()>,
    },
    /// The limits allow the request.
    Admitted(Admission),
}

impl Actor for CredentialActor {
    type Msg = CredentialMsg;
    // ractor reserves space for several copies of the state in the task of each actor.
    type State = Box<CredentialState>;
    type Arguments = (Arc<AppState>, CredentialId);

    async fn pre_start(
        &self,
        myself: ActorRef<CredentialMsg>,
        (app, id): Self::Arguments,
    ) -> Result<Self::State, ActorProcessingErr> {
        // Wait until a failed predecessor has closed its connection and finished its journal write.
        let guard = app.mint_locks.lock(&id).await;
        let journal = app.journal_entry(&app.view.state(), &id);
        drop(guard);

        let owner = Owner::new(id.clone(), app.me, journal);
        myself.cast(Event::Changed)?;
        Ok(Box::new(CredentialState {
            app,
            id,
            owner,
            timer: None,
            abort: None,
            mint_span: None,
            queue_position: QueuePosition::None,
            tasks: Vec::new(),
        }))
    }

    async fn handle(
        &self,
        myself: ActorRef<CredentialMsg>,
        event: Event,
        state: &mut Self::State,
    ) -> Result<(), ActorProcessingErr> {
        state.step(&myself, event);
        Ok(())
    }
}

impl CredentialState {
    /// Passes one event to the state machine, and performs the resulting actions. Also joins or
    /// leaves the issuer's queue, and stops the actor if it has nothing left to do.
    fn step(&mut self, myself: &ActorRef<CredentialMsg>, event: Event) {
        self.tasks.retain(|task| !task.is_finished());
        if let QueuePosition::Waiting { admitted, .. } = &mut self.queue_position
            && let Ok(admission) = admitted.try_recv()
        {
            self.queue_position = QueuePosition::Admitted(admission);
        }

        let mut facts = self.app.facts(&self.app.view.state(), &self.id);
        facts.is_admitted = matches!(self.queue_position, QueuePosition::Admitted(_));
        facts.max_clock_lead = self.app.view.max_clock_lead();

        let new_ticket_id = || TicketId(uuid::Uuid::new_v4().as_u128());
        for action in self
            .owner
            .step(event, self.app.now(), &facts, new_ticket_id)
        {
            self.run(myself, action);
        }

        if !self.owner.needs_admission() {
            self.queue_position = QueuePosition::None;
        } else {
            self.keep_queued(myself, &facts);
        }

        // An idle connection of a user gives up its actor to save memory. `placement` starts a new
        // one before the next mint.
        let may_rest = facts
            .credential
            .as_ref()
            .is_some_and(|credential| resting::is_resting(credential, self.app.view.now()));
        if self.owner.is_done(&facts) || (may_rest && self.owner.is_at_rest(&facts)) {
            myself.stop(None);
        }
    }

    /// Joins the issuer's queue, or rejoins it if the mint's priority has changed. A mint that has
    /// been admitted keeps its admission.
    fn keep_queued(&mut self, myself: &ActorRef<CredentialMsg>, facts: &Facts) {
        let Some(credential) = &facts.credential else {
            return;
        };
        let queued_as = match &self.queue_position {
            QueuePosition::None => None,
            QueuePosition::Waiting {
                priority,
                is_attended,
                ..
            } => Some((*priority, *is_attended)),
            QueuePosition::Admitted(_) => return,
        };

        let subject = facts.next_borrower().unwrap_or(credential);
        let priority = self.app.rank(&self.id, subject).priority;
        if let Some((former_priority, was_attended)) = queued_as {
            let became_attended = !was_attended && mint::is_attended(credential);
            if priority == former_priority && !became_attended {
                return;
            }

            // A long outage leaves very many mints without a reader. They wait in the shard's
            // backlog, which needs no actor for them.
            let is_abandoned = priority == Priority::Background && former_priority != priority;
            if is_abandoned && self.owner.may_be_recreated(facts) {
                self.queue_position = QueuePosition::None;
                myself.stop(None);
                return;
            }
        }
        self.queue_position = self.wait_for_issuer(myself, facts, credential, priority);
    }

    /// Joins the issuer's queue. This happens before the ticket is requested, so that the wait uses
    /// none of the ticket's lifetime. While the circuit breaker is open, the waiting task also
    /// offers the credential to other replicas.
    fn wait_for_issuer(
        &self,
        myself: &ActorRef<CredentialMsg>,
        facts: &Facts,
        credential: &Arc<Credential>,
        priority: Priority,
    ) -> QueuePosition {
        let (admit, admitted) = oneshot::channel();

        // The mint may be for a narrowed token: this credential's own, or that of a derived
        // credential that shares its refresh token and so *borrows* its ticket.
        let borrower = facts.next_borrower();
        let derivation = facts.derivation(credential, borrower);
        let admission = mint::admission(&self.app, credential, derivation.as_ref(), priority);

        let myself = myself.clone();
        let app = Arc::clone(&self.app);
        let id = self.id.clone();
        let subject = borrower.unwrap_or(credential).id.clone();
        let is_for_readers = derivation.is_none() && turn_away::applies_to(credential, priority);
        let connection = is_for_readers.then(|| Arc::clone(credential));
        let task = tokio::spawn(async move {
            let admission: BoxFuture<'_, Admission> = match &connection {
                Some(connection) => Box::pin(turn_away::admit(&app, connection, admission)),
                None => admission,
            };
            let admission = tokio::select! {
                biased;
                admission = admission => admission,
                never = failover::offer_during_outage(&app, &id, priority) => match never {},
                never = watch_priority(&app, &myself, (&id, &subject), priority) => match never {},
            };
            if admit.send(admission).is_ok() {
                // The actor may have stopped.
                drop(myself.cast(Event::Changed));
            }
        });

        let is_attended = mint::is_attended(credential);
        decisions::queued(&self.id, priority, is_attended);

        QueuePosition::Waiting {
            admitted,
            priority,
            is_attended,
            _task: AbortOnDropHandle::new(task),
        }
    }

    fn spawn(&mut self, task: impl Future<Output = ()> + Send + 'static) {
        self.tasks.push(AbortOnDropHandle::new(tokio::spawn(task)));
    }

    /// Starts one action of the state machine.
    fn run(&mut self, myself: &ActorRef<CredentialMsg>, action: Action) {
        let send_event = {
            let myself = myself.clone();
            // The actor may have stopped.
            move |event| drop(myself.cast(event))
        };

        match action {
            Action::Propose(command) => self.propose(command, send_event),
            Action::Journal(entry) => self.write_journal(entry, send_event),
            Action::Forget(ticket) => self.forget_journal_entry(ticket),
            Action::Mint(task) => self.start_mint(task, send_event),
            Action::AbortMint => {
                if let Some(abort) = self.abort.take() {
                    // The mint may have ended.
                    let _ = abort.send(());
                }
            }
            Action::WakeAt(at) => {
                let delay = at.since(self.app.clock.read().mono);
                let timer = tokio::spawn(async move {
                    tokio::time::sleep(delay).await;
                    send_event(Event::Woken);
                });
                self.timer = Some(AbortOnDropHandle::new(timer));
            }
        }
    }

    fn propose(&mut self, command: Command, send_event: impl FnOnce(Event) + Send + 'static) {
        let app = Arc::clone(&self.app);
        let id = self.id.clone();
        let points = failpoints(&command);

        if let (Some(span), Command::CommitMint(commit)) = (self.mint_span.take(), &command) {
            // The response is in the journal by now, so a log that blocks cannot lose it.
            span.in_scope(|| {
                let lifetime_ms = commit.mint.lifetime_ms;
                tracing::info!(target: "evermint_actors::mint", lifetime_ms, "minted");
            });
        }

        decisions::proposing(&id, &command);

        self.spawn(async move {
            if let Some((before, _)) = points {
                reach(before, id.key.as_str());
            }

            let proposed = app.proposer.propose(command).await;
            if let Some((_, after)) = points
                && proposed.as_ref().is_ok_and(|answer| answer.outcome.is_ok())
            {
                reach(after, id.key.as_str());
            }

            let logged = decisions::are_logged().then(|| proposed.clone());
            send_event(Event::Proposed(proposed));
            if let Some(proposed) = logged {
                decisions::proposed(&app, &id, proposed).await;
            }
        });
    }

    fn write_journal(&self, entry: JournalEntry, send_event: impl FnOnce(Event) + Send + 'static) {
        let app = Arc::clone(&self.app);

        // The task is detached, so that the issuer's response is written even if this actor fails.
        // Taking the lock before the task starts makes a restarted actor wait for the write.
        let guard = app.mint_locks.try_lock(&self.id);
        let key = self.id.key.clone();

        tokio::spawn(async move {
            let _guard = match guard {
                Some(guard) => guard,
                None => app.mint_locks.lock(&entry.credential).await,
            };

            let is_answer = matches!(entry.progress, Progress::Response(_));
            let written = app.journal.write(entry).await.map_err(|error| {
                tracing::error!(%error, "cannot write the mint journal");
                JournalFailed
            });
            if is_answer {
                reach(Point::AfterJournal, key.as_str());
            }

            send_event(Event::Journalled(written));
        });
    }

    fn forget_journal_entry(&self, ticket: TicketId) {
        let app = Arc::clone(&self.app);
        let id = self.id.clone();

        // The task is detached, because the actor of a connection stops after this step.
        tokio::spawn(async move {
            if let Err(error) = app.journal.forget(&id, ticket).await {
                tracing::warn!(%error, "cannot remove a settled journal entry");
            }
        });
    }

    fn start_mint(&mut self, task: MintTask, send_event: impl FnOnce(Event) + Send + 'static) {
        let app = Arc::clone(&self.app);
        let (abort, aborted) = oneshot::channel();
        self.abort = Some(abort);
        let admission = match std::mem::replace(&mut self.queue_position, QueuePosition::None) {
            QueuePosition::Admitted(admission) => Some(admission),
            QueuePosition::None | QueuePosition::Waiting { .. } => None,
        };

        let span = mint::span(&task);
        span.in_scope(|| decisions::starting(&task));
        self.mint_span = Some(span.clone());
        self.spawn(async move {
            let minted = mint::run(&app, task, admission, aborted)
                .instrument(span)
                .await;
            send_event(Event::Minted(minted));
        });
    }
}

/// Wakes the actor of `id` when time alone has changed the priority of its mint for `subject`: the
/// token has expired, or the last reader has left.
async fn watch_priority(
    app: &AppState,
    actor: &ActorRef<CredentialMsg>,
    (id, subject): (&CredentialId, &CredentialId),
    queued_as: Priority,
) -> ! {
    loop {
        let rank = app
            .view
            .state()
            .credentials
            .get(subject)
            .map(|c| app.rank(id, c));
        match rank {
            Some(Rank { priority, .. }) if priority != queued_as => {
                // The actor may have stopped. If it sees the former priority again, this goes on.
                drop(actor.cast(Event::Changed));
                tokio::time::sleep(READER_TIMEOUT).await;
            }
            Some(Rank {
                until: Some(until), ..
            }) => tokio::time::sleep(until.since(app.view.now())).await,
            Some(_) | None => std::future::pending().await,
        }
    }
}

/// The points before and after a proposal at which tests can stop the replica. They do nothing in
/// normal builds.
const fn failpoints(command: &Command) -> Option<(Point, Point)> {
    match command {
        Command::GrantTicket(_) => Some((Point::BeforeTicket, Point::AfterTicket)),
        Command::CommitMint(_) => Some((Point::BeforeCommit, Point::AfterCommit)),
        _ => None,
    }
}
