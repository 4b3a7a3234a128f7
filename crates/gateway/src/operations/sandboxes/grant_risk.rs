//! Warns when narrowing a token can damage the grant of its provider.
//!
//! One way to narrow a token is to refresh with fewer scopes. Some issuers then reduce the whole
//! grant to those scopes.

use evermint_core::attachment::{NarrowBy, Narrowed};
use evermint_core::credential::Verdict;
use evermint_core::derived;
use evermint_core::id::{CredentialId, ProviderId};
use evermint_core::provider::Provider;
use evermint_core::state::State;
use evermint_core::suggestion::inert;
use evermint_proto::reason::Reason;
use tokio::time::Instant;

use crate::error::{self, Error};
use crate::operations::Operations;
use crate::operations::resources::Stored;

impl Operations {
    /// Returns a warning if this is the first narrowing that uses a provider's refresh token, and
    /// neither the profile nor an earlier narrowing tells how the issuer reacts. `before` is the
    /// state without this narrowing.
    pub(crate) fn narrowing_risk(
        &self,
        before: &State,
        provider: ProviderId,
        narrowed: Option<&Narrowed>,
    ) -> Option<String> {
        let parent = before
            .credentials
            .get(&consumed_credential(provider, narrowed?)?)?;
        let provider = before.providers.get(&provider)?;
        let is_known = parent.refresh.as_ref()?.narrowed.is_some()
            || self
                .profile_of(provider)?
                .profile()
                .spec_of(parent)?
                .narrow
                .grant
                .is_some();
        let is_first = !derived::children(before, &parent.id).any(|child| child.borrows_tickets());

        (is_first && !is_known).then(|| {
            format!(
                "this narrowing uses the refresh token of provider {}: some issuers then narrow \
                 the whole grant, and a lost response can invalidate the grant; `--narrow \
                 by=token-exchange` avoids both risks if the issuer supports it",
                provider.name
            )
        })
    }

    /// [`narrowing_risk`](Self::narrowing_risk) for all narrowings of a sandbox or a client.
    pub(crate) fn narrowing_risks(&self, before: &State, object: &Stored<'_>) -> Vec<String> {
        let risk = |provider, narrowed: &Option<_>| {
            self.narrowing_risk(before, provider, narrowed.as_ref())
        };
        match object {
            Stored::Sandbox(sandbox) => sandbox
                .attachments
                .iter()
                .filter_map(|(id, a)| risk(*id, &a.narrowed))
                .collect(),
            Stored::Client(client) => client
                .config
                .credentials
                .iter()
                .filter_map(|b| risk(b.provider, &b.narrowed))
                .collect(),
            _ => Vec::new(),
        }
    }

    /// Fails if a narrowing turns out to have narrowed the provider's whole grant.
    pub(crate) async fn check_grant_is_whole(
        &self,
        provider: &Provider,
        narrowed: Option<&Narrowed>,
        until: Instant,
    ) -> Result<(), Error> {
        let Some(loss) = self.narrowing_loss(provider.id, narrowed, until).await else {
            return Ok(());
        };
        let message = format!("provider {} is attached, but {loss}", provider.name);
        Err(error::new(Reason::FailedPrecondition, message))
    }

    /// Waits for the mint that checks a grant after its first narrowing. Returns cause and remedy
    /// if the grant has shrunk.
    async fn narrowing_loss(
        &self,
        provider: ProviderId,
        narrowed: Option<&Narrowed>,
        until: Instant,
    ) -> Option<String> {
        let parent = consumed_credential(provider, narrowed?)?;

        // Keep waiting while the check is outstanding. Then take the status if the grant has
        // shrunk.
        let checked = self.wait_for(until, |state| {
            match state
                .credentials
                .get(&parent)
                .and_then(|p| p.refresh.as_ref())
            {
                Some(refresh) if refresh.checks_grant() => None,
                refresh => Some(refresh.filter(|r| r.shrinks()).map(|r| r.health().clone())),
            }
        });
        let health = checked.await??;
        (health.verdict == Verdict::NeedsReauthorization)
            .then(|| format!("{}; {}", inert(&health.cause), health.remedy))
    }
}

/// The credential whose refresh token the mints of a narrowing use up.
fn consumed_credential(
    provider: ProviderId,
    Narrowed { key, narrowing }: &Narrowed,
) -> Option<CredentialId> {
    let spends = narrowing.by == NarrowBy::Grant && narrowing.strategy.consumes_material();
    spends.then(|| CredentialId {
        provider,
        key: key.base(),
    })
}
