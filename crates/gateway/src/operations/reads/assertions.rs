//! Replay protection for the signed JWTs, or *assertions*, with which OAuth clients authenticate:
//! each one is accepted only once.
//!
//! The replicated state records the used assertions for all replicas. Token reads have to work
//! without a leader, so each replica also remembers those that it accepted itself, and relies on
//! that alone while it cannot write.

use std::collections::HashMap;
use std::sync::Mutex;
use std::time::Duration;

use evermint_core::assertion::{Assertion, UsedAssertions};
use evermint_core::command::{Command, Done, UseAssertion};
use evermint_core::id::ClientId;
use evermint_runtime::lock;

use crate::auth::caller::Permit;
use crate::error::{self, Error};
use crate::operations::Operations;

/// How long a request waits for its assertion to be recorded. A replica that has had no leader for
/// this long does not try.
const LEADER_WAIT: Duration = Duration::from_secs(3);

/// The assertions that this replica has accepted.
pub(crate) type LocalAssertions = Mutex<HashMap<ClientId, UsedAssertions>>;

impl Operations {
    /// Records the use of an assertion.
    pub(crate) async fn use_assertion(
        &self,
        permit: &Permit,
        client: ClientId,
        assertion: Assertion,
    ) -> Result<(), Error> {
        let used = || {
            error::unauthenticated(
                "the client assertion was used before; sign a new one for each request, with a new jti",
            )
        };
        if !self.record_locally(client, assertion) {
            return Err(used());
        }

        let command = Command::UseAssertion(UseAssertion { client, assertion });
        let has_leader = self
            .replica
            .view
            .staleness()
            .is_some_and(|s| s < LEADER_WAIT);
        if !has_leader {
            return Ok(());
        }

        match tokio::time::timeout(LEADER_WAIT, self.try_propose(permit, command)).await {
            Ok(Ok(answer)) if answer.outcome == Ok(Done::Changed(false)) => Err(used()),
            // If the write fails, the check at this replica has to be enough.
            Ok(_) | Err(_) => Ok(()),
        }
    }

    /// Records an assertion in this replica's memory. Returns whether it is new, as far as this
    /// replica knows.
    fn record_locally(&self, client: ClientId, assertion: Assertion) -> bool {
        let state = self.state();
        if state
            .clients
            .get(&client)
            .is_some_and(|c| c.assertions.contains(assertion))
        {
            return false;
        }

        let mut local = lock(&self.assertions);

        // The map grows only with a new client, so that is when the deleted ones are removed.
        if !local.contains_key(&client) {
            local.retain(|id, _| state.clients.contains_key(id));
        }

        local
            .entry(client)
            .or_default()
            .insert(assertion, self.replica.view.wall())
    }
}
