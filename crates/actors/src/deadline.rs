//! Keeps a request to an issuer from being sent after its ticket has expired.
//!
//! Another replica may hold a new ticket by then, and sending the same single-use refresh token
//! twice can revoke the grant. The HTTP client in the crate `minter` knows nothing about Raft, so
//! it gets a `ClockDeadline` with each request. Through it, the client checks the time, has the
//! leader confirm the ticket, and saves a response that it cannot parse.

use std::future::ready;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Mutex};
use std::time::Duration;

use evermint_core::credential::Credential;
use evermint_core::id::{AuthorizationEpoch, CredentialId, Position, ReplicaId, TicketId};
use evermint_core::mint::{Admission, MintDeadline, TicketNotConfirmed};
use evermint_core::port::{Clock, StateView};
use evermint_core::requester::Requester;
use evermint_core::secret::Secret;
use evermint_protocol::deadline::Deadline;
use evermint_runtime::lock;
use evermint_seal::{Context, Keyring};
use futures::future::BoxFuture;
use tokio::time::timeout;

use crate::responses::{Responses, StoredResponse};

/// How long a mint waits for the leader's confirmation.
const CONFIRMATION_MAX: Duration = Duration::from_secs(3);

/// A [`Deadline`] on the clocks of this process. Once passed, it stays passed.
pub(crate) struct ClockDeadline {
    deadline: Deadline,
    clock: Arc<dyn Clock>,
    /// Set once the deadline was seen to have passed, so that a clock that is set back cannot
    /// reopen it.
    closed: AtomicBool,
    /// The permit from the issuer's queue, until the request takes it.
    admission: Mutex<Option<Admission>>,
    requester: Option<Requester>,
    /// Set, like `response_writer`, only for requests that may use up a refresh token.
    ticket: Option<TicketCheck>,
    response_writer: Option<ResponseWriter>,
}

impl ClockDeadline {
    pub(crate) fn new(deadline: Deadline, clock: Arc<dyn Clock>) -> Self {
        Self {
            deadline,
            clock,
            closed: AtomicBool::new(false),
            admission: Mutex::default(),
            requester: None,
            ticket: None,
            response_writer: None,
        }
    }

    /// Passes the issuer's admission on to the first request, and the requester to all of them.
    pub(crate) fn with_admission(self, admission: Option<Admission>, requester: Requester) -> Self {
        Self {
            admission: Mutex::new(admission),
            requester: Some(requester),
            ..self
        }
    }

    /// Lets the leader confirm the ticket before the request is written. If the hypervisor paused
    /// this machine, no clock here may show it.
    pub(crate) fn with_ticket_check(self, ticket: TicketCheck) -> Self {
        Self {
            ticket: Some(ticket),
            ..self
        }
    }

    /// Stores responses that cannot be read.
    pub(crate) fn with_response_writer(self, response_writer: ResponseWriter) -> Self {
        Self {
            response_writer: Some(response_writer),
            ..self
        }
    }
}

/// Encrypts and stores an issuer's response that cannot be parsed, because it may contain the only
/// copy of a new refresh token.
#[derive(Clone)]
pub(crate) struct ResponseWriter {
    pub(crate) responses: Arc<Responses>,
    pub(crate) keyring: Arc<Keyring>,
    pub(crate) replica: ReplicaId,
    pub(crate) credential: Arc<Credential>,
    pub(crate) ticket: TicketId,
    /// Identifies the configuration with which the request is made.
    pub(crate) epoch: AuthorizationEpoch,
    /// The log position of the state when the request was prepared.
    pub(crate) position: Position,
}

impl ResponseWriter {
    /// Stores the response. Returns a text for the credential's status that says where it is, or
    /// `None` if it cannot be encrypted.
    async fn save(self, response: Secret) -> Option<String> {
        let sealed = self.keyring.seal(&Context::journal(self.ticket), &response);
        let response = StoredResponse {
            credential: self.credential.id.clone(),
            ticket: self.ticket,
            epoch: self.epoch,
            generation: self.credential.generation,
            position: self.position,
            body: sealed.ok()?,
        };
        let replica = self.replica;
        Some(match self.responses.save(response).await {
            Ok(()) => format!("replica {replica} has stored the response"),
            Err(error) => {
                tracing::error!(%error, "cannot store a response that may contain a refresh token");
                format!(
                    "the response is in the memory of replica {replica} until it stops: {error}"
                )
            }
        })
    }
}

impl MintDeadline for ClockDeadline {
    fn passed(&self) -> bool {
        if self.closed.load(Ordering::Relaxed) {
            return true;
        }
        let passed = self.deadline.passed(self.clock.read());
        if passed {
            self.closed.store(true, Ordering::Relaxed);
        }
        passed
    }

    fn remaining(&self) -> Duration {
        if self.passed() {
            return Duration::ZERO;
        }
        self.deadline.remaining(self.clock.read())
    }

    fn remaining_for_response(&self) -> Duration {
        self.deadline.remaining_for_response(self.clock.read())
    }

    fn remaining_for_late_response(&self) -> Duration {
        self.deadline.remaining_for_late_response(self.clock.read())
    }

    fn admission(&self) -> Option<Admission> {
        lock(&self.admission).take()
    }

    fn requester(&self) -> Option<&Requester> {
        self.requester.as_ref()
    }

    fn confirm(&self) -> BoxFuture<'static, Result<(), TicketNotConfirmed>> {
        match self.ticket.clone() {
            Some(ticket) => Box::pin(ticket.confirm()),
            None => Box::pin(ready(Ok(()))),
        }
    }

    fn save_response(&self, response: Secret) -> BoxFuture<'static, Option<String>> {
        match self.response_writer.clone() {
            Some(response_writer) => Box::pin(response_writer.save(response)),
            None => Box::pin(ready(None)),
        }
    }
}

/// Asks the leader whether a ticket is still the current one.
#[derive(Clone)]
pub(crate) struct TicketCheck {
    pub(crate) view: Arc<dyn StateView>,
    pub(crate) credential: CredentialId,
    pub(crate) ticket: TicketId,
}

impl TicketCheck {
    /// Does a linearizable read: gets the leader's read index, waits until this replica has applied
    /// it, and looks the ticket up.
    async fn confirm(self) -> Result<(), TicketNotConfirmed> {
        let newest = async {
            let position = self.view.read_index().await?;
            if !self.view.reached(position, CONFIRMATION_MAX).await {
                return Err(TicketNotConfirmed::Behind);
            }
            Ok(self.view.state())
        };
        let state = match timeout(CONFIRMATION_MAX, newest).await {
            Ok(state) => state?,
            Err(_) => return Err(TicketNotConfirmed::Timeout),
        };

        let current = state.credentials.get(&self.credential);
        match current.and_then(|c| c.ticket()) {
            Some(ticket) if ticket.id == self.ticket => Ok(()),
            _ => Err(TicketNotConfirmed::Invalid),
        }
    }
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeMap;

    use evermint_core::command::{Command, ConfigureRefresh, ExpireTicket, GrantTicket};
    use evermint_core::credential::{Reason, RefreshConfig};
    use evermint_core::id::{Attempt, CredentialKey, Generation};
    use evermint_core::settings::Settings;
    use evermint_core::strategy::Strategy;
    use evermint_fakes::{FakeCluster, TokioClock};

    use super::*;

    const TICKET: TicketId = TicketId(7);

    /// A cluster with one credential, for which [`TICKET`] was granted.
    fn ticketed() -> (Arc<FakeCluster>, CredentialId) {
        let cluster = FakeCluster::checked(Settings::default(), Arc::new(TokioClock::default()));
        let credential = CredentialId {
            provider: cluster.provider(1, "p"),
            key: CredentialKey::new("TOKEN").unwrap(),
        };
        let strategy = Strategy::OAuth2RefreshToken;
        let configured = cluster.apply(Command::ConfigureRefresh(ConfigureRefresh {
            credential: credential.clone(),
            config: RefreshConfig::new(strategy, "https://issuer.example/token"),
            material: BTreeMap::new(),
            expires_at: None,
        }));
        configured.outcome.unwrap();
        let state = cluster.state();
        let known = &state.credentials[&credential];
        let (owner, session) = cluster.identity();
        let granted = cluster.apply(Command::GrantTicket(GrantTicket {
            credential: credential.clone(),
            ticket: TICKET,
            owner,
            session,
            shard_epoch: state.shards[&known.shard].epoch,
            epoch: known.refresh.as_ref().unwrap().epoch,
            expected_generation: Generation(0),
            expected_attempt: Attempt(0),
            reason: Reason::First,
            budget_ms: 1_000,
            derived: None,
        }));
        granted.outcome.unwrap();
        (cluster, credential)
    }

    #[tokio::test(start_paused = true)]
    async fn a_ticket_is_confirmed_while_it_is_current_and_a_leader_answers() {
        let (cluster, credential) = ticketed();
        let check = TicketCheck {
            view: cluster.clone(),
            credential: credential.clone(),
            ticket: TICKET,
        };
        assert_eq!(check.clone().confirm().await, Ok(()));

        cluster.cut_off();
        let refused = check.clone().confirm().await.unwrap_err().to_string();
        assert!(refused.contains("no leader"), "{refused}");

        cluster.reconnect();
        let ticket = TICKET;
        cluster.apply(Command::ExpireTicket(ExpireTicket { credential, ticket }));
        let refused = check.confirm().await;
        assert_eq!(refused, Err(TicketNotConfirmed::Invalid));
    }
}
