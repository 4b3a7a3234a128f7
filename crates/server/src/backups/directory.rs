//! The directory with a replica's scheduled backups. Other replicas and other clusters may have
//! written to it too.
//!
//! A backup gets its final name only after it was written, synced and read back. So every file with
//! such a name is complete, and old ones are deleted only when there is a new one.
//!
//! The name is `evermint-REPLICA-DATE-CLUSTER.backup`. Every cluster numbers its replicas from 1,
//! so only the last part shows that a file is this replica's. Releases up to 0.1.4 left it out, and
//! the content decides for their files.

use std::collections::HashMap;
use std::fs::{self, File, OpenOptions};
use std::io::{BufReader, ErrorKind, Write};
use std::os::unix::fs::OpenOptionsExt;
use std::path::{Path, PathBuf};
use std::sync::{Arc, Mutex, PoisonError};

use anyhow::{Context, Result, ensure};
use evermint_core::id::{InstallationId, ReplicaId};
use evermint_core::state::State;
use evermint_core::time::CalendarMs;
use evermint_seal::Keyring;

const PREFIX: &str = "evermint-";
const DATE: &str = "%Y%m%dT%H%M%SZ";
const SUFFIX: &str = ".backup";

/// A directory for backups, as one replica sees it. All methods block.
pub(super) struct Directory {
    path: PathBuf,
    keep: usize,
    replica: ReplicaId,
    /// The start of the cluster's id, in hexadecimal.
    cluster: String,
    keyring: Arc<Keyring>,
    /// Caches the writers of the files whose content had to be read, by file name.
    known_writers: Mutex<HashMap<String, Writer>>,
}

/// A backup in the directory.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) struct Backup {
    pub(super) name: String,
    pub(super) date: CalendarMs,
}

/// Who wrote a backup.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Writer {
    ThisReplica,
    OtherCluster,
    /// Another replica of this cluster, or a writer that is not known.
    Other,
}

/// The parts of a backup's name.
struct FileName<'a> {
    replica: ReplicaId,
    date: CalendarMs,
    cluster: Option<&'a str>,
}

impl Directory {
    pub(super) fn new(
        path: PathBuf,
        keep: usize,
        cluster: u128,
        replica: ReplicaId,
        keyring: Arc<Keyring>,
    ) -> Self {
        Self {
            path,
            keep,
            replica,
            cluster: format!("{:08x}", cluster >> 96),
            keyring,
            known_writers: Mutex::default(),
        }
    }

    pub(super) fn path(&self) -> &Path {
        &self.path
    }

    /// This replica's backups, the oldest first. A backup with a future date was made while the
    /// clock was wrong, and counts as the oldest.
    pub(super) fn own(&self, state: &State, now: CalendarMs) -> Result<Vec<Backup>> {
        let mut backups = self.written_by(Writer::ThisReplica, state)?;
        backups.sort_by_key(|backup| (backup.date <= now, backup.date));
        Ok(backups)
    }

    /// The backups of other clusters; the oldest is first.
    pub(super) fn foreign(&self, state: &State) -> Result<Vec<Backup>> {
        let mut backups = self.written_by(Writer::OtherCluster, state)?;
        backups.sort_by_key(|backup| backup.date);
        Ok(backups)
    }

    /// Writes a backup, reads it back, and deletes this replica's oldest ones.
    pub(super) fn write(&self, state: &Arc<State>, now: CalendarMs) -> Result<PathBuf> {
        let path = self.file(now);
        let unfinished = format!("{PREFIX}{}-unfinished-{}", self.replica.0, self.cluster);
        let unfinished = self.path.join(unfinished);
        let written = write_verified(&unfinished, state, &self.keyring)
            .and_then(|()| Ok(fs::rename(&unfinished, &path)?))
            .and_then(|()| Ok(File::open(&self.path)?.sync_all()?));
        if let Err(error) = written {
            // The first error is the one to report.
            let _ = fs::remove_file(&unfinished);
            return Err(error.context(format!("cannot write to {}", self.path.display())));
        }

        let backups = self.own(state, now)?;
        for backup in &backups[..backups.len().saturating_sub(self.keep)] {
            let old = self.path.join(&backup.name);
            fs::remove_file(&old).with_context(|| format!("cannot delete {}", old.display()))?;
        }
        Ok(path)
    }

    fn file(&self, date: CalendarMs) -> PathBuf {
        let seconds = i64::try_from(date.0 / 1_000).unwrap_or(i64::MAX);
        let date = jiff::Timestamp::from_second(seconds).unwrap_or(jiff::Timestamp::MAX);
        let (replica, date, cluster) = (self.replica.0, date.strftime(DATE), &self.cluster);
        self.path
            .join(format!("{PREFIX}{replica}-{date}-{cluster}{SUFFIX}"))
    }

    fn written_by(&self, wanted: Writer, state: &State) -> Result<Vec<Backup>> {
        let entries = fs::read_dir(&self.path).with_context(|| self.path.display().to_string())?;
        let mut backups = Vec::new();
        for entry in entries {
            let Ok(name) = entry?.file_name().into_string() else {
                continue;
            };
            let Some(parts) = FileName::parse(&name) else {
                continue;
            };

            let writer = match parts.cluster {
                Some(cluster) if cluster != self.cluster => Writer::OtherCluster,
                _ if parts.replica != self.replica => Writer::Other,
                Some(_) => Writer::ThisReplica,
                None => self.writer_by_content(&name, state),
            };
            if writer == wanted {
                let date = parts.date;
                backups.push(Backup { name, date });
            }
        }
        Ok(backups)
    }

    /// Finds the writer of a file whose name has this replica's id and no cluster, by reading it.
    /// Within one cluster, a replica id always belongs to the same data directory, so the
    /// installation id in the backup decides.
    fn writer_by_content(&self, name: &str, state: &State) -> Writer {
        let Some(mine) = self.installation_in(state) else {
            return Writer::Other;
        };
        let known = self.known_writers.lock();
        let mut known = known.unwrap_or_else(PoisonError::into_inner);
        if let Some(writer) = known.get(name) {
            return *writer;
        }

        let writer = match read(&self.path.join(name), &self.keyring) {
            Ok(saved) if self.installation_in(&saved) == Some(mine) => Writer::ThisReplica,
            Ok(_) => Writer::OtherCluster,
            Err(error) => {
                tracing::warn!(
                    name,
                    error = format!("{error:#}"),
                    "cannot tell which cluster wrote a backup, so it is kept"
                );
                Writer::Other
            }
        };
        known.insert(name.to_owned(), writer);
        writer
    }

    fn installation_in(&self, state: &State) -> Option<InstallationId> {
        Some(state.replicas.get(&self.replica)?.installation)
    }
}

impl<'a> FileName<'a> {
    /// `None` if it is not the name of a scheduled backup.
    fn parse(name: &'a str) -> Option<Self> {
        let mut parts = name.strip_prefix(PREFIX)?.strip_suffix(SUFFIX)?.split('-');
        let replica = ReplicaId(parts.next()?.parse().ok()?);

        let date = jiff::civil::DateTime::strptime(DATE, parts.next()?).ok()?;
        let date = date.to_zoned_datetime(jiff::tz::TimeZone::UTC).ok()?;
        let date = CalendarMs(u64::try_from(date.timestamp().as_millisecond()).ok()?);

        // A name that somebody has extended, as in `-copy`, is not that of a scheduled backup.
        let cluster = parts.next();
        let is_id = |text: &str| text.len() == 8 && text.bytes().all(|b| b.is_ascii_hexdigit());
        if !cluster.is_none_or(is_id) || parts.next().is_some() {
            return None;
        }
        Some(Self {
            replica,
            date,
            cluster,
        })
    }
}

fn read(path: &Path, keyring: &Keyring) -> Result<State> {
    let file = BufReader::new(File::open(path)?);
    Ok(evermint_replica::read_backup(file, keyring)?)
}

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

    let written = BufReader::new(File::open(path)?);
    ensure!(
        evermint_replica::check_backup(written, keyring)? == state.meta.position,
        "the file differs from the written backup"
    );
    Ok(())
}

#[cfg(test)]
mod tests {
    use evermint_core::state::Replica;
    use evermint_seal::Kek;

    use super::*;

    const DAY: u64 = 86_400_000;
    const ME: ReplicaId = ReplicaId(1);

    /// The directory as replica 1 of the cluster `0000000a` sees it.
    fn directory(path: &Path, keep: usize) -> Directory {
        let keyring = Arc::new(Keyring::new(Kek::generate().unwrap()));
        Directory::new(path.to_owned(), keep, 0xa << 96, ME, keyring)
    }

    /// The state of a cluster whose replica 1 has this installation.
    fn state(installation: u128) -> Arc<State> {
        let replica = Replica {
            id: ME,
            installation: InstallationId(installation),
            peer_address: String::new(),
            api_address: String::new(),
            joined_at: CalendarMs(0),
        };
        let mut state = State::default();
        state.replicas.insert(ME, Arc::new(replica));
        Arc::new(state)
    }

    fn names(path: &Path) -> Vec<String> {
        let entries = fs::read_dir(path).unwrap();
        let names = entries.map(|e| e.unwrap().file_name().into_string().unwrap());
        let mut names: Vec<_> = names.collect();
        names.sort();
        names
    }

    fn foreign(backups: &Directory) -> Vec<String> {
        let found = backups.foreign(&state(1)).unwrap();
        found.into_iter().map(|backup| backup.name).collect()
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
            "evermint-1-unfinished.txt",
            "evermint-12-19700101T000000Z-0000000a.backup",
            "evermint-12-20300101T000000Z.backup",
            "notes.backup",
        ];
        for other in others {
            fs::write(dir.path().join(other), "x").unwrap();
        }

        // Made while the clock was wrong.
        let future = backups.file(CalendarMs(1_000 * 365 * DAY / 10));
        fs::write(future, "x").unwrap();

        for day in 1..=4 {
            let now = CalendarMs(day * DAY);
            backups.write(&state(1), now).unwrap();
            let own = backups.own(&state(1), now).unwrap();
            assert_eq!(own.last().unwrap().date, now);
        }

        let mut expected = vec![
            "evermint-1-19700104T000000Z-0000000a.backup",
            "evermint-1-19700105T000000Z-0000000a.backup",
        ];
        expected.extend(others);
        expected.sort_unstable();
        assert_eq!(names(dir.path()), expected);
        assert_eq!(foreign(&backups), [of_another_cluster]);
    }

    #[test]
    fn a_backup_of_an_earlier_release_is_deleted_only_if_this_replica_wrote_it() {
        let dir = tempfile::tempdir().unwrap();
        let backups = directory(dir.path(), 1);
        let other_key = Keyring::new(Kek::generate().unwrap());
        let own = "evermint-1-19700101T000000Z.backup";
        let of_lost_cluster = "evermint-1-19700102T000000Z.backup";
        let unreadable = "evermint-1-19700103T000000Z.backup";
        write_verified(&dir.path().join(own), &state(1), &backups.keyring).unwrap();
        write_verified(
            &dir.path().join(of_lost_cluster),
            &state(2),
            &backups.keyring,
        )
        .unwrap();
        write_verified(&dir.path().join(unreadable), &state(1), &other_key).unwrap();

        backups.write(&state(1), CalendarMs(4 * DAY)).unwrap();

        let new = "evermint-1-19700105T000000Z-0000000a.backup";
        assert_eq!(names(dir.path()), [of_lost_cluster, unreadable, new]);
        assert_eq!(foreign(&backups), [of_lost_cluster]);
    }

    #[test]
    fn a_failed_backup_leaves_the_old_ones() {
        let dir = tempfile::tempdir().unwrap();
        let backups = directory(dir.path(), 1);
        backups.write(&state(1), CalendarMs(DAY)).unwrap();
        let before = names(dir.path());

        // Not even the superuser can replace a directory by a file.
        fs::create_dir(backups.file(CalendarMs(2 * DAY))).unwrap();
        let error = backups.write(&state(1), CalendarMs(2 * DAY)).unwrap_err();
        assert!(error.to_string().contains("cannot write to"), "{error:#}");
        fs::remove_dir(backups.file(CalendarMs(2 * DAY))).unwrap();
        assert_eq!(names(dir.path()), before);
    }
}
