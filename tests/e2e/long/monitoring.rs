//! The metrics, alerts and dashboard, checked with Prometheus' own tools.

use std::collections::BTreeSet;
use std::path::{Path, PathBuf};
use std::process::{Command, Stdio};
use std::time::Duration;

use evermint_harness::{Cluster, Idp, Mints, Options, Refreshing, eventually};
use serde_json::{Value, json};

use crate::support::find;

const BOUND: Duration = Duration::from_secs(30);

fn repository(path: &str) -> PathBuf {
    Path::new(env!("CARGO_MANIFEST_DIR"))
        .join("../..")
        .join(path)
}

/// The metrics of replicas in a text, without the suffixes of histograms.
fn metrics(text: &str) -> BTreeSet<String> {
    let words = text.split(|c: char| !(c.is_ascii_alphanumeric() || c == '_'));
    let ours = words.filter(|word| word.starts_with("evermint_"));
    let ours = ours
        .filter(|word| !word.starts_with("evermint_agent") && !word.starts_with("evermint_client"));
    let without_suffix = |word: &str| {
        let suffixes = ["_bucket", "_sum", "_count"];
        let base = suffixes.iter().find_map(|suffix| word.strip_suffix(suffix));
        base.unwrap_or(word).to_owned()
    };
    ours.map(without_suffix).collect()
}

fn documented() -> BTreeSet<String> {
    let page = std::fs::read_to_string(repository("docs/guides/alerts.md")).unwrap();
    let rows = page.lines().filter(|line| line.starts_with("| `evermint_"));
    metrics(&rows.collect::<Vec<_>>().join("\n"))
}

/// Runs promtool, which has to succeed, and returns its output; `None` if it is missing.
fn promtool(args: &[&str], input: &str) -> Option<String> {
    use std::io::Write as _;
    let mut child = Command::new(find("promtool")?)
        .args(args)
        .current_dir(repository("deploy/prometheus"))
        .stdin(Stdio::piped())
        .stdout(Stdio::piped())
        .stderr(Stdio::piped())
        .spawn()
        .unwrap();
    child
        .stdin
        .take()
        .unwrap()
        .write_all(input.as_bytes())
        .unwrap();
    let output = child.wait_with_output().unwrap();
    let text = String::from_utf8([output.stdout, output.stderr].concat()).unwrap();
    assert!(output.status.success(), "promtool {args:?}: {text}");
    Some(text)
}

async fn report_refused_key(cluster: &Cluster) {
    let [(_, token_file)] = cluster.login();
    let token = std::fs::read_to_string(token_file).unwrap();
    let http = reqwest::Client::builder().no_proxy().build().unwrap();
    let post = async |path: &str, body: Value| {
        let url = format!("http://127.0.0.1:{}/v1/{path}", cluster.replica(0).api_port);
        let request = http
            .post(url)
            .bearer_auth(token.trim())
            .header("content-type", "application/json")
            .body(body.to_string());
        request.send().await.unwrap().error_for_status().unwrap();
    };

    let keys = json!({"OPENAI_API_KEY": {"value": "made-up"}});
    let provider = json!({"name": "models", "type": "openai", "credentials": keys});
    post("providers", provider).await;
    post("sandboxes", json!({"name": "box", "providers": ["models"]})).await;

    let report = json!({"provider": "models", "credential_key": "OPENAI_API_KEY", "generation": 1});
    post("sandboxes/box/bundle:report", report).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn replicas_show_each_documented_metric_without_a_complaint_of_promtool() {
    if find("promtool").is_none() {
        return;
    }
    let idp = Idp::built_in(Duration::from_secs(60)).await;
    let cluster = Cluster::start(Options::default()).await;
    let credential = Refreshing::register(cluster.admin(), &idp, "crm", &Mints::default()).await;
    credential.minted_after(cluster.admin(), 0).await;
    report_refused_key(&cluster).await;
    let scrape = async |n: usize| {
        let url = format!("http://127.0.0.1:{}/metrics", cluster.replica(n).admin_port);
        let http = reqwest::Client::builder().no_proxy().build().unwrap();
        http.get(url).send().await.unwrap().text().await.unwrap()
    };
    // A client that does not exist is denied.
    let url = format!("http://127.0.0.1:{}/v1/token", cluster.replica(0).api_port);
    let http = reqwest::Client::builder().no_proxy().build().unwrap();
    let denied = http.get(url).basic_auth("nobody", Some("wrong")).send();
    let denied = denied.await.unwrap();
    assert_eq!(denied.status().as_u16(), 401);
    // These replicas log everything from `info` on.
    assert!((0..cluster.len()).all(|n| !cluster.replica(n).log().contains("cmd: Heartbeat")));
    let mut expected = documented();
    // It has a series for each connector with users.
    expected.remove("evermint_connections");
    // It has one for each impaired replica; `partial::disks` reads it.
    expected.remove("evermint_replica_impaired");
    // They have one for each certificate, and for each provider whose material ends.
    expected.remove("evermint_material_remaining_seconds");
    if !scrape(0).await.contains("certificate=") {
        expected.remove("evermint_certificate_remaining_seconds");
    }
    let all = eventually("all metrics are there", BOUND, async || {
        let mut all = String::new();
        for n in 0..cluster.len() {
            let text = scrape(n).await;
            promtool(&["check", "metrics"], &text);
            all.push_str(&text);
        }
        if metrics(&all) == expected {
            Ok(all)
        } else {
            Err(format!("{:?}", &metrics(&all) ^ &expected))
        }
    })
    .await;
    for line in [
        "evermint_credentials{verdict=\"fresh\"} 1\n",
        "evermint_mints_total{outcome=\"success\",strategy=\"oauth2-refresh-token\"} 1\n",
        "evermint_late_tokens{provider=\"crm\",workspace=\"default\"} 0\n",
        "evermint_tolerated_failures 1\n",
    ] {
        assert!(all.contains(line), "{line} is not in {all}");
    }
}

#[test]
fn each_alert_fires_for_its_problem() {
    promtool(&["check", "rules", "alerts.yaml"], "");
    promtool(&["test", "rules", "alerts.test.yaml"], "");
    let rules = std::fs::read_to_string(repository("deploy/prometheus/alerts.yaml")).unwrap();
    let tests = std::fs::read_to_string(repository("deploy/prometheus/alerts.test.yaml")).unwrap();
    for rule in rules
        .lines()
        .filter_map(|line| line.trim().strip_prefix("- alert: "))
    {
        let fires = format!("- alertname: {rule}\n");
        assert!(tests.contains(&fires), "no test lets {rule} fire");
    }
    assert!(metrics(&rules).is_subset(&documented()));
}

#[test]
fn the_dashboard_uses_metrics_that_exist() {
    let text = std::fs::read_to_string(repository("deploy/grafana/evermint.json")).unwrap();
    let dashboard: Value = serde_json::from_str(&text).unwrap();
    let panels = dashboard["panels"].as_array().unwrap();
    let targets = panels
        .iter()
        .filter_map(|panel| panel["targets"].as_array())
        .flatten();
    let queries: Vec<&str> = targets
        .map(|target| target["expr"].as_str().unwrap())
        .collect();
    assert!(queries.len() > 15, "{queries:?}");
    let used = metrics(&queries.join("\n"));
    assert!(used.is_subset(&documented()), "{used:?}");
    // Prometheus parses queries as rules.
    let rules = queries.iter().enumerate().map(|(n, query)| {
        let query = query.replace("$job", "evermint").replace('\'', "''");
        format!("  - {{record: 'q{n}', expr: '{query}'}}\n")
    });
    let rules = format!(
        "groups:\n- name: dashboard\n  rules:\n{}",
        rules.collect::<String>()
    );
    let file = tempfile::NamedTempFile::new().unwrap();
    std::fs::write(file.path(), rules).unwrap();
    promtool(&["check", "rules", file.path().to_str().unwrap()], "");
}
