//! The check `settings`: replicas that disagree on who may do what are reported.

use std::collections::BTreeMap;
use std::path::Path;

use evermint::settings::Settings;
use evermint_harness::eventually;
use evermint_ports::free_address;
use serde_json::Value;

use crate::connections::{Authority, VALID};
use crate::test_env::{ADMIN_TOKEN, TIMEOUT, cli, start_replica};

/// The settings of a replica with its own copy of each file, in `dir`.
fn settings(dir: &Path, kek: &Path, authority: &Authority) -> Settings {
    std::fs::create_dir_all(dir.join("commands")).unwrap();
    std::fs::write(dir.join("admin"), ADMIN_TOKEN).unwrap();
    std::fs::write(dir.join("ca.crt"), &authority.pem).unwrap();
    authority.sign(dir, "api", VALID);

    let mut settings = Settings {
        data_dir: dir.join("data"),
        kek_file: Some(kek.to_owned()),
        admin_token_file: Some(dir.join("admin")),
        api_tls_cert: Some(dir.join("api.crt")),
        api_tls_key: Some(dir.join("api.key")),
        api_client_ca: Some(dir.join("ca.crt")),
        exec_commands_dir: Some(dir.join("commands")),
        api_listen: free_address(),
        peer_listen: free_address(),
        admin_listen: free_address(),
        insecure_loopback: true,
        ..Settings::default()
    };
    settings.cluster.shards = 16;
    settings
}

#[tokio::test(flavor = "multi_thread")]
async fn differences_are_a_warning_with_names_and_without_values() {
    let dir = tempfile::tempdir().unwrap();
    let (kek, authority) = (dir.path().join("kek"), Authority::new("ours"));
    evermint_server::key_file::create(&kek).unwrap();
    let [a, b] = ["a", "b"].map(|name| dir.path().join(name));

    let first = settings(&a, &kek, &authority);
    evermint_server::new_cluster::init(&first).await.unwrap();
    let second = Settings {
        peers: vec![first.peer_listen.to_string()],
        api_client_roles: vec!["cn:leaver=admin".parse().unwrap()],
        ..settings(&b, &kek, &authority)
    };
    let replicas = [
        start_replica(first).await.unwrap(),
        start_replica(second).await.unwrap(),
    ];

    let doctor = format!(
        "doctor -o json --tls-ca ca.crt --admin-token-file admin --gateway https://localhost:{}",
        replicas[0].api_addr.port()
    );
    let is_reported = async |names: &[&str]| {
        let each = names
            .iter()
            .map(|name| format!("{name} differs between replica 1 and replica 2"));
        let expected = format!("replica 1, settings: {}", Vec::from_iter(each).join("; "));
        eventually(&expected, TIMEOUT, async || {
            let out = cli().in_dir(&a).run(doctor.as_str()).out;
            let findings: Vec<BTreeMap<String, Value>> = serde_json::from_str(&out).unwrap();
            match findings.iter().find(|f| f["finding"] == expected.as_str()) {
                Some(found) => Ok(found["level"].clone()),
                None => Err(out),
            }
        })
        .await
    };

    // The paths of all files differ, and their contents do not.
    assert_eq!(is_reported(&["api.client_roles"]).await, "warning");

    std::fs::write(b.join("admin"), "another-admin-token-that-is-long").unwrap();
    std::fs::write(b.join("ca.crt"), Authority::new("theirs").pem).unwrap();
    let command = |program| format!(r#"{{"command": ["{program}"]}}"#);
    std::fs::write(b.join("commands/vault.json"), command("/bin/true")).unwrap();
    is_reported(&[
        "api.client_ca",
        "api.client_roles",
        "exec.commands",
        "the admin token",
    ])
    .await;

    let http = reqwest::Client::builder().no_proxy().build().unwrap();
    for replica in &replicas {
        let get = async |path| {
            let url = format!("http://{}/{path}", replica.admin_addr);
            http.get(url).send().await.unwrap()
        };
        eventually("a ready replica with a warning", TIMEOUT, async || {
            let metrics = get("metrics").await.text().await.unwrap();
            let warns = metrics.contains(r#"evermint_check_status{check="settings"} 1"#);
            let is_ready = get("readyz").await.status().is_success();
            if warns && is_ready {
                Ok(())
            } else {
                Err(metrics)
            }
        })
        .await;
    }

    // The program of a command may be elsewhere on each host.
    std::fs::write(b.join("admin"), ADMIN_TOKEN).unwrap();
    std::fs::write(b.join("ca.crt"), &authority.pem).unwrap();
    std::fs::write(a.join("commands/vault.json"), command("/usr/bin/true")).unwrap();
    is_reported(&["api.client_roles"]).await;

    for replica in replicas {
        replica.kill().await;
    }
}
