//! Protects the project files that editors, shells, hook managers and coding agents execute
//! automatically. An isolated command that wrote one could run code outside its sandbox.
//!
//! Existing files are mounted read-only, and a missing directory is replaced by a private one. Other
//! missing files are reported if they appear during the run.

use std::collections::{BTreeMap, BTreeSet};
use std::ffi::OsStr;
use std::fs;
use std::path::{Path, PathBuf};
use std::time::SystemTime;

use serde::{Deserialize, Serialize};

use super::Scope;
use super::private_directory::{PrivateDirectory, WORKTREES, is_vacant};
use crate::git::ActiveSetting;
use crate::git::user::expand_home;
use crate::mounts::{Mount, Mounts};
use crate::paths::{FileId, entries, file_id, resolve};

/// The protected names, each of which is read-only if it exists. The list beside a directory has
/// the entries in it that tools run by themselves. A missing directory with such a list becomes
/// private. Where that does not apply, only those entries are reported when they appear.
#[rustfmt::skip]
const PROTECTED: &[(&str, &[&str])] = &[
    // Coding agents
    (".aider.conf.yml", &[]),
    (".claude", &["agents", "commands", "hooks", "settings.json", "settings.local.json", "skills"]),
    (".codex", &["config.toml", "hooks.json", "rules"]),
    (".cursor", &["cli.json", "environment.json", "hooks.json", "mcp.json"]),
    (".gemini", &[".env", "commands", "extensions", "settings.json"]),
    (".mcp.json", &[]),
    (".opencode", &["opencode.json", "opencode.jsonc", "plugin", "plugins", "tool", "tools"]),
    ("opencode.json", &[]), ("opencode.jsonc", &[]),
    // Editors
    (".devcontainer", &[]), (".devcontainer.json", &[]), (".dir-locals.el", &[]), (".exrc", &[]), (".nvim.lua", &[]),
    (".idea", &["runConfigurations", "startup.xml", "watcherTasks.xml", "workspace.xml"]),
    (".vscode", &["launch.json", "mcp.json", "settings.json", "tasks.json"]),
    (".zed", &["settings.json", "tasks.json"]),
    // Managers of git hooks
    (".githooks", &[]), (".husky", &[]), (".pre-commit-config.yaml", &[]),
    (".lefthook.yml", &[]), ("lefthook-local.yml", &[]), ("lefthook.yaml", &[]), ("lefthook.yml", &[]),
    // Shells. The startup files matter if the home directory or its dotfiles are writable.
    (".envrc", &[]), (".mise.toml", &[]), ("mise.local.toml", &[]), ("mise.toml", &[]),
    (".bash_profile", &[]), (".bashrc", &[]), (".gitconfig", &[]), (".profile", &[]), (".zprofile", &[]), (".zshenv", &[]),
    (".zshrc", &[]),
];

pub(super) fn is_listed(name: &OsStr) -> bool {
    PROTECTED.iter().any(|(listed, _)| name == *listed)
}

/// Whether a path is a protected file or directory, an entry of such a directory, or part of
/// `.git`.
pub(crate) fn is_protected_name(path: &Path) -> bool {
    path.iter().rev().take(2).any(is_listed) || path.iter().any(|name| name == ".git")
}

#[derive(Default, Deserialize, Serialize)]
pub(super) struct ProtectedFiles {
    expected: BTreeMap<PathBuf, Expected>,
    pub(super) private: Vec<PrivateDirectory>,
}

/// What was at a path when the command started.
#[derive(Deserialize, Serialize)]
enum Expected {
    Missing,
    Link(PathBuf),
    ReadOnly(Identity),
}

impl ProtectedFiles {
    /// Protects the well-known names in a directory that the user may open as a project.
    pub(super) fn protect_directory(&mut self, dir: &Path, scope: &Scope, mounts: &mut Mounts) {
        // This directory has been handled already.
        if self.expected.contains_key(&dir.join(PROTECTED[0].0)) {
            return;
        }

        // Other directories of `--write` usually hold results or caches.
        let is_project = dir == scope.working_dir || dir.join(".git").exists();

        for (name, executed) in PROTECTED {
            let path = dir.join(name);
            if is_project && !executed.is_empty() && self.make_private(&path, scope, mounts) {
                continue;
            }

            let is_partly_lifted = scope.named.iter().any(|named| named.starts_with(&path));
            if executed.is_empty() || (path.exists() && !is_partly_lifted) {
                self.protect(&path, scope, mounts);
            } else {
                for entry in *executed {
                    self.protect(&path.join(entry), scope, mounts);
                }
            }
        }

        // The command cannot create this inside a read-only directory. git does not show an empty
        // directory.
        let worktrees = dir.join(".claude").join(WORKTREES);
        if resolve(&worktrees).links.is_empty()
            && mounts.shows_writable(dir)
            && dir.join(".git").exists()
            && (worktrees.is_dir() || fs::create_dir(&worktrees).is_ok())
        {
            mounts.bind(&worktrees, Mount::Write);
        }
    }

    /// Mounts a private directory at `path` if that is vacant, and returns whether it has done so.
    fn make_private(&mut self, path: &Path, scope: &Scope, mounts: &mut Mounts) -> bool {
        let is_named = scope.named.iter().any(|named| named.starts_with(path));
        if is_named || !scope.covers(path) || !mounts.shows_writable(path) || !is_vacant(path) {
            return false;
        }
        // If the user cannot create it, neither can the command.
        let Ok(private) = PrivateDirectory::mount(path, &scope.store, mounts) else {
            return false;
        };

        self.private.push(private);
        let expected = identity(path).map_or(Expected::Missing, Expected::ReadOnly);
        self.expected.insert(path.to_owned(), expected);
        true
    }

    /// Protects the hooks and the further configuration files that git's configuration names.
    pub(super) fn protect_named_by_git(
        &mut self,
        settings: &[ActiveSetting],
        root: &Path,
        scope: &Scope,
        mounts: &mut Mounts,
    ) {
        for ActiveSetting {
            is_global,
            file,
            setting,
            ..
        } in settings
        {
            let named = expand_home(&setting.value, &mounts.home);

            if *is_global {
                self.protect(file, scope, mounts);
            }
            if setting.is_any(&["include.path", "includeif.*.path"]) {
                self.protect(&file.with_file_name("").join(named), scope, mounts);
            } else if (setting.key == "core.hookspath"
                && !self.make_private(&resolve(&root.join(&named)).real, scope, mounts))
                || (setting.key == "core.fsmonitor" && root.join(&named).is_file())
            {
                self.protect(&root.join(named), scope, mounts);
            }
        }
    }

    /// Protects a path and the links that lead to it, as far as the command could change them. For
    /// a directory, also protects the targets of the links in it, and leaves writable what the user
    /// has named inside it.
    pub(super) fn protect(&mut self, path: &Path, scope: &Scope, mounts: &mut Mounts) {
        let resolved = resolve(path);
        if scope.is_lifted(path) || scope.working_dir.starts_with(&resolved.real) {
            return;
        }
        for (link, target) in resolved.links {
            if mounts.shows_writable(&link) {
                self.expected.insert(link, Expected::Link(target));
            }
        }

        let path = resolved.real;
        if !mounts.shows_writable(&path) || scope.is_lifted(&path) || path.is_symlink() {
            return;
        }
        let Some(file) = identity(&path) else {
            self.expected.insert(path, Expected::Missing);
            return;
        };

        mounts.bind(&path, Mount::Read);
        for named in scope
            .named
            .iter()
            .filter(|named| named.starts_with(&path) && named.exists())
        {
            mounts.bind(named, Mount::Write);
        }
        for entry in entries(&path).filter(|entry| entry.path().is_symlink()) {
            self.protect(&entry.path(), scope, mounts);
        }

        self.expected.insert(path, Expected::ReadOnly(file));
    }

    /// The paths that the command cannot change in the project.
    pub(super) fn read_only(&self) -> impl Iterator<Item = &Path> {
        let mounted = self
            .expected
            .iter()
            .filter(|(_, expected)| matches!(expected, Expected::ReadOnly(_)));
        mounted.map(|(path, _)| path.as_path())
    }

    /// The protected paths that were created or replaced since the start.
    ///
    /// Only a process outside the sandbox can replace a mount point. The kernel then drops the
    /// mount, so that the command can write the new file too.
    pub(super) fn changed(&self) -> BTreeSet<PathBuf> {
        let mut changed = BTreeSet::new();
        for (path, expected) in &self.expected {
            let current = file_id(path);

            // No parent was a link at the start.
            let dir = path.parent().unwrap_or(path);
            if (current.is_some() || dir.is_symlink())
                && let Some((link, _)) = resolve(dir).links.into_iter().next()
            {
                changed.insert(link);
                continue;
            }

            let is_unchanged = match expected {
                Expected::Missing => false,
                Expected::Link(target) => path.read_link().is_ok_and(|now| now == *target),
                Expected::ReadOnly(version) => {
                    current.is_some() && identity(path) == Some(*version)
                }
            };
            if current.is_some() && !is_unchanged {
                changed.insert(path.clone());
            }
        }
        changed
    }
}

/// Identifies a file. File systems reuse the inode of a deleted file at once, so the time of
/// creation is needed too.
type Identity = (FileId, Option<SystemTime>);

fn identity(path: &Path) -> Option<Identity> {
    Some((file_id(path)?, path.symlink_metadata().ok()?.created().ok()))
}
