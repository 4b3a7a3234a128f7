//! `evermint agent run`: starts an agent, runs one command behind it, and exits with that command's
//! status.

use std::fs::{self, Permissions};
use std::net::{Ipv4Addr, SocketAddr};
use std::os::unix::fs::PermissionsExt as _;
use std::process::ExitCode;
use std::time::{Duration, Instant};

use anyhow::{Context, Result};
use evermint_agent::{
    Agent, BlockedBy, Callers, Config, Error, FINDINGS_MAX, Signals, TokenlessCall, run,
};
use evermint_core::suggest;
use evermint_environment::DECISIONS;
use evermint_process::duration::Time;
use evermint_process::exit::usage;
use evermint_process::logs::{LogFormat, log_beside_program};
use evermint_process::stdio::note;
use tokio::time::timeout;

use super::options::{AgentArgs, SANDBOX, TOKEN, explained, finish};
use super::retry::retry_failing_commands;
use super::task_sandbox::TaskSandbox;
use super::{isolation, login, task_sandbox, unattached};
use crate::cluster::health;
use crate::common::gateways::{ClientArgs, Gateways};
use crate::common::hints::{self, hint};
use crate::common::prompt::is_interactive;
use crate::context::GivenOptions;

/// Time to find out why no gateway has answered the agent.
const DIAGNOSIS_TIMEOUT: Duration = Duration::from_secs(5);

pub(super) const HELP: &str = "\
Starts an agent on free ports, waits for the sandbox's bundle (--ready-timeout), and starts COMMAND.
Its environment has placeholders instead of secrets, and the proxy settings, CA certificates and
base URLs that send its calls through the agent. The agent forwards TERM, HUP, USR1 and USR2, and
also INT, QUIT and WINCH unless a terminal sends them to COMMAND directly. The exit status is that
of COMMAND, 128 plus the number of the signal that killed it, or 1 if it could not be started.
If COMMAND fails, the agent adds up to three lines about its calls. -v shows all of them.

With --provider instead of --sandbox, COMMAND gets a sandbox of its own, which is deleted when it exits.
COMMAND does not inherit the variables with your Evermint credentials. With --isolate, it also cannot read
your files outside the project.

Examples:
  evermint agent run --isolate --provider my-vertex -- python3 agent.py
  evermint agent run --isolate --keep-home --publish 3000 --provider my-vertex -- claude
  evermint agent run --provider claude --provider gh --narrow gh:repositories=api --access gh:read-code -- claude
  evermint agent run --provider my-crm --access read-only --call-log calls.jsonl -- ./report
  evermint agent run --provider calendar --user u-1042 -- python3 agent.py
  evermint agent run --sandbox agent-1 -- python3 agent.py
  evermint agent run --sandbox agent-1 --metadata google -- gcloud storage ls";

/// How long the processes that a command leaves running can still make calls after it has exited.
const SHUTDOWN_GRACE: Duration = Duration::from_secs(1);

/// How long to wait for the bundle without --ready-timeout.
const READY_TIMEOUT: Duration = Duration::from_secs(30);
/// How long a refusal by the cluster lasts before it is shown. A replica may not know a new sandbox yet.
const REFUSAL_TIMEOUT: Duration = Duration::from_secs(3);

/// The log's target for the lines about a whole run.
const SUMMARY: &str = "evermint::summary";

/// The most providers that are suggested for one host.
const ALTERNATIVES_MAX: usize = 3;

/// The exit status is this plus the number of the signal that ended the command.
const SIGNALLED: i32 = 128;
const SIGNALS_MAX: i32 = 32;

#[derive(clap::Args, Debug)]
pub struct AgentRunArgs {
    /// The sandbox's id, or its name in the workspace. Not needed with --provider.
    #[arg(long, env = SANDBOX, value_name = "NAME")]
    sandbox: Option<String>,
    #[command(flatten)]
    task: task_sandbox::TaskSandboxArgs,
    #[command(flatten)]
    isolation: isolation::IsolationArgs,
    /// Serve any caller that presents a secret from COMMAND's environment, such as a container that
    /// it starts. Without it, the agent serves root, you and the users of COMMAND's processes.
    /// Systems other than Linux always need the secret.
    #[arg(long)]
    require_secret: bool,
    /// How long to wait for the sandbox's bundle before COMMAND is started. The default is 30s. At a terminal,
    /// or with EVERMINT_SANDBOX_TOKEN, it is 3s once the cluster refuses the sandbox.
    #[arg(long, value_name = "TIME")]
    ready_timeout: Option<Time>,
    /// Show the names of the variables that COMMAND gets, and what the agent decides for each call.
    #[arg(short, long)]
    verbose: bool,
    #[command(flatten)]
    args: AgentArgs,
    /// The command and its arguments.
    #[arg(last = true, required = true, value_name = "COMMAND")]
    command: Vec<String>,
}

/// How a run has ended.
struct Ending {
    status: i32,
    /// The lines that may explain a failure.
    findings: Vec<String>,
}

impl Ending {
    /// A signal has ended the run before the command started.
    fn interrupted(status: i32) -> Self {
        Self {
            status,
            findings: Vec::new(),
        }
    }
}

impl AgentRunArgs {
    pub(super) async fn run(self, client: &ClientArgs, given: &GivenOptions) -> Result<ExitCode> {
        let mut filter = self.args.log_filter.as_deref().unwrap_or("warn").to_owned();
        if self.verbose {
            filter = format!("{filter},{DECISIONS}=debug");
        }
        // No filter hides these lines in a log of text either.
        filter = format!("{filter},{SUMMARY}=warn");

        // Whoever asks for a log gets it in full, at a terminal too.
        let may_shorten = !given.is_flag("log_filter") && !given.is_flag("log_format");
        let held_lines = log_beside_program(self.args.log_format, &filter, may_shorten)?;
        let mut signals = Signals::listen().context("cannot listen for signals")?;
        let ending = self.run_in_chosen_sandbox(client, &mut signals).await?;
        let warnings = held_lines.recent_warnings();
        drop(held_lines);

        for line in &ending.findings {
            if let Some(line) = without_repetition(line, &warnings) {
                self.tell(&line);
            }
        }
        // The program's interrupt ends this process, which then writes no queued lines.
        evermint_process::logs::flush();
        signals.pass_on_interrupt();
        Ok(ExitCode::from(
            u8::try_from(ending.status).unwrap_or(u8::MAX),
        ))
    }

    /// Writes a line about the run, in the format of the log.
    fn tell(&self, line: &str) {
        match self.args.log_format {
            LogFormat::Text => note(&format!("evermint: {line}")),
            LogFormat::Json => tracing::warn!(target: SUMMARY, "{line}"),
        }
    }

    /// Runs the command in an existing sandbox, or in a temporary one that is deleted afterwards.
    async fn run_in_chosen_sandbox(
        &self,
        client: &ClientArgs,
        signals: &mut Signals,
    ) -> Result<Ending> {
        let Some(task) = self.task.plan(client)? else {
            let missing_sandbox = "give --provider to create a temporary sandbox for the command, or \
             --sandbox to use an existing one";
            let sandbox = self
                .sandbox
                .as_deref()
                .ok_or_else(|| usage(missing_sandbox))?;
            fail_if_local_replica_is_stopped(client).await?;
            return self.run_in(sandbox, client, signals).await;
        };
        // The option --provider takes precedence over the variable.
        if self.sandbox != std::env::var(SANDBOX).ok() || std::env::var_os(TOKEN).is_some() {
            let problem =
                format!("--provider creates a sandbox, so leave out --sandbox and {TOKEN}");
            return Err(usage(problem));
        }

        // Signals are not handled during this call. If it were interrupted, the sandbox could be
        // created after its deletion.
        task.create().await?;
        let outcome = Box::pin(self.attach_and_run(&task, client, signals)).await;
        task.delete().await;
        outcome
    }

    async fn attach_and_run(
        &self,
        task: &TaskSandbox,
        client: &ClientArgs,
        signals: &mut Signals,
    ) -> Result<Ending> {
        tokio::select! {
            biased;
            status = signals.ended() => return Ok(Ending::interrupted(status)),
            attached = task.attach() => attached?,
        }
        Box::pin(self.run_in(&task.name, client, signals)).await
    }

    /// Waits for the first bundle of `sandbox`.
    async fn wait_until_ready(
        &self,
        agent: &Agent,
        sandbox: &str,
        client: &ClientArgs,
    ) -> Result<()> {
        let bound = self
            .ready_timeout
            .map_or(READY_TIMEOUT, |given| given.get());
        let deadline = Instant::now() + bound;
        let Err(error) = agent.ready_unless_refused(bound, REFUSAL_TIMEOUT).await else {
            return Ok(());
        };

        let left = deadline.saturating_duration_since(Instant::now());
        let problem = self.explain_unready(error, sandbox, client).await;
        if left.is_zero() || !self.waits_after_refusal() {
            return Err(problem);
        }

        self.tell(&format!(
            "{problem:#}; waiting for that to change, until --ready-timeout is over"
        ));
        match agent.ready(left).await {
            Ok(()) => Ok(()),
            Err(error @ Error::Refused(_)) => {
                Err(self.explain_unready(error, sandbox, client).await)
            }
            // The client's pause before its next attempt can outlast the wait.
            Err(_) => Err(problem),
        }
    }

    /// Whether something else may still register the sandbox, or replace the file of its token.
    fn waits_after_refusal(&self) -> bool {
        let is_expected = self.ready_timeout.is_some()
            || self.task.is_requested()
            || self.args.identity_token_file.is_some();
        let has_fixed_token = std::env::var_os(TOKEN).is_some();
        is_expected || !(has_fixed_token || is_interactive())
    }

    async fn explain_unready(
        &self,
        error: Error,
        sandbox: &str,
        client: &ClientArgs,
    ) -> anyhow::Error {
        if matches!(error, Error::Refused(_))
            && self.args.uses_operators_login()
            && let Some(refusal) = login::refusal(sandbox, client).await
        {
            return refusal;
        }

        // The agent's client keeps retrying, and does not report why a connection fails.
        if matches!(error, Error::NotReady { .. })
            && let Ok(gateways) = Gateways::new(client)
            && let Ok(Err(cause)) =
                timeout(DIAGNOSIS_TIMEOUT, health::check(&gateways, String::new())).await
        {
            return cause.context(error.to_string());
        }
        explained(error)
    }

    /// The lines that may explain the exit status of the command in `sandbox`.
    async fn findings(
        &self,
        agent: &Agent,
        sandbox: &str,
        client: &ClientArgs,
        status: i32,
    ) -> Vec<String> {
        // No signal has the number 0, and git fails with `SIGNALLED` itself.
        if status == 0 || (SIGNALLED + 1..SIGNALLED + SIGNALS_MAX).contains(&status) {
            return Vec::new();
        }

        let mut lines = Vec::new();
        for finding in agent.findings() {
            lines.push(match finding.attached_provider {
                Some(provider) if !self.task.is_requested() => format!(
                    "{} in {}, and repeat its other rules",
                    finding.text,
                    hint!("sandbox attach {} {} --replace-rules", sandbox, provider)
                ),
                _ if self.task.is_requested() => for_temporary_sandbox(finding.text, sandbox),
                _ => finding.text,
            });
        }
        lines.truncate(FINDINGS_MAX);

        // A sandbox's own credentials cannot read providers.
        if lines.len() < FINDINGS_MAX
            && self.args.uses_operators_login()
            && let Some(TokenlessCall { host, is_refused }) = agent.last_tokenless_call()
            && let Some(providers) = unattached::providers_for(&host, agent, client).await
        {
            let remedy = self.how_to_attach(sandbox, &providers);
            lines.push(if is_refused {
                format!("{host} got no token; to give it one, {remedy}")
            } else {
                format!("the last call went to {host} without a token; if it needs one, {remedy}")
            });
        }

        lines
    }

    /// How the command in `sandbox` gets one of `providers`.
    fn how_to_attach(&self, sandbox: &str, providers: &[String]) -> String {
        let providers = providers.iter().take(ALTERNATIVES_MAX);
        if self.task.is_requested() {
            let options = providers.map(|name| format!("--provider {name}"));
            format!("add {}", Vec::from_iter(options).join(" or "))
        } else {
            let commands =
                providers.map(|name| hint!("sandbox attach {} {}", sandbox, name).to_string());
            format!("run {}", Vec::from_iter(commands).join(" or "))
        }
    }

    /// Starts an agent for `sandbox`, runs the command, and stops the agent.
    async fn run_in(
        &self,
        sandbox: &str,
        client: &ClientArgs,
        signals: &mut Signals,
    ) -> Result<Ending> {
        let state_dir = tempfile::Builder::new().prefix("evermint-agent-").tempdir();
        let state_dir = state_dir
            .context("cannot create a directory for the agent's authority; set TMPDIR to a writable directory")?;
        // The command may change its user. The key in the directory stays private.
        fs::set_permissions(state_dir.path(), Permissions::from_mode(0o755))?;

        let any_port: SocketAddr = (Ipv4Addr::LOCALHOST, 0).into();
        let listening = Config {
            listen: any_port,
            local_listen: any_port,
            callers: if self.require_secret {
                Callers::WithSecret
            } else {
                Callers::OwnUsers
            },
            state_dir: state_dir.path().to_owned(),
            ..Config::default()
        };

        let (agent, exported) = self.args.start(client, sandbox, listening).await?;
        tokio::select! {
            ready = Box::pin(self.wait_until_ready(&agent, sandbox, client)) => ready?,
            status = signals.ended() => return Ok(Ending::interrupted(status)),
        }
        if self.args.uses_operators_login() {
            tokio::select! {
                () = Box::pin(retry_failing_commands(&agent, client)) => {}
                status = signals.ended() => return Ok(Ending::interrupted(status)),
            }
        }
        for login in agent.logins_required() {
            hints::warn(&[login.to_string()]);
        }
        let mut has_started = true;
        let status = match self.isolation.plan(client, &self.args) {
            Some(isolated) => isolated
                .run(
                    &agent,
                    isolation::ENTRY,
                    &self.command,
                    signals,
                    isolation::warn,
                )
                .await
                .inspect(|finished| has_started = finished.has_started)
                .map(isolation::report)
                .map_err(isolation::with_advice),
            None => {
                let mut variables = agent.environment().map_err(explained)?;
                if !crate::context::login_files().is_empty() {
                    // Otherwise `evermint` would log the command in by the operator's context.
                    variables.insert("EVERMINT_CONTEXT".to_owned(), String::new());
                }
                let removed = &agent.replaced_variables() | &login::variables(client);
                run(&self.command, &variables, &removed, signals)
                    .await
                    .map_err(explained)
            }
        };
        for text in blocked_hosts(&agent) {
            if self.args.log_format == LogFormat::Json && !matches!(status, Ok(0)) {
                self.tell(&text.replace("\n ", ";"));
            } else {
                note(&text);
            }
        }
        let mut findings = Vec::new();
        if has_started && let Ok(status) = status {
            findings = Box::pin(self.findings(&agent, sandbox, client, status)).await;
        }

        // Programs that the command started may still be running.
        if !agent.shutdown(SHUTDOWN_GRACE).await {
            tracing::warn!(
                "running calls were aborted because the command has exited; see `evermint agent \
                 serve --help` for an agent that keeps running"
            );
        }
        finish(exported).await;
        Ok(Ending {
            status: status?,
            findings,
        })
    }
}

/// The agent waits for a cluster that is still starting, but nothing is going to start a stopped
/// personal replica.
async fn fail_if_local_replica_is_stopped(client: &ClientArgs) -> Result<()> {
    if let [gateway] = client.gateway.as_slice()
        && let Some(stopped) = crate::personal::stopped(gateway, client.admin_token_file.as_deref())
        && crate::doctor::connect(gateway.trim_start_matches("http://").trim_end_matches('/'))
            .await
            .is_err()
    {
        return Err(stopped);
    }
    Ok(())
}

/// Replaces the command that attaches a provider to `sandbox`, which is gone before anybody could
/// run it.
fn for_temporary_sandbox(finding: String, sandbox: &str) -> String {
    let attach = format!(
        "`{}",
        suggest!("sandbox attach {} PROVIDER", sandbox).line()
    );
    let Some((before, rest)) = finding.split_once(&attach) else {
        return finding;
    };

    // The command may go on with options that select the cluster.
    let (_, after) = rest.split_once('`').unwrap_or_default();
    format!("{before}--provider PROVIDER{after}")
}

/// Shortens a finding whose cause a person has just read in one of the `warnings`. `None` if nothing
/// else is left.
fn without_repetition(finding: &str, warnings: &[String]) -> Option<String> {
    let mut repeated = warnings.iter().filter(|warning| !warning.is_empty());
    match repeated.find_map(|warning| finding.strip_suffix(warning.as_str())) {
        Some("") => None,
        Some(start) => Some(format!("{start}see the warning above")),
        None => Some(finding.to_owned()),
    }
}

/// For each cause, the hosts that were blocked, and the option that allows them.
fn blocked_hosts(agent: &Agent) -> Vec<String> {
    let mut texts = Vec::new();
    for (cause, kind, remedy) in [
        (BlockedBy::AgentHosts, "hosts", "add --allow-host"),
        (
            BlockedBy::SandboxHosts,
            "hosts",
            "create the sandbox with --allow-host",
        ),
        (
            BlockedBy::LocalAddress,
            "local or metadata addresses",
            "add --allow-local",
        ),
    ] {
        let hosts = agent.blocked_hosts(cause);
        if !hosts.is_empty() {
            texts.push(format!(
                "blocked {kind}: {}\n  to allow them, {remedy} {}",
                hosts.join(", "),
                hosts.join(",")
            ));
        }
    }
    texts
}
