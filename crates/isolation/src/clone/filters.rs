//! Makes a clone's checkout use only the git filters that its sandbox has too. Otherwise a file that
//! was decrypted at the checkout would be committed in plain text. The others get a stand-in
//! that refuses new content, because any of them may encrypt.

use std::io;
use std::path::Path;
use std::process::Command;

use crate::git::settings::{self, Setting};
use crate::git::{self, ActiveSetting, Git};
use crate::mounts::Mounts;

const STAND_IN: &str = include_str!("missing-filter.sh");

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

/// The configuration with a stand-in for each of the user's filters that the sandbox lacks.
pub(crate) fn stand_ins(active: &[ActiveSetting], mounts: &Mounts) -> String {
    let mut stand_ins = Vec::new();
    for active in active {
        let setting = &active.setting;
        if let Some((filter, "clean" | "process")) = setting.key.rsplit_once('.')
            && filter.starts_with("filter.")
            && filter != "filter.lfs"
            && !setting.value.is_empty()
            && !is_in_sandbox(active, mounts)
        {
            let values = [("clean", STAND_IN), ("smudge", "cat"), ("required", "true")];
            stand_ins.extend(
                values.map(|(name, value)| Setting::new(format!("{filter}.{name}"), value)),
            );
        }
    }
    settings::format(&stand_ins)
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
