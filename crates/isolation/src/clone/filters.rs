//! Makes a clone's checkout use only the git filters that its sandbox has too. Otherwise a file that
//! was decrypted at the checkout would be committed in plain text.

use std::io;
use std::path::Path;
use std::process::Command;

use crate::Warn;
use crate::git::{self, ActiveSetting, Git, printable};
use crate::mounts::Mounts;

/// A variable with the value that turns off any setting of a filter.
const EMPTY: &str = "EVERMINT_NO_FILTER";

/// git without arguments in the new clone `dir`, and without the filters that the sandbox lacks.
pub(super) fn checkout_command(
    git: &Git,
    dir: &Path,
    settings: &[ActiveSetting],
    mounts: &Mounts,
) -> io::Result<Command> {
    // Variables, templates and conditional includes can give the clone more than `settings`.
    let keys = git::run(git.command(dir)?.args(["config", "--list", "--name-only"]))?;

    let mut command = git.command(dir)?;
    command.env(EMPTY, "");
    for key in keys.lines() {
        let is_filter = key.starts_with("filter.") && !key.starts_with("filter.lfs.");
        let active = settings
            .iter()
            .rfind(|active| !active.is_local && active.setting.key == key);
        if is_filter && !active.is_some_and(|active| is_in_sandbox(active, mounts)) {
            command.arg(format!("--config-env={key}={EMPTY}"));
        }
    }
    Ok(command)
}

/// Warns of the user's filters that the sandbox lacks.
pub(super) fn warn_of_missing(settings: &[ActiveSetting], mounts: &Mounts, warn: Warn) {
    for active in settings {
        let setting = &active.setting;
        let is_missing = setting.is_any(&["filter.*.clean", "filter.*.process"])
            && !setting.is_lfs_filter()
            && !is_in_sandbox(active, mounts);
        if is_missing {
            warn(&format!(
                "the clone does not have {}; if that filter encrypts files, new ones are committed in plain text",
                printable(&setting.key)
            ));
        }
    }
}

/// Whether git in the sandbox reads the file that has this setting.
fn is_in_sandbox(active: &ActiveSetting, mounts: &Mounts) -> bool {
    let read_by_git = [
        "/etc/gitconfig".into(),
        mounts.home.join(".gitconfig"),
        mounts.home.join(".config/git/config"),
    ];
    read_by_git.contains(&active.file) && mounts.shows(&active.file)
}
