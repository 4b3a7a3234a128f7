//! Connections that fail in one direction, and the status without a majority.

use std::time::{Duration, Instant};

use evermint_harness::eventually;
use evermint_proto::v1::{Health, Role};

use super::{BOUND, Fixture};

async fn nobody_can_connect(to_leader: bool) {
    let fixture = Fixture::start(Duration::ZERO).await;
    let login = fixture.client("ci").await;
    let (blocked, healthy) = fixture.choose(to_leader).await;
    let term = fixture.status(healthy).await.term;
    fixture.cluster.block(blocked, true);
    let since = Instant::now();
    fixture.set_token(healthy, "second").await;
    let relieved = fixture.until_relieved(healthy, blocked, since, |status, _| {
        status.tolerated_failures == Some(0)
    });
    relieved.await;
    let settled_term = fixture.status(healthy).await.term;
    assert_eq!(settled_term > term, to_leader);

    // Longer than `max_staleness`.
    for round in 0..12 {
        let value = format!("value-{round}");
        for at in fixture.cluster.others(blocked) {
            fixture.set_token(at, &value).await;
            assert_eq!(fixture.read(at, &login).await, (200, value.clone()));
        }
        tokio::time::sleep(Duration::from_secs(1)).await;
    }
    assert_eq!(fixture.status(healthy).await.term, settled_term);
    assert_eq!(fixture.read(blocked, &login).await.0, 503);
    assert_eq!(fixture.probe(blocked, "/readyz").await.0, 503);

    fixture.cluster.block(blocked, false);
    fixture.cluster.ready(BOUND).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_follower_that_nobody_can_connect_to_disturbs_nobody() {
    nobody_can_connect(false).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_leader_that_nobody_can_connect_to_hands_over() {
    nobody_can_connect(true).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn the_last_replica_says_that_there_is_no_leader_and_no_majority() {
    for is_leader in [true, false] {
        let mut fixture = Fixture::start(Duration::ZERO).await;
        let (last, _) = fixture.choose(is_leader).await;
        for other in fixture.cluster.others(last) {
            fixture.cluster.kill(other);
        }
        eventually("the truth", BOUND, async || {
            let status = fixture.status(last).await;
            let mut others = status.replicas.iter().filter(|r| r.id != status.replica);
            let is_true = others.all(|r| [Health::Silent, Health::Lost].contains(&r.health()))
                && (status.leader, status.tolerated_failures) == (None, None)
                && status.role() != Role::Leader;
            is_true.then_some(()).ok_or_else(|| format!("{status:?}"))
        })
        .await;
        assert_eq!(fixture.probe(last, "/healthz").await.0, 503);
        let (_, metrics) = fixture.probe(last, "/metrics").await;
        for line in [
            "evermint_has_leader 0",
            "evermint_is_leader 0",
            "evermint_tolerated_failures -1",
        ] {
            assert!(
                metrics.lines().any(|found| found == line),
                "{line}: {metrics}"
            );
        }
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn a_leader_pauses_between_its_tries_to_reach_a_follower() {
    let mut fixture = Fixture::start(Duration::ZERO).await;
    let (gone, healthy) = fixture.choose(false).await;
    fixture.cluster.kill(gone);
    fixture.set_token(healthy, "second").await;
    let port = fixture.cluster.replica(gone).peer_port;
    let listener = tokio::net::TcpListener::bind(("127.0.0.1", port))
        .await
        .unwrap();
    let (until, mut tries) = (Instant::now() + Duration::from_secs(3), 0);
    while Instant::now() < until
        && tokio::time::timeout_at(until.into(), listener.accept())
            .await
            .is_ok()
    {
        tries += 1;
    }
    // Heartbeats and appends are each tried ten times a second.
    assert!((1..200).contains(&tries), "{tries}");
}
