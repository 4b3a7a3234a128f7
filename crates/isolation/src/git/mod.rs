//! Reads git's [repository layout](https://git-scm.com/docs/gitrepository-layout) and
//! configuration, so that the rest of the crate can decide what an isolated command may see, and
//! what it has changed.
//!
//! A *checkout* is a working tree. Its *git directory* is its `.git`, or the directory that a
//! `.git` file points to. An untrusted command may have written any of these files, in this run or
//! in an earlier one.

pub(crate) mod settings;
pub(crate) mod user;

use std::ffi::OsStr;
use std::io::{self, Write as _};
use std::os::unix::ffi::OsStrExt as _;
use std::path::{Path, PathBuf};
use std::process::{Command, Stdio};

use serde::{Deserialize, Serialize};
use settings::Setting;
use tempfile::NamedTempFile;

use crate::paths::{read_regular, resolve};

/// How much of git's error output is shown: its last lines, and the first characters of each.
const MESSAGE_LINES_MAX: usize = 10;
const MESSAGE_LENGTH_MAX: usize = 400;

/// The configuration files in a git directory.
pub(crate) const CONFIG_FILES: [&str; 2] = ["config", "config.worktree"];

/// The subdirectory of a git directory that has its configuration during a run.
pub(crate) const CONFIG_DIRECTORY: &str = "evermint-config";

/// The installed git, if there is one. It parses all configuration, so that a file cannot mean one
/// thing to Evermint and another to git.
#[derive(Clone, Deserialize, Serialize)]
pub(crate) struct Git {
    pub(crate) program: Option<PathBuf>,
    /// A directory for temporary files that the command cannot write.
    pub(crate) scratch: PathBuf,
}

/// A setting that applies in the working directory.
pub(crate) struct ActiveSetting {
    /// Whether it comes from the user's global configuration.
    pub(crate) is_global: bool,
    /// Whether it belongs to the repository.
    pub(crate) is_local: bool,
    /// The configuration file that contains it.
    pub(crate) file: PathBuf,
    pub(crate) setting: Setting,
}

impl Git {
    /// git without arguments, in `dir`.
    pub(crate) fn command(&self, dir: &Path) -> io::Result<Command> {
        let program = self
            .program
            .as_ref()
            .ok_or_else(|| io::Error::other("git is not in the PATH"))?;
        let mut command = Command::new(program);
        command.current_dir(dir).stdin(Stdio::null());

        // In a git hook, these would lead to another repository than that in `dir`.
        for name in [
            "GIT_COMMON_DIR",
            "GIT_DIR",
            "GIT_INDEX_FILE",
            "GIT_WORK_TREE",
        ] {
            command.env_remove(name);
        }
        Ok(command)
    }

    /// Lists the settings from all files, with conditional includes evaluated for the checkout at
    /// `root`.
    pub(crate) fn active_settings(&self, root: &Path) -> io::Result<Vec<ActiveSetting>> {
        let list = ["--list", "--null", "--show-scope", "--show-origin"];
        let listing = output(self.command(root)?.arg("config").args(list))?;
        let fields: Vec<_> = listing.split_terminator('\0').collect();

        let settings = fields
            .as_chunks()
            .0
            .iter()
            .filter_map(|[scope, origin, setting]| {
                Some(ActiveSetting {
                    is_global: *scope == "global",
                    is_local: *scope == "local",
                    file: root.join(origin.strip_prefix("file:")?),
                    setting: Setting::from_listing(setting),
                })
            });
        Ok(settings.collect())
    }

    /// Parses the text of one file, without following its includes.
    pub(crate) fn parse(&self, text: &[u8]) -> io::Result<Vec<Setting>> {
        let file = self.temporary(text)?;
        let listing = self.on_file(file.path(), &["--list", "--null", "--no-includes"])?;
        Ok(listing
            .split_terminator('\0')
            .map(Setting::from_listing)
            .collect())
    }

    /// Gives `keys` the values that they have in `wanted`, and keeps the rest of `text`, including
    /// its comments.
    pub(crate) fn update(
        &self,
        text: &[u8],
        keys: &[&str],
        wanted: &[Setting],
    ) -> io::Result<Vec<u8>> {
        let present = self.parse(text)?;
        let file = self.temporary(text)?;
        for key in keys {
            if present.iter().any(|setting| setting.key == *key) {
                self.on_file(file.path(), &["--unset-all", "--", key])?;
            }
        }

        let mut updated = std::fs::read(file.path())?;
        if updated.last().is_some_and(|byte| *byte != b'\n') {
            updated.push(b'\n');
        }
        let added = wanted
            .iter()
            .filter(|setting| keys.contains(&setting.key.as_str()));
        updated.extend(settings::format(added).bytes());
        Ok(updated)
    }

    fn on_file(&self, file: &Path, arguments: &[&str]) -> io::Result<String> {
        let mut git = self.command(Path::new("/"))?;
        output(git.args(["config", "--file"]).arg(file).args(arguments))
    }

    fn temporary(&self, text: &[u8]) -> io::Result<NamedTempFile> {
        let mut file = NamedTempFile::new_in(&self.scratch)?;
        file.write_all(text)?;
        Ok(file)
    }
}

/// Runs git, and returns its standard output. An error includes git's messages.
pub(crate) fn run(command: &mut Command) -> io::Result<String> {
    let output = command.output()?;
    if !output.status.success() {
        let messages = quote_messages(&output.stderr);
        return Err(io::Error::other(format!(
            "git failed ({}){messages}",
            output.status
        )));
    }
    Ok(String::from_utf8_lossy(&output.stdout).into_owned())
}

/// The end of git's error output as indented lines, each of which begins with a line break.
pub(crate) fn quote_messages(errors: &[u8]) -> String {
    let errors = String::from_utf8_lossy(errors);
    let lines = Vec::from_iter(errors.lines().filter(|line| !line.trim().is_empty()));
    let last = &lines[lines.len().saturating_sub(MESSAGE_LINES_MAX)..];
    String::from_iter(
        last.iter()
            .map(|line| format!("\n    {:.MESSAGE_LENGTH_MAX$}", printable(line))),
    )
}

/// A line from git without terminal escapes, and without the credentials in its URLs.
pub(crate) fn printable(line: &str) -> String {
    let words = line.split(' ').map(|word| {
        if let Some((scheme, rest)) = word.split_once("://")
            && let Some((_, address)) = rest.rsplit_once('@')
        {
            return format!("{scheme}://{address}");
        }
        word.to_owned()
    });
    Vec::from_iter(words)
        .join(" ")
        .replace(char::is_control, " ")
}

/// Like [`run`], but without git's messages, which may quote a secret from a configuration file.
fn output(command: &mut Command) -> io::Result<String> {
    let output = command.output()?;
    if !output.status.success() {
        return Err(io::Error::other(format!("git failed ({})", output.status)));
    }
    Ok(String::from_utf8_lossy(&output.stdout).into_owned())
}

/// The file to which `path` leads if it is a link of `guard::config_link`, and otherwise `path`.
pub(crate) fn config_file(path: &Path) -> PathBuf {
    for name in CONFIG_FILES {
        let target = Path::new(CONFIG_DIRECTORY).join(name);
        if path.ends_with(name)
            && path.read_link().is_ok_and(|found| found == target)
            && resolve(path).links.len() == 1
        {
            return path.with_file_name(target);
        }
    }
    path.to_owned()
}

/// Whether git could take `dir` for a git directory.
pub(crate) fn is_git_directory(dir: &Path) -> bool {
    let has = |name| dir.join(name).symlink_metadata().is_ok();
    has("HEAD") && (has("commondir") || (has("objects") && has("refs")))
}

/// The real path of the git directory that the `.git` of a checkout is, or points to.
pub(crate) fn directory_of(checkout: &Path) -> Option<PathBuf> {
    let mut dir = checkout.join(".git").canonicalize().ok()?;
    if dir.is_file() {
        dir = checkout
            .join(read_pointer(&dir, "gitdir: ")?)
            .canonicalize()
            .ok()?;
    }
    is_git_directory(&dir).then_some(dir)
}

/// The directory that all worktrees share. It is derived from the location, because a `commondir`
/// file can be forged.
pub(crate) fn common_directory(git_dir: &Path) -> &Path {
    let worktrees = git_dir.parent().filter(|dir| dir.ends_with("worktrees"));
    worktrees
        .and_then(Path::parent)
        .filter(|dir| is_git_directory(dir))
        .unwrap_or(git_dir)
}

/// The checkout that the git directory of a linked worktree has on record.
pub(crate) fn linked_checkout(git_dir: &Path) -> Option<PathBuf> {
    let dot_git = read_pointer(&git_dir.join("gitdir"), "")?;
    let checkout = dot_git.parent()?;
    if checkout.is_absolute() {
        return Some(checkout.to_owned());
    }

    let checkout = resolve(&git_dir.join(checkout));
    checkout.links.is_empty().then_some(checkout.real)
}

/// Reads a file that holds `prefix` and a path.
pub(crate) fn read_pointer(file: &Path, prefix: &str) -> Option<PathBuf> {
    let content = read_regular(file).ok()?;
    let mut path = content.strip_prefix(prefix.as_bytes())?;

    // git keeps other trailing white space.
    while let [rest @ .., b'\n' | b'\r'] = path {
        path = rest;
    }
    Some(OsStr::from_bytes(path).into())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn quoted_messages_have_no_password_and_no_terminal_escape() {
        assert_eq!(
            quote_messages(b"fatal: 'https://me:p@ss@example.com/a.git' failed\n\n\x1b[2J\n"),
            "\n    fatal: 'https://example.com/a.git' failed\n     [2J"
        );
    }
}
