//! Finds out whether an issuer narrows the refresh token together with the access token.
//!
//! Only a whole mint shows that, so one follows the first narrowed mint that could have done harm.

use crate::apply::Tx;
use crate::attachment::{NarrowedGrant, SCOPE};
use crate::connector::LOGIN_SCOPE;
use crate::credential::{Refresh, Verdict};
use crate::granted::Scopes;
use crate::id::CredentialId;
use crate::mint::FailureKind;
use crate::mint::{Failure, FailureClass, SealedMint};
use crate::spent::REFRESH_TOKEN;
use crate::version::Feature;

const REMEDY: &str =
    "log in again, and restrict tasks with `--narrow by=token-exchange` or `--access` instead";

impl Tx<'_> {
    /// Makes the parent due after a mint for `child`, if that may have shrunk its grant.
    pub(super) fn suspect_shrinking(
        &self,
        parent: &mut Refresh,
        child: &CredentialId,
        mint: &SealedMint,
    ) {
        let is_at_risk = parent.narrowed.is_none() && mint.new_material.contains_key(REFRESH_TOKEN);
        if !is_at_risk || !self.state.has(Feature::SparedGrants) {
            return;
        }
        let asked = || {
            self.state
                .credentials
                .get(child)?
                .narrowing()?
                .values
                .get(SCOPE)
                .cloned()
        };
        let Some(left) = answered(mint)
            .cloned()
            .or_else(|| asked().map(Scopes::from))
        else {
            return;
        };
        let configured = parent.config.scopes.join(" ");
        let of_login = parent
            .config
            .material
            .get(LOGIN_SCOPE)
            .filter(|_| configured.is_empty());
        let had = parent
            .granted_scopes()
            .unwrap_or(of_login.unwrap_or(&configured));
        let taken = had.split_whitespace().filter(|scope| !left.covers(scope));
        let taken: Vec<_> = taken.map(str::to_owned).collect();
        if !taken.is_empty() {
            parent.narrowed = Some(Box::new(NarrowedGrant::Unchecked(taken)));
            parent.due_at = parent.due_at.min(self.stamp.at);
        }
    }

    /// Compares the outcome of a whole mint with the scopes that a narrowing has left out, and reports a loss.
    pub(crate) fn check_shrinking(
        &self,
        refresh: &mut Refresh,
        outcome: Result<&SealedMint, &Failure>,
    ) {
        let is_known = refresh.shrinks();
        let Some(NarrowedGrant::Unchecked(taken) | NarrowedGrant::Shrunk(taken)) =
            refresh.narrowed.as_deref()
        else {
            return;
        };
        let mut lost = taken.clone();
        match outcome {
            // An operator can accept the loss, by asking for the remaining scopes.
            Ok(mint) => lost.retain(|scope| {
                answered(mint).is_some_and(|has| !has.covers(scope))
                    && Scopes::new(&refresh.config.scopes)
                        .is_none_or(|asked| !is_known || asked.covers(scope))
            }),
            Err(f)
                if f.class == FailureClass::ConfigRefused
                    && self.kind_of(f) == FailureKind::InvalidScope => {}
            Err(_) => return,
        }
        if !lost.is_empty() {
            let cause = format!(
                "the grant has lost the scopes {}: the issuer narrowed its refresh token together with a task's token",
                lost.join(" ")
            );
            refresh.health = self.health(Verdict::NeedsReauthorization, cause, REMEDY.to_owned());
            refresh.health.is_final = outcome.is_err();
        }
        let shrinks = is_known || !lost.is_empty();
        refresh.narrowed = Some(Box::new(if shrinks {
            NarrowedGrant::Shrunk(lost)
        } else {
            NarrowedGrant::Intact
        }));
    }
}

fn answered(mint: &SealedMint) -> Option<&Scopes> {
    mint.granted.as_ref()?.scopes.as_ref()
}
