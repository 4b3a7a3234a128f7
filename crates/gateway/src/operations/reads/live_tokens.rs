//! Reads of single live tokens, by OAuth clients, sandboxes and operators.
//!
//! Such a reader need not say which token it saw last, yet it must not get an older one when it
//! moves between replicas. So the caller of these operations has to call
//! `ReplicaState::prepare_read` first, and a token is served only once it is *stable*: every
//! replica with a recent state has it. The reader's credentials and access are checked again
//! after each wait.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use evermint_core::command::{Command, RecordTokenRead};
use evermint_core::credential::{Phase, Value};
use evermint_core::id::{CredentialKey, Generation, Name, Position};
use evermint_core::secret::Secret;
use evermint_core::suggest;
use evermint_core::time::CalendarMs;
use evermint_proto::reason::Reason;
use evermint_seal::Context;
use evermint_tls::network;
use tokio::time::Instant;

use super::awaited_mints::live_value;
use super::readable::{ReadableCredential, TokenName};
use super::replacement;
use crate::auth::caller::{Call, Caller, Permit};
use crate::auth::client_session::Proof;
use crate::error::{self, Error};
use crate::operations::Operations;

/// How often a read waits for a newer value because the one that it waited for was replaced
/// meanwhile.
const REPLACEMENTS_MAX: usize = 2;

/// Maximum retry delay in an answer without a live token.
const RETRY_MAX: Duration = Duration::from_secs(60);

/// The value that a reader already has.
#[derive(Clone, Copy, Debug)]
pub(crate) enum Known {
    /// The position of its commit.
    Position(Position),
    Generation(Generation),
}

impl Known {
    /// Whether `value` is the one that the reader has.
    pub(super) fn is(self, value: &Value) -> bool {
        match self {
            Self::Position(position) => value.position == position,
            Self::Generation(generation) => value.generation == generation,
        }
    }
}

pub(crate) struct LiveToken {
    pub(crate) provider: Name,
    pub(crate) key: CredentialKey,
    /// The values of the credential. Some credentials have several, such as the three of an AWS
    /// session.
    pub(crate) values: BTreeMap<CredentialKey, Secret>,
    pub(crate) generation: Generation,
    /// The position of the commit, which is unique among all values.
    pub(crate) position: Position,
    /// The remaining lifetime, and the date of expiry; `None` if it does not expire.
    pub(crate) expiry: Option<(Duration, CalendarMs)>,
}

impl LiveToken {
    /// The value of the key that the request named.
    pub(crate) fn value(&self) -> Option<&Secret> {
        self.values.get(&self.key)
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
        self.serve_token(call, name, &permit, found).await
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
                return self.serve_token(call, name, &permit, found).await.map(Some);
            }

            // Sleep until the state changes, or until it is time to request a mint on demand.
            let next_demand = self.demand(&found.credential);
            let wake = next_demand.map_or(until, |wait| until.min(Instant::now() + wait));
            let looks_again = Box::pin(self.wait_for_change(call, &found, wake)).await
                || (wake..until).contains(&Instant::now());
            self.replica.prepare_read().await?;

            // If the reader's credentials have expired, report no new token. Its next request then
            // has to authenticate again.
            if call.caller.check(&*self.replica.view).is_err() {
                return Ok(None);
            }

            // The wait is over. A token that has expired meanwhile is an error, as in any other
            // request.
            if !looks_again {
                return self.open_token(&found).map(|_| None);
            }
            found = self.readable_credential(call, name)?.0;
        }
    }

    /// Returns the token as soon as all replicas know it, and records the read.
    async fn serve_token(
        self: &Arc<Self>,
        call: &Call,
        name: &TokenName,
        permit: &Permit,
        mut found: ReadableCredential,
    ) -> Result<LiveToken, Error> {
        if live_value(&found.credential, self.replica.now()).is_none()
            && let Some(reason) = Box::pin(self.why_waiting(&found.credential)).await
        {
            self.replica.check_staleness()?;
            return Err(self.no_live_token(&found, Some(&reason)));
        }

        // The wait is unnecessary if no replica can have an older live token. That holds for the
        // first token of a derived credential, and when `is_only` says so.
        let is_first = found.credential.is_derived() && found.credential.generation.0 == 1;
        if found.position() > self.replica.view.stable_position() && !is_first && !found.is_only {
            found = Box::pin(self.await_stable(call, name, found)).await?;
        }
        let token = self.open_token(&found)?;
        self.finish_read(call, permit, &found).await?;
        if self.state().meta.position != found.at {
            self.check_again(call, name, &found)?;
        }
        Ok(token)
    }

    /// Waits until the value of `found` is stable. If a newer one has arrived meanwhile, it waits
    /// for that too, at most [`REPLACEMENTS_MAX`] times. The returned value is stable.
    async fn await_stable(
        &self,
        call: &Call,
        name: &TokenName,
        mut found: ReadableCredential,
    ) -> Result<ReadableCredential, Error> {
        let mut replacements = 0;
        loop {
            self.replica.wait_until_stable(found.position()).await?;
            self.replica.prepare_read().await?;
            let current = self.check_again(call, name, &found)?;
            if current.position() <= self.replica.view.stable_position() {
                return Ok(current);
            }
            if replacements == REPLACEMENTS_MAX {
                return Ok(found);
            }
            (found, replacements) = (current, replacements + 1);
        }
    }

    /// Checks after a wait that the caller may still read the credential, and that it still has a
    /// token. Returns it as it is now.
    fn check_again(
        &self,
        call: &Call,
        name: &TokenName,
        found: &ReadableCredential,
    ) -> Result<ReadableCredential, Error> {
        call.caller.check(&*self.replica.view)?;
        let (current, _) = self.readable_credential(call, name)?;
        let is_same = current.credential.id == found.credential.id;
        if is_same && live_value(&current.credential, self.replica.now()).is_some() {
            Ok(current)
        } else {
            Err(self.no_live_token(&current, None))
        }
    }

    /// Decrypts the token if it is live.
    fn open_token(&self, found: &ReadableCredential) -> Result<LiveToken, Error> {
        let credential = &found.credential;
        // Checked as late as possible: the replica may have lost contact meanwhile.
        self.replica.check_staleness()?;
        let now = self.replica.now();
        let state = self.state();
        let value = live_value(credential, now).ok_or_else(|| self.no_live_token(found, None))?;
        let mut values = BTreeMap::new();
        for (output, sealed) in &value.outputs {
            let context = Context::value(&credential.id, output);
            values.insert(found.terms.variable(output), self.open(&context, sealed)?);
        }

        let reported = |end| {
            if self.ends_old_token(&state, credential) {
                replacement::reported_expiry(&state, credential, end, now)
            } else {
                end
            }
        };

        Ok(LiveToken {
            provider: found.provider.name.clone(),
            key: found.key.clone(),
            values,
            generation: value.generation,
            position: value.position,
            expiry: value
                .expires_at
                .map(reported)
                .map(|end| (end.since(now), state.date(end))),
        })
    }

    /// `blocked_by` says what holds back the mint, if its owner has named that.
    fn no_live_token(&self, found: &ReadableCredential, blocked_by: Option<&str>) -> Error {
        let provider = &found.provider.name;
        let credential = &found.credential;
        let key = &found.key;
        let now = self.replica.now();
        let due = credential.due().map(|(due, _)| due);
        let due = credential
            .wanted_from(&self.state())
            .or(due)
            .map(|due| due.since(now));
        let retry_after = match credential.phase {
            Phase::Ticketed(_) => Duration::from_secs(1),
            Phase::Idle | Phase::InDoubt(_) => due.unwrap_or(RETRY_MAX),
        };
        let status = credential.verdict(now).as_str();

        let command = if credential.is_connection() {
            suggest!("connector connections {}", provider)
        } else if credential.refresh.is_none() {
            suggest!("provider get {}", provider)
        } else {
            suggest!("provider refresh status {}", provider)
        };
        let cause = match blocked_by {
            Some(reason) => format!("its mint waits, because {reason}"),
            None => format!(
                "{} shows the cause",
                command.in_workspace(&credential.workspace)
            ),
        };
        let message = format!("{provider}/{key} has no live token now (status: {status}); {cause}");
        let retry_after = retry_after.clamp(Duration::from_secs(1), RETRY_MAX);
        error::new(Reason::NoLiveToken, message).retry(retry_after)
    }

    /// The last step before a token is sent: checks that the login has outlasted all waits, and
    /// records the read.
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
