//! `evermint agent serve`: runs the Evermint agent until it gets a stop signal.
//!
//! The agent either serves one sandbox with that sandbox's token, or is *shared*: it then
//! authenticates as a client, and each caller presents the secret of its own sandbox.

use std::net::SocketAddr;
use std::path::PathBuf;
use std::process::ExitCode;
use std::time::Duration;

use anyhow::Result;
use evermint_agent::{Callers, Config, SharedAgent};
use evermint_client::{AgentLogin, SharedClients, TokenFile};
use evermint_core::hosts::HostPattern;
use evermint_process::duration::Time;
use evermint_process::exit::{advised, usage};
use evermint_process::logs::log_to_stderr;
use evermint_process::stop::Stop;
use tokio::time::timeout;

use super::options::{AgentArgs, Exports, SANDBOX, explained, finish, warning_of_missing_replicas};
use crate::common::gateways::ClientArgs;
use crate::common::hints::hint;

pub(super) const HELP: &str = "\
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
  evermint agent serve --all-sandboxes --listen 0.0.0.0:7480 --client-id ID --client-secret-file FILE

SIGTERM or SIGINT stops it when the running calls have finished; a second signal stops it immediately.
SIGHUP is ignored.";

/// A shared agent would otherwise log each change and each failover once for each sandbox.
const SHARED_LOG_FILTER: &str = "info,evermint_client=error";
/// Time between two warnings that no gateway answers.
const LOGIN_WARNING_INTERVAL: Duration = Duration::from_secs(10);

#[derive(clap::Args, Debug)]
pub struct AgentServeArgs {
    /// The sandbox's id, or its name in the workspace.
    #[arg(long, env = SANDBOX, required_unless_present = "all_sandboxes", value_name = "NAME")]
    sandbox: Option<String>,
    /// Serve all sandboxes in the workspace of the agent's client. Each caller presents its
    /// sandbox's secret, so the agent can listen on any address.
    #[arg(long, group = "shared", conflicts_with_all = ["sandbox", "sandbox_token_file", "insecure_network"])]
    all_sandboxes: bool,
    /// Like --all-sandboxes, but only for --sandbox.
    #[arg(long, group = "shared", conflicts_with_all = ["sandbox_token_file", "insecure_network"])]
    require_secret: bool,
    /// The client id that the agent authenticates with, from `evermint client create --agent`. It
    /// also needs --client-secret-file, --identity-token-file or --client-cert.
    #[arg(long, requires = "shared", value_name = "ID")]
    client_id: Option<String>,
    /// File with that client's secret. It is read for each call to the cluster.
    #[arg(
        long,
        requires = "client_id",
        conflicts_with = "identity_token_file",
        value_name = "FILE"
    )]
    client_secret_file: Option<PathBuf>,
    /// The file ca.pem of `evermint agent init`, for instances that share a certificate authority.
    #[arg(long, value_name = "FILE")]
    ca_file: Option<PathBuf>,
    /// Address for calls and proxy requests.
    #[arg(long, default_value = "127.0.0.1:7480", value_name = "IP:PORT")]
    listen: SocketAddr,
    /// Address for health checks, metrics and metadata endpoints. It must be loopback, except for a
    /// shared agent.
    #[arg(long, default_value = "127.0.0.1:7481", value_name = "IP:PORT")]
    local_listen: SocketAddr,
    /// Serve any program that reaches the address, and not only those of your user and of root.
    /// Calls from other machines need TLS.
    #[arg(long)]
    insecure_network: bool,
    /// How long running calls may continue after the agent is told to stop.
    #[arg(long, default_value = "30s", value_name = "TIME")]
    shutdown_grace: Time,
    /// Time for which a shared agent keeps accepting calls after a stop signal, while its probes
    /// fail. Give your load balancer enough time to notice. The time of --shutdown-grace begins
    /// afterwards.
    #[arg(long, default_value = "0", value_name = "TIME")]
    shutdown_delay: Time,
    /// The addresses of all instances of a shared agent, or a host name that resolves to them. An
    /// instance that has lost the cluster then fails /servingz while another one is ready.
    #[arg(long, requires = "shared", value_delimiter = ',', value_parser = peer, value_name = "HOST:PORT")]
    peers: Vec<String>,
    #[command(flatten)]
    args: AgentArgs,
}

impl AgentServeArgs {
    pub(super) async fn run(self, client: &ClientArgs) -> Result<ExitCode> {
        // `None` means that the agent is shared.
        let own_sandbox = self.sandbox.as_deref().filter(|_| !self.require_secret);
        let filter = self.args.log_filter.as_deref();
        log_to_stderr(
            self.args.log_format,
            filter.unwrap_or(own_sandbox.map_or(SHARED_LOG_FILTER, |_| "info")),
        )?;

        let mut stop = Stop::for_service()?;
        let config_with_addresses = Config {
            listen: self.listen,
            local_listen: self.local_listen,
            network: self.insecure_network,
            callers: if self.insecure_network {
                Callers::Anyone
            } else {
                Callers::OwnUser
            },
            ca_file: self.ca_file.clone(),
            peers: self.peers.clone(),
            ..Config::default()
        };
        let Some(sandbox) = own_sandbox else {
            return Box::pin(self.run_shared(client, config_with_addresses, stop)).await;
        };

        let (agent, exported) = self
            .args
            .start(client, sandbox, config_with_addresses)
            .await?;
        tracing::info!(
            calls = %agent.address(),
            local = %agent.local_address(),
            authority = %agent.certificate_file().display(),
            bundle = %agent.bundle_file().display(),
            "agent started; {} prints the variables for programs",
            hint!("agent env --sandbox SANDBOX")
        );
        let signal = stop.wait().await;
        Ok(self
            .stop(
                signal,
                stop,
                agent.shutdown(self.shutdown_grace.get()),
                exported,
            )
            .await)
    }

    async fn run_shared(
        &self,
        client: &ClientArgs,
        config_with_addresses: Config,
        mut stop: Stop,
    ) -> Result<ExitCode> {
        let proof = self
            .client_secret_file
            .as_ref()
            .or(self.args.identity_token_file.as_ref())
            .map(TokenFile::new);

        // Report an unreadable file now, and not at the first call to the cluster.
        if let Some(file) = &proof {
            file.read().map_err(|error| {
                usage(format!("{}: {error}", evermint_files::shown(file.path())))
            })?;
        }

        let login = AgentLogin {
            client_id: self.client_id.clone(),
            proof,
        };
        let connection = warning_of_missing_replicas(self.args.connection(client)?, client);
        let clients =
            SharedClients::new(connection, login).map_err(|error| usage(error.to_string()))?;
        let (config, exported) =
            self.args
                .config(client, self.sandbox.as_deref(), config_with_addresses)?;
        let agent = SharedAgent::start(config, clients, self.sandbox.clone())
            .await
            .map_err(explained)?;

        let signal = tokio::select! {
            signal = stop.wait() => signal,
            Err(refused) = log_in(&agent) => return Err(refused),
        };

        // Fail the probes first, so that load balancers stop sending calls before the listener
        // closes.
        let shutdown = async {
            agent.announce_stop();
            tokio::time::sleep(self.shutdown_delay.get()).await;
            agent.shutdown(self.shutdown_grace.get()).await
        };
        Ok(self.stop(signal, stop, shutdown, exported).await)
    }

    /// Waits for the graceful `shutdown`, unless a second signal arrives first.
    async fn stop(
        &self,
        signal: &str,
        mut stop: Stop,
        shutdown: impl Future<Output = bool>,
        exported: Exports,
    ) -> ExitCode {
        tracing::info!(signal, grace = %self.shutdown_grace, "stopping; a second signal stops immediately");
        tokio::select! {
            drained = shutdown => {
                if !drained {
                    tracing::warn!("running calls were aborted; --shutdown-grace gives them more time");
                }
                finish(exported).await;
                ExitCode::SUCCESS
            }
            signal = stop.wait() => {
                tracing::warn!(signal, "stopped immediately");
                ExitCode::FAILURE
            }
        }
    }
}

fn peer(text: &str) -> Result<String, &'static str> {
    match text.parse::<HostPattern>() {
        Ok(peer) if peer.port.is_some() && !peer.host.contains('*') => Ok(peer.to_string()),
        _ => Err("must be HOST:PORT"),
    }
}

/// Waits until the cluster has accepted or refused the credentials of a shared agent, and warns
/// periodically while no gateway responds.
async fn log_in(agent: &SharedAgent) -> Result<()> {
    let answer = loop {
        match timeout(LOGIN_WARNING_INTERVAL, agent.log_in()).await {
            Ok(answer) => break answer,
            Err(_) => tracing::warn!(
                "the agent is not ready: {}",
                agent.problem().unwrap_or_default()
            ),
        }
    };
    let advice = format!(
        "pass --client-id and --client-secret-file with the current secret of a client from {}",
        hint!("client create NAME --agent --out FILE")
    );
    answer.map_err(|error| advised(error.to_string(), advice))?;
    let [calls, local] = agent.addresses();
    let command = hint!("agent env --sandbox SANDBOX --url URL");
    tracing::info!(%calls, %local, "agent started; {command} prints the variables for programs");
    Ok(())
}
