//! Mistakes of operators that once stopped a cluster or started a second one.

use std::time::{Duration, Instant};

use evermint_harness::{Cluster, Options, say};
use evermint_proto::v1::cluster_client::ClusterClient;
use evermint_proto::v1::providers_client::ProvidersClient;
use evermint_proto::v1::{CreateProviderRequest, GetProviderRequest, RemoveReplicaRequest};
use tonic::Code;

const BOUND: Duration = Duration::from_secs(40);
/// How long writes may be blocked after replicas are back.
const SERVING: Duration = Duration::from_secs(10);

/// Does a write, and returns how long it took.
pub(super) async fn write(cluster: &Cluster, name: &str) -> Duration {
    let started = Instant::now();
    let request = CreateProviderRequest {
        name: name.to_owned(),
        r#type: "generic-oauth2".to_owned(),
        ..CreateProviderRequest::default()
    };
    let call = async |channel| {
        let mut client = ProvidersClient::new(channel);
        client.create_provider(request.clone()).await
    };
    match cluster.admin().attempt(call).await {
        Ok(_) => {}
        // The answer to the first try was lost.
        Err(status) if status.code() == Code::AlreadyExists => {}
        Err(status) => panic!("{name}: {status:?}"),
    }
    started.elapsed()
}

async fn remove(cluster: &Cluster, replica: u64) -> Result<bool, tonic::Status> {
    let request = RemoveReplicaRequest {
        replica,
        allow_single_voter: true,
        give_up_grants: false,
    };
    let call = async |channel| ClusterClient::new(channel).remove_replica(request).await;
    Ok(cluster.admin().attempt(call).await?.removed)
}

#[tokio::test(flavor = "multi_thread")]
async fn a_second_replica_is_tried_out_and_deleted() {
    let mut cluster = Cluster::start(Options {
        replicas: 2,
        later: 1,
        ..Options::default()
    })
    .await;
    cluster.start_one(1);
    cluster.ready(BOUND).await;
    write(&cluster, "with-two").await;
    let second = cluster.status(1).await.expect("it answers").replica;
    // Long enough for the replica to become a voter, if it could.
    tokio::time::sleep(Duration::from_secs(3)).await;
    cluster.kill(1);
    cluster.wipe(1);
    write(&cluster, "alone-again").await;
    assert!(remove(&cluster, second).await.expect("removed"));
    cluster.kill(0);
    cluster.start_one(0);
    write(&cluster, "after-a-restart").await;
}

#[tokio::test(flavor = "multi_thread")]
async fn one_replica_is_down_and_a_healthy_one_is_removed() {
    let mut cluster = Cluster::start(Options::default()).await;
    let leader = cluster.leader().await;
    let mut others = cluster.others(leader);
    let (failed, healthy) = (others.next().expect("one"), others.next().expect("two"));
    let id = async |n| cluster.status(n).await.expect("it answers").replica;
    let (failed_id, healthy_id) = (id(failed).await, id(healthy).await);
    cluster.kill(failed);
    tokio::time::sleep(Duration::from_secs(2)).await;
    let refused = remove(&cluster, healthy_id).await.expect_err("refused");
    assert_eq!(refused.code(), Code::FailedPrecondition, "{refused:?}");
    let named = format!("replica {failed_id} does not answer");
    assert!(refused.message().contains(&named), "{refused:?}");
    write(&cluster, "still-there").await;
    assert!(remove(&cluster, failed_id).await.expect("removed"));
    write(&cluster, "without-it").await;
}

#[tokio::test(flavor = "multi_thread")]
async fn one_replica_is_down_and_another_one_comes_back_at_a_new_address() {
    let mut cluster = Cluster::start(Options::default()).await;
    let leader = cluster.leader().await;
    let moved = cluster.others(leader).next().expect("another one");
    cluster.kill(moved);
    // With a shorter log, the moved replica cannot be elected. So the next leader has to use its
    // new address.
    write(&cluster, "missed").await;
    cluster.kill(leader);
    cluster.move_peers(&[moved], &[moved]);
    cluster.start_one(moved);
    let took = write(&cluster, "two-of-three").await;
    say(&format!(
        "serving {took:?} after one of three moved and one was killed"
    ));
    assert!(took < SERVING, "{took:?}");
}

/// Kubernetes gives pods new IP addresses behind the names of a stateful set.
#[tokio::test(flavor = "multi_thread")]
async fn all_replicas_restart_with_new_ip_addresses_behind_the_same_names() {
    let mut cluster = Cluster::start(Options {
        names: true,
        ..Options::default()
    })
    .await;
    write(&cluster, "before").await;
    cluster.kill_all();
    cluster.renumber();
    for n in 0..cluster.len() {
        cluster.start_one(n);
    }
    let took = write(&cluster, "after").await;
    say(&format!("serving {took:?} after all IP addresses changed"));
    assert!(took < SERVING, "{took:?}");
    cluster.ready(BOUND).await;
    cluster.caught_up().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn all_replicas_restart_at_new_addresses_and_one_has_a_new_disk() {
    let mut cluster = Cluster::start(Options::default()).await;
    write(&cluster, "before").await;
    cluster.kill_all();
    // The first replica bootstraps a cluster if there is none: with its old settings and a new disk
    // it must not start a second one.
    cluster.wipe(0);
    let all = [0, 1, 2];
    cluster.move_peers(&all, &all);
    for n in all {
        cluster.start_one(n);
    }
    let took = write(&cluster, "after").await;
    say(&format!("serving {took:?} after all replicas moved"));
    assert!(took < SERVING, "{took:?}");
    cluster.ready(BOUND).await;
    cluster.caught_up().await;
    let request = GetProviderRequest {
        name: "before".to_owned(),
        ..GetProviderRequest::default()
    };
    for n in all {
        let mut client = ProvidersClient::new(cluster.admin().on(n));
        let found = client.get_provider(request.clone()).await;
        assert!(found.is_ok(), "replica {n}: {found:?}");
    }
    let joined = cluster.status(0).await.expect("it answers");
    assert!(joined.replica > 3, "another replica: {joined:?}");
}
