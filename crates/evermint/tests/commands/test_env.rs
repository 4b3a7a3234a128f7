//! A replica, an issuer, a directory, and the program.

use std::io::{BufRead as _, BufReader, Write as _};
use std::net::{Ipv4Addr, SocketAddr};
use std::path::{Path, PathBuf};
use std::process::{Command, Stdio};
use std::time::{Duration, Instant};

use evermint::settings::Settings;
use evermint::wire::RunningReplica;
use evermint_harness::launch;
use evermint_issuer::{Client, Config, Handle, Issuer, Running};
use serde_json::Value;
use tempfile::TempDir;

/// Timeout of every wait.
pub(crate) const TIMEOUT: Duration = Duration::from_secs(60);

pub(crate) const ADMIN_TOKEN: &str = "an-admin-token-that-is-long-enough";

/// The working directory of an operator, with a replica and an issuer.
pub(crate) struct TestEnv {
    pub(crate) dir: TempDir,
    pub(crate) issuer: Running,
    pub(crate) url: String,
    /// File of the admin token, if calls need one.
    admin: Option<PathBuf>,
    replica: RunningReplica,
}

/// The result of a command.
#[derive(Debug)]
pub(crate) struct CommandResult {
    pub(crate) code: Option<i32>,
    pub(crate) out: String,
    pub(crate) err: String,
}

impl TestEnv {
    /// Starts a test environment whose issuer has a client `crm` with the secret `crm-secret` and
    /// the scopes `a` and `b`. Its replica requires the admin token.
    pub(crate) async fn start() -> Self {
        Self::start_with(Some(ADMIN_TOKEN), |_, _| ()).await
    }

    /// Starts a test environment with changed settings of the replica; one with TLS need not serve
    /// yet.
    pub(crate) async fn start_without_auth(change: impl FnOnce(&Path, &mut Settings)) -> Self {
        Self::start_with(None, change).await
    }

    pub(crate) async fn start_with(
        admin: Option<&str>,
        change: impl FnOnce(&Path, &mut Settings),
    ) -> Self {
        let dir = tempfile::tempdir().unwrap();
        let admin = admin.map(|token| {
            let path = dir.path().join("admin");
            std::fs::write(&path, token).unwrap();
            path
        });
        let kek = dir.path().join("kek");
        let made = program().args(["keygen", "--out"]).arg(&kek).output();
        assert!(made.unwrap().status.success());
        let data_dir = dir.path().join("data");
        let mut init = program();
        let made = init.args(["cluster", "init", "--data-dir"]).arg(&data_dir);
        assert!(made.output().unwrap().status.success());
        let mut config = Config::default();
        config.policy.access_ttl = Duration::from_secs(3600);
        let issuer = Issuer::start(config).await.unwrap();
        let client = Client::new("crm").secret("crm-secret").scopes(&["a", "b"]);
        issuer.handle().register(client);
        let free = SocketAddr::from((Ipv4Addr::LOCALHOST, 0));
        let google = format!("https://oauth2.googleapis.com/token={}", issuer.token_url());
        let mut settings = Settings {
            data_dir,
            kek_file: Some(kek),
            admin_token_file: admin.clone(),
            api_listen: free,
            peer_listen: free,
            admin_listen: free,
            issuers_allow_loopback: true,
            issuers_endpoint_overrides: vec![google.parse().unwrap()],
            insecure_loopback: true,
            ..Settings::default()
        };
        change(dir.path(), &mut settings);
        let is_plain = settings.api_tls_cert.is_none();
        let replica = start_replica(settings).await.unwrap();
        let env = Self {
            url: format!("http://{}", replica.api_addr),
            dir,
            issuer,
            admin,
            replica,
        };
        if is_plain {
            env.run_until(&["cluster", "status"], |ran| ran.code == Some(0))
                .await;
            env.run_until(&["provider", "list", "-o=json"], |ran| ran.code == Some(0))
                .await;
        }
        env
    }

    pub(crate) async fn stop(self) {
        self.replica.kill().await;
        self.issuer.shutdown().await;
    }

    pub(crate) fn issuer(&self) -> &Handle {
        self.issuer.handle()
    }

    pub(crate) fn write(&self, name: &str, content: &str) -> String {
        let path = self.dir.path().join(name);
        std::fs::write(&path, content).unwrap();
        path.display().to_string()
    }

    pub(crate) fn path(&self) -> &Path {
        self.dir.path()
    }

    pub(crate) fn console_url(&self) -> String {
        format!("http://{}", self.replica.admin_addr)
    }

    /// A command of the program, in the directory.
    pub(crate) fn command(&self, args: &[&str]) -> Command {
        let mut command = program();
        command
            .args(args)
            .env("EVERMINT_GATEWAY", &self.url)
            .current_dir(self.dir.path());
        if let Some(admin) = &self.admin {
            command.env("EVERMINT_ADMIN_TOKEN_FILE", admin);
        }
        command
    }

    /// Runs a command with empty standard input.
    pub(crate) fn run(&self, args: &[&str]) -> CommandResult {
        run_with_input(&mut self.command(args), "")
    }

    /// Runs a command that has to succeed.
    #[track_caller]
    pub(crate) fn run_ok(&self, args: &[&str]) -> CommandResult {
        let ran = self.run(args);
        assert_eq!(ran.code, Some(0), "{args:?}: {ran:#?}");
        ran
    }

    /// The JSON output of a command.
    #[track_caller]
    pub(crate) fn json(&self, args: &[&str]) -> Value {
        let ran = self.run_ok(&[args, &["-o=json"]].concat());
        serde_json::from_str(&ran.out).unwrap_or_else(|e| panic!("{args:?}: {e}: {ran:#?}"))
    }

    /// Repeats a command until `test` accepts its result.
    pub(crate) async fn run_until(
        &self,
        args: &[&str],
        test: impl Fn(&CommandResult) -> bool,
    ) -> CommandResult {
        let started = Instant::now();
        loop {
            let ran = self.run(args);
            if test(&ran) {
                return ran;
            }
            assert!(started.elapsed() < TIMEOUT, "{args:?}: {ran:#?}");
            tokio::time::sleep(Duration::from_millis(100)).await;
        }
    }

    /// Registers a provider `crm`, whose credential is minted by client credentials.
    pub(crate) fn create_crm_with_secret(&self, secret: &str) -> CommandResult {
        self.run_ok(&["provider", "create", "crm", "--type=generic-oauth2"]);
        let url = format!("--token-url={}", self.issuer.token_url());
        let secret = self.write("secret", secret);
        let secret = format!("--secret-material=client_secret=@{secret}");
        self.run(&[
            "provider",
            "refresh-config",
            "crm",
            "--credential-key=CRM_TOKEN",
            "--strategy=oauth2-client-credentials",
            "--material=client_id=crm",
            "--scope=a",
            &url,
            &secret,
            "--wait",
        ])
    }
}

/// Starts a replica in this process, with the same metadata overrides as the harness gives to a
/// child process.
pub(crate) async fn start_replica(settings: Settings) -> anyhow::Result<RunningReplica> {
    let host = launch::METADATA_OVERRIDES.map(|(name, value)| (name.to_owned(), value.to_owned()));
    let starting = Box::pin(RunningReplica::start_on(
        settings,
        host.into_iter().collect(),
    ));
    tokio::time::timeout(TIMEOUT, starting).await?
}

thread_local! {
    /// The home directory of a test's commands. Each test has its own thread.
    static HOME: TempDir = tempfile::tempdir().unwrap();
}

/// The program, without environment variables that would affect it.
pub(crate) fn program() -> Command {
    let mut command = Command::new(env!("CARGO_BIN_EXE_evermint"));
    HOME.with(|home| {
        launch::isolate(&mut command, home.path());
    });

    // `inference set` must not call a real API.
    command.env("EVERMINT_NO_CHECK", "true");
    command
}

/// Runs a command with `stdin` on its standard input.
pub(crate) fn run_with_input(command: &mut Command, stdin: &str) -> CommandResult {
    let mut child = command
        .stdin(Stdio::piped())
        .stdout(Stdio::piped())
        .stderr(Stdio::piped())
        .spawn()
        .unwrap();
    // A program that has failed already does not read its input.
    let _ = child.stdin.take().unwrap().write_all(stdin.as_bytes());
    let output = child.wait_with_output().unwrap();
    CommandResult {
        code: output.status.code(),
        out: String::from_utf8(output.stdout).unwrap(),
        err: String::from_utf8(output.stderr).unwrap(),
    }
}

/// An output for a child process that appears only if the test fails.
#[allow(clippy::print_stderr, reason = "the test harness captures it")]
pub(crate) fn test_output() -> Stdio {
    let (reader, writer) = std::io::pipe().unwrap();
    std::thread::spawn(|| {
        for line in BufReader::new(reader).lines().map_while(Result::ok) {
            eprintln!("{line}");
        }
    });
    writer.into()
}
