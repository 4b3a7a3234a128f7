//! Log lines in JSON, for programs, and the rotation of logs.

use std::process::Stdio;

use evermint_issuer::{Client, Config, Issuer};
use evermint_ports::free_port;
use serde_json::Value;

use crate::docs::{Serving, shell};
use crate::operations::Host;
use crate::test_env::run_with_input;

#[tokio::test(flavor = "multi_thread")]
async fn json_log_lines_name_a_mint_by_its_ticket_in_the_audit_trail() {
    let issuer = Issuer::start(Config::default()).await.unwrap();
    let client = Client::new("crm").secret("crm-secret").scopes(&["a"]);
    issuer.handle().register(client);
    let dir = tempfile::tempdir().unwrap();
    let api = format!("127.0.0.1:{}", free_port());
    let environment = [
        ("EVERMINT_API_LISTEN", api.clone()),
        ("EVERMINT_PEER_LISTEN", "127.0.0.1:0".to_owned()),
        ("EVERMINT_ADMIN_LISTEN", "127.0.0.1:0".to_owned()),
        ("EVERMINT_GATEWAY", format!("http://{api}")),
        ("EVERMINT_ISSUERS_ALLOW_LOOPBACK", "true".to_owned()),
        ("EVERMINT_LOG_FORMAT", "json".to_owned()),
    ];
    let run = |commands: &str| {
        let ran = run_with_input(shell(dir.path(), &environment).args(["-ec", commands]), "");
        assert_eq!(ran.code, Some(0), "{ran:#?}");
        ran.out
    };
    run("evermint keygen --out kek && evermint cluster init");
    let log = dir.path().join("log");
    let serve = "exec evermint serve --kek-file kek --insecure-loopback";
    let serving = shell(dir.path(), &environment)
        .args(["-ec", serve])
        .stdin(Stdio::null())
        .stdout(Stdio::null())
        .stderr(std::fs::File::create(&log).unwrap())
        .spawn();
    let _serving = Serving(serving.unwrap());
    run("timeout 60 sh -c 'until evermint provider list; do sleep 0.2; done'");
    run(&format!(
        "evermint provider create crm --type generic-oauth2 --token-url {} --scope a \
         --config client_id=crm --credential client_secret=crm-secret",
        issuer.token_url()
    ));
    let audit = run("evermint audit --provider crm --kind mint -o json");
    let audit: Value = serde_json::from_str(&audit).unwrap();
    let ticket = &audit["records"][0]["ticket"];
    assert!(ticket.is_string(), "{audit:#}");

    let text = std::fs::read_to_string(log).unwrap();
    let lines = text
        .lines()
        .map(|line| serde_json::from_str(line).expect(line));
    let lines: Vec<Value> = lines.collect();
    let minted = lines.iter().find(|line| line["message"] == "minted");
    let minted = minted.unwrap_or_else(|| panic!("{text}"));
    assert_eq!(minted["span"]["name"], "mint", "{minted:#}");
    assert_eq!(minted["span"]["ticket"], *ticket, "{minted:#}");
    assert_eq!(minted["level"], "INFO", "{minted:#}");
    issuer.shutdown().await;
}

/// logrotate sends SIGHUP after it has moved a log.
#[test]
fn a_replica_keeps_running_after_sighup() {
    let host = Host::new();
    host.run("evermint keygen --out kek; evermint cluster init --data-dir data");
    let mut serving = host.serve("--data-dir data");

    host.run(&format!("kill -HUP {}", serving.0.id()));
    host.run("evermint provider create p --type generic --credential KEY=value");
    assert_eq!(serving.0.try_wait().unwrap(), None);
}
