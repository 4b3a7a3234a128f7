//! `evermint serve`: runs one replica until it receives a signal.

use std::path::{Path, PathBuf};
use std::process::ExitCode;

use anyhow::{Result, anyhow};
use evermint_process::logs::log_to_stderr;
use evermint_process::stop::Stop;
use evermint_process::{memory, proxies};

use crate::settings::{Layer, Settings};
use crate::wire::RunningReplica;

const EXAMPLES: &str = "\
Every setting can be given in a TOML file (--config), in the environment, and as a flag; a flag
overrides the environment, which overrides the file. --api-listen is `listen` under [api] in the file.

For a personal replica, `evermint up` is simpler.

Examples:
  evermint cluster init --kek-out kek --admin-token-out admin-token
  evermint serve --kek-file kek --admin-token-file admin-token --insecure-loopback
      A cluster of one replica, on loopback, in plain text. The first command is needed once.
  evermint serve --peers a:7444,b:7444,c:7444 --bootstrap-expect 3 --config evermint.toml
      One of three replicas; the same command on each host, for the first start and all later ones.

SIGTERM or SIGINT stops it when its running mints have finished, after 3 minutes at most; a second
signal stops it immediately. SIGHUP is ignored: the replica notices a replaced TLS certificate or a
rotated audit file by itself.";

#[allow(missing_docs, reason = "clap would show it as help")]
#[derive(clap::Args, Debug)]
#[command(after_help = EXAMPLES)]
pub struct ServeArgs {
    /// TOML file with settings.
    #[arg(long, env = "EVERMINT_CONFIG", value_name = "FILE")]
    config: Option<PathBuf>,
    #[command(flatten)]
    layer: Layer,
}

impl ServeArgs {
    /// The file that `--config` names.
    pub fn config_file(&self) -> Option<&Path> {
        self.config.as_deref()
    }

    /// Reads the settings from the arguments, the environment and the file.
    pub fn settings(self) -> Result<Settings> {
        Settings::load(self.layer, self.config.as_deref())
    }

    /// Like [`settings`](Self::settings), but ignores `--config` and reads `file` instead.
    pub fn settings_over(self, file: Option<&Path>) -> Result<Settings> {
        Settings::load(self.layer, file)
    }
}

/// Runs a replica until SIGTERM or SIGINT.
pub async fn run(args: ServeArgs) -> Result<ExitCode> {
    run_with(args.settings()?, |_| Ok(())).await
}

/// Like [`run`], but calls `listening` as soon as the replica has opened its ports.
pub async fn run_with(
    settings: Settings,
    listening: impl FnOnce(&RunningReplica) -> Result<()>,
) -> Result<ExitCode> {
    log_to_stderr(
        settings.log_format,
        &without_heartbeats(&settings.log_filter),
    )?;
    #[cfg(feature = "failpoints")]
    tracing::warn!("{}", evermint_failpoint::MARK);

    let mut stop = Stop::for_service()?;
    settings.check()?;

    memory::no_core_dumps()?;
    if settings.memory_lock {
        memory::lock()?;
    }

    if let Some(unused) = proxies::unused(&settings.issuers_proxies, "issuers.proxies") {
        tracing::warn!("{unused}");
    }
    for warning in settings.address_warnings() {
        tracing::warn!("{warning}");
    }
    for exposure in settings.exposures() {
        tracing::warn!("INSECURE: {exposure}: any program that reaches it can read all secrets");
    }
    for endpoint_override in &settings.issuers_endpoint_overrides {
        tracing::warn!(%endpoint_override, "FOR TESTS: an issuer is replaced by a server on this host");
    }

    let data_dir = settings.data_dir.display().to_string();
    let shutdown_delay = settings.shutdown_delay.get();

    // A new replica waits for its peers, which may only be started after it.
    if evermint_replica::Node::is_new(&settings.data_dir) {
        tell_systemd_of_start();
    }
    let starting = Box::pin(RunningReplica::start(settings));
    let mut replica = tokio::select! {
        started = starting => started?,
        signal = stop.wait() => return Err(anyhow!("stopped by {signal} while it was starting")),
    };

    let (id, session) = evermint_core::port::StateView::identity(&replica.node);
    tracing::info!(
        replica = id.0,
        session = %session,
        api = %replica.api_addr,
        peer = %replica.peer_addr,
        data_dir,
        version = env!("CARGO_PKG_VERSION"),
        "replica started"
    );
    listening(&replica)?;
    tell_systemd_of_start();

    let failure = tokio::select! {
        failure = replica.failed() => Some(failure),
        signal = stop.wait() => {
            tracing::info!(signal, "stopping; a second signal stops immediately");
            None
        }
    };

    // During the delay, the replica keeps serving but reports that it is not ready, so that load
    // balancers can react.
    let shutdown = async {
        if failure.is_none() && !shutdown_delay.is_zero() {
            replica.announce_stop();
            tokio::time::sleep(shutdown_delay).await;
        }
        replica.shutdown().await
    };
    let drained = tokio::select! {
        drained = shutdown => drained,
        signal = stop.wait() => {
            tracing::warn!(signal, "stopped immediately");
            return Ok(ExitCode::FAILURE);
        }
    };

    match failure {
        Some(failure) => return Err(failure),
        None if drained => tracing::info!("replica stopped"),
        None => tracing::warn!(
            "replica stopped with mints in flight; it settles them when it starts again"
        ),
    }
    Ok(ExitCode::SUCCESS)
}

/// Ends the wait of a unit with `Type=notify`. It does not wait for a majority, which would block the
/// boot of the first host after an outage.
fn tell_systemd_of_start() {
    if let Err(error) = sd_notify::notify(&[sd_notify::NotifyState::Ready]) {
        tracing::warn!(%error, "cannot tell systemd that the replica has started");
    }
}

/// openraft logs each heartbeat at the level `info`, ten times a second. A filter has to name it to
/// get those lines.
fn without_heartbeats(filter: &str) -> String {
    let is_info = filter
        .split(',')
        .any(|part| part.eq_ignore_ascii_case("info"));
    if is_info && !filter.contains("openraft") {
        format!("{filter},openraft::core::raft_core=warn")
    } else {
        filter.to_owned()
    }
}
