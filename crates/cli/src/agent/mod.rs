//! `evermint agent`: runs in a sandbox, beside an AI agent.

mod call_log;
mod login;
mod task_sandbox;

use std::net::{Ipv4Addr, SocketAddr};
use std::path::PathBuf;
use std::process::ExitCode;
use std::time::Duration;

use anyhow::{Context, Result, bail};
use clap::{Subcommand, ValueEnum};
use evermint_agent::{
    Agent, Cloud, Config, EchoedTokens, Error, Metadata, Signals, Unbound, UpstreamLimits, run,
};
use evermint_client::{Client, Renewals, TokenFile};
use evermint_core::proxy::ProxyRule;
use evermint_process::duration::Time;
use evermint_process::exit::{advised, usage};
use evermint_process::logs::{LogFormat, log_to_stderr};
use evermint_process::otlp::{EXPORT, start_export};
use evermint_process::stdio::note;
use evermint_process::stop::Stop;
use evermint_process::{memory, proxies};
use futures::future::OptionFuture;
use tokio::sync::oneshot;
use tokio::task::JoinHandle;
use tokio::time::timeout;

use crate::common::gateways::ClientArgs;

const SERVE: &str = "\
Accepts calls to the APIs of OpenAI, Anthropic and Google, replaces their credentials with the live
token of a route, and streams request and response. The same port serves plain HTTP, TLS and a
forward proxy. The header `x-evermint-route: NAME` or the path prefix `/route/NAME/` selects the
route. Without either, the agent uses the route of the requested model, or else the first route
that supports the call's protocol, starting with inference.local.

Examples:
  evermint agent serve --sandbox agent-1
  curl http://127.0.0.1:7480/v1/chat/completions -d '{\"messages\": [...]}'
  curl http://127.0.0.1:7481/readyz
  evermint agent serve --sandbox agent-1 --sandbox-token-file token --keep-sandbox-token

SIGTERM or SIGINT stops it when the running calls have ended; a second one stops it at once.";

const RUN: &str = "\
Starts an agent on free ports, waits for the sandbox's bundle (--ready-timeout), and starts COMMAND.
Its environment has placeholders instead of secrets, and the proxy settings, CA certificates and
base URLs that send its calls through the agent. The agent forwards TERM, HUP, USR1 and USR2, and
also INT, QUIT and WINCH unless a terminal sends them to COMMAND directly. The exit status is that
of COMMAND, 128 plus the number of the signal that ended it, or 1 if it could not be started.

With --provider instead of --sandbox, COMMAND gets a sandbox of its own, which is deleted at its end.
COMMAND does not inherit the variables of your login.

Examples:
  evermint agent run --provider my-vertex -- python3 agent.py
  evermint agent run --provider my-crm --access read-only --call-log calls.jsonl -- ./report
  evermint agent run --provider calendar --user u-1042 -- python3 agent.py
  evermint agent run --sandbox agent-1 -- python3 agent.py
  evermint agent run --sandbox agent-1 --metadata google -- gcloud storage ls";

/// The variable of --sandbox.
const SANDBOX: &str = "EVERMINT_SANDBOX";
/// The variable that may contain the sandbox's own token. It is not an option, because `ps` shows options.
const TOKEN: &str = "EVERMINT_SANDBOX_TOKEN";
/// How long the remaining processes of an ended command can still make calls.
const LEFT_BEHIND: Duration = Duration::from_secs(1);

/// Commands about the agent.
#[derive(Debug, Subcommand)]
pub enum AgentCommand {
    /// Run an agent until it is stopped.
    #[command(after_help = SERVE)]
    Serve(AgentServeArgs),
    /// Run a command with its own agent.
    #[command(after_help = RUN)]
    Run(AgentRunArgs),
}

#[derive(clap::Args, Debug)]
pub struct AgentServeArgs {
    /// The sandbox's id, or its name in the workspace.
    #[arg(long, env = SANDBOX, value_name = "NAME")]
    sandbox: String,
    /// Address for calls and proxy requests.
    #[arg(long, default_value = "127.0.0.1:7480", value_name = "IP:PORT")]
    listen: SocketAddr,
    /// Loopback address for health checks, metrics and metadata endpoints.
    #[arg(long, default_value = "127.0.0.1:7481", value_name = "IP:PORT")]
    local_listen: SocketAddr,
    /// Accept calls from other machines, with TLS only. Any program that reaches the address can use the sandbox's
    /// tokens.
    #[arg(long)]
    insecure_network: bool,
    /// Time for unfinished calls when the agent is stopped.
    #[arg(long, default_value = "30s", value_name = "TIME")]
    shutdown_grace: Time,
    #[command(flatten)]
    args: AgentArgs,
}

#[derive(clap::Args, Debug)]
pub struct AgentRunArgs {
    /// The sandbox's id, or its name in the workspace. Not needed with --provider.
    #[arg(long, env = SANDBOX, value_name = "NAME")]
    sandbox: Option<String>,
    #[command(flatten)]
    task: task_sandbox::TaskSandboxArgs,
    /// How long to wait for the sandbox's bundle before COMMAND is started.
    #[arg(long, default_value = "30s", value_name = "TIME")]
    ready_timeout: Time,
    #[command(flatten)]
    args: AgentArgs,
    /// The command and its arguments.
    #[arg(last = true, required = true, value_name = "COMMAND")]
    command: Vec<String>,
}

/// Options of all commands.
#[derive(clap::Args, Debug)]
pub struct AgentArgs {
    /// File with the sandbox's token, as `evermint sandbox token --out` writes it.
    ///
    /// The agent renews the token as long as it runs, and keeps new ones in memory. It reads FILE at the
    /// start, and again if the cluster refuses the token. If FILE's token has expired, a new start needs
    /// another one. Instead of a file, the variable EVERMINT_SANDBOX_TOKEN may contain the token; then
    /// nothing is on disk.
    #[arg(long, env = "EVERMINT_SANDBOX_TOKEN_FILE", value_name = "FILE")]
    sandbox_token_file: Option<PathBuf>,
    /// Write each new token to that file, so that a later start can use it.
    ///
    /// The file is replaced as a whole and readable by its owner only; its directory must be writable. The
    /// previous token stays valid until it expires, so a crash before the write loses nothing.
    #[arg(long, requires = "sandbox_token_file")]
    keep_sandbox_token: bool,
    /// File with an identity token that the platform renews, such as a projected service account token of
    /// Kubernetes, instead of a token of the cluster.
    #[arg(
        long,
        env = "EVERMINT_IDENTITY_TOKEN_FILE",
        conflicts_with = "sandbox_token_file",
        value_name = "FILE"
    )]
    identity_token_file: Option<PathBuf>,
    /// Directory of the agent's own certificate authority, which the programs in the sandbox trust.
    ///
    /// `serve` uses `evermint-agent` if it is not given. `run` creates a new authority for each command, and
    /// deletes it afterwards.
    #[arg(long, value_name = "DIR")]
    state_dir: Option<PathBuf>,
    /// Treatment of proxy requests to endpoints without a credential.
    #[arg(long, value_enum, default_value = "pass", value_name = "WHAT")]
    unbound: UnboundArg,
    /// Treatment of responses that contain the live token of their request.
    #[arg(long, value_enum, default_value = "report", value_name = "WHAT")]
    echoed_tokens: EchoedTokensArg,
    /// Allow programs to reach this host through the proxy, although it is on this machine, link-local or a
    /// metadata service (repeatable).
    #[arg(long, value_delimiter = ',', value_name = "HOST[:PORT]")]
    allow_local: Vec<String>,
    /// Serve live credentials at the metadata endpoints of a cloud's SDKs: google, aws or azure, and the
    /// attached provider to use if several match (repeatable).
    #[arg(long, value_delimiter = ',', value_parser = metadata, value_name = "CLOUD[=PROVIDER]")]
    metadata: Vec<Metadata>,
    /// Serve Prometheus metrics of the agent at /metrics, on the address of the health checks.
    #[arg(long)]
    metrics: bool,
    /// HTTP proxies for upstreams: http://HOST:PORT for all, DOMAIN=http://HOST:PORT or DOMAIN=direct for one
    /// domain, or `environment` for HTTPS_PROXY and NO_PROXY. The first matching rule is used.
    #[arg(long, value_delimiter = ',', value_name = "RULE")]
    proxies: Vec<ProxyRule>,
    /// File with the user and the password for these proxies, as USER:PASSWORD.
    #[arg(long, value_name = "FILE")]
    proxy_credentials_file: Option<PathBuf>,
    /// Certificate authorities of upstreams in PEM, in addition to the system's.
    #[arg(long, value_name = "FILE")]
    upstream_ca: Option<PathBuf>,
    /// Timeout for connecting to an upstream.
    #[arg(long, default_value = "10s", value_name = "TIME")]
    connect_timeout: Time,
    /// Maximum time without data in an upstream's response or on a WebSocket; 0 for no limit.
    #[arg(long, default_value = "0", value_name = "TIME")]
    idle_timeout: Time,
    /// Time limit of a call, if its route has none; 0 for no limit.
    #[arg(long, default_value = "0", value_name = "TIME")]
    call_timeout: Time,
    /// Stop using tokens after this time without contact to the cluster: they may have been revoked.
    #[arg(long, default_value = "5m", value_name = "TIME")]
    max_staleness: Time,
    /// URL at which an OpenTelemetry collector takes traces of calls, by OTLP over HTTP:
    /// http://localhost:4318/v1/traces.
    #[arg(long, env = "EVERMINT_TRACE_ENDPOINT", value_name = "URL")]
    trace_endpoint: Option<String>,
    #[command(flatten)]
    call_log: call_log::CallLogArgs,
    /// Format of log lines.
    #[arg(long, value_enum, default_value = "text")]
    log_format: LogFormat,
    /// Log filter; default `info` for `serve` and `warn` for `run`.
    #[arg(long, value_name = "FILTER")]
    log_filter: Option<String>,
}

#[derive(Clone, Copy, Debug, ValueEnum)]
enum UnboundArg {
    /// Forward them unchanged.
    Pass,
    /// Answer with an error.
    Refuse,
}

#[derive(Clone, Copy, Debug, ValueEnum)]
enum EchoedTokensArg {
    /// Log a warning and pass them on.
    Report,
    /// Log a warning and end them before the token.
    Block,
}

/// Parses `CLOUD` or `CLOUD=PROVIDER`.
fn metadata(text: &str) -> Result<Metadata> {
    let (cloud, provider) = match text.split_once('=') {
        Some((_, "")) => bail!("must name a provider after the ="),
        Some((cloud, provider)) => (cloud, Some(provider.to_owned())),
        None => (text, None),
    };
    let cloud = match cloud {
        "google" => Cloud::Google,
        "aws" => Cloud::Aws,
        "azure" => Cloud::Azure,
        _ => bail!("must begin with google, aws or azure"),
    };
    Ok(Metadata { cloud, provider })
}

impl AgentCommand {
    /// Runs an agent, or a command with its own agent.
    pub async fn run(self, client: &ClientArgs) -> Result<ExitCode> {
        memory::protect()?;
        match self {
            Self::Serve(args) => args.run(client).await,
            Self::Run(args) => args.run(client).await,
        }
    }
}

impl AgentServeArgs {
    async fn run(self, client: &ClientArgs) -> Result<ExitCode> {
        self.args.log_to_stderr("info")?;
        let mut stop = Stop::new()?;
        let listening = Config {
            listen: self.listen,
            local_listen: self.local_listen,
            network: self.insecure_network,
            ..Config::default()
        };
        let (agent, exported) = self.args.start(client, &self.sandbox, listening).await?;
        tracing::info!(
            calls = %agent.address(),
            local = %agent.local_address(),
            authority = %agent.certificate_file().display(),
            bundle = %agent.bundle_file().display(),
            "agent started; set SSL_CERT_FILE to the CA bundle to trust it"
        );
        let (signal, grace) = (stop.wait().await, self.shutdown_grace);
        tracing::info!(signal, %grace, "stopping; a second signal stops at once");
        tokio::select! {
            drained = agent.shutdown(grace.get()) => {
                if !drained {
                    tracing::warn!("running calls were aborted; --shutdown-grace gives them more time");
                }
                finish(exported).await;
                Ok(ExitCode::SUCCESS)
            }
            signal = stop.wait() => {
                tracing::warn!(signal, "stopped at once");
                Ok(ExitCode::FAILURE)
            }
        }
    }
}

impl AgentRunArgs {
    async fn run(self, client: &ClientArgs) -> Result<ExitCode> {
        self.args.log_to_stderr("warn")?;
        let mut signals = Signals::listen().context("cannot listen for signals")?;
        let Some(task) = self.task.plan(client)? else {
            let none = "give --provider for a sandbox that ends with the command, or --sandbox";
            let sandbox = self.sandbox.as_deref().ok_or_else(|| usage(none))?;
            return self.run_in(sandbox, client, &mut signals).await;
        };
        // The option --provider takes precedence over the variable.
        if self.sandbox != std::env::var(SANDBOX).ok() || std::env::var_os(TOKEN).is_some() {
            let problem =
                format!("--provider creates a sandbox, so leave out --sandbox and {TOKEN}");
            return Err(usage(problem));
        }
        // A signal waits for this call: otherwise the sandbox could be created after its deletion.
        task.create().await?;
        let attached = tokio::select! {
            biased;
            status = signals.ended() => Ok(Some(code(status))),
            attached = task.attach() => attached.map(|()| None),
        };
        let outcome = match attached.transpose() {
            Some(outcome) => outcome,
            None => Box::pin(self.run_in(&task.name, client, &mut signals)).await,
        };
        task.delete().await;
        outcome
    }

    async fn run_in(
        &self,
        sandbox: &str,
        client: &ClientArgs,
        signals: &mut Signals,
    ) -> Result<ExitCode> {
        let own = tempfile::Builder::new().prefix("evermint-agent-").tempdir();
        let own =
            own.context("cannot create a directory for the agent's authority; set --state-dir")?;
        let any: SocketAddr = (Ipv4Addr::LOCALHOST, 0).into();
        let listening = Config {
            listen: any,
            local_listen: any,
            state_dir: own.path().to_owned(),
            ..Config::default()
        };
        let (agent, exported) = self.args.start(client, sandbox, listening).await?;
        let ready = tokio::select! {
            ready = agent.ready(self.ready_timeout.get()) => ready,
            status = signals.ended() => return Ok(code(status)),
        };
        ready.map_err(explained)?;
        for login in agent.logins_required() {
            note(&format!("warning: {login}"));
        }
        let variables = agent.environment().map_err(explained)?;
        let mut removed = agent.replaced_variables();
        removed.extend(login::variables(client));
        let status = run(&self.command, &variables, &removed, signals).await;
        let status = status.map_err(explained)?;
        // Programs that the command started may still be running.
        if !agent.shutdown(LEFT_BEHIND).await {
            tracing::warn!(
                "running calls were aborted because the command has ended; `evermint agent serve` outlives commands"
            );
        }
        finish(exported).await;
        Ok(code(status))
    }
}

impl AgentArgs {
    fn log_to_stderr(&self, default_filter: &str) -> Result<()> {
        let filter = self.log_filter.as_deref().unwrap_or(default_filter);
        log_to_stderr(self.log_format, filter)
    }

    /// Starts the agent, and the export of its traces and calls.
    async fn start(
        &self,
        client: &ClientArgs,
        sandbox: &str,
        base: Config,
    ) -> Result<(Agent, Exports)> {
        let endpoint = self.trace_endpoint.as_ref();
        let export = endpoint.map(|to| start_export(to, "evermint-agent", sandbox.to_owned()));
        let (spans, traces) = export.transpose()?.unzip();
        let log = self.call_log.start(&client.workspace, sandbox)?;
        let (call_log, calls) = log.map(|log| (log.batches, log.written)).unzip();
        let authorities = self
            .upstream_ca
            .as_deref()
            .map(evermint_process::input::bundle);
        if let Some(unused) = proxies::unused(&self.proxies, "--proxies") {
            tracing::warn!("{unused}");
        }
        let config = Config {
            state_dir: self.state_dir.clone().unwrap_or(base.state_dir),
            allow_local: self.allow_local.clone(),
            unbound: match self.unbound {
                UnboundArg::Pass => Unbound::Pass,
                UnboundArg::Refuse => Unbound::Refuse,
            },
            echoed_tokens: match self.echoed_tokens {
                EchoedTokensArg::Report => EchoedTokens::Report,
                EchoedTokensArg::Block => EchoedTokens::Block,
            },
            metadata: self.metadata.clone(),
            metrics: self.metrics,
            authorities: authorities.transpose()?.unwrap_or_default().into(),
            proxies: proxies::read(&self.proxies, self.proxy_credentials_file.as_deref())?,
            limits: UpstreamLimits {
                connect: self.connect_timeout.get(),
                idle: self.idle_timeout.get(),
                call: self.call_timeout.get(),
                ..UpstreamLimits::default()
            },
            spans,
            call_log,
            ..base
        };
        let agent = Agent::start(config, self.client(client, sandbox).await?).await;
        Ok((agent.map_err(explained)?, Exports { traces, calls }))
    }

    async fn client(&self, args: &ClientArgs, sandbox: &str) -> Result<Client> {
        let mut builder = Client::builder()
            .endpoints(&args.gateway)
            .sandbox(sandbox)
            .workspace(&args.workspace)
            .enforces_rules()
            .max_staleness(self.max_staleness.get());
        builder = match (&self.sandbox_token_file, std::env::var(TOKEN)) {
            (Some(_), Ok(_)) => {
                let problem = format!("give --sandbox-token-file or {TOKEN}, not both");
                return Err(usage(problem));
            }
            (Some(path), Err(_)) if self.keep_sandbox_token => {
                builder.sandbox_token_file(path, Renewals::InFile)
            }
            (Some(path), Err(_)) => builder.sandbox_token_file(path, Renewals::InMemory),
            (None, Ok(token)) => builder.sandbox_token(token.trim()),
            (None, Err(_)) if self.identity_token_file.is_some() => builder,
            (None, Err(_)) => match crate::sandbox::token::for_agent(sandbox, args).await {
                Some(token) => builder.sandbox_token(token.as_str()),
                None => builder,
            },
        };
        if let Some(path) = &self.identity_token_file {
            builder = builder.token_source(TokenFile::new(path));
        }
        if let Some(pem) = args.authority()? {
            builder = builder.ca_certificate(pem);
        }
        if let Some(identity) = args.identity()? {
            builder = builder.client_certificate(identity);
        }
        builder.build().map_err(|error| usage(error.to_string()))
    }
}

/// Each ends after its last record.
struct Exports {
    traces: Option<JoinHandle<()>>,
    calls: Option<oneshot::Receiver<()>>,
}

/// Waits for the export of the last spans and calls.
async fn finish(exports: Exports) {
    let both = futures::future::join(
        OptionFuture::from(exports.traces),
        OptionFuture::from(exports.calls),
    );
    // Lost records are no error of the command.
    let _ = timeout(EXPORT, both).await;
}

/// Adds a remedy to an error.
fn explained(error: Error) -> anyhow::Error {
    let advice = match &error {
        Error::Setting { .. } => return usage(error.to_string()),
        Error::Listen { .. } => "give another address, or port 0 for any",
        Error::State { .. } => {
            "give another directory with --state-dir, or remove the damaged file"
        }
        Error::NotReady { .. } => {
            "check that --gateway points to the cluster, the sandbox is registered (`evermint sandbox create`), and its token is valid (`evermint sandbox token`)"
        }
        Error::Command { .. } => "check that the program is in the PATH",
    };
    advised(error.to_string(), advice)
}

fn code(status: i32) -> ExitCode {
    ExitCode::from(u8::try_from(status).unwrap_or(u8::MAX))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_cloud_may_name_its_provider() {
        for (text, expected) in [
            ("google", Some((Cloud::Google, None))),
            ("aws=prod", Some((Cloud::Aws, Some("prod")))),
            ("azure=", None),
            ("ibm", None),
            ("", None),
        ] {
            let found = metadata(text).ok().map(|m| (m.cloud, m.provider));
            let expected = expected.map(|(cloud, p)| (cloud, p.map(str::to_owned)));
            assert_eq!(found, expected, "{text}");
        }
    }
}
