//! The mint journal: a write-ahead record, on this replica's own disk, of its requests to issuers
//! and of their responses.
//!
//! A mint can use up a single-use refresh token, and the response then holds the only copy of the
//! next one. A crash before that response is in the Raft log would lose the grant. So a replica
//! writes an entry before it sends the request, and replaces the entry with the encrypted response
//! before it proposes that to the log. Each credential has at most one entry, which names the
//! mint's ticket.
//!
//! After a restart, `recovery` finds one of three things for an unfinished mint:
//! - An entry with a response. The response is committed to the log.
//! - An entry without one. The request may have been sent, so the mint is in doubt.
//! - No entry. That proves that no request was sent, provided that the journal has lost no file. To
//!   detect such a loss, the [guard](crate::journal_guard), a separate file, holds a digest of the
//!   journal's file names.
//!
//! On disk, the journal is a directory of small files that are never changed. Writes that wait at
//! the same time go into one new file, so that many mints share one fsync. A file gets its final
//! name when it is complete and synced. It is deleted when all of its entries have been replaced or
//! removed.

use std::collections::{BTreeMap, BTreeSet};
use std::ffi::OsStr;
use std::fs::{self, File};
use std::io::{self, Write};
use std::path::{Path, PathBuf};
use std::sync::{Arc, Mutex};
use std::time::Duration;

use evermint_core::encoding;
use evermint_core::id::{CredentialId, SessionId, TicketId};
use evermint_failpoint::{Defect, has_defect};
use evermint_protocol::journal::JournalEntry;
use evermint_runtime::lock;
use serde::Serialize;
use serde::de::DeserializeOwned;
use tokio::sync::{Notify, oneshot};
use xxhash_rust::xxh3::xxh3_64;

use crate::journal_guard::{self, JournalGuard};

/// First bytes of every file, followed by the version of its format.
const MAGIC: &[u8; 7] = b"EVMINTJ";
/// The format of a file with one value. Earlier releases wrote journal entries in it, and
/// `responses` uses it for its own files.
pub(crate) const FORMAT_SINGLE: u8 = b'1';
/// The format of a file with a list of entries, in which all new entries are written.
const FORMAT_LIST: u8 = b'2';
/// The extension of a complete journal file.
const SUFFIX: &str = "mint";
/// The extension that a damaged file is given. It is no longer read, but is kept for an operator to
/// inspect.
const DAMAGED: &str = "damaged";

/// From this number of files on, each write also copies the current entries of the oldest file,
/// which can then be deleted. Otherwise each entry that stays for days would keep its whole file on
/// disk, including the outdated entries in it.
const FILES_MAX: usize = 32;

/// Interval between test writes while the disk is failing.
const TEST_INTERVAL: Duration = Duration::from_secs(1);

/// The size of a test write: enough for the responses of many mints.
const TEST_BYTES: usize = 64 * 1024;

/// The journal of one replica. `open` reads it, and `begin` prepares it for the writes of this
/// process. Reads are served from memory.
#[derive(Debug)]
pub struct Journal {
    dir: PathBuf,
    /// The current entries. A new one appears here only once it is on disk.
    entries: Mutex<Entries>,
    /// The writes that will go into the next file.
    waiting: Mutex<Vec<QueuedWrite>>,
    /// Locked while a file is written, so that files are written one at a time.
    disk: Mutex<()>,
    /// Wakes `watch` after a failed write.
    failed: Notify,
    /// The file with the digest. `None` before `begin`, and if the disk was too full to create it.
    guard: Option<Mutex<JournalGuard>>,
    /// The previous *session*, that is, the previous run of this replica's process. `None` unless
    /// the guard proves that none of its entries is lost.
    complete_session: Option<SessionId>,
}

/// An entry that is not on disk yet.
#[derive(Debug)]
struct QueuedWrite {
    entry: JournalEntry,
    /// Reports the result to the caller of `write`. All entries of one file share its error.
    written: oneshot::Sender<Result<(), Arc<io::Error>>>,
}

/// The current entry of each credential, and the files that hold them.
#[derive(Debug, Default)]
struct Entries {
    newest: BTreeMap<CredentialId, Stored>,
    /// For each file name, the number of entries in it that are still current.
    ///
    /// The oldest file sorts first: names from earlier releases begin with a hexadecimal digit, and
    /// all others with `j` and a sequence number.
    files: BTreeMap<String, usize>,
    /// The sequence number of the next file.
    next: u64,
}

/// An entry, and the name of the file that holds it.
#[derive(Debug)]
struct Stored {
    entry: JournalEntry,
    file: String,
}

/// Why the journal cannot be opened.
#[derive(Debug, thiserror::Error)]
pub enum JournalError {
    /// The directory or a file cannot be read.
    #[error("cannot read the mint journal {path}: {cause}")]
    Read {
        /// The directory or file that failed.
        path: PathBuf,
        /// The error of the operating system.
        cause: io::Error,
    },
    /// A file has a format that this version does not know.
    #[error(
        "the mint journal {0} was written by a newer version of Evermint; keep it, and start that version or a later one. If none has run here, the file is damaged: move it away"
    )]
    Newer(PathBuf),
}

/// Why the bytes of a file cannot be decoded. In the texts, "it" is the file.
#[derive(Debug, thiserror::Error)]
pub(crate) enum DecodeError {
    #[error("it is not a journal entry")]
    WrongMagic,
    #[error("it is too short")]
    Truncated,
    #[error("its checksum does not match")]
    ChecksumMismatch,
    /// The checksum is valid, so the file is not damaged.
    #[error("a newer version of Evermint wrote it")]
    NewerVersion,
    #[error("it cannot be decoded")]
    InvalidContent,
}

impl Journal {
    /// Makes an empty journal in `dir`, for a replica that has never run.
    ///
    /// # Errors
    /// [`JournalError::Read`] if the directory cannot be made.
    pub fn create(dir: &Path) -> Result<(), JournalError> {
        let synced = fs::create_dir_all(dir).and_then(|()| match dir.parent() {
            Some(parent) if !parent.as_os_str().is_empty() => sync_dir(parent),
            _ => Ok(()),
        });
        synced.map_err(unreadable(dir))
    }

    /// Reads the journal in `dir`. Damaged files are renamed, and their entries count as lost. Also
    /// deletes leftover temporary and outdated files, and creates the directory if it is missing.
    ///
    /// # Errors
    /// [`JournalError`].
    pub fn open(dir: impl Into<PathBuf>) -> Result<Self, JournalError> {
        let dir = dir.into();
        let (entries, is_intact) = load(&dir)?;
        let last_session = JournalGuard::last_session(&dir, entries.digest());
        let complete_session = if is_intact { last_session } else { None };

        Ok(Self {
            dir,
            entries: Mutex::new(entries),
            waiting: Mutex::default(),
            disk: Mutex::default(),
            failed: Notify::new(),
            guard: None,
            complete_session,
        })
    }

    /// Replaces the guard with one for `session`, the current run of this replica's process. A full
    /// disk is tolerated: the journal then runs without a guard.
    ///
    /// # Errors
    /// [`JournalError::Read`] if the guard cannot be written.
    pub fn begin(mut self, session: SessionId) -> Result<Self, JournalError> {
        let guard = JournalGuard::create(&self.dir, session, lock(&self.entries).digest());
        match guard {
            Ok(guard) => self.guard = Some(Mutex::new(guard)),
            // The replica must still serve reads. Without a guard, the next start only treats more
            // mints as in doubt.
            Err(error) if is_disk_full(&error) => {
                tracing::warn!(%error, "cannot write the guard of the mint journal");
                JournalGuard::remove(&self.dir).map_err(unreadable(&self.dir))?;
            }
            Err(error) => return Err(unreadable(&self.dir)(error)),
        }
        Ok(self)
    }

    /// Whether it is certain that no entry of the earlier `session` was lost, so that a missing
    /// entry proves that nothing was sent.
    pub(crate) fn is_complete_for(&self, session: SessionId) -> bool {
        self.complete_session == Some(session)
    }

    /// Records the current set of files in the guard. This blocks on disk IO.
    fn update_guard(&self) {
        if let Some(guard) = self.guard.as_ref().map(lock) {
            let digest = lock(&self.entries).digest();
            if let Err(error) = guard.write(digest) {
                tracing::warn!(%error, "cannot write the guard of the mint journal");
            }
        }
    }

    /// All entries.
    pub fn entries(&self) -> Vec<JournalEntry> {
        let entries = lock(&self.entries);
        entries.newest.values().map(|s| s.entry.clone()).collect()
    }

    /// The entry of one credential.
    pub fn entry(&self, credential: &CredentialId) -> Option<JournalEntry> {
        let entries = lock(&self.entries);
        entries.newest.get(credential).map(|s| s.entry.clone())
    }

    /// Whether the credential has an entry.
    pub(crate) fn has(&self, credential: &CredentialId) -> bool {
        lock(&self.entries).newest.contains_key(credential)
    }

    /// Replaces the credential's entry. The entry is on disk when this returns.
    ///
    /// # Errors
    /// The error of the file system. The entry may or may not be on disk.
    pub async fn write(self: &Arc<Self>, entry: JournalEntry) -> io::Result<()> {
        // Always false in normal builds. The simulation plants this defect to show that its checks
        // notice a missing journal.
        if has_defect(Defect::NoJournal) {
            return Ok(());
        }

        let (written, wait) = oneshot::channel();
        let is_first = {
            let mut waiting = lock(&self.waiting);
            waiting.push(QueuedWrite { entry, written });
            waiting.len() == 1
        };

        if is_first {
            // Only the first writer starts the job. It also writes the entries that queue up while
            // it waits for the disk.
            let journal = Arc::clone(self);
            evermint_runtime::on_disk(move || journal.write_file());
        }

        match wait.await {
            Ok(written) => written.map_err(io::Error::other),
            Err(_) => Err(io::Error::other("the journal's thread was aborted")),
        }
    }

    /// Monitors the disk, and never returns. After a failed write, it repeats a test write until
    /// one succeeds, and tells `report` each time whether the journal works. While it does not, the
    /// cluster has other replicas mint this replica's credentials.
    pub(crate) async fn watch(self: Arc<Self>, report: impl Fn(bool)) {
        loop {
            self.failed.notified().await;
            while self.test_write().await.is_err() {
                report(false);
                tokio::time::sleep(TEST_INTERVAL).await;
            }
            report(true);
        }
    }

    /// Writes, syncs and deletes a file that holds no entry.
    async fn test_write(&self) -> io::Result<()> {
        let dir = self.dir.clone();
        blocking(move || {
            let path = dir.join("test");
            store(&path, FORMAT_SINGLE, &"x".repeat(TEST_BYTES))?;
            fs::remove_file(path)?;
            sync_dir(&dir)
        })
        .await
    }

    /// Writes all waiting entries into one new file, updates the guard, notifies the writers, and
    /// deletes the files that have become obsolete. This blocks on disk IO.
    fn write_file(&self) {
        let _disk = lock(&self.disk);
        let waiting = std::mem::take(&mut *lock(&self.waiting));
        let (entries, waiting): (BTreeMap<_, _>, Vec<_>) = waiting
            .into_iter()
            .map(|w| ((w.entry.credential.clone(), w.entry), w.written))
            .unzip();

        // Entries of the oldest file may have to move into this one, unless this write replaces
        // them anyway.
        let (name, mut moved) = lock(&self.entries).begin_file();
        moved.retain(|entry| !entries.contains_key(&entry.credential));

        let path = self.dir.join(&name);
        let list: Vec<&JournalEntry> = entries.values().chain(&moved).collect();
        let stored = store(&path, FORMAT_LIST, &list).and_then(|()| sync_dir(&self.dir));

        let obsolete = match &stored {
            Ok(()) => {
                let mut known = lock(&self.entries);
                // An entry that was forgotten during the write must not come back.
                moved.retain(|entry| known.newest.contains_key(&entry.credential));
                known.add(&name, entries.into_values().chain(moved))
            }
            Err(_) => {
                // The file may exist although the write failed, so it is deleted below.
                self.failed.notify_one();
                vec![name]
            }
        };
        self.update_guard();

        let stored = stored.map_err(Arc::new);
        for written in waiting {
            // The actor may have stopped.
            let _ = written.send(stored.clone());
        }

        for file in obsolete {
            // A file that remains is harmless: its entries have been replaced, or belong to mints
            // that have ended.
            let _ = fs::remove_file(self.dir.join(file));
        }
    }

    /// Removes the credential's entry once the mint with `ticket` has ended. An entry of another
    /// ticket stays. The file is deleted only when it has no other current entry.
    ///
    /// # Errors
    /// The error of the file system. An entry that remains is harmless.
    pub async fn forget(
        self: &Arc<Self>,
        credential: &CredentialId,
        ticket: TicketId,
    ) -> io::Result<()> {
        let obsolete = lock(&self.entries).remove(credential, ticket);
        match obsolete.map(|file| self.dir.join(file)) {
            Some(path) => {
                let journal = Arc::clone(self);
                blocking(move || fs::remove_file(path).map(|()| journal.update_guard())).await
            }
            None => Ok(()),
        }
    }
}

impl Entries {
    /// The digest of the file names, as the guard stores it.
    fn digest(&self) -> u64 {
        journal_guard::digest(self.files.keys())
    }

    /// Allocates the name of the next file. Also returns the entries that have to move there
    /// because of `FILES_MAX`.
    fn begin_file(&mut self) -> (String, Vec<JournalEntry>) {
        let name = format!("j{:016x}.{SUFFIX}", self.next);
        self.next += 1;

        let mut moved = Vec::new();
        if self.files.len() >= FILES_MAX
            && let Some(oldest) = self.files.keys().next()
        {
            let in_oldest = self.newest.values().filter(|s| s.file == *oldest);
            moved.extend(in_oldest.map(|s| s.entry.clone()));
        }

        (name, moved)
    }

    /// Makes the entries of the file `name` the current ones of their credentials. Returns the
    /// files that are not needed any more.
    fn add(&mut self, name: &str, entries: impl IntoIterator<Item = JournalEntry>) -> Vec<String> {
        let mut obsolete = Vec::new();
        let mut added = 0;
        for entry in entries {
            let credential = entry.credential.clone();
            let file = name.to_owned();
            let replaced = self.newest.insert(credential, Stored { entry, file });
            obsolete.extend(replaced.and_then(|old| self.release(old.file)));
            added += 1;
        }

        if added == 0 {
            obsolete.push(name.to_owned());
        } else {
            self.files.insert(name.to_owned(), added);
        }
        obsolete
    }

    /// Removes the credential's entry if it belongs to `ticket`. Returns its file if that is not
    /// needed any more.
    fn remove(&mut self, credential: &CredentialId, ticket: TicketId) -> Option<String> {
        let stored = self.newest.get(credential)?;
        if stored.entry.ticket != ticket {
            return None;
        }
        let removed = self.newest.remove(credential)?;
        self.release(removed.file)
    }

    /// One entry of `file` is not needed any more. Returns the file if it was the last one.
    fn release(&mut self, file: String) -> Option<String> {
        let left = self.files.get_mut(&file)?;
        *left -= 1;
        if *left > 0 {
            return None;
        }
        self.files.remove(&file);
        Some(file)
    }
}

/// Runs disk IO where it cannot block the async runtime.
pub(crate) async fn blocking<T: Send + 'static>(
    work: impl FnOnce() -> io::Result<T> + Send + 'static,
) -> io::Result<T> {
    match evermint_runtime::on_disk(work).await {
        Ok(result) => result,
        Err(_) => Err(io::Error::other("the journal's thread was aborted")),
    }
}

fn is_disk_full(error: &io::Error) -> bool {
    matches!(
        error.kind(),
        io::ErrorKind::StorageFull | io::ErrorKind::QuotaExceeded
    )
}

/// Returns a function for `map_err` that reports an IO error at `path`.
fn unreadable(path: &Path) -> impl FnOnce(io::Error) -> JournalError + use<> {
    let path = path.to_owned();
    move |cause| JournalError::Read { path, cause }
}

/// Reads the entries in `dir`, and returns whether the directory existed and all files in it were
/// intact. Renames damaged files, and deletes those whose entries have all been replaced.
fn load(dir: &Path) -> Result<(Entries, bool), JournalError> {
    let mut is_intact = dir.exists();
    if !is_intact {
        tracing::error!("the mint journal is missing; open mints of this replica stay in doubt");
        Journal::create(dir)?;
    }

    let names = scan_directory(dir)?;
    // A process that was killed may have renamed its last file without syncing the directory. Make
    // that file durable before acting on it.
    sync_dir(dir).map_err(unreadable(dir))?;

    let mut entries = Entries::default();
    for name in names {
        let path = dir.join(&name);
        let bytes = fs::read(&path).map_err(unreadable(&path))?;
        let found = match decode_list(&bytes) {
            Ok(found) => found,
            Err(DecodeError::NewerVersion) => return Err(JournalError::Newer(path)),
            Err(problem) => {
                tracing::error!(
                    path = %path.display(),
                    problem = problem.to_string(),
                    "a file of the mint journal is damaged; its mints stay in doubt"
                );
                fs::rename(&path, path.with_extension(DAMAGED)).map_err(unreadable(&path))?;
                is_intact = false;
                continue;
            }
        };

        if let Some(number) = file_number(&name) {
            entries.next = number + 1;
        }
        for obsolete in entries.add(&name, found) {
            let path = dir.join(obsolete);
            fs::remove_file(&path).map_err(unreadable(&path))?;
        }
    }

    Ok((entries, is_intact))
}

/// Returns the names of the journal files, oldest first, and deletes what interrupted writes left
/// behind.
fn scan_directory(dir: &Path) -> Result<BTreeSet<String>, JournalError> {
    let mut names = BTreeSet::new();
    for file in fs::read_dir(dir).map_err(unreadable(dir))? {
        let path = file.map_err(unreadable(dir))?.path();
        match path.file_name().and_then(OsStr::to_str) {
            Some(name) if path.extension().is_some_and(|e| e == SUFFIX) => {
                names.insert(name.to_owned());
            }
            _ if path.extension().is_some_and(|e| e == DAMAGED) => {}
            // A temporary file of an interrupted write.
            _ => fs::remove_file(&path).map_err(unreadable(&path))?,
        }
    }

    Ok(names)
}

/// The sequence number in a file name. Names from earlier releases have none.
fn file_number(name: &str) -> Option<u64> {
    let digits = name.strip_prefix('j')?.split('.').next()?;
    u64::from_str_radix(digits, 16).ok()
}

/// Replaces a file atomically. It is on disk after a [`sync_dir`] of its directory.
pub(crate) fn store<T: Serialize>(path: &Path, version: u8, content: &T) -> io::Result<()> {
    let temporary = path.with_extension("tmp");
    let mut file = File::create(&temporary)?;
    let written = file
        .write_all(&encode(version, content))
        .and_then(|()| file.sync_all());
    let renamed = written.and_then(|()| fs::rename(&temporary, path));

    // On a full disk, each attempt would leave a file.
    renamed.inspect_err(|_| drop(fs::remove_file(&temporary)))
}

pub(crate) fn sync_dir(dir: &Path) -> io::Result<()> {
    File::open(dir)?.sync_all()
}

/// The bytes of a file: [`MAGIC`], the format version, a checksum of the content, and the content.
fn encode<T: Serialize>(version: u8, content: &T) -> Vec<u8> {
    let body = encoding::encode(content);
    [&MAGIC[..], &[version], &xxh3_64(&body).to_be_bytes(), &body].concat()
}

/// The entries of a file in either format.
fn decode_list(bytes: &[u8]) -> Result<Vec<JournalEntry>, DecodeError> {
    match bytes.get(MAGIC.len()) {
        Some(&FORMAT_SINGLE) => decode(FORMAT_SINGLE, bytes).map(|entry| vec![entry]),
        _ => decode(FORMAT_LIST, bytes),
    }
}

/// The inverse of `encode`, for a file that must have the format `version`.
pub(crate) fn decode<T: DeserializeOwned>(version: u8, bytes: &[u8]) -> Result<T, DecodeError> {
    let rest = bytes.strip_prefix(MAGIC).ok_or(DecodeError::WrongMagic)?;
    let (found, rest) = rest.split_first().ok_or(DecodeError::Truncated)?;
    let (sum, body) = rest
        .split_first_chunk::<8>()
        .ok_or(DecodeError::Truncated)?;

    if xxh3_64(body).to_be_bytes() != *sum {
        return Err(DecodeError::ChecksumMismatch);
    }
    if *found != version {
        return Err(DecodeError::NewerVersion);
    }

    encoding::decode(body).map_err(|_| DecodeError::InvalidContent)
}

#[cfg(test)]
mod tests {
    use evermint_core::id::{CredentialKey, Position, ProviderId};
    use evermint_protocol::journal::Progress;
    use futures::FutureExt;

    use super::*;

    const SESSION: SessionId = SessionId(1);

    fn entry(provider: u128, ticket: u128) -> JournalEntry {
        JournalEntry {
            credential: CredentialId {
                provider: ProviderId(provider),
                key: CredentialKey::new("TOKEN").unwrap(),
            },
            ticket: TicketId(ticket),
            granted: Position(7),
            progress: Progress::Sending,
        }
    }

    async fn written(dir: &Path, entries: &[JournalEntry]) -> Arc<Journal> {
        let path = dir.join("journal");
        Journal::create(&path).unwrap();
        let journal = Arc::new(Journal::open(path).unwrap().begin(SESSION).unwrap());
        for entry in entries {
            journal.write(entry.clone()).await.unwrap();
        }
        journal
    }

    fn file(dir: &Path) -> PathBuf {
        let mut files = fs::read_dir(dir.join("journal")).unwrap();
        files.next().unwrap().unwrap().path()
    }

    #[tokio::test]
    async fn an_entry_outlives_the_process_and_replaces_its_predecessor() {
        let dir = tempfile::tempdir().unwrap();
        let first = entry(1, 1);
        let (second, other) = (entry(1, 2), entry(2, 9));
        drop(written(dir.path(), &[first.clone(), second.clone(), other.clone()]).await);
        let again = Arc::new(Journal::open(dir.path().join("journal")).unwrap());
        assert_eq!(again.entries(), [second.clone(), other.clone()]);

        // Removing an older ticket keeps the newer entry.
        let id = second.credential.clone();
        again.forget(&id, first.ticket).await.unwrap();
        assert_eq!(again.entry(&id), Some(second.clone()));
        again.forget(&id, second.ticket).await.unwrap();
        let last = Journal::open(dir.path().join("journal")).unwrap();
        assert_eq!(last.entries(), [other]);
    }

    fn files(journal: &Journal) -> usize {
        // A write ends before it has removed old files.
        let _disk = lock(&journal.disk);
        fs::read_dir(&journal.dir).unwrap().count()
    }

    #[tokio::test]
    async fn writes_that_wait_together_share_a_file_until_the_last_one_is_settled() {
        let dir = tempfile::tempdir().unwrap();
        let journal = written(dir.path(), &[]).await;
        let entries: Vec<_> = (1..=20).map(|n| entry(n, n)).collect();
        let held = journal.disk.lock().unwrap();
        let writes = entries.iter().map(|entry| journal.write(entry.clone()));
        let mut writes = Box::pin(futures::future::join_all(writes));
        assert!((&mut writes).now_or_never().is_none());
        drop(held);
        assert!(writes.await.iter().all(Result::is_ok));
        assert_eq!(files(&journal), 1);
        for entry in &entries {
            assert_eq!(files(&journal), 1);
            let forgotten = journal.forget(&entry.credential, entry.ticket);
            forgotten.await.unwrap();
        }
        assert_eq!(files(&journal), 0);
    }

    #[tokio::test]
    async fn entries_that_stay_move_to_newer_files() {
        let dir = tempfile::tempdir().unwrap();
        let entries: Vec<_> = (1..=3 * FILES_MAX as u128).map(|n| entry(n, n)).collect();
        let journal = written(dir.path(), &entries).await;
        assert_eq!(files(&journal), FILES_MAX);
        assert_eq!(journal.entries(), entries);
        assert_eq!(Journal::open(&journal.dir).unwrap().entries(), entries);
    }

    #[tokio::test]
    async fn an_entry_in_the_first_format_is_read_and_is_older_than_others() {
        let dir = tempfile::tempdir().unwrap();
        let journal = written(dir.path(), &[entry(1, 2)]).await;
        for old in [entry(1, 1), entry(2, 1)] {
            let name = format!("{}-0.mint", old.credential.provider);
            store(&journal.dir.join(name), FORMAT_SINGLE, &old).unwrap();
        }
        let again = Journal::open(&journal.dir).unwrap();
        assert_eq!(again.entries(), [entry(1, 2), entry(2, 1)]);
        assert_eq!(files(&again), 2);
    }

    #[tokio::test]
    async fn a_write_that_was_cut_short_never_counted() {
        let dir = tempfile::tempdir().unwrap();
        let journal = written(dir.path(), &[]).await;
        fs::write(journal.dir.join("x.tmp"), b"half").unwrap();
        let again = Journal::open(dir.path().join("journal")).unwrap();
        assert!(again.entries().is_empty());
    }

    #[tokio::test]
    async fn a_journal_that_lost_a_file_opens_and_proves_nothing() {
        fn flip<const AT: usize>(path: &Path) {
            let mut bytes = fs::read(path).unwrap();
            bytes[AT] ^= 1;
            fs::write(path, &bytes).unwrap();
        }
        let cut: fn(&Path) = |path| fs::write(path, "").unwrap();
        let delete: fn(&Path) = |path| fs::remove_file(path).unwrap();
        let delete_all: fn(&Path) = |path| fs::remove_dir_all(path.parent().unwrap()).unwrap();
        for (damage, left) in [
            (cut, 1),
            (flip::<0>, 1),
            (flip::<9>, 1),
            (flip::<17>, 1),
            (delete, 1),
            (delete_all, 0),
        ] {
            let dir = tempfile::tempdir().unwrap();
            let journal = written(dir.path(), &[entry(1, 1), entry(2, 2)]).await;
            damage(&file(dir.path()));
            let again = Journal::open(&journal.dir).unwrap();
            assert!(!again.is_complete_for(SESSION));
            assert_eq!(again.entries().len(), left);
        }
    }

    #[tokio::test]
    async fn an_intact_journal_is_complete_for_its_last_session_only() {
        let dir = tempfile::tempdir().unwrap();
        let journal = written(dir.path(), &[entry(1, 1), entry(2, 2)]).await;
        journal
            .forget(&entry(1, 1).credential, TicketId(1))
            .await
            .unwrap();
        let open = || Journal::open(&journal.dir).unwrap();
        assert!(open().begin(SessionId(2)).unwrap().is_complete_for(SESSION));
        assert!(!open().is_complete_for(SESSION));
    }

    #[tokio::test]
    async fn a_write_that_fails_is_reported_until_the_journal_works_again() {
        let dir = tempfile::tempdir().unwrap();
        let journal = written(dir.path(), &[]).await;
        fs::remove_dir(&journal.dir).unwrap();
        assert!(journal.write(entry(1, 1)).await.is_err());
        assert_eq!(journal.entries(), []);

        let (report, mut reports) = tokio::sync::mpsc::unbounded_channel();
        tokio::spawn(Arc::clone(&journal).watch(move |works| report.send(works).unwrap()));
        assert_eq!(reports.recv().await, Some(false));
        fs::create_dir(&journal.dir).unwrap();
        while !reports.recv().await.unwrap() {}
        assert_eq!(files(&journal), 0);
    }
}
