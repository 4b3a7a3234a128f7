//! Applies the commands that start and run [revocations](crate::revocation): requests to an issuer to invalidate a token or a whole
//! grant (RFC 7009).
//!
//! Deleting a credential removes its secrets from Evermint, but the issuer still accepts any copy of them. Revoking them takes
//! those same secrets, and may need many attempts. So a revocation is a record of its own in the replicated state:
//! - A deletion or a rotation *opens* it, and copies the tokens and the *material* (such as the client secret and the refresh
//!   token) into its `Work`.
//! - The replica that is responsible for the credential *claims* an attempt in the log, so that no other replica makes one, and
//!   sends the request.
//! - That replica *settles* the attempt by reporting the result. A success or a final failure *ends* the revocation, which then
//!   keeps only its result. Any other failure schedules a retry.
//!
//! Other terms in this file:
//! - A credential's *value* is the token that it currently serves. Its *refresh* is the configuration and the material with which
//!   new values are requested.
//! - A *mint* is one such request. It runs under a *ticket*, the exclusive right to send it, and is *in doubt* if its response was
//!   lost.
//! - A *derived* credential holds a token with restricted (*narrowed*) access, which is minted with the material of its *parent*.
//! - A revocation is *held* while it must not be sent yet, for example because it could also revoke a newer login.
//!
//! Every replica must apply a log entry in the same way, also during an upgrade. So each rule that a later release added depends on
//! a `Feature`, which the cluster enables once all replicas know it. Without the feature, the code behaves as the earlier release
//! did.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use crate::apply::Tx;
use crate::audit::AuditEvent;
use crate::command::{
    ClaimRevocation, DeleteProvider, DeleteRefresh, Done, Kind, Outcome, Refusal, RenewRevocation,
    RevokeProvider, RevokeRefresh, RevokeValue, RotateCredential, SettleRevocation,
};
use crate::credential::{Credential, PendingRevocation, Phase, Refresh, Value};
use crate::derived;
use crate::id::{Attempt, CredentialId, TicketId};
use crate::mint::FailureKind;
use crate::mint::{FailureClass, SealedMint};
use crate::profile::revocation::TokenKind;
use crate::record::Key;
use crate::revocation::{
    ENDED_MAX, End, Ended, FOREIGN_TOKEN, OPEN_MAX, RUNNING_MAX, Revocation, RevocationAttempt,
    RevocationId, Stage, Target, UNREVOKED_MAX, Work,
};
use crate::secret::Sealed;
use crate::strategy::Strategy;
use crate::time::UnixMs;
use crate::version::Feature;

/// A class of ended revocations. Each has its own limit on stored results, so that successes do not displace a failure before
/// somebody has seen it.
#[derive(Clone, Copy, PartialEq, Eq)]
enum ResultGroup {
    /// The tokens were revoked, or had expired anyway.
    Done,
    /// The revocation was given up, so the tokens may still be valid.
    Failed,
    /// The issuer was deliberately not asked, for example because another user shares the grant.
    Kept,
}

impl Tx<'_> {
    /// Deletes a provider, and opens revocations for its grants and for the tokens that depend on them. Refuses if the provider has
    /// credentials, but none with a revocation endpoint.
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

        // Also revoke what was held back from earlier logins and secrets, and the tokens of derived credentials.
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

    /// Deletes a credential's refresh and stops serving its value. Opens revocations for its grant, for the grants that this one
    /// replaced, and for the tokens of its derived credentials.
    pub(crate) fn revoke_refresh(&mut self, command: &RevokeRefresh) -> Outcome {
        let id = &command.credential;
        let known = self.state.credentials.get(id);
        let Some(credential) = known.filter(|c| c.refresh.is_some()).cloned() else {
            return self.delete_refresh(&DeleteRefresh {
                credential: id.clone(),
            });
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
        let done = self.delete_refresh(&DeleteRefresh {
            credential: id.clone(),
        })?;

        // A revoked value is not served, even if the issuer fails to revoke it.
        let mut credential = self.credential(id)?;
        credential.value.take_if(|_| ends_value);
        self.put_credential(credential);
        self.put_revocation(revocation);
        Ok(done)
    }

    /// Handles `rotate --revoke`: makes the next mint due immediately, and notes that the current value is to be revoked.
    /// `revoke_superseded` opens that revocation once there is a new value, so that programs always have a valid token.
    pub(crate) fn revoke_value(&mut self, command: &RevokeValue) -> Outcome {
        let RevokeValue {
            credential: ref id,
            grace_ms,
        } = *command;
        let credential = self.credential(id)?;
        let refresh = credential.refresh.as_ref().ok_or(Refusal::NoRefresh)?;
        if refresh.config.revoke_url.is_empty() {
            return Err(Refusal::NotRevocable(id.key.clone()));
        }

        // If all tokens come from one grant, an issuer may revoke the grant together with any of them (RFC 7009 §2.1).
        if refresh.config.strategy.has_lasting_grant() {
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
                grace_ms,
            }));
            self.put_credential(credential);
        }
        Ok(done)
    }

    /// Runs when a mint has replaced the value `old`. If `revoke_value` asked for it, opens the revocation of `old`, and releases
    /// the held revocations of earlier tokens. They become due after the operator's grace period.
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

        let old =
            // Only the value that the operator meant, and only if this refresh minted it, as in `minted_value`.
            old.filter(|v| v.generation == pending.generation && v.position.0 > refresh.epoch.0);
        self.release_tokens(
            &credential.id,
            refresh,
            &pending,
            old.as_ref().map(|old| old.generation),
        );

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

    /// Gives the replica that owns the revocation's shard the right to make one attempt. Instead, the revocation ends if its tokens
    /// have expired or it has run out of time, and it ends or is held if it would cut off another holder of the grant.
    pub(crate) fn claim_revocation(&mut self, command: &ClaimRevocation) -> Outcome {
        let ClaimRevocation {
            revocation: ref id,
            owner,
            session,
            shard_epoch,
            expected_tries,
        } = *command;
        let (mut revocation, mut work) = self.load_open_revocation(id)?;

        let owns = self
            .state
            .shards
            .get(&revocation.shard)
            .is_some_and(|a| (a.replica, a.session, a.epoch) == (owner, session, shard_epoch));
        if !owns {
            return Err(Refusal::NotOwner);
        }

        let now = self.stamp.at;

        // Refuse a duplicate claim, and one that comes during a backoff or while an earlier claim is still valid.
        if work.tries != expected_tries || now < work.next_at() {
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
        revocation.stage = Stage::Open(work);
        self.put_revocation(revocation);
        Ok(Done::Granted { attempt })
    }

    /// Records the result of an attempt, and either ends the revocation or schedules the next attempt.
    pub(crate) fn settle_revocation(&mut self, command: &SettleRevocation) -> Outcome {
        let SettleRevocation {
            revocation: ref id,
            tries,
            ref failure,
        } = *command;
        let (mut revocation, mut work) = self.load_open_revocation(id)?;
        if work.tries != tries {
            return Err(Refusal::RevocationNotDue);
        }

        // Without a claim, this is a repeated report of an attempt that is already settled.
        let Some(claim) = &work.claim else {
            return Ok(Done::Settled);
        };

        let now = self.stamp.at;
        let Some(failure) = failure else {
            if !claim.is_outdated {
                // The issuer accepted the request, but that is no success if the token that programs were using was not part of it.
                let end = match work.lacks_token {
                    true => End::NotRevoked(FOREIGN_TOKEN.to_owned()),
                    false => End::Revoked,
                };
                return self.end_revocation(revocation, &work, end);
            }

            // A late mint has added a token that this attempt did not cover, so another attempt follows.
            work.claim = None;
            work.due_at = now.min(work.until);
            revocation.stage = Stage::Open(work);
            self.put_revocation(revocation);
            return Ok(Done::Settled);
        };

        let backoff = Duration::from_millis(work.backoff_ms(failure.retry_after_ms));
        work.cause.clone_from(&failure.cause);
        work.due_at = now + backoff;

        // An operator can still correct the client secret of a connector.
        let is_correctable = self.kind_of(failure) == FailureKind::InvalidClient
            && work
                .connector
                .is_some_and(|id| self.state.providers.contains_key(&id));
        if (is_final(failure.class, &work) && !is_correctable) || work.is_over(work.due_at) {
            return self.end_revocation(revocation, &work, End::NotRevoked(failure.cause.clone()));
        }

        work.claim = None;
        revocation.stage = Stage::Open(work);
        self.put_revocation(revocation);
        Ok(Done::Settled)
    }

    /// Stores the token that an attempt has minted, for an issuer that revokes a grant only with a live access token.
    pub(crate) fn renew_revocation(&mut self, command: &RenewRevocation) -> Outcome {
        let (mut revocation, mut work) = self.load_open_revocation(&command.revocation)?;
        let lifetime =
            crate::refresh::lifetime_ms(&self.settings(), &work.config, command.lifetime_ms);
        work.tokens = vec![command.token.clone()];
        work.token_ends_at = Some(self.stamp.at + Duration::from_millis(lifetime));
        work.material.extend(command.new_material.clone());
        revocation.stage = Stage::Open(work);
        self.put_revocation(revocation);
        Ok(Done::Ok)
    }

    /// Handles the end of a mint that was still running when its credential was deleted. Its new tokens have to be revoked too, so
    /// `result` is added to the revocation that waits for `ticket`, which becomes due. `result` is `None` if the mint returned no
    /// token.
    ///
    /// Returns whether there is such a revocation.
    pub(crate) fn revoke_late(
        &mut self,
        credential: &CredentialId,
        ticket: TicketId,
        result: Option<&SealedMint>,
    ) -> bool {
        let awaiting = |r: &&Arc<Revocation>| r.work().is_some_and(|w| w.awaits == Some(ticket));
        let known = self
            .state
            .revocations_of(credential)
            .find(awaiting)
            .cloned();
        let Some(mut revocation) = known.map(|r| r.as_ref().clone()) else {
            return false;
        };

        if let Stage::Open(work) = &mut revocation.stage {
            work.awaits = None;
            if let Some(mint) = result {
                work.tokens
                    .extend(mint.outputs.get(&credential.key).cloned());
                let new = mint.new_material.iter();
                work.material
                    .extend(new.map(|(n, s)| (n.clone(), s.clone())));
                if let Some(claim) = &mut work.claim {
                    claim.is_outdated = true;
                }
            }
            work.due_at = work.due_at.min(self.stamp.at);
        }
        self.put_revocation(revocation);
        true
    }

    /// Opens a revocation for the token of a derived credential. Does nothing if the parent has a lasting grant, which could be
    /// revoked with it: such a derived credential has no revocation endpoint.
    pub(crate) fn revoke_derived(&mut self, child: &Credential) {
        if let Some(revocation) = self.derived_revocation(child, None) {
            self.put_revocation(revocation);
        }
    }

    /// Builds the revocations for the tokens of all credentials that are derived from `parent`, whose grant is being revoked. Not
    /// every issuer revokes them together with the grant.
    pub(crate) fn family_revocations(&self, parent: &CredentialId) -> Vec<Revocation> {
        // Revoking a derived token may revoke the whole grant (RFC 7009 §2.1), so send none while another credential depends on it.
        let grant = self
            .state
            .credentials
            .get(parent)
            .and_then(|parent| self.grant_revocation(parent));
        if grant.is_some_and(|grant| self.dependent_credential(&grant, Some(parent)).is_some()) {
            return Vec::new();
        }

        // The grant ends anyway, so derived tokens may use the parent's endpoint, unless that takes only refresh tokens.
        let refresh = self
            .state
            .credentials
            .get(parent)
            .and_then(|p| p.refresh.as_ref());
        let refresh = refresh.filter(|r| {
            self.state.has(Feature::LastingRevocations)
                && r.config.strategy == Strategy::OAuth2RefreshToken
                && r.config.revocation.token != Some(TokenKind::Refresh)
        });
        let children = derived::children(self.state, parent);
        children
            .filter_map(|child| self.derived_revocation(child, refresh))
            .collect()
    }

    /// Builds the revocation of a derived credential's token; `None` without a token or an endpoint. With `parent`, the token is
    /// sent to the parent's revocation endpoint.
    fn derived_revocation(
        &self,
        child: &Credential,
        parent: Option<&Refresh>,
    ) -> Option<Revocation> {
        let mut revocation = self.revocation_of(child)?;
        revocation.target = Target::Value(child.generation);
        let work = revocation.work_mut()?;
        if let Some(parent) = parent {
            work.config.revoke_as(&parent.config);
        }
        let has_token = !work.tokens.is_empty() || work.awaits.is_some();
        (has_token && work.has_endpoint()).then_some(revocation)
    }

    /// The material with which a token is revoked: for a derived credential, that of its parent's client.
    fn revocation_material(
        &self,
        id: &CredentialId,
        refresh: &Refresh,
    ) -> BTreeMap<String, Sealed> {
        let Some(narrowing) = &refresh.config.narrowing else {
            return refresh.material.clone().into();
        };

        // GitHub authenticates the revocation of an installation token by that token itself.
        let needs_client = narrowing.strategy != Strategy::GitHubAppInstallation;
        let parent = derived::parent(self.state, id).and_then(|p| p.refresh.as_ref());
        let parent = parent.filter(|r| needs_client && r.config.strategy == narrowing.strategy);
        parent
            .map(|r| r.material.clone().into())
            .unwrap_or_default()
    }

    /// Builds the revocation of a credential's grant; `None` if its issuer has no revocation endpoint.
    pub(crate) fn grant_revocation(&self, credential: &Credential) -> Option<Revocation> {
        self.revocation_of(credential)
            .filter(|r| r.work().is_some_and(Work::has_endpoint))
    }

    /// Builds the revocation of a credential's grant and current token, whether or not there is an endpoint, and without storing
    /// it. `None` if the credential has no refresh.
    pub(crate) fn revocation_of(&self, credential: &Credential) -> Option<Revocation> {
        let refresh = credential.refresh.as_ref()?;
        let now = self.stamp.at;
        let token = minted_value(credential).filter(|v| !v.is_expired(now));
        let token = token.and_then(|v| v.outputs.get(&credential.id.key));

        // If a mint is unfinished, the revocation `awaits` its ticket, so that `revoke_late` can add the tokens that it returns.
        let (awaits, due_at) = match &credential.phase {
            Phase::Idle => (None, now),
            // A trial tests a newly supplied grant, so its result does not belong to this one.
            Phase::Ticketed(_) if credential.is_on_trial() => (None, now),
            // The request may still be running; its result arrives before the ticket expires.
            Phase::Ticketed(ticket) => {
                let ttl = Duration::from_millis(ticket.ttl_ms);
                (Some(ticket.id), now + ttl)
            }

            // The lost response may never turn up, so the first attempt does not wait for it.
            Phase::InDoubt(doubt) => (Some(doubt.ticket.id), now),
        };

        // With this feature, the result says when a valid token could not be included (`lacks_token`), and no request is sent if
        // nothing valid is left to revoke (`needless_from`).
        let counts_values = self.state.has(Feature::RevocationOfValues);
        let is_live = credential.value.as_ref().map(|v| !v.is_expired(now));
        // Without a lasting grant, only the token can be revoked.
        let has_ended = is_live == Some(false)
            && awaits.is_none()
            && !refresh.config.strategy.has_lasting_grant();

        let mut work = Work {
            tokens: token.cloned().into_iter().collect(),
            lacks_token: counts_values && is_live == Some(true) && token.is_none(),
            awaits,
            needless_from: (counts_values && has_ended).then_some(now),
            ..self.new_work(&credential.id, refresh, due_at)
        };

        // This hash of the grant's token identifies other credentials that hold the same grant.
        if self.state.has(Feature::SharedGrants) {
            work.token = credential.lasting_token();
        }

        // Retries can outlast the access token, so its expiry is recorded. A derived credential has nothing else to revoke after
        // that.
        if work.is_lasting && token.is_some() {
            work.token_ends_at = credential.value.as_ref().and_then(|v| v.expires_at);
            work.needless_from = work
                .token_ends_at
                .filter(|_| credential.is_derived() && awaits.is_none());
        }

        let id = RevocationId {
            credential: credential.id.clone(),
            asked: self.stamp.position,
        };
        self.new_revocation(id, credential, Target::Grant, work)
    }

    /// Returns the work for a revocation at the issuer of `refresh`, without any tokens yet.
    pub(super) fn new_work(&self, id: &CredentialId, refresh: &Refresh, due_at: UnixMs) -> Work {
        // A *lasting* revocation is retried for days, whereas earlier releases gave up after a few attempts. This is unrelated to a
        // lasting grant.
        let is_lasting = self.state.has(Feature::LastingRevocations);
        let mut work = Work {
            config: refresh.config.as_ref().clone(),
            material: self.revocation_material(id, refresh),
            tokens: Vec::new(),
            awaits: None,
            needless_from: None,
            due_at,
            until: due_at,
            tries: 0,
            claim: None,
            cause: String::new(),
            lacks_token: false,
            is_lasting,
            is_held: false,
            connector: refresh.connector().filter(|_| is_lasting),
            token_ends_at: None,
            account: refresh.account().map(str::to_owned),
            token: None,
            is_deferred: false,
            pending_material: pending_material(refresh),
        };
        work.start_at(due_at);
        work
    }

    /// Builds an open revocation without storing it; `None` if the credential's provider does not exist.
    pub(super) fn new_revocation(
        &self,
        id: RevocationId,
        credential: &Credential,
        target: Target,
        work: Work,
    ) -> Option<Revocation> {
        let provider = self.state.providers.get(&credential.id.provider)?;
        Some(Revocation {
            id,
            workspace: credential.workspace.clone(),
            provider: provider.name.clone(),
            shard: credential.shard,
            target,
            asked_at: self.stamp.at,
            user: provider.user().filter(|_| work.is_lasting).cloned(),
            resumed: None,
            stage: Stage::Open(Box::new(work)),
        })
    }

    /// Returns copies of a stored revocation and of its work, if it is still open.
    pub(crate) fn load_open_revocation(
        &self,
        id: &RevocationId,
    ) -> Result<(Revocation, Box<Work>), Refusal> {
        let known = self.state.revocations.get(id);
        let revocation = known.ok_or(Refusal::NotFound(Kind::Revocation))?;
        match &revocation.stage {
            Stage::Open(work) => Ok((revocation.as_ref().clone(), work.clone())),
            Stage::Ended(_) => Err(Refusal::RevocationNotDue),
        }
    }

    /// Ends a revocation: drops its secrets, writes an audit record, and stores the result in place of the work. The result for a
    /// derived credential is stored only if it is a failure.
    pub(crate) fn end_revocation(
        &mut self,
        mut revocation: Revocation,
        work: &Work,
        end: End,
    ) -> Outcome {
        // Older log entries still contain the material, so the log must be purged, unless a parent still stores the same material.
        let credential = &revocation.id.credential;
        let is_derived = credential.key.is_derived();
        let parent = derived::parent(self.state, credential).and_then(|p| p.refresh.as_ref());
        let is_kept = |(name, sealed): (&String, &Sealed)| {
            parent.is_some_and(|refresh| refresh.material.get(name) == Some(sealed))
        };
        if !is_derived || !work.material.iter().all(is_kept) {
            self.require_log_purge();
        }

        self.audit_routine(AuditEvent::Revocation {
            credential: revocation.id.credential.clone(),
            target: revocation.target,
            replica: work.claim.as_ref().map(|claim| claim.owner),
            tries: work.tries,
            end: end.clone(),
        });

        // Each short-lived sandbox can cause the revocation of a derived token. Storing these successes would displace the results
        // that operators look for.
        if is_derived && !matches!(end, End::NotRevoked(_)) {
            self.remove_revocation(&revocation.id);
            return Ok(Done::Settled);
        }

        // A user's id is not kept once their grant is revoked.
        revocation.user.take_if(|_| end == End::Revoked);
        let group = self.result_group(&end);
        revocation.stage = Stage::Ended(Ended {
            at: self.stamp.at,
            position: self.stamp.position,
            tries: work.tries,
            end,
        });
        self.put_revocation(revocation);
        self.forget_ended(group);
        Ok(Done::Settled)
    }

    /// The group in which a result is counted. Earlier releases counted failures together with successes.
    fn result_group(&self, end: &End) -> ResultGroup {
        match end {
            End::NotRevoked(_) if self.state.has(Feature::LastingRevocations) => {
                ResultGroup::Failed
            }
            End::Kept(_) => ResultGroup::Kept,
            End::NotRevoked(_) | End::Revoked | End::Expired => ResultGroup::Done,
        }
    }

    /// Removes the oldest result of a group that has exceeded its limit.
    fn forget_ended(&mut self, group: ResultGroup) {
        let ended = self
            .state
            .revocations
            .iter()
            .filter_map(|(id, r)| match &r.stage {
                Stage::Ended(ended) if self.result_group(&ended.end) == group => {
                    Some((ended.position, id))
                }
                Stage::Ended(_) | Stage::Open(_) => None,
            });
        let limit = if group == ResultGroup::Done {
            ENDED_MAX
        } else {
            UNREVOKED_MAX
        };

        let ended = Vec::from_iter(ended);
        if let Some((_, oldest)) = ended.iter().min().filter(|_| ended.len() > limit) {
            self.remove_revocation(&RevocationId::clone(oldest));
        }
    }

    /// Refuses a command if `more` revocations would exceed the limit on running ones. The limit applies to the provider or
    /// connector of `id`, and in earlier releases to the whole cluster. Held revocations and those of derived credentials do not
    /// count.
    pub(crate) fn check_revocation_limit(
        &self,
        id: &CredentialId,
        more: usize,
    ) -> Result<(), Refusal> {
        let provider = self.state.providers.get(&id.provider);
        let own = provider.filter(|_| self.state.has(Feature::LastingRevocations));
        let limit = own.map_or(OPEN_MAX, |_| RUNNING_MAX);

        // Avoids counting in the usual case.
        if self.state.revocations.len() + more <= limit {
            return Ok(());
        }

        let open = self.state.revocations.values().filter(|r| {
            r.is_running()
                && !r.id.credential.key.is_derived()
                && own.is_none_or(|own| (&own.workspace, &own.name) == (&r.workspace, &r.provider))
        });
        crate::apply::provider::check_count("open revocations", open.count() + more, limit)
    }

    pub(crate) fn remove_revocation(&mut self, id: &RevocationId) {
        self.state.revocations.remove(id);
        self.touched.insert(Key::Revocation(id.clone()));
    }

    pub(crate) fn put_revocation(&mut self, revocation: Revocation) {
        let id = revocation.id.clone();
        self.touched.insert(Key::Revocation(id.clone()));
        self.state.revocations.insert(id, Arc::new(revocation));
    }
}

/// The credential's value, if its current refresh minted it. Any other value may come from another issuer, and must not be sent to
/// this one.
pub(super) fn minted_value(credential: &Credential) -> Option<&Value> {
    let refresh = credential.refresh.as_ref()?;
    let value = credential.value.as_ref();

    // The epoch of a refresh is the log position at which it was configured.
    value.filter(|v| v.position.0 > refresh.epoch.0)
}

/// Whether a retry would fail in the same way.
fn is_final(class: FailureClass, work: &Work) -> bool {
    match class {
        FailureClass::GrantRefused | FailureClass::ConfigRefused => true,
        // The refusal may come from a proxy in front of an issuer that is down. An operator can follow up on a provider, but nobody
        // would for a user of a connector, so that revocation keeps trying.
        FailureClass::UnknownRefusal => work.connector.is_none(),
        FailureClass::Unsent
        | FailureClass::Transient
        | FailureClass::Throttled
        | FailureClass::Unclear => false,
    }
}

/// The secrets of the newest *amendment*, a change of the OAuth client that no mint has tested yet. The issuer may already expect
/// them. Empty if they are meant for another client or endpoint.
fn pending_material(refresh: &Refresh) -> BTreeMap<String, Sealed> {
    let amendment = refresh.pending().and_then(|pending| pending.queue.last());
    amendment
        .filter(|new| {
            new.config.has_client_of(&refresh.config)
                && new.config.revoke_url == refresh.config.revoke_url
        })
        .map(|new| new.material.clone())
        .unwrap_or_default()
}
