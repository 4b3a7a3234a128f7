//! Keeps a replacement from reporting that it is ready before the voters have changed.
//!
//! Operators and orchestrators stop the next replica as soon as the last one is ready. If the lost
//! replica still counted as a voter then, the cluster would lose its quorum.

use std::collections::BTreeSet;
use std::sync::atomic::Ordering;

use evermint_core::id::ReplicaId;
use evermint_protocol::progress::Impairment;
use evermint_protocol::voters::are_final;

use crate::local::Local;
use crate::membership::members;

/// Whether this replica has started without a vote, and the voters have yet to change.
///
/// Once the result is `false`, it stays so: a standby must remain ready when a voter fails.
pub(crate) fn awaits_voters(local: &Local) -> bool {
    if local.has_awaited_voters.load(Ordering::Relaxed) {
        return false;
    }

    // Before it has caught up, the replica may know only an outdated membership.
    if local.staleness().is_none() || is_change_pending(local) {
        return true;
    }
    local.has_awaited_voters.store(true, Ordering::Relaxed);
    false
}

fn is_change_pending(local: &Local) -> bool {
    let metrics = local.metrics();
    let membership = &metrics.membership_config;
    let is_committed = metrics.last_applied >= *membership.log_id();
    if !is_committed || members::voter_sets(membership).len() > 1 {
        return true;
    }

    // The leader never changes voters that an operator has chosen.
    let state = local.views.state();
    let voters = members::voters(membership);
    if voters.contains(&local.me.replica) || !state.meta.voters.is_empty() {
        return false;
    }

    // A cluster that has never lost a member is only growing, so nothing is being replaced.
    let running = running_replicas(local);
    let is_member = |id| state.replicas.contains_key(&ReplicaId(id));
    if (1..state.meta.next_replica).all(is_member) && voters.is_subset(&running) {
        return false;
    }

    let members = state.replicas.keys().copied();
    local
        .leader()
        .is_none_or(|leader| !are_final(leader, &voters, members, &running))
}

/// The working replicas that have sent a heartbeat since this process started. The leader's own
/// assessment comes too late, because it waits for seconds before it calls a replica silent.
fn running_replicas(local: &Local) -> BTreeSet<ReplicaId> {
    let now = local.clock.boot();
    let age_max = local.awake_for().min(local.patience());
    let mut replicas = local.peer_status.each(|report| {
        now.since(report.at) < age_max && !report.impairment.is_some_and(Impairment::is_failure)
    });

    replicas.retain(|_, is_running| *is_running);
    replicas.into_keys().chain([local.me.replica]).collect()
}
