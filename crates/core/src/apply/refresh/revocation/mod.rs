//! Applies the commands that start and run [revocations](crate::revocation): requests to an issuer
//! to invalidate a token or a whole grant (RFC 7009).
//!
//! Deleting a credential removes its secrets from Evermint, but the issuer still accepts any copy
//! of them. Revoking them takes those same secrets, and may need many attempts. So a revocation is
//! a record of its own in the replicated state:
//! - A deletion or a rotation *opens* it, and copies the tokens and the material into its `Work`.
//! - The replica that is responsible for the credential *claims* an attempt in the log, so that no
//!   other replica makes one, and sends the request.
//! - That replica *settles* the attempt by reporting the result. A success or a final failure
//!   *ends* the revocation, which then keeps only its result. Any other failure schedules a retry.
//!
//! Other terms in this module:
//! - A credential's *value* is the token that it currently serves.
//! - A derived credential is minted with the material of its *parent*.
//! - A revocation is *held* while it must not be sent yet, for example because it could also revoke
//!   a newer login.
//!
//! This file has the commands. `build` makes a revocation from a credential, and `records` stores
//! and ends it.
//!
//! Every replica must apply a log entry in the same way, also during an upgrade. So each rule that
//! a later release added depends on a `Feature`, which the cluster enables once all replicas know
//! it. Without the feature, the code behaves as the earlier release did.

mod build;
mod records;

pub(super) use build::minted_value;

use std::sync::Arc;
use std::time::Duration;

use crate::apply::Tx;
use crate::command::{
    ClaimRevocation, DeleteProvider, DeleteRefresh, Done, Outcome, Refusal, RenewRevocation,
    RevokeProvider, RevokeRefresh, RevokeValue, RotateCredential, SettleRevocation,
};
use crate::credential::{Credential, PendingRevocation, Refresh, Value};
use crate::id::{Attempt, CredentialId, TicketId};
use crate::legacy_causes::failure_kind;
use crate::mint::{FailureClass, FailureKind, SealedMint};
use crate::revocation::{
    End, FOREIGN_TOKEN, Revocation, RevocationAttempt, RevocationId, Stage, Target, Work,
};
use crate::version::Feature;

impl Tx<'_> {
    /// Deletes a provider, and opens revocations for its grants and for the tokens that depend on
    /// them. Refuses if the provider has credentials, but none with a revocation endpoint.
    pub(crate) fn revoke_provider(&mut self, command: &RevokeProvider) -> Outcome {
        let id = command.id;
        let Ok(provider) = self.provider(id) else {
            return crate::apply::changed(false);
        };

        let credentials = self.state.credentials_of(&provider).map(Arc::as_ref);
        let mut opened: Vec<_> = credentials
            .filter_map(|c| self.grant_revocation(c))
            .collect();
        let Some(first) = provider.credentials.first() else {
            return self.delete_provider(&DeleteProvider { id });
        };
        if opened.is_empty() {
            return Err(Refusal::NotRevocable(first.clone()));
        }
        self.check_revocation_limit(&opened[0].id.credential, opened.len())?;

        // Also revoke what was held back from earlier logins and secrets, and the tokens of derived
        // credentials.
        for credential in self.state.credentials_of(&provider) {
            opened.extend(self.replaced_grant_revocations(credential));
            opened.extend(self.family_revocations(&credential.id));
        }

        // The deletion can still be refused, so the revocations are stored after it.
        let done = self.delete_provider(&DeleteProvider { id })?;
        for revocation in opened {
            self.put_revocation(revocation);
        }
        Ok(done)
    }

    /// Deletes a credential's refresh and stops serving its value. Opens revocations for its grant,
    /// for the grants that this one replaced, and for the tokens of its derived credentials.
    pub(crate) fn revoke_refresh(&mut self, command: &RevokeRefresh) -> Outcome {
        let id = &command.credential;
        let delete = DeleteRefresh {
            credential: id.clone(),
        };
        let known = self.state.credentials.get(id);
        let Some(credential) = known.filter(|c| c.refresh.is_some()).cloned() else {
            return self.delete_refresh(&delete);
        };

        let revocation = self
            .grant_revocation(&credential)
            .ok_or_else(|| Refusal::NotRevocable(id.key.clone()))?;
        self.check_revocation_limit(id, 1)?;

        self.revoke_family(id);
        for replaced in self.replaced_grant_revocations(&credential) {
            self.put_revocation(replaced);
        }

        // Earlier releases kept serving a value that this refresh had not minted.
        let ends_value =
            minted_value(&credential).is_some() || self.state.has(Feature::RevocationOfValues);
        let done = self.delete_refresh(&delete)?;

        // A revoked value is not served, even if the issuer fails to revoke it.
        let mut credential = self.credential(id)?;
        if ends_value {
            credential.value = None;
        }
        self.put_credential(credential);
        self.put_revocation(revocation);
        Ok(done)
    }

    /// Handles `rotate --revoke`: makes the next mint due immediately, and notes that the current
    /// value is to be revoked. `revoke_superseded` opens that revocation once there is a new value,
    /// so that programs always have a valid token.
    pub(crate) fn revoke_value(&mut self, command: &RevokeValue) -> Outcome {
        let id = &command.credential;
        let credential = self.credential(id)?;
        let refresh = credential.refresh.as_ref().ok_or(Refusal::NoRefresh)?;
        if refresh.config.revoke_url.is_empty() {
            return Err(Refusal::NotRevocable(id.key.clone()));
        }

        // If all tokens come from one grant, an issuer may revoke the grant together with any of
        // them (RFC 7009 §2.1).
        if refresh.config.strategy.has_long_lived_grant() {
            return Err(Refusal::GrantAtStake(id.key.clone()));
        }
        self.check_revocation_limit(id, 1)?;

        let done = self.rotate_credential(&RotateCredential {
            credential: id.clone(),
        })?;

        let mut credential = self.credential(id)?;
        let generation = credential.generation;
        let has_tokens = minted_value(&credential).is_some() || !self.held_tokens(id).is_empty();
        if let Some(refresh) = credential.refresh.as_mut().filter(|_| has_tokens) {
            refresh.pending_revocation = Some(Box::new(PendingRevocation {
                generation,
                asked: self.stamp.position,
                asked_at: self.stamp.at,
                grace_ms: command.grace_ms,
            }));
            self.put_credential(credential);
        }
        Ok(done)
    }

    /// Runs when a mint has replaced the value `old`. If `revoke_value` asked for it, opens the
    /// revocation of `old`, and releases the held revocations of earlier tokens. They become due
    /// after the operator's grace period.
    ///
    /// In any case, it drops the held revocations of tokens that have expired.
    pub(crate) fn revoke_superseded(
        &mut self,
        credential: &Credential,
        refresh: &mut Refresh,
        old: Option<Value>,
    ) {
        self.forget_expired_tokens(&credential.id);
        let Some(pending) = refresh.pending_revocation.take() else {
            return;
        };

        // Only the value that the operator meant, and only if this refresh minted it, as in
        // `minted_value`.
        let old =
            old.filter(|v| v.generation == pending.generation && v.position.0 > refresh.epoch.0);
        let generation = old.as_ref().map(|old| old.generation);
        self.release_tokens(&credential.id, refresh, &pending, generation);

        let token = old.as_ref().and_then(|v| v.outputs.get(&credential.id.key));
        let (Some(old), Some(token)) = (&old, token) else {
            return;
        };

        let after = self.stamp.at + Duration::from_millis(pending.grace_ms);
        let due_at = old.expires_at.map_or(after, |end| end.min(after));
        let work = Work {
            tokens: vec![token.clone()],
            needless_from: old.expires_at,
            ..self.new_work(&credential.id, refresh, due_at)
        };
        let id = RevocationId {
            credential: credential.id.clone(),
            asked: pending.asked,
        };
        if let Some(revocation) =
            self.new_revocation(id, credential, Target::Value(old.generation), work)
        {
            self.put_revocation(Revocation {
                asked_at: pending.asked_at,
                ..revocation
            });
        }
    }

    /// Gives the replica that owns the revocation's shard the right to make one attempt. Instead,
    /// the revocation ends if its tokens have expired or it has run out of time, and it ends or is
    /// held if it would cut off another holder of the grant.
    pub(crate) fn claim_revocation(&mut self, command: &ClaimRevocation) -> Outcome {
        let (owner, session) = (command.owner, command.session);
        let (revocation, mut work) = self.load_open_revocation(&command.revocation)?;
        if !self.is_assigned(revocation.shard, (owner, session, command.shard_epoch)) {
            return Err(Refusal::NotOwner);
        }

        let now = self.stamp.at;

        // Refuse a duplicate claim, and one that comes during a backoff or while an earlier claim
        // is still valid.
        if work.tries != command.expected_tries || now < work.next_at() {
            return Err(Refusal::RevocationNotDue);
        }

        if work.needless_from.is_some_and(|end| end <= now) {
            return self.end_revocation(revocation, &work, End::Expired);
        }
        if self.withhold_revocation(&revocation, None)? {
            return Ok(Done::Settled);
        }
        if work.is_over(now) {
            let cause = work.why_over();
            return self.end_revocation(revocation, &work, End::NotRevoked(cause));
        }

        work.tries += 1;
        work.claim = Some(RevocationAttempt {
            owner,
            session,
            ends_at: now + Duration::from_millis(self.settings().ticket_ttl_ms),
            is_outdated: false,
        });
        let attempt = Attempt(work.tries.into());
        self.put_open_revocation(revocation, work);
        Ok(Done::Granted { attempt })
    }

    /// Records the result of an attempt, and either ends the revocation or schedules the next
    /// attempt.
    pub(crate) fn settle_revocation(&mut self, command: &SettleRevocation) -> Outcome {
        let (revocation, mut work) = self.load_open_revocation(&command.revocation)?;
        if work.tries != command.tries {
            return Err(Refusal::RevocationNotDue);
        }

        // Without a claim, this is a repeated report of an attempt that is already settled.
        let Some(claim) = &work.claim else {
            return Ok(Done::Settled);
        };

        let now = self.stamp.at;
        let Some(failure) = &command.failure else {
            if !claim.is_outdated {
                // The issuer accepted the request, but that is no success if the token that
                // programs were using was not part of it.
                let end = if work.lacks_token {
                    End::NotRevoked(FOREIGN_TOKEN.to_owned())
                } else {
                    End::Revoked
                };
                return self.end_revocation(revocation, &work, end);
            }

            // A late mint has added a token that this attempt did not cover, so another attempt
            // follows.
            work.claim = None;
            work.due_at = now.min(work.until);
            self.put_open_revocation(revocation, work);
            return Ok(Done::Settled);
        };

        let backoff = Duration::from_millis(work.backoff_ms(failure.retry_after_ms));
        work.cause.clone_from(&failure.cause);
        work.due_at = now + backoff;

        // An operator can still correct the client secret of a connector.
        let is_correctable = failure_kind(self.state, failure) == FailureKind::InvalidClient
            && work
                .connector
                .is_some_and(|id| self.state.providers.contains_key(&id));
        if (is_final(failure.class, &work) && !is_correctable) || work.is_over(work.due_at) {
            return self.end_revocation(revocation, &work, End::NotRevoked(failure.cause.clone()));
        }

        work.claim = None;
        self.put_open_revocation(revocation, work);
        Ok(Done::Settled)
    }

    /// Stores the token that an attempt has minted, for an issuer that revokes a grant only with a
    /// live access token.
    pub(crate) fn renew_revocation(&mut self, command: &RenewRevocation) -> Outcome {
        let (revocation, mut work) = self.load_open_revocation(&command.revocation)?;
        let lifetime =
            crate::refresh::lifetime_ms(&self.settings(), &work.config, command.lifetime_ms);
        work.tokens = vec![command.token.clone()];
        work.token_ends_at = Some(self.stamp.at + Duration::from_millis(lifetime));
        work.material.extend(command.new_material.clone());
        self.put_open_revocation(revocation, work);
        Ok(Done::Ok)
    }

    /// Handles the end of a mint that was still running when its credential was deleted. Its new
    /// tokens have to be revoked too, so `result` is added to the revocation that waits for
    /// `ticket`, which becomes due. `result` is `None` if the mint returned no token.
    ///
    /// Returns whether there is such a revocation.
    pub(crate) fn revoke_late(
        &mut self,
        credential: &CredentialId,
        ticket: TicketId,
        result: Option<&SealedMint>,
    ) -> bool {
        let awaiting = |r: &&Arc<Revocation>| r.work().is_some_and(|w| w.awaits == Some(ticket));
        let known = self.state.revocations_of(credential).find(awaiting);
        let Some(mut revocation) = known.map(|r| r.as_ref().clone()) else {
            return false;
        };

        if let Stage::Open(work) = &mut revocation.stage {
            work.awaits = None;
            if let Some(mint) = result {
                revocation.has_lost_mint = false;
                work.tokens
                    .extend(mint.outputs.get(&credential.key).cloned());
                work.material.extend(mint.new_material.clone());
                if let Some(claim) = &mut work.claim {
                    claim.is_outdated = true;
                }
            }
            work.due_at = work.due_at.min(self.stamp.at);
        }
        self.put_revocation(revocation);

        // The command is usually refused next, because the refresh is gone.
        self.keep_changes();
        true
    }

    /// Opens a revocation for the token of a derived credential. Does nothing if the parent has a
    /// long-lived grant, which could be revoked with it: such a derived credential has no revocation
    /// endpoint.
    pub(crate) fn revoke_derived(&mut self, child: &Credential) {
        if let Some(revocation) = self.derived_revocation(child, None) {
            self.put_revocation(revocation);
        }
    }
}

/// Whether a retry would fail in the same way.
fn is_final(class: FailureClass, work: &Work) -> bool {
    match class {
        FailureClass::GrantRefused | FailureClass::ConfigRefused => true,
        // The refusal may come from a proxy in front of an issuer that is down. An operator can
        // follow up on a provider, but nobody would for a user of a connector, so that revocation
        // keeps trying.
        FailureClass::UnknownRefusal => work.connector.is_none(),
        FailureClass::Unsent
        | FailureClass::Transient
        | FailureClass::Throttled
        | FailureClass::Unclear => false,
    }
}
