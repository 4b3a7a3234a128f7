//! A replica whose state differs from that of the majority stops and says so, also if it leads. The
//! others go on.

use std::time::Duration;

use evermint_failpoint::Point;
use evermint_harness::{Cluster, Options, evermint_failpoints};

use super::accidents::write;

const BOUND: Duration = Duration::from_secs(40);

#[tokio::test(flavor = "multi_thread")]
async fn a_follower_whose_state_differs_stops() {
    stops(false).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_leader_whose_state_differs_stops() {
    stops(true).await;
}

async fn stops(leads: bool) {
    let mut cluster = Cluster::start(Options::default()).await;
    cluster.kill_all();
    for n in 0..cluster.len() {
        cluster.start_one_of(n, evermint_failpoints());
    }
    cluster.ready(BOUND).await;
    let leader = cluster.leader().await;
    let different = if leads {
        leader
    } else {
        cluster.others(leader).next().expect("another one")
    };
    cluster.fail_at(different, Point::Apply);
    write(&cluster, "applied-differently").await;
    let said = cluster.failed(different);
    let why = "the state of this replica differs from that of the majority";
    assert!(said.contains(why), "{said}");
    for n in cluster.others(different) {
        // Each of the others is still up, and accepts writes.
        assert!(cluster.status(n).await.is_some(), "replica {n}");
        write(&cluster, &format!("after-{n}")).await;
    }
}
