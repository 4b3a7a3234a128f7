//! Starts, finds and stops the process of the personal replica, the single local replica that
//! `evermint up` runs in the background.
//!
//! The replica writes its process ID and addresses to `process.json` in its directory, and later
//! commands find it there. A replica that was started with `evermint serve` in the same directory
//! has no such record: it can be used, but not stopped from here.

use std::fs::{self, File, OpenOptions};
use std::os::unix::fs::{FileExt as _, OpenOptionsExt as _};
use std::os::unix::process::CommandExt as _;
use std::path::PathBuf;
use std::process::{Command, ExitCode, Stdio};
use std::time::{Duration, Instant};

use anyhow::{Context as _, Result, anyhow, bail, ensure};
use evermint_cli::common::gateways::{ClientArgs, Gateways};
use evermint_cli::context::personal as context;
use evermint_cli::personal::{ReplicaDirectory, is_locked};
use evermint_process::duration::Time;
use evermint_process::exit::advised;
use evermint_proto::v1;
use evermint_server::settings::Settings;
use rustix::process::{Pid, Signal, kill_process};
use serde::{Deserialize, Serialize};
use tokio::time::sleep;

/// After a crash, a replica rebuilds its store before it listens.
const START_TIMEOUT: Duration = Duration::from_secs(60);

/// A replica finishes its running mints before it exits, which can take three minutes.
const STOP_TIMEOUT: Duration = Duration::from_secs(200);

const POLL_INTERVAL: Duration = Duration::from_millis(50);

/// Most lines of the log that an error repeats.
const LOG_LINES_MAX: usize = 10;

/// The URLs at which a replica listens.
#[derive(Clone, Deserialize, Serialize)]
pub(super) struct Addresses {
    /// Its API.
    pub(super) gateway: String,
    /// Its web console. Unknown for a replica that was started with `serve`.
    pub(super) console: Option<String>,
}

/// The content of `process.json`. The replica keeps that file locked, so a process ID from before a
/// reboot is never trusted.
#[derive(Deserialize, Serialize)]
struct Record {
    pid: u32,
    /// `None` until the replica listens.
    addresses: Option<Addresses>,
}

impl Record {
    fn path(replica: &ReplicaDirectory) -> PathBuf {
        replica.path.join("process.json")
    }

    fn read_if_running(replica: &ReplicaDirectory) -> Option<Self> {
        let path = Self::path(replica);
        if !is_locked(&path) {
            return None;
        }
        serde_json::from_slice(&fs::read(path).ok()?).ok()
    }

    /// Each record is longer than the one before, so it overwrites that completely.
    fn write(file: &File, addresses: Option<Addresses>) -> Result<()> {
        let record = Self {
            pid: std::process::id(),
            addresses,
        };
        Ok(file.write_all_at(&serde_json::to_vec(&record)?, 0)?)
    }
}

fn log_path(replica: &ReplicaDirectory) -> PathBuf {
    replica.path.join("replica.log")
}

/// Runs the replica in this process. Once it listens, its addresses go into the record and into the
/// user's context, from which other commands take them.
pub(super) async fn serve(replica: &ReplicaDirectory, settings: Settings) -> Result<ExitCode> {
    let path = Record::path(replica);
    ensure!(!is_locked(&path), "the local replica is already running");
    let file = File::create(&path).with_context(|| format!("cannot write {}", path.display()))?;
    file.lock()?;
    Record::write(&file, None)?;

    Box::pin(evermint_server::serve::run_with(settings, |running| {
        let gateway = format!("http://{}", running.api_addr);
        context::register(replica, &gateway)?;

        let console = Some(format!("http://{}", running.admin_addr));
        Record::write(&file, Some(Addresses { gateway, console }))
    }))
    .await
}

/// The command that runs this program as the replica. It passes no options: the replica reads them
/// from the settings file, in which paths are relative to its directory. `options` are the names of
/// the flags of `up`.
fn command(replica: &ReplicaDirectory, options: &[String]) -> Result<Command> {
    let mut command = Command::new(std::env::current_exe()?);
    command
        .args(["up", "--prepared"])
        .current_dir(&replica.path)
        .stdin(Stdio::null());

    // A variable would override the flag that was just saved.
    for name in options {
        command.env_remove(format!("EVERMINT_{}", name.to_uppercase()));
    }
    Ok(command)
}

/// Replaces this process with the replica. Returns only if that fails.
pub(super) fn become_replica(replica: &ReplicaDirectory, options: &[String]) -> anyhow::Error {
    match command(replica, options) {
        Ok(mut command) => command.arg("--foreground").exec().into(),
        Err(error) => error,
    }
}

/// Starts the replica in the background, and waits until it serves. `options` are the names of the
/// flags of `up`. The log of the previous run is kept as `replica.log.1`.
pub(super) async fn start(replica: &ReplicaDirectory, options: &[String]) -> Result<Addresses> {
    let path = log_path(replica);
    if path.exists() {
        fs::rename(&path, path.with_added_extension("1"))?;
    }
    let log = OpenOptions::new()
        .create(true)
        .append(true)
        .mode(0o600)
        .open(&path);
    let log = log.with_context(|| format!("cannot write {}", path.display()))?;

    let mut child = command(replica, options)?
        .stdout(log.try_clone()?)
        .stderr(log)
        .spawn()
        .context("cannot start the replica")?;
    wait_until_ready(replica, || match child.try_wait()? {
        Some(status) => bail!(
            "the local replica did not start ({status}); {} ends with:{}",
            path.display(),
            last_words(replica)
        ),
        None => Ok(Record::read_if_running(replica).and_then(|record| record.addresses)),
    })
    .await
}

/// The replica's final error, or else the end of its log.
fn last_words(replica: &ReplicaDirectory) -> String {
    let log = fs::read_to_string(log_path(replica)).unwrap_or_default();
    let lines: Vec<_> = log.lines().collect();

    let error = lines.iter().rposition(|line| line.starts_with("error"));
    let first = error.unwrap_or(lines.len().saturating_sub(LOG_LINES_MAX));
    format!("\n  {}", lines[first..].join("\n  "))
}

/// Waits for a replica that another command has started, which may have been `serve`. Returns
/// `None` if it is not running, or was just shutting down.
pub(super) async fn wait_for_running(
    replica: &ReplicaDirectory,
    settings: &Settings,
) -> Result<Option<Addresses>> {
    let gateway =
        context::gateway(replica)?.unwrap_or_else(|| format!("http://{}", settings.api_listen));
    let presumed = Addresses {
        gateway,
        console: None,
    };

    let ready = wait_until_ready(replica, || {
        ensure!(replica.is_running(), "the local replica is not running");
        Ok(Record::read_if_running(replica)
            .map_or_else(|| Some(presumed.clone()), |record| record.addresses))
    })
    .await;
    if replica.is_running() {
        ready.map(Some)
    } else {
        Ok(None)
    }
}

/// Waits until the replica serves requests. `locate` returns its addresses once it listens. Until
/// then, its port may belong to another program, which must not get the admin token.
async fn wait_until_ready(
    replica: &ReplicaDirectory,
    mut locate: impl FnMut() -> Result<Option<Addresses>>,
) -> Result<Addresses> {
    let deadline = Instant::now() + START_TIMEOUT;
    let mut problem = anyhow!("it is not listening yet");

    while Instant::now() < deadline {
        if let Some(addresses) = locate()? {
            match check_ready(replica, &addresses).await {
                Ok(()) => return Ok(addresses),
                Err(error) => problem = error,
            }
        }
        sleep(POLL_INTERVAL).await;
    }

    Err(advised(
        format!(
            "the local replica is running, but is not ready after {START_TIMEOUT:?}: {problem}"
        ),
        format!(
            "read {}, or repeat `evermint up` to keep waiting",
            log_path(replica).display()
        ),
    ))
}

fn connect(replica: &ReplicaDirectory, addresses: &Addresses) -> Result<Gateways> {
    Gateways::new(&ClientArgs {
        gateway: vec![addresses.gateway.clone()],
        admin_token_file: Some(replica.admin_token_file()),
        deadline: Time::secs(5),
        ..ClientArgs::default()
    })
}

/// The version of the program that the replica was started from.
pub(super) async fn running_version(
    replica: &ReplicaDirectory,
    addresses: &Addresses,
) -> Result<String> {
    let request = v1::GetClusterStatusRequest::default();
    Ok(connect(replica, addresses)?.read(request).await?.version)
}

/// Succeeds if the replica is healthy and serves a read with the admin token.
async fn check_ready(replica: &ReplicaDirectory, addresses: &Addresses) -> Result<()> {
    let gateways = connect(replica, addresses)?;
    evermint_cli::cluster::health::check(&gateways, String::new()).await?;

    let request = v1::ListProvidersRequest {
        all_workspaces: true,
        page_size: 1,
        ..Default::default()
    };
    gateways.read(request).await.map(drop)
}

/// Stops the replica if it is running. It is never killed, because that could lose a refresh token
/// in flight.
pub(super) async fn stop(replica: &ReplicaDirectory) -> Result<()> {
    let Some(record) = Record::read_if_running(replica) else {
        if replica.is_running() {
            return Err(advised(
                format!(
                    "the replica in {} was started with `evermint serve`",
                    replica.path.display()
                ),
                "stop it where it was started; after that, `evermint up` and `evermint down` manage it",
            ));
        }
        return Ok(());
    };

    let pid =
        Pid::from_raw(record.pid.try_into()?).context("the replica has recorded no process ID")?;
    kill_process(pid, Signal::TERM)
        .with_context(|| format!("cannot stop process {}", record.pid))?;

    let deadline = Instant::now() + STOP_TIMEOUT;
    while is_locked(&Record::path(replica)) || replica.is_running() {
        if Instant::now() > deadline {
            return Err(advised(
                format!(
                    "the local replica (process {}) has not stopped after {STOP_TIMEOUT:?}",
                    record.pid
                ),
                "run `evermint down` again to stop it without waiting for its mints",
            ));
        }
        sleep(POLL_INTERVAL).await;
    }
    Ok(())
}
