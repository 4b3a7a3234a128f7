//! `grpc.health.v1`: tells load balancers whether this replica serves calls.

use std::time::Duration;

use evermint_metrics::IntGauge;
use tokio::time::Instant;
use tokio_util::sync::CancellationToken;
use tonic_health::ServingStatus;
use tonic_health::server::HealthReporter;

use crate::auth::policy::METHODS;
use crate::replica_state::ReplicaState;
use crate::transport::overload::OverloadDetector;

/// How often the health is checked.
const CHECK_INTERVAL: Duration = Duration::from_millis(250);

/// Services that answer without contact with the cluster.
const LOCAL_SERVICES: [&str; 2] = ["evermint.v1.Cluster", "evermint.v1.Audit"];

/// Reports the current health, and returns it.
pub(crate) async fn start(replica: &ReplicaState, reporter: &HealthReporter) -> bool {
    let is_serving = can_serve(replica);
    set(reporter, &services_needing_cluster(), is_serving).await;
    set(reporter, &LOCAL_SERVICES, true).await;
    is_serving
}

/// Reports every change of the health until `shutdown`, and then that the replica stops serving.
pub(crate) async fn report(
    replica: &ReplicaState,
    reporter: &HealthReporter,
    watches: &IntGauge,
    shutdown: &CancellationToken,
) {
    let mut is_serving = start(replica, reporter).await;
    let mut had_lost_leader = false;
    let mut overload = OverloadDetector::default();
    replica.set_overloaded(false);
    loop {
        let due = Instant::now() + CHECK_INTERVAL;
        tokio::select! {
            () = shutdown.cancelled() => break,
            () = tokio::time::sleep_until(due) => {}
        }

        if let Some(is_overloaded) = overload.tick(due.elapsed(), watches.get()) {
            replica.set_overloaded(is_overloaded);
            if is_overloaded {
                tracing::warn!(
                    "this replica gets too little CPU time for its watches, and asks shared agents \
                     to prefer other replicas; check its CPU limit and the load of its machine"
                );
            } else {
                tracing::info!("this replica gets enough CPU time again");
            }
        }

        if can_serve(replica) != is_serving {
            is_serving = !is_serving;
            set(reporter, &services_needing_cluster(), is_serving).await;
        }

        let has_lost_leader = replica.has_lost_leader();
        if has_lost_leader != had_lost_leader || !is_serving && replica.view.is_behind() {
            replica.health_changed.notify_waiters();
        }
        had_lost_leader = has_lost_leader;
    }
    set(reporter, &services_needing_cluster(), false).await;
    set(reporter, &LOCAL_SERVICES, false).await;
}

/// Services that need contact with the cluster. The empty name stands for the whole replica.
fn services_needing_cluster() -> Vec<&'static str> {
    let mut names = Vec::from_iter(METHODS.iter().filter_map(|m| m.path.split('/').nth(1)));
    names.retain(|name| name.starts_with("evermint.") && !LOCAL_SERVICES.contains(name));
    names.dedup();
    names.insert(0, "");
    names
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

#[cfg(test)]
mod tests {
    use std::collections::BTreeSet;

    use super::*;

    #[test]
    fn each_service_of_the_api_has_a_health() {
        let protos = concat!(env!("CARGO_MANIFEST_DIR"), "/../../proto/evermint/v1");
        let mut declared = BTreeSet::from([String::new()]);
        for file in std::fs::read_dir(protos).unwrap() {
            let text = std::fs::read_to_string(file.unwrap().path()).unwrap();
            let services = text
                .lines()
                .filter_map(|line| line.strip_prefix("service "));
            declared.extend(
                services.map(|rest| format!("evermint.v1.{}", rest.trim_end_matches(" {"))),
            );
        }

        let reported = services_needing_cluster().into_iter().chain(LOCAL_SERVICES);
        assert_eq!(declared, reported.map(ToString::to_string).collect());
    }
}
