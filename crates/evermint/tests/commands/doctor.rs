//! `evermint doctor` names problems, and they go away when its remedy is followed.

use std::io::{Read as _, Write as _};
use std::net::TcpListener;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

use evermint_issuer::{Client, Config, Issuer};
use evermint_ports::free_port;
use serde_json::{Value, json};

use crate::operations::Host;
use crate::test_env::{TestEnv, run_with_input};

/// The findings of a check that are problems.
fn problems(output: &str, check: &str) -> Vec<Value> {
    let mut findings: Vec<Value> = serde_json::from_str(output).unwrap();
    findings.retain(|finding| finding["level"] == "problem" && finding["check"] == check);
    findings
}

fn doctor(host: &Host, arguments: &str, check: &str) -> Vec<Value> {
    let output = host.run(&format!("evermint doctor -o json {arguments} || true"));
    problems(&output, check)
}

/// The first command that a remedy quotes.
fn advised(finding: &Value) -> &str {
    let remedy = finding["remedy"].as_str().unwrap();
    remedy.split('`').nth(1).unwrap()
}

#[test]
fn a_wrong_key_and_a_damaged_store_are_found_whether_the_replica_runs_or_not() {
    let host = Host::new();
    host.run("evermint keygen --out kek; evermint keygen --out wrong");
    host.run("evermint cluster init --data-dir data");
    let serving = host.serve("--data-dir data");
    host.run("evermint provider create p --type generic --credential KEY=value");
    let with =
        |key: &str, check| doctor(&host, &format!("--data-dir data --kek-file {key}"), check);
    assert_eq!(
        (with("wrong", "key").len(), with("kek", "key").len()),
        (1, 0)
    );

    let refused =
        host.run("evermint cluster recover data --kek-file kek --data-dir new 2>&1 || true");
    assert!(
        refused.contains("stop the replica that uses data,"),
        "{refused}"
    );
    drop(serving);

    let digest = "find data -type f | sort | xargs cksum";
    let before = host.run(digest);
    assert_eq!(
        (with("wrong", "key").len(), with("kek", "key").len()),
        (1, 0)
    );
    assert_eq!(with("kek", "store"), Vec::<Value>::new());
    assert_eq!(host.run(digest), before, "doctor changes nothing");

    host.run("cp -a data intact");
    // A start repairs what other files can replace.
    for (damage, problems) in [
        (": > data/log/head", 0),
        ("rm data/guard", 0),
        ("echo x > data/identity", 0),
        ("truncate -s 100 data/raft/db", 0),
        ("truncate -s 100 data/log/*.log data/raft/db", 1),
        ("rm -r data/log data/raft", 1),
        ("echo x | tee data/identity data/member", 1),
    ] {
        host.run(damage);
        let before = host.run(digest);
        assert_eq!(with("kek", "store").len(), problems, "{damage}");
        assert_eq!(host.run(digest), before, "doctor repairs nothing: {damage}");
        host.run("rm -r data; cp -a intact data");
    }
}

#[test]
fn the_remedy_for_a_lost_majority_gives_a_cluster_that_writes() {
    let host = Host::new();
    let peer = format!("127.0.0.1:{}", free_port());
    host.run("evermint keygen --out kek; evermint cluster init --data-dir a");
    let survivor = host.serve(&format!(
        "--data-dir a --peer-listen {peer} --raft-stable-after 1s"
    ));
    let lost = ["b", "c"].map(|dir| {
        host.serve(&format!(
            "--data-dir {dir} --peers {peer} --api-listen 127.0.0.1:0"
        ))
    });
    let until = |words: &str| {
        host.run(&format!(
            "timeout 90 sh -c 'until evermint doctor | grep \"{words}\"; do sleep 0.3; done'"
        ))
    };
    until("1 of 3 voters can fail");
    drop(lost);
    until("reaches no majority");
    let found = doctor(&host, "", "quorum");
    let remedy = found[0]["remedy"].as_str().unwrap();
    assert!(
        remedy.contains("replica 2 (") && remedy.contains("replica 3 ("),
        "{remedy}"
    );
    assert!(
        remedy.contains("stop replica 1") && !remedy.contains("remove"),
        "{remedy}"
    );

    drop(survivor);
    let command = advised(&found[0]).replace("DATA_DIR", "a");
    host.run(&command.replace("KEK", "kek").replace("NEW_DIR", "new"));
    let _new = host.serve("--data-dir new");
    host.run("evermint provider create p --type generic");
    assert_eq!(doctor(&host, "", "quorum"), Vec::<Value>::new());
}

#[tokio::test(flavor = "multi_thread")]
async fn one_command_of_the_remedy_revives_the_grants_of_all_workspaces_after_a_recovery() {
    let mut config = Config::default();
    config.policy.access_ttl = std::time::Duration::from_secs(3600);
    let issuer = Issuer::start(config).await.unwrap();
    let host = Host::new();
    host.run("evermint keygen --out kek; evermint cluster init --data-dir old");
    let allowed = format!(
        "--issuers-allow-loopback --issuers-allow-endpoints {}",
        issuer.token_url()
    );
    let old = host.serve(&format!("--data-dir old {allowed}"));
    for n in 0..12 {
        let seeded = issuer.handle().seed(Client::new(format!("app{n}")));
        host.run(&format!(
            "evermint --workspace w{} provider create p{n} --type generic-oauth2 --credential-key TOKEN \
             --token-url {} --config client_id=app{n} --credential refresh_token={}",
            n % 3,
            issuer.token_url(),
            seeded.refresh_token.expose()
        ));
    }
    assert_eq!(doctor(&host, "", "credentials"), Vec::<Value>::new());
    drop(old);
    host.run("evermint cluster recover old --kek-file kek --data-dir new");
    let _new = host.serve(&format!("--data-dir new {allowed}"));

    let count = |options: &str| {
        let listed = host.run(&format!(
            "evermint provider refresh status -o json {options}"
        ));
        let listed: Value = serde_json::from_str(&listed).unwrap();
        listed["refreshes"].as_array().unwrap().len()
    };
    assert_eq!(
        (
            count("--problems -A"),
            count("--problems --workspace w1"),
            count("")
        ),
        (12, 4, 0)
    );
    let found = doctor(&host, "", "credentials");
    assert_eq!(found.len(), 1, "{found:#?}");

    // A broad selection does not send tokens that may be spent without a confirmation.
    let asked = host.run("evermint provider rotate --all -A 2>&1 || echo exit $?");
    assert!(
        asked.contains("--yes") && asked.ends_with("exit 2\n"),
        "{asked}"
    );
    assert_eq!(count("--problems -A"), 12);

    // The remedy of a single credential also works from another workspace.
    let listed = host.run("evermint provider refresh status p1 --workspace w1 -o json");
    let listed: Value = serde_json::from_str(&listed).unwrap();
    host.run(&format!("{} --wait", advised(&listed["refreshes"][0])));
    assert_eq!(count("--problems --workspace w1"), 3);

    assert_eq!(host.run(advised(&found[0])), "11 minted\n");
    assert_eq!((count("--problems -A"), count("-A")), (0, 12));
    assert_eq!(doctor(&host, "", "credentials"), Vec::<Value>::new());
    assert_eq!(host.run(advised(&found[0])), "no credential is selected\n");
    let all = host.run("evermint provider rotate --all --workspace w2 --wait");
    assert_eq!(all, "4 minted\n");
    issuer.shutdown().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn the_remedy_for_a_provider_without_a_login_page_takes_a_new_refresh_token() {
    let env = TestEnv::start().await;
    let [old, new] = [(); 2].map(|()| env.issuer().seed(Client::new("app")));
    env.write("old-token", old.refresh_token.expose());
    env.write("new-token", new.refresh_token.expose());
    let create = format!(
        "provider create p --workspace team --type generic-oauth2 --credential-key TOKEN --token-url {} \
         --config client_id=app --credential refresh_token=@old-token",
        env.issuer.token_url()
    );
    env.run_ok(&Vec::from_iter(create.split_whitespace()));

    assert!(env.issuer().revoke(&old.grant_id));
    env.run_ok(&["provider", "rotate", "p", "--workspace", "team"]);
    let status = ["provider", "refresh", "status", "-A", "-o=json"];
    let failed = env.run_until(&status, |ran| ran.out.contains("provider update"));
    let failed: Value = serde_json::from_str(&failed.await.out).unwrap();
    let command = advised(&failed["refreshes"][0]).replace("FILE", "new-token");
    env.run_ok(&Vec::from_iter(command.split_whitespace().skip(1)));

    env.run_ok(&["provider", "rotate", "p", "--workspace", "team", "--wait"]);
}

#[tokio::test(flavor = "multi_thread")]
async fn a_further_gateway_that_does_not_respond_is_a_warning() {
    let env = TestEnv::start().await;
    let stopped = format!("http://127.0.0.1:{}", free_port());
    let mut command = env.command(&["doctor", "-o=json"]);
    command.env("EVERMINT_GATEWAY", format!("{},{stopped}", env.url));

    let findings: Value = serde_json::from_str(&run_with_input(&mut command, "").out).unwrap();

    let expected = format!("{stopped} did not report its own checks: ");
    let mut findings = findings.as_array().unwrap().iter();
    let found =
        findings.find(|finding| finding["finding"].as_str().unwrap().starts_with(&expected));
    assert_eq!(found.unwrap()["level"], "warning");
    assert!(
        found.unwrap()["finding"]
            .as_str()
            .unwrap()
            .contains("refused")
    );
}

/// An issuer of identity tokens. It answers 404 until `serves` is set, and like kube-apiserver, it
/// refuses requests for its keys that do not accept `application/jwk-set+json`.
fn platform(serves: Arc<AtomicBool>) -> String {
    let listener = TcpListener::bind("127.0.0.1:0").unwrap();
    let url = format!("http://{}", listener.local_addr().unwrap());
    let configuration = json!({ "issuer": url, "jwks_uri": format!("{url}/keys") });
    // The public key of RFC 8037 §A.2.
    let x = "11qYAYKxCrfVS_7TyWQHOg7hcvPapiMlrwIaaPcHURo";
    let keys = json!({ "keys": [{ "kty": "OKP", "crv": "Ed25519", "kid": "k", "x": x }] });
    std::thread::spawn(move || {
        for mut connection in listener.incoming().flatten() {
            let mut head = [0; 4096];
            let length = connection.read(&mut head).unwrap();
            let head = String::from_utf8_lossy(&head[..length]);
            let (status, body) = if !serves.load(Ordering::Relaxed) {
                (404, &Value::Null)
            } else if !head.starts_with("GET /keys ") {
                (200, &configuration)
            } else if head.contains("application/jwk-set+json") {
                (200, &keys)
            } else {
                (406, &Value::Null)
            };
            let answer = format!("HTTP/1.1 {status} X\r\nconnection: close\r\n\r\n{body}");
            connection.write_all(answer.as_bytes()).unwrap();
        }
    });
    url
}

#[tokio::test(flavor = "multi_thread")]
async fn an_issuer_of_an_identity_rule_without_keys_is_a_problem() {
    let env = TestEnv::start().await;
    let serves = Arc::new(AtomicBool::new(false));
    let issuer = format!("--issuer={}", platform(Arc::clone(&serves)));
    let rule = [&issuer, "--audience=evermint", "--claim=sub=box"];
    env.run_ok(&[&["sandbox", "create", "box", "--workspace=team"], &rule[..]].concat());
    let ran = env.run(&["doctor", "-o=json"]);
    let found = problems(&ran.out, "identity");
    assert_eq!((ran.code, found.len()), (Some(1), 1), "{ran:#?}");
    let finding = found[0]["finding"].as_str().unwrap();
    assert!(
        finding.contains("sandbox team/box") && finding.contains("404"),
        "{finding}"
    );
    env.run_ok(&["doctor", "--workspace=other"]);

    serves.store(true, Ordering::Relaxed);
    let healthy = env.run_ok(&["doctor"]);
    assert!(healthy.out.contains("gets the keys of"), "{healthy:#?}");
    env.stop().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_refused_client_secret_and_an_expired_static_key_are_found_until_they_are_replaced() {
    let env = TestEnv::start().await;
    env.create_crm_with_secret("wrong");
    let key = ["--credential=KEY=value", "--credential-expires-at=KEY=+3s"];
    env.run_ok(&[&["provider", "create", "key", "--type=generic"], &key[..]].concat());
    let expired = "1 static credential has expired; for example, default/key/KEY";
    let ran = env
        .run_until(&["doctor", "--problems"], |ran| ran.out.contains(expired))
        .await;
    assert_eq!(ran.code, Some(1));
    assert!(
        ran.out.contains("crm/CRM_TOKEN is misconfigured"),
        "{ran:#?}"
    );
    assert!(!ran.out.contains("ok   "), "{ran:#?}");

    env.run_ok(&[
        "provider",
        "update",
        "crm",
        "--credential=client_secret=crm-secret",
    ]);
    env.run_ok(&["provider", "update", "key", "--credential=KEY=new"]);
    let ran = env.run_ok(&["doctor", "--problems"]);
    assert!(!ran.out.contains("credentials"), "{ran:#?}");
    env.stop().await;
}
