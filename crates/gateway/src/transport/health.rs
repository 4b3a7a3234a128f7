//! `grpc.health.v1`: tells load balancers whether this replica serves calls.

use std::time::Duration;

use tokio_util::sync::CancellationToken;
use tonic_health::ServingStatus;
use tonic_health::server::HealthReporter;

use crate::replica_state::ReplicaState;

/// How often the health is checked.
const CHECK_INTERVAL: Duration = Duration::from_millis(250);

/// Services that need contact with the cluster. The empty name stands for the whole replica.
const SERVICES_NEEDING_CLUSTER: [&str; 6] = [
    "",
    "evermint.v1.Providers",
    "evermint.v1.Refreshes",
    "evermint.v1.Inference",
    "evermint.v1.Sandboxes",
    "evermint.v1.Bundles",
];

/// Services that answer without contact with the cluster.
const LOCAL_SERVICES: [&str; 2] = ["evermint.v1.Cluster", "evermint.v1.Audit"];

/// Reports the current health, and returns it.
pub(crate) async fn start(replica: &ReplicaState, reporter: &HealthReporter) -> bool {
    let is_serving = can_serve(replica);
    set(reporter, &SERVICES_NEEDING_CLUSTER, is_serving).await;
    set(reporter, &LOCAL_SERVICES, true).await;
    is_serving
}

/// Reports every change of the health until `shutdown`, and then that the replica stops serving.
pub(crate) async fn report(
    replica: &ReplicaState,
    reporter: &HealthReporter,
    shutdown: &CancellationToken,
) {
    let mut is_serving = start(replica, reporter).await;
    let mut had_lost_leader = false;
    loop {
        tokio::select! {
            () = shutdown.cancelled() => break,
            () = tokio::time::sleep(CHECK_INTERVAL) => {}
        }

        if can_serve(replica) != is_serving {
            is_serving = !is_serving;
            set(reporter, &SERVICES_NEEDING_CLUSTER, is_serving).await;
        }

        let has_lost_leader = replica.has_lost_leader();
        if has_lost_leader != had_lost_leader || !is_serving && replica.view.is_behind() {
            replica.health_changed.notify_waiters();
        }
        had_lost_leader = has_lost_leader;
    }
    set(reporter, &SERVICES_NEEDING_CLUSTER, false).await;
    set(reporter, &LOCAL_SERVICES, false).await;
}

/// Whether the replica makes progress, and has a state that is fresh enough to be served.
fn can_serve(replica: &ReplicaState) -> bool {
    replica.latest().meta.settings.is_some()
        && replica.check_staleness().is_ok()
        && replica.view.wants_traffic()
}

async fn set(reporter: &HealthReporter, names: &[&str], serving: bool) {
    let status = if serving {
        ServingStatus::Serving
    } else {
        ServingStatus::NotServing
    };
    for name in names {
        reporter.set_service_status(name, status).await;
    }
}
