//! Disks that hang or crawl.

use std::time::{Duration, Instant};

use evermint_harness::{Idp, Mints, Refreshing, TTL_FOR_EVER, eventually};

use super::{BOUND, Fixture};

async fn a_disk_hangs(of_leader: bool) {
    let fixture = Fixture::start(Duration::ZERO).await;
    let (cluster, gone) = (&fixture.cluster, fixture.client("gone").await);
    let (hung, healthy) = fixture.choose(of_leader).await;
    cluster.disk_fault(hung, "sync-hangs");
    let since = Instant::now();
    fixture.set_token(healthy, "second").await;
    fixture.delete_client(healthy, "gone").await;
    let relieved = fixture.until_relieved(healthy, hung, since, |status, replica| {
        status.tolerated_failures == Some(0) && replica.problem.contains("disk")
    });
    relieved.await;
    let (status, problem) = fixture.probe(hung, "/readyz").await;
    assert!(status == 503 && problem.contains("disk"), "{problem}");
    let (_, metrics) = fixture.probe(healthy, "/metrics").await;
    assert!(metrics.contains("problem=\"disk-hangs\""), "{metrics}");
    for _ in 0..5 {
        assert_ne!(fixture.read(hung, &gone).await.0, 200);
        tokio::time::sleep(Duration::from_secs(1)).await;
    }

    cluster.disk_fault(hung, "");
    eventually("it is ready again", BOUND, async || {
        let (status, problem) = fixture.probe(hung, "/readyz").await;
        (status == 200).then_some(()).ok_or(problem)
    })
    .await;
    cluster.ready(BOUND).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_follower_whose_disk_hangs_loses_its_shards_and_serves_no_deleted_client() {
    a_disk_hangs(false).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_leader_whose_disk_hangs_is_replaced_and_serves_no_deleted_client() {
    a_disk_hangs(true).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_leader_whose_disk_crawls_hands_over_unless_all_disks_do() {
    let fixture = Fixture::start(Duration::ZERO).await;
    let (slow, healthy) = fixture.choose(true).await;
    fixture.cluster.disk_fault(slow, "sync-slow 400");
    let relieved = fixture.until_relieved(healthy, slow, Instant::now(), |status, replica| {
        status.tolerated_failures == Some(1) && replica.problem.contains("slow")
    });
    relieved.await;

    for n in 0..3 {
        fixture.cluster.disk_fault(n, "sync-slow 400");
    }
    eventually("all share the work again", 2 * BOUND, async || {
        let status = fixture.status(healthy).await;
        let mut replicas = status.replicas.iter();
        if replicas.all(|r| r.shards > 0 && !r.problem.is_empty()) {
            Ok(())
        } else {
            Err(format!("{status:?}"))
        }
    })
    .await;
    fixture.set_token(slow, "second").await;
    assert_eq!(fixture.probe(slow, "/readyz").await.0, 200);
}

#[tokio::test(flavor = "multi_thread")]
async fn a_mint_that_meets_a_hung_disk_leaves_no_doubt() {
    let idp = Idp::built_in(TTL_FOR_EVER).await;
    let fixture = Fixture::start(Duration::ZERO).await;
    let (cluster, admin) = (&fixture.cluster, fixture.cluster.admin());
    let mut credentials = Vec::new();
    for n in 0..12 {
        let client = format!("rt-{n:03}");
        credentials.push(Refreshing::register(admin, &idp, &client, &Mints::default()).await);
    }
    for of_leader in [false, true] {
        let mut generations = Vec::new();
        for credential in &credentials {
            generations.push(credential.settled(admin).await.generation);
        }
        let (hung, _) = fixture.choose(of_leader).await;
        cluster.disk_fault(hung, "sync-hangs");
        admin.mark(hung, false);
        for credential in &credentials {
            credential.rotate(admin).await;
        }
        // A ticket that is not given back lasts a minute, and its doubt two more.
        for (credential, generation) in credentials.iter().zip(generations) {
            let minted = credential.until(admin, "a mint", 2 * BOUND, |status| {
                (status.generation > generation).then_some(())
            });
            minted.await;
        }
        cluster.disk_fault(hung, "");
        admin.mark(hung, true);
        cluster.ready(BOUND).await;
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn a_leader_is_elected_while_a_sync_takes_most_of_the_election_timeout() {
    let mut fixture = Fixture::start(Duration::ZERO).await;
    let (leader, other) = fixture.choose(true).await;
    for n in 0..3 {
        fixture.cluster.disk_fault(n, "sync-slow 280");
    }
    fixture.cluster.kill(leader);
    fixture.set_token(other, "second").await;
}
