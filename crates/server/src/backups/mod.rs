//! Scheduled backups. Each replica that has a backup directory in its settings writes its own.
//!
//! A second task looks for the backups of another cluster in that directory, which suggest that
//! this cluster started empty by accident.

mod directory;
mod slots;

use std::sync::Arc;
use std::time::Duration;

use anyhow::{Context, Result, ensure};
use evermint_core::apply::is_restarted;
use evermint_core::port::StateView;
use evermint_core::time::CalendarMs;
use evermint_replica::Node;
use evermint_report::words::counted;
use evermint_seal::Keyring;
use tokio::sync::watch;
use tokio_util::sync::CancellationToken;

use self::directory::Directory;
use crate::settings::Settings;

/// Time between a failed backup and the next attempt.
const RETRY_AFTER: Duration = Duration::from_secs(60);

/// How long a backup waits for this replica to apply all writes that were acknowledged before it.
const CATCH_UP: Duration = Duration::from_secs(10);

/// Time between two searches for the backups of other clusters.
const SEARCH_EVERY: Duration = Duration::from_secs(2);

/// The scheduled backups of one replica.
#[derive(Clone)]
pub(crate) struct BackupSchedule {
    directory: Arc<Directory>,
    every: Duration,
    node: Node,
}

impl BackupSchedule {
    /// `None` if the settings name no directory.
    pub(crate) fn new(settings: &Settings, node: &Node, keyring: &Arc<Keyring>) -> Option<Self> {
        let directory = Directory::new(
            settings.backup_directory.clone()?,
            settings.backup_keep,
            node.cluster_id(),
            node.identity().0,
            Arc::clone(keyring),
        );
        Some(Self {
            directory: Arc::new(directory),
            every: settings.backup_every.get(),
            node: node.clone(),
        })
    }

    /// Keeps `finding` up to date: whether this cluster started empty beside the backups of another
    /// one. That is what happens when all data directories are lost and the replicas may bootstrap
    /// a cluster. Never returns.
    pub(crate) async fn report_foreign(self, finding: watch::Sender<Option<String>>) {
        loop {
            let schedule = self.clone();
            let found = tokio::task::spawn_blocking(move || schedule.describe_foreign()).await;

            // Errors are ignored here, because the task that writes backups reports a directory
            // that cannot be read.
            if let Ok(Ok(found)) = found {
                let before = finding.send_replace(found.clone());
                if let (None, Some(found)) = (before, found) {
                    tracing::error!("{found}");
                }
            }
            tokio::time::sleep(SEARCH_EVERY).await;
        }
    }

    /// Describes the other cluster's backups, if there are any and this cluster was not restored.
    /// Blocks.
    fn describe_foreign(&self) -> Result<Option<String>> {
        let state = self.node.state();

        // A restored cluster is expected to find the backups of the one that it continues.
        if state.meta.settings.is_none() || is_restarted(&state) {
            return Ok(None);
        }
        let foreign = self.directory.foreign(&state)?;
        Ok(foreign.last().map(|newest| {
            format!(
                "this cluster started empty, but {} has {} of another cluster; the newest is {}",
                self.directory.path().display(),
                counted(foreign.len(), "backup", "backups"),
                newest.name
            )
        }))
    }

    /// Writes a backup whenever one is due, until `stop`.
    pub(crate) async fn run(self, stop: CancellationToken) {
        let mut wait = Duration::ZERO;
        let mut delay = slots::start_delay(self.node.identity().0, self.every, &self.node.state());
        loop {
            let next = async {
                tokio::time::sleep(wait).await;
                self.step(std::mem::take(&mut delay)).await
            };
            let Some(step) = stop.run_until_cancelled(next).await else {
                return;
            };
            wait = match step {
                Ok(wait) => wait,
                Err(error) => {
                    tracing::error!(
                        error = format!("{error:#}"),
                        "cannot make a scheduled backup"
                    );
                    RETRY_AFTER
                }
            };
        }
    }

    /// Writes a backup if one is due, unless there is a `delay` first. Returns the time until the
    /// next step.
    async fn step(&self, delay: Duration) -> Result<Duration> {
        let now = self.node.wall();
        let (directory, state) = (Arc::clone(&self.directory), self.node.state());
        let own = tokio::task::spawn_blocking(move || directory.own(&state, now)).await?;
        let newest = own.map(|all| all.last().map(|backup| backup.date));
        let newest = match newest {
            Ok(Some(newest)) if now < self.next_after(newest) => {
                self.report(Some(newest), String::new());
                return Ok(self.next_after(newest).since(now).min(self.every));
            }
            Ok(newest) if !delay.is_zero() => {
                self.report(newest, String::new());
                return Ok(delay);
            }
            newest => newest.unwrap_or_default(),
        };

        match self.write(now).await {
            Ok(()) => {
                self.report(Some(now), String::new());
                let finished = self.node.wall();
                Ok(self.next_after(finished).since(finished))
            }
            Err(error) => {
                self.report(newest, format!("{error:#}"));
                Err(error)
            }
        }
    }

    fn next_after(&self, previous: CalendarMs) -> CalendarMs {
        slots::next(self.node.identity().0, self.every, previous)
    }

    async fn write(&self, now: CalendarMs) -> Result<()> {
        let position = self.node.read_index().await?;
        ensure!(
            self.node.reached(position, CATCH_UP).await,
            "this replica is behind the leader"
        );

        let state = self.node.state();
        let directory = Arc::clone(&self.directory);
        let path = tokio::task::spawn_blocking(move || directory.write(&state, now));
        let path = path.await.context("the backup was aborted")??;
        tracing::info!(path = %path.display(), "made a scheduled backup");
        Ok(())
    }

    fn report(&self, newest: Option<CalendarMs>, problem: String) {
        let backups = evermint_replica::BackupStatus { newest, problem };
        self.node.report_backups(backups);
    }
}
