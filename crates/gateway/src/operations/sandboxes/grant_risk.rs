//! Keeps the narrowing of a token from damaging the grant of its provider.
//!
//! One way to narrow a token is to refresh with fewer scopes. Some issuers then reduce the whole
//! grant to those scopes.

use evermint_core::attachment::{GrantEffect, NarrowBy, NarrowSpec, Narrowed};
use evermint_core::credential::{Credential, Verdict};
use evermint_core::derived;
use evermint_core::id::CredentialId;
use evermint_core::provider::Provider;
use evermint_core::state::State;
use evermint_core::suggestion::inert;
use evermint_proto::reason::Reason;
use tokio::time::Instant;

use crate::error::{self, Error};
use crate::operations::Operations;

/// Refuses to narrow with the refresh token of `parent`, for a request that has not chosen that way.
/// It is allowed if the profile calls it safe, or if an earlier narrowing has taken the risk.
pub(super) fn check_grant_risk(
    state: &State,
    parent: &Credential,
    spec: &NarrowSpec,
) -> Result<(), Error> {
    let mut refresh = parent.refresh.iter();
    let is_untried = refresh.any(|r| r.config.strategy.consumes_material() && r.narrowed.is_none())
        && !derived::children(state, &parent.id).any(|child| child.borrows_tickets());
    if !is_untried || spec.grant == Some(GrantEffect::Stays) {
        return Ok(());
    }

    let other = if spec.by.contains(&NarrowBy::TokenExchange) {
        "; `by=token-exchange` avoids the risk, if the issuer supports it"
    } else {
        ""
    };
    let problem = format!(
        "would use the provider's refresh token, and some issuers then narrow the whole grant. If \
         yours does not, add `by=grant`, as in --narrow by=grant{other}"
    );
    Err(error::invalid_field("narrow", &problem))
}

impl Operations {
    /// Waits for the mint that checks a grant after its first narrowing, and fails if the provider's
    /// whole grant has shrunk.
    pub(crate) async fn check_grant_is_whole(
        &self,
        provider: &Provider,
        narrowed: Option<&Narrowed>,
        until: Instant,
    ) -> Result<(), Error> {
        // Only a narrowing that uses up the provider's refresh token can do that.
        let Some(Narrowed { key, narrowing }) = narrowed else {
            return Ok(());
        };
        if narrowing.by != NarrowBy::Grant || !narrowing.strategy.consumes_material() {
            return Ok(());
        }
        let parent = CredentialId {
            provider: provider.id,
            key: key.base(),
        };

        // Keep waiting while the check is outstanding. Then take the status if the grant has
        // shrunk.
        let checked = self.wait_for(until, |state| {
            let credential = state.credentials.get(&parent);
            match credential.and_then(|c| c.refresh.as_ref()) {
                Some(refresh) if refresh.checks_grant() => None,
                refresh => Some(refresh.filter(|r| r.shrinks()).map(|r| r.health().clone())),
            }
        });
        match checked.await.flatten() {
            Some(health) if health.verdict == Verdict::NeedsReauthorization => {
                let (name, cause, remedy) = (&provider.name, inert(&health.cause), &health.remedy);
                let message = format!("provider {name} is attached, but {cause}; {remedy}");
                Err(error::new(Reason::FailedPrecondition, message))
            }
            Some(_) | None => Ok(()),
        }
    }
}
