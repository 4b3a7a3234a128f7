//! The table of mounts that make up an isolated command's file system, from which bubblewrap's
//! options are generated.
//!
//! The command sees nothing of the host unless it is in this table. Other modules add to it, and
//! ask it what the command can see or change. A *real path* is one on the host without symbolic
//! links. Most mounts show a real path at the same path in the sandbox.

use std::collections::BTreeMap;
use std::ffi::OsString;
use std::os::unix::fs::MetadataExt as _;
use std::path::{Path, PathBuf};

use rustix::fs::{Access, access};

use crate::paths::{Resolved, entries, resolve};

/// The system, without `/run` and `/var`, which hold the sockets and data of services.
#[rustfmt::skip]
const SYSTEM: [&str; 12] = [
    "/bin", "/etc", "/lib", "/lib64", "/nix/store", "/opt", "/sbin", "/sys/devices/system/cpu", "/usr",
    "/var/cache/fontconfig", "/var/lib/ca-certificates", "/home/linuxbrew/.linuxbrew",
];

/// In these directories, a command sees only the files that every user may read.
const SETTINGS: [&str; 2] = ["/etc", "/usr/local/etc"];

/// A directory that contains one of these, or the user's home, is never mounted automatically.
const NEVER_IN_A_PROJECT: [&str; 5] = ["/etc", "/run", "/tmp", "/usr", "/var"];

/// Well-known locations of credentials, relative to the home directory.
#[rustfmt::skip]
const CREDENTIALS: &[&str] = &[
    ".aws", ".azure", ".cache/huggingface/stored_tokens", ".cache/huggingface/token", ".cargo/credentials.toml",
    ".claude/.credentials.json", ".codex/auth.json", ".config/chromium", ".config/gcloud", ".config/gh", ".config/git/credentials",
    ".config/glab-cli", ".config/google-chrome", ".docker/config.json", ".git-credentials", ".gnupg", ".kube",
    ".local/share/keyrings", ".mozilla", ".netrc", ".npmrc", ".password-store", ".pypirc", ".ssh",
    // The tools of secret managers, and of other services that have a built-in profile
    ".bluemix", ".box", ".config/.wrangler", ".config/op", ".config/stripe", ".databricks", ".databrickscfg", ".dogrc",
    ".gemini/oauth_creds.json", ".hscli", ".huggingface/token", ".local/share/opencode/auth.json", ".ngc/config", ".oci",
    ".sentryclirc", ".sf", ".sfdx", ".slack/credentials.json", ".snowflake", ".snowsql/config", ".vault-token",
];

/// Covers a hidden file. Mounts do not allow devices, so opening it fails.
pub(crate) const UNREADABLE: &str = "/dev/null";

#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum Mount {
    /// A read-only view of this real path.
    Read(PathBuf),
    /// A writable view of this real path.
    Write(PathBuf),
    /// A symbolic link with this target.
    Link(PathBuf),
    /// An empty directory in the enclosing file system.
    Directory,
    Tmpfs,
    /// A read-only file system that has nothing but the mounts inside it.
    Empty,
    Dev,
    Proc,
}

#[derive(Clone)]
pub(crate) struct Mounts {
    /// Sorted by the path in the sandbox, so a directory comes before its contents.
    all: BTreeMap<PathBuf, Mount>,
    /// The real path of the user's home. The command's home is mounted at the same path.
    pub(crate) home: PathBuf,
    /// The real paths of those [`CREDENTIALS`] that exist.
    credentials: Vec<PathBuf>,
    /// The real paths of the user's home and of the system directories that no automatic mount may
    /// contain.
    never_in_a_project: Vec<PathBuf>,
    /// Directories that are not mounted writable, although a command may have written to them.
    untrusted: Vec<PathBuf>,
}

impl Mounts {
    /// The system's files, an empty home and an empty `/tmp`.
    pub(crate) fn new(home: &Path) -> Self {
        let Resolved { real: home, links } = resolve(home);
        let credentials = CREDENTIALS
            .iter()
            .flat_map(|name| home.join(name).canonicalize());
        let system = NEVER_IN_A_PROJECT.iter().flat_map(std::fs::canonicalize);
        let mut mounts = Self {
            all: BTreeMap::from([
                ("/dev".into(), Mount::Dev),
                ("/proc".into(), Mount::Proc),
                ("/run".into(), Mount::Tmpfs),
                ("/tmp".into(), Mount::Tmpfs),
                ("/var/tmp".into(), Mount::Tmpfs),
            ]),
            credentials: credentials.collect(),
            never_in_a_project: system.chain([home.clone()]).collect(),
            untrusted: Vec::new(),
            home: home.clone(),
        };

        for path in SYSTEM
            .map(Path::new)
            .into_iter()
            .filter(|path| path.exists())
        {
            mounts.add(resolve(path), Mount::Read);
        }
        mounts.hide_private_settings();
        mounts.add(Resolved { real: home, links }, |_| Mount::Tmpfs);
        mounts
    }

    /// Hides the files in `SETTINGS` that this user can read, but others cannot.
    fn hide_private_settings(&mut self) {
        let mut dirs = Vec::from(SETTINGS.map(PathBuf::from));
        while let Some(dir) = dirs.pop() {
            for entry in entries(&dir) {
                if entry.file_type().is_ok_and(|kind| kind.is_symlink()) {
                    continue;
                }
                let Ok(metadata) = entry.metadata() else {
                    continue;
                };

                let is_private = metadata.mode() & 0o004 == 0;
                if is_private && access(entry.path(), Access::READ_OK).is_ok() {
                    self.hide(&entry.path(), Path::new(UNREADABLE));
                } else if metadata.is_dir() {
                    dirs.push(entry.path());
                }
            }
        }
    }

    pub(crate) fn insert(&mut self, at: impl Into<PathBuf>, mount: Mount) {
        self.all.insert(at.into(), mount);
    }

    pub(crate) fn remove(&mut self, at: &Path) {
        self.all.remove(at);
    }

    /// Mounts a real path at the same path in the sandbox.
    pub(crate) fn bind(&mut self, path: &Path, mount: fn(PathBuf) -> Mount) {
        self.insert(path, mount(path.to_owned()));
    }

    /// Mounts a path, and recreates the links that lead to it. Many programs find their libraries
    /// by resolving those.
    pub(crate) fn add(&mut self, path: Resolved, mount: fn(PathBuf) -> Mount) {
        self.bind(&path.real, mount);
        self.add_links(path.links);
    }

    fn add_links(&mut self, links: Vec<(PathBuf, PathBuf)>) {
        for (link, target) in links {
            self.all.entry(link).or_insert(Mount::Link(target));
        }
    }

    /// Mounts a path that the user has not asked for, read-only, if it exists and that is safe.
    /// Returns its real path.
    pub(crate) fn offer(&mut self, path: &Path) -> Option<PathBuf> {
        let path = self.vet(path)?;
        if !self.shows(&path.real) {
            self.bind(&path.real, Mount::Read);
        }
        self.add_links(path.links);
        Some(path.real)
    }

    /// Resolves a path if it is safe to mount without being asked: the command cannot redirect it,
    /// and it exposes neither credentials nor a whole home or system directory.
    fn vet(&self, path: &Path) -> Option<Resolved> {
        if !path.is_absolute() || !path.exists() {
            return None;
        }
        let path = resolve(path);

        let is_unsafe = self.can_change(&path)
            || self.is_too_broad(&path.real)
            || self.credentials_in(&path.real).next().is_some()
            || (!self.shows(&path.real) && self.link_out_of_checkout(&path).is_some());
        (!is_unsafe).then_some(path)
    }

    /// The first link on the way to `path` that is in a git checkout which the path then leaves.
    /// Any checkout may have been the project of an earlier command, so its links are trusted only
    /// within it.
    pub(crate) fn link_out_of_checkout<'a>(&self, path: &'a Resolved) -> Option<&'a PathBuf> {
        path.links.iter().map(|(link, _)| link).find(|link| {
            let checkout = link.parent().and_then(|dir| self.checkout_of(dir));
            checkout.is_some_and(|checkout| !path.real.starts_with(checkout))
        })
    }

    /// The top of the git checkout that contains `dir`. A home directory does not count as one.
    pub(crate) fn checkout_of<'a>(&self, dir: &'a Path) -> Option<&'a Path> {
        dir.ancestors()
            .take_while(|dir| !self.is_too_broad(dir))
            .find(|dir| dir.join(".git").symlink_metadata().is_ok())
    }

    /// Whether a real path contains the user's home or a system directory.
    pub(crate) fn is_too_broad(&self, dir: &Path) -> bool {
        self.never_in_a_project
            .iter()
            .any(|path| path.starts_with(dir))
    }

    /// The well-known credentials that mounting a real path would expose.
    pub(crate) fn credentials_in<'a>(&'a self, path: &'a Path) -> impl Iterator<Item = &'a Path> {
        self.credentials.iter().filter_map(move |known| {
            if known.starts_with(path) {
                Some(known.as_path())
            } else {
                path.starts_with(known).then_some(path)
            }
        })
    }

    /// The innermost file system that contains a path in the sandbox.
    fn enclosing(&self, path: &Path) -> Option<(&PathBuf, &Mount)> {
        path.ancestors()
            .filter_map(|dir| self.all.get_key_value(dir))
            .find(|(_, mount)| !matches!(mount, Mount::Link(_) | Mount::Directory))
    }

    /// Whether the command sees the host's file at this real path.
    pub(crate) fn shows(&self, path: &Path) -> bool {
        matches!(self.enclosing(path), Some((at, Mount::Read(source) | Mount::Write(source))) if at == source)
    }

    /// Whether the command sees a file and all links on the way to it.
    pub(crate) fn reaches(&self, path: &Resolved) -> bool {
        let exists = |link: &PathBuf| self.all.contains_key(link) || self.shows(link);
        self.shows(&path.real) && path.links.iter().all(|(link, _)| exists(link))
    }

    /// Whether the command can write to the host's file at this real path.
    pub(crate) fn shows_writable(&self, path: &Path) -> bool {
        matches!(self.enclosing(path), Some((at, Mount::Write(source))) if at == source)
    }

    /// Whether a real path has a read-only mount of its own.
    pub(crate) fn is_read_only_mount(&self, path: &Path) -> bool {
        matches!(self.all.get(path), Some(Mount::Read(source)) if source == path)
    }

    /// Shows `clone` in place of the project at `root`. Of the mounts in the project, only those in
    /// `kept` stay.
    pub(crate) fn replace_project(&mut self, root: &Path, clone: &Path, kept: &[PathBuf]) {
        let is_kept = |at: &Path| {
            kept.iter()
                .any(|path| path.starts_with(root) && at.starts_with(path))
        };
        self.all
            .retain(|at, _| !at.starts_with(root) || is_kept(at));
        self.insert(root, Mount::Write(clone.to_owned()));
        self.untrusted.push(root.to_owned());
    }

    /// The same mounts, of which only the one at `writable` can be changed.
    pub(crate) fn read_only_except(&self, writable: &Path) -> Self {
        let mut restricted = self.clone();
        for (at, mount) in &mut restricted.all {
            if let Mount::Write(source) = mount
                && at != writable
            {
                restricted.untrusted.push(source.clone());
                *mount = Mount::Read(source.clone());
            }
        }
        restricted
    }

    /// The real paths of all writable mounts.
    pub(crate) fn writable(&self) -> impl Iterator<Item = &PathBuf> {
        self.all.values().filter_map(|mount| match mount {
            Mount::Write(source) => Some(source),
            _ => None,
        })
    }

    /// Whether a real path is inside any writable mount, or another directory that a command may
    /// have written to.
    pub(crate) fn is_writable(&self, path: &Path) -> bool {
        self.writable()
            .chain(&self.untrusted)
            .any(|source| path.starts_with(source))
    }

    /// Whether the command can change a file, or a link on the way to it.
    pub(crate) fn can_change(&self, path: &Resolved) -> bool {
        self.is_writable(&path.real) || path.links.iter().any(|(link, _)| self.is_writable(link))
    }

    /// The mounts whose mount points bubblewrap creates in the file system at `dir`.
    pub(crate) fn directly_in(&self, dir: &Path) -> Vec<(PathBuf, Mount)> {
        let is_in_dir = |at: &Path| {
            let enclosing = at.parent().and_then(|parent| self.enclosing(parent));
            enclosing.is_some_and(|(enclosing, _)| enclosing == dir)
        };
        let found = self.all.iter().filter(|(at, _)| is_in_dir(at));
        found
            .map(|(at, mount)| (at.clone(), mount.clone()))
            .collect()
    }

    /// Covers a directory with an empty one, or a file with `cover`, in every mount that contains
    /// it.
    pub(crate) fn hide(&mut self, path: &Path, cover: &Path) {
        let Ok(path) = path.canonicalize() else {
            return;
        };
        let cover = match path.metadata() {
            Ok(metadata) if metadata.is_dir() => Mount::Empty,
            Ok(metadata) if metadata.is_file() => Mount::Read(cover.to_owned()),
            _ => return,
        };

        let mut added = Vec::new();
        for (at, mount) in &self.all {
            let (Mount::Read(source) | Mount::Write(source)) = mount else {
                continue;
            };
            let Ok(relative) = path.strip_prefix(source) else {
                continue;
            };
            let place: PathBuf = at.iter().chain(relative).collect();
            if self.enclosing(&place) != Some((at, mount)) {
                continue;
            }

            // If the command could rename a parent directory, the next run would not find the file
            // to hide it. A mount point cannot be renamed.
            if matches!(mount, Mount::Write(_)) {
                let parents = relative
                    .ancestors()
                    .skip(1)
                    .filter(|dir| dir.file_name().is_some());
                added.extend(parents.map(|dir| (at.join(dir), Mount::Write(source.join(dir)))));
            }
            added.push((place, cover.clone()));
        }
        self.all.extend(added);
    }

    /// Whether the command's home is in memory.
    pub(crate) fn has_home_in_memory(&self) -> bool {
        self.all.get(&self.home) == Some(&Mount::Tmpfs)
    }

    /// Makes the directories between a temporary file system and a mounted path read-only. They look
    /// like the user's own, but what the command writes there would be lost.
    pub(crate) fn seal_parents(&mut self, path: &Path) {
        if let Some(parent) = path.parent()
            && let Some((at, Mount::Tmpfs)) = self.enclosing(parent)
            && let Some(top) = parent.ancestors().find(|dir| dir.parent() == Some(at))
        {
            self.insert(top, Mount::Empty);
        }
    }

    /// The options for bubblewrap.
    pub(crate) fn arguments(&self) -> Vec<OsString> {
        let mut arguments: Vec<OsString> = Vec::new();
        for (at, mount) in &self.all {
            let parent = at.parent().unwrap_or(at);
            let is_present = parent != at && self.shows(parent);

            // The first three cases leave out what an enclosing mount already shows in the same way.
            match mount {
                // Editors replace a file by renaming, which a mount would prevent.
                Mount::Write(source)
                    if source == at && at.is_file() && self.shows_writable(parent) =>
                {
                    continue;
                }
                Mount::Link(_) | Mount::Directory if is_present => continue,
                Mount::Read(source)
                    if source == at && is_present && !self.shows_writable(parent) =>
                {
                    continue;
                }
                Mount::Read(source) => arguments.extend(["--ro-bind".into(), source.into()]),
                Mount::Write(source) => arguments.extend(["--bind".into(), source.into()]),
                Mount::Link(target) => arguments.extend(["--symlink".into(), target.into()]),
                Mount::Directory => arguments.push("--dir".into()),
                Mount::Tmpfs | Mount::Empty => arguments.push("--tmpfs".into()),
                Mount::Dev => arguments.push("--dev".into()),
                Mount::Proc => arguments.push("--proc".into()),
            }
            arguments.push(at.into());
        }

        let empty = self.all.iter().filter(|(_, mount)| **mount == Mount::Empty);
        for at in empty.map(|(at, _)| at.as_path()).chain([Path::new("/")]) {
            arguments.extend(["--remount-ro".into(), at.into()]);
        }
        arguments
    }
}
