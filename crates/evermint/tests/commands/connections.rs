//! Each cause of a failed connection or login has its own remedy, and an unknown cause has none.

use std::net::{SocketAddr, TcpListener};
use std::path::Path;

use evermint_harness::{Cli, Process, eventually};
use evermint_ports::free_port;
use rcgen::{BasicConstraints, CertificateParams, DnType, IsCa, Issuer, KeyPair, date_time_ymd};
use serde_json::Value;

use crate::test_env::{ADMIN_TOKEN, CommandResult, TIMEOUT, TestEnv, cli};

const LOGIN: &str = "--tls-ca ca.crt --admin-token-file admin";

/// A CA that writes certificates into a directory.
pub(crate) struct Authority {
    pub(crate) pem: String,
    issuer: Issuer<'static, KeyPair>,
}

impl Authority {
    pub(crate) fn new(name: &str) -> Self {
        let mut params = CertificateParams::default();
        params.distinguished_name.push(DnType::CommonName, name);
        params.is_ca = IsCa::Ca(BasicConstraints::Unconstrained);
        let key = KeyPair::generate().unwrap();
        let pem = params.self_signed(&key).unwrap().pem();
        let issuer = Issuer::new(params, key);
        Self { pem, issuer }
    }

    /// Writes `NAME.crt` and `NAME.key` for `localhost`, valid from and until the start of a year.
    pub(crate) fn sign(&self, dir: &Path, name: &str, (from, until): (i32, i32)) {
        let mut params = CertificateParams::new(["localhost".to_owned()]).unwrap();
        params.distinguished_name.push(DnType::CommonName, name);
        params.not_before = date_time_ymd(from, 1, 1);
        params.not_after = date_time_ymd(until, 1, 1);
        let key = KeyPair::generate().unwrap();
        let certificate = params.signed_by(&key, &self.issuer).unwrap();
        std::fs::write(dir.join(format!("{name}.crt")), certificate.pem()).unwrap();
        std::fs::write(dir.join(format!("{name}.key")), key.serialize_pem()).unwrap();
    }
}

pub(crate) const VALID: (i32, i32) = (2020, 2120);
const EXPIRED: (i32, i32) = (2020, 2021);

/// A replica with TLS at `localhost`, and an operator without variables or contexts.
struct TlsReplica {
    env: TestEnv,
    url: String,
    authority: Authority,
}

impl TlsReplica {
    async fn start(validity: (i32, i32)) -> Self {
        let authority = Authority::new("ours");
        let env = TestEnv::start_with(Some(ADMIN_TOKEN), |dir, settings| {
            std::fs::write(dir.join("ca.crt"), &authority.pem).unwrap();
            authority.sign(dir, "api", validity);
            settings.api_tls_cert = Some(dir.join("api.crt"));
            settings.api_tls_key = Some(dir.join("api.key"));
            settings.api_client_ca = Some(dir.join("ca.crt"));
            settings.api_client_roles = vec!["cn:colleague=editor@team".parse().unwrap()];
        })
        .await;
        let url = env.url.replace("http://127.0.0.1", "https://localhost");
        let replica = Self {
            env,
            url,
            authority,
        };

        if validity == VALID {
            eventually("a replica that serves", TIMEOUT, async || {
                replica.call(&format!("provider list {LOGIN}")).checked()
            })
            .await;
        }
        replica
    }

    fn operator(&self) -> Cli {
        operator(self.env.path())
    }

    /// Runs a command with the replica as its `--gateway`.
    fn call(&self, line: &str) -> CommandResult {
        self.operator()
            .run(format!("{line} --gateway {}", self.url).as_str())
    }

    /// Writes the settings with which the replica runs, and returns their path.
    fn write_settings(&self) -> String {
        let (dir, url) = (self.env.path().display(), &self.url);
        let settings = format!(
            "data_dir = '{dir}/data'\nadmin_token_file = '{dir}/admin'\nkek.file = '{dir}/kek'\n\
             [api]\nadvertise = '{url}'\ntls_cert = '{dir}/api.crt'\ntls_key = '{dir}/api.key'\n"
        );
        self.env.write("evermint.toml", &settings)
    }
}

fn operator(dir: &Path) -> Cli {
    cli().in_dir(dir).with("XDG_CONFIG_HOME", dir)
}

/// The remedy of a command that has failed; empty if it has none.
#[track_caller]
fn remedy(failed: &CommandResult) -> &str {
    assert_eq!(failed.code, Some(1), "{failed:#?}");
    let remedy = failed.err.split_once("  try: ");
    remedy.map_or("", |(_, remedy)| remedy.trim_end())
}

#[track_caller]
fn assert_remedy(failed: &CommandResult, start: &str) {
    assert!(remedy(failed).starts_with(start), "{start}: {failed:#?}");
}

#[tokio::test(flavor = "multi_thread")]
async fn each_slip_in_the_options_has_its_own_remedy() {
    let replica = TlsReplica::start(VALID).await;
    let (dir, other) = (replica.env.path(), Authority::new("theirs"));
    replica.env.write("other-ca.crt", &other.pem);
    replica
        .env
        .write("old-token", "an-admin-token-that-was-replaced");
    other.sign(dir, "stranger", VALID);
    replica.authority.sign(dir, "lapsed", EXPIRED);
    replica.authority.sign(dir, "colleague", VALID);
    let by = |name| format!("--tls-ca ca.crt --client-cert {name}.crt --client-key {name}.key");

    let (url, plain) = (replica.url.as_str(), replica.env.url.as_str());
    let by_address = url.replace("localhost", "127.0.0.1");
    let closed = format!("https://localhost:{}", free_port());
    let without_tls = replica.env.console_url().replace("http:", "https:");
    for (gateway, options, expected) in [
        (url, "", "set --tls-ca to the CA of"),
        (url, "--tls-ca other-ca.crt", "set --tls-ca to the CA that"),
        (&by_address, LOGIN, "use a name from the certificate"),
        (plain, "", "use https://"),
        (&without_tls, LOGIN, "use http://"),
        (&closed, LOGIN, "start the replica"),
        (url, "--tls-ca ca.crt", "give a token"),
        (
            url,
            "--tls-ca ca.crt --admin-token-file old-token",
            "this replica does not accept the token in old-token",
        ),
        (url, &by("stranger"), "give a --client-cert"),
        (url, &by("lapsed"), "renew the certificate in --client-cert"),
        (url, &by("colleague"), "`evermint whoami"),
    ] {
        // A write is not retried, so it fails on another path than a read.
        for command in ["provider list", "sandbox create a"] {
            let line = format!("{command} --gateway {gateway} {options}");
            assert_remedy(&replica.operator().run(line.trim_end()), expected);
        }
    }
    replica.env.stop().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_certificate_outside_its_validity_is_reported_with_its_date() {
    for (validity, problem, expected) in [
        (
            EXPIRED,
            "expired at 2021-01-01T00:00:00Z",
            "if that time has passed, renew",
        ),
        (
            (2119, 2120),
            "not valid before 2119-01-01T00:00:00Z",
            "correct the clock",
        ),
    ] {
        let replica = TlsReplica::start(validity).await;
        let failed = replica.call(&format!("provider list {LOGIN}"));

        assert!(failed.err.contains(problem), "{failed:#?}");
        assert_remedy(&failed, expected);
        assert!(!remedy(&failed).contains("--tls-ca"), "{failed:#?}");
        replica.env.stop().await;
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn doctor_names_the_expired_certificate_of_a_further_gateway() {
    let (healthy, expired) = tokio::join!(TestEnv::start(), TlsReplica::start(EXPIRED));
    let line = format!(
        "doctor -o json {LOGIN} --gateway {},{}",
        healthy.url, expired.url
    );

    let findings: Vec<Value> =
        serde_json::from_str(&expired.operator().run(line.as_str()).out).unwrap();

    let is_named = |f: &&Value| f["finding"].to_string().contains("expired at 2021-01-01");
    let found = findings.iter().find(is_named).unwrap();
    assert_eq!(found["level"], "warning");
    assert!(found["remedy"].to_string().contains("renew"), "{found}");
    tokio::join!(healthy.stop(), expired.env.stop());
}

#[test]
fn a_server_that_hangs_has_a_remedy_and_one_that_closes_the_connection_has_none() {
    let dir = tempfile::tempdir().unwrap();
    let call = |address: SocketAddr| {
        operator(dir.path()).run(format!("provider list --gateway https://{address}").as_str())
    };
    let listener = TcpListener::bind("127.0.0.1:0").unwrap();
    let address = listener.local_addr().unwrap();
    assert_remedy(&call(address), "read the replica's log");

    std::thread::spawn(move || listener.incoming().for_each(drop));
    assert_eq!(remedy(&call(address)), "");
}

#[tokio::test(flavor = "multi_thread")]
async fn a_gateway_that_has_switched_off_its_context_gets_that_as_the_remedy() {
    let replica = TlsReplica::start(VALID).await;
    let operator = replica.operator();
    let set = format!(
        "context set team {LOGIN} --workspace sales --gateway {}",
        replica.url
    );
    operator.run(set.as_str()).succeeds();

    // The console suggests the advertised addresses, which the context need not list.
    let unlisted = replica.url.replace("localhost", "LOCALHOST");
    for url in [&replica.url, &unlisted] {
        let failed = operator.run(format!("whoami --gateway {url}").as_str());
        assert!(remedy(&failed).contains("--context"), "{failed:#?}");
        operator
            .run(format!("whoami --gateway {url} --context team").as_str())
            .succeeds();
    }
    replica.env.stop().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn on_a_replicas_host_the_remedy_is_not_to_start_a_personal_replica() {
    let replica = TlsReplica::start(VALID).await;
    let on_host = replica
        .operator()
        .with("EVERMINT_CONFIG", replica.write_settings());

    let closed = format!("http://127.0.0.1:{}", free_port());
    for gateway in [&replica.env.url, &closed] {
        let failed = on_host.run(format!("cluster status --gateway {gateway}").as_str());
        assert!(!failed.err.contains("evermint up"), "{failed:#?}");
    }
    replica.env.stop().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn doctor_calls_the_replica_of_its_settings_and_sends_that_token_nowhere_else() {
    let (replica, other) = tokio::join!(TlsReplica::start(VALID), TestEnv::start());
    let doctor = format!("doctor --config {}", replica.write_settings());

    let own = replica.operator().run(doctor.as_str());
    assert!(own.out.contains("opens the cluster's data"), "{own:#?}");
    assert!(own.out.contains("replica 1 passes"), "{own:#?}");

    // The other cluster would accept the same token.
    let foreign = replica
        .operator()
        .run(format!("{doctor} --gateway {}", other.url).as_str());
    assert!(
        foreign.out.contains("missing authorization"),
        "{foreign:#?}"
    );
    tokio::join!(replica.env.stop(), other.stop());
}

#[test]
fn an_agent_whose_replica_is_down_is_not_told_to_check_its_token() {
    let dir = tempfile::tempdir().unwrap();
    std::fs::write(dir.path().join("token"), "made-up").unwrap();
    let line = format!(
        "agent run --gateway https://localhost:{} --sandbox a --sandbox-token-file token \
         --ready-timeout 1s -- true",
        free_port()
    );

    assert_remedy(
        &operator(dir.path()).run(line.as_str()),
        "start the replica",
    );
}

#[tokio::test(flavor = "multi_thread")]
async fn a_new_replica_logs_a_remedy_for_each_peer_that_does_not_answer() {
    let dir = tempfile::tempdir().unwrap();
    let (expired, valid) = tokio::join!(TlsReplica::start(EXPIRED), TlsReplica::start(VALID));
    let plain = TestEnv::start().await;
    let address = |url: &str| url.rsplit('/').next().unwrap().to_owned();
    let peers = [
        (format!("localhost:{}", free_port()), "start that replica"),
        (address(&plain.url), "the same insecure_loopback"),
        (address(&expired.url), "renew its peer.tls_cert"),
        (
            address(&valid.env.url),
            "its peer.tls_cert needs this host name",
        ),
        (address(&valid.url), "this replica needs a peer.tls_cert"),
    ];

    let authority = Authority::new("new");
    authority.sign(dir.path(), "peer", VALID);
    let trusted = [&authority, &expired.authority, &valid.authority].map(|ca| ca.pem.as_str());
    std::fs::write(dir.path().join("ca.crt"), trusted.concat()).unwrap();
    evermint_server::key_file::create(&dir.path().join("kek")).unwrap();
    let serve = format!(
        "serve --kek-file kek --insecure-loopback --api-listen 127.0.0.1:0 --peer-listen 127.0.0.1:0 \
         --admin-listen 127.0.0.1:0 --peer-tls-ca ca.crt --peer-tls-cert peer.crt \
         --peer-tls-key peer.key --peers {}",
        peers.each_ref().map(|(peer, _)| peer.as_str()).join(",")
    );
    let log = dir.path().join("log");
    let joining = Process::spawn(&mut operator(dir.path()).command(serve.as_str()), &log);

    for (peer, expected) in &peers {
        eventually(expected, TIMEOUT, async || {
            let text = std::fs::read_to_string(&log).unwrap();
            let start = format!("{peer} does not answer yet: ");
            let mut reasons = text.split(&start).skip(1);
            let is_logged = reasons.any(|rest| rest.split(')').next().unwrap().contains(expected));
            if is_logged { Ok(()) } else { Err(text) }
        })
        .await;
    }
    joining.kill();
    tokio::join!(expired.env.stop(), valid.env.stop(), plain.stop());
}

#[test]
fn a_join_token_that_cannot_be_read_is_not_to_be_created_again() {
    let dir = tempfile::tempdir().unwrap();
    evermint_server::key_file::create(&dir.path().join("kek")).unwrap();
    std::fs::create_dir(dir.path().join("token")).unwrap();

    let failed = operator(dir.path()).run(
        "serve --kek-file kek --insecure-loopback --api-listen 127.0.0.1:0 --peer-listen 127.0.0.1:0 \
         --admin-listen 127.0.0.1:0 --join-token-file token",
    );

    assert!(
        failed.err.contains("cannot read the join token"),
        "{failed:#?}"
    );
    assert_eq!(remedy(&failed), "");
}
