//! The files in which the personal replica's commands are saved.

use std::collections::BTreeSet;
use std::fs::{DirBuilder, File};
use std::hash::{DefaultHasher, Hash as _, Hasher as _};
use std::io::Read as _;
use std::os::unix::fs::DirBuilderExt as _;
use std::path::{Path, PathBuf};

use anyhow::{Context as _, Result, anyhow};
use evermint_files::{Placement, write_atomically};
use evermint_minter::CommandLine;

use crate::personal::ReplicaDirectory;

/// How the names of the commands from `--from-command` begin.
pub(crate) const KEY_PREFIX: &str = "key-";

/// How much of a script is searched for paths, in bytes.
const SCRIPT_MAX: u64 = 4 << 10;

/// Allows a command for `workspace`, and returns its name, which begins with `prefix`.
pub(super) fn save(
    prefix: &str,
    line: &CommandLine,
    replica: &ReplicaDirectory,
    workspace: &str,
) -> Result<String> {
    let line = CommandLine {
        workspaces: vec![workspace.parse().map_err(|problem| anyhow!("{problem}"))?],
        ..line.clone()
    };
    let text = serde_json::to_string_pretty(&line)?;

    // The name depends on the content, so the command of another provider is never changed.
    let mut hasher = DefaultHasher::new();
    text.hash(&mut hasher);
    let name = format!("{prefix}-{:016x}", hasher.finish());

    let directory = replica.commands_dir();
    write_durably(&directory, &format!("{name}.json"), &text)
        .with_context(|| format!("cannot write to {}", directory.display()))?;
    Ok(name)
}

/// The command that [`save`] has given this name.
pub(super) fn load(replica: &ReplicaDirectory, name: &str) -> Option<CommandLine> {
    read(&replica.commands_dir().join(format!("{name}.json")))
}

fn read(file: &Path) -> Option<CommandLine> {
    serde_json::from_slice(&std::fs::read(file).ok()?).ok()
}

/// The `prefix` with which [`save`] has made this name; `None` if it is the name of another command.
pub(crate) fn prefix_of(name: &str) -> Option<&str> {
    let (prefix, hash) = name.rsplit_once('-')?;
    (hash.len() == 16 && hash.bytes().all(|byte| byte.is_ascii_hexdigit())).then_some(prefix)
}

/// The [`named_paths`] of all saved commands, each with the command's own file.
pub(crate) fn files_of_commands() -> Vec<(PathBuf, PathBuf)> {
    let entries =
        ReplicaDirectory::personal().and_then(|replica| replica.commands_dir().read_dir().ok());
    let mut files = Vec::new();
    for entry in entries.into_iter().flatten().flatten() {
        for path in read(&entry.path()).iter().flat_map(named_paths) {
            files.push((path, entry.path()));
        }
    }
    files
}

/// The paths from which a command may load code: those in its arguments and variables, and the
/// interpreters and existing files that its scripts name at their beginning.
pub(super) fn named_paths(line: &CommandLine) -> BTreeSet<PathBuf> {
    let home = Path::new(line.env.get("HOME").map_or("/", String::as_str));
    let mut paths = BTreeSet::from_iter(line.command.iter().flat_map(|word| paths_in(word, home)));

    for path in paths.clone() {
        if let Some(script) = script_start(&path) {
            paths.extend(paths_in(&script, home).filter(|named| named.is_file()));
        }
    }

    for (name, value) in &line.env {
        let has_no_code = name == "HOME" || name.contains("CERT") || name.ends_with("_CA_BUNDLE");
        if !has_no_code {
            paths.extend(std::env::split_paths(value).filter(|path| path.is_absolute()));
        }
    }
    paths
}

/// The text may be a path, an option such as `--config=PATH`, or shell code.
fn paths_in(text: &str, home: &Path) -> impl Iterator<Item = PathBuf> {
    let words = text.split(|c: char| c.is_whitespace() || "\"'`=:;|&<>()!,".contains(c));
    let quoted = text.split(['"', '\'', '=']);
    words.chain(quoted).chain([text]).filter_map(|word| {
        let in_home = ["~/", "$HOME/", "${HOME}/"]
            .iter()
            .find_map(|prefix| word.strip_prefix(prefix));
        let path = in_home.map_or_else(|| PathBuf::from(word), |rest| home.join(rest));
        path.is_absolute().then_some(path)
    })
}

fn script_start(path: &Path) -> Option<String> {
    if !path.is_file() {
        return None;
    }
    let mut start = Vec::new();
    File::open(path)
        .ok()?
        .take(SCRIPT_MAX)
        .read_to_end(&mut start)
        .ok()?;
    (!start.contains(&0)).then(|| String::from_utf8_lossy(&start).into_owned())
}

/// Writes a file that only its owner can read, and that is complete or absent after a crash.
fn write_durably(directory: &Path, name: &str, text: &str) -> Result<()> {
    DirBuilder::new()
        .recursive(true)
        .mode(0o700)
        .create(directory)?;

    let (path, line) = (directory.join(name), format!("{text}\n"));
    Ok(write_atomically(
        &path,
        line.as_bytes(),
        0o600,
        Placement::Durable,
    )?)
}
