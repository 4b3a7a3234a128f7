//! Gives a clone those of the user's ignore rules that are neither committed nor global.

use std::io;
use std::path::Path;

use super::origin::Origin;
use crate::Warn;
use crate::git::ActiveSetting;
use crate::git::user::expand_home;
use crate::mounts::Mounts;
use crate::paths::{Entry, create_real_dir, read_regular, resolve};
use crate::project::Project;

/// The lines around the rules of one run in the clone's `info/exclude`.
const BEGIN: &str = "# Evermint replaces the following rules at each run.\n";
const END: &str = "# End of Evermint's rules.\n";

/// The repository's own rules, followed by the paths of `--read`, which often hold secrets.
/// `mounts` still has to show the user's checkout.
pub(super) fn users_rules(
    origin: &Origin,
    project: &Project,
    settings: &[ActiveSetting],
    mounts: &Mounts,
    warn: Warn,
) -> String {
    let named = settings
        .iter()
        .rfind(|active| active.is_local && active.setting.key == "core.excludesfile")
        .map(|active| {
            origin
                .root
                .join(expand_home(&active.setting.value, &mounts.home))
        });

    let mut rules = String::new();
    for file in named
        .into_iter()
        .chain([origin.repository.join("info/exclude")])
    {
        let file = resolve(&file).real;
        let Ok(content) = read_regular(&file) else {
            continue;
        };

        // An earlier command may have pointed the setting, or a link, at one of the user's secrets.
        if file.starts_with(&origin.repository) || mounts.shows(&file) {
            rules += &String::from_utf8_lossy(&content);
            rules.push('\n');
        } else {
            warn(&format!(
                "the ignore rules in {file:?} do not apply in the clone; if you set them up, add the path with --read"
            ));
        }
    }

    for path in project.read_inside() {
        rules.push('/');
        for character in path.to_string_lossy().chars() {
            if "\\*?[ ".contains(character) {
                rules.push('\\');
            }
            rules.push(character);
        }
        rules.push('\n');
    }
    rules
}

/// Replaces the rules of the previous run, and keeps those that the command has added.
pub(super) fn set_rules(clone: &Path, rules: &str) -> io::Result<()> {
    create_real_dir(&clone.join(".git/info"))?;
    let file = Entry::at(&clone.join(".git/info/exclude"))?;
    let block = format!("{BEGIN}{rules}{END}");

    let present = match file.read() {
        Ok(present) => String::from_utf8_lossy(&present).into_owned(),
        Err(error) if error.kind() == io::ErrorKind::NotFound => {
            return file.create(block.as_bytes());
        }
        Err(error) => return Err(error),
    };
    let (before, rest) = present.split_once(BEGIN).unwrap_or(("", &present));
    let after = rest.split_once(END).map_or(rest, |(_, after)| after);
    file.overwrite(format!("{before}{block}{after}").as_bytes())
}
