//! Identifies people by their personal tokens, and checks that their access has not ended.

use std::sync::Arc;
use std::time::Duration;

use evermint_core::person::Person;
use evermint_core::port::StateView;
use evermint_core::suggest;
use evermint_proto::reason::Reason;

use crate::error::{self, Error};
use crate::replica_state::ReplicaState;

/// The person whose valid token this is.
///
/// # Errors
/// `UNAUTHENTICATED`; `UNAVAILABLE` if this replica's state is too old to decide.
pub(super) async fn identify(replica: &ReplicaState, token: &[u8]) -> Result<Arc<Person>, Error> {
    let find = || {
        let state = replica.latest();
        let person = state.person_with_token(token).ok_or_else(unknown_token)?;
        remaining(person, &*replica.view)?;
        Ok(Arc::clone(person))
    };

    // The person may have been removed while this replica was paused or cut off.
    replica.prepare_read().await?;
    if let Ok(person) = find() {
        return Ok(person);
    }

    // They may also have been added, extended or resumed a moment ago.
    replica.catch_up().await?;
    find()
}

/// How much longer a login is valid that began with the record `identified`.
///
/// # Errors
/// `UNAUTHENTICATED` if it has ended.
pub(super) fn remaining(identified: &Person, view: &dyn StateView) -> Result<Duration, Error> {
    let state = view.state();
    let name = &identified.name;
    let current = state.people.get(name);
    let current = current
        .filter(|current| current.token == identified.token)
        .ok_or_else(unknown_token)?;

    if current.is_suspended {
        let message = format!(
            "the access of {name} is suspended, because the cluster was restored; an admin can \
             resume it with {}",
            suggest!("person update {} --resume", name)
        );
        return Err(error::new(Reason::TokenRevoked, message));
    }

    let left = current.expires_at.since(view.wall());
    if left.is_zero() {
        let message = format!(
            "the token of {name} has expired; an admin can extend it with {}",
            suggest!("person update {} --ttl 90d", name)
        );
        return Err(error::new(Reason::TokenExpired, message));
    }

    // With this reason, a watch reconnects, and is then checked against the new roles.
    if current.roles != identified.roles {
        let message = format!("the roles of {name} have changed during the call; repeat it");
        return Err(error::new(Reason::TokenExpired, message));
    }
    Ok(left)
}

fn unknown_token() -> Error {
    error::new(
        Reason::TokenRevoked,
        "this personal token is unknown: its person was removed, it was replaced, or it belongs \
         to another cluster",
    )
}
