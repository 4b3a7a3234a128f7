//! Compares the agent's variables with the file `.env` in the working directory.
//!
//! Libraries that load the file keep a variable that is already set. The agent's value has to stay
//! anyway, because the program may never load the file, so the conflict is only reported.

use std::collections::BTreeMap;
use std::path::Path;

use crate::variables::Variables;

const FILE: &str = ".env";
/// A larger file is not read, in bytes.
const SIZE_MAX: u64 = 1 << 20;

/// The names in the file that have a value, with that value. It may be a secret.
pub(crate) struct EnvFile(BTreeMap<String, String>);

impl EnvFile {
    /// Empty if there is no such file.
    pub(crate) fn read() -> Self {
        // Password managers put a pipe there, which would prompt the user or block.
        let found = Path::new(FILE).metadata();
        if !found.is_ok_and(|found| found.is_file() && found.len() <= SIZE_MAX) {
            return Self(BTreeMap::new());
        }

        let content = std::fs::read(FILE).unwrap_or_default();
        let text = String::from_utf8_lossy(&content);
        let lines = text.trim_start_matches('\u{feff}').lines();
        Self(lines.filter_map(assignment).collect())
    }

    pub(crate) fn variables(&self) -> impl Iterator<Item = (&str, &str)> {
        self.0.iter().map(|(name, value)| (&**name, &**value))
    }

    pub(crate) fn has(&self, name: &str) -> bool {
        self.0.contains_key(name)
    }

    /// Warns about the names whose value in the file would count without the agent.
    pub(crate) fn warn_of_hidden_names(&self, variables: &Variables) {
        let hidden = self.0.iter().filter(|(name, value)| {
            variables.inherited(name).is_none()
                && variables.own(name).is_some_and(|own| own != value.as_str())
        });

        let names = Vec::from_iter(hidden.map(|(name, _)| name.as_str()));
        if let Some(first) = names.first() {
            tracing::warn!(
                "the agent's variables hide {} in ./{FILE}; if the program needs a value from that \
                 file, put `env -u {first}` in front of its command. If it overrides its variables \
                 from that file, it does not use the provider until you remove the line there",
                names.join(", ")
            );
        }
    }
}

/// Reads `NAME=VALUE` or `export NAME=VALUE`.
fn assignment(line: &str) -> Option<(String, String)> {
    let line = line.trim();
    let (name, value) = line
        .strip_prefix("export ")
        .unwrap_or(line)
        .split_once('=')?;
    let value = value.trim().trim_matches(['"', '\'']);
    (!value.is_empty()).then(|| (name.trim().to_owned(), value.to_owned()))
}
