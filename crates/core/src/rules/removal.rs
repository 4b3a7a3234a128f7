//! Decides whether the removal of a replica would lose a grant, or put acknowledged writes at risk.
//!
//! A replica checks this before it proposes a removal, and `apply` checks it again, because a mint
//! can begin and another replica can leave in between.

use crate::command::{Refusal, RemoveReplica};
use crate::credential::Credential;
use crate::id::ReplicaId;
use crate::state::State;

/// Checks that another replica remains, and the conditions that `command` has.
///
/// # Errors
/// [`Refusal::LastReplica`], [`Refusal::SingleVoter`] and [`Refusal::HoldsGrants`].
pub fn check(state: &State, command: &RemoveReplica) -> Result<(), Refusal> {
    let replica = command.replica;
    if !state.replicas.contains_key(&replica) {
        return Ok(());
    }

    let (chosen, members) = (&state.meta.voters, state.replicas.len());
    if members == 1 {
        return Err(Refusal::LastReplica);
    }

    let still_chosen = chosen.len() - usize::from(chosen.contains(&replica));
    if command.keeps_voters
        && has_several_voters(chosen.len(), members)
        && !has_several_voters(still_chosen, members - 1)
    {
        return Err(Refusal::SingleVoter);
    }

    let mut credentials = state.credentials.values();
    if command.keeps_grants
        && let Some(held) = credentials.find(|credential| depends_on_journal(credential, replica))
        && let Some(provider) = state.providers.get(&held.id.provider)
    {
        let provider = provider.name.clone();
        return Err(Refusal::HoldsGrants { replica, provider });
    }
    Ok(())
}

/// Unless an operator has chosen the voters, a cluster of one or two replicas has one.
fn has_several_voters(chosen: usize, members: usize) -> bool {
    if chosen == 0 { members > 2 } else { chosen > 1 }
}

/// Whether `replica` has sent the credential's single-use refresh token, and may have its successor.
fn depends_on_journal(credential: &Credential, replica: ReplicaId) -> bool {
    let refresh = credential.refresh.as_ref();
    let Some(refresh) = refresh.filter(|refresh| refresh.has_single_use_token()) else {
        return false;
    };
    let in_doubt = credential.doubt().filter(|doubt| !doubt.is_lost());
    let superseded = refresh.superseded_tickets().iter();
    let mut tickets = superseded
        .filter(|_| refresh.lost.is_some())
        .chain(credential.ticket())
        .chain(in_doubt.map(|doubt| &doubt.ticket));
    tickets.any(|ticket| ticket.owner == replica)
}
