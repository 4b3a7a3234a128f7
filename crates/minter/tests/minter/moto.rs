//! AWS STS, simulated by moto with authentication: it rejects wrong signatures.
//!
//! `crates/minter/tests/moto/install` installs moto. Without it, the tests are skipped with a
//! message, or fail if `EVERMINT_REQUIRE_MOTO=1` is set.

#![allow(
    clippy::unwrap_used,
    clippy::print_stderr,
    reason = "helpers of tests fail like the tests themselves, and say what was skipped"
)]

use std::io::Write as _;
use std::path::{Path, PathBuf};
use std::process::Stdio;
use std::time::Duration;

use evermint_core::id::CredentialKey;
use evermint_core::mint::{FailureClass, MintOrder};
use evermint_core::port::{Minter, Prober};
use evermint_core::strategy::Strategy;
use evermint_ports::free_port;
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::TcpStream;
use tokio::process::{Child, Command};

use crate::support::{minter, order};

const ROLE: &str = "arn:aws:iam::123456789012:role/agent";

/// The path of moto, if it is installed.
fn program() -> Option<PathBuf> {
    let path = Path::new(env!("CARGO_MANIFEST_DIR")).join("tests/moto/.venv/bin/moto_server");
    if path.exists() {
        return Some(path);
    }
    let is_required = std::env::var_os("EVERMINT_REQUIRE_MOTO").is_some();
    assert!(
        !is_required,
        "EVERMINT_REQUIRE_MOTO is set, and {} is missing",
        path.display()
    );
    // The test harness does not capture this.
    let skipped = "SKIPPED: no moto; crates/minter/tests/moto/install puts it in place";
    let _ = writeln!(std::io::stderr(), "{skipped}");
    None
}

/// A moto process for one test; killed when it is dropped.
struct Moto {
    address: String,
    _server: Child,
}

impl Moto {
    /// Starts moto. After `free` calls, every call must be signed.
    async fn start(program: &Path, free: Option<u32>) -> Self {
        let port = free_port();
        let address = format!("127.0.0.1:{port}");
        let mut command = Command::new(program);
        command.args(["-H", "127.0.0.1", "-p", &port.to_string()]);
        if let Some(free) = free {
            command.env("INITIAL_NO_AUTH_ACTION_COUNT", free.to_string());
        }
        let server = command
            .stdin(Stdio::null())
            .stdout(Stdio::null())
            .stderr(Stdio::null())
            .kill_on_drop(true)
            .spawn()
            .unwrap();
        let listens = async {
            while TcpStream::connect(&address).await.is_err() {
                tokio::time::sleep(Duration::from_millis(100)).await;
            }
        };
        let bound = Duration::from_secs(120);
        tokio::time::timeout(bound, listens)
            .await
            .expect("moto listens");
        Self {
            address,
            _server: server,
        }
    }

    fn url(&self) -> String {
        format!("http://{}/", self.address)
    }

    /// An IAM call that needs no signature.
    async fn iam(&self, fields: &[(&str, &str)]) -> String {
        let mut form = url::form_urlencoded::Serializer::new(String::new());
        let body = form
            .append_pair("Version", "2010-05-08")
            .extend_pairs(fields)
            .finish();
        let request = format!(
            "POST / HTTP/1.1\r\nHost: {}\r\nConnection: close\r\n\
             Content-Type: application/x-www-form-urlencoded\r\nContent-Length: {}\r\n\
             Authorization: AWS4-HMAC-SHA256 Credential=setup/20200101/us-east-1/iam/aws4_request, \
             SignedHeaders=host, Signature=0\r\n\r\n{body}",
            self.address,
            body.len()
        );
        let mut stream = TcpStream::connect(&self.address).await.unwrap();
        stream.write_all(request.as_bytes()).await.unwrap();
        let mut answer = String::new();
        stream.read_to_string(&mut answer).await.unwrap();
        assert!(answer.starts_with("HTTP/1.1 200"), "{answer}");
        answer
    }
}

fn element<'a>(xml: &'a str, name: &str) -> &'a str {
    let (_, rest) = xml.split_once(&format!("<{name}>")).unwrap();
    rest.split_once("</").unwrap().0
}

fn session(
    strategy: Strategy,
    url: &str,
    public: &[(&str, &str)],
    secret: &[(&str, &str)],
) -> MintOrder {
    let public = [&[("role_arn", ROLE), ("region", "us-east-1")][..], public].concat();
    let mut order = order(strategy, url, &public, secret);
    order.config.outputs = ["secret_access_key", "session_token"]
        .map(|output| {
            let key = CredentialKey::new(output.to_uppercase()).unwrap();
            (output.to_owned(), key)
        })
        .into();
    order
}

#[tokio::test]
async fn a_role_is_assumed_where_signatures_are_checked() {
    let Some(program) = program() else {
        return;
    };
    let moto = Moto::start(&program, Some(4)).await;
    moto.iam(&[("Action", "CreateUser"), ("UserName", "evermint")])
        .await;
    let keys = moto
        .iam(&[("Action", "CreateAccessKey"), ("UserName", "evermint")])
        .await;
    let allow = r#"{"Version":"2012-10-17","Statement":[{"Effect":"Allow","Action":"sts:*","Resource":"*"}]}"#;
    moto.iam(&[
        ("Action", "PutUserPolicy"),
        ("UserName", "evermint"),
        ("PolicyName", "p"),
        ("PolicyDocument", allow),
    ])
    .await;
    let trust = r#"{"Version":"2012-10-17","Statement":[{"Effect":"Allow","Principal":{"AWS":"*"},"Action":"sts:AssumeRole"}]}"#;
    moto.iam(&[
        ("Action", "CreateRole"),
        ("RoleName", "agent"),
        ("AssumeRolePolicyDocument", trust),
    ])
    .await;
    let id = element(&keys, "AccessKeyId");
    let public = [
        ("access_key_id", id),
        ("duration_seconds", "900"),
        ("external_id", "a:b/c=d"),
    ];
    let secret = [("secret_access_key", element(&keys, "SecretAccessKey"))];
    let strategy = Strategy::AwsStsAssumeRole;
    let minter = minter(|_| ());
    let good = session(strategy, &moto.url(), &public, &secret);
    assert_eq!(minter.validate(&good.config, &good.secrets), []);
    let minted = minter.mint(good).await.unwrap();
    assert!(minted.token.expose().starts_with(b"ASIA"));
    assert_eq!(minted.extra_outputs.len(), 2);
    let lifetime = minted.lifetime.unwrap().as_secs();
    assert!((840..=901).contains(&lifetime), "{lifetime}");

    let wrong = [("secret_access_key", "of-somebody-else")];
    let bad = session(strategy, &moto.url(), &public, &wrong);
    let failure = minter.mint(bad).await.unwrap_err();
    assert_eq!(failure.class, FailureClass::ConfigRefused);
    assert!(
        failure.cause.contains("SignatureDoesNotMatch"),
        "{}",
        failure.cause
    );
    assert!(
        failure.remedy.contains("secret_access_key"),
        "{}",
        failure.remedy
    );
}

#[tokio::test]
async fn a_role_is_assumed_with_a_web_identity() {
    let Some(program) = program() else {
        return;
    };
    let moto = Moto::start(&program, None).await;
    let token = [("web_identity_token", "a.b.c")];
    let order = session(Strategy::AwsStsWebIdentity, &moto.url(), &[], &token);
    let minter = minter(|_| ());
    assert_eq!(minter.validate(&order.config, &order.secrets), []);
    let minted = minter.mint(order).await.unwrap();
    assert!(minted.token.expose().starts_with(b"ASIA"));
    let lifetime = minted.lifetime.unwrap().as_secs();
    assert!((3_540..=3_601).contains(&lifetime), "{lifetime}");
}

/// botocore's list of regions, which AWS maintains and moto brings along.
#[tokio::test]
async fn each_region_of_each_partition_has_its_endpoint() {
    let Some(program) = program() else { return };
    let lib = program.parent().unwrap().with_file_name("lib");
    let python = std::fs::read_dir(lib).unwrap().next().unwrap().unwrap();
    let file = "site-packages/botocore/data/partitions.json";
    let file = std::fs::read(python.path().join(file)).unwrap();
    let partitions: serde_json::Value = serde_json::from_slice(&file).unwrap();
    let minter = minter(|_| ());
    for partition in partitions["partitions"].as_array().unwrap() {
        let domain = partition["outputs"]["dnsSuffix"].as_str().unwrap();
        let regions = partition["regions"].as_object().unwrap().keys();
        for region in regions.filter(|region| !region.ends_with("-global")) {
            let public = [
                ("role_arn", ROLE),
                ("region", region),
                ("access_key_id", "AKIA"),
            ];
            let secret = [("secret_access_key", "s")];
            let order = order(Strategy::AwsStsAssumeRole, "", &public, &secret);
            let request = minter.explain(order).await.unwrap();
            let expected = format!("POST https://sts.{region}.{domain}/");
            assert_eq!(request.lines().next(), Some(&*expected));
        }
    }
}
