//! The steps of docs/guides/operations.md after one of three replicas was compromised.

use std::net::{Ipv4Addr, SocketAddr};
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::{Duration, Instant};

use evermint::settings::Settings;
use evermint::wire::RunningReplica;
use evermint_core::port::StateView as _;
use evermint_core::state::State;
use evermint_core::{keys, signing};
use evermint_ports::free_address;
use evermint_seal::{Context, Keyring};
use jsonwebtoken::{Algorithm, EncodingKey, Header};
use serde_json::json;
use tempfile::TempDir;

use crate::test_env::{CommandResult, TIMEOUT, program, run_with_input};

/// Three replicas in this process, and an operator.
struct Cluster {
    dir: TempDir,
    addresses: Vec<(SocketAddr, SocketAddr)>,
}

/// All secrets in a replica's memory.
struct Stolen {
    state: Arc<State>,
    keyring: Arc<Keyring>,
    admin: PathBuf,
}

impl Cluster {
    fn new() -> Self {
        let cluster = Self {
            dir: tempfile::tempdir().unwrap(),
            addresses: (0..3).map(|_| (free_address(), free_address())).collect(),
        };
        for kek in ["kek", "next-kek"] {
            let made = program()
                .args(["keygen", "--out"])
                .arg(cluster.path(kek))
                .output();
            assert!(made.unwrap().status.success());
        }
        cluster.write("admin", "an-admin-token-that-is-long-enough");
        cluster
    }

    fn path(&self, name: &str) -> PathBuf {
        self.dir.path().join(name)
    }

    fn write(&self, name: &str, text: &str) {
        std::fs::write(self.path(name), text).unwrap();
    }

    fn settings(&self, n: usize, kek: &str, former: Option<&str>) -> Settings {
        let (api, peer) = self.addresses[n];
        Settings {
            data_dir: self.path(&format!("data-{n}")),
            peers: self
                .addresses
                .iter()
                .map(|(_, peer)| peer.to_string())
                .collect(),
            join_token_file: Some(self.path(&format!("join-{n}"))),
            admin_token_file: Some(self.path("admin")),
            kek_file: Some(self.path(kek)),
            kek_former_file: former.map(|former| self.path(former)),
            api_listen: api,
            peer_listen: peer,
            admin_listen: (Ipv4Addr::LOCALHOST, 0).into(),
            insecure_loopback: true,
            raft_stable_after: "300ms".parse().unwrap(),
            ..Settings::default()
        }
    }

    async fn start(settings: Settings) -> RunningReplica {
        let starting = crate::test_env::start_replica(settings);
        let started = tokio::time::timeout(TIMEOUT, starting).await;
        started.expect("in time").unwrap()
    }

    /// Runs a command at the first two replicas, with the admin token or another one.
    fn run(&self, token: &Path, args: &[&str]) -> CommandResult {
        let urls = self.addresses[..2]
            .iter()
            .map(|(api, _)| format!("http://{api}"));
        let mut command = program();
        command
            .args(args)
            .current_dir(self.dir.path())
            .env("EVERMINT_GATEWAY", urls.collect::<Vec<_>>().join(","))
            .env("EVERMINT_ADMIN_TOKEN_FILE", token);
        run_with_input(&mut command, "")
    }

    /// Repeats a command until it succeeds: replicas may be electing a leader.
    async fn run_ok(&self, args: &[&str]) -> CommandResult {
        let started = Instant::now();
        loop {
            let ran = self.run(&self.path("admin"), args);
            if ran.code == Some(0) {
                return ran;
            }
            assert!(started.elapsed() < TIMEOUT, "{args:?}: {ran:#?}");
            tokio::time::sleep(Duration::from_millis(200)).await;
        }
    }

    /// Whether `token` can read the sandbox's bundle.
    fn opens(&self, token: &str) -> bool {
        self.write("shown", token);
        self.run(&self.path("shown"), &["sandbox", "bundle", "box"])
            .code
            == Some(0)
    }
}

async fn until(what: &str, test: impl Fn() -> bool) {
    let started = Instant::now();
    while !test() {
        assert!(started.elapsed() < TIMEOUT, "never: {what}");
        tokio::time::sleep(Duration::from_millis(50)).await;
    }
}

impl Stolen {
    /// A token for the sandbox without an expiry.
    fn forge(&self) -> String {
        let key = signing::newest(&self.state).unwrap();
        let private = self
            .keyring
            .open(&Context::signing_key(key.id), &key.private);
        let sandbox = self.state.sandboxes.values().next().unwrap();
        let claims = json!({
            "iss": "evermint", "aud": "evermint", "sub": sandbox.id.to_string(),
            "iat": 1, "auth_time": 1, "exp": 99_999_999_999_u64,
            "epoch": sandbox.token_epoch, "jti": key.id.to_string(),
        });
        let header = Header {
            kid: Some(key.id.to_string()),
            ..Header::new(Algorithm::EdDSA)
        };
        let private = EncodingKey::from_ed_der(private.unwrap().expose());
        jsonwebtoken::encode(&header, &claims, &private).unwrap()
    }

    /// The number of secrets in `state` that it can decrypt.
    fn opens(&self, state: &State) -> usize {
        let keys = state.data_keys.iter().map(|(id, key)| (*id, key.as_ref()));
        let _ = self.keyring.load(keys);
        let opened = keys::sealed(state).filter(|(place, sealed)| {
            let secret = self.keyring.open(&Context::from(place), sealed);
            secret.is_ok()
        });
        opened.count()
    }
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "depends on timing: three replicas hold elections"]
async fn nothing_that_a_compromised_replica_had_opens_anything_after_the_drill() {
    let cluster = Cluster::new();
    let first = cluster.settings(0, "kek", None);
    let data_dir = first.data_dir.display().to_string();
    cluster
        .run_ok(&["cluster", "init", "--data-dir", &data_dir])
        .await;
    let mut replicas = vec![Cluster::start(first).await];
    for n in [1, 2] {
        let out = format!("--out=join-{n}");
        cluster.run_ok(&["cluster", "join-token", &out]).await;
        replicas.push(Cluster::start(cluster.settings(n, "kek", None)).await);
    }
    cluster.write("value", "a-static-secret");
    let create = [
        "provider",
        "create",
        "p",
        "--type=generic",
        "--credential=KEY=@value",
    ];
    cluster.run_ok(&create).await;
    cluster
        .run_ok(&["sandbox", "create", "box", "--provider=p"])
        .await;
    cluster
        .run_ok(&["sandbox", "token", "box", "--out=good"])
        .await;
    let third = replicas.pop().unwrap();
    until("the third replica has everything", || {
        !third.node.state().signing_keys.is_empty()
    })
    .await;

    cluster.write("old-admin", "an-admin-token-that-is-long-enough");
    let stolen = Stolen {
        state: third.node.state(),
        keyring: Arc::clone(&third.keyring),
        admin: cluster.path("old-admin"),
    };
    let list = ["provider", "list"];
    assert!(
        cluster.opens(&stolen.forge()),
        "the attack works before the drill"
    );
    assert_eq!(cluster.run(&stolen.admin, &list).code, Some(0));
    assert!(stolen.opens(&replicas[0].node.state()) > 0);

    let id = third.node.identity().0.to_string();
    cluster
        .run_ok(&[
            "cluster",
            "remove",
            &id,
            "--yes",
            "--give-up-grants",
            "--allow-single-voter",
        ])
        .await;
    // Its host is disconnected from the network.
    third.kill().await;
    for former in [Some("kek"), None] {
        for n in 0..replicas.len() {
            // After each of them has been restarted, the list has its original order again.
            replicas.remove(0).shutdown().await;
            replicas.push(Cluster::start(cluster.settings(n, "next-kek", former)).await);
        }
        until("the old key-encryption key is not needed", || {
            let status = cluster.run(&cluster.path("admin"), &["keys", "status", "-o=json"]);
            let status: serde_json::Value = serde_json::from_str(&status.out).unwrap_or_default();
            let keks = status["keks"].as_array().cloned().unwrap_or_default();
            let is_done = |kek: &serde_json::Value| {
                let is_empty = |field: &str| kek[field].as_array().unwrap().is_empty();
                kek["waits_for"] == "" && is_empty("needed_for") == is_empty("wanted_by")
            };
            !keks.is_empty() && keks.iter().all(is_done)
        })
        .await;
    }
    cluster.run_ok(&["keys", "rotate", "--wait"]).await;
    cluster
        .run_ok(&["keys", "replace-authority", "--wait"])
        .await;
    cluster
        .run_ok(&["keys", "rotate-signing-key", "--revoke"])
        .await;
    cluster.write("admin", "another-admin-token-of-good-length");
    cluster.run_ok(&list).await;
    cluster
        .run_ok(&["sandbox", "token", "box", "--out=next"])
        .await;

    let state = replicas[0].node.state();
    assert_eq!(
        stolen.opens(&state),
        0,
        "of {} secrets",
        keys::sealed(&state).count()
    );
    assert!(
        !cluster.opens(&stolen.forge()),
        "a forged token opens a bundle"
    );
    until("the old admin token is refused", || {
        cluster.run(&stolen.admin, &list).code != Some(0)
    })
    .await;
    let former = &stolen.state.cluster_ca.as_ref().unwrap().certificate;
    let mut trusted = state.cluster_ca.as_ref().unwrap().trusted();
    assert!(trusted.all(|certificate| certificate != former));
    // Sandboxes continue with their new tokens only.
    let token = |name: &str| std::fs::read_to_string(cluster.path(name)).unwrap();
    assert!(cluster.opens(&token("next")) && !cluster.opens(&token("good")));
    for replica in replicas {
        replica.kill().await;
    }
}
