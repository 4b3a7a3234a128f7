//! Gives an isolated command the user's git identity and preferences, without their credentials.

use std::path::{Path, PathBuf};

use super::ActiveSetting;
use super::settings::{self, Setting};
use crate::home::path_variable;
use crate::mounts::Mounts;
use crate::paths::resolve;

/// Settings that name a file, and the file in `~/.config/git` that git reads by default.
const FILES: [(&str, Option<&str>); 3] = [
    ("core.excludesfile", Some("ignore")),
    ("core.attributesfile", Some("attributes")),
    ("commit.template", None),
];

/// Returns a configuration file with the user's global preferences, and mounts the files that it
/// names.
pub(crate) fn preferences(active: &[ActiveSetting], mounts: &mut Mounts) -> String {
    let global: Vec<_> = active.iter().filter(|active| active.is_global).collect();
    let settings = global.iter().map(|active| &active.setting);
    let mut kept: Vec<_> = settings
        .filter(|setting| is_shared(setting))
        .cloned()
        .collect();

    let config_home =
        path_variable("XDG_CONFIG_HOME").unwrap_or_else(|| mounts.home.join(".config"));
    for (key, default) in FILES {
        let path = match global.iter().rfind(|active| active.setting.key == key) {
            // The project may be the user's dotfiles, and then the command could name any file
            // here.
            Some(active) if mounts.can_change(&resolve(&active.file)) => None,
            Some(active) => Some(expand_home(&active.setting.value, &mounts.home)),
            None => default.map(|name| config_home.join("git").join(name)),
        };
        let Some(path) = path.filter(|path| path.is_absolute() && path.is_file()) else {
            continue;
        };

        let real = mounts.offer(&path).unwrap_or_else(|| resolve(&path).real);
        if mounts.shows(&real) {
            kept.push(Setting::new(key, real.to_string_lossy()));
        }
    }
    settings::format(&kept)
}

/// Whether the command gets one of the user's global settings.
fn is_shared(setting: &Setting) -> bool {
    // Shell commands, `-c` options and URLs are the places where an alias can hold a token.
    let is_plain_alias = setting.is_any(&["alias.*"])
        && !setting.value.starts_with(['!', '-'])
        && !setting.value.contains("://");

    setting.is_preference() || is_plain_alias || setting.is_any(&["safe.*", "protocol.*"])
}

/// Returns the system's configuration, extended so that SSH remotes at `hosts` use HTTPS, where the
/// agent adds the token.
pub(crate) fn system_with_https(hosts: &[String]) -> String {
    let mut settings = vec![Setting::new("include.path", "/etc/gitconfig")];

    for host in hosts {
        let prefixes = evermint_environment::ssh_prefixes(host).into_iter();
        settings.extend(
            prefixes.map(|prefix| Setting::new(format!("url.https://{host}/.insteadOf"), prefix)),
        );
    }
    settings::format(&settings)
}

/// Expands a leading `~/`, as git does in paths.
pub(crate) fn expand_home(path: &str, home: &Path) -> PathBuf {
    path.strip_prefix("~/")
        .map_or_else(|| path.into(), |rest| home.join(rest))
}
