//! A new cluster from a backup, or from one remaining data directory.

use evermint_core::id::ReplicaId;
use evermint_core::port::StateView;
use evermint_replica::{Config, Error, MemberRole, Node, Survivor, restore};

use crate::support::*;

/// Starts a restored replica, and lets a second one join it.
async fn goes_on(home: &Home, writes: u128) -> Node {
    let node = home.restart().await;
    assert!((0..writes).all(|id| has(&node, id)));
    write(&node, 1_000).await;
    let other = Home::new();
    let joined = join(&other, &node).await;
    all_equal([&node, &joined]).await;
    assert_eq!(joined.status().stopped, None);
    joined.shutdown().await;
    node
}

/// Stops a cluster of three replicas. Returns the first home, and a new one at the same address.
async fn lost(old: Vec<(Home, Node)>) -> (Vec<Home>, Home) {
    for (_, node) in &old {
        node.shutdown().await;
    }
    let old: Vec<Home> = old.into_iter().map(|(home, _)| home).collect();
    let address = old[0].address;
    (
        old,
        Home {
            address,
            ..Home::new()
        },
    )
}

/// Starts the other two replicas of the old cluster. The new replica is at an address that they
/// know, so they stop.
async fn refuses(node: &Node, old: &[Home]) {
    write(node, 1_001).await;
    // A new leader commits before its first confirmation, which the status waits for.
    let before = until("the replica reports that it leads", || async {
        Some(node.status()).filter(|status| status.role == MemberRole::Leader)
    })
    .await;
    for home in &old[1..] {
        let started = Node::start(home.config()).await;
        assert!(matches!(started, Err(Error::Superseded { .. })));
    }

    write(node, 1_002).await;
    let after = node.status();
    assert_eq!((after.role, after.term), (MemberRole::Leader, before.term));
    assert_eq!(
        (after.voters, after.learners),
        (before.voters, before.learners)
    );
}

#[tokio::test(flavor = "multi_thread")]
async fn a_restored_cluster_goes_on_and_refuses_the_replicas_of_the_old_one() {
    let old = cluster(3).await;
    for id in 0..20 {
        write(&old[0].1, id).await;
    }
    let saved = old[0].1.state().as_ref().clone();
    let seen = saved.meta.position;
    write(&old[0].1, 20).await;
    let (old, home) = lost(old).await;

    let restarted = restore(&home.config(), saved.clone()).await.unwrap();
    assert_eq!(restarted.replica, ReplicaId(4), "no id is used again");
    let again = restore(&home.config(), saved).await.unwrap_err();
    assert!(matches!(again, Error::Config(_)), "{again}");

    let node = goes_on(&home, 20).await;
    assert!(!has(&node, 20) && node.state().meta.position > seen);
    // After restarts, all data is there.
    node.shutdown().await;
    let node = home.restart().await;
    assert!(has(&node, 1_000));
    refuses(&node, &old).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn one_data_directory_is_enough_to_go_on() {
    let old = cluster(3).await;
    for id in 0..20 {
        write(&old[id as usize % 3].1, id).await;
    }
    all_equal(old.iter().map(|(_, node)| node)).await;
    let (old, home) = lost(old).await;
    let config = home.config();
    let survivor = Survivor::read(&config, old[0].dir.path()).await.unwrap();
    let recovered = survivor.recover(&config).await.unwrap();
    assert_eq!(
        recovered.restarted.replica,
        ReplicaId(1),
        "the journal stays valid"
    );
    let node = goes_on(&home, 20).await;
    refuses(&node, &old).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn only_the_data_directory_of_a_replica_can_be_recovered() {
    let (empty, home) = (tempfile::tempdir().unwrap(), Home::new());
    let config = Config { ..home.config() };
    let error = Survivor::read(&config, empty.path()).await.unwrap_err();
    assert!(matches!(error, Error::Config(_)), "{error}");
}
