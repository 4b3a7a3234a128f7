//! A cluster grows from one replica to five and shrinks again under load: no read fails, and no
//! grant is lost.

use std::time::Duration;

use evermint_harness::{Cluster, Idp, Mints, Options, ReadMode, Refreshing, Sandboxes, say};
use evermint_issuer::{Client, Rotation};
use evermint_proto::v1::Verdict;
use evermint_proto::v1::replay_policy::Kind;

const CREDENTIALS: usize = 10;
const ACCESS_TTL: Duration = Duration::from_secs(20);
const BOUND: Duration = Duration::from_secs(60);

#[tokio::test(flavor = "multi_thread")]
async fn a_cluster_grows_to_five_replicas_and_shrinks_to_one_under_load() {
    resize(false).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_cluster_is_resized_while_a_replica_is_killed_in_every_step() {
    resize(true).await;
}

async fn resize(kills: bool) {
    let idp = Idp::built_in(ACCESS_TTL).await;
    let mut cluster = Cluster::start(Options {
        replicas: 5,
        later: 4,
        leave: true,
        ..Options::default()
    })
    .await;
    let admin = cluster.admin().clone();
    let mut credentials = Vec::new();
    for n in 0..CREDENTIALS {
        let client = format!("rt-{n:03}");
        let mut how = Mints::default();
        // With a strict issuer, a response that is lost with its replica ends the grant.
        if kills {
            how.replay = Kind::Safe;
            let issuers = Client::new(&client)
                .secret(format!("{client}-secret"))
                .rotation(Rotation::Replayable);
            idp.register(&issuers).await;
        }
        credentials.push(Refreshing::register(&admin, &idp, &client, &how).await);
    }
    for credential in &credentials {
        credential.minted_after(&admin, 0).await;
    }
    let providers: Vec<String> = credentials.iter().map(|c| c.provider.clone()).collect();
    let mut readers = Vec::new();
    for (name, way) in [
        ("polling", ReadMode::Polling),
        ("watching", ReadMode::Watching),
    ] {
        let registered = Sandboxes::register(&admin, name, &providers).await;
        readers.push((name.to_owned(), way, registered));
    }
    let readers = Sandboxes::start(&admin, readers);

    for (n, voters) in [(1, 1), (2, 3), (3, 3), (4, 5)] {
        cluster.start_one(n);
        if kills && n > 1 {
            // Kill the leader while it adds the new replica.
            let killed = cluster.leader().await;
            restart(&mut cluster, killed);
        }
        voting(&cluster, voters).await;
        credentials[n].rotate(&admin).await;
    }
    // The first replica leaves too: it may be the leader.
    for (n, voters) in [(0, 3), (1, 3), (2, 1), (3, 1)] {
        credentials[n].rotate(&admin).await;
        if kills && n < 3 {
            // Restart a replica that stays, so that its vote is missing when the other one wants to
            // leave.
            restart(&mut cluster, 4);
        }
        let ended = cluster.terminate(n, BOUND);
        assert!(ended.success(), "replica {n}: {ended}");
        voting(&cluster, voters).await;
    }

    for credential in &credentials {
        let generation = credential.status(&admin).await.generation;
        credential.rotate(&admin).await;
        credential.minted_after(&admin, generation).await;
        let status = credential.settled(&admin).await;
        assert_eq!(status.verdict(), Verdict::Fresh, "{status:?}");
        let family = idp.family(&credential.grant).await;
        assert!(
            family.is_alive() && (kills || family.reuse_detected == 0),
            "{family:?}"
        );
    }
    for sandbox in readers.stop().await {
        assert_eq!(sandbox.broken, Vec::<String>::new(), "{}", sandbox.sandbox);
        assert_eq!(sandbox.gaps, Vec::<String>::new(), "{}", sandbox.sandbox);
        say(&format!(
            "{}: {} answers, slowest {:?}",
            sandbox.sandbox, sandbox.answers, sandbox.slowest
        ));
    }
}

/// Kills a replica, and starts it again at once.
fn restart(cluster: &mut Cluster, replica: usize) {
    cluster.kill(replica);
    cluster.start_one(replica);
}

/// Waits until this many replicas vote.
async fn voting(cluster: &Cluster, voters: usize) {
    let what = format!("{voters} replicas vote");
    evermint_harness::eventually(&what, BOUND, async || {
        let n = cluster.up().next().ok_or("no replica runs")?;
        let status = cluster.status(n).await.ok_or("no status")?;
        let votes = status.replicas.iter().filter(|r| r.voter).count();
        let members = cluster.up().count();
        if votes == voters && status.replicas.len() == members && status.leader.is_some() {
            Ok(())
        } else {
            Err(format!("{status:?}"))
        }
    })
    .await;
}
