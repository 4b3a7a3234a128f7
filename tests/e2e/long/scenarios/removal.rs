//! A running replica is removed while it waits for the answers of an issuer.

use std::time::Duration;

use evermint_harness::{Cluster, Idp, Mints, Options, Refreshing, eventually};
use evermint_issuer::Release;
use evermint_proto::v1::RemoveReplicaRequest;
use evermint_proto::v1::cluster_client::ClusterClient;

const BOUND: Duration = Duration::from_secs(40);

/// Removes the leader or a follower, by a call to that replica or to another one.
async fn remove_during_a_mint(is_leader: bool, asks_itself: bool) {
    let idp = Idp::built_in(Duration::from_secs(600)).await;
    let cluster = Cluster::start(Options {
        ticket_ttl: Duration::from_secs(60),
        ..Options::default()
    })
    .await;
    let (admin, leader) = (cluster.admin(), cluster.leader().await);
    let follower = cluster.others(leader).next().expect("a follower");
    let removed = if is_leader { leader } else { follower };
    let other = cluster.others(removed).next().expect("another replica");
    let replica = cluster.status(removed).await.expect("it answers").replica;
    let mut owned = None;
    for n in 0..100 {
        let client = format!("rt-{n:03}");
        let credential = Refreshing::register(admin, &idp, &client, &Mints::default()).await;
        let owner = credential.settled(admin).await.owner;
        if owner.is_some_and(|owner| owner.replica == replica) {
            owned = Some(credential);
            break;
        }
    }
    let credential = owned.expect("the replica owns a third of the shards");
    let client = credential.grant.client.as_str();
    idp.hold_after(client).await;
    credential.rotate(admin).await;
    idp.held(client, BOUND).await;

    let mut gateway = ClusterClient::new(admin.on(if asks_itself { removed } else { other }));
    let removal = gateway.remove_replica(RemoveReplicaRequest {
        replica,
        allow_single_voter: true,
        give_up_grants: false,
    });
    let answer = async {
        let is_moved = |owner: &evermint_proto::v1::Owner| owner.replica != replica;
        credential
            .until(admin, "another owner", BOUND, |s| {
                s.owner.clone().filter(is_moved)
            })
            .await;
        let status = cluster.status(other).await.expect("it answers");
        assert!(
            status.replicas.iter().any(|r| r.id == replica),
            "{status:?}"
        );
        idp.release(client, Release::Answer).await;
    };
    let (removal, ()) = tokio::join!(removal, answer);
    assert!(removal.expect("the removal").into_inner().removed);

    admin.mark(removed, false);
    eventually("the replica is no member", BOUND, async || {
        let status = cluster.status(other).await.ok_or("no answer")?;
        let is_gone = status.replicas.iter().all(|r| r.id != replica);
        is_gone.then_some(()).ok_or(format!("{status:?}"))
    })
    .await;
    assert_eq!(credential.settled(admin).await.generation, 2);
    credential.rotate(admin).await;
    assert_eq!(credential.minted_after(admin, 2).await, 3);
    let family = idp.family(&credential.grant).await;
    assert!(family.is_alive() && family.generation == 3, "{family:?}");
}

#[tokio::test(flavor = "multi_thread")]
async fn a_follower_finishes_its_mint_before_it_is_removed() {
    remove_during_a_mint(false, false).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_leader_that_removes_itself_finishes_its_mint_first() {
    remove_during_a_mint(true, true).await;
}
