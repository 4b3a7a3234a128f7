//! Scheduled backups. Each replica writes its own, at an interval and soon after an operator's
//! change, and copies them to `backup.remote`.
//!
//! A second task looks for the backups of another cluster in those places, which suggest that
//! this cluster started empty by accident.

mod directory;
mod name;
mod remote;
pub mod search;
mod slots;

use std::fs::{self, DirBuilder};
use std::os::unix::fs::{DirBuilderExt as _, MetadataExt as _};
use std::path::{Path, PathBuf};
use std::sync::{Arc, Mutex};
use std::time::Duration;

use anyhow::{Context, Result, ensure};
use evermint_core::apply::is_restarted;
use evermint_core::id::Position;
use evermint_core::port::StateView;
use evermint_core::state::State;
use evermint_core::time::CalendarMs;
use evermint_replica::{BackupSource, BackupStatus, DiskSpace, Node};
use evermint_report::words::counted;
use evermint_seal::Keyring;
use tokio::sync::watch;
use tokio::time::Instant;
use tokio_util::sync::CancellationToken;

use self::directory::Directory;
use self::name::{Backup, Kind};
use self::remote::Remote;
use crate::settings::Settings;

/// Time between a failed backup or upload and the next attempt.
const RETRY_AFTER: Duration = Duration::from_secs(60);

/// How long a backup waits for this replica to apply all writes that were acknowledged before it.
const CATCH_UP: Duration = Duration::from_secs(10);

/// Time between two looks at the directory and the state.
const LOOK_EVERY: Duration = Duration::from_secs(2);

/// Time from a change to its backup. A new provider has made its first mint by then.
const CHANGE_DELAY: Duration = Duration::from_secs(15);

/// Minimum time between two backups of changes.
const CHANGE_GAP: Duration = Duration::from_secs(60);

/// After a backup, one for a change waits this many times as long as that took. So constant changes
/// of a large state cost a fortieth of one core at most.
const CHANGE_GAP_FACTOR: u32 = 40;

/// What the backups of this replica record besides the state.
pub(crate) fn source(settings: &Settings, node: &Node) -> Result<BackupSource> {
    Ok(BackupSource {
        cluster: node.cluster_id(),
        settings: settings.shared_text()?,
    })
}

/// The scheduled backups of one replica.
#[derive(Clone)]
pub(crate) struct BackupSchedule {
    directory: Arc<Directory>,
    remote: Option<Remote>,
    data_dir: PathBuf,
    every: Duration,
    node: Node,
    writing: Arc<Mutex<()>>,
}

/// What the task that writes backups remembers. After a start, it saves and uploads once, since it
/// does not know what the last backup has, and the settings may have changed.
struct Progress {
    /// The newest change of an operator that is in a backup.
    saved: Option<Position>,
    /// When a change that is not saved gets its backup.
    change_due: Option<Instant>,
    /// The earliest time for a backup of a change.
    next_change: Instant,
    /// The earliest time for a regular backup.
    next_regular: Instant,
    newest: Option<CalendarMs>,
    is_uploaded: bool,
}

impl BackupSchedule {
    /// `None` if the settings turn backups off.
    pub(crate) fn new(
        settings: &Settings,
        node: &Node,
        keyring: &Arc<Keyring>,
    ) -> Result<Option<Self>> {
        let directory = Directory {
            path: settings.backup_path(),
            keep: settings.backup_keep,
            replica: node.identity().0,
            source: source(settings, node)?,
            keyring: Arc::clone(keyring),
        };
        Ok((settings.backup_keep > 0).then(|| Self {
            directory: Arc::new(directory),
            remote: Remote::new(settings),
            data_dir: settings.data_dir.clone(),
            every: settings.backup_every.get(),
            node: node.clone(),
            writing: Arc::default(),
        }))
    }

    /// Keeps `finding` up to date: whether this cluster started empty beside the backups of another
    /// one. That happens if they could not be seen at its first start. Never returns.
    pub(crate) async fn report_foreign(self, finding: watch::Sender<Option<String>>) {
        let (mut in_remote, mut list_at) = (None, Some(Instant::now()));
        loop {
            tokio::time::sleep(LOOK_EVERY).await;

            // A restored cluster is expected to find the backups of the one that it continues.
            let state = self.node.state();
            if state.meta.settings.is_none() || is_restarted(&state) {
                continue;
            }
            drop(state);

            // The task that writes backups reports a place that cannot be read. Requests to the
            // remote cost money, so they end with the first one that finds nothing.
            if let Some(remote) = &self.remote
                && list_at.is_some_and(|at| at <= Instant::now())
            {
                list_at = Some(Instant::now() + RETRY_AFTER);
                if let Ok(backups) = remote.list().await {
                    in_remote = self.describe_foreign(&remote.place, backups);
                    list_at = list_at.filter(|_| in_remote.is_some());
                }
            }
            let path = self.directory.path.clone();
            if let Ok(Ok(backups)) =
                tokio::task::spawn_blocking(move || directory::list(&path)).await
            {
                let place = self.directory.path.display().to_string();
                let found = self
                    .describe_foreign(&place, backups)
                    .or_else(|| in_remote.clone());
                if let (None, Some(found)) = (finding.send_replace(found.clone()), found) {
                    tracing::error!("{found}");
                }
            }
        }
    }

    fn describe_foreign(&self, place: &str, backups: Vec<Backup>) -> Option<String> {
        let foreign = self.directory.foreign(backups, self.node.wall());
        Some(format!(
            "this cluster started empty, but {place} has {} of another cluster; the newest is {}",
            counted(foreign.len(), "backup", "backups"),
            foreign.last()?.name
        ))
    }

    /// Writes and uploads a backup whenever one is due, until `stop`. A replica that is alone then
    /// saves its last changes, because no other one will.
    pub(crate) async fn run(self, stop: CancellationToken) {
        let changed_before = self.node.state().meta.changed;
        let delay = slots::start_delay(self.directory.replica, self.every, &self.node.state());
        let mut progress = Progress {
            saved: None,
            change_due: None,
            next_change: Instant::now(),
            next_regular: Instant::now() + delay,
            newest: None,
            is_uploaded: false,
        };
        let repeat = async {
            loop {
                let step = self.step(&mut progress).await;
                let problem = step.as_ref().err().map(|error| format!("{error:#}"));
                if let Some(error) = &problem {
                    tracing::error!(error, "a scheduled backup has failed");
                }
                self.node.report_backups(BackupStatus {
                    newest: progress.newest,
                    problem: problem.unwrap_or_default(),
                });
                tokio::time::sleep(step.unwrap_or(RETRY_AFTER.min(self.every))).await;
            }
        };
        stop.run_until_cancelled::<_>(repeat).await;

        let state = self.node.state();
        if state.replicas.len() == 1
            && state.meta.changed != progress.saved.unwrap_or(changed_before)
            && let Err(error) = self.save(state, Kind::Change).await
        {
            tracing::error!(error = format!("{error:#}"), "the last backup has failed");
        }
    }

    /// Does what is due. Returns the time until the next step.
    async fn step(&self, progress: &mut Progress) -> Result<Duration> {
        let (directory, now) = (Arc::clone(&self.directory), self.node.wall());
        let own = tokio::task::spawn_blocking(move || directory.own(now)).await??;
        progress.newest = own.last().map(|backup| backup.date);

        let regular = own
            .iter()
            .rfind(|backup| backup.kind == Kind::Regular && backup.date <= now);
        let next = regular.map(|last| slots::next(self.directory.replica, self.every, last.date));
        let until_regular = next.map_or(Duration::ZERO, |next| next.since(now)).max(
            progress
                .next_regular
                .saturating_duration_since(Instant::now()),
        );

        if progress.saved != Some(self.node.state().meta.changed) {
            let due = progress.next_change.max(Instant::now() + CHANGE_DELAY);
            progress.change_due.get_or_insert(due);
        }
        let is_change_due = progress.change_due.is_some_and(|due| due <= Instant::now());
        if until_regular.is_zero() {
            self.write(Kind::Regular, progress).await?;
        } else if is_change_due {
            self.write(Kind::Change, progress).await?;
        }

        if let Some(remote) = &self.remote
            && !progress.is_uploaded
            && progress.newest.is_some()
        {
            remote.upload(&self.directory.path).await?;
            progress.is_uploaded = true;
        }
        Ok(until_regular.clamp(LOOK_EVERY / 4, LOOK_EVERY))
    }

    /// Does nothing while this replica cannot catch up with a leader. Other checks report that.
    async fn write(&self, kind: Kind, progress: &mut Progress) -> Result<()> {
        match self.node.read_index().await {
            Ok(position) if self.node.reached(position, CATCH_UP).await => {}
            Ok(_) | Err(_) => return Ok(()),
        }

        let (state, began) = (self.node.state(), Instant::now());
        let changed = state.meta.changed;
        self.save(state, kind).await?;

        let gap = if kind == Kind::Change {
            CHANGE_GAP
        } else {
            Duration::ZERO
        };
        progress.next_change = Instant::now() + gap.max(began.elapsed() * CHANGE_GAP_FACTOR);
        (progress.saved, progress.change_due) = (Some(changed), None);
        (progress.newest, progress.is_uploaded) = (Some(self.node.wall()), false);
        Ok(())
    }

    async fn save(&self, state: Arc<State>, kind: Kind) -> Result<()> {
        let schedule = self.clone();
        let path = tokio::task::spawn_blocking(move || {
            // A backup that was cut off by a stop may still be writing the same temporary file.
            let _writing = schedule.writing.lock();
            schedule.prepare_directory()?;
            schedule.directory.write(&state, kind, schedule.node.wall())
        });
        let path = path.await.context("the backup was aborted")??;
        tracing::info!(path = %path.display(), "made a scheduled backup");
        Ok(())
    }

    /// Creates the default directory, and keeps backups from taking the room that the store needs.
    /// Any other directory has to exist, because it may be on a disk that is not mounted. Blocks.
    fn prepare_directory(&self) -> Result<()> {
        let path = &self.directory.path;
        if path.starts_with(&self.data_dir) {
            let created = DirBuilder::new().recursive(true).mode(0o700).create(path);
            created.with_context(|| format!("cannot create {}", path.display()))?;
        }

        let device = |path: &Path| fs::metadata(path).ok().map(|found| found.dev());
        ensure!(
            device(path) != device(&self.data_dir)
                || DiskSpace::measure(path)?.free > 2 * self.node.disk_bytes(),
            "the disk of {} has no room for a backup beside the store",
            path.display()
        );
        Ok(())
    }
}
