//! The client prefers a replica that has a leader, and keeps its bundle if there is none.

use std::sync::Arc;
use std::time::Duration;

use evermint_client::{Builder, Timing};
use tokio::net::{TcpListener, TcpStream};

use crate::support::{
    ManualClock, Mood, Replica, builder, bundle, ready, timing, until, until_counted, until_value,
    value,
};

/// Three replicas with the same bundle, and a client that starts at the first.
fn three_replicas() -> ([Replica; 3], Builder) {
    let clock = ManualClock::new();
    let replicas = std::array::from_fn(|_| Replica::start(&clock, bundle(7, "old")));
    let builder = builder(&clock, &replicas.each_ref()).prefer(replicas[0].url());
    (replicas, builder)
}

async fn until_streaming(replica: &Replica) {
    replica
        .until_asked(|asked| asked.iter().any(|request| request.stream))
        .await;
}

#[tokio::test(flavor = "multi_thread")]
async fn the_client_leaves_a_replica_that_loses_its_leader() {
    let report_as_in_0_1_5: fn(&Replica) = |replica| replica.staleness(10_000);
    for cut_off in [Replica::lose_leader, report_as_in_0_1_5] {
        let ([first, frozen, healthy], builder) = three_replicas();
        let (client, mut changes) = ready(builder).await;
        until_streaming(&first).await;

        frozen.mood(Mood::Hung);
        healthy.serve(bundle(8, "new"));
        cut_off(&first);

        until_value(&client, &mut changes, "new").await;
        until_streaming(&healthy).await;
    }
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "depends on timing: the better replica has 500 ms to respond"]
async fn a_client_that_starts_during_an_election_avoids_a_replica_that_was_cut_off_before() {
    let ([cut_off, frozen_leader, follower], builder) = three_replicas();
    cut_off.lose_leader();
    cut_off.staleness(14_000);
    frozen_leader.mood(Mood::Hung);
    follower.serve(bundle(8, "new"));
    follower.lose_leader();
    follower.staleness(1_100);

    let (client, _) = ready(builder).await;

    assert_eq!(value(&client.snapshot()).as_deref(), Some("new"));
}

#[tokio::test(flavor = "multi_thread")]
async fn without_any_leader_the_client_keeps_its_stream_until_there_is_one() {
    let (replicas, builder) = three_replicas();
    replicas.iter().for_each(Replica::lose_leader);
    let (client, mut changes) = ready(builder).await;

    replicas[1].until_asked(|asked| asked.len() > 5).await;
    assert_eq!(value(&client.snapshot()).as_deref(), Some("old"));
    assert_eq!(client.metrics().streams_begun.get(), 1);
    assert_eq!(client.metrics().failovers.get(), 0);

    replicas[2].serve(bundle(8, "new"));
    replicas[2].regain_leader();
    until_value(&client, &mut changes, "new").await;
}

#[tokio::test(flavor = "multi_thread")]
async fn the_client_returns_to_its_preferred_replica_only_when_that_has_a_leader() {
    let ([preferred, _second, _third], builder) = three_replicas();
    preferred.lose_leader();
    let failback = Duration::from_millis(20);
    let (client, _) = ready(builder.timing(Timing {
        failback,
        ..timing()
    }))
    .await;

    preferred.until_asked(|asked| asked.len() > 5).await;
    assert_eq!(client.metrics().failbacks.get(), 0);

    preferred.regain_leader();
    until_counted(&client, |metrics| metrics.failbacks.get() == 1).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_replica_without_a_leader_does_not_bring_a_deleted_sandbox_back() {
    let ([first, second, third], builder) = three_replicas();
    let (client, mut changes) = ready(builder).await;
    until_streaming(&first).await;

    second.delete_sandbox();
    third.delete_sandbox();
    first.lose_leader();
    until(&client, &mut changes, |snapshot| value(snapshot).is_none()).await;

    first.until_asked(|asked| asked.len() > 6).await;
    assert_eq!(value(&client.snapshot()), None);
    assert_eq!(client.metrics().changes.get(), 2);
}

#[tokio::test(flavor = "multi_thread")]
async fn behind_a_load_balancer_a_new_connection_reaches_another_replica() {
    let clock = ManualClock::new();
    let first = Replica::start(&clock, bundle(7, "old"));
    let second = Replica::start(&clock, bundle(8, "new"));

    let balancer = Arc::new(TcpListener::bind("127.0.0.1:0").await.unwrap());
    let url = format!("http://{}", balancer.local_addr().unwrap());
    let forward_next_connection = |replica: &Replica| {
        let (balancer, address) = (Arc::clone(&balancer), replica.address);
        tokio::spawn(async move {
            let (mut client, _) = balancer.accept().await?;
            let mut server = TcpStream::connect(address).await?;
            tokio::io::copy_bidirectional(&mut client, &mut server).await
        });
    };

    forward_next_connection(&first);
    let (client, mut changes) = ready(builder(&clock, &[]).endpoints([url])).await;
    until_streaming(&first).await;

    forward_next_connection(&second);
    first.lose_leader();
    until_value(&client, &mut changes, "new").await;
    until_streaming(&second).await;
}
