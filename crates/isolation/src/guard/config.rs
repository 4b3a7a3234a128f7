//! Lets an isolated command change a git repository's configuration, but keeps only the harmless
//! changes. A setting such as `core.fsmonitor` would make the user's git run a program outside the
//! sandbox.
//!
//! Everyday commands such as `git push -u` and `git branch -m` write to `.git/config`, and fail if
//! it is read-only. So the command works on a private copy, which is compared with the original
//! when it exits. `config_link` leads git in the sandbox to that copy.
//!
//! A repository that is nested or new has no such copy. Its configuration is *reviewed* in place
//! instead.

use std::collections::{BTreeMap, BTreeSet};
use std::fs;
use std::io;
use std::path::{Path, PathBuf};

use serde::{Deserialize, Serialize};

use super::Scope;
use super::config_changes::{ChangedKeys, list};
use super::config_link;
use super::lease::Lease;
use crate::git::settings::Setting;
use crate::git::{CONFIG_DIRECTORY, CONFIG_FILES, Git, config_file};
use crate::home;
use crate::mounts::{Mount, Mounts};
use crate::paths::{Entry, read_regular};

#[derive(Deserialize, Serialize)]
pub(super) struct Configs {
    git: Git,
    /// Whether the sandbox can pin a link, without which the command gets no copies.
    can_pin: bool,
    /// The last content of each file that is known to be safe.
    accepted: BTreeMap<PathBuf, Vec<u8>>,
    copies: Vec<PrivateCopy>,
}

#[derive(Deserialize, Serialize)]
struct PrivateCopy {
    original: PathBuf,
    content_at_start: Vec<u8>,
    copy: PathBuf,
    /// Keeps `original` a link.
    lease: Lease,
}

impl Drop for PrivateCopy {
    fn drop(&mut self) {
        self.lease.end(config_link::restore);
    }
}

impl Configs {
    pub(super) fn new(git: Git, can_pin: bool) -> Self {
        Self {
            git,
            can_pin,
            accepted: BTreeMap::new(),
            copies: Vec::new(),
        }
    }

    /// Accepts the current configuration of a git directory as safe.
    pub(super) fn record(&mut self, git_dir: &Path) {
        for path in CONFIG_FILES.map(|name| git_dir.join(name)) {
            // Another run may move the file in between.
            let read = || read_regular(&config_file(&path));
            if let Ok(content) = read().or_else(|_| read()) {
                self.accepted.insert(path, content);
            }
        }
    }

    /// Gives the command a private copy of a recorded file. Fails if that is not possible, as on a
    /// file system without links.
    pub(super) fn copy_for_command(
        &mut self,
        original: &Path,
        mounts: &mut Mounts,
    ) -> io::Result<()> {
        // The instructions for the sandbox are JSON.
        let content = self.accepted.get(original);
        let (Some(content), Some(_), true) = (content, original.to_str(), self.can_pin) else {
            return Err(io::ErrorKind::Unsupported.into());
        };

        // Both files of a git directory share one mount.
        let mount_point = original.with_file_name(CONFIG_DIRECTORY);
        let dir = self.git.scratch.join(home::unique_name(&mount_point));
        let copy = PrivateCopy {
            original: original.to_owned(),
            content_at_start: content.clone(),
            copy: dir.join(original.file_name().unwrap_or_default()),
            lease: Lease::take(&mount_point)?,
        };
        fs::create_dir_all(&dir)?;
        fs::write(&copy.copy, content)?;
        config_link::link(original, &copy.lease)?;

        self.copies.push(copy);
        mounts.insert(mount_point, Mount::Write(dir));
        Ok(())
    }

    /// The links that lead to private copies in the sandbox.
    pub(super) fn links(&self) -> impl Iterator<Item = &PathBuf> {
        self.copies.iter().map(|copy| &copy.original)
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

        let file = config_file(&copy.original);
        config_link::while_locked(&file, || {
            // The lock holds a backup until the file is completely written.
            let original = Entry::at(&file)?;
            let current = original.read()?;
            Entry::at(&file.with_added_extension("lock"))?.overwrite(&current)?;
            original.overwrite(&self.git.update(&current, &kept, &after)?)
        })
    }

    /// Checks a file that both the command and the user could write directly.
    ///
    /// That is the case in a nested or new repository, and after an editor has replaced the link
    /// from outside the sandbox. New commands are reverted. Other changes stay, and are reported
    /// unless they are known to be harmless.
    pub(super) fn review(&mut self, path: &Path, scope: &mut Scope) {
        let Ok(entry) = Entry::at(&config_file(path)) else {
            return;
        };
        let accepted = self.accepted.get(path).cloned().unwrap_or_default();
        let shown = scope.display(path);

        let review = self
            .compare(&entry, &accepted, path, scope)
            .unwrap_or_else(|error| Review {
                content: accepted,
                reverted: Some(format!("changes that could not be checked ({error})")),
                ..Review::default()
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
        let content = entry.read()?;
        if content == accepted {
            return Ok(Review {
                content,
                ..Review::default()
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
#[derive(Default)]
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
