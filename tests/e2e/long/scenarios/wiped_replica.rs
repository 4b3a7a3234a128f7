//! A replica that has lost its disk returns as a new replica: it gets a new id and a snapshot, and
//! the old id is removed.

use std::time::Duration;

use evermint_harness::{Cluster, Options, eventually};
use evermint_proto::v1::providers_client::ProvidersClient;
use evermint_proto::v1::{CreateProviderRequest, GetProviderRequest, UpdateProviderRequest};

const BOUND: Duration = Duration::from_secs(40);
/// Enough to fill the log several times.
const WRITES: u64 = 150;

#[tokio::test(flavor = "multi_thread")]
async fn a_wiped_replica_comes_back_as_a_new_one_by_snapshot() {
    let mut cluster = Cluster::start(Options {
        log_kib: 16,
        ..Options::default()
    })
    .await;
    let create = CreateProviderRequest {
        name: "counter".to_owned(),
        r#type: "generic-oauth2".to_owned(),
        ..CreateProviderRequest::default()
    };
    let call = async |channel| {
        let mut client = ProvidersClient::new(channel);
        client.create_provider(create.clone()).await
    };
    cluster.admin().call("create provider", call).await;

    let leader = cluster.leader().await;
    let wiped = cluster.others(leader).next().expect("a follower");
    let old = cluster.status(wiped).await.expect("it answers").replica;
    cluster.kill(wiped);
    std::fs::remove_dir_all(&cluster.replica(wiped).data_dir).expect("its disk is gone");
    // Write until the log entries that a new replica would need are purged after a snapshot.
    for n in 0..WRITES {
        count(&cluster, n).await;
    }
    let snapshot = eventually("the leader has a snapshot", BOUND, async || {
        let status = cluster.status(leader).await.ok_or("no status")?;
        let index = status.snapshot_index;
        (index > WRITES / 3)
            .then_some(index)
            .ok_or(format!("{index}"))
    })
    .await;

    cluster.start_one(wiped);
    cluster.ready(BOUND).await;
    cluster.caught_up().await;

    // The new replica becomes a voter first.
    let status = eventually("the old replica is removed", BOUND, async || {
        let status = cluster.status(wiped).await.ok_or("no status")?;
        if status.replicas.iter().any(|r| r.id == old) {
            Err(format!("{status:?}"))
        } else {
            Ok(status)
        }
    })
    .await;
    let members: Vec<u64> = status.replicas.iter().map(|r| r.id).collect();
    assert_eq!(members.len(), cluster.len(), "{members:?}");
    assert!(
        members.iter().all(|id| *id <= status.replica),
        "{members:?}"
    );
    assert!(
        status.snapshot_index >= snapshot,
        "a snapshot up to {}, and the leader's went up to {snapshot}",
        status.snapshot_index
    );
    let request = GetProviderRequest {
        name: "counter".to_owned(),
        ..GetProviderRequest::default()
    };
    let mut client = ProvidersClient::new(cluster.admin().on(wiped));
    let answer = client.get_provider(request).await.expect("it serves");
    let config = answer.into_inner().provider.expect("a provider").config;
    assert_eq!(config["x-n"], (WRITES - 1).to_string());
}

async fn count(cluster: &Cluster, n: u64) {
    let update = UpdateProviderRequest {
        name: "counter".to_owned(),
        config: [("x-n".to_owned(), n.to_string())].into(),
        ..UpdateProviderRequest::default()
    };
    let call = async |channel| {
        let mut client = ProvidersClient::new(channel);
        client.update_provider(update.clone()).await
    };
    cluster.admin().call("count", call).await;
}
