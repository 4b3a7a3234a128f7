//! Health checks for background work and for things that can expire.
//!
//! Each check is a series of the metric `evermint_check_status`, a finding of `evermint doctor`,
//! and a row in `docs/guides/alerts.md`. A *finding* is the text that describes a problem; a check
//! without one has passed. Checks that need the disk or a history use the samples that
//! `Monitor::run` collects. The others are computed when they are requested.

mod certificates;
mod comparison;
mod connections;
pub(crate) mod identities;
mod incidents;
pub(crate) mod lost_grants;
mod memory;
pub(crate) mod shared_settings;
mod state;

use std::collections::VecDeque;
use std::path::Path;
use std::sync::{Arc, Mutex, MutexGuard};
use std::time::{Duration, Instant};

use evermint_core::id::Position;
use evermint_core::port::StateView as _;
use evermint_core::suggest;
use evermint_gateway::{AdminToken, RaftStatus};
use evermint_metrics::total;
use evermint_minter::HttpMinter;
use evermint_proto::v1::ClusterCheck;
use evermint_replica::{DiskSpace, Node};
use evermint_runtime::{external_file, lock};
use evermint_seal::Keyring;
use tokio::sync::watch;
use tokio_util::sync::CancellationToken;

use self::certificates::Certificates;
use self::comparison::Comparison;
use self::memory::Memory;
use crate::settings::Settings;
use crate::telemetry::audit_export::Exported;
use crate::telemetry::metered;

/// Interval between two samples.
const SAMPLE_EVERY: Duration = Duration::from_secs(2);

/// Samples of the API's counters that are kept: five minutes.
const SAMPLES_KEPT: usize = 150;

/// Minimum number of failed calls in that time for a warning. Fewer can result from a normal
/// election or restart.
const FAILURES_MIN: f64 = 10.0;

/// The share of all calls that may fail without a warning.
const FAILURE_RATIO_MAX: f64 = 0.05;

/// A disk should have this many bytes free, besides the room for a second copy of the store.
const SPARE_BYTES: u64 = 128 << 20;

/// How much later than planned a backup may be.
const BACKUP_DELAY_MAX: Duration = Duration::from_secs(600);

/// The time within which deleted secrets should be erased: the longest batching delay, plus time
/// for the erasure itself.
const ERASURE_MAX: Duration = Duration::from_secs(90 * 60);

/// The parts of a replica that its checks, probes and metrics look at, and their findings.
pub(crate) struct Monitor {
    pub(crate) node: Node,
    pub(crate) raft: watch::Receiver<RaftStatus>,
    pub(crate) settings: Settings,
    pub(crate) keyring: Arc<Keyring>,
    pub(crate) minter: Arc<HttpMinter>,
    pub(crate) admin_token: Option<AdminToken>,
    pub(crate) mints: metered::Metrics,
    pub(crate) api: evermint_gateway::Metrics,
    /// The limit of the API's connections.
    pub(crate) connections_max: usize,
    pub(crate) export: Option<Exported>,
    /// Cancelled when the replica stops, or has announced that it will.
    pub(crate) stop: CancellationToken,
    pub(crate) samples: Mutex<Samples>,
    pub(crate) hosts: Arc<Comparison>,
    pub(crate) shared_settings: Arc<Comparison>,
    /// The finding of the check `foreign-backups`, which the backup task sets.
    pub(crate) foreign_backups: watch::Sender<Option<String>>,
}

/// The measurements that need disk access, or a history.
#[derive(Default)]
pub(crate) struct Samples {
    pub(crate) certificates: Certificates,
    pub(crate) space: Option<DiskSpace>,
    store_bytes: u64,
    memory: Option<Memory>,
    /// Calls that succeeded, calls that did not, and dropped connections; the newest last.
    counters: VecDeque<[f64; 3]>,
    /// The oldest deletion that is not erased, and when it was seen.
    deleted: Option<(Position, Instant)>,
}

impl Monitor {
    /// Takes samples forever.
    pub(crate) async fn run(self: Arc<Self>) {
        tokio::join!(
            self.keep_sampling(),
            self.watch_certificates(),
            self.watch_backup_directory()
        );
    }

    /// Separate from the other samples, because the files may hang.
    async fn watch_certificates(&self) {
        loop {
            let certificates = Certificates::read(&self.settings, &self.node.state()).await;
            self.samples()
                .certificates
                .update(certificates, self.node.wall());
            tokio::time::sleep(SAMPLE_EVERY).await;
        }
    }

    /// Makes a hanging directory an incident. The backups themselves report every other problem.
    async fn watch_backup_directory(&self) {
        while let Some(directory) = &self.settings.backup_directory {
            let path = directory.clone();
            let _ = external_file::access(directory, move || std::fs::read_dir(path).is_ok()).await;
            tokio::time::sleep(SAMPLE_EVERY).await;
        }
    }

    async fn keep_sampling(self: &Arc<Self>) {
        loop {
            let monitor = Arc::clone(self);
            if let Err(error) = tokio::task::spawn_blocking(move || monitor.sample()).await {
                tracing::error!(%error, "cannot check this replica");
            }
            tokio::time::sleep(SAMPLE_EVERY).await;
        }
    }

    pub(crate) fn samples(&self) -> MutexGuard<'_, Samples> {
        lock(&self.samples)
    }

    /// Takes one sample. Blocks.
    fn sample(&self) {
        let state = self.node.state();
        let disk = (
            DiskSpace::measure(&self.settings.data_dir).ok(),
            self.node.disk_bytes(),
        );
        let (calls, dropped) = (&self.api.requests, &self.api.dropped_connections);
        let memory = Memory::measure(Path::new("/"), &state);

        let mut samples = self.samples();
        (samples.space, samples.store_bytes) = disk;
        samples.memory = memory;

        samples.counters.push_back([
            total(calls, "ok"),
            total(calls, "failed") + total(calls, "limited"),
            total(dropped, "limit") + total(dropped, "accept"),
        ]);
        if samples.counters.len() > SAMPLES_KEPT {
            samples.counters.pop_front();
        }

        let oldest = samples
            .deleted
            .or(Some((state.meta.destroyed, Instant::now())));
        samples.deleted = oldest.filter(|(position, _)| *position > self.node.erased());
    }

    /// Runs all checks.
    pub(crate) fn checks(&self) -> Vec<ClusterCheck> {
        let export = self.export.as_ref().and_then(Exported::problem);
        let mut checks = self.sampled();
        checks.extend(self.samples().certificates.peer_check.clone());
        checks.push(shared_settings::check(&self.shared_settings));
        checks.push(connections::check(
            usize::try_from(self.api.open_connections.get()).unwrap_or_default(),
            self.connections_max,
            self.node.state().replicas.len(),
        ));
        checks.push(lost_grants::check(&self.node.state(), self.node.now()));
        checks.push(identities::check(&self.hosts));
        checks.push(identities::waiting_key(&self.node.state()));
        checks.push(critical(
            "backups",
            self.backup_problem(),
            "check `backup.directory` and `backup.remote`; the replica tries again every minute",
        ));
        checks.push(critical(
            "foreign-backups",
            self.foreign_backups.borrow().clone(),
            "if that cluster's data was lost, restore the newest backup that any replica has (docs/guides/operations.md); \
             otherwise, move its backups away",
        ));
        checks.push(critical(
            "audit-export",
            export,
            "restore the target of `audit.export` before the cluster drops the records",
        ));
        checks.extend(incidents::checks());
        checks.extend(state::checks(&self.node.state(), self.node.now()));
        checks
    }

    /// The checks that are based on the samples.
    fn sampled(&self) -> Vec<ClusterCheck> {
        let samples = self.samples();
        let [first, last] = [samples.counters.front(), samples.counters.back()]
            .map(|c| c.copied().unwrap_or_default());
        let [good, bad, dropped] = std::array::from_fn(|n| last[n] - first[n]);
        let is_failing = bad >= FAILURES_MIN && bad > FAILURE_RATIO_MAX * (good + bad);

        let low = samples
            .space
            .filter(|space| space.free < samples.store_bytes + SPARE_BYTES);
        let late = samples
            .deleted
            .filter(|(_, since)| since.elapsed() > ERASURE_MAX);

        vec![
            samples.certificates.check(self.node.wall()),
            warning(
                "disk",
                low.map(|space| format!("only {} MiB are free", space.free >> 20)),
                "free or add disk space; a replica with a full disk cannot mint",
            ),
            memory::check(samples.memory),
            warning(
                "api",
                is_failing.then(|| {
                    format!(
                        "{bad} of {} calls failed or hit a limit in the last 5 minutes",
                        good + bad
                    )
                }),
                "the metric evermint_api_requests_total names the methods; the other findings may name the cause",
            ),
            warning(
                "connections",
                (dropped > 0.0)
                    .then(|| format!("{dropped} connections were dropped in the last 5 minutes")),
                "the log names the address: list a proxy in `api.trusted_proxies`, or raise `limit.connections` and the limit of open files",
            ),
            warning(
                "erasure",
                late.map(|_| "deleted secrets have not been erased for 90 minutes".to_owned()),
                "the log says why the purge fails; it needs room for a copy of the state",
            ),
        ]
    }

    fn backup_problem(&self) -> Option<String> {
        let backups = self.node.backups();
        if !backups.problem.is_empty() {
            return Some(backups.problem);
        }
        let age = self.node.wall().since(backups.newest?);
        (age > self.settings.backup_every.get() + BACKUP_DELAY_MAX)
            .then(|| format!("the newest backup is {} minutes old", age.as_secs() / 60))
    }
}

fn warning(name: &str, finding: Option<String>, remedy: &str) -> ClusterCheck {
    ClusterCheck {
        name: name.to_owned(),
        remedy: finding.as_ref().map_or("", |_| remedy).to_owned(),
        finding: finding.unwrap_or_default(),
        critical: false,
    }
}

fn critical(name: &str, finding: Option<String>, remedy: &str) -> ClusterCheck {
    ClusterCheck {
        critical: finding.is_some(),
        ..warning(name, finding, remedy)
    }
}
