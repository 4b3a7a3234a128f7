//! Scheduled backups: each replica with a directory for them writes its own.
//!
//! A backup gets its final name only after it was written, synced and read back. So every file with such a
//! name is complete, and old ones are deleted only when there is a new one.

use std::fs::{self, File, OpenOptions};
use std::io::{BufReader, ErrorKind, Write};
use std::os::unix::fs::OpenOptionsExt;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;

use anyhow::{Context, Result, ensure};
use evermint_core::port::StateView;
use evermint_core::state::State;
use evermint_core::time::UnixMs;
use evermint_replica::Node;
use evermint_seal::Keyring;
use tokio_util::sync::CancellationToken;

use crate::settings::Settings;

/// Time between a failed backup and the next attempt.
const RETRY_AFTER: Duration = Duration::from_secs(60);

/// How long a backup waits until this replica has everything that was acknowledged before.
const CATCH_UP: Duration = Duration::from_secs(10);

/// The scheduled backups of one replica.
pub(crate) struct BackupSchedule {
    directory: Directory,
    every: Duration,
    node: Node,
    keyring: Arc<Keyring>,
}

/// The directory with the backups of one replica, which others may use, too.
#[derive(Clone, Debug)]
struct Directory {
    path: PathBuf,
    /// Start of the names of this replica's backups.
    prefix: String,
    keep: usize,
}

impl BackupSchedule {
    /// `None` if the settings name no directory.
    pub(crate) fn new(settings: &Settings, node: &Node, keyring: &Arc<Keyring>) -> Option<Self> {
        Some(Self {
            directory: Directory {
                path: settings.backup_directory.clone()?,
                prefix: format!("evermint-{}-", node.identity().0),
                keep: settings.backup_keep,
            },
            every: settings.backup_every.get(),
            node: node.clone(),
            keyring: Arc::clone(keyring),
        })
    }

    /// Writes a backup whenever one is due, until `stop`.
    pub(crate) async fn run(self, stop: CancellationToken) {
        let mut wait = Duration::ZERO;
        loop {
            let next = async {
                tokio::time::sleep(wait).await;
                self.step().await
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

    /// Writes a backup if one is due. Returns the time until the next one.
    async fn step(&self) -> Result<Duration> {
        let now = self.node.wall();
        let newest = self.directory.backups(now).map(|all| all.last().copied());
        let newest = match newest {
            Ok(Some(newest)) if now.since(newest) < self.every => {
                self.report(Some(newest), String::new());
                return Ok(self.every - now.since(newest));
            }
            newest => newest.unwrap_or_default(),
        };
        match self.write(now).await {
            Ok(()) => {
                self.report(Some(now), String::new());
                Ok(self.every)
            }
            Err(error) => {
                self.report(newest, format!("{error:#}"));
                Err(error)
            }
        }
    }

    async fn write(&self, now: UnixMs) -> Result<()> {
        let position = self.node.read_index().await?;
        ensure!(
            self.node.reached(position, CATCH_UP).await,
            "this replica is behind the leader"
        );
        let state = self.node.state();
        let (directory, keyring) = (self.directory.clone(), Arc::clone(&self.keyring));
        let path = tokio::task::spawn_blocking(move || directory.write(&state, &keyring, now));
        let path = path.await.context("the backup was aborted")??;
        tracing::info!(path = %path.display(), "made a scheduled backup");
        Ok(())
    }

    fn report(&self, newest: Option<UnixMs>, problem: String) {
        let backups = evermint_replica::BackupStatus { newest, problem };
        self.node.report_backups(backups);
    }
}

impl Directory {
    /// The dates of this replica's backups; the oldest is first. One from the future was made while the clock
    /// was wrong, and counts as the oldest.
    fn backups(&self, now: UnixMs) -> Result<Vec<UnixMs>> {
        let entries = fs::read_dir(&self.path).with_context(|| self.path.display().to_string())?;
        let mut dates = Vec::new();
        for entry in entries {
            let name = entry?.file_name();
            dates.extend(name.to_str().and_then(|name| self.date(name)));
        }
        dates.sort_by_key(|date| (*date <= now, *date));
        Ok(dates)
    }

    /// Writes a backup, reads it back, and deletes the oldest ones.
    fn write(&self, state: &Arc<State>, keyring: &Keyring, now: UnixMs) -> Result<PathBuf> {
        let path = self.file(now);
        let unfinished = self.path.join(format!("{}unfinished", self.prefix));
        let written = write_verified(&unfinished, state, keyring)
            .and_then(|()| Ok(fs::rename(&unfinished, &path)?))
            .and_then(|()| Ok(File::open(&self.path)?.sync_all()?));
        if let Err(error) = written {
            // The first error is the one to report.
            let _ = fs::remove_file(&unfinished);
            return Err(error.context(format!("cannot write to {}", self.path.display())));
        }
        let backups = self.backups(now)?;
        for date in &backups[..backups.len().saturating_sub(self.keep)] {
            let old = self.file(*date);
            fs::remove_file(&old).with_context(|| format!("cannot delete {}", old.display()))?;
        }
        Ok(path)
    }

    fn file(&self, date: UnixMs) -> PathBuf {
        let seconds = i64::try_from(date.0 / 1_000).unwrap_or(i64::MAX);
        let date = jiff::Timestamp::from_second(seconds).unwrap_or(jiff::Timestamp::MAX);
        let date = date.strftime(DATE);
        self.path.join(format!("{}{date}{SUFFIX}", self.prefix))
    }

    /// The date in a file name; `None` if it is not a backup of this replica.
    fn date(&self, name: &str) -> Option<UnixMs> {
        let date = name.strip_prefix(&self.prefix)?.strip_suffix(SUFFIX)?;
        let date = jiff::civil::DateTime::strptime(DATE, date).ok()?;
        let date = date.to_zoned(jiff::tz::TimeZone::UTC).ok()?;
        let ms = date.timestamp().as_millisecond();
        Some(UnixMs(u64::try_from(ms).ok()?))
    }
}

const DATE: &str = "%Y%m%dT%H%M%SZ";
const SUFFIX: &str = ".backup";

/// Writes a backup to a new file, and checks that the state can be read from it.
fn write_verified(path: &Path, state: &Arc<State>, keyring: &Keyring) -> Result<()> {
    match fs::remove_file(path) {
        Err(error) if error.kind() != ErrorKind::NotFound => return Err(error.into()),
        _ => {}
    }
    let mut options = OpenOptions::new();
    let mut file = options
        .write(true)
        .create_new(true)
        .mode(0o600)
        .open(path)?;
    for piece in evermint_replica::backup(Arc::clone(state), keyring)? {
        file.write_all(&piece?)?;
    }
    file.sync_all()?;
    let read = evermint_replica::read_backup(BufReader::new(File::open(path)?), keyring)?;
    ensure!(
        read.meta.position == state.meta.position,
        "the file differs from the written backup"
    );
    Ok(())
}

#[cfg(test)]
mod tests {
    use evermint_seal::Kek;

    use super::*;

    const DAY: u64 = 86_400_000;

    fn names(path: &Path) -> Vec<String> {
        let entries = fs::read_dir(path).unwrap();
        let names = entries.map(|e| e.unwrap().file_name().into_string().unwrap());
        let mut names: Vec<_> = names.collect();
        names.sort();
        names
    }

    #[test]
    fn the_newest_backups_are_kept_and_other_files_stay() {
        let dir = tempfile::tempdir().unwrap();
        let keyring = Keyring::new(Kek::generate().unwrap());
        let backups = Directory {
            path: dir.path().to_owned(),
            prefix: "evermint-1-".to_owned(),
            keep: 2,
        };
        let others = [
            "evermint-1-unfinished.txt",
            "evermint-12-20300101T000000Z.backup",
            "notes.backup",
        ];
        for other in others {
            fs::write(dir.path().join(other), "x").unwrap();
        }
        // Made while the clock was wrong.
        let future = backups.file(UnixMs(1_000 * 365 * DAY / 10));
        fs::write(future, "x").unwrap();
        let state = Arc::new(State::default());
        for day in 1..=4 {
            let now = UnixMs(day * DAY);
            backups.write(&state, &keyring, now).unwrap();
            assert_eq!(backups.backups(now).unwrap().last(), Some(&now));
        }
        let mut expected = vec![
            "evermint-1-19700104T000000Z.backup",
            "evermint-1-19700105T000000Z.backup",
        ];
        expected.extend(others);
        assert_eq!(names(dir.path()), expected);
    }

    #[test]
    fn a_failed_backup_leaves_the_old_ones() {
        let dir = tempfile::tempdir().unwrap();
        let keyring = Keyring::new(Kek::generate().unwrap());
        let backups = Directory {
            path: dir.path().to_owned(),
            prefix: "evermint-1-".to_owned(),
            keep: 1,
        };
        let state = Arc::new(State::default());
        backups.write(&state, &keyring, UnixMs(DAY)).unwrap();
        let before = names(dir.path());
        // Not even the superuser can replace a directory by a file.
        fs::create_dir(backups.file(UnixMs(2 * DAY))).unwrap();
        let error = backups
            .write(&state, &keyring, UnixMs(2 * DAY))
            .unwrap_err();
        assert!(error.to_string().contains("cannot write to"), "{error:#}");
        fs::remove_dir(backups.file(UnixMs(2 * DAY))).unwrap();
        assert_eq!(names(dir.path()), before);
    }
}
