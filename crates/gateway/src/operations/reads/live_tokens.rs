//! Reads of single live tokens, by OAuth clients, sandboxes and operators.
//!
//! The caller of these operations has to call
//! [`ReplicaState::prepare_read`](crate::replica_state::ReplicaState::prepare_read) first. Together with
//! [`ReplicaState::settle`](crate::replica_state::ReplicaState::settle), no client gets an older token when
//! it moves between replicas. Login and access are checked again after each wait.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use evermint_core::attachment::{Attachment, Narrowed};
use evermint_core::client::{OAuthClient, limit};
use evermint_core::command::{Command, RecordTokenRead};
use evermint_core::connector::UserId;
use evermint_core::credential::{Credential, Early, EarlyMintRefusal, Phase, Value};
use evermint_core::derived;
use evermint_core::id::{CredentialKey, Generation, Name, Position, Workspace};
use evermint_core::provider::Provider;
use evermint_core::secret::Secret;
use evermint_core::state::State;
use evermint_core::time::UnixMs;
use evermint_seal::Context;
use evermint_tls::network;
use tokio::time::Instant;

use super::bundles::mint_early;
use super::replacement;
use crate::auth::caller::{Call, Caller, Permit};
use crate::auth::client_session::Proof;
use crate::auth::roles::Role;
use crate::auth::sandbox_token::TokenError;
use crate::bundle::{access, encode};
use crate::error::{self, Error};
use crate::operations::Operations;
use crate::reason::Reason;

/// How long a client waits for a token with a longer lifetime. Then it gets the current one.
const EARLY_MINT: Duration = Duration::from_secs(10);

/// Minimum interval between checks of the state while a request waits.
const POLL_INTERVAL: Duration = Duration::from_millis(20);

/// How often a read waits for a newer value because the one that it waited for was replaced meanwhile.
const REPLACEMENTS_MAX: usize = 2;

/// Maximum retry delay in an answer without a live token.
const RETRY_MAX: Duration = Duration::from_secs(60);

/// The credential in a request. Without a name, the caller gets the only one that it may read.
#[derive(Clone, Debug, Default)]
pub(crate) struct TokenName {
    pub(crate) workspace: Option<Workspace>,
    pub(crate) provider: Option<Name>,
    /// The key of a credential, or of one of its additional outputs.
    pub(crate) key: Option<CredentialKey>,
    /// The user whose token is wanted from a connector. A sandbox needs none.
    pub(crate) user: Option<UserId>,
}

/// The value that a reader already has.
#[derive(Clone, Copy, Debug)]
pub(crate) enum Known {
    /// The position of its commit.
    Position(Position),
    Generation(Generation),
}

impl Known {
    fn is(self, value: &Value) -> bool {
        match self {
            Self::Position(position) => value.position == position,
            Self::Generation(generation) => value.generation == generation,
        }
    }
}

pub(crate) struct LiveToken {
    pub(crate) provider: Name,
    pub(crate) key: CredentialKey,
    /// The values of the credential. Some credentials have several, such as the three of an AWS session.
    pub(crate) values: BTreeMap<CredentialKey, Secret>,
    pub(crate) generation: Generation,
    /// The position of the commit, which is unique among all values.
    pub(crate) position: Position,
    /// The remaining lifetime, and the date of expiry; `None` if it does not expire.
    pub(crate) expiry: Option<(Duration, UnixMs)>,
}

impl LiveToken {
    /// The value of the key that the request named.
    pub(crate) fn value(&self) -> Option<&Secret> {
        self.values.get(&self.key)
    }
}

/// A credential that the caller may read, with the key that it asked for.
struct ReadableCredential {
    /// The position of the state that it is from.
    at: Position,
    provider: Arc<Provider>,
    credential: Arc<Credential>,
    key: CredentialKey,
    /// Has the names that the caller knows the outputs by.
    terms: Attachment,
    /// Whether no replica has an older token that is live.
    is_only: bool,
}

impl ReadableCredential {
    /// The position at which its value was committed.
    fn position(&self) -> Position {
        let value = self.credential.value.as_ref();
        value.map_or(Position(0), |value| value.position)
    }
}

impl Operations {
    /// Returns the current token.
    pub(crate) async fn live_token(
        self: &Arc<Self>,
        call: &Call,
        name: &TokenName,
    ) -> Result<LiveToken, Error> {
        let (found, permit) = self.current_credential(call, name).await?;
        self.release(call, name, &permit, found).await
    }

    /// Whether `name` is that of one credential that the caller may read.
    pub(crate) fn may_read(&self, call: &Call, name: &TokenName) -> bool {
        let found = self.readable_credential(call, name);
        found
            .err()
            .is_none_or(|e| e.reason == Reason::LoginRequired)
    }

    /// Waits at most `wait` for a token other than `known`. Returns `None` if there is none.
    pub(crate) async fn next_token(
        self: &Arc<Self>,
        call: &Call,
        name: &TokenName,
        known: Known,
        wait: Duration,
    ) -> Result<Option<LiveToken>, Error> {
        if let Known::Position(position) = known {
            // The reader may have seen it on another replica.
            self.replica.admit_reader(position).await?;
        }
        let until = Instant::now() + wait;
        let (mut found, permit) = self.current_credential(call, name).await?;
        loop {
            let value = found.credential.value.as_ref();
            if value.is_some_and(|value| !known.is(value)) {
                return self.release(call, name, &permit, found).await.map(Some);
            }
            let wanted = self.demand(&found.credential);
            let wake = wanted.map_or(until, |wait| until.min(Instant::now() + wait));
            let has_changed = Box::pin(self.wait_for_change(call, found.at, wake)).await
                || (wake..until).contains(&Instant::now());
            self.replica.prepare_read().await?;
            // The reader asks again, and has to log in for that.
            if call.caller.check(&*self.replica.view).is_err() {
                return Ok(None);
            }
            // A token that expired while the request waits is an error, as in any other request.
            if !has_changed {
                return self.open_token(&found).map(|_| None);
            }
            found = self.readable_credential(call, name)?.0;
        }
    }

    /// Finds the credential of a request that the caller may read. Without a live one, the replica catches up
    /// with the leader first: the credential or its token may be new. If the token expires before the lifetime
    /// that a client needs, one new mint is requested.
    async fn current_credential(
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

    /// Lets a connection mint if it is time, and waits for that if it has no live token.
    async fn await_connection(
        self: &Arc<Self>,
        call: &Call,
        name: &TokenName,
        found: ReadableCredential,
    ) -> Result<ReadableCredential, Error> {
        let (old, now) = (&found.credential, self.replica.now());
        if live_value(old, now).is_some() {
            self.demand(old);
            return Ok(found);
        }
        self.await_token(old).await;
        let (mut new, _) = self.readable_credential(call, name)?;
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
            && replacement::is_imminent(&found.credential, self.replica.now())
            && Instant::now() < until
            && self.wait_for_change(call, found.at, until).await
        {
            found = self.readable_credential(call, name)?.0;
        }
        Ok(found)
    }

    /// Finds the credential of a request that the caller may read.
    fn readable_credential(
        &self,
        call: &Call,
        name: &TokenName,
    ) -> Result<(ReadableCredential, Permit), Error> {
        let state = self.state();
        let (readable, permit) = match &call.caller {
            Caller::Client(client) => {
                // The client may have changed since its login.
                let client = state.clients.get(&client.id).ok_or(TokenError::Revoked)?;
                let bindings = client.config.credentials.iter();
                let readable = bindings.flat_map(|binding| {
                    let provider = state.providers.get(&binding.provider);
                    candidates(&state, provider, binding.narrowed.as_ref(), None)
                });
                let readable = readable.filter(|c| client.may_read(&c.credential.id));
                let selected = selected(&state, client, name.provider.as_ref());
                let selected = selected
                    .into_iter()
                    .flat_map(|p| candidates(&state, Some(p), None, None));
                (readable.chain(selected).collect(), call.permit_own()?)
            }
            Caller::Sandbox(claims) => {
                let sandbox = state.sandboxes.get(&claims.sandbox);
                let attached = sandbox.iter().flat_map(|s| &s.providers);
                let readable = attached.flat_map(|id| {
                    let terms = sandbox.and_then(|s| s.attachments.get(id));
                    let narrowed = terms.and_then(|terms| terms.narrowed.as_ref());
                    candidates(&state, state.providers.get(id), narrowed, terms)
                });
                (readable.collect(), call.permit_own()?)
            }
            Caller::Anyone | Caller::Operator(_) => {
                let default = Workspace::default_workspace();
                let workspace = name.workspace.as_ref().unwrap_or(&default);
                let permit = call.require(Role::Editor, workspace)?;
                let provider = name.provider.as_ref();
                let provider = provider.and_then(|name| state.provider_named(workspace, name));
                (candidates(&state, provider, None, None), permit)
            }
        };
        let chosen = choose(readable, name)?;
        if let Caller::Sandbox(claims) = &call.caller
            && access::is_restricted(&state, claims.sandbox, chosen.provider.id)
        {
            return Err(error::denied(access::RESTRICTED));
        }
        Ok((self.of_user(&state, call, name, chosen)?, permit))
    }

    /// Replaces the template of a connector by the connection of the user.
    fn of_user(
        &self,
        state: &State,
        call: &Call,
        name: &TokenName,
        mut found: ReadableCredential,
    ) -> Result<ReadableCredential, Error> {
        let (connector, named) = (Arc::clone(&found.provider), name.user.as_ref());
        if connector.connector.is_none() {
            return match named {
                None => Ok(found),
                Some(_) => Err(error::invalid_field("user", "is only for connectors")),
            };
        }
        let user = match &call.caller {
            Caller::Sandbox(claims) => {
                let own = state.sandboxes.get(&claims.sandbox);
                let own = own.and_then(|sandbox| sandbox.user.as_ref());
                let own = own.filter(|own| named.is_none_or(|named| named == *own));
                own.ok_or_else(|| error::denied("a sandbox gets the tokens of its own user only"))?
            }
            Caller::Anyone | Caller::Operator(_) | Caller::Client(_) => named.ok_or_else(|| {
                error::invalid_field("user", "is missing; a connector has a token for each user")
            })?,
        };
        if let Some(connection) = state.connection(connector.id, user)
            && let Some(credential) = state.sole_credential(connection)
        {
            (found.provider, found.credential) = (Arc::clone(connection), Arc::clone(credential));
        }
        match found.credential.missing_grant(self.replica.now()) {
            None => Ok(found),
            Some(why) => Err(error::login_required(encode::login(&connector, user, why))),
        }
    }

    /// Returns the token as soon as all replicas know it, and records the read.
    async fn release(
        self: &Arc<Self>,
        call: &Call,
        name: &TokenName,
        permit: &Permit,
        mut found: ReadableCredential,
    ) -> Result<LiveToken, Error> {
        // No replica has an older token of a derived credential than its first one.
        let is_first = found.credential.id.key.is_derived() && found.credential.generation.0 == 1;
        if found.position() > self.replica.view.settled() && !is_first && !found.is_only {
            found = Box::pin(self.await_settled(call, name, found)).await?;
        }
        let token = self.open_token(&found)?;
        self.finish_read(call, permit, &found).await?;
        if self.state().meta.position != found.at {
            self.check_again(call, name, &found)?;
        }
        Ok(token)
    }

    /// Waits until no replica answers with an older value than the returned one.
    async fn await_settled(
        &self,
        call: &Call,
        name: &TokenName,
        mut found: ReadableCredential,
    ) -> Result<ReadableCredential, Error> {
        let mut replacements = 0;
        loop {
            self.replica.settle(found.position()).await?;
            self.replica.prepare_read().await?;
            let current = self.check_again(call, name, &found)?;
            if current.position() <= self.replica.view.settled() {
                return Ok(current);
            }
            if replacements == REPLACEMENTS_MAX {
                return Ok(found);
            }
            (found, replacements) = (current, replacements + 1);
        }
    }

    /// Checks after a wait that the caller may still read the credential, and that it still has a token. Returns it
    /// as it is now.
    fn check_again(
        &self,
        call: &Call,
        name: &TokenName,
        found: &ReadableCredential,
    ) -> Result<ReadableCredential, Error> {
        call.caller.check(&*self.replica.view)?;
        let (current, _) = self.readable_credential(call, name)?;
        let is_same = current.credential.id == found.credential.id;
        match is_same && live_value(&current.credential, self.replica.now()).is_some() {
            true => Ok(current),
            false => Err(self.no_live_token(&current)),
        }
    }

    /// Decrypts the token if it is live.
    fn open_token(&self, found: &ReadableCredential) -> Result<LiveToken, Error> {
        let credential = &found.credential;
        // Checked as late as possible: the replica may have lost contact meanwhile.
        self.replica.check_staleness()?;
        let now = self.replica.now();
        let state = self.state();
        let value = live_value(credential, now).ok_or_else(|| self.no_live_token(found))?;
        let mut values = BTreeMap::new();
        for (output, sealed) in &value.outputs {
            let context = Context::value(&credential.id, output);
            values.insert(found.terms.variable(output), self.open(&context, sealed)?);
        }
        let told = |end| match self.ends_old_token(&state, credential) {
            true => replacement::told_end(credential, end, now),
            false => end,
        };
        Ok(LiveToken {
            provider: found.provider.name.clone(),
            key: found.key.clone(),
            values,
            generation: value.generation,
            position: value.position,
            expiry: value
                .expires_at
                .map(told)
                .map(|end| (end.since(now), state.date(end))),
        })
    }

    fn no_live_token(&self, found: &ReadableCredential) -> Error {
        let (provider, credential, key) = (&found.provider.name, &found.credential, &found.key);
        let now = self.replica.now();
        let due = credential.due().map(|(due, _)| due.since(now));
        let retry_after = match credential.phase {
            Phase::Ticketed(_) => Duration::from_secs(1),
            Phase::Idle if credential.is_wanted_at(now) => Duration::ZERO,
            Phase::Idle | Phase::InDoubt(_) => due.unwrap_or(RETRY_MAX),
        };
        let status = credential.verdict(now).as_str();
        let command = match credential.is_connection() {
            true => "connector connections",
            false => "provider refresh status",
        };
        let message = format!(
            "{provider}/{key} has no live token now (status: {status}); `evermint {command} \
             {provider}` shows the cause"
        );
        let retry_after = retry_after.clamp(Duration::from_secs(1), RETRY_MAX);
        error::new(Reason::NoLiveToken, message).retry(retry_after)
    }

    /// Makes a mint due if the token expires too early, and waits for its result. The command names the
    /// generation, so any number of clients and replicas cause one mint.
    async fn renew_for(
        &self,
        call: &Call,
        name: &TokenName,
        mut found: ReadableCredential,
        permit: &Permit,
        needed: Duration,
    ) -> Result<ReadableCredential, Error> {
        let until = Instant::now() + EARLY_MINT;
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
                    if !self.wait_for_change(call, found.at, until).await {
                        return Ok(found);
                    }
                }
                // The issuer's limits do not allow it, or the mint failed.
                Ok(()) | Err(_) => return Ok(found),
            }
            found = self.readable_credential(call, name)?.0;
        }
    }

    /// Waits until this replica has applied more than `position`; `false` after `until`, or when the login ends.
    async fn wait_for_change(&self, call: &Call, position: Position, until: Instant) -> bool {
        let next = Position(position.0 + 1);
        let left = until.saturating_duration_since(Instant::now());
        let view = &self.replica.view;
        let changed = tokio::select! {
            changed = view.reached(next, left) => changed,
            () = self.shutdown.cancelled() => false,
            _ = call.caller.ended(&**view) => false,
        };
        if changed {
            // Many commands are about other credentials.
            tokio::time::sleep(POLL_INTERVAL).await;
        }
        changed
    }

    /// The last step before a token is sent: checks that the login has outlasted all waits, and records the read.
    async fn finish_read(
        self: &Arc<Self>,
        call: &Call,
        permit: &Permit,
        found: &ReadableCredential,
    ) -> Result<(), Error> {
        call.caller.check(&*self.replica.view)?;
        if let Caller::Client(client) = &call.caller {
            if let Proof::Assertion(assertion) = client.proof {
                Box::pin(self.use_assertion(permit, client.id, assertion)).await?;
            }
            let read = (
                client.id,
                found.credential.id.clone(),
                call.from.map(network),
            );
            self.client_reads.count(read, permit, &found.provider);
        }
        if !matches!(call.caller, Caller::Operator(_)) {
            return Ok(());
        }
        let credential = found.credential.id.clone();
        let command = Command::RecordTokenRead(RecordTokenRead {
            credential,
            is_response: false,
        });
        Box::pin(self.record_access(permit, command)).await
    }
}

/// The value of a credential, if it has not expired. Clients calculate in whole seconds.
fn live_value(credential: &Credential, now: UnixMs) -> Option<&Value> {
    let value = credential.value.as_ref()?;
    let is_live = |end: UnixMs| end.since(now).as_secs() > 0;
    value.expires_at.is_none_or(is_live).then_some(value)
}

/// Whether a mint that is due or running can still succeed at its first attempt.
fn may_succeed(credential: &Credential) -> bool {
    let refresh = credential.refresh.as_ref();
    refresh.is_some_and(|refresh| refresh.failures == 0)
        && !matches!(credential.phase, Phase::InDoubt(_))
}

/// The providers that a client may read by its labels: the named one, or enough of them to tell that one has to be named.
fn selected<'s>(
    state: &'s State,
    client: &OAuthClient,
    named: Option<&Name>,
) -> Vec<&'s Arc<Provider>> {
    let selects =
        |p: &&Arc<Provider>| p.workspace == client.workspace && client.selects(p.id, &p.labels);
    match named {
        _ if client.config.labels.is_empty() => Vec::new(),
        Some(name) => Vec::from_iter(
            state
                .provider_named(&client.workspace, name)
                .filter(selects),
        ),
        None => state
            .providers
            .values()
            .filter(selects)
            .take(limit::CREDENTIALS)
            .collect(),
    }
}

/// The credentials that a reader gets from a provider. With a narrowing, it gets no other than the derived one.
fn candidates(
    state: &State,
    provider: Option<&Arc<Provider>>,
    narrowed: Option<&Narrowed>,
    terms: Option<&Attachment>,
) -> Vec<ReadableCredential> {
    let Some(provider) = provider else {
        return Vec::new();
    };
    let terms = terms.cloned().unwrap_or_default();
    let granted = derived::granted(state, provider, narrowed).into_iter();
    let readable = granted.map(|credential| ReadableCredential {
        at: state.meta.position,
        provider: Arc::clone(provider),
        key: terms.variable(&credential.id.key),
        credential,
        terms: terms.clone(),
        is_only: false,
    });
    readable.collect()
}

/// Chooses the credential that a request names among those that its caller may read.
fn choose(
    mut readable: Vec<ReadableCredential>,
    name: &TokenName,
) -> Result<ReadableCredential, Error> {
    readable.sort_by(|a, b| a.credential.id.cmp(&b.credential.id));
    readable.dedup_by(|a, b| a.credential.id == b.credential.id);
    let (workspace, key) = (name.workspace.as_ref(), name.key.as_ref());
    readable.retain(|found| {
        let has = |key: &CredentialKey| {
            let mut names = found.credential.names().into_iter();
            names.any(|name| found.terms.variable(name) == *key)
        };
        workspace.is_none_or(|workspace| found.provider.workspace == *workspace)
            && name
                .provider
                .as_ref()
                .is_none_or(|n| found.provider.name == *n)
            && key.is_none_or(has)
    });
    let mut readable = readable.into_iter();
    match (readable.next(), readable.next()) {
        (Some(mut found), None) => {
            found.key = key.cloned().unwrap_or(found.key);
            Ok(found)
        }
        (Some(first), Some(second)) => {
            let names = [first, second].into_iter().chain(readable);
            let names = names.map(|found| format!("{}/{}", found.provider.name, found.key));
            let names = names.collect::<Vec<_>>().join(", ");
            let message =
                format!("the request fits several credentials; name one of them: {names}");
            Err(error::new(Reason::AmbiguousCredential, message))
        }
        (None, _) => Err(error::new(
            Reason::UnknownCredential,
            "there is no such credential, or the caller may not read it; `evermint client get` \
             shows the credentials of a client",
        )),
    }
}
