//! `evermint agent run`: starts an agent, runs one command behind it, and exits with that command's
//! status.

use std::fs::{self, Permissions};
use std::net::{Ipv4Addr, SocketAddr};
use std::os::unix::fs::PermissionsExt as _;
use std::process::ExitCode;
use std::time::Duration;

use anyhow::{Context, Result};
use evermint_agent::{Agent, BlockedBy, Callers, Config, Signals, run};
use evermint_process::duration::Time;
use evermint_process::exit::usage;
use evermint_process::logs::log_beside_program;
use evermint_process::stdio::note;

use super::options::{AgentArgs, SANDBOX, TOKEN, explained, finish};
use super::{isolation, login, task_sandbox};
use crate::common::gateways::ClientArgs;
use crate::common::hints;

pub(super) const HELP: &str = "\
Starts an agent on free ports, waits for the sandbox's bundle (--ready-timeout), and starts COMMAND.
Its environment has placeholders instead of secrets, and the proxy settings, CA certificates and
base URLs that send its calls through the agent. The agent forwards TERM, HUP, USR1 and USR2, and
also INT, QUIT and WINCH unless a terminal sends them to COMMAND directly. The exit status is that
of COMMAND, 128 plus the number of the signal that killed it, or 1 if it could not be started.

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
    /// How long to wait for the sandbox's bundle before COMMAND is started.
    #[arg(long, default_value = "30s", value_name = "TIME")]
    ready_timeout: Time,
    #[command(flatten)]
    args: AgentArgs,
    /// The command and its arguments.
    #[arg(last = true, required = true, value_name = "COMMAND")]
    command: Vec<String>,
}

impl AgentRunArgs {
    pub(super) async fn run(self, client: &ClientArgs) -> Result<ExitCode> {
        let held_lines = log_beside_program(
            self.args.log_format,
            self.args.log_filter.as_deref().unwrap_or("warn"),
        )?;
        let mut signals = Signals::listen().context("cannot listen for signals")?;
        let status = self.run_in_chosen_sandbox(client, &mut signals).await?;
        drop(held_lines);
        signals.pass_on_interrupt();
        Ok(status)
    }

    /// Runs the command in an existing sandbox, or in a temporary one that is deleted afterwards.
    async fn run_in_chosen_sandbox(
        &self,
        client: &ClientArgs,
        signals: &mut Signals,
    ) -> Result<ExitCode> {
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
        let attached = tokio::select! {
            biased;
            status = signals.ended() => Ok(Some(to_exit_code(status))),
            attached = task.attach() => attached.map(|()| None),
        };
        let outcome = match attached.transpose() {
            Some(outcome) => outcome,
            None => Box::pin(self.run_in(&task.name, client, signals)).await,
        };
        task.delete().await;
        outcome
    }

    /// Starts an agent for `sandbox`, runs the command, and stops the agent.
    async fn run_in(
        &self,
        sandbox: &str,
        client: &ClientArgs,
        signals: &mut Signals,
    ) -> Result<ExitCode> {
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
        let ready = tokio::select! {
            ready = agent.ready(self.ready_timeout.get()) => ready,
            status = signals.ended() => return Ok(to_exit_code(status)),
        };
        ready.map_err(explained)?;
        for login in agent.logins_required() {
            hints::warn(&[login.to_string()]);
        }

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
        report_blocked_hosts(&agent);

        // Programs that the command started may still be running.
        if !agent.shutdown(SHUTDOWN_GRACE).await {
            tracing::warn!(
                "running calls were aborted because the command has exited; see `evermint agent \
                 serve --help` for an agent that keeps running"
            );
        }
        finish(exported).await;
        status.map(to_exit_code)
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

fn report_blocked_hosts(agent: &Agent) {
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
            note(&format!(
                "blocked {kind}: {}\n  to allow them, {remedy} {}",
                hosts.join(", "),
                hosts.join(",")
            ));
        }
    }
}

fn to_exit_code(status: i32) -> ExitCode {
    ExitCode::from(u8::try_from(status).unwrap_or(u8::MAX))
}
