//! A replica as a child process, so that it can be of any release, and a shell for each sequence.

use std::path::PathBuf;
use std::process::{Child, Command, Output, Stdio};
use std::time::{Duration, Instant};

use evermint_harness::Cli;
use evermint_issuer::{Client, Config, Issuer, Running};
use evermint_ports::free_address;
use evermint_proto::v1;
use evermint_proto::v1::sandboxes_client::SandboxesClient;
use tempfile::TempDir;

use crate::truth::CLOUDS;

const IBM_IAM: &str = "https://iam.cloud.ibm.com/identity/token";

const START_TIMEOUT: Duration = Duration::from_secs(60);

/// The names of the servers in the values of keys, such as `key-of-north-7`.
pub(crate) const OWNERS: [&str; 3] = ["home", "north", "south"];

pub(crate) struct Site {
    program: PathBuf,
    dir: TempDir,
    pub(crate) url: String,
    serve: String,
    replica: Option<Child>,
    pub(crate) issuer: Running,
}

impl Site {
    pub(crate) async fn start(program: PathBuf) -> Self {
        let mut config = Config::default();
        config.policy.access_ttl = Duration::from_secs(86_400);
        let issuer = Issuer::start(config).await.unwrap();
        let scopes =
            CLOUDS.map(|cloud| format!("https://cognitiveservices.{}/.default", cloud.domain));
        let scopes = scopes.each_ref().map(String::as_str);
        issuer
            .handle()
            .register(Client::new("app").secret("made-up").scopes(&scopes));

        // The local issuer stands in for each of Entra's clouds, and for IBM Cloud.
        let entra =
            CLOUDS.map(|cloud| format!("https://{}/acme/oauth2/v2.0/token", cloud.authority));
        let endpoints = entra.iter().map(String::as_str).chain([IBM_IAM]);
        let overrides =
            Vec::from_iter(endpoints.map(|url| format!("{url}={}", issuer.token_url())));
        let api = free_address();
        let mut site = Self {
            program: program.clone(),
            dir: tempfile::tempdir().unwrap(),
            url: format!("http://{api}"),
            serve: format!(
                "serve --config settings.toml --data-dir data --kek-file kek --insecure-loopback --api-listen {api} \
                 --peer-listen {} --admin-listen {} --issuers-allow-loopback \
                 --issuers-endpoint-overrides {} --issuers-allow-endpoints {},iam.cloud.ibm.com",
                free_address(),
                free_address(),
                overrides.join(","),
                CLOUDS.map(|cloud| cloud.authority).join(",")
            ),
            replica: None,
            issuer,
        };
        site.write_commands();
        for line in ["keygen --out kek", "cluster init --data-dir data"] {
            assert!(
                site.command(line).output().unwrap().status.success(),
                "{line}"
            );
        }
        site.restart_as(program);
        site
    }

    /// Lists two commands for each owner. `sealed-OWNER` fails until its file exists.
    fn write_commands(&self) {
        let mut settings = String::new();
        for owner in OWNERS {
            let file = self.path(&format!("sealed-{owner}"));
            settings += &format!(
                "[exec.commands.of-{owner}]\n\
                 command = ['/bin/echo', 'key-of-{owner}-printed']\n\
                 workspaces = ['*']\n\
                 [exec.commands.sealed-{owner}]\n\
                 command = ['/bin/cat', '{}']\n\
                 workspaces = ['*']\n",
                file.display()
            );
        }
        std::fs::write(self.path("settings.toml"), settings).unwrap();
    }

    pub(crate) fn path(&self, name: &str) -> PathBuf {
        self.dir.path().join(name)
    }

    pub(crate) fn restart_as(&mut self, program: PathBuf) {
        self.stop();
        self.program = program;
        self.replica = Some(
            self.command(&self.serve)
                .stderr(Stdio::null())
                .spawn()
                .unwrap(),
        );

        // A write succeeds only when the replica leads, and has applied its log.
        let started = Instant::now();
        while let Err(error) = self.shell(0).read("inference delete unknown") {
            assert!(started.elapsed() < START_TIMEOUT, "{error}");
            std::thread::sleep(Duration::from_millis(100));
        }
    }

    fn stop(&mut self) {
        if let Some(mut replica) = self.replica.take() {
            replica.kill().unwrap();
            replica.wait().unwrap();
        }
    }

    fn command(&self, line: &str) -> Command {
        let cli = Cli::of(&self.program).at_home(self.dir.path());

        // The last release takes any credential with `--credential`.
        let mut command = if self.program == crate::program() {
            cli.command(line)
        } else {
            cli.command(line.replace("--add-credential", "--credential"))
        };
        command.stdin(Stdio::null());
        command
    }

    pub(crate) fn shell(&self, seed: u64) -> Shell<'_> {
        self.shell_in(format!("seed-{seed}"))
    }

    pub(crate) fn shell_in(&self, workspace: String) -> Shell<'_> {
        Shell {
            site: self,
            workspace,
            history: Vec::new(),
            warnings: String::new(),
            report: String::new(),
        }
    }
}

impl Drop for Site {
    fn drop(&mut self) {
        self.stop();
    }
}

/// Runs commands in the workspace of one sequence.
pub(crate) struct Shell<'s> {
    site: &'s Site,
    workspace: String,
    history: Vec<String>,
    /// What the last change wrote to standard error.
    pub(crate) warnings: String,
    /// What it wrote to standard output.
    pub(crate) report: String,
}

impl Shell<'_> {
    pub(crate) fn workspace(&self) -> &str {
        &self.workspace
    }

    pub(crate) fn url(&self) -> &str {
        &self.site.url
    }

    /// Creates the sandbox `box` for the provider `llm`. A call is much faster than a command.
    pub(crate) async fn create_sandbox(&self) {
        let request = v1::CreateSandboxRequest {
            workspace: self.workspace.clone(),
            name: "box".to_owned(),
            providers: vec!["llm".to_owned()],
            ..Default::default()
        };
        let mut client = SandboxesClient::connect(self.site.url.clone())
            .await
            .unwrap();
        client.create_sandbox(request).await.unwrap();
    }

    pub(crate) async fn bundle(&self) -> v1::Bundle {
        crate::watch::bundle(&self.site.url, &self.workspace).await
    }

    pub(crate) fn command(&self, line: &str) -> Command {
        let mut command = self.site.command(line);
        command
            .env("EVERMINT_GATEWAY", &self.site.url)
            .env("EVERMINT_WORKSPACE", self.workspace())
            .env("EVERMINT_NO_CHECK", "true");
        command
    }

    /// Returns the output of a command, or why it failed.
    pub(crate) fn read(&self, line: &str) -> Result<String, String> {
        result(line, self.command(line).output().unwrap())
    }

    /// Runs a change, and adds it to the history.
    pub(crate) fn run(&mut self, line: &str) -> Result<(), String> {
        self.run_with(line, &[])
    }

    pub(crate) fn run_with(
        &mut self,
        line: &str,
        variables: &[(&str, &str)],
    ) -> Result<(), String> {
        let mut command = self.command(line);
        let output = command.envs(variables.iter().copied()).output().unwrap();
        self.warnings = String::from_utf8_lossy(&output.stderr).into_owned();
        self.report = String::from_utf8_lossy(&output.stdout).into_owned();

        let outcome = result(line, output).map(drop);
        let mark = if outcome.is_ok() { "" } else { "  # refused" };
        let assignments = variables
            .iter()
            .map(|(name, value)| format!("{name}={value} "));
        self.note(&format!("{}{line}{mark}", assignments.collect::<String>()));
        outcome
    }

    /// Adds a line to the history.
    pub(crate) fn note(&mut self, line: &str) {
        self.history.push(format!("  {line}"));
    }

    /// Writes `file.yaml`.
    pub(crate) fn declare(&mut self, declaration: &serde_json::Value) {
        self.write("file.yaml", &declaration.to_string());
        self.note(&format!("echo '{declaration}' > file.yaml"));
    }

    pub(crate) fn write(&self, name: &str, content: &str) {
        std::fs::write(self.site.dir.path().join(name), content).unwrap();
    }

    pub(crate) fn apply(
        &mut self,
        declaration: &serde_json::Value,
        options: &str,
    ) -> Result<(), String> {
        self.declare(declaration);
        self.run(&format!("apply -f file.yaml {options}"))
    }

    pub(crate) fn history(&self) -> String {
        self.history.join("\n")
    }
}

fn result(line: &str, output: Output) -> Result<String, String> {
    if output.status.success() {
        Ok(String::from_utf8(output.stdout).unwrap())
    } else {
        let error = String::from_utf8_lossy(&output.stderr);
        Err(format!("`{line}` failed: {}", error.trim()))
    }
}
