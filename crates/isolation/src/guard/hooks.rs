//! Gives an isolated command git hooks that refuse what would go wrong at a file that it cannot
//! change in the project, such as `.envrc`.
//!
//! git does not check whether it can write a file. A merge would update the other files, and leave
//! the checkout halfway between two commits. After a switch, the next commit would undo the new
//! branch's changes to that file. The hooks exist only in the sandbox, in a copy of the hooks
//! directory.

use std::fs::{self, Permissions};
use std::io;
use std::os::unix::ffi::OsStrExt as _;
use std::os::unix::fs::{PermissionsExt as _, symlink};
use std::path::Path;

use crate::git::ActiveSetting;
use crate::home;
use crate::mounts::{Mount, Mounts};
use crate::paths::{entries, read_regular, resolve};
use crate::project::Project;

/// The script takes the role of each of these hooks, unless the repository has its own.
const HOOKS: [&str; 2] = ["pre-rebase", "reference-transaction"];
const SCRIPT: &str = include_str!("refuse-protected.sh");

/// The script reads the top of the checkout from the first line of this file, and a protected path
/// from each further one.
const PATHS_FILE: &str = "evermint-protected";

/// Replaces each read-only directory of hooks by a copy with the checks for the paths in `protected`.
pub(super) fn add_checks<'a>(
    project: &'a Project,
    protected: impl Iterator<Item = &'a Path>,
    settings: &[ActiveSetting],
    scratch: &Path,
    mounts: &mut Mounts,
) -> io::Result<()> {
    let root = project.root.as_path();
    let protected = protected.filter_map(|path| path.strip_prefix(root).ok());
    let lines = [root]
        .into_iter()
        .chain(protected.filter(|path| !path.starts_with(".git")));
    let lines = Vec::from_iter(lines.map(|path| [path.as_os_str().as_bytes(), b"\n"].concat()));

    // Husky regenerates this directory during every `npm install`, and fails if it cannot. So its
    // copy is writable.
    let husky = root.join(".husky/_");
    let has_husky = mounts.shows_writable(root)
        && !mounts.shows_writable(&husky)
        && resolve(&husky).links.is_empty()
        && fs::create_dir_all(&husky).is_ok();

    let named = settings
        .iter()
        .rfind(|active| active.is_local && active.setting.key == "core.hookspath")
        .map(|active| resolve(&root.join(&active.setting.value)).real);
    let mut dirs = Vec::from_iter(project.repository.iter().map(|dir| dir.join("hooks")));
    // git would show the checks as new files beside the project's own ignore rules.
    dirs.extend(named.filter(|dir| !dir.join(".gitignore").exists()));
    dirs.retain(|dir| mounts.is_read_only_mount(dir) && mounts.is_writable(dir));
    if has_husky {
        dirs.push(husky.clone());
    }

    for dir in dirs {
        // The user's own hooks matter more than these checks.
        let copy = scratch.join(home::unique_name(&dir));
        if copy_directory(&dir, &copy).is_err() {
            continue;
        }

        create_new(&copy.join(PATHS_FILE), &lines.concat())?;
        create_new(&copy.join(".gitignore"), ignore_rules().as_bytes())?;
        for name in HOOKS {
            create_new(&copy.join(name), SCRIPT.as_bytes())?;
        }
        let mount = if dir == husky {
            Mount::Write
        } else {
            Mount::Read
        };
        mounts.insert(dir, mount(copy));
    }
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

/// Keeps the checks out of `git status` if the hooks are in the working tree.
fn ignore_rules() -> String {
    [HOOKS[0], HOOKS[1], PATHS_FILE, ".gitignore\n"].join("\n")
}

/// Whether `path` is one of the files that [`add_checks`] adds. A copy of the repository that the
/// command makes has them too.
pub(super) fn is_check(path: &Path) -> bool {
    read_regular(path).is_ok_and(|content| {
        path.ends_with(PATHS_FILE)
            || content == SCRIPT.as_bytes()
            || content == ignore_rules().as_bytes()
    })
}

/// Copies a tree without following links.
fn copy_directory(from: &Path, to: &Path) -> io::Result<()> {
    fs::create_dir(to)?;
    for entry in entries(from) {
        let (source, target) = (entry.path(), to.join(entry.file_name()));
        let kind = entry.file_type()?;

        if kind.is_symlink() {
            symlink(source.read_link()?, target)?;
        } else if kind.is_dir() {
            copy_directory(&source, &target)?;
        } else if kind.is_file() {
            fs::copy(source, target)?;
        }
    }
    Ok(())
}
