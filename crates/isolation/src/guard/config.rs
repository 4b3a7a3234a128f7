//! Lets a command change a repository's configuration, but keeps only the harmless changes.
//!
//! Everyday commands such as `git push -u` and `git branch -m` write to `.git/config`, and fail if it is read-only. So the
//! command works on its own copy, which is compared with the original when it exits.

use std::collections::BTreeMap;
use std::fs;
use std::io;
use std::os::unix::fs::symlink;
use std::path::{Path, PathBuf};

use serde::{Deserialize, Serialize};

use super::Scope;
use crate::git::Git;
use crate::git::settings::{Setting, changed_keys};
use crate::mounts::{Mount, Mounts};
use crate::paths::{Entry, read_regular, resolve};

pub(super) const CONFIG_FILES: [&str; 2] = ["config", "config.worktree"];

/// The mount point of the copies in a git directory. Links to it are relative, so that a copy of the whole repository gets its
/// own configuration. The empty directory stays, because removing it would detach the mounts of other runs.
const COPIES: &str = "evermint-config";

/// Where the sandbox's first process finds those links.
const LINKS: &str = "/run/isolation/git";

#[derive(Deserialize, Serialize)]
pub(super) struct Configs {
    git: Git,
    /// The last content of each file that is known to be safe.
    accepted: BTreeMap<PathBuf, Vec<u8>>,
    copies: Vec<PrivateCopy>,
}

#[derive(Deserialize, Serialize)]
struct PrivateCopy {
    original: PathBuf,
    content_at_start: Vec<u8>,
    copy: PathBuf,
    /// A symbolic link to the copy, as the command sees it.
    link: PathBuf,
}

impl Configs {
    pub(super) fn new(git: Git) -> Self {
        Self {
            git,
            accepted: BTreeMap::new(),
            copies: Vec::new(),
        }
    }

    pub(super) fn record(&mut self, git_dir: &Path) {
        for path in CONFIG_FILES.map(|name| git_dir.join(name)) {
            if let Ok(content) = read_regular(&path) {
                self.accepted.insert(path, content);
            }
        }
    }

    pub(super) fn copy_for_command(
        &mut self,
        original: &Path,
        mounts: &mut Mounts,
    ) -> io::Result<()> {
        let Some(content) = self.accepted.get(original) else {
            return Ok(());
        };
        if original.to_str().is_none() {
            // The instructions for the sandbox are JSON, so this file stays read-only.
            return Ok(());
        }

        let mount_point = original.with_file_name(COPIES);
        if mount_point.is_symlink() || fs::create_dir_all(&mount_point).is_err() {
            return Ok(());
        }

        // Both files of a git directory share one mount.
        let sibling = self
            .copies
            .iter()
            .position(|copy| copy.original.parent() == original.parent());
        let dir = self
            .git
            .scratch
            .join(format!("copies-{}", sibling.unwrap_or(self.copies.len())));
        let name = original.file_name().unwrap_or_default();
        fs::create_dir_all(&dir)?;
        fs::write(dir.join(name), content)?;

        let links = self.git.scratch.join("links");
        let link_name = self.copies.len().to_string();
        fs::create_dir_all(&links)?;
        symlink(Path::new(COPIES).join(name), links.join(&link_name))?;

        self.copies.push(PrivateCopy {
            original: original.to_owned(),
            content_at_start: content.clone(),
            copy: dir.join(name),
            link: Path::new(LINKS).join(link_name),
        });
        mounts.insert(mount_point, Mount::Write(dir));
        mounts.insert(LINKS, Mount::Read(links));
        Ok(())
    }

    pub(super) fn redirects(&self) -> Vec<(PathBuf, PathBuf)> {
        self.copies
            .iter()
            .map(|copy| (copy.original.clone(), copy.link.clone()))
            .collect()
    }

    /// Carries the command's harmless changes over from its copies to the originals.
    pub(super) fn keep_harmless_changes(&self, scope: &mut Scope) {
        for copy in &self.copies {
            if let Err(error) = self.merge(copy, scope) {
                let shown = scope.display(&copy.original);
                scope.warn(format!(
                    "the command's changes to {shown} were not saved: {error}"
                ));
            }
        }
    }

    fn merge(&self, copy: &PrivateCopy, scope: &mut Scope) -> io::Result<()> {
        let content = read_regular(&copy.copy)?;
        if content == copy.content_at_start {
            return Ok(());
        }
        let before = self.git.parse(&copy.content_at_start)?;
        let after = self.git.parse(&content)?;
        let (mut kept, mut dropped) = classify(&before, &after, &copy.original, scope);

        // A changed address runs nothing, but it would send the user's next push elsewhere.
        let redirects_push = |key: &mut &str| {
            let remote = key
                .strip_suffix(".pushurl")
                .or_else(|| key.strip_suffix(".url"));
            let existed = remote
                .is_some_and(|remote| before.iter().any(|old| old.key == format!("{remote}.url")));
            (existed || *key == "remote.pushdefault") && after.iter().any(|new| new.key == *key)
        };
        dropped.extend(kept.extract_if(.., redirects_push));

        if !dropped.is_empty() {
            let shown = scope.display(&copy.original);
            scope.warn(format!(
                "the command's changes to {} in {shown} applied only inside the sandbox; to keep \
                 such changes, use --write {shown}",
                list(&dropped)
            ));
        }
        if kept.is_empty() {
            return Ok(());
        }

        // This is the lock that git takes. It also holds a backup until the file is completely written.
        let original = Entry::at(&copy.original)?;
        let lock = Entry::at(&copy.original.with_added_extension("lock"))?;
        lock.create(b"")?;
        let written = original.read().and_then(|current| {
            lock.overwrite(&current)?;
            original.overwrite(&self.git.update(&current, &kept, &after)?)
        });
        lock.remove().and(written)
    }

    /// Reverts the unsafe changes in a file that the command could write directly.
    ///
    /// That is the case in a nested or new repository, and after git has replaced the file from outside the sandbox.
    pub(super) fn review(&mut self, path: &Path, scope: &mut Scope) {
        let Ok(entry) = Entry::at(path) else { return };
        let accepted = self.accepted.get(path).cloned().unwrap_or_default();

        let (safe, problem) = match self.without_unsafe_changes(&entry, &accepted, path, scope) {
            Ok(reviewed) => reviewed,
            Err(error) => (
                accepted,
                Some(format!("changes that could not be checked ({error})")),
            ),
        };

        if let Some(problem) = problem {
            let shown = scope.display(path);
            let replaced = entry
                .quarantine()
                .and_then(|name| entry.create(&safe).map(|()| name));
            scope.warn(match replaced {
                Ok(name) => format!(
                    "{shown} had {problem}, which could run code outside the sandbox and were \
                     reverted; if they were yours, restore them from {name}"
                ),
                Err(error) => format!(
                    "{shown} has {problem} and cannot be restored ({error}); review it before you \
                     run git"
                ),
            });
        }
        self.accepted.insert(path.to_owned(), safe);
    }

    /// Returns the content that the file should have, and a description of what is left out.
    fn without_unsafe_changes(
        &self,
        entry: &Entry,
        accepted: &[u8],
        path: &Path,
        scope: &Scope,
    ) -> io::Result<(Vec<u8>, Option<String>)> {
        replace_copied_link(entry, path)?;
        let content = entry.read()?;
        if content == accepted {
            return Ok((content, None));
        }

        let before = self.git.parse(accepted)?;
        let after = self.git.parse(&content)?;
        let (kept, dropped) = classify(&before, &after, path, scope);
        if dropped.is_empty() {
            return Ok((content, None));
        }

        // The accepted text may be the command's, and end in a way that changes the meaning of appended lines.
        let safe = self.git.update(accepted, &kept, &after)?;
        if !classify(&before, &self.git.parse(&safe)?, path, scope)
            .1
            .is_empty()
        {
            return Err(io::Error::other("its syntax is ambiguous"));
        }
        Ok((safe, Some(format!("changes to {}", list(&dropped)))))
    }
}

/// If the command has copied a repository, the copy has the link too. This turns it back into an ordinary file.
fn replace_copied_link(entry: &Entry, path: &Path) -> io::Result<()> {
    let target = Path::new(COPIES).join(path.file_name().unwrap_or_default());
    if path.read_link().is_ok_and(|found| found == target) {
        let content = Entry::at(&path.with_file_name(target))?.read()?;
        entry.remove()?;
        entry.create(&content)?;
    }
    Ok(())
}

/// Splits the changed keys of the file at `path` into harmless ones and others.
fn classify<'a>(
    before: &'a [Setting],
    after: &'a [Setting],
    path: &Path,
    scope: &Scope,
) -> (Vec<&'a str>, Vec<&'a str>) {
    let is_safe = |setting: &Setting, all: &[Setting]| {
        let target = || {
            resolve(
                &path
                    .with_file_name("")
                    .join(setting.value.trim_start_matches("file://")),
            )
        };
        if setting.key == "core.worktree" {
            // Every submodule has this setting.
            let target = target();
            return path.iter().any(|name| name == "modules")
                && target.links.is_empty()
                && scope.is_writable(&target.real)
                && !super::is_protected_name(&target.real);
        }

        // A repository at a local path is either out of the command's reach or reviewed like this one.
        let is_local_remote = setting.names_remote()
            && (setting.value.starts_with('/') || setting.value.starts_with("file:///"))
            && !scope
                .kept_home
                .as_ref()
                .is_some_and(|home| target().real.starts_with(home));
        is_local_remote || setting.is_harmless(all)
    };

    let usable: Vec<_> = after
        .iter()
        .filter(|new| before.contains(new) || is_safe(new, &[]))
        .cloned()
        .collect();
    changed_keys(before, after).into_iter().partition(|key| {
        // Removing a setting can be unsafe too, such as a `core.hooksPath` that turns hooks off.
        let mut old = before.iter().filter(|setting| setting.key == *key);
        let mut new = after.iter().filter(|setting| setting.key == *key);
        old.all(|old| old.names_remote() || old.key == "core.worktree" || is_safe(old, before))
            && new.all(|new| is_safe(new, &usable))
    })
}

/// Lists keys for a message. A subsection can be a URL with a password, so it is left out.
fn list(keys: &[&str]) -> String {
    let shown = keys
        .iter()
        .map(|key| match key.split('.').collect::<Vec<_>>().as_slice() {
            [section, _, .., name] => format!("{section}.*.{name}"),
            _ => (*key).to_owned(),
        });
    shown.collect::<Vec<_>>().join(", ")
}
