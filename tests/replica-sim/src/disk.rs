//! A simulated disk: a real temporary directory, and a record of which of its contents have been
//! synced.
//!
//! turmoil's file system has no locks, no snapshots and a fixed capacity, and sled cannot use it.

use std::collections::BTreeMap;
use std::ffi::{OsString, c_int};
use std::fs;
use std::os::unix::fs::MetadataExt as _;
use std::path::{Path, PathBuf};

use rand::RngExt as _;
use rand::rngs::SmallRng;
use rand::seq::IteratorRandom as _;

use crate::host::now;

/// The directory of sled. Its own threads write there at times that no seed controls, so no crash
/// leaves anything of it.
pub const SLED: &str = "raft";

/// A power cut keeps or loses each block of an unsynced write separately.
const BLOCK_BYTES: usize = 512;

#[derive(Clone, Copy)]
pub enum FileOperation {
    Write { end: u64 },
    Sync,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Crash {
    /// The process is killed, and the kernel still writes everything.
    Kill,
    /// Unsynced writes are lost, in whole or in part.
    PowerCut,
}

/// The contents of a disk by relative path. A directory has `None`.
#[derive(Clone, Default)]
pub struct Image(BTreeMap<PathBuf, Option<Vec<u8>>>);

/// The entries of a directory, each with its inode and whether it is a directory.
type Listing = BTreeMap<OsString, (u64, bool)>;

pub struct Disk {
    pub root: PathBuf,
    pub full_until: u64,
    /// Whether each sync fails with an I/O error.
    pub is_broken: bool,
    /// A planted defect: syncs of the mint journal have no effect.
    pub ignores_journal_syncs: bool,
    /// A crash that happens after this many more file operations.
    pub fuse: Option<(u32, Crash)>,
    /// What that crash has left. From then on, nothing that the process does has an effect.
    pub wreck: Option<Image>,
    /// The contents at the last sync, by inode.
    synced_files: BTreeMap<u64, Vec<u8>>,
    synced_dirs: BTreeMap<u64, Listing>,
    rng: SmallRng,
}

impl Disk {
    pub fn new(root: PathBuf, rng: SmallRng) -> Self {
        fs::create_dir(&root).unwrap();
        Self {
            root,
            full_until: 0,
            is_broken: false,
            ignores_journal_syncs: false,
            fuse: None,
            wreck: None,
            synced_files: BTreeMap::new(),
            synced_dirs: BTreeMap::new(),
            rng,
        }
    }

    /// Records an operation that the replica is about to run. Returns `false` if it fails.
    pub fn permits(&mut self, fd: c_int, operation: FileOperation) -> bool {
        let open_file = PathBuf::from(format!("/proc/self/fd/{fd}"));
        let path = fs::read_link(&open_file).unwrap();
        if !path.starts_with(&self.root) || path.starts_with(self.root.join(SLED)) {
            return true;
        }

        match self.fuse.take() {
            Some((0, crash)) => self.wreck = Some(self.image_after(crash)),
            Some((left, crash)) => self.fuse = Some((left - 1, crash)),
            None => {}
        }

        match operation {
            // The simulation cannot change what `statvfs` reports, so the replica's probe fails in
            // its place.
            FileOperation::Write { end } => {
                now() >= self.full_until
                    || (end <= open_file.metadata().unwrap().len() && !path.ends_with("probe"))
            }
            FileOperation::Sync if self.is_broken => false,
            FileOperation::Sync => {
                if !(self.ignores_journal_syncs && path.starts_with(self.root.join("journal"))) {
                    self.sync(&open_file);
                }
                true
            }
        }
    }

    fn sync(&mut self, path: &Path) {
        let metadata = path.metadata().unwrap();
        if metadata.is_dir() {
            self.synced_dirs.insert(metadata.ino(), list(path));
        } else {
            self.synced_files
                .insert(metadata.ino(), fs::read(path).unwrap());
        }
    }

    /// What the disk would contain after a crash at this moment.
    pub fn image_after(&mut self, crash: Crash) -> Image {
        let mut image = Image::default();
        let keeps_renames = crash == Crash::Kill || self.rng.random();
        let mut dirs = vec![(PathBuf::new(), self.root.metadata().unwrap().ino())];

        while let Some((dir, inode)) = dirs.pop() {
            let listing = if keeps_renames {
                list(&self.root.join(&dir))
            } else {
                self.synced_dirs.get(&inode).cloned().unwrap_or_default()
            };
            for (name, (inode, is_dir)) in listing {
                let path = dir.join(name);
                if is_dir {
                    image.0.insert(path.clone(), None);
                    dirs.push((path, inode));
                } else {
                    let bytes = self.file_after(crash, &self.root.join(&path), inode);
                    image.0.insert(path, Some(bytes));
                }
            }
        }
        image
    }

    fn file_after(&mut self, crash: Crash, path: &Path, inode: u64) -> Vec<u8> {
        if crash == Crash::Kill {
            return fs::read(path).unwrap();
        }

        let mut bytes = self.synced_files.get(&inode).cloned().unwrap_or_default();
        let still_exists = path
            .metadata()
            .is_ok_and(|metadata| metadata.ino() == inode);
        if still_exists && self.rng.random() {
            let written = fs::read(path).unwrap();
            bytes.resize(written.len(), 0);
            for (kept, new) in bytes
                .chunks_mut(BLOCK_BYTES)
                .zip(written.chunks(BLOCK_BYTES))
            {
                if kept != new && self.rng.random() {
                    kept.copy_from_slice(new);
                }
            }
        }
        bytes
    }

    /// Replaces all contents, durably.
    pub fn load(&mut self, image: &Image) {
        // A thread of sled may still be closing its files.
        let removed = (0..100).any(|_| fs::remove_dir_all(&self.root).is_ok());
        assert!(removed, "cannot remove {}", self.root.display());
        fs::create_dir(&self.root).unwrap();
        for (path, bytes) in &image.0 {
            match bytes {
                Some(bytes) => fs::write(self.root.join(path), bytes).unwrap(),
                None => fs::create_dir(self.root.join(path)).unwrap(),
            }
        }

        self.synced_files.clear();
        self.synced_dirs.clear();
        for path in image.0.keys().chain([&PathBuf::new()]) {
            self.sync(&self.root.join(path));
        }
    }
}

impl Image {
    /// Deletes or truncates a file, or flips one of its bits. Returns what it did.
    pub fn damage(&mut self, rng: &mut SmallRng) -> Option<String> {
        let files = self
            .0
            .iter_mut()
            .filter_map(|(path, bytes)| Some((path.clone(), bytes.as_mut()?)));
        let (path, bytes) = files.choose(rng)?;
        let at = rng.random_range(0..=bytes.iter().rposition(|byte| *byte != 0)?);

        Some(match rng.random_range(0..4) {
            0 => {
                self.0.remove(&path);
                format!("{} is deleted", path.display())
            }
            1 => {
                bytes.truncate(at);
                format!("{} ends at byte {at}", path.display())
            }
            _ => {
                bytes[at] ^= 0x10;
                format!("byte {at} of {} is wrong", path.display())
            }
        })
    }
}

fn list(dir: &Path) -> Listing {
    let entries = fs::read_dir(dir).unwrap().map(Result::unwrap);
    entries
        .filter(|entry| entry.file_name() != SLED)
        .map(|entry| {
            let metadata = entry.metadata().unwrap();
            (entry.file_name(), (metadata.ino(), metadata.is_dir()))
        })
        .collect()
}
