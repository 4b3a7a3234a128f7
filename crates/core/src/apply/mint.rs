//! The mint protocol (`docs/internals/mint-protocol.md`), as commands on the replicated state.
//!
//! A mint can use up a single-use refresh token, so two mints of a credential must never overlap.
//! The credential's owner therefore first obtains a ticket. The ticket is *settled* when the owner
//! commits the token, reports a failure, or abandons it unused. If it expires or the response is
//! lost, the mint is in doubt, and a retry may have to wait.
//!
//! ```text
//!          grant                  commit, fail, abandon
//!  Idle ───────────▶ Ticketed ───────────────────────────▶ Idle
//!   ▲                    │ expire; fail after a lost response
//!   │ commit (late),     ▼
//!   └── abandon ───── InDoubt ── grant, after the waiting time ──▶ Ticketed
//! ```
//!
//! Every command contains the ticket, so it may be repeated, delayed or reordered.
//!
//! Commit, fail, expire and abandon each classify their ticket once, as a `TicketStatus`, and then
//! handle every status in one `match`. The modules in `refresh/` implement the special cases:
//! - A *trial* is a mint that tests a newly supplied grant before that replaces the working one
//!   (`change`).
//! - An *amendment* is a change of the OAuth client that a mint has to test first (`amendment`).
//! - A mint *for a child* uses this credential's refresh token to get a narrowed token for a
//!   derived credential (`derived`).
//! - A *late response* arrives after its mint in doubt has been retried (`superseded`).
//!
//! The *epoch* of a refresh changes when the refresh is replaced, and the result of a ticket from
//! an older epoch is *voided*, that is, discarded.

use std::collections::BTreeSet;
use std::time::Duration;

use super::Tx;
use super::refresh::change::TrialEnd;
use crate::audit::{AuditEvent, MintEnd};
use crate::command::{
    AbandonTicket, CommitMint, Done, ExpireTicket, FailMint, GrantTicket, Outcome, Refusal,
};
use crate::credential::{
    Credential, Health, LostMint, Phase, Prospect, Reason, Refresh, Settled, Ticket, TicketEnd,
    Value, Verdict,
};
use crate::doubt::{self, served};
use crate::id::{CredentialId, TicketId};
use crate::legacy_causes;
use crate::mint::{Failure, FailureClass, FailureKind, SealedMint};
use crate::settings::Settings;
use crate::tickets::TicketStatus;
use crate::time::{CalendarMs, UnixMs, millis};
use crate::version::Feature;
use crate::{material_expiry, refresh};

/// This many failures in a row each get an audit record. See `repeats` for the later ones.
const FAILURES_RECORDED: u32 = 8;

impl Tx<'_> {
    /// Gives the owner of a credential the ticket for one mint.
    pub(super) fn grant_ticket(&mut self, command: &GrantTicket) -> Outcome {
        let id = &command.credential;
        let mut credential = self.credential(id)?;

        // The owner retries its request if the response was lost.
        if let Some(ticket) = credential.ticket()
            && ticket.id == command.ticket
        {
            return Ok(Done::Granted {
                attempt: ticket.attempt,
            });
        }

        // Recompute the wait, because the issuer's grace period may have passed since the mint
        // became in doubt.
        let granted_at = self.stamp.at;
        let wait_until = match (&credential.phase, &credential.refresh) {
            (Phase::InDoubt(doubt), Some(refresh)) => {
                doubt::until(self.state, &credential, refresh, doubt, granted_at)
            }
            _ => granted_at,
        };

        let refresh = credential.refresh.as_ref().ok_or(Refusal::NoRefresh)?;
        if refresh.config.strategy.is_pushed() {
            return Err(Refusal::Pushed);
        }

        // Neither gets tickets of its own: the first is minted under those of its parent, and the
        // second only stores the OAuth client of a connector.
        if credential.borrows_tickets() || credential.is_template() {
            return Err(Refusal::NoRefresh);
        }
        if !self.is_active_owner(&credential, command) {
            return Err(Refusal::NotOwner);
        }

        // The epoch in the command selects what mints: the working refresh, or the one on trial.
        let minting = credential.refresh_of(command.epoch);
        let minting = minting.ok_or(Refusal::EpochMismatch)?;
        let is_trial = minting.epoch != refresh.epoch;
        let limits = doubt::ticket_limits(self.state, &credential, minting);

        // If either counter has moved, the owner decided to mint from an outdated state.
        let is_stale = credential.generation != command.expected_generation
            || credential.attempt != command.expected_attempt;
        if is_stale {
            return Err(Refusal::Stale {
                generation: credential.generation,
                attempt: credential.attempt,
            });
        }

        // The owner derives its deadline from the budget, so that must not be more than the current
        // settings allow.
        if command.budget_ms > limits.budget_ms {
            return Err(Refusal::SettingsChanged);
        }

        if let Some(key) = &command.derived {
            self.lend_ticket(&credential, key)?;
        }
        if is_trial {
            prepare_trial(&mut credential, command)?;
        } else {
            self.prepare_regular_mint(&mut credential, command, wait_until)?;
        }

        credential.attempt = credential.attempt.next();
        credential.phase = Phase::Ticketed(Box::new(Ticket {
            id: command.ticket,
            attempt: credential.attempt,
            owner: command.owner,
            session: command.session,
            shard_epoch: command.shard_epoch,
            epoch: command.epoch,
            reason: command.reason,
            granted_at,
            ttl_ms: limits.ttl_ms,
            derived: command.derived.clone(),
            amendment: None,
        }));

        let attempt = credential.attempt;
        self.put_credential(credential);
        self.assign_amendment(id);
        Ok(Done::Granted { attempt })
    }

    /// Whether the process that requests a ticket owns the credential's shard, and is not being
    /// drained.
    fn is_active_owner(&self, credential: &Credential, command: &GrantTicket) -> bool {
        let owns_shard = self
            .state
            .shards
            .get(&credential.shard)
            .is_some_and(|assignment| {
                assignment.replica == command.owner
                    && assignment.session == command.session
                    && assignment.epoch == command.shard_epoch
            });

        owns_shard && !self.state.is_draining(command.owner, self.stamp.at)
    }

    /// Checks that a mint with the stored grant may start. It supersedes a mint in doubt, but not
    /// before `wait_until`.
    fn prepare_regular_mint(
        &self,
        credential: &mut Credential,
        command: &GrantTicket,
        wait_until: UnixMs,
    ) -> Result<(), Refusal> {
        let refresh = credential.refresh.as_mut().ok_or(Refusal::NoRefresh)?;

        match &credential.phase {
            Phase::Ticketed(_) => return Err(Refusal::TicketOutstanding),
            Phase::InDoubt(_) if self.stamp.at < wait_until => {
                return Err(Refusal::InDoubt { until: wait_until });
            }
            Phase::InDoubt(doubt) => {
                self.supersede(refresh, doubt);
                credential.settled = Some(Settled {
                    ticket: doubt.ticket.id,
                    end: TicketEnd::Superseded,
                });
            }
            Phase::Idle => {}
        }

        if command.derived.is_none() {
            if refresh.health.is_final {
                return Err(Refusal::Stopped);
            }
            // This ticket fulfils an earlier request to rotate. A request during the ticket stays
            // open.
            refresh.due_reason = Reason::Retry;
        }

        Ok(())
    }

    /// Handles the response of a successful mint.
    pub(super) fn commit_mint(&mut self, command: &CommitMint) -> Outcome {
        let CommitMint {
            credential: ref id,
            ticket,
            ref mint,
        } = *command;

        // A revocation may be waiting for these tokens, whatever has become of the credential.
        let is_revoked = self.revoke_late(id, ticket, Some(mint));
        if is_revoked && !self.state.credentials.contains_key(id) {
            return Err(Refusal::Voided);
        }

        let credential = self.credential(id)?;
        match credential.ticket_status(ticket) {
            TicketStatus::Unknown => Err(Refusal::TicketNotCurrent),
            TicketStatus::Settled(end) => original_outcome(end),
            TicketStatus::Superseded { ticket, .. } => self.commit_late(credential, &ticket, mint),
            TicketStatus::Voided(ticket) => self.refuse_voided(credential, &ticket),
            TicketStatus::ForChild(ticket) => self.commit_for_child(credential, &ticket, mint),
            TicketStatus::Trial(ticket) => {
                let mut credential = self.update_amendment_test(&credential, &ticket, mint)?;
                self.adopt_trial(&mut credential);
                self.commit_token(credential, &ticket, mint)
            }
            TicketStatus::Regular(ticket) => {
                let credential = self.update_amendment_test(&credential, &ticket, mint)?;
                self.commit_token(credential, &ticket, mint)
            }
        }
    }

    /// Stores the token and any new material, and schedules the next mint. If the mint tested a new
    /// grant, a changed client or a login, this also completes that change.
    fn commit_token(
        &mut self,
        mut credential: Credential,
        ticket: &Ticket,
        mint: &SealedMint,
    ) -> Outcome {
        let id = &credential.id.clone();
        let mut refresh = credential.refresh.take().ok_or(Refusal::NoRefresh)?;

        let declared: BTreeSet<_> = refresh.config.outputs.values().chain([&id.key]).collect();
        if !mint.outputs.keys().eq(declared) {
            return Err(Refusal::WrongOutputs);
        }

        let is_login = refresh.is_logging_in();
        refresh.material.extend(mint.new_material.clone());
        self.after_commit(&mut refresh, ticket, mint);

        if refresh.config.is_key_command() {
            self.store_key(&mut credential, &mut refresh, ticket, mint);
        } else {
            self.store_token(&mut credential, &mut refresh, ticket, mint);
        }
        let generation = credential.generation;
        settle(&mut credential, ticket.id, TicketEnd::Committed(generation));

        refresh.learn_granted(mint.granted.as_deref());
        self.finish_login(&credential, &mut refresh, mint);
        self.schedule_keep_alive(&credential, &mut refresh, ticket.granted_at);
        self.record_success(&mut refresh, ticket, mint);

        credential.refresh = Some(refresh);
        let connector_of_login = is_login.then(|| credential.client_holder());
        self.put_credential(credential);
        self.audit_mint(id, ticket, MintEnd::Committed(generation));

        // Continue what was waiting for this mint: edits that depend on a tested change, and the
        // test of an amendment.
        self.apply_waiting(id);
        self.continue_test(id);
        if let Some(holder) = connector_of_login {
            self.replace_lost_testers(&holder);
        }
        Ok(Done::Committed(generation))
    }

    /// Stores a token from an issuer, and schedules its replacement.
    fn store_token(
        &mut self,
        credential: &mut Credential,
        refresh: &mut Refresh,
        ticket: &Ticket,
        mint: &SealedMint,
    ) {
        let lifetime = refresh::lifetime_ms(&self.settings(), &refresh.config, mint.lifetime_ms);
        let old = self.replace_value(credential, ticket, mint, Some(lifetime));

        let sent_at = self.state.date(ticket.granted_at);
        let last_mint_at = refresh.last_mint_at.map(|at| self.state.date(at));
        material_expiry::learn(&mut refresh.learned_expiries, sent_at, last_mint_at, mint);
        self.revoke_superseded(credential, refresh, old);

        // A rotation that was requested during this mint stays due.
        if refresh.due_reason != Reason::Rotate {
            let least = shortest_lifetime_ms(refresh, sent_at, lifetime);
            let after = refresh::due_after_ms(
                &refresh.config,
                &credential.id,
                credential.generation,
                least,
            );
            self.schedule(refresh, ticket, Duration::from_millis(after));
        }
    }

    /// Stores the next generation, and returns the previous value. The lifetime counts from the
    /// grant of the ticket, because the request cannot have been sent earlier.
    pub(super) fn replace_value(
        &self,
        credential: &mut Credential,
        ticket: &Ticket,
        mint: &SealedMint,
        lifetime_ms: Option<u64>,
    ) -> Option<Value> {
        credential.generation = credential.generation.next();
        credential.touched = self.stamp.position;
        credential.value.replace(Value {
            outputs: mint.outputs.clone().into(),
            issued_at: ticket.granted_at,
            expires_at: lifetime_ms.map(|ms| ticket.granted_at + Duration::from_millis(ms)),
            expires_by_date: false,
            refusal: None,
            generation: credential.generation,
            position: self.stamp.position,
        })
    }

    /// Makes the next mint due this long after the grant of `ticket`.
    pub(super) fn schedule(&self, refresh: &mut Refresh, ticket: &Ticket, after: Duration) {
        // Issuers that repeat a token until it expires would be asked again and again in its last
        // moments.
        let earliest = self.stamp.at + Duration::from_millis(self.settings().backoff_base_ms);
        refresh.due_at = earliest.max(ticket.granted_at + after);
        refresh.due_reason = Reason::Due;
    }

    /// Clears the failures of a refresh after a successful mint, and updates its health.
    fn record_success(&self, refresh: &mut Refresh, ticket: &Ticket, mint: &SealedMint) {
        refresh.failures = 0;
        refresh.lost = None;
        refresh.backoff = None;
        // A connection stays wanted if a rotation was requested during this mint.
        refresh.is_wanted &= refresh.connector().is_some();
        refresh.last_mint_at = Some(self.stamp.at);

        if !refresh.stays_refused(ticket.reason) {
            refresh.health = self.health(Verdict::Fresh, String::new(), String::new());
        }
        self.check_shrinking(refresh, Ok(mint));
    }

    /// Handles the report of a failed mint.
    pub(super) fn fail_mint(&mut self, command: &FailMint) -> Outcome {
        let FailMint {
            credential: ref id,
            ticket,
            ref failure,
        } = *command;

        self.revoke_late(id, ticket, None);
        let credential = self.credential(id)?;

        let is_response_lost = failure.class == FailureClass::Unclear;
        let is_in_doubt = matches!(credential.phase, Phase::InDoubt(_));
        let consumes_material = credential
            .refresh
            .as_ref()
            .is_some_and(|refresh| refresh.config.strategy.consumes_material());

        match credential.ticket_status(ticket) {
            TicketStatus::Unknown | TicketStatus::Superseded { .. } => {
                Err(Refusal::TicketNotCurrent)
            }
            TicketStatus::Settled(end) => original_outcome(end).map(|_| Done::Settled),
            TicketStatus::Trial(ticket) => {
                let end = match self.evaluate_refusal(&credential, &ticket, failure) {
                    Some(_) => TrialEnd::ClientRefused(failure),
                    None => TrialEnd::Failed(failure),
                };
                self.end_trial_mint(self.credential(id)?, &end)
            }

            // The ticket expired before its owner reported the lost response. The doubt stays, but
            // now it is known that the owner's journal cannot end it.
            TicketStatus::Voided(_) | TicketStatus::ForChild(_) | TicketStatus::Regular(_)
                if is_response_lost && is_in_doubt =>
            {
                if self.state.has(Feature::DoubtProspects) {
                    self.give_up_journal(credential, Some(failure));
                }
                Ok(Done::Settled)
            }
            TicketStatus::Voided(ticket) => self.refuse_voided(credential, &ticket),

            // The issuer may have replaced the refresh token, so an ordinary retry could revoke the
            // grant.
            TicketStatus::ForChild(ticket) | TicketStatus::Regular(ticket)
                if is_response_lost && consumes_material =>
            {
                self.enter_doubt(credential, ticket, Some(failure))
            }
            TicketStatus::ForChild(ticket) => self.fail_for_child(credential, &ticket, failure),

            // A refusal during the test of an amendment does not count against the credential if
            // other material may still work.
            TicketStatus::Regular(ticket) => {
                match self.evaluate_refusal(&credential, &ticket, failure) {
                    Some(due) => self.retry_with_other_material(id, &ticket, failure, due),
                    None => self.count_failure(id, &ticket, failure),
                }
            }
        }
    }

    /// Closes the ticket of a failed mint, and schedules the retry.
    fn count_failure(&mut self, id: &CredentialId, ticket: &Ticket, failure: &Failure) -> Outcome {
        let mut credential = self.credential(id)?;
        let mut refresh = credential.refresh.take().ok_or(Refusal::NoRefresh)?;

        forget_loss(&mut refresh, ticket);
        let mut is_repeated = false;

        // Earlier releases tested a changed client in place. If this failure undoes such a change,
        // it is not counted.
        let is_rolled_back = self.undo_amendment(&mut refresh, ticket, failure);
        if !is_rolled_back {
            refresh.failures = refresh.failures.saturating_add(1);
            is_repeated = repeats(&refresh, failure);
            self.record_failure(&credential, &mut refresh, failure);
        }

        settle(&mut credential, ticket.id, TicketEnd::Failed);
        credential.confirm_refusal(self.stamp);
        if is_repeated {
            refresh.unrecorded += 1;
        }

        credential.refresh = Some(refresh);
        self.put_credential(credential);
        if !is_repeated {
            self.audit_mint(id, ticket, MintEnd::Failed(failure.cause.clone()));
        }
        Ok(Done::Settled)
    }

    /// Sets the time of the retry, and the health that operators see until then.
    fn record_failure(&self, credential: &Credential, refresh: &mut Refresh, failure: &Failure) {
        refresh.due_at = self.retry_at(&self.settings(), credential, refresh, failure);
        self.keep_to_grace(credential, refresh);
        if refresh.due_reason != Reason::Rotate {
            refresh.due_reason = Reason::Retry;
        }

        let mut health = self.diagnose(credential, refresh, failure);
        health.kind = self.storable(failure.kind);
        let former_health = std::mem::replace(&mut refresh.health, health);

        if self.state.has(Feature::RetriedRefusals) {
            self.start_backoff(credential, refresh, failure, former_health);
        }
        self.check_shrinking(refresh, Err(failure));
    }

    /// Puts a mint in doubt because its owner did not report an outcome in time.
    pub(super) fn expire_ticket(&mut self, command: &ExpireTicket) -> Outcome {
        let ExpireTicket {
            credential: ref id,
            ticket,
        } = *command;

        let credential = self.credential(id)?;
        let is_in_doubt = matches!(credential.phase, Phase::InDoubt(_));

        match credential.ticket_status(ticket) {
            TicketStatus::Unknown | TicketStatus::Superseded { is_last: false, .. } => {
                Err(Refusal::TicketNotCurrent)
            }

            // The owner's result or an earlier expiry came first.
            TicketStatus::Settled(_) | TicketStatus::Superseded { is_last: true, .. } => {
                Ok(Done::Settled)
            }
            TicketStatus::Voided(_) | TicketStatus::ForChild(_) | TicketStatus::Regular(_)
                if is_in_doubt =>
            {
                Ok(Done::Settled)
            }

            // Nothing depends on the outcome, so there is nothing to doubt.
            TicketStatus::Voided(ticket) => {
                self.close_voided(credential, &ticket);
                Ok(Done::Settled)
            }
            TicketStatus::Trial(_) => self.end_trial_mint(credential, &TrialEnd::Expired),
            TicketStatus::ForChild(ticket) | TicketStatus::Regular(ticket) => {
                self.enter_doubt(credential, ticket, None)
            }
        }
    }

    /// Handles the report that no request was sent under a ticket.
    pub(super) fn abandon_ticket(&mut self, command: &AbandonTicket) -> Outcome {
        let AbandonTicket {
            credential: ref id,
            ticket,
        } = *command;

        self.revoke_late(id, ticket, None);
        let credential = self.credential(id)?;

        match credential.ticket_status(ticket) {
            TicketStatus::Unknown | TicketStatus::Superseded { .. } => {
                Err(Refusal::TicketNotCurrent)
            }
            TicketStatus::Settled(end) => original_outcome(end).map(|_| Done::Settled),
            TicketStatus::Voided(ticket) => self.refuse_voided(credential, &ticket),
            TicketStatus::Trial(_) => self.end_trial_mint(credential, &TrialEnd::Abandoned),
            TicketStatus::ForChild(ticket) | TicketStatus::Regular(ticket) => {
                self.close_unused(credential, &ticket)
            }
        }
    }

    /// Closes a ticket whose material is unused.
    fn close_unused(&mut self, mut credential: Credential, ticket: &Ticket) -> Outcome {
        let refresh = credential.refresh.as_mut().ok_or(Refusal::NoRefresh)?;
        forget_loss(refresh, ticket);

        // A doubt has postponed the retry, and that is no longer necessary. An earlier refusal keeps
        // its status and its pause.
        let is_refused = refresh.health.is_final || refresh.refused_since().is_some();
        if matches!(credential.phase, Phase::InDoubt(_)) && !is_refused {
            refresh.due_at = self.stamp.at;
            let cause = "an earlier mint was abandoned before a request was sent";
            refresh.health = self.health(Verdict::Retrying, cause.to_owned(), String::new());
        }

        let id = credential.id.clone();
        settle(&mut credential, ticket.id, TicketEnd::Abandoned);
        self.put_credential(credential);
        self.audit_mint(&id, ticket, MintEnd::Abandoned);
        Ok(Done::Settled)
    }

    /// Discards the result of a voided ticket. The ticket is closed although the command is
    /// refused, because the next mint has to wait for that.
    fn refuse_voided(&mut self, credential: Credential, ticket: &Ticket) -> Outcome {
        self.close_voided(credential, ticket);
        self.keep_changes();
        Err(Refusal::Voided)
    }

    fn close_voided(&mut self, mut credential: Credential, ticket: &Ticket) {
        let id = credential.id.clone();
        settle(&mut credential, ticket.id, TicketEnd::Voided);
        self.put_credential(credential);
        self.audit_mint(&id, ticket, MintEnd::Voided);
    }

    /// The time of the retry after a failure. It respects `Retry-After`, and a minimum pause after
    /// a refusal.
    fn retry_at(
        &self,
        settings: &Settings,
        credential: &Credential,
        refresh: &Refresh,
        failure: &Failure,
    ) -> UnixMs {
        let min_delay_ms = match failure.class {
            FailureClass::UnknownRefusal | FailureClass::ConfigRefused => {
                refresh::refusal_floor_ms(settings, refresh.failures)
            }
            FailureClass::Unsent
            | FailureClass::Transient
            | FailureClass::Throttled
            | FailureClass::Unclear
            | FailureClass::GrantRefused => 0,
        };

        refresh::retry_at(
            settings,
            &credential.id,
            credential.attempt.0,
            refresh.failures,
            self.stamp.at,
            served(credential),
            failure.retry_after_ms.unwrap_or(0).max(min_delay_ms),
        )
    }

    /// The health that operators see after a failure. `is_final` stops the mints until an operator
    /// acts.
    fn diagnose(&self, credential: &Credential, refresh: &Refresh, failure: &Failure) -> Health {
        let health = |verdict| self.health(verdict, failure.cause.clone(), failure.remedy.clone());

        match failure.class {
            FailureClass::Unsent
            | FailureClass::Transient
            | FailureClass::Unclear
            | FailureClass::UnknownRefusal => health(Verdict::Retrying),
            FailureClass::Throttled => health(Verdict::Throttled),
            FailureClass::ConfigRefused => {
                self.diagnose_configuration(credential, refresh, failure)
            }
            FailureClass::GrantRefused => {
                let mut health = health(Verdict::NeedsReauthorization);
                if let Some(lost) = refresh.suspected_mint() {
                    let cause = &failure.cause;
                    health.cause = format!("{cause}; an earlier mint was lost: {}", named(lost));
                }
                if let Some(ticket) = refresh.superseded_tickets().first() {
                    health.remedy = format!(
                        "if replica {} is down, start it with its disk, which may have the new refresh token; otherwise {}",
                        ticket.owner, failure.remedy
                    );
                }
                health.is_final = true;
                health
            }
        }
    }

    /// The health of a refresh whose configuration was refused.
    fn diagnose_configuration(
        &self,
        credential: &Credential,
        refresh: &Refresh,
        failure: &Failure,
    ) -> Health {
        // An operator cannot correct a client that Evermint registered dynamically, but a new login
        // replaces it.
        let client_owner = refresh.connector().unwrap_or(credential.id.provider);
        let needs_new_client = self.kind_of(failure) == FailureKind::InvalidClient
            && self.state.has_dynamic_client(client_owner);

        let cause = failure.cause.clone();
        let mut health = if needs_new_client {
            let remedy = "the issuer no longer knows the client that Evermint registered; \
                          log in again to register a new one";
            self.health(Verdict::NeedsReauthorization, cause, remedy.to_owned())
        } else {
            self.health(Verdict::Misconfigured, cause, failure.remedy.clone())
        };
        if refresh.health.verdict == health.verdict {
            health.since = refresh.health.since;
        }

        // Unless the material is safe to retry, retries stop when the refusal has persisted and no
        // valid token is left.
        let is_confirmed = health.since + refresh::REFUSAL_CONFIRMATION <= self.stamp.at;
        let is_served = served(credential).is_some_and(|s| s.expires_at > self.stamp.at);
        health.is_final = is_confirmed && !is_served;
        health
    }

    /// A health that begins with this command, and does not stop the mints.
    pub(super) fn health(&self, verdict: Verdict, cause: String, remedy: String) -> Health {
        Health {
            verdict,
            cause,
            remedy,
            since: self.stamp.at,
            is_final: false,
            kind: FailureKind::Other,
        }
    }

    /// The kind of a failure, as every replica of the cluster understands it.
    pub(super) fn kind_of(&self, failure: &Failure) -> FailureKind {
        if self.state.has(Feature::FailureKinds) {
            failure.kind
        } else {
            legacy_causes::failure_kind(failure)
        }
    }

    /// The kind that a status may store at the cluster's feature level.
    pub(super) fn storable(&self, kind: FailureKind) -> FailureKind {
        if self.state.has(Feature::FailureKinds) {
            kind
        } else {
            FailureKind::Other
        }
    }

    /// Writes the audit record of a mint, for the credential that was to get the token. The record
    /// includes the number of failures since the last one, and that counter is reset.
    pub(super) fn audit_mint(&mut self, id: &CredentialId, ticket: &Ticket, end: MintEnd) {
        let id = &ticket.subject(id);
        let mut unrecorded = 0;
        if let Ok(mut credential) = self.credential(id)
            && let Some(refresh) = &mut credential.refresh
            && refresh.unrecorded > 0
        {
            unrecorded = std::mem::take(&mut refresh.unrecorded);
            self.put_credential(credential);
        }

        self.audit_routine(AuditEvent::Mint {
            credential: id.clone(),
            ticket: ticket.id,
            replica: ticket.owner,
            reason: ticket.reason,
            granted_at: self.state.date(ticket.granted_at),
            end,
            unrecorded,
        });
    }
}

/// Checks that the trial of a new grant may start. It does not wait for a mint in doubt, which used
/// the old grant, but it keeps the record of that mint.
fn prepare_trial(credential: &mut Credential, command: &GrantTicket) -> Result<(), Refusal> {
    let refresh = credential.refresh.as_mut().ok_or(Refusal::NoRefresh)?;
    let mut doubt = match &credential.phase {
        Phase::Idle => return Ok(()),
        Phase::Ticketed(_) => return Err(Refusal::TicketOutstanding),
        Phase::InDoubt(doubt) => doubt.as_ref().clone(),
    };

    // A replica's journal on disk may still hold the response of the mint in doubt. It has one
    // entry per credential, so a trial on the same replica overwrites that response.
    if doubt.ticket.owner == command.owner && !doubt.is_lost() {
        let not_before = doubt.until;
        doubt.prospect = Prospect::Lost { not_before };
    }

    if let Some(trial) = refresh.trial_mut() {
        trial.doubt = Some(doubt);
    }
    Ok(())
}

/// Whether a failed mint gets no audit record: after [`FAILURES_RECORDED`] equal failures, a record
/// is written only each time their number doubles.
fn repeats(refresh: &Refresh, failure: &Failure) -> bool {
    refresh.failures > FAILURES_RECORDED
        && !refresh.failures.is_power_of_two()
        && refresh.health.cause == failure.cause
}

/// Closes a ticket, and records its end for [`original_outcome`].
pub(super) fn settle(credential: &mut Credential, ticket: TicketId, end: TicketEnd) {
    credential.phase = Phase::Idle;
    credential.settled = Some(Settled { ticket, end });
}

/// The outcome of the command that settled a ticket, which a duplicate gets again.
fn original_outcome(end: TicketEnd) -> Outcome {
    match end {
        TicketEnd::Committed(generation) => Ok(Done::Committed(generation)),
        TicketEnd::Failed | TicketEnd::Abandoned => Ok(Done::Settled),
        TicketEnd::Voided => Err(Refusal::Voided),
        TicketEnd::Superseded => Err(Refusal::TicketNotCurrent),
    }
}

/// The time until the new token or any of the material expires. If the refresh token expires before
/// the access token, the next mint has to come before that.
fn shortest_lifetime_ms(refresh: &Refresh, sent_at: CalendarMs, token_lifetime_ms: u64) -> u64 {
    refresh
        .learned_expiries
        .values()
        .map(|expiry| millis(expiry.at.since(sent_at)))
        .fold(token_lifetime_ms, u64::min)
}

/// Removes the record of a lost mint that has ended after all.
pub(super) fn forget_loss(refresh: &mut Refresh, ticket: &Ticket) {
    refresh.lost.take_if(|lost| lost.ticket == ticket.id);
}

/// Describes a lost mint, for the status of a credential.
pub(super) fn named(lost: &LostMint) -> String {
    format!("mint {} by replica {}", lost.ticket, lost.replica)
}
