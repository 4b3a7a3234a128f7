//! Applies the commands that change how a credential gets its tokens, without risking its working
//! grant (guarantee G13 in `docs/internals/invariants.md`).
//!
//! A mistake in new material shows only in a mint, and nobody can read the old material back. So
//! the old material is kept until the new one has minted:
//! - [`ReplaceGrant`] stores a new grant beside the working one, as a *trial*. This module also
//!   handles the outcome of the trial's mint.
//! - [`AmendRefresh`] keeps the grant, and changes its client, request or timing. A change of the
//!   client or the request is stored as an *amendment*, which `amendment.rs` tests.
//!
//! The API server decrypts the stored material to prepare these commands. Each names the
//! [revision](Refresh::revision) that it saw, and is refused as stale for another one.
//!
//! A *revision* is the log position of the refresh's newest change. An *epoch* is the position at
//! which a refresh or a trial was configured.

use std::time::Duration;

use super::earlier_releases::retime_undo;
use crate::apply::{Tx, changed, stale};
use crate::audit::MintEnd;
use crate::change::{RefreshChanges, Rejected, TRIES_MAX, Trial};
use crate::command::{AmendRefresh, Done, Outcome, Refusal, ReplaceGrant};
use crate::credential::{
    Credential, Phase, Refresh, RefreshConfig, ResponseStatus, Settled, Ticket, TicketEnd, Verdict,
};
use crate::encoding::is_default;
use crate::id::CredentialId;
use crate::id::Position;
use crate::mint::{Failure, FailureClass, SealedMint};
use crate::secret::Sealed;
use crate::small_map::SmallMap;
use crate::spent::REFRESH_TOKEN;
use crate::version::Feature;

/// Longest `Retry-After` for which a trial waits, in milliseconds.
const RETRY_AFTER_MAX_MS: u64 = 15_000;

/// The first mint after this time removes the record of a rejected change.
const REJECTION_SHOWN: Duration = Duration::from_secs(3_600);

/// How the mint of a trial ended without a value.
pub(crate) enum TrialEnd<'a> {
    /// The mint failed. A temporary failure is retried a few times.
    Failed(&'a Failure),
    /// The issuer refused the connector's client, and another version of it may work.
    ClientRefused(&'a Failure),
    /// The ticket expired without a result.
    Expired,
    /// No request was sent.
    Abandoned,
}

/// When a change has to be tested by a mint before it replaces the stored refresh.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) enum Testing {
    /// Only if the stored refresh has a working grant.
    IfWorking,
    /// Even if it has none.
    Always,
}

/// What an [`AmendRefresh`] would do to the stored refresh.
#[derive(Clone, Copy)]
struct AmendEffect {
    /// The request to the issuer differs, so only a mint can show whether it works.
    changes_request: bool,
    /// Anything differs, including the timing.
    is_changed: bool,
    /// The next mint becomes due now.
    mints: bool,
    /// The stored refresh is worth keeping, in case the issuer rejects the change.
    has_fallback: bool,
}

impl Tx<'_> {
    /// Starts a trial of the new grant, or configures it directly if there is no working grant to
    /// protect.
    pub(crate) fn replace_grant(&mut self, command: &ReplaceGrant, testing: Testing) -> Outcome {
        let (configure, based_on, token) = (&command.configure, command.based_on, command.token);
        let id = &configure.credential;

        // A new credential has no grant to protect.
        let Ok(mut credential) = self.credential(id) else {
            return match based_on {
                None => self.configure_refresh(configure),
                Some(_) => Err(Refusal::NoRefresh),
            };
        };

        let refresh = credential.refresh.as_ref();
        // The command is out of date if a mint has spent its token, or if the refresh has changed.
        let is_spent = refresh.zip(token).is_some_and(|(r, t)| r.has_spent(t));
        if is_spent || refresh.map(Refresh::revision) != based_on {
            return Err(stale(&credential));
        }

        // A running or lost mint may have spent the stored refresh token that the new grant reuses.
        let is_awaited = credential.doubt().map(|d| d.response) == Some(ResponseStatus::Awaited);
        let may_be_spent = command.is_stored_token && (credential.ticket().is_some() || is_awaited);
        if may_be_spent || credential.is_on_trial() {
            return Err(Refusal::TicketOutstanding);
        }

        let must_test = testing == Testing::Always;
        if !(must_test || credential.has_working_grant()) {
            return self.configure_refresh(configure);
        }

        let (config, material) = (&configure.config, &configure.material);

        // These grants cannot have a trial, so the operator has to delete the working refresh first.
        // Pushed values have no mint. And another credential could take the name of a further
        // output before the trial ends, unless the stored refresh reserves the same names.
        let keeps_outputs =
            must_test && refresh.is_some_and(|r| r.config.outputs == config.outputs);
        if config.strategy.is_pushed() || !(config.outputs.is_empty() || keeps_outputs) {
            return Err(Refusal::RefreshManaged(id.key.clone()));
        }
        super::check_material_count(config, material.len())?;

        // Start the trial. It takes the place of pending amendments and of an earlier trial, whose
        // secrets then have to leave the log.
        let mut provider = self.provider(id.provider)?;
        let next = Refresh::new(config.clone(), material.clone(), self.stamp);
        let epoch = next.epoch;
        let refresh = credential.refresh.as_mut().ok_or(Refusal::NoRefresh)?;
        self.cancel_amendments(refresh);
        let replaced = refresh
            .change_at(self.stamp.position)
            .start_trial(next, token);
        if replaced.is_some() {
            self.require_log_purge();
        }

        self.audit_change("configure-refresh", id);
        self.put_credential(credential);
        provider.version += 1;
        self.put_provider(provider);
        Ok(Done::Configured(epoch))
    }

    /// Changes a refresh, but keeps its grant, so that the result of a running or lost mint can
    /// still be committed.
    ///
    /// A change of the request to the issuer becomes an amendment if the stored refresh is worth
    /// keeping. Any other change, such as one of the timing, applies immediately.
    pub(crate) fn amend_refresh(&mut self, command: &AmendRefresh, testing: Testing) -> Outcome {
        let (id, config) = (&command.credential, &command.config);
        let mut credential = self.credential(id)?;
        let is_working = credential.has_working_grant();
        let mut refresh = credential.refresh.take().ok_or(Refusal::NoRefresh)?;

        // The command was prepared for a certain revision, and may not touch what identifies the
        // grant. Another strategy, token endpoint, output or refresh token takes `replace_grant`.
        let old = refresh.config.clone();
        let is_same_grant = (old.strategy, &old.token_url, &old.outputs)
            == (config.strategy, &config.token_url, &config.outputs)
            && !command.material.contains_key(REFRESH_TOKEN);
        if refresh.revision() != command.based_on || !is_same_grant {
            return Err(stale(&credential));
        }

        let mut material = refresh.material.clone();

        // The refresh token is the grant, so it cannot be removed.
        material.retain(|name, _| name == REFRESH_TOKEN || !command.removed.contains(name));
        material.extend(command.material.clone());
        super::check_material_count(config, material.len())?;

        let changes_request = material != refresh.material || old.with_timing_of(config) != *config;
        // The failure of a running mint would be taken for that of the change.
        if refresh.trial().is_some() || (changes_request && credential.ticket().is_some()) {
            return Err(Refusal::TicketOutstanding);
        }

        // Decide whether anything stored changes, and whether a mint becomes due. If neither is the
        // case, the only thing left to do is to clear the rejection of an earlier change.
        let is_changed =
            changes_request || *old != *config || command.expires_at.is_some() || command.withdraws;
        let retries = command.retries && refresh.failures() > 0;
        // After a restore, the refresh token may be spent, so only an operator resumes the mints.
        let mints = (changes_request || retries || retimes_key_command(&old, config))
            && !refresh.is_restored();
        if !is_changed && !mints && refresh.rejected().is_none() {
            return changed(false);
        }

        let effect = AmendEffect {
            changes_request,
            is_changed,
            mints,
            // Whether the stored refresh is worth keeping in case the change fails.
            has_fallback: testing == Testing::Always
                || (is_working && refresh.health().verdict != Verdict::Misconfigured),
        };

        // Queue the change as an amendment, which a mint has to test, or else apply it now. An undo
        // from before the upgrade means that the stored material is itself untested.
        let is_staged = changes_request
            && effect.has_fallback
            && refresh.legacy_undo().is_none()
            && self.state.has(Feature::PendingAmendments);
        if !is_staged {
            return self.amend_in_place(command, credential, refresh, material, effect);
        }

        self.stage_amendment(&mut refresh, command);
        self.set_given_expiry(&mut credential, command);
        credential.refresh = Some(refresh);
        self.put_credential(credential);
        self.record_amendment(id)?;
        changed(true)
    }

    /// Gives `refresh` the command's configuration and the merged `material` without a test, and
    /// stores it in `credential`.
    fn amend_in_place(
        &mut self,
        command: &AmendRefresh,
        mut credential: Credential,
        mut refresh: Refresh,
        material: SmallMap<String, Sealed>,
        effect: AmendEffect,
    ) -> Outcome {
        let config = &command.config;
        let old = refresh.config.clone();

        // Pending amendments were prepared for the old request. A new timing only carries over.
        if effect.changes_request || command.withdraws {
            self.cancel_amendments(&mut refresh);
        } else if let Some(pending) = refresh.pending_mut()
            && *old != *config
        {
            for amendment in &mut pending.queue {
                amendment.config = amendment.config.with_timing_of(config);
            }
        }

        // Before amendments existed, a change was tested in place and undone on failure; see
        // `earlier_releases.rs`.
        if effect.changes_request {
            self.keep_undo(&credential, &mut refresh, effect.has_fallback);
        } else {
            retime_undo(&mut refresh, config);
        }
        refresh.change_at(self.stamp.position).forget_rejection();

        if material != refresh.material {
            self.require_log_purge();
        }
        refresh.material = material;
        refresh.config = config.clone().interned();
        // An expiry that was learned for a secret does not apply to its replacement.
        let expiries = &mut refresh.learned_expiries;
        expiries.retain(|name, _| !command.material.contains_key(name));
        self.set_given_expiry(&mut credential, command);

        if effect.mints {
            refresh.set_schedule(self.scheduler(&refresh).after_change());
        } else if effect.is_changed {
            refresh.set_schedule(self.scheduler(&refresh).after_new_timing(&credential));
        }

        credential.refresh = Some(refresh);
        if old.replay != config.replay {
            self.reconsider_doubt(&mut credential);
        }
        self.put_credential(credential);
        if effect.is_changed || effect.mints {
            self.record_amendment(&command.credential)?;
        }
        changed(effect.is_changed)
    }

    /// Gives the current value the expiry that the operator has stated, if any.
    fn set_given_expiry(&mut self, credential: &mut Credential, command: &AmendRefresh) {
        if let (Some(value), Some(end)) = (&mut credential.value, command.expires_at) {
            self.expire_by_date(value, end.time());
            credential.touched = self.stamp.position;
        }
    }

    /// Increments the provider's version, and writes the audit record of a changed refresh.
    fn record_amendment(&mut self, id: &CredentialId) -> Result<(), Refusal> {
        let mut provider = self.provider(id.provider)?;
        provider.version += 1;
        self.put_provider(provider);
        self.audit_change("amend-refresh", id);
        Ok(())
    }

    /// Replaces the refresh by its trial, whose mint is about to be committed.
    pub(crate) fn adopt_trial(&mut self, credential: &mut Credential) {
        let Some(mut old) = credential.refresh.take() else {
            return;
        };
        let trial = old.changes.as_mut().and_then(|changes| changes.end_trial());

        // The new refresh inherits limits and history from the old one, and the edits that were
        // waiting for this trial.
        credential.refresh = Some(match trial {
            Some(trial) => {
                let mut next = trial.refresh;
                next.inherit(Some(&old));
                next.last_mint_at = None; // That mint used the old grant.
                let position = next.revision();
                next.changes = old.changes.and_then(|changes| {
                    let waiting = Some(changes.waiting.filter(|w| w.asked == position)?);
                    Some(Box::new(RefreshChanges {
                        position,
                        waiting,
                        ..RefreshChanges::default()
                    }))
                });
                next
            }
            None => old,
        });
        self.require_log_purge();
    }

    /// Stores the new material of a mint, remembers the token that it has spent, and confirms the
    /// change that it has tested.
    pub(crate) fn store_material(
        &mut self,
        refresh: &mut Refresh,
        ticket: &Ticket,
        mint: &SealedMint,
    ) {
        refresh.material.extend(mint.new_material.clone());
        refresh.superseded = None;
        if let Some(token) = mint.spent.filter(|_| self.state.has(Feature::SpentTokens)) {
            refresh.spent.get_or_insert_default().record(token);
            if refresh.trial().is_some_and(|t| t.token == Some(token)) {
                let cause = "another mint has used its refresh token meanwhile";
                self.reject_trial(refresh, cause.to_owned());
            }
        }

        // If the issuer did not replace the token, it is reusable, and other credentials may hold
        // it too.
        if let Some(tokens) = &mut refresh.spent {
            tokens.unused = mint.unused;
        }
        refresh.spent.take_if(|tokens| is_default(&**tokens));

        let Some(changes) = &mut refresh.changes else {
            return;
        };
        let now = self.stamp.at;
        changes
            .results
            .rejected
            .take_if(|r| r.at + REJECTION_SHOWN <= now);
        self.confirm_undo(changes, ticket);
    }

    /// Ends the ticket of a trial without a value. The working grant continues as if there had been
    /// no ticket.
    pub(crate) fn end_trial_mint(&mut self, mut credential: Credential, end: &TrialEnd) -> Outcome {
        let ticket = credential.ticket().cloned();
        let ticket = ticket.ok_or(Refusal::TicketNotCurrent)?;
        let refresh = credential.refresh.as_mut().ok_or(Refusal::NoRefresh)?;
        let trial = refresh.trial_mut().ok_or(Refusal::TicketNotCurrent)?;
        credential.phase = match trial.doubt.take() {
            Some(doubt) => Phase::InDoubt(Box::new(doubt)),
            None => Phase::Idle,
        };

        // With a `cause`, the trial is rejected. Without one, it is tried again.
        let (settled, audited, cause) = match *end {
            TrialEnd::Abandoned => (TicketEnd::Abandoned, MintEnd::Abandoned, None),
            TrialEnd::ClientRefused(failure) => (
                TicketEnd::Failed,
                MintEnd::Failed(failure.cause.clone()),
                None,
            ),
            TrialEnd::Expired => {
                let cause = "its mint did not end before the ticket expired".to_owned();
                (TicketEnd::Voided, MintEnd::InDoubt, Some(cause))
            }
            TrialEnd::Failed(failure) => {
                let next = &mut trial.refresh;
                next.set_schedule(self.scheduler(next).after_failed_trial(failure));

                let wait_ms = failure.retry_after_ms.unwrap_or(0);
                let is_temporary = matches!(
                    failure.class,
                    FailureClass::Unsent | FailureClass::Transient | FailureClass::Throttled
                );
                let is_retried =
                    is_temporary && next.failures() < TRIES_MAX && wait_ms <= RETRY_AFTER_MAX_MS;
                let cause = failure.cause.clone();
                let audited = MintEnd::Failed(cause.clone());
                (TicketEnd::Failed, audited, (!is_retried).then_some(cause))
            }
        };
        if let Some(cause) = cause {
            self.reject_trial(refresh, cause);
        }

        if let Phase::InDoubt(doubt) = &credential.phase
            && doubt.waits()
            && !doubt.is_lost()
        {
            refresh.set_schedule(self.scheduler(refresh).after_trial_during_doubt());
        }

        credential.settled = Some(Box::new(Settled {
            ticket: ticket.id,
            end: settled,
        }));
        let id = credential.id.clone();
        self.put_credential(credential);
        self.audit_mint(&id, &ticket, audited);
        Ok(Done::Settled)
    }

    /// Deletes the trial of `refresh`, and returns it.
    pub(crate) fn reject_trial(&mut self, refresh: &mut Refresh, cause: String) -> Option<Trial> {
        let trial = refresh.changes.as_mut()?.end_trial()?;
        // A trial's epoch is the position of the command that started it.
        self.reject(refresh, Position(trial.refresh.epoch.0), cause);
        Some(*trial)
    }

    /// Records that the change that was requested at `asked` was rejected, so that the status can
    /// report it.
    pub(crate) fn reject(&mut self, refresh: &mut Refresh, asked: Position, cause: String) {
        let at = self.stamp.at;
        refresh
            .change_at(self.stamp.position)
            .record_rejection(Rejected { asked, at, cause });
        self.require_log_purge();
    }
}

/// Whether the timing of a [command that prints an API key](crate::key_command) changes. Only a run
/// of the command calculates the key's expiry and the next run, so such a change needs one. Turning
/// the interval off does not.
fn retimes_key_command(old: &RefreshConfig, new: &RefreshConfig) -> bool {
    let has_new_interval = new
        .key_interval()
        .is_some_and(|interval| old.key_interval() != Some(interval));
    new.is_key_command() && (old.timing != new.timing || has_new_interval)
}
