//! Unmodified programs get rotating tokens from three replicas whose leader is killed. No call
//! fails.
//!
//! `install` puts the programs in place. A program that is missing is skipped with a message, or is
//! an error if `EVERMINT_REQUIRE_PROGRAMS` is set.

mod written;

use std::fs;
use std::path::{Path, PathBuf};
use std::time::Duration;

use evermint_harness::{
    Cluster, Idp, Mints, Options, Process, Refreshing, eventually, evermint, free_port, say,
};
use serde_json::Value;
use tempfile::TempDir;
use tokio::process::Command;

use crate::support::{Balancer, Service, Worker, find};

/// Lifetime of a token. Evermint replaces it after about three quarters.
const LIFETIME: Duration = Duration::from_secs(24);
/// Time for a step on a busy machine.
const BOUND: Duration = Duration::from_secs(180);
/// Providers whose tokens are minted by the test's issuer, and the path at the service where each
/// is used.
const PROVIDERS: [(&str, &str); 6] = [
    ("git", "git"),
    ("docker", "v2"),
    ("kubectl", "api"),
    ("prometheus", "metrics"),
    ("authlib", "authlib"),
    ("openid", "openid"),
];
const ROLE: &str = "arn:aws:iam::123456789012:role/agent";

/// A user's home directory, and the variables of that user's shell.
struct Home {
    dir: TempDir,
    variables: Vec<(String, String)>,
}

impl Home {
    fn path(&self, name: &str) -> PathBuf {
        self.dir.path().join(name)
    }

    fn write(&self, name: &str, text: &str) -> String {
        fs::write(self.path(name), text).unwrap();
        self.path(name).display().to_string()
    }

    fn set(&mut self, name: &str, value: &str) {
        self.variables.push((name.to_owned(), value.to_owned()));
    }

    /// Runs a command that has to succeed, and returns its output.
    async fn run(&self, script: &str) -> String {
        let output = shell(self.dir.path(), &self.variables, script)
            .output()
            .await
            .unwrap();
        assert!(output.status.success(), "{script}: {output:?}");
        String::from_utf8(output.stdout).unwrap()
    }

    fn repeat(&self, name: &'static str, script: &str) -> Worker {
        let (dir, variables) = (self.dir.path().to_owned(), self.variables.clone());
        let script = script.to_owned();
        Worker::start(name, move || shell(&dir, &variables, &script))
    }
}

/// A shell command that ends with its first failing part.
fn shell(home: &Path, variables: &[(String, String)], script: &str) -> Command {
    let mut command = Command::new("bash");
    command
        .args(["-euo", "pipefail", "-c", script])
        .env_clear()
        .envs(variables.iter().cloned())
        .env("HOME", home)
        .current_dir(home);
    command
}

/// Directories for `PATH`, in which the programs, `evermint` and the helpers of docker are.
fn search_path(home: &Path) -> String {
    let tests = Path::new(env!("CARGO_MANIFEST_DIR")).join("programs");
    let own = [
        home.join(".local/bin"),
        tests.join("bin"),
        tests.join("venv/bin"),
    ];
    let own = own
        .into_iter()
        .chain(evermint().parent().map(Path::to_owned));
    let system = std::env::var_os("PATH").unwrap();
    let all = std::env::join_paths(own.chain(std::env::split_paths(&system)));
    all.unwrap().into_string().unwrap()
}

/// Starts moto, which simulates AWS STS, and registers a provider that assumes a role there.
async fn moto(home: &Home, port: u16) -> Option<(Process, String)> {
    let program = Path::new(env!("CARGO_MANIFEST_DIR"))
        .join("../../crates/minter/tests/moto/.venv/bin/moto_server");
    let program = find(program.to_str()?)?;
    let mut command = std::process::Command::new(program);
    command.args(["-H", "127.0.0.1", "-p", &port.to_string()]);
    let process = Process::spawn(&mut command, &home.path("moto.log"));
    let url = format!("http://127.0.0.1:{port}");
    eventually("moto listens", BOUND, async || get(&url).await).await;
    home.run(&format!(
        "evermint provider create aws --type aws --config AWS_ROLE_ARN={ROLE} \
         --config AWS_REGION=us-east-1 --credential AWS_ACCESS_KEY_ID=AKIAEXAMPLE \
         --credential AWS_SECRET_ACCESS_KEY=secret --wait"
    ))
    .await;
    Some((process, url))
}

/// Starts Prometheus with the configuration that `evermint integrate` prints.
async fn prometheus(
    home: &Home,
    balancer: &Balancer,
    service: &Service,
) -> Option<(Process, String)> {
    let program = find("prometheus")?;
    let printed = home
        .run(&format!(
            "evermint integrate prometheus --provider prometheus --credential-key PROMETHEUS --gateway {}",
            balancer.url
        ))
        .await;
    let configuration = printed
        .replace("target.example.com:443", &service.host())
        .replace("/etc/prometheus/evermint-client-secret", "secret")
        .replace("/etc/prometheus/evermint-ca.pem", "ca.pem");
    // The interval is also the timeout of a scrape. A token that is new or asked for while the
    // leader is replaced can take more than a second; by default, Prometheus waits 10 s.
    let file = home.write(
        "prometheus.yml",
        &format!(
            "global: {{scrape_interval: 3s}}\n{configuration}    tls_config: {{ca_file: ca.pem}}\n"
        ),
    );
    home.run(&format!("promtool check config {file}")).await;
    let address = format!("127.0.0.1:{}", free_port());
    let mut command = std::process::Command::new(program);
    command
        .arg(format!("--config.file={file}"))
        .arg(format!(
            "--storage.tsdb.path={}",
            home.path("prometheus").display()
        ))
        .arg(format!("--web.listen-address={address}"));
    let process = Process::spawn(&mut command, &home.path("prometheus.log"));
    Some((process, format!("http://{address}")))
}

async fn get(url: &str) -> Result<String, String> {
    let http = reqwest::Client::builder().no_proxy().build().unwrap();
    let answer = async { http.get(url).send().await?.text().await };
    answer.await.map_err(|error| error.to_string())
}

/// The result of a query that has one value.
async fn query(prometheus: &str, query: &str) -> Result<f64, String> {
    let url = format!("{prometheus}/api/v1/query?query={query}");
    let answer: Value = serde_json::from_str(&get(&url).await?).unwrap();
    let value = answer["data"]["result"][0]["value"][1].as_str();
    value
        .and_then(|value| value.parse().ok())
        .ok_or_else(|| answer.to_string())
}

/// Waits until each worker has made this many more calls.
async fn more_calls(workers: &[Worker], calls: usize) {
    let before: Vec<usize> = workers.iter().map(Worker::calls).collect();
    for (worker, before) in workers.iter().zip(before) {
        let what = format!("{calls} more calls of {}", worker.name);
        eventually(&what, BOUND, async || match worker.calls() {
            now if now >= before + calls => Ok(()),
            now => Err(format!(
                "{} calls, failures: {:?}",
                now - before,
                worker.failures()
            )),
        })
        .await;
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn unmodified_programs_have_no_failed_call_when_the_leader_is_killed() {
    let idp = Idp::built_in(LIFETIME).await;
    let sts = free_port();
    let mut cluster = Cluster::start(Options {
        endpoint_overrides: vec![format!(
            "https://sts.us-east-1.amazonaws.com/=http://127.0.0.1:{sts}/"
        )],
        ..Options::default()
    })
    .await;
    let replicas: Vec<String> = (0..cluster.len())
        .map(|n| format!("http://127.0.0.1:{}", cluster.replica(n).api_port))
        .collect();
    for (provider, _) in PROVIDERS {
        let credential =
            Refreshing::register(cluster.admin(), &idp, provider, &Mints::default()).await;
        credential.minted_after(cluster.admin(), 0).await;
    }

    let dir = TempDir::with_prefix("evermint-programs-").unwrap();
    let repositories = dir.path().join("repositories");
    let service = Service::start(idp.handle().clone(), repositories).await;
    let balancer = Balancer::before(replicas.clone()).await;
    let mut home = Home {
        variables: vec![("PATH".to_owned(), search_path(dir.path()))],
        dir,
    };
    let [(variable, file)] = cluster.login();
    home.set(variable, file.to_str().unwrap());
    home.set("EVERMINT_GATEWAY", &replicas.join(","));
    let moto = moto(&home, sts).await;
    let aws = moto.as_ref().map_or("", |_| "--provider aws");
    let providers = PROVIDERS
        .map(|(name, _)| format!("--provider {name}"))
        .join(" ");
    let client = home
        .run(&format!(
            "evermint client create programs {providers} {aws} -o json"
        ))
        .await;
    let client: Value = serde_json::from_str(&client).unwrap();
    let text = |name: &str| client[name].as_str().unwrap().to_owned();
    let secret = home.write("secret", &text("client_secret"));
    let ca = home.write("ca.pem", service.certificate());
    home.set("EVERMINT_CLIENT_ID", &text("client_id"));
    home.set("EVERMINT_CLIENT_SECRET_FILE", &secret);
    // For the OAuth libraries, which know one address only.
    home.set("CLIENT_ID", &text("client_id"));
    home.set("CLIENT_SECRET", &text("client_secret"));
    home.set("ISSUER", &balancer.url);
    home.set("SERVICE", &format!("https://{}", service.host()));
    home.set("CA", &ca);
    home.set("AUTHLIB_INSECURE_TRANSPORT", "1");
    home.set("NODE_EXTRA_CA_CERTS", &ca);

    let host = service.host();
    let mut workers = Vec::new();
    if find("git").is_some() {
        home.run(&format!(
            "git config --global http.sslCAInfo {ca}
             git config --global user.name test; git config --global user.email test@example.com
             git config --global init.defaultBranch main
             git init -q --bare repositories/repo.git
             git -C repositories/repo.git config http.receivepack true
             evermint credential install git --provider git --host {host}"
        ))
        .await;
        workers.push(home.repeat(
            "git clone and push",
            &format!(
                "export GIT_TERMINAL_PROMPT=0; rm -rf clone
                 git clone -q https://{host}/git/repo.git clone 2>/dev/null; cd clone
                 git commit -q --allow-empty -m change; git push -q origin HEAD:main"
            ),
        ));
    }
    if find("docker").is_some() {
        home.run(&format!(
            "evermint credential install docker --provider docker --host {host}"
        ))
        .await;
        workers.push(home.repeat(
            "docker manifest inspect",
            &format!("docker manifest inspect --insecure {host}/team/app:1"),
        ));
    }
    if find("kubectl").is_some() {
        home.run(&format!(
            "kubectl config set-cluster test --server=https://{host} --certificate-authority={ca}
             kubectl config set-context test --cluster=test; kubectl config use-context test
             evermint credential install kubectl --provider kubectl --context test"
        ))
        .await;
        workers.push(home.repeat(
            "kubectl get",
            "[ \"$(kubectl get namespaces -o name)\" = namespace/default ]",
        ));
    }
    if let (Some((_, url)), Some(_)) = (&moto, find("aws")) {
        home.run("evermint credential install aws --provider aws")
            .await;
        workers.push(home.repeat(
            "aws sts get-caller-identity",
            &format!(
                "aws --profile aws --region us-east-1 --endpoint-url {url} sts get-caller-identity \
                 --output text | grep assumed-role/agent"
            ),
        ));
    }
    let clients = concat!(env!("CARGO_MANIFEST_DIR"), "/programs/clients");
    if find("venv/bin/python").is_some() {
        workers.push(home.repeat("Authlib", &format!("python {clients}/authlib_client.py")));
    }
    if find("openid-client").is_some() {
        workers.push(home.repeat(
            "openid-client",
            &format!("node {clients}/openid_client.mjs"),
        ));
    }
    let prometheus = prometheus(&home, &balancer, &service).await;

    more_calls(&workers, 2).await;
    let leader = cluster.leader().await;
    cluster.kill(leader);
    more_calls(&workers, 4).await;
    cluster.start_one(leader);
    if moto.is_some() {
        home.run("evermint provider refresh rotate aws --wait")
            .await;
    }
    more_calls(&workers, 2).await;
    let is_used = |path: &&(&str, &str)| service.tokens(path.1) > 0;
    for (provider, path) in PROVIDERS.iter().filter(is_used) {
        eventually(
            &format!("a second token of {provider}"),
            BOUND,
            async || {
                let tokens = service.tokens(path);
                (tokens > 1)
                    .then_some(())
                    .ok_or_else(|| format!("{tokens} tokens"))
            },
        )
        .await;
    }

    for worker in &workers {
        say(&format!("{}: {} calls", worker.name, worker.calls()));
        assert_eq!(worker.failures(), Vec::<String>::new(), "{}", worker.name);
    }
    if let Some((process, url)) = &prometheus {
        eventually("more than 5 scrapes", BOUND, async || {
            let scrapes = query(url, "sum(count_over_time(up[1h]))").await?;
            (scrapes > 5.0)
                .then(|| say(&format!("Prometheus: {scrapes} scrapes")))
                .ok_or_else(|| format!("{scrapes} scrapes"))
        })
        .await;
        let worst = query(url, "min(min_over_time(up[1h]))").await.unwrap();
        assert!(worst == 1.0, "a scrape failed: {}", process.tail());
    }
    assert_eq!(service.rejected(), Vec::<String>::new());
}

#[tokio::test]
async fn the_printed_configurations_are_yaml() {
    let Some(python) = find("venv/bin/python") else {
        return;
    };
    let parse =
        "import sys, yaml; assert all(type(d) is dict for d in yaml.safe_load_all(sys.stdin))";
    for system in [
        "envoy",
        "external-secrets",
        "litellm",
        "opentelemetry",
        "prometheus",
    ] {
        let script = format!(
            "{} integrate {system} --provider p --credential-key K --client-id c | {} -c '{parse}'",
            evermint().display(),
            python.display()
        );
        let output = shell(Path::new("/"), &[], &script).output().await.unwrap();
        assert!(output.status.success(), "{system}: {output:?}");
    }
}
