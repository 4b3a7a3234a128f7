//! Planted secrets are passed to every command, in every supported form. Then the test searches for
//! them in the output of the commands, their command lines, the log at trace level, and the data
//! directory. Profiles, sandbox tokens, reports and revocation at the issuer are included.

use std::fs;
use std::io::Write as _;
use std::path::PathBuf;
use std::process::{Command, Stdio};
use std::time::Duration;

use evermint_harness::launch;
use evermint_harness::{Canary, Cli, CommandResult, Process, eventually, free_port};
use evermint_issuer::{Client, Config, Issuer, Running};
use evermint_proto::v1::bundles_client::BundlesClient;
use evermint_proto::v1::{GetBundleRequest, ReportTokenRequest};

const BOUND: Duration = Duration::from_secs(60);

/// Directory with the secrets for the commands, and directory for everything that they write.
struct Site {
    dir: tempfile::TempDir,
    api: u16,
    /// Port of the metrics.
    admin: u16,
    issuer: Running,
    canary: Canary,
    /// The number of commands whose output is in the directory `said`.
    commands: usize,
}

impl Site {
    fn path(&self, name: &str) -> PathBuf {
        self.dir.path().join(name)
    }

    /// Creates a file with an operator's secret; it is not searched.
    fn keep(&self, name: &str, content: &str) -> String {
        let path = self.path("kept").join(name);
        fs::write(&path, content).expect("a file");
        path.display().to_string()
    }

    /// Returns a new planted secret.
    fn mark(&mut self, name: &str) -> String {
        let secret = format!("marked/{name}+9d1f0b5e7a=&?{name}");
        self.canary.plant(name, &secret);
        secret
    }

    fn cli(&self) -> Cli {
        let marked = fs::read_to_string(self.path("kept/env")).unwrap_or_default();
        Cli::default()
            .with("EVERMINT_GATEWAY", format!("http://127.0.0.1:{}", self.api))
            .with("EVERMINT_ADMIN_TOKEN_FILE", self.path("kept/admin"))
            .with("MARKED", marked)
    }

    /// Writes the output of a command to a file that is searched at the end.
    fn record(&mut self, ran: CommandResult) -> CommandResult {
        self.commands += 1;
        let file = self.path("said").join(format!("{}.txt", self.commands));
        fs::write(file, format!("{}{}", ran.out, ran.err)).expect("a file");
        ran
    }

    fn run(&mut self, args: &[&str]) -> CommandResult {
        let ran = self.cli().run(args);
        self.record(ran)
    }

    #[track_caller]
    fn run_ok(&mut self, args: &[&str]) {
        self.run(args).succeeds();
    }

    /// Runs a command that reads standard input last, and searches its command line while it waits
    /// for the input. Returns the names of the secrets that are there, and its messages.
    async fn run_watched(&mut self, args: &[&str], stdin: &str) -> (Vec<String>, String) {
        let mut command = self.cli().command(args);
        let mut child = command
            .stdin(Stdio::piped())
            .stdout(Stdio::piped())
            .stderr(Stdio::piped())
            .spawn()
            .expect("evermint runs");

        let line = PathBuf::from(format!("/proc/{}/cmdline", child.id()));
        let line = eventually("the command line", BOUND, async || {
            let line = fs::read(&line).map_err(|e| e.to_string())?;
            // Before its exec, a child has the command line of its parent.
            let is_it = line.split(|byte| *byte == 0).nth(1) == Some(args[0].as_bytes());
            if is_it {
                Ok(line)
            } else {
                Err("not yet".to_owned())
            }
        })
        .await;

        let mut input = child.stdin.take().expect("piped");
        input.write_all(stdin.as_bytes()).expect("it reads it");
        drop(input);
        let output = child.wait_with_output().expect("it exits");
        let ran = self.record(CommandResult::new(&command, output)).succeeds();
        (self.canary.find_in(&line), ran.err)
    }

    /// Creates a service account that the issuer trusts. Returns its key file, with the key as a
    /// planted secret.
    fn service_account(&mut self) -> String {
        let account = self.issuer.handle().service_account("robot@example.test");
        let account = account.expect("a key pair");
        let pem = account.private_key_pem.expose();
        let line = pem.lines().nth(3).expect("a PEM of many lines");
        self.canary.plant("private key", line);
        let key = account
            .key_file("https://oauth2.googleapis.com")
            .to_string();
        self.keep("key.json", &key)
    }
}

/// Starts one replica with trace logs, client authentication and frequent snapshots.
fn serve(site: &Site) -> Process {
    Cli::default()
        .in_dir(&site.dir)
        .run("cluster init --data-dir data")
        .succeeds();
    let mut command = launch::replica(site.dir.path());
    command
        .args(["--log-filter=trace", "--store-log-kib=8"])
        .arg(format!("--kek-file={}", site.path("kept/kek").display()))
        .arg(format!("--data-dir={}", site.path("data").display()))
        .arg(format!("--api-listen=127.0.0.1:{}", site.api))
        .arg(format!("--admin-listen=127.0.0.1:{}", site.admin))
        .arg(format!("--peer-listen=127.0.0.1:{}", free_port()))
        .arg(format!(
            "--admin-token-file={}",
            site.path("kept/admin").display()
        ))
        .args(["--insecure-loopback", "--issuers-allow-loopback"])
        .arg(format!(
            "--issuers-endpoint-overrides=https://oauth2.googleapis.com/token={}",
            site.issuer.token_url()
        ));
    Process::spawn(&mut command, &site.path("logs").join("serve.log"))
}

async fn site() -> (Site, Process) {
    let dir = tempfile::tempdir().expect("a directory");
    for name in ["kept", "said", "logs"] {
        fs::create_dir(dir.path().join(name)).expect("a directory");
    }
    let mut site = Site {
        dir,
        api: free_port(),
        admin: free_port(),
        issuer: Issuer::start(Config::default())
            .await
            .expect("the issuer starts"),
        canary: Canary::default(),
        commands: 0,
    };
    let kek = site.path("kept/kek");
    Cli::default()
        .in_dir(&site.dir)
        .run("keygen --out kept/kek")
        .succeeds();
    let kek = fs::read_to_string(kek).expect("the key");
    site.canary.plant("key-encryption key, as text", kek.trim());
    let admin = "marked-admin-token-4c2ae81f63";
    site.canary.plant("admin token", admin);
    site.keep("admin", admin);
    let process = serve(&site);
    eventually("the replica serves", BOUND, async || {
        site.run(&["provider", "list"]).checked()
    })
    .await;
    (site, process)
}

async fn static_values(site: &mut Site) {
    let (file, env) = (site.mark("file"), site.mark("env"));
    let (stdin, plain) = (site.mark("stdin"), site.mark("plain"));
    let from_file = format!("--credential=A_KEY=@{}", site.keep("file", &file));
    site.keep("env", &env);
    let create = [
        "provider",
        "create",
        "static",
        "--type=generic",
        &from_file,
        "--credential=B_KEY=env:MARKED",
        "--credential=C_KEY=-",
    ];
    let (seen, _) = site.run_watched(&create, &stdin).await;
    assert!(seen.is_empty(), "{seen:?} on the command line");
    // Control: a secret that is given as plain text is found on the command line.
    let in_the_clear = format!("--add-credential=D_KEY={plain}");
    let update = [
        "provider",
        "update",
        "static",
        &in_the_clear,
        "--credential=C_KEY=-",
    ];
    let (seen, messages) = site.run_watched(&update, &stdin).await;
    assert_eq!(seen, ["plain (clear)"]);
    assert!(messages.contains("warning: D_KEY"), "{messages}");
}

async fn refreshes(site: &mut Site) {
    let secret = site.mark("client-secret");
    let client = Client::new("crm").secret(secret.as_str()).scopes(&["a"]);
    site.issuer.handle().register(client);
    let url = format!("--token-url={}", site.issuer.token_url());
    site.run_ok(&["provider", "create", "crm", "--type=generic-oauth2"]);
    let configure = [
        "provider",
        "refresh-config",
        "crm",
        "--credential-key=CRM_TOKEN",
        "--strategy=oauth2-client-credentials",
        "--material=client_id=crm",
        "--scope=a",
        &url,
        "--material=client_secret=-",
        "--secret-material-key=client_secret",
        "--wait",
    ];
    let (seen, _) = site.run_watched(&configure, &secret).await;
    assert!(seen.is_empty(), "{seen:?} on the command line");

    let seeded = site.issuer.handle().seed(Client::new("user"));
    let token = seeded.refresh_token.expose().to_owned();
    site.canary.plant("refresh token", &token);
    site.keep("env", &token);
    site.run_ok(&["provider", "create", "user", "--type=generic-oauth2"]);
    site.run_ok(&[
        "provider",
        "refresh-config",
        "user",
        "--credential-key=USER_TOKEN",
        "--strategy=oauth2-refresh-token",
        "--material=client_id=user",
        &url,
        "--secret-material=refresh_token=env:MARKED",
        "--wait",
    ]);

    let key = site.service_account();
    site.run_ok(&[
        "provider",
        "create",
        "vertex",
        "--type=google-vertex-ai",
        "--config=project=p",
        "--credential-key=VERTEX_AI_TOKEN",
        "--from-service-account",
        &key,
    ]);
    site.run_ok(&["provider", "rotate", "vertex", "--wait"]);
}

/// Runs commands that are refused, each with a secret.
fn refusals(site: &mut Site) {
    let secret = site.mark("misplaced");
    let url = format!("--token-url={}", site.issuer.token_url());
    let json = site.keep(
        "broken.json",
        &format!("{{\"type\":\"service_account\",{secret}"),
    );
    let lines = site.keep("lines", &format!("{secret}\n{secret}\n"));
    let nul = site.keep("nul", &format!("{secret}\0"));
    let long = site.keep("long", &secret.repeat(9000 / secret.len()));
    let configure = [
        "provider",
        "refresh-config",
        "crm",
        "--credential-key=CRM_TOKEN",
    ];
    let by_client = "--strategy=oauth2-client-credentials";
    let secret_in =
        |file: &str| format!("--material=client_id=x --secret-material=client_secret=@{file}");
    let by_google = "--strategy=google-service-account-jwt";
    for (rest, code, reason) in [
        (
            format!("{by_client} {url} --material=client_idd={secret}"),
            1,
            "client_idd",
        ),
        (
            format!("{by_client} {url} {}", secret_in(&lines)),
            1,
            "contains a line break",
        ),
        (
            format!("{by_client} {url} {}", secret_in(&nul)),
            1,
            "contains NUL bytes",
        ),
        (
            format!("{by_client} {url} {}", secret_in(&long)),
            1,
            "at most 8192",
        ),
        (
            format!("{by_client} --token-url=https://user:{secret}@idp.example/"),
            1,
            "token_url",
        ),
        (
            format!("{by_client} {url} --secret-material=={secret}"),
            2,
            "expected KEY=VALUE",
        ),
        (
            format!("{by_google} --secret-material=service_account_json=@{json}"),
            1,
            "is not a JSON object",
        ),
        (format!("--from-service-account {json}"), 1, "is not JSON"),
    ] {
        let args = Vec::from_iter(configure.into_iter().chain(rest.split(' ')));
        site.run(&args).fails_with(code, reason);
    }
    let expiring = format!("--credential-expires-at=A_KEY={secret}");
    site.run(&["provider", "update", "static", &expiring])
        .fails_with(2, "expected a time");
    let wrong = site.mark("wrong-admin-token");
    let wrong = site.keep("wrong", &wrong);
    site.run(&["--admin-token-file", &wrong, "provider", "list"])
        .fails_with(1, "invalid token");

    // A wrong secret reaches the issuer, which reports it.
    let wrong = site.mark("wrong-client-secret");
    let wrong = format!(
        "--secret-material=client_secret=@{}",
        site.keep("wrong", &wrong)
    );
    site.run_ok(&["provider", "create", "bad", "--type=generic-oauth2"]);
    site.run(&[
        "provider",
        "refresh-config",
        "bad",
        "--credential-key=BAD_TOKEN",
        by_client,
        &url,
        "--material=client_id=crm",
        &wrong,
        "--wait",
    ])
    .fails_with(1, "invalid_client");
    site.run(&["provider", "test", "bad"])
        .fails_with(1, "invalid_client");
}

/// Imports profiles that contain a secret, in allowed and in forbidden places.
fn profiles(site: &mut Site) {
    let secret = site.mark("in-a-profile");
    let token_url = site.issuer.token_url();
    let good = format!(
        "# {secret}\nid: house\ndescription: a house # {secret}\ncredentials:\n  - name: key\n    \
         env_vars: [HOUSE_KEY]\n    refresh:\n      strategy: oauth2-client-credentials\n      \
         token_url: {token_url}\n      material:\n        - {{name: client_id, required: true}}\n"
    );
    let good = site.keep("good.yaml", &good);
    site.run_ok(&["provider", "profile", "import", &good]);
    site.run_ok(&["provider", "profile", "lint", &good]);
    for (name, line, reason) in [
        (
            "a-default",
            format!("client_secret, secret: true, default: \"{secret}\""),
            "is not allowed for a secret",
        ),
        (
            "a-format",
            format!("client_secret, secret: true, format: \"{secret}\""),
            "material[0].format",
        ),
    ] {
        let bad = format!(
            "id: {name}\ncredentials:\n  - name: key\n    env_vars: [K]\n    refresh:\n      \
             strategy: oauth2-client-credentials\n      token_url: https://user:{name}@idp.example\n      \
             material:\n        - {{name: {line}}}\n"
        );
        let bad = site.keep(name, &bad);
        site.run(&["provider", "profile", "lint", &bad])
            .fails_with(1, reason);
        site.run(&["provider", "profile", "import", &bad])
            .fails_with(1, reason);
    }
    let torn = site.keep("torn.yaml", &format!("id: [\"{secret}\n  }}: {secret}\n"));
    site.run(&["provider", "profile", "import", &torn])
        .fails_with(1, "is not valid YAML");
}

/// Creates a sandbox token, reports a refused value, and revokes the sandbox's tokens.
async fn sandbox_tokens(site: &mut Site) {
    let path = site.path("kept").join("box-token").display().to_string();
    site.run_ok(&["sandbox", "token", "box", "--out", &path]);
    let token = fs::read_to_string(&path).expect("the token");
    site.canary.plant("sandbox token", token.trim());
    let url = format!("http://127.0.0.1:{}", site.api);
    let channel = tonic::transport::Endpoint::from_shared(url).expect("a URL");
    let channel = channel.connect_lazy();
    let bearer = format!("Bearer {}", token.trim())
        .parse()
        .expect("a header");
    let mut bundles =
        BundlesClient::with_interceptor(channel, move |mut call: tonic::Request<()>| {
            call.metadata_mut().insert(
                "authorization",
                tonic::metadata::MetadataValue::clone(&bearer),
            );
            Ok(call)
        });
    let report = ReportTokenRequest {
        sandbox: "box".to_owned(),
        provider: "crm".to_owned(),
        credential_key: "CRM_TOKEN".to_owned(),
        generation: 1,
        ..ReportTokenRequest::default()
    };
    bundles
        .report_token(report)
        .await
        .expect("the report is accepted");
    let bundle = || GetBundleRequest {
        sandbox: "box".to_owned(),
        ..GetBundleRequest::default()
    };
    bundles.get_bundle(bundle()).await.expect("its own");
    site.run_ok(&["sandbox", "revoke", "box"]);
    let refused = bundles.get_bundle(bundle()).await;
    assert!(refused.is_err(), "its tokens are revoked");
}

/// Revokes one grant at its issuer, and one at an issuer that only returns its input.
fn revocation(site: &mut Site) {
    let url = format!("--token-url={}", site.issuer.token_url());
    let nowhere = format!("{}/nowhere", site.issuer.url());
    for (name, revoke_url, is_told) in [
        ("ann", site.issuer.revoke_url(), true),
        ("bob", nowhere, false),
    ] {
        let secret = site.mark(name);
        let client = Client::new(name).secret(secret.as_str());
        let seeded = site.issuer.handle().seed(client);
        let token = seeded.refresh_token.expose().to_owned();
        site.canary.plant("refresh token", &token);
        let secret = format!(
            "--secret-material=client_secret=@{}",
            site.keep("s", &secret)
        );
        let token = format!(
            "--secret-material=refresh_token=@{}",
            site.keep("rt", &token)
        );
        site.run_ok(&["provider", "create", name, "--type=generic-oauth2"]);
        site.run_ok(&[
            "provider",
            "refresh-config",
            name,
            "--credential-key=USER_TOKEN",
            "--strategy=oauth2-refresh-token",
            &format!("--material=client_id={name}"),
            &format!("--revoke-url={revoke_url}"),
            &url,
            &secret,
            &token,
            "--wait",
        ]);
        let deleted = site.run(&["provider", "delete", name, "--revoke", "--wait", "-o=json"]);
        if is_told {
            deleted.succeeds();
        } else {
            deleted.fails_with(1, "404");
        }
    }
    site.run_ok(&["provider", "refresh", "revocations"]);
    site.run_ok(&["audit"]);
}

/// Shows every object in every format.
fn shown(site: &mut Site) {
    site.run_ok(&[
        "sandbox",
        "create",
        "box",
        "--provider=static",
        "--provider=crm",
        "--provider=user",
        "--provider=vertex",
    ]);
    site.run_ok(&[
        "inference",
        "set",
        "--provider=vertex",
        "--model=m",
        "--no-check",
    ]);
    for format in ["table", "json", "yaml"] {
        for args in [
            &["provider", "list"][..],
            &["provider", "get", "static"],
            &["provider", "get", "vertex"],
            &["provider", "refresh", "status"],
            &["provider", "test", "crm"],
            &["provider", "test", "user"],
            &["provider", "test", "vertex"],
            &["provider", "rotate", "user", "--wait"],
            &["provider", "refresh", "revocations"],
            &["provider", "profile", "list"],
            &["provider", "profile", "show", "house"],
            &["provider", "profile", "export", "house"],
            &["inference", "list"],
            &["sandbox", "list"],
            &["sandbox", "get", "box"],
            &["sandbox", "bundle", "box"],
            &["sandbox", "environment", "box"],
            &["cluster", "status"],
            &["explain", "crm"],
            &["explain", "user"],
            &["audit"],
        ] {
            site.run_ok(&[args, &["-o", format]].concat());
        }
    }
}

/// Creates a support bundle, with secrets in the settings too.
fn support_bundle(site: &mut Site) {
    let secret = site.mark("in-the-settings");
    let (kek, port) = (site.path("kept/kek"), site.admin);
    let settings = format!(
        "data_dir = \"{}\"\ninsecure_loopback = true\n\
         [issuers]\nendpoint_overrides = [\"https://oauth2.googleapis.com/token=http://127.0.0.1:{port}/\"]\n\
         [admin]\nlisten = \"127.0.0.1:{port}\"\n[kek]\ncommand = [\"/bin/sh\", \"-c\", \"cat {} #{secret}\"]\n\
         [exec.commands.tool]\ncommand = [\"/bin/true\", \"{secret}\"]\nenv = {{ SECRET = \"{secret}\" }}\n",
        site.path("data").display(),
        kek.display()
    );
    let settings = site.keep("evermint.toml", &settings);
    let archive = site.path("kept/support.tar.gz").display().to_string();
    site.run_ok(&["support-bundle", "--config", &settings, "--out", &archive]);
    // The issuer refuses one of the client secrets.
    site.run(&["doctor", "--config", &settings])
        .fails_with(1, "misconfigured");
    let mut unpack = Command::new("tar");
    unpack.args(["-xzf", &archive, "-C"]).arg(site.path("said"));
    assert!(unpack.status().expect("tar runs").success());
    let read = |name: &str| {
        let path = site.path("said/evermint-support").join(name);
        fs::read_to_string(path).expect(name)
    };
    for (name, content) in [
        ("version.json", "\"version\""),
        ("settings.json", "\"tool\""),
        ("doctor.json", "synced writes"),
        ("cluster.json", "\"leader\": 1"),
        ("keys.json", "data_keys"),
        ("refreshes.json", "CRM_TOKEN"),
        ("audit.json", "\"committed\""),
        ("metrics.txt", "evermint_ready 1"),
    ] {
        let text = read(name);
        assert!(text.contains(content), "{name}: {text}");
    }
}

/// Adds the tokens in the sandbox's current bundle to the searched secrets.
fn plant_tokens(site: &mut Site) {
    // Not through `Site::run`, because this output has the tokens on purpose.
    let bundle = site.cli().run("sandbox bundle box --reveal -o=json").json();
    let mut planted = 0;
    for credential in bundle["credentials"].as_array().expect("credentials") {
        let values = credential["token"]["values"].as_object();
        for (key, value) in values.into_iter().flatten() {
            let value = value.as_str().expect("a text");
            if !value.starts_with("marked") {
                site.canary.plant(key, value);
                planted += 1;
            }
        }
    }
    assert!(planted >= 3, "{bundle}");
}

#[tokio::test(flavor = "multi_thread")]
async fn no_command_leaves_a_secret_behind() {
    let (mut site, process) = site().await;
    static_values(&mut site).await;
    refreshes(&mut site).await;
    refusals(&mut site);
    profiles(&mut site);
    shown(&mut site);
    plant_tokens(&mut site);
    support_bundle(&mut site);
    sandbox_tokens(&mut site).await;
    revocation(&mut site);
    site.run_ok(&[
        "provider",
        "refresh",
        "delete",
        "crm",
        "--credential-key=CRM_TOKEN",
    ]);
    assert!(process.terminate(BOUND).success());

    let mut found = Vec::new();
    for dir in ["said", "logs", "data"] {
        found.extend(site.canary.search(&site.path(dir)));
    }
    assert!(found.is_empty(), "{found:#?}");
    // Control: the search finds a text that is there and is not secret.
    let mut control = Canary::default();
    control.plant("key", "VERTEX_AI_TOKEN");
    for dir in ["said", "logs", "data"] {
        assert!(!control.search(&site.path(dir)).is_empty(), "{dir}");
    }
    assert!(!site.canary.search(&site.path("kept")).is_empty());
    let log = fs::read_to_string(site.path("logs/serve.log")).expect("the log");
    for decision in [
        "starting the mint",
        "sending a request",
        "committing the token",
        "recording the failure",
    ] {
        assert!(log.contains(decision), "{decision}");
    }
    site.issuer.shutdown().await;
}
