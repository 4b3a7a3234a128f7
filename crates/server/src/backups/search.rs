//! Finds scheduled backups without a running cluster: for a restore, and before a cluster is founded.

use std::collections::BTreeMap;
use std::fs::File;
use std::io::BufReader;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;

use anyhow::{Context as _, Result};
use evermint_core::apply::is_restarted;
use evermint_core::state::State;
use evermint_core::time::CalendarMs;
use evermint_process::exit::advised;
use evermint_report::page::wall_ms;
use evermint_seal::Keyring;
use tempfile::TempDir;

use super::directory;
use super::name::{self, Backup};
use super::remote::Remote;
use crate::settings::Settings;

/// How far the clock of a backup's writer may be ahead of this machine's.
const CLOCK_DIFFERENCE: Duration = Duration::from_secs(3_600);

/// A backup that can be read on this machine.
pub struct Located {
    /// Its file, which may be a temporary copy.
    pub path: PathBuf,
    /// Where it is kept.
    pub origin: String,
    /// If it was chosen for being the newest: the newest backup of each other cluster there.
    rivals: Vec<String>,
    _download: Option<TempDir>,
}

impl Located {
    /// Finds the file `wanted`, the newest backup in that directory, or the backup of that name in
    /// the places of the `settings`. By default, it finds the newest one in those places.
    ///
    /// # Errors
    /// If there is none, or if a place cannot be read that may have a newer one.
    pub async fn find(settings: &Settings, wanted: Option<&Path>) -> Result<Self> {
        let (local, remote) = (settings.backup_path(), Remote::new(settings));
        let name = wanted.and_then(Path::to_str).and_then(Backup::parse);
        match (wanted, name) {
            (None, _) => Self::newest(&local, remote).await,
            (Some(path), _) if path.is_dir() => Self::newest(path, None).await,
            (Some(path), Some(backup)) if !path.exists() => {
                Self::fetch(&backup.name, &local, remote).await
            }
            (Some(path), _) => Ok(Self::at(path.to_owned())),
        }
    }

    fn at(path: PathBuf) -> Self {
        Self {
            origin: path.display().to_string(),
            path,
            rivals: Vec::new(),
            _download: None,
        }
    }

    async fn newest(local: &Path, remote: Option<Remote>) -> Result<Self> {
        let mut all = directory::list(local)?;
        if let Some(remote) = &remote {
            all.extend(remote.list().await?);
        }
        let Some(newest) = take_newest(&mut all) else {
            let places = remote.map(|remote| format!(" or {}", remote.place));
            return Err(advised(
                format!(
                    "there is no scheduled backup in {}{}",
                    local.display(),
                    places.unwrap_or_default()
                ),
                "name a backup file or its directory, or set backup.remote",
            ));
        };

        let mut rivals =
            BTreeMap::from_iter(all.into_iter().map(|backup| (backup.cluster, backup.name)));
        rivals.remove(&newest.cluster);
        Ok(Self {
            rivals: rivals.into_values().collect(),
            ..Self::fetch(&newest.name, local, remote).await?
        })
    }

    async fn fetch(name: &str, local: &Path, remote: Option<Remote>) -> Result<Self> {
        let Some(remote) = remote.filter(|_| !local.join(name).exists()) else {
            return Ok(Self::at(local.join(name)));
        };
        let download = TempDir::new().context("cannot create a directory for the download")?;
        remote.download(name, download.path()).await?;
        Ok(Self {
            path: download.path().join(name),
            origin: format!("{name} in {}", remote.place),
            rivals: Vec::new(),
            _download: Some(download),
        })
    }

    /// Reads the whole backup, and loads its data keys into `keyring`. Returns its state, and the
    /// replicas' shared settings if it has them.
    ///
    /// # Errors
    /// If the backup is damaged, if a key-encryption key is missing for the file or for the secrets
    /// in it, or if it is only the newest because a cluster has started empty after a loss.
    pub async fn read(&self, keyring: &Arc<Keyring>) -> Result<(State, Option<String>)> {
        let file =
            File::open(&self.path).with_context(|| format!("cannot open {}", self.origin))?;
        let keyring = Arc::clone(keyring);
        let reading = tokio::task::spawn_blocking(move || -> Result<_> {
            let (state, settings) = evermint_replica::read_backup(BufReader::new(file), &keyring)?;

            // While the key-encryption key is being replaced, the secrets can need a different one
            // than the file itself.
            keyring.follow(&state)?;
            Ok((state, settings))
        });
        let (state, settings) = reading
            .await?
            .with_context(|| format!("cannot read {}", self.origin))?;

        if !self.rivals.is_empty() && !is_restarted(&state) {
            return Err(advised(
                format!(
                    "the newest backup, {}, is of a cluster that started empty beside the backups of another",
                    self.origin
                ),
                format!(
                    "name the backup to restore: that one, or {}",
                    self.rivals.join(" or ")
                ),
            ));
        }
        Ok((state, settings))
    }
}

/// Describes the newest backup in the places of the `settings`, which shows that there was a cluster.
///
/// # Errors
/// If a place cannot be read.
pub async fn earlier_cluster(settings: &Settings) -> Result<Option<String>> {
    let describe = |place: &str, mut backups| {
        let newest = take_newest(&mut backups)?;
        Some(format!(
            "{place} has backups of an earlier cluster; the newest is {}",
            newest.name
        ))
    };

    let local = settings.backup_path();
    match (
        describe(&local.display().to_string(), directory::list(&local)?),
        Remote::new(settings),
    ) {
        (None, Some(remote)) => Ok(describe(&remote.place, remote.list().await?)),
        (found, _) => Ok(found),
    }
}

fn take_newest(backups: &mut Vec<Backup>) -> Option<Backup> {
    name::sort(backups, CalendarMs(wall_ms()) + CLOCK_DIFFERENCE);
    backups.pop()
}
