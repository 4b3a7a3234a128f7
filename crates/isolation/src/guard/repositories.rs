//! Protects the git repositories that an isolated command can write. Their hooks and configuration
//! can make git run programs, which would then run outside the sandbox when the user next calls
//! git.
//!
//! Before the run, `record` notes the state of each repository that was found, and `seal` mounts
//! the hooks and the configuration of the most important ones read-only. Afterwards, `finish`
//! searches for all repositories, including new ones, and *reviews* them. It reverts dangerous
//! settings, and *quarantines* new hooks and links: it renames them so that git ignores them.
//!
//! This file also keeps the command's `git worktree prune` from deleting the user's other
//! worktrees, which the sandbox hides.
//!
//! The run's `Scope` says which paths concern the guard. A path is *writable* if it is in a
//! directory that the command can write. The user *lifts* its protection by *naming* it with
//! `--write`. The guard *covers* the paths that are writable and not lifted.

use std::collections::BTreeSet;
use std::fs;
use std::os::unix::fs::MetadataExt as _;
use std::path::{Path, PathBuf};

use serde::{Deserialize, Serialize};

use super::Scope;
use super::config::Configs;
use super::hooks::is_check;
use super::scan::{self, Found};
use crate::git::{self, CONFIG_FILES};
use crate::mounts::{Mount, Mounts};
use crate::paths::{
    ChangeTime, Entry, FileId, QUARANTINED, change_time, entries, file_id, read_regular, resolve,
};
use crate::project::worktrees;

/// Most repositories and submodules that get mounts, each of which delays the start. Any others are
/// only checked at the end.
const SEALED_MAX: usize = 16;

/// The content of `commondir` in every linked worktree.
const COMMON_DIR: &[u8] = b"../..\n";

/// One version of a file: its inode and its ctime.
type Version = (u64, ChangeTime);

fn version(path: &Path) -> Option<Version> {
    let metadata = path.symlink_metadata().ok()?;
    Some((metadata.ino(), change_time(&metadata)))
}

#[derive(Deserialize, Serialize)]
pub(super) struct Repositories {
    pub(super) configs: Configs,
    /// The directories to search at the end.
    trees: Vec<Tree>,
    /// The git directories that existed at the start.
    known: BTreeSet<PathBuf>,
    /// The hooks and other sensitive files that existed at the start.
    trusted: BTreeSet<Version>,
    /// The git directories that have read-only mounts.
    sealed: BTreeSet<PathBuf>,
    /// The hook directories that are mounted read-only. Only the user can have changed them.
    read_only_hooks: BTreeSet<FileId>,
    /// Marks the worktree locks of this run.
    lock_reason: String,
}

/// A directory tree in which the command may create repositories.
#[derive(Deserialize, Serialize)]
struct Tree {
    root: PathBuf,
    /// How many levels below `root` are searched at the end.
    depth: usize,
    /// The search before the run was complete down to this depth, so a repository there is either
    /// known or new.
    surveyed_depth: usize,
}

impl Repositories {
    pub(super) fn new(configs: Configs) -> Self {
        Self {
            configs,
            trees: Vec::new(),
            known: BTreeSet::new(),
            trusted: BTreeSet::new(),
            sealed: BTreeSet::new(),
            read_only_hooks: BTreeSet::new(),
            lock_reason: format!(
                "hidden from `evermint agent run --isolate`, process {}",
                std::process::id()
            ),
        }
    }

    /// Adds a tree to those that `finish` searches.
    pub(super) fn search_later(&mut self, root: &Path, depth: usize, surveyed_depth: usize) {
        self.trees.push(Tree {
            root: root.to_owned(),
            depth,
            surveyed_depth,
        });
    }

    /// Accepts the current state of a git directory, and of its worktrees and submodules. Also
    /// gives each hidden worktree an empty stand-in for its `.git` in the sandbox.
    pub(super) fn record(&mut self, dir: &Path, scope: &Scope, mounts: &mut Mounts) {
        if !scope.is_writable(dir) || self.known.contains(dir) {
            return;
        }
        self.known.insert(dir.to_owned());
        self.configs.record(dir);

        let hooks = entries(&dir.join("hooks")).map(|entry| entry.path());
        let others = ["commondir", "hooks"]
            .iter()
            .chain(&CONFIG_FILES)
            .map(|name| dir.join(name))
            .flat_map(|path| [git::config_file(&path), path]);
        self.trusted
            .extend(hooks.chain(others).filter_map(|path| version(&path)));

        // `git worktree prune` deletes the index and HEAD of a worktree whose `.git` it cannot
        // find. It only checks that the path exists, so an empty directory is enough.
        for (_, checkout) in worktrees(dir) {
            if !mounts.shows(&checkout) {
                mounts.insert(checkout.join(".git"), Mount::Directory);
            }
        }

        // The name of a submodule may contain slashes.
        let mut nested = vec![dir.join("worktrees"), dir.join("modules")];
        while let Some(dir) = nested.pop() {
            if dir.is_symlink() {
                continue;
            }
            if git::is_git_directory(&dir) {
                self.record(&dir, scope, mounts);
            } else {
                nested.extend(entries(&dir).map(|entry| entry.path()));
            }
        }
    }

    pub(super) fn can_seal_more(&self) -> bool {
        self.sealed.len() < SEALED_MAX
    }

    /// Mounts the hooks and the configuration of a recorded repository read-only. Returns those
    /// that are symbolic links, whose targets need protection instead. The command gets a private
    /// copy of the configuration.
    pub(super) fn seal(
        &mut self,
        repository: &Path,
        scope: &Scope,
        mounts: &mut Mounts,
    ) -> Vec<PathBuf> {
        let mut links = Vec::new();

        // A repository that the sandbox hides, or shows read-only, must not get the writable mount
        // below.
        if !mounts.shows_writable(repository) || scope.is_lifted(repository) {
            return links;
        }

        // A mount point cannot be renamed or replaced.
        mounts.bind(repository, Mount::Write);

        for dir in self.known.iter().filter(|dir| dir.starts_with(repository)) {
            // Mounts would keep `git worktree remove` from deleting a worktree inside the project.
            let is_worktree = git::common_directory(dir) != dir;
            let is_removable = is_worktree
                && git::linked_checkout(dir).is_none_or(|checkout| {
                    !checkout.exists()
                        || (scope.is_writable(&checkout)
                            && !scope.working_dir.starts_with(&checkout))
                });
            if is_removable || !self.can_seal_more() || !self.sealed.insert(dir.clone()) {
                continue;
            }

            let hooks = dir.join("hooks");
            if !is_worktree {
                // It usually exists. If the user cannot create it, neither can the command.
                let _ = fs::create_dir(&hooks);
            }
            links.extend(
                entries(&hooks)
                    .map(|entry| entry.path())
                    .filter(|path| path.is_symlink()),
            );

            for name in ["commondir", "gitdir", "hooks"].iter().chain(&CONFIG_FILES) {
                let path = dir.join(name);
                let file = git::config_file(&path);
                if scope.named.iter().any(|named| named.starts_with(&file)) || !scope.covers(&file)
                {
                    continue;
                }

                if self.configs.copy_for_command(&path, mounts).is_ok() {
                    self.trusted.extend(version(&path));
                } else if path.is_symlink() {
                    links.push(path);
                } else if path.exists() {
                    mounts.bind(&path, Mount::Read);
                    if path == hooks {
                        self.read_only_hooks.extend(file_id(&path));
                    }
                }
            }
        }
        links
    }

    /// The check after the run: reviews all repositories, saves the harmless changes from the
    /// private copies of their configuration, disables unfinished rebases that run commands, and
    /// removes this run's worktree locks.
    pub(super) fn finish(&mut self, scope: &mut Scope) {
        self.search(scope);
        self.review_known(scope);
        self.configs.keep_harmless_changes(scope);

        for dir in &self.known {
            check_pending_rebase(dir, scope);

            for (worktree, _) in worktrees(dir) {
                if let Ok(lock) = Entry::at(&worktree.join("locked"))
                    && lock
                        .read()
                        .is_ok_and(|reason| reason == self.lock_reason.as_bytes())
                    && let Err(error) = lock.remove()
                {
                    scope.warn(format!(
                        "cannot unlock the worktree {}: {error}",
                        scope.display(&worktree)
                    ));
                }
            }
        }
    }

    /// A worktree that the user adds during the run has no stand-in in the sandbox, so a lock keeps
    /// it from being pruned.
    pub(super) fn lock_new_worktrees(&self, scope: &Scope) {
        for (dir, checkout) in self.known.iter().flat_map(|dir| worktrees(dir)) {
            if !self.known.contains(&dir) && !scope.is_writable(&checkout) {
                // This fails if the worktree is locked already.
                let _ = Entry::at(&dir.join("locked"))
                    .and_then(|lock| lock.create(self.lock_reason.as_bytes()));
            }
        }
    }

    /// Reviews the recorded git directories and those at the top of each tree, whether or not the
    /// search has found them.
    fn review_known(&mut self, scope: &mut Scope) {
        let roots = self
            .trees
            .iter()
            .map(|tree| &tree.root)
            .chain([&scope.working_dir]);
        let possible = roots.flat_map(|root| [root.clone(), root.join(".git")]);

        let mut dirs: BTreeSet<_> = possible.filter(|dir| git::is_git_directory(dir)).collect();
        dirs.extend(self.known.iter().cloned());
        for dir in dirs {
            self.review(&dir, scope);
        }
    }

    /// Searches the trees, and reviews the git directories, `.git` files and links that it finds.
    fn search(&mut self, scope: &mut Scope) {
        let found = self
            .trees
            .iter()
            .flat_map(|tree| scan::search(&tree.root, tree.depth, scope.started));

        // A review may replace a link, so those come last.
        let mut found: Vec<_> = found.collect();
        found.sort_by_key(|found| matches!(found, Found::NewLink(_)));

        for found in found {
            match found {
                Found::GitDirectory(dir) => self.review(&dir, scope),
                Found::NewPointer(path) => self.review_pointer(&path, scope),
                // git writes through links, for example from `COMMIT_EDITMSG` to the user's shell
                // profile.
                Found::NewLink(path) => {
                    if path.is_symlink()
                        && git::config_file(&path) == path
                        && !is_inert(&path)
                        && !path.parent().is_some_and(|dir| self.is_read_only(dir))
                    {
                        scope.quarantine(&path);
                    }
                }
            }
        }
    }

    /// Quarantines a new `.git` file, unless it points to a git directory that is reviewed now and
    /// in later runs.
    fn review_pointer(&self, path: &Path, scope: &mut Scope) {
        // Some tools mark their caches with an empty `.git` file.
        if read_regular(path).is_ok_and(|content| content.is_empty()) {
            return;
        }

        let target = git::read_pointer(path, "gitdir: ")
            .map(|target| resolve(&path.with_file_name("").join(target)));
        let is_reviewed = target.is_some_and(|target| {
            let is_searched = |tree: &Tree| {
                tree.depth_of(&target.real)
                    .is_some_and(|depth| depth <= tree.depth)
            };
            target.links.is_empty()
                && git::is_git_directory(&target.real)
                && self.trees.iter().any(is_searched)
        });
        if !is_reviewed {
            scope.quarantine(path);
        }
    }

    fn is_read_only(&self, hooks: &Path) -> bool {
        file_id(hooks).is_some_and(|id| self.read_only_hooks.contains(&id))
    }

    /// Disables what was added to a git directory during the run and could run a program: a
    /// `commondir` file, hooks and settings.
    fn review(&mut self, dir: &Path, scope: &mut Scope) {
        // The command may have planted a link to make the guard change a repository that the
        // command itself cannot write.
        if !scope.covers(dir) || !resolve(dir).links.is_empty() {
            return;
        }

        // Below the surveyed depth, only its age shows that a file was there before.
        let is_surveyed = |tree: &Tree| {
            tree.depth_of(dir)
                .is_some_and(|depth| depth <= tree.surveyed_depth)
        };
        let trusts_old_files = !self.known.contains(dir) && !self.trees.iter().any(is_surveyed);
        let started = scope.started;
        let is_new = |path: &Path| {
            version(path).is_some_and(|found| {
                let is_trusted =
                    self.trusted.contains(&found) || (trusts_old_files && found.1 < started);
                !is_trusted
            })
        };

        // `commondir` makes git read the hooks and the configuration of another directory. A new
        // worktree may have git's usual one. An empty one leads nowhere: git refuses to use that
        // worktree.
        let pointer = dir.join("commondir");
        if is_new(&pointer) {
            if git::common_directory(dir) == dir {
                scope.quarantine(&pointer);
            } else if !read_regular(&pointer)
                .is_ok_and(|content| content == COMMON_DIR || content.is_empty())
            {
                scope.quarantine(&pointer);
                // If this fails, git refuses to use the worktree.
                let _ = Entry::at(&pointer).and_then(|entry| entry.create(COMMON_DIR));
            }
        }

        let hooks = dir.join("hooks");
        if hooks.is_symlink() {
            if is_new(&hooks) {
                scope.quarantine(&hooks);
            }
        } else if !self.is_read_only(&hooks) {
            for hook in entries(&hooks).map(|entry| entry.path()) {
                if is_inert(&hook) || !is_new(&hook) {
                    continue;
                }
                if !is_check(&hook) || Entry::at(&hook).and_then(|entry| entry.remove()).is_err() {
                    scope.quarantine(&hook);
                }
            }
        }

        for path in CONFIG_FILES.map(|name| dir.join(name)) {
            let is_directory = path.is_dir() && !path.is_symlink();
            let file = git::config_file(&path);
            // Behind this run's own link, only the user can have made a change.
            let is_hidden = self.configs.links().any(|link| *link == path);
            let is_changed = is_new(&path) || (!is_hidden && is_new(&file));
            if is_changed && scope.covers(&file) && !is_directory {
                self.configs.review(&path, scope);
            }
        }
    }
}

impl Tree {
    /// The depth of the checkout that contains a git directory.
    fn depth_of(&self, git_dir: &Path) -> Option<usize> {
        let relative = git_dir.strip_prefix(&self.root).ok()?;
        Some(relative.iter().take_while(|name| *name != ".git").count())
    }
}

/// Whether git ignores a file because of its name.
fn is_inert(path: &Path) -> bool {
    let name = path.file_name().unwrap_or_default().to_string_lossy();
    name.ends_with(".sample") || name.contains(QUARANTINED)
}

/// `git rebase --continue` would run the `exec` lines of a rebase that the command has left
/// unfinished.
fn check_pending_rebase(git_dir: &Path, scope: &mut Scope) {
    let todo = git_dir.join("rebase-merge/git-rebase-todo");
    let is_new = |path: &Path| version(path).is_some_and(|(_, changed)| changed >= scope.started);
    if !todo.ancestors().take(2).any(is_new) {
        return;
    }

    let is_exec = |line: &str| matches!(line.split_whitespace().next(), Some("exec" | "x"));
    let is_harmless = read_regular(&todo)
        .is_ok_and(|steps| !String::from_utf8_lossy(&steps).lines().any(is_exec));
    if !is_harmless {
        scope.quarantine(&todo);
    }
}
