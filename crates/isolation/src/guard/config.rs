//! Lets an isolated command change a git repository's configuration, but keeps only the harmless
//! changes. A setting such as `core.fsmonitor` would make the user's git run a program outside the
//! sandbox.
//!
//! Everyday commands such as `git push -u` and `git branch -m` write to `.git/config`, and fail if
//! it is read-only. So the command works on a private copy, which is compared with the original
//! when it exits. In the sandbox, a symbolic link to that copy is mounted over the original.
//!
//! A repository that is nested or new has no such copy. Its configuration is *reviewed* in place
//! instead.

use std::collections::{BTreeMap, BTreeSet};
use std::fs;
use std::io;
use std::os::unix::fs::symlink;
use std::path::{Path, PathBuf};

use serde::{Deserialize, Serialize};

use super::Scope;
use super::config_changes::{ChangedKeys, list};
use crate::git::Git;
use crate::git::settings::Setting;
use crate::mounts::{Mount, Mounts};
use crate::paths::{Entry, read_regular};

/// The configuration files in a git directory.
pub(super) const CONFIG_FILES: [&str; 2] = ["config", "config.worktree"];

/// The subdirectory of a git directory at which the private copies are mounted. Links to it are
/// relative, so that a copy of the whole repository gets its own configuration. The empty directory
/// stays after the run, because removing it would detach the mounts of other runs.
const COPIES: &str = "evermint-config";

/// Where the sandbox's first process finds the links that it mounts over the originals.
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

    /// Accepts the current configuration of a git directory as safe.
    pub(super) fn record(&mut self, git_dir: &Path) {
        for path in CONFIG_FILES.map(|name| git_dir.join(name)) {
            if let Ok(content) = read_regular(&path) {
                self.accepted.insert(path, content);
            }
        }
    }

    /// Creates the private copy of a recorded file, and the link to it. If that is not possible,
    /// the file stays read-only.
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

    /// Each original, and the link to mount over it.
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

    /// Writes the harmless changes of one copy into the original, and warns of those that it drops.
    fn merge(&self, copy: &PrivateCopy, scope: &mut Scope) -> io::Result<()> {
        let content = read_regular(&copy.copy)?;
        if content == copy.content_at_start {
            return Ok(());
        }
        let before = self.git.parse(&copy.content_at_start)?;
        let after = self.git.parse(&content)?;
        let changes = ChangedKeys::between(&before, &after, &copy.original, scope);
        let kept = changes.harmless;
        let dropped = [changes.commands, changes.redirects, changes.unknown].concat();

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

        // This is the lock that git takes. It also holds a backup until the file is completely
        // written.
        let original = Entry::at(&copy.original)?;
        let lock = Entry::at(&copy.original.with_added_extension("lock"))?;
        lock.create(b"")?;
        let written = original.read().and_then(|current| {
            lock.overwrite(&current)?;
            original.overwrite(&self.git.update(&current, &kept, &after)?)
        });
        lock.remove().and(written)
    }

    /// Checks a file that both the command and the user could write directly.
    ///
    /// That is the case in a nested or new repository, and after git has replaced the file from
    /// outside the sandbox. New commands are reverted. Other changes stay, and are reported unless
    /// they are known to be harmless.
    pub(super) fn review(&mut self, path: &Path, scope: &mut Scope) {
        let Ok(entry) = Entry::at(path) else { return };
        let accepted = self.accepted.get(path).cloned().unwrap_or_default();
        let shown = scope.display(path);

        let review = self
            .compare(&entry, &accepted, path, scope)
            .unwrap_or_else(|error| Review {
                content: accepted,
                reverted: Some(format!("changes that could not be checked ({error})")),
                reported: None,
                required: None,
            });

        if let Some(keys) = review.required {
            scope.warn(format!(
                "{shown} now has {keys}, so git fails instead of storing files without that \
                 filter; restore the filter if it was yours, or else unset this setting"
            ));
        }
        if let Some(keys) = review.reported {
            scope.warn(format!(
                "{keys} in {shown} changed during the run; if you did not do that, correct it before you use git"
            ));
        }
        if let Some(problem) = review.reverted {
            let replaced = entry
                .quarantine()
                .and_then(|name| entry.create(&review.content).map(|()| name));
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
        self.accepted.insert(path.to_owned(), review.content);
    }

    /// Compares a file with its `accepted` content, and computes a version without the new settings
    /// that run programs.
    fn compare(
        &self,
        entry: &Entry,
        accepted: &[u8],
        path: &Path,
        scope: &Scope,
    ) -> io::Result<Review> {
        replace_copied_link(entry, path)?;
        let content = entry.read()?;
        if content == accepted {
            return Ok(Review {
                content,
                reverted: None,
                reported: None,
                required: None,
            });
        }

        let before = self.git.parse(accepted)?;
        let after = self.git.parse(&content)?;
        let changes = ChangedKeys::between(&before, &after, path, scope);
        let required = required_filters(&changes.commands, &before);
        let required_keys = Vec::from_iter(required.iter().map(String::as_str));
        let mut reported = [changes.redirects, changes.unknown].concat();
        reported.retain(|key| !required_keys.contains(key));
        let mut review = Review {
            content,
            reverted: None,
            reported: (!reported.is_empty()).then(|| list(&reported)),
            required: (!required.is_empty()).then(|| list(&required_keys)),
        };

        if !changes.commands.is_empty() {
            review.content = self
                .git
                .update(&review.content, &changes.commands, &before)?;
            let switches = Vec::from_iter(required.iter().map(|key| Setting::new(key, "true")));
            review.content = self
                .git
                .update(&review.content, &required_keys, &switches)?;
            review.reverted = Some(format!("changes to {}", list(&changes.commands)));

            // The text may end in a way that changes the meaning of the lines that were appended.
            let restored = self.git.parse(&review.content)?;
            if !ChangedKeys::between(&before, &restored, path, scope)
                .commands
                .is_empty()
            {
                return Err(io::Error::other("its syntax is ambiguous"));
            }
        }
        Ok(review)
    }
}

/// The result of checking a configuration file.
struct Review {
    /// What the file should contain.
    content: Vec<u8>,
    /// Describes what `content` leaves out.
    reverted: Option<String>,
    /// The keys that the user should look at.
    reported: Option<String>,
    /// The keys from [`required_filters`].
    required: Option<String>,
}

/// The key `filter.NAME.required` of each filter that is gone once the keys in `reverted` have
/// their values from `before`. git silently skips a missing filter unless it is required, and would
/// commit in plain text what the user's git-crypt should encrypt.
fn required_filters(reverted: &[&str], before: &[Setting]) -> BTreeSet<String> {
    let mut required = BTreeSet::new();
    for key in reverted {
        let existed = before
            .iter()
            .any(|old| old.key == *key && !old.value.is_empty());
        if let Some((filter, "clean" | "process")) = key.rsplit_once('.')
            && filter.starts_with("filter.")
            && !existed
        {
            required.insert(format!("{filter}.required"));
        }
    }
    required
}

/// If the command has copied a repository, the copy has the link too. This turns it back into an
/// ordinary file.
fn replace_copied_link(entry: &Entry, path: &Path) -> io::Result<()> {
    let target = Path::new(COPIES).join(path.file_name().unwrap_or_default());
    if path.read_link().is_ok_and(|found| found == target) {
        let content = Entry::at(&path.with_file_name(target))?.read()?;
        entry.remove()?;
        entry.create(&content)?;
    }
    Ok(())
}
