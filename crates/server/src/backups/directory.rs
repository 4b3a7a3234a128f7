//! The directory with a replica's scheduled backups. Other replicas and other clusters may have
//! written to it too.
//!
//! A backup gets its final name only after it was written, synced and read back. So every file with
//! such a name is complete, and old ones are deleted only when there is a new one.

use std::fs::{self, File, OpenOptions};
use std::io::{BufReader, ErrorKind, Write};
use std::os::unix::fs::OpenOptionsExt;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use anyhow::{Context, Result, ensure};
use evermint_core::id::ReplicaId;
use evermint_core::state::State;
use evermint_core::time::CalendarMs;
use evermint_replica::BackupSource;
use evermint_seal::Keyring;

use super::name::{self, Backup, Kind};

/// Number of backups of [`Kind::Change`] to keep.
const CHANGES_KEPT: usize = 3;

/// A directory for backups, as one replica sees it. All methods block.
pub(super) struct Directory {
    pub(super) path: PathBuf,
    /// Number of backups of [`Kind::Regular`] to keep.
    pub(super) keep: usize,
    pub(super) replica: ReplicaId,
    pub(super) source: BackupSource,
    pub(super) keyring: Arc<Keyring>,
}

impl Directory {
    /// This replica's backups, the oldest first.
    pub(super) fn own(&self, now: CalendarMs) -> Result<Vec<Backup>> {
        let (mut backups, cluster) = (list(&self.path)?, Some(self.cluster()));
        backups.retain(|backup| backup.replica == self.replica && backup.cluster == cluster);
        name::sort(&mut backups, now);
        Ok(backups)
    }

    /// Those of the `backups` that other clusters have written, the oldest first.
    pub(super) fn foreign(&self, mut backups: Vec<Backup>, now: CalendarMs) -> Vec<Backup> {
        let own = self.cluster();
        backups.retain(|backup| backup.cluster.as_ref().is_some_and(|id| *id != own));
        name::sort(&mut backups, now);
        backups
    }

    /// Writes a backup, reads it back, and deletes this replica's oldest ones.
    pub(super) fn write(&self, state: &Arc<State>, kind: Kind, now: CalendarMs) -> Result<PathBuf> {
        let (replica, cluster) = (self.replica, self.cluster());
        let path = self
            .path
            .join(Backup::file_name(replica, now, &cluster, kind));
        let unfinished = self
            .path
            .join(format!("evermint-{}-unfinished-{cluster}", replica.0));
        let written = self
            .write_verified(&unfinished, state)
            .and_then(|()| Ok(fs::rename(&unfinished, &path)?))
            .and_then(|()| Ok(File::open(&self.path)?.sync_all()?));
        if let Err(error) = written {
            // The first error is the one to report.
            let _ = fs::remove_file(&unfinished);
            return Err(error.context(format!("cannot write to {}", self.path.display())));
        }

        // Nothing outlasts the oldest regular backup, which limits how long a deleted secret stays.
        let (mut regular, mut changes) = (0, 0);
        for backup in self.own(now)?.iter().rev() {
            let is_kept =
                regular < self.keep && (backup.kind == Kind::Regular || changes < CHANGES_KEPT);
            match backup.kind {
                Kind::Regular => regular += 1,
                Kind::Change => changes += 1,
            }
            if !is_kept {
                let old = self.path.join(&backup.name);
                fs::remove_file(&old)
                    .with_context(|| format!("cannot delete {}", old.display()))?;
            }
        }
        Ok(path)
    }

    fn cluster(&self) -> String {
        format!("{:08x}", self.source.cluster >> 96)
    }

    /// Writes a backup to a new file, and checks that the state can be read from it.
    fn write_verified(&self, path: &Path, state: &Arc<State>) -> Result<()> {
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
        for piece in evermint_replica::backup(Arc::clone(state), &self.source, &self.keyring)? {
            file.write_all(&piece?)?;
        }
        file.sync_all()?;

        let written = BufReader::new(File::open(path)?);
        ensure!(
            evermint_replica::check_backup(written, &self.keyring)? == state.meta.position,
            "the file differs from the written backup"
        );
        Ok(())
    }
}

/// The scheduled backups of all writers. A directory that does not exist has none.
pub(super) fn list(path: &Path) -> Result<Vec<Backup>> {
    let entries = match fs::read_dir(path) {
        Err(error) if error.kind() == ErrorKind::NotFound => return Ok(Vec::new()),
        entries => entries.with_context(|| format!("cannot read {}", path.display()))?,
    };
    let mut backups = Vec::new();
    for entry in entries {
        backups.extend(entry?.file_name().to_str().and_then(Backup::parse));
    }
    Ok(backups)
}

#[cfg(test)]
mod tests {
    use evermint_seal::Kek;

    use super::*;

    const DAY: u64 = 86_400_000;

    /// The directory as replica 1 of the cluster `0000000a` sees it.
    fn directory(path: &Path, keep: usize) -> Directory {
        Directory {
            path: path.to_owned(),
            keep,
            replica: ReplicaId(1),
            source: BackupSource {
                cluster: 0xa << 96,
                settings: String::new(),
            },
            keyring: Arc::new(Keyring::new(Kek::generate().unwrap())),
        }
    }

    fn file(backups: &Directory, date: u64) -> PathBuf {
        let name = Backup::file_name(ReplicaId(1), CalendarMs(date), "0000000a", Kind::Regular);
        backups.path.join(name)
    }

    fn write(backups: &Directory, kind: Kind, date: u64) -> Result<PathBuf> {
        backups.write(&Arc::default(), kind, CalendarMs(date))
    }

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
        let backups = directory(dir.path(), 2);
        let of_another_cluster = "evermint-1-19700101T000000Z-0000000b.backup";
        let others = [
            "evermint-1-19700101T000000Z-0000000a-copy.backup",
            of_another_cluster,
            "evermint-1-19700101T000000Z-copy.backup",
            "evermint-1-19700101T000000Z.backup",
            "evermint-1-unfinished.txt",
            "evermint-12-19700101T000000Z-0000000a.backup",
            "evermint-12-20300101T000000Z.backup",
            "notes.backup",
        ];
        for other in others {
            fs::write(dir.path().join(other), "x").unwrap();
        }

        // Made while the clock was wrong.
        fs::write(file(&backups, 100 * 365 * DAY), "x").unwrap();

        for day in 1..=4 {
            write(&backups, Kind::Regular, day * DAY).unwrap();
            let now = CalendarMs(day * DAY);
            assert_eq!(backups.own(now).unwrap().last().unwrap().date, now);
        }

        let mut expected = vec![
            "evermint-1-19700104T000000Z-0000000a.backup",
            "evermint-1-19700105T000000Z-0000000a.backup",
        ];
        expected.extend(others);
        expected.sort_unstable();
        assert_eq!(names(dir.path()), expected);
        let foreign = backups.foreign(list(dir.path()).unwrap(), CalendarMs(5 * DAY));
        assert_eq!(foreign, [Backup::parse(of_another_cluster).unwrap()]);
    }

    #[test]
    fn backups_of_changes_neither_displace_nor_outlast_the_regular_ones() {
        let dir = tempfile::tempdir().unwrap();
        let backups = directory(dir.path(), 2);
        write(&backups, Kind::Regular, DAY).unwrap();
        for minute in 1..=9 {
            write(&backups, Kind::Change, DAY + minute * 60_000).unwrap();
        }
        write(&backups, Kind::Regular, 2 * DAY).unwrap();
        assert_eq!(
            names(dir.path()),
            [
                "evermint-1-19700102T000000Z-0000000a.backup",
                "evermint-1-19700102T000700Z-0000000a-change.backup",
                "evermint-1-19700102T000800Z-0000000a-change.backup",
                "evermint-1-19700102T000900Z-0000000a-change.backup",
                "evermint-1-19700103T000000Z-0000000a.backup",
            ]
        );

        write(&backups, Kind::Regular, 3 * DAY).unwrap();
        assert_eq!(
            names(dir.path()),
            [
                "evermint-1-19700103T000000Z-0000000a.backup",
                "evermint-1-19700104T000000Z-0000000a.backup",
            ]
        );
    }

    #[test]
    fn a_failed_backup_leaves_the_old_ones() {
        let dir = tempfile::tempdir().unwrap();
        let backups = directory(dir.path(), 1);
        write(&backups, Kind::Regular, DAY).unwrap();
        let before = names(dir.path());

        // Not even the superuser can replace a directory by a file.
        fs::create_dir(file(&backups, 2 * DAY)).unwrap();
        let error = write(&backups, Kind::Regular, 2 * DAY).unwrap_err();
        assert!(error.to_string().contains("cannot write to"), "{error:#}");
        fs::remove_dir(file(&backups, 2 * DAY)).unwrap();
        assert_eq!(names(dir.path()), before);
    }
}
