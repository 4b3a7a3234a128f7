//! Tests of replicas that restart with other addresses.

use std::net::SocketAddr;
use std::time::Duration;

use evermint_core::port::StateView;
use evermint_replica::{Config, Node};

use crate::support::*;

/// How long a cluster may take to serve again, after its replicas are back.
const SERVING: Duration = Duration::from_secs(10);

/// Writes within [`SERVING`].
async fn serves(node: &Node, id: u128) {
    let written = tokio::time::timeout(SERVING, write(node, id)).await;
    written.expect("writes are possible again in time");
}

async fn stop(cluster: Vec<(Home, Node)>) -> Vec<Home> {
    let stopping = cluster.into_iter().map(async |(home, node)| {
        node.shutdown().await;
        home
    });
    futures::future::join_all(stopping).await
}

#[tokio::test(flavor = "multi_thread")]
async fn a_moved_replica_and_one_other_are_a_majority() {
    let mut cluster = cluster(3).await;
    // The leader is lost, and another replica restarts with a new address.
    let place = leader(&cluster).await;
    let (_home, failed) = cluster.remove(place);
    let (mut home, moving) = cluster.remove(0);
    moving.shutdown().await;
    failed.shutdown().await;
    drop((moving, failed));
    home.address = Home::new().address;
    let moved = home.restart().await;
    serves(&moved, 1).await;
    serves(&cluster[0].1, 2).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn all_replicas_restart_at_new_addresses() {
    let cluster = cluster(3).await;
    write(&cluster[0].1, 1).await;
    let ids: Vec<_> = cluster.iter().map(|(_, node)| node.identity().0).collect();
    let mut homes = stop(cluster).await;
    for home in &mut homes {
        home.address = Home::new().address;
    }
    let peers: Vec<_> = homes.iter().map(|home| home.address.to_string()).collect();
    let starts = homes.iter().map(|home| {
        start(Config {
            peers: peers.clone(),
            ..home.config()
        })
    });
    let nodes = futures::future::join_all(starts).await;
    serves(&nodes[0], 2).await;
    let after: Vec<_> = nodes.iter().map(|node| node.identity().0).collect();
    assert_eq!(after, ids);
    all_equal(&nodes).await;
    assert!(has(&nodes[2], 1));
}

#[tokio::test(flavor = "multi_thread")]
async fn replicas_that_exchange_their_addresses_replace_nobody() {
    let cluster = cluster(3).await;
    let mut homes = stop(cluster).await;
    let first = homes[0].address;
    homes[0].address = homes[1].address;
    homes[1].address = homes[2].address;
    homes[2].address = first;
    let nodes = futures::future::join_all(homes.iter().map(Home::restart)).await;
    serves(&nodes[0], 1).await;
    until("the new addresses are registered", || async {
        let state = nodes[0].state();
        let at =
            |node: &Node| state.replicas[&node.identity().0].peer_address == node.peer_address();
        nodes.iter().all(at).then_some(())
    })
    .await;
    // Longer than the time after which a replica counts as lost.
    tokio::time::sleep(timing().lost_after + timing().stable_after * 3).await;
    assert_eq!(nodes[0].state().replicas.len(), 3);
    all_members(&nodes).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn the_copied_address_of_a_member_is_refused_and_costs_no_vote() {
    let mut cluster = cluster(3).await;
    let (home, node) = cluster.remove(2);
    let id = node.identity().0;
    node.shutdown().await;
    drop(node);

    let (other_home, other) = cluster.remove(1);
    let (other_id, address) = (other.identity().0, other_home.address.to_string());
    let peers = vec![cluster[0].0.address.to_string()];
    let refusal = async |home: &Home, who: &str| {
        let config = Config {
            peer_address: Some(address.clone()),
            peers: peers.clone(),
            ..home.config()
        };
        let error = Node::start(config).await.err().unwrap().to_string();
        let expected =
            format!("{who} advertises {address}, which is the peer address of replica {other_id};");
        assert!(error.contains(&expected), "{error}");
    };
    refusal(&Home::new(), "this new replica").await;
    refusal(&home, &format!("replica {id}")).await;

    // A move is refused while the other replica is down, too.
    other.shutdown().await;
    drop(other);
    refusal(&home, &format!("replica {id}")).await;

    let node = home.restart().await;
    serves(&node, 1).await;
    assert_eq!(node.state().replicas.len(), 3);
}

/// Restarts the replica of `home` at `address`, and waits until `witness` has registered that.
async fn move_to(home: &mut Home, address: SocketAddr, witness: &Node) -> Node {
    home.address = address;
    let moved = home.restart().await;
    until("the new address is registered", || async {
        let registered = witness.state().replicas[&moved.identity().0].clone();
        (registered.peer_address == moved.peer_address()).then_some(())
    })
    .await;
    moved
}

/// Only the moving replica responds at the address, so it cannot tell that it is another one's.
#[tokio::test(flavor = "multi_thread")]
async fn a_replica_that_took_the_address_of_a_stopped_later_one_is_not_replaced_by_it() {
    let mut cluster = cluster(3).await;
    cluster.sort_by_key(|(_, node)| node.identity().0);
    let (later_home, later) = cluster.remove(2);
    let (mut home, node) = cluster.remove(1);
    let (first, own_address) = (&cluster[0].1, home.address);
    later.shutdown().await;
    node.shutdown().await;
    drop((later, node));

    let moved = move_to(&mut home, later_home.address, first).await;
    moved.shutdown().await;
    drop(moved);
    let later = later_home.restart().await;
    serves(&later, 1).await;

    // Longer than the time after which a replica counts as lost.
    tokio::time::sleep(timing().lost_after * 3).await;
    assert_eq!(first.state().replicas.len(), 3);
    let corrected = move_to(&mut home, own_address, first).await;
    serves(&corrected, 2).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_new_disk_replaces_a_replica_at_the_address_to_which_it_had_moved() {
    let mut cluster = cluster(3).await;
    let (mut home, node) = cluster.remove(1);
    let (first, id) = (&cluster[0].1, node.identity().0);
    node.shutdown().await;
    drop(node);

    let moved = move_to(&mut home, Home::new().address, first).await;
    tokio::time::sleep(timing().lost_after).await;
    moved.shutdown().await;
    drop(moved);

    home.wipe();
    let _successor = join(&home, first).await;
    until("the old replica is removed", || async {
        (!first.state().replicas.contains_key(&id)).then_some(())
    })
    .await;
}

#[tokio::test(flavor = "multi_thread")]
async fn an_address_in_use_is_reported_with_its_cause_once() {
    let home = Home::new();
    let _other = std::net::TcpListener::bind(home.address).unwrap();

    let error = Node::start(home.config()).await.err().unwrap();

    assert!(error.to_string().contains("in use"), "{error}");
    // Commands print an error together with its sources.
    assert!(std::error::Error::source(&error).is_none());
}
