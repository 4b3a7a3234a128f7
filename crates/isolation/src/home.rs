//! The home directory of an isolated command.
//!
//! The user's real home holds credentials, so the command gets another directory at the same path.
//! That is temporary by default. A *kept* home is stored on the host, so that caches and logins
//! last from one run to the next.

use std::fs::{self, DirBuilder, Permissions};
use std::os::unix::fs::{DirBuilderExt as _, PermissionsExt as _};
use std::path::{Path, PathBuf};

use aws_lc_rs::digest::{SHA256, digest};
use rustix::fs::{Access, access};
use tempfile::TempDir;

use crate::error::Error;
use crate::mounts::{Mount, Mounts};
use crate::paths::{Entry, resolve};
use crate::{CloneName, failed};

/// Where an isolated command's home directory is stored.
#[derive(Clone, Debug, Default)]
pub enum Home {
    /// In a new directory, which is deleted after the run unless it holds work.
    #[default]
    Temporary,
    /// In the user's state directory, separately for each project.
    PerProject,
    /// Beside that of the project, for the clone of this name. It starts as a copy of the project's.
    PerClone(CloneName),
    /// In this directory.
    Directory(PathBuf),
}

impl Home {
    /// The directory of which a new home is a copy.
    pub(crate) fn template(&self, project: &Path, users_home: &Path) -> Option<PathBuf> {
        match self {
            Self::PerClone(_) => Self::PerProject.directory(project, users_home),
            Self::Temporary | Self::PerProject | Self::Directory(_) => None,
        }
    }

    /// The directory on the host that holds the home; `None` for a temporary one.
    pub(crate) fn directory(&self, project: &Path, users_home: &Path) -> Option<PathBuf> {
        match self {
            Self::Temporary => None,
            Self::Directory(dir) => Some(dir.clone()),
            Self::PerClone(name) => {
                let shared = Self::PerProject.directory(project, users_home)?;
                Some(shared.with_added_extension(name.to_string()))
            }
            Self::PerProject => Some(all_project_homes(users_home).join(unique_name(project))),
        }
    }
}

/// A file name that stands for a whole path.
pub(crate) fn unique_name(path: &Path) -> String {
    let hash = digest(&SHA256, path.as_os_str().as_encoded_bytes());
    let name = path.file_name().unwrap_or_default().to_string_lossy();
    format!("{name:.40}-{}", hex::encode(&hash.as_ref()[..12]))
}

/// The user's home directory, as the environment names it.
pub(crate) fn user_home() -> PathBuf {
    let home = std::env::home_dir().filter(|home| home.is_absolute() && home.parent().is_some());
    home.unwrap_or_else(|| "/home/sandbox".into())
}

/// The path in an environment variable. As in the XDG Base Directory Specification, a relative path
/// is ignored.
pub(crate) fn path_variable(name: &str) -> Option<PathBuf> {
    std::env::var_os(name)
        .map(PathBuf::from)
        .filter(|path| path.is_absolute())
}

pub(crate) fn all_project_homes(users_home: &Path) -> PathBuf {
    state_directory(users_home).join("homes")
}

pub(crate) fn all_clones(users_home: &Path) -> PathBuf {
    state_directory(users_home).join("clones")
}

fn state_directory(users_home: &Path) -> PathBuf {
    let state = path_variable("XDG_STATE_HOME").unwrap_or_else(|| users_home.join(".local/state"));
    state.join("evermint")
}

/// Creates the directory for what commands write outside their projects, and returns its real path.
/// A user without a writable home, as in some containers, gets a new one in `TMPDIR`.
pub(crate) fn create_store(users_home: &Path) -> Result<PathBuf, Error> {
    let mut store = all_project_homes(users_home);
    if create(&store).is_err() || access(&store, Access::WRITE_OK).is_err() {
        store = private_directory("evermint-homes-", &std::env::temp_dir())?.keep();
    }
    store.canonicalize().map_err(failed)
}

/// A new directory in `parent` that only the user can enter.
pub(crate) fn private_directory(prefix: &str, parent: &Path) -> Result<TempDir, Error> {
    tempfile::Builder::new()
        .prefix(prefix)
        .permissions(Permissions::from_mode(0o700))
        .tempdir_in(parent)
        .map_err(failed)
}

pub(crate) fn create(dir: &Path) -> Result<(), Error> {
    let created = DirBuilder::new().recursive(true).mode(0o700).create(dir);
    created.map_err(|error| {
        failed(format!(
            "cannot create the directory {}: {error}",
            dir.display()
        ))
    })
}

/// Moves aside whatever an earlier command left where this run needs a mount point in the kept home
/// `dir`.
///
/// bubblewrap would follow a link there, and so put a mount, or the cover of a secret, somewhere
/// else.
pub(crate) fn clear_mount_points(dir: &Path, mounts: &mut Mounts) -> Result<(), Error> {
    let home = mounts.home.clone();
    if mounts.shows(&home) {
        return Ok(());
    }

    for (at, mount) in mounts.directly_in(&home) {
        let Ok(relative) = at.strip_prefix(&home) else {
            continue;
        };
        let point = dir.join(relative);

        let obstacle = match (resolve(&point).links.into_iter().next(), &mount) {
            (Some((link, target)), Mount::Link(wanted)) if link == point && target == *wanted => {
                // Older versions of bubblewrap fail if the link exists.
                mounts.remove(&at);
                continue;
            }
            (Some((link, _)), _) => link,
            (None, _) if fits(&point, &mount) => continue,
            (None, _) => point,
        };
        Entry::at(&obstacle)
            .and_then(|entry| entry.quarantine())
            .map_err(|error| failed(format!("cannot move {obstacle:?} out of the way: {error}")))?;
    }
    Ok(())
}

/// Whether `mount` can use what is at `point` as its mount point: nothing, or a file or directory
/// of the same kind.
fn fits(point: &Path, mount: &Mount) -> bool {
    let Ok(existing) = fs::metadata(point) else {
        return true;
    };
    match mount {
        Mount::Read(source) | Mount::Write(source) => source.is_dir() == existing.is_dir(),
        Mount::Link(_) => false,
        Mount::Directory | Mount::Tmpfs | Mount::Empty | Mount::Dev | Mount::Proc => {
            existing.is_dir()
        }
    }
}
