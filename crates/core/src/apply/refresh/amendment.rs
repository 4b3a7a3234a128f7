//! Tests [amendments](crate::amendment), and applies or rejects them by the outcome of mints.
//!
//! In this file, the *client* is the OAuth app with which a credential authenticates to its issuer.
//! An amendment is a change of the client or its request, such as a new client secret. A mistake
//! in it must not stop a working credential, so it is stored beside the working
//! configuration until a mint has succeeded with it.
//!
//! The *client source* is the credential that stores the OAuth client and its amendments, and the
//! *canary* is the credential whose mints try them. For a plain provider, they are the same. For a
//! connector, they are its template and one user's connection. The ticket of each mint records
//! whether it uses the amendment. The canary's tickets alternate between the amendment and the
//! stored material, and comparing the results shows which of the two is at fault.
//!
//! The mint's handlers call `assign_amendment` when they grant a ticket, `update_amendment_test`
//! and `continue_test` when they commit a mint, and `evaluate_refusal` when a mint fails. Functions
//! that return `Option<()>` do so only to use `?`; `None` is not an error.

use crate::amendment::{Amendment, Pending, Turn};
use crate::apply::Tx;
use crate::audit::MintEnd;
use crate::change::TRIES_MAX;
use crate::command::{AmendRefresh, Done, Outcome, Refusal};
use crate::credential::{Credential, Phase, Reason, Refresh, Ticket, TicketEnd};
use crate::id::CredentialId;
use crate::mint::{Failure, FailureClass, FailureKind, SealedMint};
use crate::shared_grant::GrantToken;
use crate::spent::REFRESH_TOKEN;
use crate::time::UnixMs;

impl Tx<'_> {
    /// Stores a provider's amendment in place of an earlier one, and schedules its test.
    pub(super) fn stage_amendment(&mut self, refresh: &mut Refresh, command: &AmendRefresh) {
        self.cancel_amendments(refresh);

        // An amendment keeps the grant.
        let mut removed = command.removed.clone();
        removed.remove(REFRESH_TOKEN);
        let amendment = Amendment {
            asked: self.stamp.position,
            by: self.by.cloned(),
            config: command.config.clone(),
            material: command.material.clone(),
            removed,
            settings: None,
        };

        let is_healthy = refresh.failures() == 0 && !refresh.health().is_final;
        let pending = Pending {
            queue: vec![amendment],
            canaries: vec![command.credential.provider],
            former_due: is_healthy.then_some((refresh.due_at(), refresh.due_reason())),
            ..Pending::default()
        };
        let changes = refresh.change_at(self.stamp.position);
        changes.forget_rejection();
        changes.begin_amendments(pending);

        // After a restore from a backup, the refresh token may be spent, and is sent only when an
        // operator asks for it.
        if !refresh.is_restored() {
            refresh.set_schedule(self.scheduler(refresh).after_change());
        }
    }

    /// Discards the pending amendments, because a newer change supersedes them.
    pub(crate) fn cancel_amendments(&mut self, refresh: &mut Refresh) {
        if let Some(changes) = &mut refresh.changes
            && changes.cancel_amendments()
        {
            self.require_log_purge();
        }
    }

    /// Decides whether the ticket that was just granted uses an amendment.
    pub(crate) fn assign_amendment(&mut self, id: &CredentialId) -> Option<()> {
        let credential = self.state.credentials.get(id)?;
        let client_source = credential.client_source();
        let pending = self.state.pending_of(&client_source)?;
        if !self.shares_client(credential) {
            return None;
        }

        let asked = pending.queue.first()?.asked;
        let is_canary = self.is_canary(credential);

        let uses_amendment = pending.is_stored_client_refused
            || (is_canary && matches!(pending.turn, Turn::Amendment { .. }));
        if is_canary {
            self.update_pending(&client_source, |pending| pending.turn = pending.turn.next());
        }

        let mut credential = self.credential(id).ok()?;
        if uses_amendment && let Phase::Ticketed(ticket) = &mut credential.phase {
            ticket.amendment = Some(asked);
            self.put_credential(credential);
        }
        Some(())
    }

    /// Evaluates a successful mint that is about to be committed. Returns the credential as it is
    /// stored afterwards, because an accepted amendment changes it.
    pub(crate) fn update_amendment_test(
        &mut self,
        credential: &Credential,
        ticket: &Ticket,
        mint: &SealedMint,
    ) -> Result<Credential, Refusal> {
        self.evaluate_success(credential, ticket, mint);
        self.credential(&credential.id)
    }

    /// If the mint used the amendment, that is accepted. If it used the stored material after the
    /// amendment had failed, the amendment is rejected, or gets a *miss* if its failure was no
    /// clear refusal.
    fn evaluate_success(
        &mut self,
        credential: &Credential,
        ticket: &Ticket,
        mint: &SealedMint,
    ) -> Option<()> {
        let client_source = credential.client_source();
        let pending = self.state.pending_of(&client_source)?;

        // A connection without a refresh token returns the access token of its login, and sends
        // nothing to the issuer. It cannot test anything, so remove it from the canaries.
        let token = mint.granted.as_ref().and_then(|granted| granted.token);
        let is_login = credential.refresh_of(ticket.epoch)?.is_logging_in();
        if credential.is_connection() && !is_login && matches!(token, Some(GrantToken::Access(_))) {
            return self.update_pending(&client_source, |pending| {
                pending
                    .canaries
                    .retain(|canary| *canary != credential.id.provider)
            });
        }

        if ticket.amendment == Some(pending.queue.first()?.asked) {
            return self.accept_amendment(&client_source);
        }
        if !self.is_canary(credential) || !pending.turn.has_started() {
            return None;
        }

        // The stored material works for the same grant, so the amendment is to blame for its
        // failure.
        match pending.refusal.clone() {
            Some(refusal) => self.reject_amendment(&client_source, refusal.cause),
            None if pending.misses + 1 >= TRIES_MAX => {
                let cause = "the issuer keeps failing with the new material, although the stored material works";
                self.reject_amendment(&client_source, cause.to_owned())
            }
            None => self.update_pending(&client_source, |pending| pending.misses += 1),
        }
    }

    /// Evaluates a refused mint for the test of an amendment.
    ///
    /// Returns the time and the reason of the next mint if other material may still work. The
    /// failure then does not count against the credential. Returns `None` if it is to be handled
    /// like any other.
    pub(crate) fn evaluate_refusal(
        &mut self,
        credential: &Credential,
        ticket: &Ticket,
        failure: &Failure,
    ) -> Option<(UnixMs, Reason)> {
        let is_running = credential.ticket().is_some();
        if !failure.class.is_refusal() || !is_running || !self.shares_client(credential) {
            return None;
        }

        let client_source = credential.client_source();
        let source = self.state.credentials.get(&client_source)?;
        let client = source.refresh.as_ref()?;
        let retry_now = Some((self.stamp.at, Reason::Rotate));

        // Another user's mint may have decided the test while this request was in flight. The
        // refusal is then about outdated material.
        let tested = client.pending().and_then(|pending| pending.queue.first());
        let is_outdated = match ticket.amendment {
            Some(asked) => tested.is_none_or(|tested| tested.asked != asked),
            None => {
                credential.is_connection()
                    && client
                        .last_amendment()
                        .is_some_and(|(_, at)| ticket.granted_at <= at)
            }
        };
        if is_outdated {
            return retry_now;
        }

        // One user's refusal says nothing about a connector if it may be due to that user's grant
        // or tenant.
        let pending = client.pending()?.clone();
        let is_same_tenant =
            credential.refresh_of(ticket.epoch)?.config.token_url == client.config.token_url;
        let blames_client = !credential.is_connection()
            || (failure.kind == FailureKind::InvalidClient && is_same_tenant);
        let used_amendment = ticket.amendment.is_some();

        if blames_client && used_amendment {
            self.reject_amendment(&client_source, failure.cause.clone());

            // If this was the first ticket of the test, a healthy provider returns to its previous
            // schedule.
            return if pending.turn.has_had_one_ticket() {
                pending.former_due.or(retry_now)
            } else {
                retry_now
            };
        }

        // The issuer refuses the stored client, so the amendment may be the only secret that still
        // works.
        if blames_client {
            self.update_pending(&client_source, |pending| {
                pending.is_stored_client_refused = true
            });
            return retry_now;
        }
        if !self.is_canary(credential) {
            return None;
        }

        let has_other_material = self.record_canary_refusal(credential, &pending, ticket, failure);
        retry_now.filter(|_| has_other_material)
    }

    /// Records a refusal that may be due to the canary's own grant. Returns whether the canary
    /// still has material to try. If not, it is dismissed.
    fn record_canary_refusal(
        &mut self,
        canary: &Credential,
        pending: &Pending,
        ticket: &Ticket,
        failure: &Failure,
    ) -> bool {
        let used_amendment = ticket.amendment.is_some();

        // The issuer's refusal of the amendment, if it has now refused both kinds of material.
        let final_refusal = if used_amendment {
            pending.is_stored_client_refused.then_some(failure)
        } else {
            pending.refusal.as_ref()
        };
        if let Some(refusal) = final_refusal {
            self.dismiss_canary(canary, refusal);
            return false;
        }

        // Remember a refusal of the amendment, to compare it with the outcome of the next mint.
        self.update_pending(&canary.client_source(), |pending| {
            pending.refusal = used_amendment.then(|| failure.clone())
        });
        true
    }

    /// Settles a refused ticket without changing the credential's status.
    pub(crate) fn retry_with_other_material(
        &mut self,
        id: &CredentialId,
        ticket: &Ticket,
        failure: &Failure,
        due: (UnixMs, Reason),
    ) -> Outcome {
        let mut credential = self.credential(id)?;
        let refresh = credential.refresh.as_mut().ok_or(Refusal::NoRefresh)?;
        refresh.set_schedule(self.scheduler(refresh).after_refused_test(due));

        let audited = MintEnd::Failed(failure.cause.clone());
        self.close_ticket(credential, ticket, TicketEnd::Failed, audited);
        Ok(Done::Settled)
    }

    /// Makes the canary due, unless a restore forbids sending its refresh token.
    pub(crate) fn wake_canary(&mut self, client_source: &CredentialId) -> Option<()> {
        let canary = self.state.canary_of(client_source)?.clone();
        if canary.refresh.as_ref()?.is_restored() {
            return None;
        }
        self.put_scheduled(&canary, |s| s.after_rotation())
    }

    /// Continues a test that a committed mint has left undecided.
    pub(crate) fn continue_test(&mut self, id: &CredentialId) -> Option<()> {
        let client_source = self.state.credentials.get(id)?.client_source();
        let canary = self.state.canary_of(&client_source)?;
        let is_resting = canary.phase == Phase::Idle && canary.refresh.as_ref()?.failures() == 0;
        if is_resting {
            self.wake_canary(&client_source)
        } else {
            None
        }
    }

    pub(crate) fn update_pending(
        &mut self,
        client_source: &CredentialId,
        update: impl FnOnce(&mut Pending),
    ) -> Option<()> {
        let mut credential = self.credential(client_source).ok()?;
        update(credential.refresh.as_mut()?.pending_mut()?);
        self.put_credential(credential);
        Some(())
    }

    /// Whether `credential` is the current canary. The mint of a trial does not count, because it
    /// tests a new grant.
    fn is_canary(&self, credential: &Credential) -> bool {
        let canary = self.state.canary_of(&credential.client_source());
        !credential.is_on_trial() && canary.is_some_and(|canary| canary.id == credential.id)
    }

    /// Whether the credential mints with the OAuth client of its client source. False for a
    /// connection whose connector has registered another client since the user's login.
    fn shares_client(&self, credential: &Credential) -> bool {
        credential.is_on_trial() || !self.state.has_former_client(credential)
    }

    /// Passes the test on, because this user's grant works neither with the amendment nor without
    /// it. If no canary is left, decides the test.
    fn dismiss_canary(&mut self, canary: &Credential, refusal: &Failure) {
        let client_source = canary.client_source();
        self.update_pending(&client_source, |pending| {
            pending
                .canaries
                .retain(|provider| *provider != canary.id.provider);
            pending.restart();
        });
        if self.state.canary_of(&client_source).is_some() {
            self.wake_canary(&client_source);
            return;
        }

        let stored_canary = self.state.credentials.get(&canary.id);
        let is_counted = stored_canary.is_some_and(|stored| stored.has_accepted_grant());
        let has_working_user =
            self.state.accepted_grant_count(client_source.provider) > u32::from(is_counted);
        if refusal.class == FailureClass::GrantRefused && !has_working_user {
            // The issuer refused only the grant, not the client, and no other user has a working
            // grant that a wrong client could cut off.
            self.accept_amendment(&client_source);
        } else {
            self.reject_amendment(&client_source, refusal.cause.clone());
        }
    }

    /// Removes the oldest amendment from the queue, and makes it the working configuration.
    fn accept_amendment(&mut self, client_source: &CredentialId) -> Option<()> {
        let mut credential = self.credential(client_source).ok()?;
        let refresh = credential.refresh.as_mut()?;
        refresh.pending_mut()?.is_stored_client_refused = false;
        let amendment = refresh.changes.as_mut()?.finish_amendment()?;
        refresh.change_at(self.stamp.position).results.amended =
            Some((amendment.asked, self.stamp.at));
        self.require_log_purge();

        // Only the amendment of a connector has settings.
        if amendment.settings.is_some() {
            self.put_credential(credential);
            return self.apply_connector_amendment(client_source, &amendment);
        }
        amendment.apply_to(refresh);

        // The current token was minted with the old client. Keep a record of it, so that a later
        // revocation of this credential can revoke that token too.
        let before = self.credential(client_source).ok()?;
        self.hold_token_of(&before, refresh);
        self.put_credential(credential);
        self.renew_derived(&before);
        Some(())
    }

    /// Removes the oldest amendment from the queue, and records why it was rejected.
    fn reject_amendment(&mut self, client_source: &CredentialId, cause: String) -> Option<()> {
        let mut credential = self.credential(client_source).ok()?;
        let refresh = credential.refresh.as_mut()?;
        let asked = refresh.changes.as_mut()?.finish_amendment()?.asked;
        self.reject(refresh, asked, cause);
        self.put_credential(credential);
        Some(())
    }
}
