//! Keeps the work that a command has saved in its temporary home.
//!
//! The project is usually below the home, so a path such as `../out` leads there. The home is
//! therefore on disk, and is deleted only if it has nothing but settings and caches.

use std::fs;
use std::path::{Path, PathBuf};

use serde::{Deserialize, Serialize};

use super::Scope;
use crate::git;
use crate::mounts::{Mount, Mounts};
use crate::paths::files_below;

/// Go's download cache. Other tools keep theirs below a name that begins with a dot.
const GO_CACHE: &str = "go/pkg";

/// All paths but `dir` are those in the sandbox.
#[derive(Deserialize, Serialize)]
pub(super) struct TemporaryHome {
    dir: PathBuf,
    at: PathBuf,
    /// The files that bubblewrap creates.
    mount_points: Vec<PathBuf>,
    project: PathBuf,
}

impl TemporaryHome {
    /// Mounts the empty directory `dir` as the home. All other mounts have to be there already.
    pub(super) fn mount(dir: &Path, project: &Path, mounts: &mut Mounts) -> Self {
        let at = mounts.home.clone();
        let inside = mounts.directly_in(&at).into_iter();
        let mount_points = inside.map(|(point, _)| point).collect();
        mounts.insert(&at, Mount::Write(dir.to_owned()));

        Self {
            dir: dir.to_owned(),
            at,
            mount_points,
            project: project.to_owned(),
        }
    }

    /// Deletes the home, or tells the user where its work is.
    pub(super) fn finish(&self, scope: &mut Scope) {
        let mut work = files_below(&self.dir);
        work.retain(|file| self.is_work(file));

        if work.is_empty() {
            // What stays behind is only a cache.
            let _ = fs::remove_dir_all(&self.dir);
        } else {
            scope.warn(format!(
                "the command has saved files outside the project, which are kept here:{}\n  \
                 To let it write to a real directory, add --write DIR. Move what you need, and delete {}",
                scope.list(&work),
                self.dir.display()
            ));
        }
    }

    fn is_work(&self, file: &Path) -> bool {
        let relative = file.strip_prefix(&self.dir).unwrap_or(file);
        let seen = self.at.join(relative);

        let is_cache =
            relative.to_string_lossy().starts_with('.') || relative.starts_with(GO_CACHE);
        let is_beside_project = self
            .project
            .parent()
            .is_some_and(|parent| !self.at.starts_with(parent) && seen.starts_with(parent));
        // Coding agents create worktrees in places such as `~/.codex`. A submodule has a relative path.
        let is_worktree = file.ends_with(".git")
            && git::read_pointer(file, "gitdir: ").is_some_and(|target| target.is_absolute());

        (!is_cache || is_beside_project || is_worktree) && !self.mount_points.contains(&seen)
    }
}
