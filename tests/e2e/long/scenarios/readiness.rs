//! An operator can act as soon as `/readyz` succeeds.

use std::time::Duration;

use evermint_harness::{Cluster, Idp, Mints, Options, Refreshing, Sandboxes, eventually};

const BOUND: Duration = Duration::from_secs(40);

fn get(port: u16, path: &str) -> impl Future<Output = reqwest::Result<reqwest::Response>> {
    let http = reqwest::Client::builder()
        .no_proxy()
        .timeout(BOUND)
        .build()
        .unwrap();
    http.get(format!("http://127.0.0.1:{port}{path}")).send()
}

async fn until_ready(cluster: &Cluster, replica: usize) {
    eventually("readiness", BOUND, async || {
        let response = get(cluster.replica(replica).admin_port, "/readyz").await;
        response
            .and_then(reqwest::Response::error_for_status)
            .map_err(|error| error.to_string())
    })
    .await;
}

#[tokio::test(flavor = "multi_thread")]
async fn all_disks_can_be_replaced_one_ready_replica_at_a_time() {
    let mut cluster = Cluster::start(Options::default()).await;
    for (step, replica) in [0, 1, 2, 0].into_iter().enumerate() {
        // With this replica down, the write needs the vote of the one that has just become ready.
        cluster.kill(replica);
        Sandboxes::register(cluster.admin(), &format!("step-{step}"), &[]).await;

        cluster.wipe(replica);
        cluster.start_one(replica);
        until_ready(&cluster, replica).await;
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn a_standby_becomes_ready_and_stays_so_without_a_quorum() {
    let mut cluster = Cluster::start(Options {
        replicas: 4,
        later: 1,
        ..Options::default()
    })
    .await;
    cluster.start_one(3);
    until_ready(&cluster, 3).await;

    cluster.kill(0);
    cluster.kill(1);
    tokio::time::sleep(Duration::from_secs(4)).await;
    assert_eq!(
        get(cluster.replica(3).admin_port, "/readyz")
            .await
            .unwrap()
            .status(),
        200
    );
}

#[tokio::test(flavor = "multi_thread")]
async fn the_first_read_after_a_restart_waits_for_the_token_that_expired_meanwhile() {
    let lifetime = Duration::from_secs(6);
    let idp = Idp::built_in(lifetime).await;
    let mut cluster = Cluster::start(Options {
        replicas: 1,
        login: false,
        ..Options::default()
    })
    .await;
    let credential = Refreshing::register(cluster.admin(), &idp, "crm", &Mints::default()).await;
    credential.minted_after(cluster.admin(), 0).await;

    cluster.terminate(0, BOUND);
    tokio::time::sleep(lifetime).await;
    cluster.start_one(0);
    until_ready(&cluster, 0).await;

    let path = format!("/v1/token/{}", credential.provider);
    let response = get(cluster.replica(0).api_port, &path).await.unwrap();
    let token = response.text().await.unwrap();
    assert!(idp.handle().is_live(&token), "{token}");
}
