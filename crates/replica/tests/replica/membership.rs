//! Replicas that join, leave, and return.

use std::time::Duration;

use evermint_core::command::{Command, Refusal, RemoveReplica};
use evermint_core::id::ReplicaId;
use evermint_core::port::{Proposer, StateView};
use evermint_proto::replica::v1::{JoinRequest, JoinResponse};
use evermint_replica::{Config, Error, Node, VoterHealth};
use futures::stream::FuturesUnordered;
use futures::{StreamExt as _, stream};
use tonic::codegen::http::uri::PathAndQuery;
use tonic::transport::{Channel, Endpoint};
use tonic::{Code, Request, Status};
use tonic_prost::ProstCodec;

use crate::support::*;

#[tokio::test(flavor = "multi_thread")]
async fn an_empty_replica_that_is_behind_the_log_gets_a_snapshot() {
    let home = Home::new();
    let config = Config {
        bootstrap: Some(bootstrap()),
        log_bytes: SMALL_LOG,
        ..home.config()
    };
    let first = start(config).await;
    for id in 0..100 {
        write(&first, id).await;
    }
    until("the log is cut", || async {
        (first.status().log.purged? > 50).then_some(())
    })
    .await;

    let second_home = Home::new();
    let second = join(&second_home, &first).await;
    all_members([&first, &second]).await;
    all_equal([&first, &second]).await;
    assert!((0..100).all(|id| has(&second, id)));
    assert!(second.status().log.purged.is_some());

    // The installed snapshot is on the disk.
    let id = second.identity().0;
    second.shutdown().await;
    let second = second_home.restart().await;
    assert_eq!(second.identity().0, id);
    assert!((0..100).all(|id| has(&second, id)));
    write(&second, 100).await;
    all_equal([&first, &second]).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn of_three_new_replicas_that_may_all_bootstrap_one_does() {
    let homes: Vec<_> = (0..3).map(|_| Home::new()).collect();
    let peers: Vec<_> = homes.iter().map(|h| h.address.to_string()).collect();
    let starts = homes.iter().map(|home| {
        start(Config {
            bootstrap: Some(bootstrap()),
            peers: peers.clone(),
            ..home.config()
        })
    });
    let nodes = futures::future::join_all(starts).await;
    all_members(&nodes).await;
    let mut ids: Vec<_> = nodes.iter().map(|n| n.identity().0).collect();
    ids.sort();
    assert_eq!(ids, [1, 2, 3].map(ReplicaId));
}

#[tokio::test(flavor = "multi_thread")]
async fn a_replica_that_may_bootstrap_joins_a_cluster_that_is_there() {
    let cluster = cluster(1).await;
    let home = Home::new();
    let node = start(Config {
        bootstrap: Some(bootstrap()),
        peers: vec![cluster[0].1.peer_address().to_owned()],
        ..home.config()
    })
    .await;
    all_members([&cluster[0].1, &node]).await;
    assert_eq!(node.identity().0, ReplicaId(2));
}

#[tokio::test(flavor = "multi_thread")]
async fn a_replica_does_not_found_while_a_peer_does_not_answer() {
    let (home, absent) = (Home::new(), Home::new());
    let starting = Node::start(Config {
        bootstrap: Some(bootstrap()),
        peers: vec![absent.address.to_string()],
        ..home.config()
    });
    let waited = tokio::time::timeout(Duration::from_secs(2), starting).await;
    assert!(waited.is_err(), "it waits for its peer");
}

#[tokio::test(flavor = "multi_thread")]
async fn a_wiped_disk_comes_back_as_another_replica_in_the_old_ones_place() {
    let mut cluster = cluster(3).await;
    for id in 0..10 {
        write(&cluster[0].1, id).await;
    }
    let place = (leader(&cluster).await + 1) % 3;
    let (mut home, node) = cluster.remove(place);
    let old = node.identity().0;
    node.shutdown().await;
    drop(node);
    home.wipe();
    let node = join(&home, &cluster[0].1).await;
    assert_eq!(node.identity().0, ReplicaId(4));
    cluster.push((home, node));
    all_members(cluster.iter().map(|(_, node)| node)).await;
    until("the old one is forgotten", || async {
        (!cluster[0].1.state().replicas.contains_key(&old)).then_some(())
    })
    .await;
    all_equal(cluster.iter().map(|(_, node)| node)).await;
    write(&cluster[2].1, 10).await;
}

// With one thread, the replica's background tasks have not run yet when `start` returns.
#[tokio::test]
async fn the_first_status_of_a_new_cluster_reports_a_majority() {
    let home = Home::new();
    let config = Config {
        bootstrap: Some(bootstrap()),
        ..home.config()
    };
    let node = start(config).await;

    let status = node.status();

    assert_eq!(status.tolerated_failures, Some(0));
    assert!(status.members[&ReplicaId(1)].health.unwrap().answers());
}

#[tokio::test(flavor = "multi_thread")]
async fn a_second_replica_that_joins_for_a_try_and_is_deleted_does_not_stop_writes() {
    let cluster = cluster(1).await;
    let first = &cluster[0].1;
    let (home, second) = {
        let home = Home::new();
        let second = join(&home, first).await;
        (home, second)
    };
    write(first, 1).await;
    all_equal([first, &second]).await;
    // Longer than it takes to become a voter.
    tokio::time::sleep(timing().stable_after * 4).await;
    second.shutdown().await;
    drop((home, second));
    write(first, 2).await;
    let status = first.status();
    assert_eq!(status.voters, [ReplicaId(1)]);
    assert_eq!(status.tolerated_failures, Some(0));
    first
        .remove_replica(None, RemoveReplica::unconditional(ReplicaId(2)))
        .await
        .unwrap();
    write(first, 3).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_healthy_replica_is_not_removed_while_its_vote_is_needed() {
    let mut cluster = cluster(3).await;
    let place = (leader(&cluster).await + 1) % 3;
    let (home, failed) = cluster.remove(place);
    let failed_id = failed.identity().0;
    failed.shutdown().await;
    drop((home, failed));
    let nodes = [&cluster[0].1, &cluster[1].1];
    for node in nodes {
        until("its silence is noticed", || async {
            let health = node.status().members[&failed_id].health.unwrap();
            matches!(health, VoterHealth::Silent | VoterHealth::Lost).then_some(())
        })
        .await;
    }
    for (asked, healthy) in [(nodes[0], nodes[1]), (nodes[1], nodes[0])] {
        let refused = asked
            .remove_replica(None, RemoveReplica::unconditional(healthy.identity().0))
            .await;
        let refused = refused.unwrap_err().to_string();
        let named = format!("replica {failed_id} does not answer");
        assert!(refused.contains(&named), "{refused}");
        write(asked, u128::from(healthy.identity().0.0)).await;
    }
    nodes[0]
        .remove_replica(None, RemoveReplica::unconditional(failed_id))
        .await
        .unwrap();
    all_members(nodes).await;
    write(nodes[1], 10).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_standby_takes_the_vote_of_a_replica_that_is_lost() {
    let mut cluster = cluster(4).await;
    let status = cluster[0].1.status();
    let standby = status.learners[0];
    let lost = *status
        .voters
        .iter()
        .find(|id| Some(**id) != status.leader)
        .unwrap();
    let is_lost = |(_, node): &(Home, Node)| node.identity().0 == lost;
    let place = cluster.iter().position(is_lost).unwrap();
    let (home, node) = cluster.remove(place);
    node.shutdown().await;
    drop(node);
    until("the standby votes", || async {
        let status = cluster[0].1.status();
        let healed = status.voters.contains(&standby) && !status.voters.contains(&lost);
        (healed && status.tolerated_failures == Some(1)).then_some(())
    })
    .await;
    // It returns, and is the standby now.
    let node = home.restart().await;
    cluster.push((home, node));
    all_members(cluster.iter().map(|(_, node)| node)).await;
    write(&cluster[3].1, 1).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_removed_replica_votes_no_more_and_says_so() {
    let mut cluster = cluster(3).await;
    let (_home, removed) = cluster.remove(2);
    let id = removed.identity().0;
    cluster[0]
        .1
        .remove_replica(None, RemoveReplica::unconditional(id))
        .await
        .unwrap();
    all_members(cluster.iter().map(|(_, node)| node)).await;
    until("it knows", || async { removed.status().stopped }).await;
    assert!(removed.status().is_removed);
    let again = cluster[0]
        .1
        .remove_replica(None, RemoveReplica::unconditional(id))
        .await;
    assert!(matches!(again, Err(Error::Refused(Refusal::NotFound(_)))));
    write(&cluster[1].1, 1).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn the_leader_can_be_removed() {
    let mut cluster = cluster(3).await;
    let place = leader(&cluster).await;
    let (_home, removed) = cluster.remove(place);
    removed
        .remove_replica(None, RemoveReplica::unconditional(removed.identity().0))
        .await
        .unwrap();
    all_members(cluster.iter().map(|(_, node)| node)).await;
    write(&cluster[0].1, 1).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_removed_replica_has_no_vote_when_the_command_returns() {
    let cluster = cluster(3).await;
    let leader = leader(&cluster).await;
    let removed = cluster[(leader + 1) % 3].1.identity().0;
    let other = &cluster[(leader + 2) % 3].1;
    other
        .remove_replica(None, RemoveReplica::unconditional(removed))
        .await
        .unwrap();
    let voters = other.status().voters;
    assert!(!voters.contains(&removed), "{voters:?}");
}

#[tokio::test(flavor = "multi_thread")]
async fn the_only_voter_leaves_after_another_replica_has_its_vote() {
    for _ in 0..3 {
        let mut cluster = cluster(2).await;
        let (home, leaving) = cluster.remove(0);
        write(&leaving, 1).await;
        leaving.leave().await.unwrap();
        leaving.shutdown().await;
        drop((home, leaving));
        let remaining = &cluster[0].1;
        write(remaining, 2).await;
        assert!(has(remaining, 1));
        assert_eq!(remaining.status().voters, [ReplicaId(2)]);
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn a_removed_voter_writes_until_another_replica_can_take_its_vote() {
    let mut cluster = cluster(2).await;
    let (home, standby) = cluster.remove(1);
    standby.shutdown().await;
    drop(standby);
    let voter = &cluster[0].1;
    let replica = ReplicaId(1);
    voter
        .propose_for(
            None,
            Command::RemoveReplica(RemoveReplica::unconditional(replica)),
        )
        .await
        .unwrap();
    write(voter, 1).await;

    let standby = home.restart().await;
    until("the standby votes", || async {
        (standby.status().voters == [ReplicaId(2)]).then_some(())
    })
    .await;
    write(&standby, 2).await;
    assert!(has(&standby, 1));
}

#[tokio::test(flavor = "multi_thread")]
async fn the_last_replica_cannot_be_removed() {
    let cluster = cluster(1).await;
    let refused = cluster[0]
        .1
        .remove_replica(None, RemoveReplica::unconditional(ReplicaId(1)))
        .await;
    assert!(matches!(refused, Err(Error::Refused(Refusal::LastReplica))));
}

#[tokio::test(flavor = "multi_thread")]
async fn a_replica_that_moved_is_found_at_its_new_address() {
    let mut cluster = cluster(3).await;
    let place = (leader(&cluster).await + 1) % 3;
    let (home, node) = cluster.remove(place);
    let id = node.identity().0;
    node.shutdown().await;
    drop(node);
    let moved = Home {
        dir: home.dir,
        ..Home::new()
    };
    let node = moved.restart().await;
    assert_eq!(node.identity().0, id);
    until("the others know where it is", || async {
        let state = cluster[0].1.state();
        (state.replicas[&id].peer_address == moved.address.to_string()).then_some(())
    })
    .await;
    write(&cluster[0].1, 1).await;
    all_equal([&cluster[0].1, &cluster[1].1, &node]).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn an_operator_can_choose_the_voters_if_they_have_a_majority() {
    let mut cluster = cluster(3).await;
    let leader = leader(&cluster).await;
    let follower = cluster[(leader + 1) % 3].1.identity().0;
    let voters = |ids: &[ReplicaId]| ids.iter().copied().collect();
    let votes = async |node: &Node, expected: &[ReplicaId]| {
        until("the chosen ones vote", || async {
            let voting: Vec<_> = node.status().voters;
            (voting == expected).then_some(())
        })
        .await;
    };
    let node = &cluster[leader].1;
    let missing = node.choose_voters(None, voters(&[ReplicaId(9)])).await;
    assert!(
        matches!(missing, Err(Error::VotersMissing(_))),
        "{missing:?}"
    );

    // Even the leader may lose its vote.
    node.choose_voters(None, voters(&[follower])).await.unwrap();
    votes(node, &[follower]).await;
    write(node, 1).await;

    node.choose_voters(None, voters(&[])).await.unwrap();
    votes(node, &[1, 2, 3].map(ReplicaId)).await;
    let (home, node) = cluster.remove(leader);
    node.shutdown().await;
    drop((home, node));
    write(&cluster[0].1, 2).await;
}

/// Sends a request to join of about this many bytes, but never its end, and waits for an answer.
async fn unfinished_join(channel: Channel, bytes: usize) -> Result<(), Status> {
    let join = JoinRequest {
        token: vec![0; bytes].into(),
        ..JoinRequest::default()
    };
    let request = Request::new(stream::once(async { join }).chain(stream::pending()));
    let path = PathAndQuery::from_static("/replica.v1.Admission/Join");
    let codec = ProstCodec::<JoinRequest, JoinResponse>::default();
    let mut client = tonic::client::Grpc::new(channel);
    let ready = client.ready().await;
    ready.map_err(|e| Status::unavailable(e.to_string()))?;
    client
        .client_streaming(request, path, codec)
        .await
        .map(drop)
}

#[tokio::test(flavor = "multi_thread")]
async fn unfinished_requests_to_join_share_a_budget_and_keep_no_replica_out() {
    let home = Home::new();
    let first = start(Config {
        bootstrap: Some(bootstrap()),
        ..home.config()
    })
    .await;
    let connect = || {
        let endpoint = Endpoint::from_shared(format!("http://{}", first.peer_address()));
        endpoint.unwrap().connect_lazy()
    };
    let long = tokio::time::timeout(BOUND, unfinished_join(connect(), 5_000)).await;
    let refused = long.expect("an answer before its end").unwrap_err();
    assert_eq!(refused.code(), Code::OutOfRange, "{refused}");

    // 35 connections with 128 calls each are 384 calls more than are kept.
    let flood = (0..35).flat_map(|_| {
        let channel = connect();
        (0..128).map(move |_| unfinished_join(channel.clone(), 4_000))
    });
    let mut flood: FuturesUnordered<_> = flood.collect();
    for _ in 0..384 {
        let refused = tokio::time::timeout(BOUND, flood.next()).await;
        let refused = refused.expect("not all are kept").unwrap().unwrap_err();
        assert_eq!(refused.code(), Code::ResourceExhausted, "{refused}");
    }
    let other = Home::new();
    let second = join(&other, &first).await;
    all_members([&first, &second]).await;
}
