//! Revocation at the issuer: deletions and rotations create revocations; shard owners claim and settle them.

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

/// Results displace only those of their own kind, so that a failure stays until somebody has seen it.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Shelf {
    Done,
    Failed,
    Kept,
}

impl Tx<'_> {
    pub(crate) fn revoke_provider(&mut self, command: &RevokeProvider) -> Outcome {
        let id = command.id;
        let Ok(provider) = self.provider(id) else {
            return crate::apply::changed(false);
        };
        let credentials = self.state.credentials_of(&provider).map(Arc::as_ref);
        let mut opened: Vec<_> = credentials.filter_map(|c| self.of_grant(c)).collect();
        let Some(first) = provider.credentials.first() else {
            return self.delete_provider(&DeleteProvider { id });
        };
        if opened.is_empty() {
            return Err(Refusal::NotRevocable(first.clone()));
        }
        self.check_room(&opened[0].id.credential, opened.len())?;
        for credential in self.state.credentials_of(&provider) {
            opened.extend(self.of_replaced(credential));
            opened.extend(self.of_family(&credential.id));
        }
        let done = self.delete_provider(&DeleteProvider { id })?;
        for revocation in opened {
            self.put_revocation(revocation);
        }
        Ok(done)
    }

    pub(crate) fn revoke_refresh(&mut self, command: &RevokeRefresh) -> Outcome {
        let id = &command.credential;
        let known = self.state.credentials.get(id);
        let Some(credential) = known.filter(|c| c.refresh.is_some()).cloned() else {
            return self.delete_refresh(&DeleteRefresh {
                credential: id.clone(),
            });
        };
        let revocation = self
            .of_grant(&credential)
            .ok_or_else(|| Refusal::NotRevocable(id.key.clone()))?;
        self.check_room(id, 1)?;
        self.revoke_family(id);
        for replaced in self.of_replaced(&credential) {
            self.put_revocation(replaced);
        }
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

    /// Makes the next mint due immediately, and marks the current value for revocation after its replacement.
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
        if refresh.config.strategy.has_lasting_grant() {
            return Err(Refusal::GrantAtStake(id.key.clone()));
        }
        self.check_room(id, 1)?;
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

    /// Creates the revocation of a replaced value, if one was requested.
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
        if let Some(revocation) = self.open(id, credential, Target::Value(old.generation), work) {
            self.put_revocation(Revocation {
                asked_at: pending.asked_at,
                ..revocation
            });
        }
    }

    pub(crate) fn claim_revocation(&mut self, command: &ClaimRevocation) -> Outcome {
        let ClaimRevocation {
            revocation: ref id,
            owner,
            session,
            shard_epoch,
            expected_tries,
        } = *command;
        let (mut revocation, mut work) = self.open_revocation(id)?;
        let owns = self
            .state
            .shards
            .get(&revocation.shard)
            .is_some_and(|a| (a.replica, a.session, a.epoch) == (owner, session, shard_epoch));
        if !owns {
            return Err(Refusal::NotOwner);
        }
        let now = self.stamp.at;
        if work.tries != expected_tries || now < work.next_at() {
            return Err(Refusal::RevocationNotDue);
        }
        if work.needless_from.is_some_and(|end| end <= now) {
            return self.end_revocation(revocation, &work, End::Expired);
        }
        if self.withhold(&revocation, None)? {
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

    pub(crate) fn settle_revocation(&mut self, command: &SettleRevocation) -> Outcome {
        let SettleRevocation {
            revocation: ref id,
            tries,
            ref failure,
        } = *command;
        let (mut revocation, mut work) = self.open_revocation(id)?;
        if work.tries != tries {
            return Err(Refusal::RevocationNotDue);
        }
        let Some(claim) = &work.claim else {
            return Ok(Done::Settled);
        };
        let now = self.stamp.at;
        let Some(failure) = failure else {
            if !claim.is_outdated {
                let end = match work.lacks_token {
                    true => End::NotRevoked(FOREIGN_TOKEN.to_owned()),
                    false => End::Revoked,
                };
                return self.end_revocation(revocation, &work, end);
            }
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

    pub(crate) fn renew_revocation(&mut self, command: &RenewRevocation) -> Outcome {
        let (mut revocation, mut work) = self.open_revocation(&command.revocation)?;
        let lifetime =
            crate::refresh::lifetime_ms(&self.settings(), &work.config, command.lifetime_ms);
        work.tokens = vec![command.token.clone()];
        work.token_ends_at = Some(self.stamp.at + Duration::from_millis(lifetime));
        work.material.extend(command.new_material.clone());
        revocation.stage = Stage::Open(work);
        self.put_revocation(revocation);
        Ok(Done::Ok)
    }

    /// A mint that an open revocation waits for has ended: adds its result to the revocation. Returns whether
    /// there is such a revocation.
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

    /// Revokes the token of a derived credential, if its issuer can do that without harm to the grant.
    pub(crate) fn revoke_derived(&mut self, child: &Credential) {
        if let Some(revocation) = self.of_derived(child, None) {
            self.put_revocation(revocation);
        }
    }

    /// The revocations of the tokens that are derived from a grant that is being revoked. Not every issuer ends them
    /// with it.
    pub(crate) fn of_family(&self, parent: &CredentialId) -> Vec<Revocation> {
        // Revoking a derived token may revoke its whole account (RFC 7009 §2.1).
        let grant = self
            .state
            .credentials
            .get(parent)
            .and_then(|parent| self.of_grant(parent));
        if grant.is_some_and(|grant| self.dependent(&grant, Some(parent)).is_some()) {
            return Vec::new();
        }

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
            .filter_map(|child| self.of_derived(child, refresh))
            .collect()
    }

    /// With `parent`, the token goes to the endpoint of that grant.
    fn of_derived(&self, child: &Credential, parent: Option<&Refresh>) -> Option<Revocation> {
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
        // GitHub takes the token itself as the proof.
        let needs_client = narrowing.strategy != Strategy::GitHubAppInstallation;
        let parent = derived::parent(self.state, id).and_then(|p| p.refresh.as_ref());
        let parent = parent.filter(|r| needs_client && r.config.strategy == narrowing.strategy);
        parent
            .map(|r| r.material.clone().into())
            .unwrap_or_default()
    }

    /// Creates the revocation of a credential's grant; `None` if its issuer does not support it.
    pub(crate) fn of_grant(&self, credential: &Credential) -> Option<Revocation> {
        self.revocation_of(credential)
            .filter(|r| r.work().is_some_and(Work::has_endpoint))
    }

    /// Like [`of_grant`](Self::of_grant), also without an endpoint.
    pub(crate) fn revocation_of(&self, credential: &Credential) -> Option<Revocation> {
        let refresh = credential.refresh.as_ref()?;
        let now = self.stamp.at;
        let token = minted_value(credential).filter(|v| !v.is_expired(now));
        let token = token.and_then(|v| v.outputs.get(&credential.id.key));
        let (awaits, due_at) = match &credential.phase {
            Phase::Idle => (None, now),
            // The result of a trial belongs to another grant.
            Phase::Ticketed(_) if credential.is_on_trial() => (None, now),
            // The request may still be running; its result arrives before the ticket expires.
            Phase::Ticketed(ticket) => {
                let ttl = Duration::from_millis(ticket.ttl_ms);
                (Some(ticket.id), now + ttl)
            }
            Phase::InDoubt(doubt) => (Some(doubt.ticket.id), now),
        };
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
        if self.state.has(Feature::SharedGrants) {
            work.token = credential.lasting_token();
        }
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
        self.open(id, credential, Target::Grant, work)
    }

    pub(super) fn new_work(&self, id: &CredentialId, refresh: &Refresh, due_at: UnixMs) -> Work {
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

    pub(super) fn open(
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

    pub(crate) fn open_revocation(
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

    /// Deletes the remaining material, and stores the result.
    pub(crate) fn end_revocation(
        &mut self,
        mut revocation: Revocation,
        work: &Work,
        end: End,
    ) -> Outcome {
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
        // Each task ends such a token. Its result would displace those that operators look for.
        if is_derived && !matches!(end, End::NotRevoked(_)) {
            self.remove_revocation(&revocation.id);
            return Ok(Done::Settled);
        }
        revocation.user.take_if(|_| end == End::Revoked);
        let shelf = self.shelf(&end);
        revocation.stage = Stage::Ended(Ended {
            at: self.stamp.at,
            position: self.stamp.position,
            tries: work.tries,
            end,
        });
        self.put_revocation(revocation);
        self.forget_ended(shelf);
        Ok(Done::Settled)
    }

    fn shelf(&self, end: &End) -> Shelf {
        match end {
            End::NotRevoked(_) if self.state.has(Feature::LastingRevocations) => Shelf::Failed,
            End::Kept(_) => Shelf::Kept,
            End::NotRevoked(_) | End::Revoked | End::Expired => Shelf::Done,
        }
    }

    fn forget_ended(&mut self, shelf: Shelf) {
        let ended = self
            .state
            .revocations
            .iter()
            .filter_map(|(id, r)| match &r.stage {
                Stage::Ended(ended) if self.shelf(&ended.end) == shelf => {
                    Some((ended.position, id))
                }
                Stage::Ended(_) | Stage::Open(_) => None,
            });
        let most = if shelf == Shelf::Done {
            ENDED_MAX
        } else {
            UNREVOKED_MAX
        };
        let ended = Vec::from_iter(ended);
        if let Some((_, oldest)) = ended.iter().min().filter(|_| ended.len() > most) {
            self.remove_revocation(&RevocationId::clone(oldest));
        }
    }

    /// Checks that the provider or connector of a credential may have `more` revocations.
    pub(crate) fn check_room(&self, id: &CredentialId, more: usize) -> Result<(), Refusal> {
        let provider = self.state.providers.get(&id.provider);
        let own = provider.filter(|_| self.state.has(Feature::LastingRevocations));
        let most = own.map_or(OPEN_MAX, |_| RUNNING_MAX);
        if self.state.revocations.len() + more <= most {
            return Ok(());
        }
        let open = self.state.revocations.values().filter(|r| {
            r.is_running()
                && !r.id.credential.key.is_derived()
                && own.is_none_or(|own| (&own.workspace, &own.name) == (&r.workspace, &r.provider))
        });
        crate::apply::provider::check_count("open revocations", open.count() + more, most)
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

/// The value, if the current refresh minted it. Other values must not be sent to its issuer.
pub(super) fn minted_value(credential: &Credential) -> Option<&Value> {
    let refresh = credential.refresh.as_ref()?;
    let value = credential.value.as_ref();
    value.filter(|v| v.position.0 > refresh.epoch.0)
}

/// Whether a retry would fail in the same way.
fn is_final(class: FailureClass, work: &Work) -> bool {
    match class {
        FailureClass::GrantRefused | FailureClass::ConfigRefused => true,
        // The proxy of an issuer that is down answers in such ways, too, and no operator watches a user's disconnect.
        FailureClass::UnknownRefusal => work.connector.is_none(),
        FailureClass::Unsent
        | FailureClass::Transient
        | FailureClass::Throttled
        | FailureClass::Unclear => false,
    }
}

/// The secrets of a pending amendment, unless they are meant for another client or endpoint.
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
