//! Identifies people by their personal tokens, and checks that their access has not ended.

use std::sync::Arc;
use std::time::Duration;

use evermint_core::custody::Suspension;
use evermint_core::person::Person;
use evermint_core::port::StateView;
use evermint_core::suggest;
use evermint_proto::reason::Reason;

use crate::auth::caller::Caller;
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

/// Confirms with the leader that a person still has access, before they get a secret or change
/// something. Other callers keep their access at a replica that is cut off.
///
/// # Errors
/// `UNAUTHENTICATED`; `UNAVAILABLE` without a leader.
pub(crate) async fn confirm(replica: &ReplicaState, caller: &Caller) -> Result<(), Error> {
    if caller.person().is_some() {
        Box::pin(replica.catch_up()).await?;
        caller.check(&*replica.view)?;
    }
    Ok(())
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

    if let Some(cause) = current.suspension() {
        let remedy = match cause {
            Suspension::Restored => suggest!("person update {} --resume", name),
            Suspension::HolderLeft => suggest!("person update {} --out FILE", name),
        };
        let message = format!(
            "the access of {name} is suspended, because {cause}; an admin can resume it with {remedy}"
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
