//! Restricts the commands that `--from-existing` saves for the login of a cloud's tool.
//!
//! The replica runs them outside any sandbox. A shell's `PATH` often includes directories of a
//! project, to which an isolated program can write, so the commands get a shorter `PATH`.
//!
//! Additional data about a command is stored in its environment variables and not in new fields,
//! because replicas of 0.1.5 ignore a command file with an unknown field.

use std::path::Path;

use crate::host::cloud_tool::CloudTool;
use crate::host::command::CommandLine;

const SYSTEM_PATH: &str = "/usr/local/bin:/usr/bin:/bin";

/// The variable that records the additional `PATH` directories without which the tool failed.
const NEEDED_PATH_VARIABLE: &str = "EVERMINT_LOGIN_PATH";

impl CommandLine {
    /// Limits the `PATH` to the program's own directory, those in `needed`, and the system's.
    pub fn limit_path(&mut self, needed: &str) {
        let program_directory = self
            .command
            .first()
            .and_then(|program| Path::new(program).parent()?.to_str());
        let mut path = vec![program_directory.unwrap_or_default(), needed, SYSTEM_PATH];
        path.retain(|part| !part.is_empty());

        self.env.insert("PATH".to_owned(), path.join(":"));
        self.env
            .insert(NEEDED_PATH_VARIABLE.to_owned(), needed.to_owned());
    }
}

/// Whether a command has a name of the form `TOOL-HASH`, which `--from-existing` chooses.
pub(crate) fn is_saved_login(name: &str, line: &CommandLine) -> bool {
    let hash = CloudTool::run_by(line)
        .and_then(|tool| name.strip_prefix(tool.program())?.strip_prefix('-'));
    hash.is_some_and(is_hash)
}

/// Whether a command has a name of the form `key-PROGRAM-HASH`, which `--from-command` chooses.
pub(crate) fn is_saved_key(name: &str) -> bool {
    let parts = name
        .strip_prefix("key-")
        .and_then(|rest| rest.rsplit_once('-'));
    parts.is_some_and(|(_program, hash)| is_hash(hash))
}

fn is_hash(text: &str) -> bool {
    text.len() == 16 && text.bytes().all(|byte| byte.is_ascii_hexdigit())
}

/// Corrects a command that release 0.1.5 has saved. Such a command has the shell's whole `PATH`,
/// and lacks the format attribute `[private]`, without which gcloud copies the token to its log.
/// Commands of later releases stay as they are.
pub(super) fn restrict(line: &mut CommandLine) {
    let needed = line.env.get(NEEDED_PATH_VARIABLE).cloned();
    line.limit_path(&needed.unwrap_or_default());

    if CloudTool::run_by(line) == Some(CloudTool::Gcloud) {
        for word in &mut line.command {
            if let Some(fields) = word.strip_prefix("--format=json")
                && !fields.starts_with('[')
            {
                *word = format!("--format=json[private]{fields}");
            }
        }
    }
}
