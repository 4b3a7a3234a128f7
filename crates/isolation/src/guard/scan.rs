//! Searches a directory tree that an isolated command can write for git repositories, and for files
//! that tools execute automatically.
//!
//! `survey` runs before the command, to find what has to be mounted read-only. It is bounded,
//! because it delays the start. `search` runs afterwards, to find what the command may have
//! planted, and has no bound on the number of entries.

use std::collections::VecDeque;
use std::os::unix::fs::MetadataExt as _;
use std::path::{Path, PathBuf};

use super::files::is_listed;
use super::private_directory::is_vacant;
use super::secrets::may_hold_keys;
use crate::git::{common_directory, directory_of, is_git_directory};
use crate::paths::{ChangeTime, change_time, entries, make_accessible};

/// Bounds on the survey, which delays the start of the command.
const SURVEY_DIRECTORIES_MAX: usize = 500;
const SURVEY_ENTRIES_MAX: usize = 5_000;

/// Bounds on the protected files of subprojects, each of which needs a mount.
const SUBPROJECT_DEPTH_MAX: usize = 2;
const SUBPROJECT_FILES_MAX: usize = 32;

/// What the top levels of a tree contain before the command starts.
#[derive(Default)]
pub(super) struct Survey {
    pub(super) checkouts: Vec<PathBuf>,
    pub(super) bare_repositories: Vec<PathBuf>,
    /// Automatically executed files, such as `.envrc`, in the subdirectories near the top.
    pub(super) protected: Vec<PathBuf>,
    /// Files such as `.env`.
    pub(super) settings: Vec<PathBuf>,
    pub(super) virtual_environments: Vec<PathBuf>,
    /// Every repository down to this depth was found.
    pub(super) complete_depth: usize,
}

/// Searches breadth-first until a bound is reached.
pub(super) fn survey(root: &Path, depth_max: usize) -> Survey {
    let mut survey = Survey::default();
    let mut complete_depth = depth_max;
    let mut queue = VecDeque::from([(root.to_owned(), 0)]);
    let mut directories_left = SURVEY_DIRECTORIES_MAX;
    let mut entries_left = SURVEY_ENTRIES_MAX;

    while let Some((dir, depth)) = queue.pop_front() {
        if dir.join(".git").exists() {
            survey.checkouts.push(dir.clone());
        }
        if is_git_directory(&dir) {
            survey.bare_repositories.push(dir.clone());
        }
        if dir.join("pyvenv.cfg").exists() {
            survey.virtual_environments.push(dir.clone());
        }
        if depth >= complete_depth {
            continue;
        }

        let is_subproject = (1..=SUBPROJECT_DEPTH_MAX).contains(&depth);
        for entry in entries(&dir) {
            if entries_left == 0 || directories_left == 0 {
                complete_depth = depth;
                break;
            }
            entries_left -= 1;

            let name = entry.file_name();
            if is_subproject
                && survey.protected.len() < SUBPROJECT_FILES_MAX
                && is_listed(&name)
                && !is_generated(&dir, depth)
                && !is_vacant(&entry.path())
            {
                survey.protected.push(entry.path());
            }
            if may_hold_keys(&entry.path()) {
                survey.settings.push(entry.path());
            }
            if name != ".git" && entry.file_type().is_ok_and(|kind| kind.is_dir()) {
                directories_left -= 1;
                queue.push_back((entry.path(), depth + 1));
            }
        }
    }

    survey.complete_depth = complete_depth;
    survey
}

/// Whether tools are likely to delete the directory, which a mount point in it would prevent.
fn is_generated(dir: &Path, depth: usize) -> bool {
    dir.ancestors().take(depth).any(|dir| {
        let is_worktree = directory_of(dir).is_some_and(|found| common_directory(&found) != found);
        let name = dir.file_name().unwrap_or_default().to_string_lossy();
        is_worktree
            || name.starts_with('.')
            || ["build", "deps", "dist", "node_modules", "target", "vendor"].contains(&&*name)
    })
}

/// Something that git would follow.
pub(super) enum Found {
    GitDirectory(PathBuf),
    /// A `.git` file or link that was written during the run.
    NewPointer(PathBuf),
    /// A link inside a git directory that was created during the run.
    NewLink(PathBuf),
}

/// Searches a tree down to `depth_max`, without following links. Whatever has a ctime from
/// `started` on counts as new. Restores the owner's access to directories from which the command
/// has removed it.
pub(super) fn search(root: &Path, depth_max: usize, started: ChangeTime) -> Vec<Found> {
    let mut found = Vec::new();
    let mut stack = vec![(root.to_owned(), 0, root.iter().any(|name| name == ".git"))];

    while let Some((dir, depth, is_in_git)) = stack.pop() {
        let Ok(metadata) = dir.symlink_metadata() else {
            continue;
        };
        let is_changed = change_time(&metadata) >= started;

        // git can use a directory that cannot be listed. If this fails, the directory is not the
        // user's.
        if is_changed && metadata.mode() & 0o500 != 0o500 {
            let _ = make_accessible(&dir);
        }

        // Skip an unchanged directory without subdirectories, whose link count is 2 on common file
        // systems. Most files are in those.
        if !is_changed
            && metadata.nlink() == 2
            && !dir.parent().is_some_and(|dir| dir.ends_with("worktrees"))
        {
            continue;
        }

        for entry in entries(&dir) {
            let Ok(kind) = entry.file_type() else {
                continue;
            };
            let name = entry.file_name();
            let is_dot_git = name == ".git";
            let is_new = || {
                entry
                    .metadata()
                    .is_ok_and(|metadata| change_time(&metadata) >= started)
            };

            if kind.is_dir() {
                if is_in_git || is_dot_git || depth < depth_max {
                    stack.push((entry.path(), depth + 1, is_in_git || is_dot_git));
                }
                // An incomplete `.git` counts too: `git init` would complete it, and keep its
                // hooks.
                if is_dot_git {
                    found.push(Found::GitDirectory(entry.path()));
                }
            } else if is_dot_git && is_new() {
                found.push(Found::NewPointer(entry.path()));
            } else if is_in_git && kind.is_symlink() && is_new() {
                found.push(Found::NewLink(entry.path()));
            }

            if name == "HEAD" && is_git_directory(&dir) {
                found.push(Found::GitDirectory(dir.clone()));
            }
        }
    }
    found
}
