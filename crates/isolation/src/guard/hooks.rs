//! Gives an isolated command git hooks that refuse a rebase or a merge which would change one of
//! the files that are mounted read-only for the user's protection, such as `.envrc`.
//!
//! git does not check whether it can write a file. It would update the other files, fail at the
//! protected one, and leave the checkout halfway between two commits. The hooks exist only in the
//! sandbox, in a copy of the repository's hooks directory.

use std::ffi::OsStr;
use std::fs::{self, Permissions};
use std::io;
use std::os::unix::ffi::OsStrExt as _;
use std::os::unix::fs::{PermissionsExt as _, symlink};
use std::path::Path;

use super::files::ProtectedFiles;
use crate::mounts::{Mount, Mounts};
use crate::paths::entries;
use crate::project::Project;

/// The script takes the role of each of these hooks, unless the repository has its own.
const HOOKS: [&str; 2] = ["pre-rebase", "reference-transaction"];
const SCRIPT: &str = include_str!("refuse-protected.sh");

/// The script reads the top of the checkout from the first line of this file, and a protected path
/// from each further one.
const PATHS_FILE: &str = "evermint-protected";

/// Mounts a copy of the repository's hooks, with the checks added. Does nothing if the checkout has
/// no read-only file, or if its hooks are not protected.
pub(super) fn add_checks(
    project: &Project,
    files: &ProtectedFiles,
    scratch: &Path,
    mounts: &mut Mounts,
) -> io::Result<()> {
    let Some(hooks) = project.repository.as_ref().map(|dir| dir.join("hooks")) else {
        return Ok(());
    };
    let protected = files
        .read_only()
        .filter_map(|path| path.strip_prefix(&project.root).ok());
    let protected = Vec::from_iter(protected.filter(|path| !path.starts_with(".git")));
    if protected.is_empty() || !mounts.is_read_only_mount(&hooks) {
        return Ok(());
    }

    let copy = scratch.join("hooks");
    if copy_directory(&hooks, &copy).is_err() {
        // The user's own hooks matter more than these checks.
        return Ok(());
    }

    let lines = [project.root.as_path()].into_iter().chain(protected);
    let lines = Vec::from_iter(lines.map(|path| path.as_os_str().as_bytes()));
    create_new(
        &copy.join(PATHS_FILE),
        &[&lines.join(&b'\n')[..], b"\n"].concat(),
    )?;
    for name in HOOKS {
        create_new(&copy.join(name), SCRIPT.as_bytes())?;
    }
    mounts.insert(hooks, Mount::Read(copy));
    Ok(())
}

/// Creates an executable file, unless something has its name.
fn create_new(path: &Path, content: &[u8]) -> io::Result<()> {
    if path.symlink_metadata().is_ok() {
        return Ok(());
    }
    fs::write(path, content)?;
    fs::set_permissions(path, Permissions::from_mode(0o755))
}

/// Copies everything but git's samples, without following links.
fn copy_directory(from: &Path, to: &Path) -> io::Result<()> {
    fs::create_dir(to)?;
    for entry in entries(from) {
        let (source, target) = (entry.path(), to.join(entry.file_name()));
        let kind = entry.file_type()?;

        if kind.is_symlink() {
            symlink(source.read_link()?, target)?;
        } else if kind.is_dir() {
            copy_directory(&source, &target)?;
        } else if kind.is_file() && source.extension() != Some(OsStr::new("sample")) {
            fs::copy(source, target)?;
        }
    }
    Ok(())
}
