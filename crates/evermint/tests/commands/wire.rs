//! A replica in this process: start, stop, restart, and refusal of invalid data.

use std::fs::Permissions;
use std::net::{Ipv4Addr, SocketAddr};
use std::os::unix::fs::PermissionsExt as _;
use std::path::Path;
use std::time::Duration;

use evermint::settings::Settings;
use evermint_core::port::StateView as _;
use evermint_ports::free_port;

use crate::test_env::{program, start_replica as start};

const FREE: (Ipv4Addr, u16) = (Ipv4Addr::LOCALHOST, 0);

fn run(args: &[&str], path: &Path) {
    let mut command = program();
    let ran = command.args(args).arg(path).output();
    assert!(ran.expect("evermint runs").status.success());
}

fn settings(dir: &Path, kek: &str) -> Settings {
    let kek_file = dir.join(kek);
    if !kek_file.exists() {
        run(&["keygen", "--out"], &kek_file);
    }
    let data_dir = dir.join("data");
    if !data_dir.exists() {
        run(&["cluster", "init", "--data-dir"], &data_dir);
    }
    Settings {
        data_dir,
        kek_file: Some(kek_file),
        api_listen: SocketAddr::from(FREE),
        peer_listen: SocketAddr::from(FREE),
        admin_listen: SocketAddr::from(FREE),
        insecure_loopback: true,
        ..Settings::default()
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn a_replica_starts_again_where_it_stopped() {
    let dir = tempfile::tempdir().unwrap();
    let first = start(settings(dir.path(), "kek")).await.unwrap();
    let (id, session) = first.node.identity();
    assert!(first.keyring.active().is_some());
    assert!(first.shutdown().await, "nothing was in flight");
    let second = start(settings(dir.path(), "kek")).await.unwrap();
    let (same, another) = second.node.identity();
    assert_eq!(same, id);
    assert_ne!(another, session, "another session");
    assert!(second.keyring.active().is_some());
    second.shutdown().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn only_the_command_starts_a_cluster_of_one_replica() {
    let dir = tempfile::tempdir().unwrap();
    let settings = settings(dir.path(), "kek");
    std::fs::remove_dir_all(&settings.data_dir).unwrap();
    let lost = start(settings.clone()).await.err();
    let error = format!("{:#}", lost.expect("its disk was replaced"));
    assert!(error.contains("`evermint cluster init`"), "{error}");

    evermint_server::new_cluster::init(&settings).await.unwrap();
    let replica = start(settings.clone()).await.unwrap();
    replica.shutdown().await;
    let again = evermint_server::new_cluster::init(&settings).await.err();
    let error = format!("{:#}", again.expect("there is a cluster"));
    assert!(error.contains("was used before"), "{error}");
}

#[tokio::test(flavor = "multi_thread")]
async fn a_killed_replica_leaves_its_directory_to_the_next() {
    let dir = tempfile::tempdir().unwrap();
    let first = start(settings(dir.path(), "kek")).await.unwrap();
    let id = first.node.identity().0;
    first.kill().await;
    let second = start(settings(dir.path(), "kek")).await.unwrap();
    assert_eq!(second.node.identity().0, id);
    second.shutdown().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn another_kek_is_refused_by_its_name() {
    let dir = tempfile::tempdir().unwrap();
    let right = start(settings(dir.path(), "kek")).await.unwrap();
    right.shutdown().await;
    let wrong = start(settings(dir.path(), "other")).await.err();
    let error = format!("{:#}", wrong.expect("it cannot open the data key"));
    assert!(error.contains("was wrapped with KEK"), "{error}");
}

#[tokio::test(flavor = "multi_thread")]
async fn a_configuration_that_prevents_the_start_is_explained() {
    let dir = tempfile::tempdir().unwrap();
    let good = settings(dir.path(), "kek");
    let missing = dir.path().join("missing");
    let open = dir.path().join("open");
    std::fs::write(&open, "an-admin-token-of-good-length").unwrap();
    std::fs::set_permissions(&open, Permissions::from_mode(0o602)).unwrap();
    let taken = std::net::TcpListener::bind(FREE).unwrap();
    let taken = taken.local_addr().unwrap();
    for (what, settings, named) in [
        (
            "no KEK",
            Settings {
                kek_file: Some(missing.clone()),
                ..good.clone()
            },
            "no key-encryption key at",
        ),
        (
            "no token file",
            Settings {
                admin_token_file: Some(missing.clone()),
                ..good.clone()
            },
            "admin token",
        ),
        (
            "an admin token that others can replace",
            Settings {
                admin_token_file: Some(open),
                ..good.clone()
            },
            "others can write to",
        ),
        (
            "no CA file",
            Settings {
                issuers_ca_files: vec![missing],
                ..good.clone()
            },
            "missing",
        ),
        (
            "an API address that is taken",
            Settings {
                api_listen: taken,
                ..good.clone()
            },
            "--api-listen",
        ),
        (
            "elections faster than heartbeats",
            Settings {
                raft_election: "50ms".parse().unwrap(),
                ..good.clone()
            },
            "election",
        ),
    ] {
        let error = start(settings).await.err().expect(what);
        let advice = evermint::exit::advice(&error).unwrap_or_default();
        let told = format!("{error:#} {advice}");
        assert!(told.contains(named), "{what}: {told}");
    }
}

async fn probe(port: u16, path: &str) -> Result<(u16, String), reqwest::Error> {
    let http = reqwest::Client::builder().no_proxy().build()?;
    let answer = http
        .get(format!("http://127.0.0.1:{port}{path}"))
        .send()
        .await?;
    Ok((answer.status().as_u16(), answer.text().await?))
}

#[tokio::test(flavor = "multi_thread")]
async fn probes_tell_a_replica_that_starts_from_one_that_serves() {
    let dir = tempfile::tempdir().unwrap();
    let port = free_port();
    let alone = settings(dir.path(), "kek");
    // The other replica never starts.
    let waiting = Settings {
        data_dir: dir.path().join("waiting"),
        admin_listen: (Ipv4Addr::LOCALHOST, port).into(),
        bootstrap_expect: Some(2),
        peers: vec!["127.0.0.1:1".to_owned(), "127.0.0.1:2".to_owned()],
        ..alone.clone()
    };
    let starting = tokio::spawn(start(waiting));
    let live = async {
        while probe(port, "/livez").await.is_err() {
            tokio::time::sleep(Duration::from_millis(20)).await;
        }
    };
    tokio::time::timeout(Duration::from_secs(30), live)
        .await
        .unwrap();
    assert_eq!(
        probe(port, "/livez").await.unwrap(),
        (200, "ok\n".to_owned())
    );
    for path in ["/readyz", "/healthz", "/metrics"] {
        let answer = probe(port, path).await.unwrap();
        assert_eq!(answer, (503, "starting\n".to_owned()), "{path}");
    }
    starting.abort();
    assert!(starting.await.is_err(), "it waits for the other replica");

    let replica = start(alone).await.unwrap();
    let port = replica.admin_addr.port();
    let healthy = async {
        while probe(port, "/healthz").await.unwrap().0 != 200 {
            tokio::time::sleep(Duration::from_millis(20)).await;
        }
    };
    tokio::time::timeout(Duration::from_secs(30), healthy)
        .await
        .unwrap();
    assert_eq!(probe(port, "/readyz").await.unwrap().0, 200);
    let (status, text) = probe(port, "/metrics").await.unwrap();
    assert_eq!(status, 200);
    assert!(text.contains("\nevermint_ready 1\n"), "{text}");
    replica.shutdown().await;
}

#[test]
fn the_page_about_metrics_has_each_one_as_it_is_declared() {
    let path = Path::new(env!("CARGO_MANIFEST_DIR")).join("../../docs/guides/alerts.md");
    let page = std::fs::read_to_string(&path).unwrap();
    let agent = evermint_metrics::reference(&evermint_agent::Metrics::default().collectors());
    let (mut tables, mut current) = (
        page.split("\n\n")
            .filter(|block| block.starts_with("| metric |")),
        page.clone(),
    );
    for declared in [evermint::admin::reference(), agent] {
        current = current.replace(tables.next().unwrap().trim_end(), declared.trim_end());
    }
    if std::env::var_os("UPDATE_DOCS").is_some() {
        return std::fs::write(path, current).unwrap();
    }
    assert!(
        page == current,
        "UPDATE_DOCS=1 writes docs/guides/alerts.md anew"
    );
}
