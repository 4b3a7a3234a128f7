//! Derived credentials: narrower tokens from the grant of another credential, their *parent*.
//!
//! A derived credential is a [`Credential`] of its parent's provider and shard, with a key such as
//! `GITHUB_TOKEN~17`. The provider does not list it, and it has no material.
//!
//! If its mints send a refresh token, it has no tickets of its own either. Such a *borrower* is minted
//! under its parent's ticket, so that only one mint at a time uses the refresh token.
//!
//! Some issuers *shrink* a grant: asked for a token with fewer scopes, they also return a refresh
//! token with fewer scopes. `apply/refresh/shrinking.rs` detects that.

use std::sync::Arc;

use crate::attachment::{NarrowBy, Narrowed, NarrowedGrant, Narrowing, SCOPE};
use crate::credential::{Credential, Phase, Refresh, RefreshConfig, Verdict};
use crate::id::{CredentialId, CredentialKey, Position, ProviderId};
use crate::provider::{Provider, Sandbox};
use crate::sandbox_index::Activity;
use crate::state::State;
use crate::strategy::Strategy;
use crate::time::UnixMs;

/// The two credentials of a mint for a derived credential.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Derivation {
    /// The credential that has the configuration and the material; `None` if it was deleted.
    pub parent: Option<Arc<Credential>>,
    /// The derived credential that gets the token.
    pub child: Arc<Credential>,
}

impl RefreshConfig {
    /// The configuration of a credential that is derived from this one. `None` if the narrowing is
    /// for another strategy.
    pub fn narrowed(&self, narrowing: &Narrowing) -> Option<Self> {
        if self.strategy != narrowing.strategy {
            return None;
        }

        let mut config = self.clone();
        config.narrowing = Some(Box::new(narrowing.clone()));
        config.material_ends.clear();

        // An issuer that revokes one token of a grant may revoke the grant (RFC 7009 §2.1).
        if self.strategy.has_long_lived_grant() {
            config.revoke_url.clear();
        }
        if narrowing.by == NarrowBy::TokenExchange {
            config.strategy = Strategy::OAuth2TokenExchange;
        }
        Some(config)
    }

    /// The scopes that a mint asks for.
    pub fn requested_scopes(&self) -> Vec<String> {
        match self.narrowing.as_ref().and_then(|n| n.values.get(SCOPE)) {
            Some(scopes) => scopes.split(' ').map(str::to_owned).collect(),
            None => self.scopes.clone(),
        }
    }
}

impl Refresh {
    /// Whether its issuer has answered a narrowed refresh with a narrowed refresh token.
    pub fn shrinks(&self) -> bool {
        matches!(self.narrowed.as_deref(), Some(NarrowedGrant::Shrunk(_)))
    }

    /// Whether its next mint is the first attempt to find out what a narrowing has done to the
    /// grant.
    pub fn checks_grant(&self) -> bool {
        self.failures() == 0
            && matches!(self.narrowed.as_deref(), Some(NarrowedGrant::Unchecked(_)))
    }

    /// What the refresh with the configuration `next` inherits from this one: the knowledge that
    /// their issuer shrinks grants.
    pub(crate) fn narrowed_at(&self, next: &RefreshConfig) -> Option<Box<NarrowedGrant>> {
        let is_same_issuer =
            (self.config.strategy, &self.config.token_url) == (next.strategy, &next.token_url);
        (self.shrinks() && is_same_issuer).then(|| Box::new(NarrowedGrant::Shrunk(Vec::new())))
    }
}

impl Credential {
    /// Whether it is a derived credential that no client or running sandbox uses. It is not minted,
    /// but its token is kept for the next one.
    pub fn is_unused(&self) -> bool {
        self.refresh
            .as_ref()
            .is_some_and(|refresh| refresh.is_unused)
    }

    /// The narrowing of a derived credential.
    pub fn narrowing(&self) -> Option<&Narrowing> {
        self.refresh.as_ref()?.config.narrowing.as_deref()
    }

    /// Whether it is minted under the tickets of its parent.
    pub fn borrows_tickets(&self) -> bool {
        let mut configs = self.refresh.iter().map(|refresh| &refresh.config);
        configs.any(|c| c.narrowing.is_some() && c.strategy.has_long_lived_grant())
    }

    /// Whether its next ticket can be for a derived credential. After a lost response or a pending
    /// change, the parent mints for itself first, because that mint decides which material is
    /// valid.
    pub fn can_mint_for_children(&self) -> bool {
        self.refresh.as_ref().is_some_and(|refresh| {
            self.phase == Phase::Idle
                && refresh.config.strategy.has_long_lived_grant()
                && refresh.config.narrowing.is_none()
                && !refresh.health().is_final
                && !refresh.is_grant_refused()
                && refresh.lost.is_none()
                && !refresh.shrinks()
                && !refresh.checks_grant()
                && refresh.untested().is_none()
                && refresh.legacy_undo().is_none()
        })
    }
}

/// The credentials that are derived from `parent`.
pub fn children<'a>(
    state: &'a State,
    parent: &'a CredentialId,
) -> impl Iterator<Item = &'a Arc<Credential>> {
    // The keys of the children share a prefix, so they are adjacent in the map.
    let first = parent.with_key(parent.key.derived(Position(0)));
    let rest = state.credentials.range(first..).map(|(_, child)| child);
    rest.take_while(move |child| {
        child.id.provider == parent.provider && child.id.key.base_str() == parent.key.as_str()
    })
}

/// The derived credentials in use that are minted under the tickets of `parent`.
pub fn borrowers<'a>(
    state: &'a State,
    parent: &'a CredentialId,
) -> impl Iterator<Item = &'a Arc<Credential>> {
    children(state, parent).filter(|child| child.borrows_tickets() && !child.is_unused())
}

/// Whether a borrower in use has no valid token, so that a sandbox or a client waits for `parent`
/// to mint one. A misconfigured borrower does not count.
pub fn has_waiting_borrower(state: &State, parent: &CredentialId, now: UnixMs) -> bool {
    borrowers(state, parent).any(|child| {
        child.value.iter().all(|value| value.is_expired(now))
            && child
                .refresh
                .iter()
                .all(|r| r.health().verdict != Verdict::Misconfigured)
    })
}

/// The credential from which `id` is derived.
pub fn parent<'a>(state: &'a State, id: &CredentialId) -> Option<&'a Arc<Credential>> {
    state.credentials.get(&id.parent()?)
}

/// The derived credential that is first in line for a ticket of `parent`.
pub fn next_borrower(state: &State, parent: &Credential) -> Option<Arc<Credential>> {
    if !parent.can_mint_for_children() {
        return None;
    }
    let due = borrowers(state, &parent.id).filter_map(|child| Some((child.due()?.0, child)));
    let first = due.min_by_key(|(at, _)| *at);
    first.map(|(_, child)| Arc::clone(child))
}

/// The parent of a borrower, if it cannot mint for it because it is stopped, refused or in doubt.
pub fn blocking_parent<'a>(state: &'a State, child: &Credential) -> Option<&'a Arc<Credential>> {
    let parent = parent(state, &child.id).filter(|_| child.borrows_tickets())?;
    let refresh = parent.refresh.as_ref()?;
    let is_blocked = refresh.health().is_final
        || refresh.is_grant_refused()
        || refresh.health().verdict == Verdict::InDoubt;
    is_blocked.then_some(parent)
}

/// The credentials that a sandbox or a client gets from `provider`: with a narrowing only the
/// derived one, and otherwise all that the provider lists.
pub fn granted(
    state: &State,
    provider: &Provider,
    narrowed: Option<&Narrowed>,
) -> Vec<Arc<Credential>> {
    match narrowed {
        Some(narrowed) => Vec::from_iter(used(state, provider.id, narrowed).cloned()),
        None => state.credentials_of(provider).cloned().collect(),
    }
}

/// The derived credential that the narrowing of a stored attachment or client refers to. Never the
/// parent, whose key a `Narrowed` has while it is part of a command.
pub fn used<'a>(
    state: &'a State,
    provider: ProviderId,
    narrowed: &Narrowed,
) -> Option<&'a Arc<Credential>> {
    let key = Some(narrowed.key.clone()).filter(CredentialKey::is_derived)?;
    state.credentials.get(&CredentialId { provider, key })
}

/// The derived credentials of a sandbox's attachments.
pub(crate) fn attached_to(sandbox: &Sandbox) -> impl Iterator<Item = CredentialId> {
    sandbox
        .attachments
        .iter()
        .filter_map(|(provider, attachment)| {
            Some(CredentialId {
                provider: *provider,
                key: attachment.narrowed.as_ref()?.key.clone(),
            })
        })
}

/// Whether a sandbox or a client refers to the derived credential. Scans all clients.
pub fn is_used(state: &State, id: &CredentialId) -> bool {
    has_suspended_sandbox(state, id) || is_needed(state, id)
}

/// Like [`is_used`], but ignores suspended sandboxes.
pub(crate) fn is_needed(state: &State, id: &CredentialId) -> bool {
    state.sandbox_index.has_narrowed(id, Activity::Running)
        || state.clients.values().any(|client| client.may_read(id))
}

pub(crate) fn has_suspended_sandbox(state: &State, id: &CredentialId) -> bool {
    state.sandbox_index.has_narrowed(id, Activity::Suspended)
}
