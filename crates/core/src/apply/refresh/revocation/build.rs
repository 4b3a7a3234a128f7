//! Builds a new revocation from a credential: it chooses the tokens to revoke, and copies the
//! secrets that the requests to the issuer will need after the credential is gone. The
//! [parent module](super) explains the terms, and decides when to store the result.

use std::collections::BTreeMap;
use std::time::Duration;

use crate::apply::Tx;
use crate::credential::{Credential, Phase, Refresh, Value};
use crate::derived;
use crate::id::CredentialId;
use crate::profile::revocation::TokenKind;
use crate::revocation::{Revocation, RevocationId, Stage, Target, Work};
use crate::secret::Sealed;
use crate::strategy::Strategy;
use crate::time::UnixMs;
use crate::version::Feature;

impl Tx<'_> {
    /// Builds the revocations for the tokens of all credentials that are derived from `parent`,
    /// whose grant is being revoked. Not every issuer revokes them together with the grant.
    pub(crate) fn family_revocations(&self, parent: &CredentialId) -> Vec<Revocation> {
        // Revoking a derived token may revoke the whole grant (RFC 7009 §2.1), so send none while
        // another credential depends on it.
        let stored = self.state.credentials.get(parent);
        let grant = stored.and_then(|parent| self.grant_revocation(parent));
        if grant.is_some_and(|grant| self.dependent_credential(&grant, Some(parent)).is_some()) {
            return Vec::new();
        }

        // The grant ends anyway, so derived tokens may use the parent's endpoint, unless that takes
        // only refresh tokens.
        let refresh = stored.and_then(|parent| parent.refresh.as_ref());
        let refresh = refresh.filter(|r| {
            self.state.has(Feature::RevocationRetries)
                && r.config.strategy == Strategy::OAuth2RefreshToken
                && r.config.revocation.token != Some(TokenKind::Refresh)
        });
        let children = derived::children(self.state, parent);
        children
            .filter_map(|child| self.derived_revocation(child, refresh))
            .collect()
    }

    /// Builds the revocation of a derived credential's token; `None` without a token or an
    /// endpoint. With `parent`, the token is sent to the parent's revocation endpoint.
    pub(super) fn derived_revocation(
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

    /// The material with which a token is revoked: for a derived credential, that of its parent's
    /// client.
    pub(super) fn revocation_material(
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

    /// Builds the revocation of a credential's grant; `None` if its issuer has no revocation
    /// endpoint.
    pub(crate) fn grant_revocation(&self, credential: &Credential) -> Option<Revocation> {
        self.revocation_of(credential)
            .filter(|r| r.work().is_some_and(Work::has_endpoint))
    }

    /// Builds the revocation of a credential's grant and current token, whether or not there is an
    /// endpoint, and without storing it. `None` if the credential has no refresh.
    pub(crate) fn revocation_of(&self, credential: &Credential) -> Option<Revocation> {
        let refresh = credential.refresh.as_ref()?;
        let now = self.stamp.at;
        let token = minted_value(credential).filter(|v| !v.is_expired(now));
        let token = token.and_then(|v| v.outputs.get(&credential.id.key));

        // If a mint is unfinished, the revocation `awaits` its ticket, so that `revoke_late` can
        // add the tokens that it returns.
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

        // With this feature, the result says when a valid token could not be included
        // (`lacks_token`), and no request is sent if nothing valid is left to revoke
        // (`needless_from`).
        let counts_values = self.state.has(Feature::RevocationOfValues);
        let is_live = credential.value.as_ref().map(|v| !v.is_expired(now));
        // Without a long-lived grant, only the token can be revoked.
        let has_ended = is_live == Some(false)
            && awaits.is_none()
            && !refresh.config.strategy.has_long_lived_grant();

        let mut work = Work {
            tokens: token.cloned().into_iter().collect(),
            lacks_token: counts_values && is_live == Some(true) && token.is_none(),
            awaits,
            needless_from: (counts_values && has_ended).then_some(now),
            ..self.new_work(&credential.id, refresh, due_at)
        };

        // This hash of the grant's token identifies other credentials that hold the same grant.
        if self.state.has(Feature::SharedGrants) {
            work.token = credential.non_rotating_token();
        }

        // Retries can outlast the access token, so its expiry is recorded. A derived credential has
        // nothing else to revoke after that.
        if work.retries_for_days && token.is_some() {
            work.token_ends_at = credential.value.as_ref().and_then(|v| v.expires_at);
            work.needless_from = work
                .token_ends_at
                .filter(|_| credential.is_derived() && awaits.is_none());
        }

        let id = RevocationId {
            credential: credential.id.clone(),
            asked: self.stamp.position,
        };
        let mut revocation = self.new_revocation(id, credential, Target::Grant, work)?;
        revocation.has_lost_mint = self.state.has(Feature::LateResponses)
            && refresh.config.strategy.consumes_material()
            && (refresh.lost.is_some() || awaits.is_some());
        Some(revocation)
    }

    /// Returns the work for a revocation at the issuer of `refresh`, without any tokens yet.
    pub(in crate::apply::refresh) fn new_work(
        &self,
        id: &CredentialId,
        refresh: &Refresh,
        due_at: UnixMs,
    ) -> Work {
        let retries_for_days = self.state.has(Feature::RevocationRetries);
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
            retries_for_days,
            is_held: false,
            connector: refresh.connector().filter(|_| retries_for_days),
            token_ends_at: None,
            account: refresh.account().map(str::to_owned),
            token: None,
            is_deferred: false,
            pending_material: pending_material(refresh),
        };
        work.start_at(due_at);
        work
    }

    /// Builds an open revocation without storing it; `None` if the credential's provider does not
    /// exist.
    pub(in crate::apply::refresh) fn new_revocation(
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
            user: provider.user().filter(|_| work.retries_for_days).cloned(),
            resumed: None,
            has_lost_mint: false,
            stage: Stage::Open(Box::new(work)),
        })
    }
}

/// The credential's value, if its current refresh minted it. Any other value may come from another
/// issuer, and must not be sent to this one.
pub(in crate::apply::refresh) fn minted_value(credential: &Credential) -> Option<&Value> {
    let refresh = credential.refresh.as_ref()?;
    let value = credential.value.as_deref();

    // The epoch of a refresh is the log position at which it was configured.
    value.filter(|v| v.position.0 > refresh.epoch.0)
}

/// The secrets of the newest *amendment*, a change of the OAuth client that no mint has tested yet.
/// The issuer may already expect them. Empty if they are meant for another client or endpoint.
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
