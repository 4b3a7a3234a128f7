//! Shows an isolated command placeholders in place of its providers' secrets in files such as `.env`.
//!
//! It sees a read-only copy of such a file, so that an edit fails instead of being lost.

use std::collections::BTreeSet;
use std::fs;
use std::io;
use std::path::{Path, PathBuf};

use evermint_agent::Agent;

use super::files::is_listed;
use super::{Scope, scan};
use crate::home;
use crate::mounts::{Mount, Mounts};
use crate::paths::{read_regular, resolve};
use crate::project::Project;

/// How many levels of each path that the user has chosen are searched.
const DEPTH_MAX: usize = 4;

/// Whether a file usually holds variables, or the settings of a tool, which may have some.
pub(super) fn may_hold_keys(path: &Path) -> bool {
    let name = path.file_name().unwrap_or_default().to_string_lossy();
    name.starts_with(".env")
        || name.ends_with(".env")
        || [".dev.vars", ".flaskenv", "secrets.toml"].contains(&&*name)
        || path.iter().rev().take(2).any(is_listed)
}

/// Mounts the copies, and returns the real paths of the files that they replace.
pub(super) fn conceal(
    agent: &Agent,
    project: &Project,
    scope: &Scope,
    scratch: &Path,
    mounts: &mut Mounts,
) -> io::Result<Vec<PathBuf>> {
    let mut candidates = BTreeSet::new();
    for path in BTreeSet::from_iter(project.chosen_paths().chain([&project.working_dir])) {
        // The survey may end before it has seen all entries.
        candidates.extend([path.clone(), path.join(".env"), path.join(".env.local")]);
        candidates.extend(scan::survey(path, DEPTH_MAX).settings);
    }
    candidates.retain(|path| may_hold_keys(path));

    let mut concealed = Vec::new();
    for file in candidates.iter().map(|path| resolve(path).real) {
        // Password managers put a pipe there, which would prompt the user.
        if file.is_file()
            && mounts.shows(&file)
            && !scope.is_lifted(&file)
            && let Ok(content) = read_regular(&file)
            && let Some(text) = agent.conceal(&String::from_utf8_lossy(&content))
        {
            let copy = scratch.join(home::unique_name(&file));
            fs::write(&copy, text)?;
            mounts.insert(&file, Mount::Read(copy));
            concealed.push(file);
        }
    }
    Ok(concealed)
}
