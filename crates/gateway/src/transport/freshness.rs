//! Headers about the freshness of this replica's state. They let clients avoid a replica without a
//! leader, and give read-your-writes to operators whose calls reach different replicas.

use axum::http::{HeaderMap, HeaderValue, header};
use evermint_core::id::Position;
use evermint_proto::metadata::{CATCH_UP, MIN_POSITION, NO_LEADER, NO_LEADER_BRIEFLY, POSITION};

use crate::auth::caller::Caller;
use crate::auth::policy::{AllowedCallers, MethodPolicy};
use crate::error::{self, Error};
use crate::replica_state::ReplicaState;

/// Whether an operator makes the call. On a replica without logins, each caller but a sandbox is
/// one.
pub(super) fn applies(method: &MethodPolicy, caller: &Caller) -> bool {
    method.callers != AllowedCallers::Anyone && !matches!(caller, Caller::Sandbox(_))
}

/// Waits until the replica is as fresh as the metadata of a request ask.
///
/// # Errors
/// `UNAVAILABLE` if the replica does not reach the minimum position in time.
pub(super) async fn wait(replica: &ReplicaState, request: &HeaderMap) -> Result<(), Error> {
    if request.contains_key(CATCH_UP) {
        replica.try_catch_up().await;
    }
    let Some(position) = request.get(MIN_POSITION) else {
        return Ok(());
    };
    let position = position.to_str().ok().and_then(|text| text.parse().ok());
    let invalid = || error::invalid_field(MIN_POSITION, "must be a number");
    replica.reach(Position(position.ok_or_else(invalid)?)).await
}

/// Adds the position of the replica to a response. After a write, it is at least that of the write.
pub(super) fn report(replica: &ReplicaState, response: &mut HeaderMap) {
    let position = replica.latest().meta.position;
    response.insert(POSITION, HeaderValue::from(position.0));
}

/// Marks the response of a replica that is not in contact with a leader.
///
/// A TCP load balancer can move only new connections. With `may_close`, a replica that has lost its
/// leader therefore also asks the client to reconnect.
pub(super) fn report_contact(replica: &ReplicaState, response: &mut HeaderMap, may_close: bool) {
    if !replica.lacks_leader() {
        return;
    }

    let value = if replica.had_leader_recently() {
        NO_LEADER_BRIEFLY
    } else {
        "1"
    };
    response.insert(NO_LEADER, HeaderValue::from_static(value));
    if may_close && replica.has_lost_leader() {
        response.insert(header::CONNECTION, HeaderValue::from_static("close"));
    }
}
