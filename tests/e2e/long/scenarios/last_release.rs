//! A cluster of the last release is upgraded one replica at a time, under reads and single-use
//! mints.

use std::path::Path;
use std::time::Duration;

use evermint_core::version::FEATURE_LEVEL;
use evermint_harness::{
    Admin, Cli, Cluster, Idp, Mints, Options, ReadMode, Refreshing, Sandboxes, eventually,
    evermint, release, run_with_input, say,
};
use futures::future::join_all;

pub(crate) const LAST_RELEASE: &str = "0.1.11";
const CREDENTIALS: usize = 10;
const ACCESS_TTL: Duration = Duration::from_secs(40);
const BOUND: Duration = Duration::from_secs(60);

#[tokio::test(flavor = "multi_thread", worker_threads = 4)]
async fn replicas_of_the_last_release_are_replaced_without_a_failed_read_or_a_lost_grant() {
    upgrade_from(LAST_RELEASE).await;
}

#[test]
fn up_and_doctor_report_a_personal_replica_of_the_last_release_until_it_is_restarted() {
    let script = r#"exec 2>&1; trap '"$new" down' EXIT
        "$old" up --api-listen 127.0.0.1:$port --peer-listen 127.0.0.1:0 --admin-listen 127.0.0.1:0
        for try in $(seq 50); do "$old" doctor >/dev/null && break; sleep 0.1; done
        "$new" up; "$new" doctor
        "$new" down; "$new" up; "$new" up; "$new" doctor"#;
    let mut shell = Cli::default()
        .with("old", release(LAST_RELEASE))
        .with("new", evermint())
        .with("port", evermint_ports::free_port().to_string())
        .shell();
    let output = run_with_input(shell.args(["-ec", script]), "")
        .succeeds()
        .out;

    let (before, after) = output.split_once("local replica stopped").unwrap();
    // A release that is built from the history has a suffix after its number.
    let new_version = concat!(", but this program is version ", env!("CARGO_PKG_VERSION"));
    for words in [
        &format!("version {LAST_RELEASE}"),
        new_version,
        "evermint down && evermint up",
    ] {
        assert_eq!(before.matches(words).count(), 2, "{output}");
        assert!(!after.contains(words), "{output}");
    }
}

async fn upgrade_from(version: &str) {
    let old = release(version);
    let idp = Idp::built_in(ACCESS_TTL).await;
    let mut cluster = Cluster::start(Options {
        binary: Some(old.clone()),
        ticket_ttl: Duration::from_secs(10),
        ..Options::default()
    })
    .await;
    let admin = cluster.admin().clone();
    let credentials = (0..CREDENTIALS).map(async |n| {
        let client = format!("rt-{n}");
        let mints = Mints {
            // Mints are running whenever a replica stops.
            refresh_before: Some(ACCESS_TTL * 9 / 10),
            ..Mints::default()
        };
        let credential = Refreshing::register(&admin, &idp, &client, &mints).await;
        credential.minted_after(&admin, 0).await;
        credential
    });
    let credentials = join_all(credentials).await;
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

    // The first replica goes back once: the old release reads what the new one has written
    // meanwhile.
    let (new, old) = (evermint(), old.as_path());
    let mut binaries = [old; 3];
    for (n, binary) in [(0, new), (0, old), (0, new), (1, new), (2, new)] {
        if version == LAST_RELEASE && binaries.contains(&new) {
            change_leaders(&mut cluster, binaries).await;
        }

        binaries[n] = binary;
        let status = cluster.terminate(n, BOUND);
        assert!(status.success(), "replica {n} ended with {status}");
        cluster.start_one_of(n, binary);
        cluster.ready(BOUND).await;
        mint_all(&admin, &credentials).await;
    }
    eventually("the feature level is raised", BOUND, async || {
        let raised = format!("level={FEATURE_LEVEL}");
        let mut logs = (0..cluster.len()).map(|n| cluster.replica(n).log());
        let is_raised = logs.any(|log| log.contains(&raised));
        is_raised
            .then_some(())
            .ok_or("no replica says so".to_owned())
    })
    .await;
    mint_all(&admin, &credentials).await;

    for sandbox in readers.stop().await {
        say(&format!("{:?}: {} answers", sandbox.way, sandbox.answers));
        assert!(sandbox.answers > 10, "{}", sandbox.sandbox);
        assert_eq!(sandbox.broken, Vec::<String>::new(), "{}", sandbox.sandbox);
        assert_eq!(sandbox.gaps, Vec::<String>::new(), "{}", sandbox.sandbox);
    }
    assert_eq!(idp.overlaps().await, [], "requests that overlap");
    assert_eq!(idp.history().await.reuse_detected(), 0);
    for credential in &credentials {
        let family = idp.family(&credential.grant).await;
        assert!(family.is_alive() && family.generation > 6, "{family:?}");
    }
}

/// Makes a mixed cluster transfer its leadership twice, and then elect a leader after a crash.
async fn change_leaders(cluster: &mut Cluster, binaries: [&Path; 3]) {
    for _ in 0..2 {
        let leader = cluster.leader().await;
        let logged = cluster.replica(leader).log().len();
        assert!(cluster.terminate(leader, BOUND).success());
        let log = cluster.replica(leader).log().split_off(logged);
        assert!(log.contains("handed over leadership"), "{log}");

        cluster.start_one_of(leader, binaries[leader]);
        cluster.ready(BOUND).await;
    }

    // Kill it between mints: no release can save a response that is on its way to a killed process.
    let leader = cluster.leader().await;
    cluster.pause(leader);
    while cluster.replica(leader).journalled() > 0 {
        cluster.resume(leader);
        tokio::time::sleep(Duration::from_millis(50)).await;
        cluster.pause(leader);
    }
    cluster.kill(leader);
    assert_ne!(cluster.leader().await, leader);

    cluster.start_one_of(leader, binaries[leader]);
    cluster.ready(BOUND).await;
}

/// Mints each credential once more, with the refresh token of its last mint.
async fn mint_all(admin: &Admin, credentials: &[Refreshing]) {
    let mints = credentials.iter().map(async |credential| {
        let before = credential.status(admin).await.generation;
        credential.rotate(admin).await;
        credential.minted_after(admin, before).await;
    });
    join_all(mints).await;
}
