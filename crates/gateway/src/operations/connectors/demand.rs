//! Mints on demand, and the waits for them.
//!
//! The connection of a user who is idle is not kept minted, so a read has to request its mint and
//! wait for it. A read also brings forward the retry of a failed mint.
//!
//! A *reader* is a sandbox or client that asks for a token. The *backlog* consists of the mints
//! that became due while the cluster was stopped or had no leader. Readers wait for those too.

use std::sync::Arc;
use std::time::Duration;

use evermint_core::command::{Command, DropExpiredTokens, MintOnDemand};
use evermint_core::connector::BATCH_MAX;
use evermint_core::credential::{Credential, Phase, Verdict};
use evermint_core::id::{CredentialId, Position, SandboxId, ShardId};
use evermint_core::priority::READER_WAIT;
use evermint_core::provider::Sandbox;
use evermint_core::state::State;
use evermint_core::time::UnixMs;
use evermint_core::{bundle, derived};
use evermint_runtime::lock;
use futures::StreamExt as _;
use tokio::time::Instant;

use crate::operations::Operations;

/// A reader waits this long after the replica began to stop, which leaves time to answer before
/// connections are closed.
const STOP_WAIT: Duration = Duration::from_secs(4);

/// A replica that has had no leader for this long does not let readers wait.
const LEADER_WAIT: Duration = Duration::from_secs(3);

/// For this long after a replica has gained a leader, the mints that became due in the meantime may
/// still be pending. A single replica holds them back for several seconds.
const BACKLOG_TIME: Duration = Duration::from_secs(20);

/// Time after which a reader asks for a mint again.
const DEMAND_INTERVAL: Duration = Duration::from_secs(1);

/// Nearly all mints start within this time of becoming due, so their readers are not announced.
const ANNOUNCEMENT_DELAY: Duration = Duration::from_millis(500);

/// Interval between searches for expired tokens, and the least time since their expiry.
const DROP_EVERY: Duration = Duration::from_secs(60);

impl Operations {
    /// Requests the next mint of a credential if a read at this time should cause one, and tells its
    /// owner if the reader has no token. Does not wait for the log.
    ///
    /// Returns the time after which a reader who keeps waiting has to call this again, unless the
    /// credential changes first.
    pub(crate) fn demand(self: &Arc<Self>, credential: &Credential) -> Option<Duration> {
        let parent = self.blocking_parent(credential);
        let credential = parent.as_deref().unwrap_or(credential);

        let next_request = self.request_mint(credential);
        let next_announcement = self.announce_reader(credential);
        next_request.into_iter().chain(next_announcement).min()
    }

    /// Lets an overdue mint overtake those whose readers have left. Returns when to do so again.
    fn announce_reader(&self, credential: &Credential) -> Option<Duration> {
        let (due_at, _) = credential.due()?;
        let from = credential
            .lacks_token_from()?
            .max(due_at + ANNOUNCEMENT_DELAY);
        let now = self.replica.now();
        if now < from {
            return Some(from.since(now));
        }

        self.replica.view.announce_reader(&minted_by(credential));
        Some(DEMAND_INTERVAL)
    }

    /// Proposes `MintOnDemand` if it is time. Returns when to check that again.
    fn request_mint(self: &Arc<Self>, credential: &Credential) -> Option<Duration> {
        let refresh = credential.refresh.as_ref()?;

        // Only connections, and credentials whose last mint has failed, mint on demand.
        if refresh.connector().is_none() && refresh.backoff().is_none() {
            return None;
        }

        // A keep-alive that is due waits behind other mints at its issuer, until a reader asks for
        // it. Any other mint is requested once the credential says that it is time.
        let (state, now) = (self.state(), self.replica.now());
        let keep_alive = credential.due().filter(|_| credential.is_keep_alive());
        let is_queued = keep_alive.is_some_and(|(at, _)| at <= now);
        if !is_queued && !credential.is_wanted_at(&state, now) {
            let from = credential
                .wanted_from(&state)
                .or(keep_alive.map(|(at, _)| at))?;
            return (now < from).then(|| from.since(now));
        }

        let id = credential.id.clone();
        let generation = credential.generation;
        // Concurrent readers on this replica share one proposal.
        if lock(&self.demands).insert(id.clone()) {
            let operations = Arc::clone(self);
            tokio::spawn(async move {
                let command = Command::MintOnDemand(MintOnDemand {
                    credential: id.clone(),
                    generation,
                });
                match operations.ports.proposer.propose(command).await {
                    Ok(answer) => drop(operations.replica.reach(answer.position).await),
                    Err(error) => {
                        tracing::debug!(%error, "cannot schedule the mint of a connection yet");
                        tokio::time::sleep(DEMAND_INTERVAL / 2).await;
                    }
                }
                lock(&operations.demands).remove(&id);
            });
        }
        Some(DEMAND_INTERVAL)
    }

    /// Asks the owner of an overdue mint what holds it back.
    pub(crate) async fn why_waiting(&self, credential: &Credential) -> Option<String> {
        let (due_at, _) = credential.due()?;
        if self.replica.now() < due_at {
            return None;
        }
        self.replica.view.why_waiting(&minted_by(credential)).await
    }

    /// The parent that has to mint before the narrowed `credential` can.
    fn blocking_parent(&self, credential: &Credential) -> Option<Arc<Credential>> {
        if !credential.is_derived() {
            return None;
        }
        derived::blocking_parent(&self.state(), credential).cloned()
    }

    /// [`demand`](Self::demand) for all credentials of a sandbox.
    pub(crate) fn demand_all(self: &Arc<Self>, sandbox: SandboxId) -> Option<Duration> {
        let inputs = bundle::inputs(&self.state(), sandbox)?;
        inputs.credentials().filter_map(|c| self.demand(c)).min()
    }

    /// Whether the token has expired while the cluster was stopped or had no leader, so that its
    /// mint is about to run.
    pub(crate) fn is_in_backlog(&self, credential: &Credential) -> bool {
        // Over HTTP, a token is not served in its last second.
        let soon = self.replica.now() + Duration::from_secs(1);
        self.replica.view.contact_duration() < BACKLOG_TIME
            && !credential.is_connection()
            && credential.value.iter().any(|value| value.is_expired(soon))
            && credential
                .refresh
                .iter()
                .any(|refresh| refresh.failures() == 0)
    }

    /// Waits for the tokens of a sandbox that are [in the backlog](Self::is_in_backlog).
    async fn await_backlog(self: &Arc<Self>, sandbox: SandboxId) {
        // Several voters mint without delay. A slow issuer must not hold up the whole bundle there,
        // or a client would time out at one replica after the other.
        let view = &self.replica.view;
        if view.contact_duration() >= BACKLOG_TIME || view.resumed_alone_at().is_none() {
            return;
        }
        let Some(inputs) = bundle::inputs(&self.state(), sandbox) else {
            return;
        };

        let overdue = inputs.credentials().filter(|c| self.is_in_backlog(c));
        let waits = Vec::from_iter(overdue.map(|c| self.await_token(c)));
        futures::future::join_all(waits).await;
    }

    /// Lets the connections of a sandbox mint if it is time, and waits for the tokens that are
    /// about to be minted.
    pub(crate) async fn await_tokens(self: &Arc<Self>, sandbox: &Sandbox) {
        self.await_backlog(sandbox.id).await;
        if sandbox.user.is_none() {
            return;
        }

        self.demand_all(sandbox.id);
        let state = self.state();
        let now = self.replica.now();
        let connections = state.connections_in(sandbox);
        let lacking = connections.filter(|c| c.value.iter().all(|value| value.is_expired(now)));
        let lacking: Vec<_> = lacking.cloned().collect();
        drop(state);

        let waits = lacking.iter().map(|connection| {
            tokio::time::timeout(bundle_wait(connection, now), self.await_token(connection))
        });
        futures::future::join_all(waits).await;
    }

    /// Waits until a credential has a newer token than in `old`, the version that the reader has
    /// found, and requests its mint meanwhile. Gives up after [`READER_WAIT`], without a leader, when
    /// the owner turns the reader away, or when the next attempt is not [worth waiting for](is_worth_waiting).
    pub(crate) async fn await_token(self: &Arc<Self>, old: &Credential) {
        let view = &self.replica.view;
        let until = Instant::now() + READER_WAIT;
        let mut turned_away = view
            .turned_away()
            .filter(|ids| std::future::ready(ids.contains(&old.id)));
        let mut stopped = std::pin::pin!(async {
            self.shutdown.cancelled().await;
            tokio::time::sleep(STOP_WAIT).await;
        });
        loop {
            // Created before the state is read, so that no change in between is missed.
            let own_change = self.wakeups.changed(&old.id);
            let state = self.state();
            let credential = state.credentials.get(&old.id);
            let (now, left) = (
                self.replica.now(),
                until.saturating_duration_since(Instant::now()),
            );
            let awaited = credential.filter(|c| is_worth_waiting(&state, old, c, now, left));
            let Some(credential) = awaited else {
                return;
            };
            if left.is_zero() || view.without_leader() >= LEADER_WAIT {
                return;
            }

            let next_demand = self.demand(credential).unwrap_or(DEMAND_INTERVAL);
            let next = Position(state.meta.position.0 + 1);
            drop(state);

            // During an outage, thousands of readers wait here. The entries about other
            // credentials must not wake them all.
            let wait = left.min(next_demand).min(DEMAND_INTERVAL);
            let changed = async {
                view.reached(next, wait).await;
                own_change.await;
            };
            tokio::select! {
                _ = tokio::time::timeout(wait, changed) => {}
                _ = turned_away.next() => return,
                () = &mut stopped => return,
            }
        }
    }

    /// Removes the expired tokens of connections, which can be most of their size. Never returns.
    pub(crate) async fn drop_expired_tokens(&self) {
        loop {
            tokio::time::sleep(DROP_EVERY).await;
            let (state, (me, _)) = (self.state(), self.replica.view.identity());
            // Only the owner of the first shard does this, so that the replicas do not repeat each
            // other's commands.
            let owner = state.shards.get(&ShardId(0));
            if state.connection_count() == 0 || owner.is_none_or(|owner| owner.replica != me) {
                continue;
            }
            let before = self.replica.now().minus(DROP_EVERY);
            let expired = state.connections_expiring(UnixMs(0)..=before);
            let expired: Vec<_> = expired.map(|credential| credential.id.clone()).collect();
            drop(state);
            for batch in expired.chunks(BATCH_MAX) {
                let credentials = batch.to_vec();
                let command = Command::DropExpiredTokens(DropExpiredTokens { credentials });
                if let Err(error) = self.ports.proposer.propose(command).await {
                    tracing::debug!(%error, "cannot remove expired tokens yet");
                    break;
                }
            }
        }
    }
}

/// The credential whose actor mints for `credential`: its parent, if it borrows tickets.
fn minted_by(credential: &Credential) -> CredentialId {
    match credential.id.parent() {
        Some(parent) if credential.borrows_tickets() => parent,
        Some(_) | None => credential.id.clone(),
    }
}

/// How much longer a bundle waits for the mint of one of its connections.
///
/// The time counts from the start of the mint, not of the read. Agents give up on a read sooner and
/// try again, so a mint that hangs would otherwise withhold all their other tokens.
fn bundle_wait(connection: &Credential, now: UnixMs) -> Duration {
    let began = match (connection.ticket(), &connection.refresh) {
        (Some(ticket), _) => ticket.granted_at,
        // An earlier reader has requested the mint, and it is still queued.
        (None, Some(refresh)) if !connection.is_keep_alive() => refresh.due_at().min(now),
        (None, _) => now,
    };
    (began + READER_WAIT).since(now)
}

/// Whether a reader that has found `old` without a token keeps waiting, now that the credential is
/// `current`.
///
/// A reader waits for a first attempt, and for one retry of refused material, because an app that is
/// told to send its user to a login will not ask again. It also waits for one retry after an outage,
/// unless that is running already and may hang. If the outage goes on, the owner turns it away. After
/// a rate limit, it waits for the retries that come in the time that it has `left`.
fn is_worth_waiting(
    state: &State,
    old: &Credential,
    current: &Credential,
    now: UnixMs,
    left: Duration,
) -> bool {
    let Some((before, refresh)) = old.refresh.as_ref().zip(current.refresh.as_ref()) else {
        return false;
    };
    let is_blocked = refresh.health().is_final || matches!(current.phase, Phase::InDoubt(_));
    if is_blocked || current.generation != old.generation {
        return false;
    }
    if refresh.failures() == 0 {
        return true;
    }
    if refresh.health().verdict == Verdict::Throttled {
        return refresh.due_at() < now + left;
    }

    let is_retry_imminent = refresh.due_at() <= now || current.is_wanted_at(state, now);
    let is_after_outage =
        before.backoff().is_some() && old.phase == Phase::Idle && !old.has_lost_mint();
    (refresh.refused_since().is_some() || is_after_outage)
        && refresh.failures() == before.failures()
        && is_retry_imminent
}
