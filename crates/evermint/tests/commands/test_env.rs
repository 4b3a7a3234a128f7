//! A replica, an issuer, a directory, and the program.

use std::io::{BufRead as _, BufReader};
use std::net::{Ipv4Addr, SocketAddr};
use std::path::{Path, PathBuf};
use std::process::{Command, Stdio};
use std::time::{Duration, Instant};

use evermint::settings::Settings;
use evermint::wire::RunningReplica;
use evermint_harness::{Cli, eventually, launch};
pub(crate) use evermint_harness::{CommandResult, run_with_input};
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
        evermint_server::key_file::create(&kek).unwrap();
        let mut config = Config::default();
        config.policy.access_ttl = Duration::from_secs(3600);
        let issuer = Issuer::start(config).await.unwrap();
        let client = Client::new("crm").secret("crm-secret").scopes(&["a", "b"]);
        issuer.handle().register(client);
        let free = SocketAddr::from((Ipv4Addr::LOCALHOST, 0));
        let google = format!("https://oauth2.googleapis.com/token={}", issuer.token_url());
        let mut settings = Settings {
            data_dir: dir.path().join("data"),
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
        // A replica assigns and stores each shard at its start.
        settings.cluster.shards = 16;
        evermint_server::new_cluster::init(&settings).await.unwrap();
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
            env.until_healthy().await;
        }
        env
    }

    /// Waits until the replica serves reads and accepts writes.
    async fn until_healthy(&self) {
        let (http, url) = (plain_http(), format!("{}/healthz", self.console_url()));
        eventually("a healthy replica", TIMEOUT, async || {
            let response = http.get(&url).send().await.map_err(|e| e.to_string())?;
            if response.status().is_success() {
                Ok(())
            } else {
                Err(response.text().await.unwrap_or_default())
            }
        })
        .await;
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

    /// The operator's command line, in the directory.
    pub(crate) fn cli(&self) -> Cli {
        let cli = cli()
            .in_dir(self.dir.path())
            .with("EVERMINT_GATEWAY", &self.url);
        match &self.admin {
            Some(admin) => cli.with("EVERMINT_ADMIN_TOKEN_FILE", admin),
            None => cli,
        }
    }

    /// A command of the program, in the directory.
    pub(crate) fn command(&self, args: &[&str]) -> Command {
        self.cli().command(args)
    }

    /// Runs a command with empty standard input.
    pub(crate) fn run(&self, args: &[&str]) -> CommandResult {
        self.cli().run(args)
    }

    /// Runs a command that has to succeed.
    #[track_caller]
    pub(crate) fn run_ok(&self, args: &[&str]) -> CommandResult {
        self.run(args).succeeds()
    }

    /// The JSON output of a command.
    #[track_caller]
    pub(crate) fn json(&self, args: &[&str]) -> Value {
        self.run(&[args, &["-o=json"]].concat()).json()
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

/// Whether a test with hundreds of commands tries all of its combinations, and not only a sample.
/// `.ci/run` sets the variable.
pub(crate) fn is_exhaustive() -> bool {
    std::env::var_os("EXHAUSTIVE").is_some()
}

/// A client for plain HTTP. It does not read the system's root certificates, which is slow.
fn plain_http() -> reqwest::Client {
    let builder = reqwest::Client::builder().no_proxy().tls_certs_only([]);
    builder.build().unwrap()
}

/// The command line of a user who has no cluster yet.
pub(crate) fn cli() -> Cli {
    // `inference set` must not call a real API.
    Cli::of(env!("CARGO_BIN_EXE_evermint").as_ref()).with("EVERMINT_NO_CHECK", "true")
}

/// The program, without arguments.
pub(crate) fn program() -> Command {
    cli().command("")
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
