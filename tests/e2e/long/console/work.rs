//! The daily work in the console, over TLS and with logins at the real OpenID provider.

use std::path::Path;
use std::process::Command;
use std::time::Duration;

use evermint_harness::{Idp, free_port, say};

use super::{Guarded, TOKEN};
use crate::support::find;

/// Runs a scene of `clients/console_work.mjs` against a new replica.
async fn browse(scene: &str) {
    let (Some(chromium), Some(node), Some(_)) = (
        find("chromium"),
        find("node"),
        find("node_modules/playwright-core"),
    ) else {
        return;
    };
    let idp = Idp::real(Duration::from_secs(3_600)).await;
    assert!(idp.key("client-rsa").is_some(), "no real OpenID provider");
    let dir = tempfile::tempdir().unwrap();
    let (certificate, key) = (dir.path().join("cert"), dir.path().join("key"));
    let made = rcgen::generate_simple_self_signed(["localhost".to_owned()]).unwrap();
    std::fs::write(&certificate, made.cert.pem()).unwrap();
    std::fs::write(&key, made.signing_key.serialize_pem()).unwrap();
    let port = free_port();
    let replica = Guarded::start(&[
        format!("--console-listen=127.0.0.1:{port}"),
        format!("--console-tls-cert={}", certificate.display()),
        format!("--console-tls-key={}", key.display()),
        "--issuers-allow-loopback".to_owned(),
    ]);
    replica.ready().await;
    let script = Path::new(env!("CARGO_MANIFEST_DIR")).join("programs/clients/console_work.mjs");
    let output = Command::new(node)
        .arg(script)
        .arg(chromium)
        .arg(scene)
        .arg(format!("https://localhost:{port}"))
        .arg(format!("http://127.0.0.1:{}", replica.api))
        .args([idp.issuer(), TOKEN])
        .output()
        .unwrap();
    let text = String::from_utf8([output.stdout, output.stderr].concat()).unwrap();
    assert!(output.status.success(), "{scene}: {text}");
    say(&format!("{scene}: {text}"));
}

#[tokio::test(flavor = "multi_thread")]
async fn an_operator_does_the_daily_work_in_the_console_over_tls() {
    browse("daily").await;
}

#[tokio::test(flavor = "multi_thread")]
async fn an_operator_recovers_from_mistakes_and_sees_what_fails() {
    browse("mistakes").await;
}

#[tokio::test(flavor = "multi_thread")]
async fn the_console_finds_one_of_100_000_users() {
    browse("crowd").await;
}
