//! Heartbeats from each replica to the leader, outside the log. They are separate from Raft's
//! heartbeats, which go the other way.
//!
//! A heartbeat reports the replica's session, its applied position, its health and the digest of
//! its state. The leader uses these to assign shards and to detect diverging states.
//!
//! The response contains the cluster clock and a *read lease*: a position that the leader's last
//! confirmation by a quorum covers. When a replica has applied that position, it was caught up at
//! the time of its request, less the age of that confirmation. Appends carry leases too, so reads
//! keep working if connections can be opened in only one direction.

use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use evermint_core::id::{Position, ReplicaId, SessionId};
use evermint_core::time::{CalendarMs, UnixMs};
use evermint_core::version::FEATURE_LEVEL;
use evermint_proto::replica::v1 as wire;
use evermint_proto::replica::v1::heartbeat_response::Result as HeartbeatResult;
use evermint_protocol::progress::{Impairment, may_own_shards};
use evermint_runtime::lock;
use futures::stream::{FuturesUnordered, StreamExt as _};
use tokio::time::{MissedTickBehavior, interval, timeout};

use crate::error::Error;
use crate::local::{Local, raise};
use crate::membership::{members, progress, rejoin};
use crate::network::peer_status::{
    BackupStatus, HeartbeatReport, VERSION, health_from_wire, health_to_wire, impairment_from_wire,
    impairment_to_wire, names, version_from_wire,
};
use crate::network::peers::{PeerError, TrafficClass};
use crate::raft::digests::{Differs, StateDigest};
use crate::raft::instance::membership;

/// Interval of [`Local::tick`].
const TICK: Duration = Duration::from_millis(100);

/// Longest interval between two confirmations of a leader, whatever the times of elections are.
const CONFIRM_INTERVAL: Duration = Duration::from_millis(200);

/// Sends heartbeats, as a follower or as the leader, and keeps track of freshness, until the
/// replica stops.
pub(crate) async fn run(local: Arc<Local>) {
    tokio::join!(send_all(&local), confirm_all(&local), track(&local));
}

async fn send_all(local: &Local) {
    let mut ticks = interval(local.timing.status_interval);
    ticks.set_missed_tick_behavior(MissedTickBehavior::Delay);
    loop {
        ticks.tick().await;

        // A first connection to a distant leader takes several round trips.
        let sent = timeout(local.timing.lost_after * 2 / 3, send_status(local));
        tokio::select! {
            sent = sent => match sent {
                Ok(Ok(())) => {}
                Ok(Err(error)) => tracing::debug!(%error, "heartbeat failed"),
                Err(_) => tracing::debug!("heartbeat timed out"),
            },
            // After Raft has stopped, only the responses show that the others have a leader.
            true = local.leader_changed(local.leader()) => {}
        }
    }
}

/// Lets a quorum confirm this replica while it leads. A confirmation may take longer than the
/// interval.
async fn confirm_all(local: &Local) {
    let mut ticks = interval(local.timing.status_interval.min(CONFIRM_INTERVAL));
    ticks.set_missed_tick_behavior(MissedTickBehavior::Delay);
    let mut running = FuturesUnordered::new();
    loop {
        tokio::select! {
            _ = ticks.tick() => if local.leads() {
                running.push(timeout(local.patience(), local.confirm()));
            },
            Some(confirmed) = running.next() => if let Ok(Err(error)) = confirmed {
                tracing::debug!(%error, "no quorum has confirmed this leader");
            },
        }
    }
}

/// Keeps the replica's freshness up to date: on every tick, and whenever a position that the leader
/// has confirmed may have been applied.
async fn track(local: &Local) {
    let mut ticks = interval(TICK);
    ticks.set_missed_tick_behavior(MissedTickBehavior::Delay);
    let mut applied = local.views.watch();
    loop {
        let is_waiting = local.note_applied();
        tokio::select! {
            _ = ticks.tick() => local.tick(),
            () = local.awaits_entries.notified() => {}
            _ = applied.changed(), if is_waiting => {}
        }
    }
}

/// Sends one heartbeat.
pub(crate) async fn send_status(local: &Local) -> Result<(), PeerError> {
    let Some(leader) = local.leader() else {
        return Ok(());
    };
    if leader == local.me.replica {
        *lock(&local.reported) = local.clock.boot();
        local.peer_status.set_report(leader, local.report());
        note_heartbeat(
            local,
            leader,
            local.session,
            local.draining.load(Ordering::Relaxed),
        );
        return Ok(());
    }

    if local.trust.is_forked(leader) {
        return Ok(());
    }

    let asked = local.clock.boot();
    let mut client = local.client(leader)?;
    let response = client.beat(request(local, leader)).await;
    let response = response
        .map_err(|e| PeerError::Heartbeat(Box::new(e)))?
        .into_inner();

    local.announce(response.leader.unwrap_or_default());

    let leader_status = match response.result {
        Some(HeartbeatResult::LeaderStatus(leader_status)) => leader_status,
        Some(HeartbeatResult::NotMember(_)) => {
            if !rejoin::shares_history(local, leader).await {
                return Ok(());
            }
            if !local.removed.swap(true, Ordering::Relaxed) {
                tracing::error!(replica = %local.me.replica, "was removed from the cluster");
            }
            return Ok(());
        }
        Some(HeartbeatResult::NotLeader(_)) | None => return Ok(()),
    };
    local.removed.store(false, Ordering::Relaxed);

    // The leader's digest of the state differs from this replica's.
    if leader_status.differs {
        if rejoin::shares_history(local, leader).await {
            stop_diverged(local);
        }
        return Ok(());
    }

    let leader_time = UnixMs(leader_status.clock_ms);

    // A leader without a quorum may have missed a jump of the cluster clock, so it must not set
    // this one back.
    let moved = if leader_status.confirmed.is_some() {
        local.clock.follow_leader(leader_time, asked)
    } else {
        local.clock.synchronize(leader_time)
    };
    local.views.clock_pushed(moved);

    raise(&local.erase_up_to, Position(leader_status.erase_up_to));
    local.peer_status.set_reports(leader_status.reports, asked);
    local
        .peer_status
        .set_health(health_from_wire(leader_status.replica_health));
    *lock(&local.reported) = local.clock.boot();
    if let Some(confirmed) = leader_status.confirmed {
        local.take_confirmation(confirmed, asked);
    }
    Ok(())
}

/// Sends a heartbeat to a replica at `address`, which need not be the leader: both then know each
/// other's address, and this one learns the leader.
pub(crate) async fn announce_address(
    local: &Local,
    replica: ReplicaId,
    address: &str,
) -> Result<(), PeerError> {
    let mut client = local.peers.client(replica, address, TrafficClass::Bulk)?;
    let told = client.beat(request(local, replica)).await;
    let response = told.map_err(PeerError::call)?.into_inner();
    local.announce(response.leader.unwrap_or_default());
    Ok(())
}

fn request(local: &Local, to: ReplicaId) -> wire::HeartbeatRequest {
    let digest = local.views.digests().newest().unwrap_or_default();
    let impairment = local.impairment();
    wire::HeartbeatRequest {
        envelope: local.peer_status.envelope(to),
        session: local.session.0.to_be_bytes().to_vec().into(),
        applied: local.views.state().meta.position.0,
        draining: local.draining.load(Ordering::Relaxed),
        purged: local.purged().0,
        keks: local.keks.clone(),
        feature_level: FEATURE_LEVEL,
        version: VERSION.to_owned(),
        digest_index: digest.index,
        digest: digest.sum,
        backups: Some(local.backups().to_wire()),
        impairment: impairment_to_wire(impairment).into(),
        erase_up_to: local.erase_up_to.borrow().0,
    }
}

/// Handles a heartbeat.
pub(crate) fn answer(
    local: &Local,
    from: ReplicaId,
    request: &wire::HeartbeatRequest,
) -> wire::HeartbeatResponse {
    wire::HeartbeatResponse {
        result: Some(result(local, from, request)),
        leader: local.leader_id().map(|(term, leader)| wire::Ballot {
            term,
            candidate: leader.0,
            committed: true,
        }),
    }
}

/// On the leader, records the sender's report and builds the response.
fn result(local: &Local, from: ReplicaId, request: &wire::HeartbeatRequest) -> HeartbeatResult {
    if !local.leads() {
        return HeartbeatResult::NotLeader(wire::Empty {});
    }
    if local.was_removed(from) {
        return HeartbeatResult::NotMember(wire::Empty {});
    }

    local.leases.heartbeat(from);

    // A replica that is being removed still gets a response, but has no influence.
    if local.views.state().replicas.contains_key(&from)
        && let Ok(session) = <[u8; 16]>::try_from(&request.session[..])
    {
        let session = SessionId(u128::from_be_bytes(session));
        let impairment = match impairment_from_wire(request.impairment()) {
            None | Some(Impairment::Behind) if !progress::follower(local, from).answers => {
                Some(Impairment::Unreachable)
            }
            reported => reported,
        };
        let report = HeartbeatReport {
            session,
            at: local.clock.boot(),
            wall: CalendarMs(request.envelope.as_ref().map_or(0, |e| e.wall_ms)),
            applied: Position(request.applied),
            purged: Position(request.purged),
            keks: names(request.keks.clone()),
            feature_level: request.feature_level,
            version: version_from_wire(&request.version),
            backups: BackupStatus::from_wire(request.backups.clone()),
            impairment,
        };

        raise(&local.erase_up_to, Position(request.erase_up_to));
        local.peer_status.set_report(from, report);
        note_heartbeat(local, from, session, request.draining);
    }

    HeartbeatResult::LeaderStatus(wire::LeaderStatus {
        differs: differs(local, from, request),
        erase_up_to: local.erase_up_to.borrow().0,
        clock_ms: local.stamper.stamp().unwrap_or(local.clock.now()).0,
        confirmed: local.leases.grant(from, Position(request.applied)),
        reports: local.peer_status.reports(),
        replica_health: health_to_wire(local.peer_status.health()),
    })
}

/// Whether the state of the sender differs from that of the majority. Stops this replica if its own
/// state does.
fn differs(local: &Local, from: ReplicaId, request: &wire::HeartbeatRequest) -> bool {
    // A new replica has no state yet, and reports index 0. A restored cluster does have a state at
    // that index, so it cannot be compared.
    if request.digest_index == 0 {
        return false;
    }

    let theirs = StateDigest {
        index: request.digest_index,
        sum: request.digest,
    };
    let voters = members::voter_sets(&membership(&local.raft));
    let verdict = local
        .views
        .digests()
        .compare(local.me.replica, from, theirs, &voters);
    match verdict {
        None => false,
        Some(Differs::Sender) => {
            tracing::error!(replica = %from, index = theirs.index, "the state of a replica differs");
            true
        }
        Some(Differs::Own) => {
            stop_diverged(local);
            false
        }
    }
}

fn stop_diverged(local: &Local) {
    if local.fatal.get().is_none() {
        tracing::error!(replica = %local.me.replica, "{}", Error::Differs);
    }
    local.stop(&Error::Differs);
}

/// Passes a heartbeat to the leader's state machine.
fn note_heartbeat(local: &Local, from: ReplicaId, session: SessionId, draining: bool) {
    let eligible = is_eligible(local, from, draining);
    lock(&local.leader_machine).heartbeat(from, session, eligible, local.clock.mono());
    local.heartbeats.notify_one();
}

/// Whether a replica may own shards: it votes or has caught up, makes progress, and is not about to
/// stop or to be removed.
fn is_eligible(local: &Local, replica: ReplicaId, draining: bool) -> bool {
    let draining = draining || local.views.state().is_draining(replica, local.clock.now());
    let (metrics, now) = (local.metrics(), local.clock.boot());
    let any_is_healthy = || {
        let is_well = |report: &HeartbeatReport| {
            report.impairment.is_none() && now.since(report.at) < local.timing.lost_after
        };
        let mut well = local.peer_status.each(is_well).into_iter();
        well.any(|(id, is_well)| is_well && members::is_caught_up(&metrics, id.0))
    };
    let impairment = local.peer_status.impairment(replica);
    !draining
        && members::is_caught_up(&metrics, replica.0)
        && may_own_shards(impairment, impairment.is_some() && any_is_healthy())
}
