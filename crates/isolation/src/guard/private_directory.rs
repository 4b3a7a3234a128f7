//! Gives an isolated command its own version of a protected directory that the project lacks, such
//! as `.claude`.
//!
//! A read-only one would make project generators fail, and Claude Code forget its permissions. So
//! the command can write it, and later runs see it too, but it is stored outside the project. The
//! project has only a mount point, until the last run exits.

use std::fs;
use std::io;
use std::path::{Path, PathBuf};

use serde::{Deserialize, Serialize};

use super::Scope;
use super::lease::Lease;
use crate::home;
use crate::mounts::{Mount, Mounts};
use crate::paths::{Entry, change_time, entries, files_below, read_regular};

/// `git clean -d` and `git stash -u` spare a directory with an ignored file. Outside the sandbox,
/// they would drop the mount, and inside they would fail.
const IGNORE_FILE: &str = ".gitignore";
const NOTICE: &str = "# Evermint needs this directory while an isolated program runs.\n";

/// Claude Code keeps whole checkouts here, so it stays part of the project.
pub(super) const WORKTREES: &str = "worktrees";

#[derive(Deserialize, Serialize)]
pub(super) struct PrivateDirectory {
    mount_point: Lease,
    stored: PathBuf,
}

/// Whether nothing is at a real path, apart from what a run needs there.
pub(super) fn is_vacant(path: &Path) -> bool {
    let is_needed = |path: &Path| has_notice(path) || path.ends_with(WORKTREES);
    !path.symlink_metadata().is_ok_and(|found| !found.is_dir())
        && entries(path).all(|entry| is_needed(&entry.path()))
}

fn has_notice(path: &Path) -> bool {
    path.ends_with(IGNORE_FILE)
        && read_regular(path).is_ok_and(|text| text.starts_with(NOTICE.as_bytes()))
}

impl PrivateDirectory {
    pub(super) fn mount(path: &Path, store: &Path, mounts: &mut Mounts) -> io::Result<Self> {
        let private = Self {
            mount_point: Lease::take(path)?,
            stored: store.join(home::unique_name(path)),
        };
        fs::create_dir_all(&private.stored)?;

        // Another run may have created these. The user's files in the project are not ignored.
        for (dir, pattern) in [(path, IGNORE_FILE), (&private.stored, "*")] {
            let rules = format!("{NOTICE}/{pattern}\n");
            let _ = Entry::at(&dir.join(IGNORE_FILE))?.create(rules.as_bytes());
        }
        // bubblewrap needs a directory here, and would follow a link.
        let worktrees = private.stored.join(WORKTREES);
        if worktrees.is_symlink() || worktrees.is_file() {
            Entry::at(&worktrees)?.quarantine()?;
        }

        mounts.insert(path, Mount::Write(private.stored.clone()));
        Ok(private)
    }

    /// Tells the user where the files are that the command has written.
    pub(super) fn report(&self, scope: &mut Scope) {
        let mut written = files_below(&self.stored);
        written.retain(|file| {
            let found = file.symlink_metadata();
            !has_notice(file) && found.is_ok_and(|found| change_time(&found) >= scope.started)
        });

        if !written.is_empty() {
            let shown = scope.display(&self.mount_point.dir);
            scope.warn(format!(
                "only isolated programs see what the command has saved in {shown}, because tools run such files:{}\n  \
                 To use them in the project, review and copy them, or add --write {shown}",
                scope.list(&written)
            ));
        }
    }
}

impl Drop for PrivateDirectory {
    /// Removes the directories unless they have something else. The next run repeats what fails.
    fn drop(&mut self) {
        self.mount_point.end(|mount_point| {
            for dir in [mount_point, &self.stored] {
                let _ = fs::remove_dir(dir.join(WORKTREES));
                if has_notice(&dir.join(IGNORE_FILE)) {
                    let _ = fs::remove_file(dir.join(IGNORE_FILE));
                }
            }
            let _ = fs::remove_dir(&self.stored);
        });
    }
}
