//! Keeps pnpm at the store that it uses outside the sandbox.
//!
//! pnpm chooses a store on the same mount as the project, and refuses to change a `node_modules`
//! that was installed from another one. In the sandbox, the home and the project are always
//! different mounts. The store there is the command's own: only its path is the same.

use std::collections::BTreeMap;
use std::path::{Path, PathBuf};

use crate::home::path_variable;
use crate::mounts::Mounts;
use crate::paths::read_regular;

/// pnpm reads it since version 11.
const STORE_VARIABLE: &str = "pnpm_config_store_dir";

pub(crate) fn keep_store_location(
    root: &Path,
    mounts: &Mounts,
    variables: &mut BTreeMap<String, String>,
) {
    let store = recorded_store(root).unwrap_or_else(|| default_store(&mounts.home));

    // Elsewhere the command could not create the store.
    if store.starts_with(&mounts.home) || mounts.shows_writable(&store) {
        variables
            .entry(STORE_VARIABLE.to_owned())
            .or_insert_with(|| store.display().to_string());
    }
}

/// The store from which the project's packages were installed. pnpm records it in YAML or JSON,
/// with its format's version.
fn recorded_store(root: &Path) -> Option<PathBuf> {
    let record =
        String::from_utf8(read_regular(&root.join("node_modules/.modules.yaml")).ok()?).ok()?;
    let is_syntax = |c: char| c.is_whitespace() || "\"',:".contains(c);
    let line = record
        .lines()
        .find_map(|line| line.trim_start_matches(is_syntax).strip_prefix("storeDir"))?;
    let store = Path::new(line.trim_matches(is_syntax)).parent()?;
    (!line.contains('\0')).then(|| store.to_owned())
}

fn default_store(home: &Path) -> PathBuf {
    let data = || path_variable("XDG_DATA_HOME").unwrap_or_else(|| home.join(".local/share"));
    path_variable("PNPM_HOME")
        .unwrap_or_else(|| data().join("pnpm"))
        .join("store")
}
