//! The commands that the owner of a replica's host has allowed.

use evermint_runtime::external_file;
use std::collections::{BTreeMap, BTreeSet};
use std::fs;
use std::path::{Path, PathBuf};
use std::sync::{Mutex, PoisonError};

use crate::config::Config;
use crate::host::command::{CommandLine, InvalidCommand};
use crate::host::saved_login::{is_saved_login, restrict};

/// The largest file of a command, in bytes.
const FILE_MAX: usize = 64 << 10;

/// The commands in the replica's settings, and those in its directory of commands.
///
/// The directory is read at each use, so a new command needs no restart.
#[derive(Debug)]
pub(crate) struct AllowedCommands {
    configured: BTreeMap<String, CommandLine>,
    directory: Option<PathBuf>,
    /// The commands from the last listing of the directory. They stay in use if a later listing
    /// hangs.
    listed: Mutex<BTreeMap<String, CommandLine>>,
}

impl AllowedCommands {
    pub(crate) fn new(config: &Config) -> Self {
        Self {
            configured: config.commands.clone(),
            directory: config.commands_dir.clone(),
            listed: Mutex::new(config.commands_dir.as_deref().map(list).unwrap_or_default()),
        }
    }

    /// All commands by name. A command in the settings hides a file of the same name.
    ///
    /// Names come from a listing of the directory, so a name that an editor chooses never becomes
    /// part of a path.
    pub(crate) fn all(&self) -> BTreeMap<String, CommandLine> {
        let listed = || self.listed.lock().unwrap_or_else(PoisonError::into_inner);
        if let Some(directory) = &self.directory {
            let path = directory.clone();
            if let Ok(commands) = external_file::access_blocking(directory, move || list(&path)) {
                *listed() = commands;
            }
        }

        let mut all = listed().clone();
        all.extend(self.configured.clone());
        all
    }

    /// The workspaces of each command; `None` if the directory hangs. Unlike [`all`](Self::all), it
    /// logs nothing, so it suits polling.
    pub(crate) fn workspaces(&self) -> Option<BTreeMap<String, BTreeSet<String>>> {
        let mut all = BTreeMap::new();
        if let Some(directory) = &self.directory {
            let path = directory.clone();
            let read = move || {
                let parsed =
                    files(&path).filter_map(|(name, file)| Some((name, parse(&file).ok()?)));
                parsed.collect()
            };
            all = external_file::access_blocking(directory, read).ok()?;
        }
        all.extend(self.configured.clone());

        let workspaces = all.into_iter().map(|(name, line)| {
            let workspaces = line.workspaces.iter().map(ToString::to_string);
            (name, workspaces.collect())
        });
        Some(workspaces.collect())
    }
}

fn list(directory: &Path) -> BTreeMap<String, CommandLine> {
    files(directory)
        .filter_map(|(name, path)| read_command(name, &path))
        .collect()
}

/// The files `NAME.json`, each with its name.
fn files(directory: &Path) -> impl Iterator<Item = (String, PathBuf)> {
    let entries = fs::read_dir(directory).into_iter().flatten().flatten();
    entries.filter_map(|entry| {
        let name = entry
            .file_name()
            .to_str()?
            .strip_suffix(".json")?
            .to_owned();
        Some((name, entry.path()))
    })
}

/// A file that cannot be used is logged, and does not affect the others.
fn read_command(name: String, path: &Path) -> Option<(String, CommandLine)> {
    match parse(path) {
        Ok(mut line) => {
            // An earlier release may have saved this command with an unsafe `PATH`.
            if is_saved_login(&name, &line) {
                restrict(&mut line);
            }
            Some((name, line))
        }
        Err(problem) => {
            tracing::warn!(file = %path.display(), problem = problem.to_string(), "ignoring a file in exec.commands_dir");
            None
        }
    }
}

/// Why a file in the directory of commands is ignored.
#[derive(Debug, thiserror::Error)]
enum CommandFileError {
    #[error(transparent)]
    Unreadable(#[from] std::io::Error),
    /// Keeps only the position, because the parser's message could quote a secret in the
    /// environment.
    #[error("it does not describe a command (line {line}, column {column})")]
    InvalidJson { line: usize, column: usize },
    #[error("it {0}")]
    InvalidCommand(#[from] InvalidCommand),
}

fn parse(path: &Path) -> Result<CommandLine, CommandFileError> {
    let text = evermint_files::read_text(path, FILE_MAX)?;
    let line: CommandLine =
        serde_json::from_str(&text).map_err(|error| CommandFileError::InvalidJson {
            line: error.line(),
            column: error.column(),
        })?;
    line.check()?;
    Ok(line)
}
