//! Sorts the changes that an isolated command may have made to a git configuration file by what
//! they can cause when the user next runs git outside the sandbox. `config.rs` keeps, reports or
//! reverts them accordingly.

use std::path::Path;

use super::{Scope, is_protected_name};
use crate::git::settings::{Setting, changed_keys};
use crate::paths::resolve;

/// The keys that were added, changed or removed.
#[derive(Default)]
pub(super) struct ChangedKeys<'a> {
    pub(super) harmless: Vec<&'a str>,
    /// They make git run a program, or read files that the command may have written.
    pub(super) commands: Vec<&'a str>,
    /// They run nothing, but would send the user's next push elsewhere.
    pub(super) redirects: Vec<&'a str>,
    /// They are in none of the lists.
    pub(super) unknown: Vec<&'a str>,
}

impl<'a> ChangedKeys<'a> {
    /// Compares two versions of the file at `path`.
    pub(super) fn between(
        before: &'a [Setting],
        after: &'a [Setting],
        path: &Path,
        scope: &Scope,
    ) -> Self {
        let is_safe =
            |setting: &Setting, all: &[Setting]| is_safe_in_file(setting, all, path, scope);

        // A branch may name only a remote that is safe itself.
        let usable = after
            .iter()
            .filter(|new| before.contains(new) || is_safe(new, &[]));
        let usable = Vec::from_iter(usable.cloned());

        let mut changes = Self::default();
        for key in changed_keys(before, after) {
            let mut old = before.iter().filter(|setting| setting.key == key);
            let new = Vec::from_iter(after.iter().filter(|setting| setting.key == key));
            let doubtful = Vec::from_iter(new.iter().filter(|new| !is_safe(new, &usable)));

            // Removing a setting can be unsafe too, such as a `core.hooksPath` that turns hooks
            // off.
            let is_replaceable = old.all(|old| {
                old.names_remote() || old.key == "core.worktree" || is_safe(old, before)
            });

            let class = if doubtful
                .iter()
                .any(|new| !before.contains(new) && new.can_run_command())
            {
                &mut changes.commands
            } else if !doubtful.is_empty() || !is_replaceable {
                &mut changes.unknown
            } else if !new.is_empty() && redirects_push(key, before) {
                &mut changes.redirects
            } else {
                &mut changes.harmless
            };
            class.push(key);
        }
        changes
    }
}

/// Whether a setting in the file at `path` is known to run nothing. `all` are the settings that it
/// may refer to.
fn is_safe_in_file(setting: &Setting, all: &[Setting], path: &Path, scope: &Scope) -> bool {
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
            && !is_protected_name(&target.real);
    }

    // A repository at a local path is either out of the command's reach or reviewed like this one.
    let is_local_remote = setting.names_remote()
        && (setting.value.starts_with('/') || setting.value.starts_with("file:///"))
        && !scope
            .kept_home
            .as_ref()
            .is_some_and(|home| target().real.starts_with(home));
    is_local_remote || setting.is_harmless(all)
}

/// Whether setting `key` changes the address of an existing remote, or the default remote for
/// pushes.
fn redirects_push(key: &str, before: &[Setting]) -> bool {
    let remote = key
        .strip_suffix(".pushurl")
        .or_else(|| key.strip_suffix(".url"));
    let existed =
        remote.is_some_and(|remote| before.iter().any(|old| old.key == format!("{remote}.url")));
    existed || key == "remote.pushdefault"
}

/// Lists keys for a message. A subsection can be a URL with a password, so only a plain name is
/// shown.
pub(super) fn list(keys: &[&str]) -> String {
    let is_plain = |name: &str| {
        name.bytes()
            .all(|b| b.is_ascii_alphanumeric() || b"-_/".contains(&b))
    };
    let shown = keys
        .iter()
        .map(|key| match key.split('.').collect::<Vec<_>>().as_slice() {
            [_, subsection, _] if is_plain(subsection) => (*key).to_owned(),
            [section, _, .., name] => format!("{section}.*.{name}"),
            _ => (*key).to_owned(),
        });
    shown.collect::<Vec<_>>().join(", ")
}
