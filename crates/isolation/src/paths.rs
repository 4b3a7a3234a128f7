//! Reads and changes files in directories that an isolated command can write.
//!
//! This code runs outside the sandbox, with the user's full rights. The command may have planted
//! symbolic links, FIFOs or huge files to redirect or block it. So `resolve` reports every link on
//! the way to a path, `read_regular` reads only regular files of a limited size, and `Entry` makes
//! changes only in a directory whose real path it has checked.

use std::fs::{self, File, Metadata, Permissions};
use std::hash::{BuildHasher as _, RandomState};
use std::io::{self, Read as _, Write as _};
use std::os::fd::{AsRawFd as _, OwnedFd};
use std::os::unix::fs::{MetadataExt as _, PermissionsExt as _};
use std::path::{Component, Path, PathBuf};

use rustix::fs::{Mode, OFlags};

/// The kernel follows at most this many symbolic links in one path.
const LINKS_MAX: usize = 40;

/// The largest configuration file that is read, in bytes.
const FILE_MAX: u64 = 4 << 20;

/// Part of the name of every *quarantined* file: one that was renamed so that no tool uses it.
pub(crate) const QUARANTINED: &str = ".quarantined-";

/// Opens a directory even if its owner has no permission to list it.
#[cfg(target_os = "linux")]
const HANDLE_ONLY: OFlags = OFlags::PATH;
#[cfg(not(target_os = "linux"))]
const HANDLE_ONLY: OFlags = OFlags::RDONLY;

/// Where a path leads, and how.
pub(crate) struct Resolved {
    /// The path without symbolic links. It need not exist.
    pub(crate) real: PathBuf,
    /// The location and the target of each link on the way.
    pub(crate) links: Vec<(PathBuf, PathBuf)>,
}

/// Follows the symbolic links in an absolute path.
pub(crate) fn resolve(path: &Path) -> Resolved {
    let mut resolved = Resolved {
        real: PathBuf::new(),
        links: Vec::new(),
    };
    resolved.follow(path);
    resolved
}

impl Resolved {
    fn follow(&mut self, path: &Path) {
        for component in path.components() {
            match component {
                Component::CurDir => {}
                Component::ParentDir => {
                    self.real.pop();
                }
                _ => {
                    self.real.push(component);
                    if self.links.len() < LINKS_MAX
                        && let Ok(target) = self.real.read_link()
                    {
                        self.links.push((self.real.clone(), target.clone()));
                        self.real.pop();
                        self.follow(&target);
                    }
                }
            }
        }
    }
}

/// The entries of a directory, or none if it cannot be listed.
pub(crate) fn entries(dir: &Path) -> impl Iterator<Item = fs::DirEntry> + use<> {
    fs::read_dir(dir)
        .into_iter()
        .flatten()
        .map_while(Result::ok)
}

/// Everything but directories below `root`, in order. It follows no link, and restores the owner's
/// access to each directory.
pub(crate) fn files_below(root: &Path) -> Vec<PathBuf> {
    let mut files = Vec::new();
    let mut dirs = vec![root.to_owned()];
    while let Some(dir) = dirs.pop() {
        if dir.metadata().is_ok_and(|dir| dir.mode() & 0o700 != 0o700) {
            let _ = make_accessible(&dir);
        }
        for entry in entries(&dir) {
            if entry.file_type().is_ok_and(|kind| kind.is_dir()) {
                dirs.push(entry.path());
            } else {
                files.push(entry.path());
            }
        }
    }
    files.sort();
    files
}

/// Creates a directory and its parents, unless a symbolic link is on the way to it.
pub(crate) fn create_real_dir(dir: &Path) -> io::Result<()> {
    match resolve(dir).links.first() {
        Some((link, _)) => Err(io::Error::other(format!("{link:?} is a link"))),
        None => fs::create_dir_all(dir),
    }
}

/// Reads a regular file. Fails for a symbolic link, and does not wait on a FIFO.
pub(crate) fn read_regular(path: &Path) -> io::Result<Vec<u8>> {
    let mut content = Vec::new();
    open_regular(path, OFlags::RDONLY)?
        .take(FILE_MAX + 1)
        .read_to_end(&mut content)?;

    if content.len() as u64 > FILE_MAX {
        return Err(io::ErrorKind::FileTooLarge.into());
    }
    Ok(content)
}

fn open_regular(path: &Path, access: OFlags) -> io::Result<File> {
    let flags = access | OFlags::NOFOLLOW | OFlags::NONBLOCK | OFlags::CLOEXEC;
    let file = File::from(rustix::fs::open(path, flags, Mode::RUSR | Mode::WUSR)?);

    if !file.metadata()?.is_file() {
        return Err(io::Error::other("not a regular file"));
    }
    Ok(file)
}

/// Device and inode, which identify a file even after it is renamed.
pub(crate) type FileId = (u64, u64);

pub(crate) fn file_id(path: &Path) -> Option<FileId> {
    let metadata = path.symlink_metadata().ok()?;
    Some((metadata.dev(), metadata.ino()))
}

/// A file's ctime in seconds and nanoseconds. Unlike the modification time, a program cannot set
/// it.
pub(crate) type ChangeTime = (i64, i64);

pub(crate) fn change_time(metadata: &Metadata) -> ChangeTime {
    (metadata.ctime(), metadata.ctime_nsec())
}

/// A directory entry, addressed through its open parent directory.
///
/// The agent changes such entries with the user's full rights while the command runs. The open
/// directory prevents the command from redirecting a change by replacing part of the path with a
/// symbolic link.
pub(crate) struct Entry {
    parent: OwnedFd,
    path: PathBuf,
}

impl Entry {
    /// Fails if the parent of `path` is reached through a symbolic link.
    pub(crate) fn at(path: &Path) -> io::Result<Self> {
        let (dir, name) = path
            .parent()
            .zip(path.file_name())
            .ok_or(io::ErrorKind::InvalidInput)?;
        let parent = open_real_dir(dir)?;
        Ok(Self {
            path: path_of(&parent).join(name),
            parent,
        })
    }

    pub(crate) fn read(&self) -> io::Result<Vec<u8>> {
        read_regular(&self.path)
    }

    /// Opens a regular file of any size for reading.
    pub(crate) fn open(&self) -> io::Result<File> {
        open_regular(&self.path, OFlags::RDONLY)
    }

    /// Fails for a symbolic link.
    pub(crate) fn open_directory(&self) -> io::Result<File> {
        let flags = OFlags::DIRECTORY | OFlags::NOFOLLOW | OFlags::CLOEXEC;
        Ok(rustix::fs::open(&self.path, flags, Mode::empty())?.into())
    }

    /// Fails if the entry exists.
    pub(crate) fn create(&self, content: &[u8]) -> io::Result<()> {
        File::create_new(&self.path)?.write_all(content)
    }

    /// Keeps the inode, because replacing a file would detach the mounts that protect it in other
    /// sandboxes.
    pub(crate) fn overwrite(&self, content: &[u8]) -> io::Result<()> {
        let mut file = open_regular(&self.path, OFlags::WRONLY)?;
        file.write_all(content)?;
        file.set_len(content.len() as u64)?;
        file.sync_all()
    }

    /// A path to the entry that stays valid as long as `self`.
    pub(crate) fn path(&self) -> &Path {
        &self.path
    }

    pub(crate) fn remove(&self) -> io::Result<()> {
        fs::remove_file(&self.path)
    }

    /// Gives the entry a name that no tool looks for, and returns that name.
    pub(crate) fn quarantine(&self) -> io::Result<String> {
        // A predictable name could be occupied in advance.
        let mut renamed = self.path.clone().into_os_string();
        renamed.push(format!(
            "{QUARANTINED}{:08x}",
            RandomState::new().hash_one(0) >> 32
        ));

        if fs::rename(&self.path, &renamed).is_err() {
            grant_owner_access(&self.parent)?;
            fs::rename(&self.path, &renamed)?;
        }
        Ok(Path::new(&renamed)
            .file_name()
            .unwrap_or_default()
            .display()
            .to_string())
    }
}

/// Lets the owner list and change a directory again.
pub(crate) fn make_accessible(dir: &Path) -> io::Result<()> {
    grant_owner_access(&open_real_dir(dir)?)
}

fn grant_owner_access(dir: &OwnedFd) -> io::Result<()> {
    let path = path_of(dir);
    let mode = path.metadata()?.mode();
    fs::set_permissions(path, Permissions::from_mode(mode | 0o700))
}

/// Opens a directory, and fails if it is not really at `dir`, for example because part of the path
/// is a link.
fn open_real_dir(dir: &Path) -> io::Result<OwnedFd> {
    let flags = HANDLE_ONLY | OFlags::DIRECTORY | OFlags::CLOEXEC;
    let opened = rustix::fs::open(dir, flags, Mode::empty())?;

    if path_of(&opened).read_link()? != dir {
        return Err(io::Error::other(
            "its directory was moved or replaced by a link",
        ));
    }
    Ok(opened)
}

/// A path that leads to this open file, whatever happens to its name.
fn path_of(file: &OwnedFd) -> PathBuf {
    format!("/proc/self/fd/{}", file.as_raw_fd()).into()
}

#[cfg(all(test, target_os = "linux"))]
mod tests {
    use std::os::unix::fs::symlink;

    use super::*;

    #[test]
    fn links_resolve_as_in_the_kernel_and_cannot_redirect_a_change() {
        let dir = tempfile::tempdir().unwrap();
        let root = dir.path().canonicalize().unwrap();
        fs::create_dir_all(root.join("a/b")).unwrap();
        fs::write(root.join("a/file"), "text").unwrap();
        symlink("a/b", root.join("relative")).unwrap();
        symlink(root.join("relative/.."), root.join("absolute")).unwrap();
        symlink("loop", root.join("loop")).unwrap();

        let path = root.join("absolute/file");
        let resolved = resolve(&path);
        assert_eq!(resolved.real, path.canonicalize().unwrap());
        assert_eq!(resolved.links.len(), 2);
        assert_eq!(resolve(&root.join("loop")).links.len(), LINKS_MAX);

        assert!(Entry::at(&path).is_err());
        assert_eq!(Entry::at(&resolved.real).unwrap().read().unwrap(), b"text");
    }
}
