//! Reads of bundles, which contain live tokens. A reader never sees an older bundle than its last
//! one, whichever replica it reads from.
//!
//! A *reader* is usually the agent of a sandbox. It reads the bundle once or *watches* it, and
//! reports tokens that an API has refused. A bundle's *revision* identifies its content, and the
//! *staleness* is the time since a leader last confirmed this replica's state.

use std::sync::Arc;
use std::time::Duration;

use evermint_core::bundle;
use evermint_core::command::{Access, Command, Kind, MintEarly, RecordAccess};
use evermint_core::credential::{Credential, Early, EarlyMintRefusal};
use evermint_core::id::{CredentialKey, Generation, Name, Position, SandboxId, Workspace};
use evermint_core::provider::Sandbox;
use evermint_core::refused_key::KeyOutcome;
use evermint_core::state::State;
use evermint_core::time::UnixMs;
use evermint_core::time::millis;
use evermint_metrics::Counted;
use evermint_proto::v1;
use evermint_proto::v1::encoded;
use tokio::time::Instant;

use crate::auth::caller::{Call, Caller, Permit};
use crate::auth::roles::Role;
use crate::bundle::cache;
use crate::error::{self, Error};
use crate::operations::Operations;
use crate::operations::sandboxes::ownership::check_may_use;

/// The sandbox that a request names, by name or id.
pub(crate) struct SandboxName {
    pub(crate) workspace: Workspace,
    /// A name, or an id in text form.
    pub(crate) name: Name,
}

/// A token that an API has refused, or a refused key that works again.
pub(crate) struct TokenReport {
    pub(crate) provider: Name,
    pub(crate) key: CredentialKey,
    pub(crate) generation: Generation,
    /// The API as the sandbox names it; may be empty.
    pub(crate) origin: String,
    pub(crate) is_accepted: bool,
}

impl Operations {
    /// Reads a bundle: a sandbox its own one, an editor that of any sandbox in its workspace, a runner
    /// that of a sandbox that it has created. `None` stands for the calling sandbox.
    pub(crate) async fn read_bundle(
        self: &Arc<Self>,
        call: &Call,
        sandbox: Option<&SandboxName>,
        request: &v1::GetBundleRequest,
    ) -> Result<encoded::GetBundleResponse, Error> {
        if request.consistent {
            self.replica.catch_up().await?;
        }
        self.replica
            .admit_reader(Position(request.min_generation))
            .await?;
        let (sandbox, permit) = self.readable_sandbox(call, sandbox).await?;
        let not_found = || error::not_found(Kind::Sandbox, &sandbox.name);
        self.record_read(&call.caller, &permit, sandbox.id).await?;
        Box::pin(self.await_tokens(&sandbox)).await;
        let bundle = self.bundles.current(sandbox.id).ok_or_else(not_found)?;
        if bundle.lacks_token {
            self.demand_all(sandbox.id);
        }

        // Checked after the bundle was read: the replica may have lost contact meanwhile.
        let staleness = self.replica.check_staleness()?;
        call.caller.check(&*self.replica.view)?;
        let now = self.replica.now();
        let good_until = now + Duration::from_millis(request.min_ttl_ms);
        if request.min_ttl_ms > 0 {
            self.renew_early(permit, sandbox.id, good_until);
        }
        let expiring = bundle.ends.iter().filter(|(_, end)| *end < good_until);

        Ok(encoded::GetBundleResponse {
            expiring: expiring.map(|(credential, _)| credential.clone()).collect(),
            bundle: Some(bundle.bytes.clone()),
            staleness_ms: millis(staleness),
            server_time_ms: now.0,
            no_leader: self.replica.lacks_leader(),
        })
    }

    /// Starts a watch of a bundle. `known_revision` is that of the bundle that the reader has;
    /// empty if it has none.
    pub(crate) async fn watch_bundle(
        self: &Arc<Self>,
        call: Call,
        sandbox: Option<&SandboxName>,
        min_position: Position,
        known_revision: String,
    ) -> Result<BundleWatcher, Error> {
        self.replica.admit_reader(min_position).await?;
        let (sandbox, permit) = self.readable_sandbox(&call, sandbox).await?;
        let not_found = || error::not_found(Kind::Sandbox, &sandbox.name);
        let bundles = self.bundles.watch(sandbox.id).ok_or_else(not_found)?;
        self.record_read(&call.caller, &permit, sandbox.id).await?;
        Box::pin(self.await_tokens(&sandbox)).await;

        Ok(BundleWatcher {
            operations: Arc::clone(self),
            sandbox: sandbox.id,
            has_user: sandbox.user.is_some(),
            caller: call.caller,
            bundles,
            sent_revision: known_revision,
            sent_generation: None,
            next_heartbeat: Instant::now(),
            had_lost_leader: false,
            was_overloaded: false,
            _counted: Counted::new(&self.ports.metrics.watch_streams),
        })
    }

    /// Handles a sandbox's report that an API has refused a token, normally by making the next mint
    /// due. Returns the credential, and the reason if the report has not made a mint due.
    pub(crate) async fn report_token(
        self: &Arc<Self>,
        call: &Call,
        sandbox: Option<&SandboxName>,
        report: TokenReport,
    ) -> Result<(Arc<Credential>, Result<(), EarlyMintRefusal>), Error> {
        let (sandbox, permit) = self.readable_sandbox(call, sandbox).await?;
        let used = |state: &State| {
            let inputs = bundle::inputs(state, sandbox.id)?;
            let mut attached = inputs.attached.into_iter();
            let provider = attached.find(|a| a.provider.name == report.provider)?;
            let mut credentials = provider.credentials.into_iter();
            credentials.find(|c| provider.attachment.variable(&c.id.key) == report.key)
        };

        // A sandbox that knows a newer generation has read it from another replica, so `find`
        // catches up with the leader.
        let known = |state: &State| used(state).filter(|c| c.generation >= report.generation);
        let credential = self.replica.find(known).await?;
        let credential =
            credential.ok_or_else(|| error::not_found(Kind::Credential, &report.key))?;

        // A key is a value that Evermint cannot mint, such as a static API key. Reports about keys
        // only raise or clear a warning, and may run the key's command.
        if credential.is_key() || report.is_accepted {
            let outcome = if credential.generation != report.generation {
                Err(EarlyMintRefusal::Superseded)
            } else if report.is_accepted {
                self.report_key(&permit, &credential, KeyOutcome::Accepted);
                Err(EarlyMintRefusal::Static)
            } else {
                self.report_refused_key(&permit, &credential, &report.origin)
            };
            return Ok((credential, outcome));
        }

        self.demand(&credential);

        let now = self.replica.now();
        let outcome = match credential.check_early_mint(report.generation, Early::Rejected, now) {
            // A mint in progress may be one in doubt, whose retry the report brings forward.
            Ok(()) | Err(EarlyMintRefusal::NotBefore(_) | EarlyMintRefusal::InProgress) => {
                self.accept_report(&permit, &credential).await?
            }
            refused => refused,
        };
        Ok((credential, outcome))
    }

    /// Resolves the sandbox and checks that the caller may read its tokens. The returned sandbox,
    /// not the name, is what the caller may read.
    pub(crate) async fn readable_sandbox(
        &self,
        call: &Call,
        named: Option<&SandboxName>,
    ) -> Result<(Arc<Sandbox>, Permit), Error> {
        let is_running = |sandbox: &Arc<Sandbox>| !sandbox.is_expired(self.replica.now());

        // The token identifies the sandbox, whichever workspace the request names.
        if let Ok((claims, permit)) = call.require_sandbox() {
            let own = |state: &State| state.sandboxes.get(&claims.sandbox).cloned();
            let is_named = |sandbox: &Arc<Sandbox>| {
                named.is_none_or(|named| {
                    named.name == sandbox.name
                        || named.name.as_str().parse().ok() == Some(sandbox.id)
                })
            };
            let own = self
                .replica
                .find(own)
                .await?
                .filter(is_running)
                .filter(is_named);
            let denied = || error::denied("a sandbox may read its own bundle, and no other");
            return Ok((own.ok_or_else(denied)?, permit));
        }

        let Some(named) = named else {
            return Err(error::denied("this method requires a sandbox principal"));
        };
        let look_up = |state: &State| {
            let by_id = named.name.as_str().parse::<SandboxId>().ok();
            let by_id = by_id.and_then(|id| state.sandboxes.get(&id));
            let found = by_id.or_else(|| state.sandbox_named(&named.workspace, &named.name));
            found.cloned()
        };
        let found = self.replica.find(look_up).await?.filter(is_running);

        // An id can name a sandbox in another workspace than the request does.
        let workspace = found.as_ref().map_or(&named.workspace, |s| &s.workspace);
        let permit = call.require(Role::Runner, workspace)?;
        let sandbox = found.ok_or_else(|| error::not_found(Kind::Sandbox, &named.name))?;
        check_may_use(call, &sandbox)?;
        Ok((sandbox, permit))
    }

    /// Records that an operator read live tokens.
    async fn record_read(
        self: &Arc<Self>,
        caller: &Caller,
        permit: &Permit,
        sandbox: SandboxId,
    ) -> Result<(), Error> {
        if !matches!(caller, Caller::Operator(_)) {
            return Ok(());
        }
        let access = Access::BundleRead;
        let command = Command::RecordAccess(RecordAccess { sandbox, access });
        Box::pin(self.record_access(permit, command)).await
    }

    /// Makes tokens of the sandbox due that expire before `good_until`, as far as their issuers'
    /// limits allow. The read does not wait for it.
    fn renew_early(self: &Arc<Self>, permit: Permit, sandbox: SandboxId, good_until: UnixMs) {
        let Some(inputs) = bundle::inputs(&self.state(), sandbox) else {
            return;
        };

        let now = self.replica.now();
        let due = inputs.credentials().filter(|c| {
            let end = c.value.as_ref().and_then(|v| v.expires_at);
            end.is_some_and(|end| end < good_until)
                && !self.ends_old_token(&self.state(), c)
                && c.check_early_mint(c.generation, Early::ShortLived, now)
                    .is_ok()
        });

        for credential in due {
            let command = mint_early(credential, Early::ShortLived);
            let operations = Arc::clone(self);
            let permit = permit.clone();
            tokio::spawn(async move {
                if let Err(error) = operations.propose(&permit, command).await {
                    tracing::debug!(%error, "cannot schedule an early mint");
                }
            });
        }
    }
}

/// The command that replaces the credential's current generation before it is due.
pub(crate) fn mint_early(credential: &Credential, early: Early) -> Command {
    Command::MintEarly(MintEarly {
        credential: credential.id.clone(),
        generation: credential.generation,
        early,
    })
}

/// A watch of one bundle. It has no queue: a slow reader gets the newest bundle and misses those in
/// between.
pub(crate) struct BundleWatcher {
    operations: Arc<Operations>,
    sandbox: SandboxId,
    /// Whether the sandbox can have connections, which the watch keeps minted.
    has_user: bool,
    /// Checked again before each message: a watch ends when the caller's credentials expire.
    caller: Caller,
    bundles: cache::Watch,
    /// The revision of the bundle that the reader has.
    sent_revision: String,
    /// Its generation; `None` if the reader has it from an earlier watch.
    sent_generation: Option<Position>,
    next_heartbeat: Instant,
    /// Whether the replica had lost its leader at the time of the last message.
    had_lost_leader: bool,
    /// Whether the last message has reported an overload.
    was_overloaded: bool,
    _counted: Counted,
}

impl BundleWatcher {
    /// Waits for the next message. A heartbeat has no bundle.
    ///
    /// # Errors
    /// The reason why the watch ends.
    pub(crate) async fn next(&mut self) -> Result<encoded::WatchBundleResponse, Error> {
        self.wait().await.inspect_err(|error| {
            tracing::debug!(sandbox = %self.sandbox, %error, "watch ended");
        })
    }

    async fn wait(&mut self) -> Result<encoded::WatchBundleResponse, Error> {
        let operations = Arc::clone(&self.operations);
        let replica = &operations.replica;
        loop {
            // Created before the checks, so that no change in between is missed.
            let health_changed = replica.health_changed.notified();
            if operations.shutdown.is_cancelled() {
                return Err(error::shutting_down());
            }
            let until_expiry = self.caller.check(&*replica.view)?;
            let staleness = replica.check_staleness()?;
            let Some(newest) = self.bundles.current() else {
                return Err(error::not_found(Kind::Sandbox, self.sandbox));
            };
            let next_demand = if self.has_user || newest.lacks_token {
                operations.demand_all(self.sandbox)
            } else {
                None
            };
            let is_sent = self.sent_revision == newest.revision
                && self
                    .sent_generation
                    .is_none_or(|sent| sent == newest.generation);
            let has_lost_leader = replica.has_lost_leader();
            let is_overloaded = replica.is_overloaded();
            let has_news = !is_sent
                || has_lost_leader != self.had_lost_leader
                || is_overloaded && !self.was_overloaded;
            if has_news || self.next_heartbeat <= Instant::now() {
                self.had_lost_leader = has_lost_leader;
                self.was_overloaded = is_overloaded;
                self.next_heartbeat = Instant::now() + replica.limits.heartbeat;
                self.sent_revision.clone_from(&newest.revision);
                self.sent_generation = Some(newest.generation);
                return Ok(encoded::WatchBundleResponse {
                    bundle: (!is_sent).then(|| newest.bytes.clone()),
                    staleness_ms: millis(staleness),
                    server_time_ms: replica.now().0,
                    generation: newest.generation.0,
                    no_leader: replica.lacks_leader(),
                    overloaded: is_overloaded,
                });
            }

            // Nothing to send. Sleep until the bundle changes, or until one of the checks above can
            // have another result.
            let max_staleness = replica.limits.max_staleness;
            let until_stale = max_staleness.saturating_sub(staleness) + Duration::from_millis(1);
            let wait = until_expiry
                .into_iter()
                .chain(next_demand)
                .fold(until_stale, Duration::min);
            let wake = self.next_heartbeat.min(Instant::now() + wait);
            tokio::select! {
                () = self.bundles.changed() => {}
                () = health_changed => {}
                () = tokio::time::sleep_until(wake) => {}
                () = operations.shutdown.cancelled() => {}
                _ = self.caller.ended(&*replica.view) => {}
            }
        }
    }
}
