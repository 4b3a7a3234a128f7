//! Watches whether this replica makes progress, and keeps it from leading while it does not.
//!
//! Heartbeats need no disk, so a replica can keep sending them while its disk hangs or while it
//! applies nothing. It is then impaired. The two tasks here probe the disk and watch the applied
//! index. They stop an impaired replica from standing for election, and hand its leadership to
//! another voter. The decisions themselves are in `evermint_protocol::progress`.

use std::collections::BTreeMap;
use std::path::PathBuf;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use evermint_core::id::ReplicaId;
use evermint_core::time::MonoMs;
use evermint_protocol::progress::{Follower, Impairment, PROBE_INTERVAL, STALL, successor};
use evermint_protocol::voters::majority;
use evermint_runtime::lock;
use tokio::time::sleep;

use crate::local::Local;
use crate::membership::members;
use crate::raft::instance::membership;
use crate::raft::leadership;
use crate::storage::probe;

/// Interval between checks.
const POLL_INTERVAL: Duration = Duration::from_millis(200);

/// How long a leader with a slow disk or an expired certificate waits before it hands over the
/// leadership. If the others got the same problem at the same time, they report it meanwhile, and
/// the leader stays: an election might not complete.
const SHARED_PROBLEM_WAIT: Duration = PROBE_INTERVAL.saturating_mul(2);

/// Probes the disk regularly, until the replica stops. Otherwise, an idle replica would not notice
/// that its disk hangs.
pub(crate) async fn probe_disk(local: Arc<Local>, data_dir: PathBuf) {
    loop {
        sleep(PROBE_INTERVAL).await;
        let (disk, clock, path) = (local.disk.clone(), local.clock.clone(), data_dir.clone());
        lock(&disk).begin(clock.mono());
        let probe = evermint_runtime::on_disk(move || {
            let synced = probe::test(&path, clock.mono());
            match &synced {
                Err(error) if probe::is_full(error) => lock(&disk).end_full(),
                _ => lock(&disk).end(synced.is_err(), clock.mono()),
            }
            synced
        });
        if let Ok(Err(error)) = probe.await {
            evermint_runtime::open_files::record_if_exhausted(&error);
            tracing::warn!(%error, "cannot write to the data directory");
        }
    }
}

/// Acts on this replica's progress, until it stops.
pub(crate) async fn run(local: Arc<Local>) {
    let (mut reported, mut waiting) = (None, None);
    let mut since = local.clock.boot();
    loop {
        sleep(POLL_INTERVAL).await;
        waiting = watch_apply(&local, waiting);

        let impairment = local.impairment();
        match impairment {
            _ if impairment == reported => {}
            Some(problem) => tracing::warn!(%problem, "this replica is impaired"),
            None => tracing::info!("this replica makes progress again"),
        }
        if impairment != reported {
            (reported, since) = (impairment, local.clock.boot());
        }

        let is_early = impairment.is_some_and(|impairment| !impairment.is_failure())
            && local.clock.boot().since(since) < SHARED_PROBLEM_WAIT;
        local.batcher.set_full_disks(full_disks(&local));

        // A candidate that cannot store its vote, or that nobody can connect to, only delays the
        // others.
        let may_lead = !local.disk_hangs_now() && !is_bypassed(&local) && local.trust.is_complete();
        local.raft.runtime_config().elect(may_lead);
        if let Some(next) = better_leader(&local, impairment.filter(|_| !is_early)) {
            tracing::warn!(replica = %next, ?impairment, "hand over leadership: this replica is impaired, or a majority cannot connect to it");
            leadership::hand_over(&local, next).await;
        }
    }
}

/// The voters whose disks are full, if the remaining ones are no majority.
fn full_disks(local: &Local) -> Vec<ReplicaId> {
    let is_full = |voter: &ReplicaId| {
        let impairment = if *voter == local.me.replica {
            local.impairment()
        } else {
            local.peer_status.impairment(*voter)
        };
        impairment == Some(Impairment::DiskFull)
    };

    let voters = members::voters(&membership(&local.raft));
    let full: Vec<ReplicaId> = voters.iter().copied().filter(is_full).collect();
    if voters.len() - full.len() >= majority(voters.len()) {
        return Vec::new();
    }
    full
}

/// Whether load balancers should send requests to this replica.
///
/// A replica whose disk has failed can still serve the tokens that it has. It asks to be avoided
/// only while another replica is healthy: equal volumes fill up together, and no replica would be
/// left.
pub(crate) fn wants_traffic(local: &Local) -> bool {
    if !local.impairment().is_some_and(Impairment::is_failure) {
        return true;
    }
    if local.is_behind() || local.trust.has_lost_data() {
        return false;
    }

    let now = local.clock.boot();
    let mut is_healthy = local.peer_status.each(|report| {
        now.since(report.at) <= local.patience()
            && !report.impairment.is_some_and(Impairment::is_failure)
    });
    is_healthy.remove(&local.me.replica);
    !is_healthy.into_values().any(|is_healthy| is_healthy)
}

/// Sets `Local::stuck` if committed entries stay unapplied. `waiting` is the result of the previous
/// call: the applied index, and since when it has not advanced.
fn watch_apply(
    local: &Local,
    waiting: Option<(Option<u64>, MonoMs)>,
) -> Option<(Option<u64>, MonoMs)> {
    // The same panic may have stopped Raft on all replicas, so that clients have no better one.
    // If the others have a leader, its confirmations still show that this replica is behind.
    let metrics = local.metrics();
    let committed = metrics
        .running_state
        .ok()
        .and(metrics.local_committed)
        .map(|id| id.index);

    let (applied, now) = (local.views.watch().borrow().index, local.clock.boot());
    let unchanged = waiting.filter(|(index, _)| *index == applied);
    let waiting = (applied < committed).then(|| unchanged.unwrap_or((applied, now)));
    let is_stuck =
        waiting.is_some_and(|(_, since)| now.since(since).min(local.awake_for()) >= STALL);
    local.stuck.store(is_stuck, Ordering::Relaxed);
    waiting
}

/// Whether a leader with a quorum is running, but its appends do not arrive here. Other replicas
/// then probably cannot connect to this one.
fn is_bypassed(local: &Local) -> bool {
    let without_leader = local.without_leader();
    let without_append = local.clock.boot().since(*lock(&local.appended));
    !local.leads()
        && without_leader < STALL
        && local.staleness().is_some()
        && without_append.min(local.awake_for())
            > without_leader + local.timing.election_timeout_min
}

/// On the leader, what it knows about another replica. After an election or a pause of the leader,
/// every replica gets the full timeout to respond.
pub(crate) fn follower(local: &Local, replica: ReplicaId) -> Follower {
    let (contact, now) = (local.leases.contact(replica), local.clock.boot());
    let is_recent = |at: MonoMs| now.since(at).min(local.led_for()) < local.patience();
    Follower {
        answers: is_recent(contact.answered),
        connects: is_recent(contact.heartbeat),
        impairment: local.peer_status.impairment(replica),
        lag: 0,
    }
}

/// The voter to which this replica should hand over, if it leads.
fn better_leader(local: &Local, own: Option<Impairment>) -> Option<ReplicaId> {
    if local.led_for() < local.timing.election_timeout_max {
        return None;
    }

    let (metrics, state) = (local.metrics(), local.views.state());
    let lag = members::lag(&metrics);
    let mut voters = members::voters(&metrics.membership_config);
    voters.remove(&local.me.replica);
    let followers = voters.into_iter().map(|id| {
        let mut follower = follower(local, id);
        follower.answers &= state.replicas.contains_key(&id);
        follower.lag = lag.get(&id).copied().flatten().unwrap_or(u64::MAX);
        (id, follower)
    });
    successor(own, &followers.collect::<BTreeMap<_, _>>())
}
