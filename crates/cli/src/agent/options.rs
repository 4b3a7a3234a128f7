//! The options of `agent serve` and `agent run`, and the agent that they describe.

use std::io::ErrorKind;
use std::path::{Path, PathBuf};

use anyhow::{Result, bail};
use clap::ValueEnum;
use evermint_agent::{
    Agent, Cloud, Config, EchoedTokens, Error, Metadata, Unbound, UpstreamLimits,
};
use evermint_client::{Builder, Client, Renewals, TokenFile};
use evermint_core::proxy::ProxyRule;
use evermint_core::suggestion::Target;
use evermint_process::duration::Time;
use evermint_process::exit::{advised, usage};
use evermint_process::logs::LogFormat;
use evermint_process::otlp::{EXPORT, start_export};
use evermint_process::proxies;
use evermint_proto::reason::Reason;
use futures::future::OptionFuture;
use tokio::sync::{mpsc, oneshot};
use tokio::task::JoinHandle;
use tokio::time::timeout;

use super::{call_log, login};
use crate::common::gateways::ClientArgs;
use crate::common::hints::{self, hint};
use crate::common::output_file::Inputs;
use crate::context::replica_list;

/// The variable of --sandbox.
pub(super) const SANDBOX: &str = "EVERMINT_SANDBOX";
/// The variable that may contain the sandbox's own token. It is not an option, because `ps` shows
/// options.
pub(super) const TOKEN: &str = "EVERMINT_SANDBOX_TOKEN";

/// Options of all commands.
#[derive(clap::Args, Debug)]
pub(super) struct AgentArgs {
    /// File with the sandbox's token, as `evermint sandbox token --out` writes it.
    ///
    /// The agent renews the token as long as it runs, and keeps new ones in memory. It reads FILE
    /// at the start, and again if the cluster refuses the token. If FILE's token has expired, a new
    /// start needs another one. Instead of a file, the variable EVERMINT_SANDBOX_TOKEN may contain
    /// the token; then nothing is on disk.
    #[arg(long, env = "EVERMINT_SANDBOX_TOKEN_FILE", value_name = "FILE")]
    sandbox_token_file: Option<PathBuf>,
    /// Write each new token to that file, so that a later start can use it.
    ///
    /// The file is replaced atomically and readable by its owner only; its directory must be
    /// writable. The previous token stays valid until it expires, so a crash before the write loses
    /// nothing.
    #[arg(long, requires = "sandbox_token_file")]
    keep_sandbox_token: bool,
    /// File with an identity token that the platform renews, such as a projected service account
    /// token of Kubernetes, instead of a token of the cluster.
    #[arg(
        long,
        env = "EVERMINT_IDENTITY_TOKEN_FILE",
        conflicts_with = "sandbox_token_file",
        value_name = "FILE"
    )]
    pub(super) identity_token_file: Option<PathBuf>,
    /// Directory of the agent's own certificate authority, which the programs in the sandbox trust.
    ///
    /// `serve` uses `evermint-agent` if it is not given. `run` creates a new authority for each
    /// command, and deletes it afterwards.
    #[arg(long, value_name = "DIR")]
    state_dir: Option<PathBuf>,
    /// What to do with proxy requests to endpoints that have no credential.
    #[arg(long, value_enum, default_value = "pass", value_name = "WHAT")]
    unbound: UnboundArg,
    /// Block all hosts except these, your providers' APIs and --allow-local (repeatable). * matches
    /// one DNS label, ** several.
    #[arg(long, value_delimiter = ',', value_name = "HOST[:PORT]")]
    allow_host: Vec<String>,
    /// What to do with a response that echoes the request's live token.
    #[arg(long, value_enum, default_value = "replace", value_name = "WHAT")]
    echoed_tokens: EchoedTokensArg,
    /// Allow programs to reach this host through the proxy, even if it is on this machine,
    /// link-local or a metadata service, or has a private address at a shared agent. A network such
    /// as 10.1.0.0/16 works too (repeatable).
    #[arg(long, value_delimiter = ',', value_name = "HOST[:PORT]")]
    allow_local: Vec<String>,
    /// Serve live credentials at the metadata endpoints of a cloud's SDKs: google, aws or azure,
    /// and the attached provider to use if several match (repeatable).
    #[arg(long, value_delimiter = ',', value_parser = metadata, value_name = "CLOUD[=PROVIDER]")]
    metadata: Vec<Metadata>,
    /// Serve Prometheus metrics of the agent at /metrics, on the address of the health checks.
    #[arg(long)]
    metrics: bool,
    /// HTTP proxies for upstreams: http://HOST:PORT for all, DOMAIN=http://HOST:PORT or
    /// DOMAIN=direct for one domain, or `environment` for HTTPS_PROXY, http_proxy and NO_PROXY. The
    /// first matching rule is used.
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
    /// Stop using tokens after this time without contact with the cluster, because they may have
    /// been revoked.
    #[arg(long, default_value = "5m", value_name = "TIME")]
    max_staleness: Time,
    /// Send traces of calls to this OpenTelemetry collector (OTLP over HTTP), such as
    /// http://localhost:4318/v1/traces.
    #[arg(long, env = "EVERMINT_TRACE_ENDPOINT", value_name = "URL")]
    trace_endpoint: Option<String>,
    #[command(flatten)]
    call_log: call_log::CallLogArgs,
    /// Format of log lines.
    #[arg(long, value_enum, default_value = "text")]
    pub(super) log_format: LogFormat,
    /// Log filter; default `info` for `serve` and `warn` for `run`.
    #[arg(long, value_name = "FILTER")]
    pub(super) log_filter: Option<String>,
}

#[derive(Clone, Copy, Debug, ValueEnum)]
enum UnboundArg {
    /// Forward them unchanged.
    Pass,
    /// Respond with an error.
    Refuse,
}

#[derive(Clone, Copy, Debug, ValueEnum)]
enum EchoedTokensArg {
    /// Put the placeholder in the token's place.
    Replace,
    /// Ask APIs not to compress their responses, and cut a response off before the token.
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

impl AgentArgs {
    /// The files with secrets or evidence.
    pub(super) fn private_files(&self) -> impl Iterator<Item = &PathBuf> {
        [
            &self.sandbox_token_file,
            &self.identity_token_file,
            &self.proxy_credentials_file,
            &self.call_log.call_log,
        ]
        .into_iter()
        .flatten()
    }

    /// Whether the agent gets the sandbox's token with the operator's credentials.
    pub(super) fn uses_operators_login(&self) -> bool {
        self.sandbox_token_file.is_none()
            && self.identity_token_file.is_none()
            && std::env::var_os(TOKEN).is_none()
    }

    /// Starts the agent, and the export of its traces and calls.
    pub(super) async fn start(
        &self,
        client: &ClientArgs,
        sandbox: &str,
        base: Config,
    ) -> Result<(Agent, Exports)> {
        let (config, exports) = self.config(client, Some(sandbox), base)?;
        let agent = Agent::start(config, self.client(client, sandbox).await?).await;
        Ok((agent.map_err(explained)?, exports))
    }

    /// Completes `base`, and starts the exports. `sandbox` is `None` for an agent of many.
    pub(super) fn config(
        &self,
        client: &ClientArgs,
        sandbox: Option<&str>,
        base: Config,
    ) -> Result<(Config, Exports)> {
        let endpoint = self.trace_endpoint.as_ref();
        let export = endpoint
            .map(|to| start_export(to, "evermint-agent", sandbox.unwrap_or("shared").to_owned()));
        let (spans, traces) = export.transpose()?.unzip();
        let inputs = Inputs::from_options(client)
            .with(&self.sandbox_token_file)
            .with(&self.identity_token_file)
            .with(&self.proxy_credentials_file)
            .with(&self.upstream_ca);
        let logs = self.call_log.start(&client.workspace, sandbox, &inputs)?;
        let (call_logs, calls) = logs
            .into_iter()
            .map(|log| (log.batches, log.written))
            .unzip();
        let authorities = self
            .upstream_ca
            .as_deref()
            .map(evermint_process::input::bundle);
        if let Some(unused) = proxies::unused(&self.proxies, "--proxies") {
            tracing::warn!("{unused}");
        }
        let (proxies, plain_proxies) =
            proxies::read_by_scheme(&self.proxies, self.proxy_credentials_file.as_deref())?;
        let config = Config {
            // The program reads these messages, and must not learn where the operator's files are.
            target: Target {
                files: Vec::new(),
                ..hints::target()
            },
            allow_hosts: self.allow_host.clone(),
            state_dir: self.state_dir.clone().unwrap_or(base.state_dir),
            allow_local: self.allow_local.clone(),
            unbound: match self.unbound {
                UnboundArg::Pass => Unbound::Pass,
                UnboundArg::Refuse => Unbound::Refuse,
            },
            echoed_tokens: match self.echoed_tokens {
                EchoedTokensArg::Replace => EchoedTokens::Replace,
                EchoedTokensArg::Block => EchoedTokens::Block,
            },
            metadata: self.metadata.clone(),
            metrics: self.metrics,
            authorities: authorities.transpose()?.unwrap_or_default().into(),
            authorities_file: self.upstream_ca.clone(),
            proxies,
            plain_proxies,
            limits: UpstreamLimits {
                connect: self.connect_timeout.get(),
                idle: self.idle_timeout.get(),
                call: self.call_timeout.get(),
                ..UpstreamLimits::default()
            },
            spans,
            call_logs,
            ..base
        };
        Ok((config, Exports { traces, calls }))
    }

    /// The connection to the cluster, without a sandbox and its login.
    pub(super) fn connection(&self, args: &ClientArgs) -> Result<Builder> {
        let mut builder = Client::builder()
            .endpoints(&args.gateway)
            .workspace(&args.workspace)
            .enforces_destinations()
            .max_staleness(self.max_staleness.get());
        if let Some(pem) = args.authority()? {
            builder = builder.ca_certificate(pem);
        }
        if let Some(identity) = args.identity()? {
            builder = builder.client_certificate(identity);
        }

        if let Some(path) = &args.tls_ca {
            builder = builder.reload_ca_certificate(path);
        }
        if let (Some(certificate), Some(key)) = (&args.client_cert, &args.client_key) {
            builder = builder.reload_client_certificate(certificate, key);
        }
        Ok(builder)
    }

    async fn client(&self, args: &ClientArgs, sandbox: &str) -> Result<Client> {
        let mut builder = self.connection(args)?.sandbox(sandbox);
        // An operator gets this warning from `context set` and `doctor`, and not in each run.
        if !self.uses_operators_login() {
            builder = warning_of_missing_replicas(builder, args);
        }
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
            (None, Err(_)) => login::as_sandbox(builder, sandbox, args).await,
        };
        if let Some(path) = &self.identity_token_file {
            builder = builder.token_source(TokenFile::new(path));
        }
        builder.build().map_err(|error| usage(error.to_string()))
    }
}

/// Lets the agent log a warning, once, if its gateways are only some of the cluster's replicas.
pub(super) fn warning_of_missing_replicas(builder: Builder, args: &ClientArgs) -> Builder {
    let (sender, mut reports) = mpsc::channel::<Vec<String>>(1);
    let given = args.gateway.clone();
    tokio::spawn(async move {
        while let Some(advertised) = reports.recv().await {
            if let Some(warning) = replica_list::check_agent(&given, &advertised).await {
                return tracing::warn!("{}; {}", warning.finding, warning.remedy);
            }
        }
    });
    builder.report_replica_addresses(sender)
}

/// Each ends after its last record.
pub(super) struct Exports {
    traces: Option<JoinHandle<()>>,
    calls: Vec<oneshot::Receiver<()>>,
}

/// Waits for the export of the last spans and calls.
pub(super) async fn finish(exports: Exports) {
    let both = futures::future::join(
        OptionFuture::from(exports.traces),
        futures::future::join_all(exports.calls),
    );
    // Lost records are no error of the command.
    if timeout(EXPORT, both).await.is_err() {
        tracing::warn!(
            "the last call records or spans could not be written and are lost; check the \
             collector"
        );
    }
}

/// Adds a remedy to an error.
pub(super) fn explained(error: Error) -> anyhow::Error {
    let advice = match &error {
        Error::Setting { .. } => return usage(error.to_string()),
        Error::Listen { .. } => "give another address, or port 0 for any",
        Error::State { .. } => {
            "give another directory with --state-dir, or remove the damaged file"
        }
        Error::Refused(refusal)
            if matches!(
                refusal.reason.as_deref().and_then(Reason::parse),
                Some(Reason::TokenExpired | Reason::TokenRevoked | Reason::TokenUnknown)
            ) && !refusal.message.contains("; an admin can ") =>
        {
            &format!("get a new token with {}", hint!("sandbox token SANDBOX"))
        }
        // Nothing points to the sandbox's token.
        Error::NotReady { .. } | Error::Refused(_) => return anyhow::anyhow!("{error}"),
        Error::Command { command, cause } => match remedy_for_command(command, cause) {
            Some(remedy) => remedy,
            None => return error.into(),
        },
    };
    advised(error.to_string(), advice)
}

/// What to do about a `command` that cannot be started, if the system's error does not say it.
pub(super) fn remedy_for_command(command: &str, error: &std::io::Error) -> Option<&'static str> {
    let is_path = command.contains('/');
    match error.kind() {
        ErrorKind::NotFound if !is_path => Some("check that the program is in the PATH"),
        ErrorKind::NotFound if Path::new(command).is_file() => Some(
            "the file exists, but not its interpreter; check its #! line, and that it has no Windows line ends",
        ),
        ErrorKind::PermissionDenied => Some("make the file executable"),
        _ => None,
    }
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
