//! Detects issuers that *shrink* a grant: asked for an access token with fewer scopes, they also
//! return a refresh token with fewer scopes.
//!
//! Evermint makes such a narrowed request for a *child* credential, with the refresh token of its
//! *parent*. At such an issuer, that takes scopes away from the parent for good. Only a request
//! with all scopes shows whether it has happened. So one is scheduled immediately after the first
//! narrowed mint that replaces the refresh token.

use crate::apply::Tx;
use crate::attachment::{NarrowedGrant, SCOPE};
use crate::connector::LOGIN_SCOPE;
use crate::credential::Refresh;
use crate::granted::Scopes;
use crate::id::CredentialId;
use crate::legacy_causes::failure_kind;
use crate::mint::{Failure, FailureClass, FailureKind, SealedMint};
use crate::schedule::Obstacle;
use crate::spent::REFRESH_TOKEN;
use crate::version::Feature;

impl Tx<'_> {
    /// Makes the parent due after a mint for `child`, if that may have shrunk its grant.
    pub(super) fn suspect_shrinking(
        &self,
        parent: &mut Refresh,
        child: &CredentialId,
        mint: &SealedMint,
    ) {
        // `narrowed` records what is known about the issuer, so only the first narrowed mint causes
        // a check.
        let is_at_risk = parent.narrowed.is_none() && mint.new_material.contains_key(REFRESH_TOKEN);
        if !is_at_risk || !self.state.has(Feature::ReusedNarrowings) {
            return;
        }

        // The scopes of the child's token are those in the response, or else those that it
        // requested.
        let requested = || {
            let narrowing = self.state.credentials.get(child)?.narrowing()?;
            narrowing.values.get(SCOPE).cloned().map(Scopes::from)
        };
        let Some(remaining) = response_scopes(mint).cloned().or_else(requested) else {
            return;
        };

        // The grant's scopes are those that the issuer reported, or else the configured ones, or
        // else those of the login.
        let configured = parent.config.scopes.join(" ");
        let login_scopes = parent
            .config
            .material
            .get(LOGIN_SCOPE)
            .filter(|_| configured.is_empty());
        let grant_scopes = parent
            .granted_scopes()
            .unwrap_or(login_scopes.unwrap_or(&configured));

        let omitted = grant_scopes
            .split_whitespace()
            .filter(|scope| !remaining.covers(scope));
        let omitted: Vec<_> = omitted.map(str::to_owned).collect();
        if !omitted.is_empty() {
            parent.narrowed = Some(Box::new(NarrowedGrant::Unchecked(omitted)));
            parent.set_schedule(self.scheduler(parent).after_suspicion());
        }
    }

    /// Compares the outcome of a mint with all scopes with the scopes that a narrowed mint left
    /// out, and reports any that are lost.
    pub(crate) fn check_shrinking(
        &self,
        refresh: &mut Refresh,
        outcome: Result<&SealedMint, &Failure>,
    ) {
        let was_known_to_shrink = refresh.shrinks();
        let Some(NarrowedGrant::Unchecked(omitted) | NarrowedGrant::Shrunk(omitted)) =
            refresh.narrowed.as_deref()
        else {
            return;
        };

        let mut lost = omitted.clone();
        match outcome {
            Ok(mint) => {
                // A response that names no scopes has granted those of the request (RFC 6749 §5.1).
                let is_missing = |scope: &str| {
                    response_scopes(mint).is_some_and(|granted| !granted.covers(scope))
                };

                // Once the loss has been reported, an operator can accept it by asking for only the
                // remaining scopes. The first check always reports it.
                let requested = Scopes::new(&refresh.config.scopes);
                let is_accepted = |scope: &str| {
                    was_known_to_shrink
                        && requested
                            .as_ref()
                            .is_some_and(|requested| !requested.covers(scope))
                };
                lost.retain(|scope| is_missing(scope) && !is_accepted(scope));
            }
            // The issuer refuses the full set of scopes, so all that were left out count as lost.
            Err(f)
                if f.class == FailureClass::ConfigRefused
                    && failure_kind(self.state, f) == FailureKind::InvalidScope => {}
            Err(_) => return,
        }

        if !lost.is_empty() {
            let (scopes, mints) = (&lost[..], outcome.is_ok());
            let obstacle = Obstacle::LostScopes { scopes, mints };
            refresh.set_schedule(self.scheduler(refresh).after_obstacle(obstacle));
        }

        // With an empty list, `Shrunk` records that the issuer shrinks grants, but that this one is whole.
        let shrinks = was_known_to_shrink || !lost.is_empty();
        refresh.narrowed = Some(Box::new(if shrinks {
            NarrowedGrant::Shrunk(lost)
        } else {
            NarrowedGrant::Intact
        }));
    }
}

/// The scopes that the issuer named in its response.
fn response_scopes(mint: &SealedMint) -> Option<&Scopes> {
    mint.granted.as_ref()?.scopes.as_ref()
}
