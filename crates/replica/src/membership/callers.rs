//! Lets the only voter find out from incoming calls that its machine was restored from a snapshot.
//!
//! A snapshot of a whole machine restores the settings too. A first replica that returns to the
//! time when it was alone has no `--peers`, so it has nobody to ask, and it leads immediately in
//! order to serve reads. But the replicas that joined later keep calling it. The only voter has
//! written every entry of its log, so a call from a *stranger*, a member of its cluster that it has
//! never admitted, proves that its disk is out of date.

use std::collections::BTreeSet;

use evermint_core::id::ReplicaId;
use evermint_core::time::UnixMs;
use evermint_failpoint::{Defect, has_defect};

use crate::local::Local;
use crate::raft::instance::membership;

/// Records an authenticated call. Returns whether it is from a stranger.
pub(crate) fn note_call(local: &Local, caller: ReplicaId) -> bool {
    let is_stranger = is_stranger(local, caller);
    if is_stranger {
        local.trust.note_stranger(caller);

        // Raft elects a sole voter on its next tick, even while it follows the caller. It would
        // then take the caller's commit index for that of its own, shorter log. `progress` allows
        // elections again once this replica has caught up.
        local.raft.runtime_config().elect(false);
    }
    is_stranger
}

/// The strangers that have called, unless this replica has learned about them from a leader since.
pub(crate) fn strangers(local: &Local) -> BTreeSet<ReplicaId> {
    let mut callers = local.trust.strangers();
    callers.retain(|caller| is_stranger(local, *caller));
    callers
}

/// See [`StateView::resumed_alone_at`](evermint_core::port::StateView::resumed_alone_at).
pub(crate) fn resumed_alone_at(local: &Local) -> Option<UnixMs> {
    if !is_only_voter(local) || has_defect(Defect::IgnoresCallers) {
        return None;
    }

    // Another history may have spent the single-use tokens. The wait for them must not end before
    // one of the two sides has stopped.
    if !strangers(local).is_empty() || local.trust.has_opponents() {
        return Some(local.clock.now());
    }
    Some(local.clock.resumed_at())
}

fn is_stranger(local: &Local, replica: ReplicaId) -> bool {
    // After a restart, the log can list a replica that the applied state does not have yet.
    let is_in_log = || {
        let members = membership(&local.raft);
        members.membership().get_node(&replica.0).is_some()
    };

    replica.0 >= local.views.state().meta.next_replica
        && is_only_voter(local)
        && !is_in_log()
        && !has_defect(Defect::IgnoresCallers)
}

fn is_only_voter(local: &Local) -> bool {
    let members = membership(&local.raft);
    members.membership().voter_ids().eq([local.me.replica.0])
}
