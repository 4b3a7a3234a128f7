//! The mints that a read of a single token asks for or waits for before it responds. There are four
//! cases:
//! - The token is missing, and a retry or an overdue mint is about to supply it.
//! - The credential is a user's connection, which is minted only on demand.
//! - The issuer revokes the current token with the next mint, and that mint is about to run.
//! - A client needs a longer remaining lifetime than the token has.
//!
//! After each wait, the credential is looked up again, because the caller may have lost access.

use std::sync::Arc;
use std::time::Duration;

use evermint_core::credential::{Credential, Early, EarlyMintRefusal, Phase, Value};
use evermint_core::id::Position;
use evermint_core::time::UnixMs;
use tokio::time::Instant;

use super::bundles::mint_early;
use super::readable::{ReadableCredential, TokenName};
use super::replacement;
use crate::auth::caller::{Call, Caller, Permit};
use crate::error::Error;
use crate::operations::Operations;

/// How long a client waits for a token with a longer lifetime. Then it gets the current one.
const EARLY_MINT_WAIT: Duration = Duration::from_secs(10);

/// Minimum interval at which a waiting read checks changes of other records than its credential.
/// They may end its access, but few do.
const ACCESS_CHECK_INTERVAL: Duration = Duration::from_millis(20);

impl Operations {
    /// Finds the credential of a request that the caller may read. Without a live one, the replica
    /// catches up with the leader first: the credential or its token may be new. If the token
    /// expires before the lifetime that a client needs, one new mint is requested.
    pub(super) async fn current_credential(
        self: &Arc<Self>,
        call: &Call,
        name: &TokenName,
    ) -> Result<(ReadableCredential, Permit), Error> {
        let mut found = self.readable_credential(call, name);
        let now = self.replica.now();
        let is_live = |(found, _): &(ReadableCredential, Permit)| {
            live_value(&found.credential, now).is_some()
        };
        if !found.as_ref().is_ok_and(is_live) {
            self.replica.catch_up_if_possible().await?;
            Box::pin(self.await_missing_token(call, name)).await;
            found = self.readable_credential(call, name);
        }
        let (mut found, permit) = found?;
        if found.credential.is_connection() {
            found = Box::pin(self.await_connection(call, name, found)).await?;
        }
        if self.ends_old_token(&self.state(), &found.credential) {
            found = Box::pin(self.await_replacement(call, name, found)).await?;
        } else if let Caller::Client(client) = &call.caller
            && let Some(needed) = client.config.min_lifetime_ms.map(Duration::from_millis)
        {
            // Rare steps are boxed, so that the future of each request stays small.
            found = Box::pin(self.renew_for(call, name, found, &permit, needed)).await?;
        }
        Ok((found, permit))
    }

    /// Brings the retry forward for a reader that has found no token. Waits for the mint if the
    /// issuer had refused the material, or if the token expired while the cluster was stopped.
    async fn await_missing_token(self: &Arc<Self>, call: &Call, name: &TokenName) {
        let Ok((found, _)) = self.permitted_credential(call, name) else {
            return;
        };
        let credential = &found.credential;
        self.demand(credential);

        let Some(refresh) = &credential.refresh else {
            return;
        };
        if self.is_in_backlog(credential) || refresh.refused_since().is_some() {
            self.await_token(credential).await;
        }
    }

    /// Lets a connection mint if it is time, and waits for that if it has no live token.
    async fn await_connection(
        self: &Arc<Self>,
        call: &Call,
        name: &TokenName,
        found: ReadableCredential,
    ) -> Result<ReadableCredential, Error> {
        let old = &found.credential;
        let now = self.replica.now();
        if live_value(old, now).is_some() {
            self.demand(old);
            return Ok(found);
        }
        self.await_token(old).await;
        let (mut new, _) = self.readable_credential(call, name)?;

        // The previous token has expired, so no replica can serve an older one than this.
        new.is_only = old.value.iter().all(|value| value.is_expired(now))
            && (&new.credential.id, new.credential.generation) == (&old.id, old.generation.next());
        Ok(new)
    }

    /// Waits shortly for the next token if its mint is about to revoke the current one.
    async fn await_replacement(
        &self,
        call: &Call,
        name: &TokenName,
        mut found: ReadableCredential,
    ) -> Result<ReadableCredential, Error> {
        let until = Instant::now() + replacement::WAIT_MAX;
        let old = found.credential.generation;
        while found.credential.generation == old
            && replacement::is_imminent(&self.state(), &found.credential, self.replica.now())
            && Instant::now() < until
            && self.wait_for_change(call, &found, until).await
        {
            found = self.readable_credential(call, name)?.0;
        }
        Ok(found)
    }

    /// Makes a mint due if the token expires too early, and waits for its result. The command names
    /// the generation, so any number of clients and replicas cause one mint.
    async fn renew_for(
        &self,
        call: &Call,
        name: &TokenName,
        mut found: ReadableCredential,
        permit: &Permit,
        needed: Duration,
    ) -> Result<ReadableCredential, Error> {
        let until = Instant::now() + EARLY_MINT_WAIT;
        let old = found.credential.generation;
        let mut requested = false;
        loop {
            let credential = &found.credential;
            let now = self.replica.now();
            let end = credential.value.as_ref().and_then(|v| v.expires_at);
            let is_short = end.is_some_and(|end| end.since(now) < needed);
            if !is_short || credential.generation != old {
                return Ok(found);
            }
            match credential.check_early_mint(old, Early::ShortLived, now) {
                Ok(()) if !requested => {
                    requested = true;
                    let command = mint_early(credential, Early::ShortLived);
                    // Without a leader, the current token is the best one.
                    if self.propose(permit, command).await.is_err() {
                        return Ok(found);
                    }
                }
                Err(EarlyMintRefusal::InProgress) if may_succeed(credential) => {
                    if !self.wait_for_change(call, &found, until).await {
                        return Ok(found);
                    }
                }
                // The issuer's limits do not allow it, or the mint failed.
                Ok(()) | Err(_) => return Ok(found),
            }
            found = self.readable_credential(call, name)?.0;
        }
    }

    /// Waits until this replica has a newer state than `found` is from. Returns `false` after
    /// `until`, when the caller's credentials expire, or when the replica stops or its health
    /// changes, so that the caller can go elsewhere.
    pub(super) async fn wait_for_change(
        &self,
        call: &Call,
        found: &ReadableCredential,
        until: Instant,
    ) -> bool {
        let own_change = self.wakeups.changed(&found.credential.id);
        let next = Position(found.at.0 + 1);
        let left = until.saturating_duration_since(Instant::now());
        let view = &self.replica.view;
        let changed = tokio::select! {
            changed = view.reached(next, left) => changed,
            () = self.shutdown.cancelled() => false,
            () = self.replica.health_changed.notified() => false,
            _ = call.caller.ended(&**view) => false,
        };

        // Only other records have changed. Pause briefly, so that a busy cluster does not make
        // every waiting read check its access after each log entry.
        if changed && self.is_unchanged(&found.credential) {
            let _ = tokio::time::timeout(ACCESS_CHECK_INTERVAL, own_change).await;
        }
        changed
    }

    fn is_unchanged(&self, credential: &Arc<Credential>) -> bool {
        self.state()
            .credentials
            .get(&credential.id)
            .is_some_and(|stored| Arc::ptr_eq(stored, credential))
    }
}

/// The value of a credential, if it has not expired. Clients calculate in whole seconds.
pub(super) fn live_value(credential: &Credential, now: UnixMs) -> Option<&Value> {
    let value = credential.value.as_ref()?;
    let is_live = |end: UnixMs| end.since(now).as_secs() > 0;
    value.expires_at.is_none_or(is_live).then_some(value)
}

/// Whether a mint that is due or running can still succeed at its first attempt.
fn may_succeed(credential: &Credential) -> bool {
    let refresh = credential.refresh.as_ref();
    refresh.is_some_and(|refresh| refresh.failures() == 0)
        && !matches!(credential.phase, Phase::InDoubt(_))
}
