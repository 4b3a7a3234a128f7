//! The Helm chart: it renders valid objects, and the replicas that it describes give tokens to
//! OpenShell.

use std::collections::BTreeMap;
use std::path::{Path, PathBuf};
use std::process::{Command, Stdio};
use std::time::Duration;

use evermint_harness::{Cli, Idp, Process, eventually, evermint, free_port, run_with_input};
use evermint_issuer::Client;
use rcgen::{BasicConstraints, CertificateParams, CertifiedIssuer, IsCa, KeyPair, SanType};
use serde_json::Value;

use crate::support::find;

const BOUND: Duration = Duration::from_secs(90);
/// A script that converts YAML documents to a list in JSON.
const TO_JSON: &str =
    "import json, sys, yaml; print(json.dumps([d for d in yaml.safe_load_all(sys.stdin) if d]))";
const ROOT: &str = concat!(env!("CARGO_MANIFEST_DIR"), "/../..");
/// The page with the example, and the address of the replicas in it.
const EXAMPLE: &str = "docs/guides/integrations/openshell.md";
const SERVICE: &str = "evermint.evermint.svc";

fn chart() -> PathBuf {
    Path::new(ROOT).join("deploy/helm/evermint")
}

fn run(program: &Path, args: &[&str], input: &[u8]) -> String {
    use std::io::Write as _;
    let mut child = Command::new(program)
        .args(args)
        .stdin(Stdio::piped())
        .stdout(Stdio::piped())
        .stderr(Stdio::piped())
        .spawn()
        .unwrap();
    child.stdin.take().unwrap().write_all(input).unwrap();
    let output = child.wait_with_output().unwrap();
    let (out, err) = (output.stdout, String::from_utf8_lossy(&output.stderr));
    assert!(output.status.success(), "{program:?} {args:?}: {err}");
    String::from_utf8(out).unwrap()
}

/// The objects that the chart renders with a value file; `None` if a program is missing.
fn rendered(values: &str) -> Option<Vec<Value>> {
    let (helm, python) = (find("helm")?, find("python")?);
    let (chart, values) = (chart(), Path::new(ROOT).join("deploy").join(values));
    let (chart, values) = (chart.to_str().unwrap(), values.to_str().unwrap());
    run(&helm, &["lint", "--strict", chart, "--values", values], b"");
    let template = [
        "template",
        "evermint",
        chart,
        "--namespace",
        "evermint",
        "--values",
        values,
    ];
    let text = run(&helm, &template, b"");
    let file = tempfile::NamedTempFile::new().unwrap();
    std::fs::write(file.path(), &text).unwrap();
    let validate = find("kubernetes-validate")?;
    run(
        &validate,
        &["--strict", "--no-warn", file.path().to_str().unwrap()],
        b"",
    );
    let json = run(&python, &["-c", TO_JSON], text.as_bytes());
    Some(serde_json::from_str(&json).unwrap())
}

fn kinds(objects: &[Value]) -> Vec<&str> {
    let mut kinds: Vec<&str> = objects
        .iter()
        .map(|o| o["kind"].as_str().unwrap())
        .collect();
    kinds.sort_unstable();
    kinds
}

#[test]
fn the_shared_agent_has_no_key_of_the_replicas_and_sandboxes_have_a_fence() {
    let Some(objects) = rendered("helm/evermint/ci/agent-values.yaml") else {
        return;
    };
    let pod = |kind: &str| &objects.iter().find(|o| o["kind"] == kind).unwrap()["spec"]["template"];
    let name = |kind| &pod(kind)["metadata"]["labels"]["app.kubernetes.io/name"];
    assert_ne!(
        name("Deployment"),
        name("StatefulSet"),
        "services and policies select by it"
    );
    let sources = pod("Deployment")["spec"]["volumes"][1]["projected"]["sources"]
        .as_array()
        .unwrap();
    let tls = sources
        .iter()
        .find(|s| s["secret"]["name"] == "evermint-tls")
        .unwrap();
    assert!(
        tls["secret"]["items"]
            .as_array()
            .unwrap()
            .iter()
            .all(|item| item["key"] == "ca.crt")
    );
    let fences = objects
        .iter()
        .filter(|o| o["spec"]["policyTypes"][0] == "Egress");
    for fence in fences.clone() {
        assert_eq!(fence["spec"]["policyTypes"][1], "Ingress");
        assert!(fence["spec"]["ingress"].is_null());
    }

    // The values give --shutdown-grace 1h30m in extraArgs.
    let agent = &pod("Deployment")["spec"];
    assert_eq!(agent["terminationGracePeriodSeconds"], 5 + 5_400 + 15);
    assert_eq!(agent.to_string().matches("--shutdown-grace").count(), 1);

    assert_eq!(
        Vec::from_iter(fences.map(|o| &o["metadata"]["namespace"])),
        ["tasks", "more-tasks"]
    );
}

#[test]
fn all_value_files_render_valid_objects() {
    let Some(full) = rendered("helm/evermint/ci/full-values.yaml") else {
        return;
    };
    let always = [
        "ConfigMap",
        "PodDisruptionBudget",
        "Service",
        "Service",
        "ServiceAccount",
        "StatefulSet",
    ];
    let single = rendered("helm/evermint/ci/single-values.yaml").unwrap();
    assert_eq!(kinds(&single), always);
    let default = rendered("helm/evermint/ci/default-values.yaml").unwrap();
    assert_eq!(default.len(), always.len() + 1, "a NetworkPolicy");
    let optional = [
        "Certificate",
        "Ingress",
        "NetworkPolicy",
        "Service",
        "ServiceMonitor",
    ];
    let mut all = [&always[..], &optional].concat();
    all.sort_unstable();
    assert_eq!(kinds(&full), all);
    let has_key_file = |objects: &[Value]| format!("{objects:?}").contains("EVERMINT_KEK_FILE");
    assert!(has_key_file(&default));
    assert!(!has_key_file(&full), "a command prints the key");
    let has_console = |objects: &[Value]| format!("{objects:?}").contains("0.0.0.0:7446");
    assert!(has_console(&full) && !has_console(&default));
    assert!(format!("{full:?}").contains("/etc/corporate-ca"));
    assert!(!format!("{single:?}").contains("serviceAccountToken"));
    for wrong in [
        "replicas=2",
        "replica=3",
        "antiAffinity=none",
        "tls.secretName=",
    ] {
        let mut helm = Command::new(find("helm").unwrap());
        let output = helm
            .args(["template", "evermint"])
            .arg(chart())
            .args(["--set", wrong])
            .output();
        let output = output.unwrap();
        let told = String::from_utf8_lossy(&output.stderr);
        assert!(
            !output.status.success() && told.contains("schema"),
            "{wrong}: {told}"
        );
    }
}

/// One pod as a process: its files, and its own ports on loopback.
struct Pod {
    name: String,
    dir: PathBuf,
    ports: BTreeMap<&'static str, u16>,
}

impl Pod {
    /// Replaces names and paths of the container by those of this machine.
    fn here(&self, value: &str, pods: &[Pod]) -> String {
        let mut value = value.replace("$(POD_NAME)", &self.name);
        let service = format!("127.0.0.1:{}", self.ports["7443"]);
        value = value.replace(&format!("{SERVICE}:7443"), &service);
        for pod in pods {
            for port in ["7443", "7444", "7445"] {
                let name = format!("{}.evermint-peers.evermint.svc:{port}", pod.name);
                value = value.replace(&name, &format!("127.0.0.1:{}", pod.ports[port]));
            }
        }
        for (port, own) in &self.ports {
            value = value.replace(&format!("0.0.0.0:{port}"), &format!("127.0.0.1:{own}"));
        }
        for path in ["/etc/evermint", "/var/lib/evermint"] {
            value = value.replace(path, &format!("{}{path}", self.dir.display()));
        }
        value
    }

    /// Runs `command` with the environment of the container, and with nothing else.
    fn set(&self, command: &mut Command, container: &Value, pods: &[Pod]) {
        command.env_clear();
        for variable in container["env"].as_array().unwrap() {
            if let Some(value) = variable["value"].as_str() {
                command.env(variable["name"].as_str().unwrap(), self.here(value, pods));
            }
        }
    }
}

/// The commands that the example runs in a container of Evermint.
fn commands_of_the_example() -> Vec<String> {
    let page = std::fs::read_to_string(Path::new(ROOT).join(EXAMPLE)).unwrap();
    let page = page.replace("\\\n", "");
    let commands = page.lines().filter_map(|line| {
        let (_, command) = line.trim().strip_prefix("kubectl")?.split_once(" -- ")?;
        Some(command.trim().to_owned())
    });
    commands.collect()
}

/// The certificate that cert-manager would create, for addresses of this machine too.
fn certificate(names: Vec<String>) -> [(&'static str, String); 3] {
    let mut authority = CertificateParams::new(Vec::new()).unwrap();
    authority.is_ca = IsCa::Ca(BasicConstraints::Unconstrained);
    let authority = CertifiedIssuer::self_signed(authority, KeyPair::generate().unwrap()).unwrap();
    let mut params = CertificateParams::new(names).unwrap();
    params
        .subject_alt_names
        .push(SanType::IpAddress("127.0.0.1".parse().unwrap()));
    let key = KeyPair::generate().unwrap();
    let certificate = params.signed_by(&key, &authority).unwrap();
    [
        ("ca.crt", authority.pem()),
        ("tls.crt", certificate.pem()),
        ("tls.key", key.serialize_pem()),
    ]
}

#[tokio::test(flavor = "multi_thread")]
async fn the_replicas_beside_openshell_give_it_tokens() {
    let Some(objects) = rendered("examples/openshell/evermint.yaml") else {
        return;
    };
    let object = |kind: &str| {
        let mut found = objects.iter().filter(|o| o["kind"] == kind);
        found.find(|o| o["metadata"]["name"] == "evermint").unwrap()
    };
    let names = object("Certificate")["spec"]["dnsNames"].as_array();
    let names = names.unwrap().iter().map(|n| n.as_str().unwrap().into());
    let certificate = certificate(names.collect());
    let idp = Idp::built_in(Duration::from_secs(3_600)).await;
    idp.register(&Client::new("0oa2").secret("s")).await;
    let settings = object("ConfigMap")["data"]["evermint.toml"].as_str();
    let settings = format!(
        "{}allow_loopback = true\nendpoint_overrides = [\"https://idp.example.com/oauth2/token={}\"]\n",
        settings.unwrap(),
        idp.token_url(),
    );
    let set = object("StatefulSet")["spec"].clone();
    let container = &set["template"]["spec"]["containers"][0];

    let root = tempfile::tempdir().unwrap();
    let kek = root.path().join("kek");
    run(evermint(), &["keygen", "--out", kek.to_str().unwrap()], b"");
    let pods: Vec<Pod> = (0..set["replicas"].as_u64().unwrap())
        .map(|n| Pod {
            name: format!("evermint-{n}"),
            dir: root.path().join(n.to_string()),
            ports: ["7443", "7444", "7445"]
                .map(|port| (port, free_port()))
                .into(),
        })
        .collect();
    let mut processes = Vec::new();
    for pod in &pods {
        let file = |path: &str, text: &str| {
            let path = PathBuf::from(format!("{}{path}", pod.dir.display()));
            std::fs::create_dir_all(path.parent().unwrap()).unwrap();
            std::fs::write(path, text).unwrap();
        };
        let settings = pod.here(&settings, &pods);
        file("/etc/evermint/config/evermint.toml", &settings);
        file(
            "/etc/evermint/secrets/kek",
            &std::fs::read_to_string(&kek).unwrap(),
        );
        file(
            "/etc/evermint/secrets/admin-token",
            "an-admin-token-for-tests",
        );
        file("/var/lib/evermint/.keep", "");
        // An unsigned token with the claim `iss`. tests/e2e/platforms has a real API server.
        let token = "eyJhbGciOiJSUzI1NiJ9.eyJpc3MiOiJodHRwczovL2s4cy50ZXN0In0.AA";
        file("/etc/evermint/kubernetes/token", token);
        file("/etc/evermint/kubernetes/ca.crt", &certificate[0].1);
        for (name, text) in &certificate {
            file(&format!("/etc/evermint/tls/{name}"), text);
        }
        let mut command = Cli::default().at_home(&pod.dir).command("");
        for arg in container["args"].as_array().unwrap() {
            command.arg(pod.here(arg.as_str().unwrap(), &pods));
        }
        pod.set(&mut command, container, &pods);
        processes.push(Process::spawn(&mut command, &pod.dir.join("log")));
    }

    let http = reqwest::Client::builder().no_proxy().build().unwrap();
    for (pod, process) in pods.iter().zip(&mut processes) {
        for probe in ["livenessProbe", "readinessProbe"] {
            let probe = &container[probe]["httpGet"];
            assert_eq!(probe["port"], "admin");
            let url = format!(
                "http://127.0.0.1:{}{}",
                pod.ports["7445"],
                probe["path"].as_str().unwrap()
            );
            eventually(&format!("{} passes {probe}", pod.name), BOUND, async || {
                assert_eq!(process.exit(), None, "{}", process.tail());
                let answer = http
                    .get(&url)
                    .send()
                    .await
                    .map_err(|error| error.to_string())?;
                let status = answer.status();
                let text = answer.text().await.unwrap_or_default();
                status.is_success().then_some(()).ok_or(text)
            })
            .await;
        }
    }
    let in_pod = |command: &str| {
        let mut shell = Cli::default().in_dir(root.path()).other("/bin/sh");
        shell.args(["-c", command]);
        pods[0].set(&mut shell, container, &pods);
        shell.env("PATH", evermint().parent().unwrap());
        run_with_input(&mut shell, "").succeeds().out
    };
    eventually("three replicas vote", BOUND, async || {
        let status: Value =
            serde_json::from_str(&in_pod("evermint cluster status -o json")).unwrap();
        let replicas = status["replicas"].as_array().unwrap();
        match replicas.iter().filter(|r| r["voter"] == true).count() {
            3 => Ok(()),
            n => Err(format!("{n} voters")),
        }
    })
    .await;

    in_pod("evermint doctor");
    std::fs::write(root.path().join("secret.txt"), "s").unwrap();
    let commands = commands_of_the_example();
    let [provider, client, integrate] = &commands[..] else {
        panic!("{commands:?}");
    };
    in_pod(provider);
    let client: Value = serde_json::from_str(&in_pod(&format!("{client} -o json"))).unwrap();
    let [id, secret] = ["client_id", "client_secret"].map(|name| client[name].as_str().unwrap());
    let configuration = in_pod(&integrate.replace("CLIENT_ID", id));
    let value = |key: &str| {
        let mut lines = configuration.lines().map(str::trim);
        lines.find_map(|line| line.strip_prefix(key)).unwrap()
    };
    // The gateway of OpenShell knows the service by its name.
    let port = pods[0].ports["7443"];
    let url = value("token_url: ").replace("127.0.0.1", SERVICE);
    assert_eq!(url, format!("https://{SERVICE}:{port}/oauth2/token"));
    let ca = reqwest::Certificate::from_pem(certificate[0].1.as_bytes()).unwrap();
    let gateway = reqwest::Client::builder().no_proxy();
    let gateway = gateway.tls_certs_only([ca]);
    let gateway = gateway.resolve(SERVICE, ([127, 0, 0, 1], port).into());
    let gateway = gateway.build().unwrap();
    let form = [
        ("grant_type", "client_credentials"),
        ("client_id", id),
        ("client_secret", secret),
        ("scope", value("scopes: ").trim_matches(['[', ']'])),
    ];
    eventually("OpenShell gets a token", BOUND, async || {
        let answer = gateway.post(&url).form(&form).send().await;
        let answer = answer.map_err(|error| format!("{error:?}"))?;
        let status = answer.status();
        let body: Value = serde_json::from_str(&answer.text().await.unwrap()).unwrap();
        let is_token = status.is_success() && body["access_token"].is_string();
        is_token.then_some(()).ok_or(format!("{status}: {body}"))
    })
    .await;
}
