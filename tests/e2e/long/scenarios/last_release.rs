//! A cluster of the last release is upgraded one replica at a time, under reads and single-use
//! mints.

use std::path::Path;
use std::time::Duration;

use evermint_core::version::FEATURE_LEVEL;
use evermint_harness::{
    Admin, Cli, Cluster, Idp, Mints, Options, ReadMode, Refreshing, Sandboxes, eventually,
    evermint, release, run_with_input, say,
};
use evermint_proto::v1::clients_client::ClientsClient;
use futures::future::join_all;

pub(crate) const LAST_RELEASE: &str = "0.1.11";
const CREDENTIALS: usize = 10;
const ACCESS_TTL: Duration = Duration::from_secs(40);
const BOUND: Duration = Duration::from_secs(60);

#[tokio::test(flavor = "multi_thread", worker_threads = 4)]
async fn replicas_of_the_last_release_are_replaced_without_a_failed_read_or_a_lost_grant() {
    upgrade_from(LAST_RELEASE).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 4)]
async fn an_upgrade_may_skip_a_release() {
    upgrade_from("0.1.1").await;
}

#[test]
fn up_and_doctor_report_a_personal_replica_of_the_last_release_until_it_is_restarted() {
    let script = r#"exec 2>&1; trap '"$new" down' EXIT
        "$old" up --api-listen 127.0.0.1:$port --peer-listen 127.0.0.1:0 --admin-listen 127.0.0.1:0
        # A replica of 0.1.6 reports itself as silent for a moment after its first start.
        for try in $(seq 50); do "$old" doctor >/dev/null && break; sleep 0.1; done
        "$new" up; "$new" doctor
        "$new" down; "$new" up; "$new" up; "$new" doctor"#;
    let mut shell = Cli::default()
        .with("old", release("0.1.6"))
        .with("new", evermint())
        .with("port", evermint_ports::free_port().to_string())
        .shell();
    let output = run_with_input(shell.args(["-ec", script]), "")
        .succeeds()
        .out;

    let (before, after) = output.split_once("local replica stopped").unwrap();
    // A release that is built from the history has a suffix after its number.
    let new_version = concat!(", but this program is version ", env!("CARGO_PKG_VERSION"));
    for words in ["version 0.1.6", new_version, "evermint down && evermint up"] {
        assert_eq!(before.matches(words).count(), 2, "{output}");
        assert!(!after.contains(words), "{output}");
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 4)]
async fn new_options_are_refused_until_the_last_replica_is_upgraded() {
    let mut cluster = Cluster::start(Options {
        binary: Some(release("0.1.6")),
        ..Options::default()
    })
    .await;
    let words = |line: &'static str| Vec::from_iter(line.split(' '));
    let cli = cluster.cli();
    let succeeds = |args: &[&str]| cli.run(args).succeeds().out;
    succeeds(&words(
        "provider create llm --type openai --credential OPENAI_API_KEY=by-hand",
    ));

    let profile = tempfile::NamedTempFile::with_suffix(".yaml").unwrap();
    let text = "{id: crm, display_name: CRM, credentials: [{name: key, env_vars: [CRM_KEY]}], servers: [{}]}";
    std::fs::write(&profile, text).unwrap();
    let commands = [
        words("provider create other --type openai --command key"),
        words("provider update llm --command key"),
        vec![
            "provider",
            "profile",
            "import",
            "-f",
            profile.path().to_str().unwrap(),
        ],
    ];

    for n in 0..cluster.len() {
        assert!(cluster.terminate(n, BOUND).success());
        let settings = std::fs::read_to_string(cluster.config(n)).unwrap();
        let command = "[exec.commands.key]\ncommand = ['/bin/echo', 'from-command']\nworkspaces = ['default']";
        std::fs::write(cluster.config(n), format!("{settings}\n{command}\n")).unwrap();
        cluster.start_one_of(n, evermint());
        cluster.ready(BOUND).await;

        if n == 0 {
            let said_by_old = ["all replicas", "all replicas", "servers is unknown"];
            for (command, by_old) in commands.iter().zip(said_by_old) {
                assert_refused_by(&cluster, 0, command, "all replicas");
                assert_refused_by(&cluster, 1, command, by_old);
            }
            assert!(succeeds(&words("credential env --provider llm")).contains("by-hand"));
        }
    }

    eventually("the first command is accepted", BOUND, async || {
        cluster.cli().run(&commands[0]).checked()
    })
    .await;
    for command in &commands[1..] {
        succeeds(command);
    }
    assert!(succeeds(&words("credential env --provider llm")).contains("from-command"));
}

#[tokio::test(flavor = "multi_thread")]
async fn nobody_is_added_while_one_replica_knows_no_people() {
    let mut cluster = Cluster::start(Options {
        binary: Some(release("0.1.10")),
        ..Options::default()
    })
    .await;
    let dir = tempfile::tempdir().unwrap();
    let token = dir.path().join("token");
    let out = format!("--out={}", token.display());
    let add = ["person", "add", "alice", "--role=reader@*", &out];

    for n in 0..cluster.len() {
        if n == cluster.len() - 1 {
            for asked in 0..cluster.len() {
                assert_refused_by(&cluster, asked, &add, "upgrade all replicas");
            }
            assert!(!token.exists());
        }
        assert!(cluster.terminate(n, BOUND).success());
        cluster.start_one_of(n, evermint());
        cluster.ready(BOUND).await;
    }

    eventually("the person is added", BOUND, async || {
        cluster.cli().run(&add[..]).checked()
    })
    .await;
    for n in 0..cluster.len() {
        let alice = cluster
            .cli_at([n])
            .with("EVERMINT_ADMIN_TOKEN_FILE", &token);
        assert!(alice.run("whoami").succeeds().out.contains("person:alice"));
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn a_replica_of_the_last_release_never_makes_a_backend_a_reader() {
    let mut cluster = Cluster::start(Options {
        binary: Some(release("0.1.7")),
        ..Options::default()
    })
    .await;
    let words = |line: &'static str| Vec::from_iter(line.split(' '));
    for line in [
        "provider create llm --type openai --credential OPENAI_API_KEY=made-up",
        "sandbox create box",
    ] {
        cluster.cli().run(line).succeeds();
    }
    let commands = [
        words("client create app --backend --provider llm"),
        words("sandbox attach box llm --deny-tool delete"),
    ];

    for n in 0..cluster.len() {
        assert!(cluster.terminate(n, BOUND).success());
        cluster.start_one_of(n, evermint());
        cluster.ready(BOUND).await;
        if n > 0 {
            continue;
        }

        for (command, by_old) in commands.iter().zip(["all replicas", "deny_rules"]) {
            assert_refused_by(&cluster, 0, command, "all replicas");
            assert_refused_by(&cluster, 1, command, by_old);
        }

        // A program that does not ask for the feature level first gets a refusal too.
        let request = evermint_proto::v1::CreateClientRequest {
            name: "app".to_owned(),
            backend: Some(evermint_proto::v1::Backend {
                providers: vec!["llm".to_owned()],
                ..Default::default()
            }),
            ..Default::default()
        };
        for replica in 0..2 {
            let mut clients = ClientsClient::new(cluster.admin().on(replica));
            let created = clients.create_client(request.clone()).await;
            assert!(created.is_err(), "replica {replica}: {created:?}");
        }
    }

    eventually("the backend is accepted", BOUND, async || {
        cluster.cli().run(&commands[0]).checked()
    })
    .await;
    cluster.cli().run(&commands[1]).succeeds();
}

/// The exit code depends on which side notices first that the cluster is too old.
fn assert_refused_by(cluster: &Cluster, n: usize, args: &[&str], reason: &str) {
    let ran = cluster.cli_at([n]).run(args);
    let code = if ran.code == Some(2) { 2 } else { 1 };
    ran.fails_with(code, reason);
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
