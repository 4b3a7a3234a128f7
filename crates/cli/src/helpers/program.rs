//! Finds the path of this executable, for the configuration of programs that run it as their
//! credential helper.

use std::path::{Path, PathBuf};

use anyhow::{Context, Result};

/// Returns a path to this executable that survives upgrades.
///
/// It prefers the symbolic link by which the user called the program, because Homebrew, Nix and
/// version managers keep the link at an upgrade, but delete its target.
pub(super) fn path() -> Result<PathBuf> {
    let target = std::env::current_exe().context("cannot find this program")?;
    let target = target.canonicalize().unwrap_or(target);
    let called = PathBuf::from(std::env::args_os().next().unwrap_or_default());

    let search_path = std::env::var_os("PATH").unwrap_or_default();
    let in_path =
        |name: &Path| Vec::from_iter(std::env::split_paths(&search_path).map(|d| d.join(name)));
    let mut candidates = match called.components().count() {
        1 => in_path(&called),
        _ => vec![called],
    };
    // A wrapper that starts the target of the link hides the link.
    candidates.retain(|path| *path != target);
    candidates.extend(in_path("evermint".as_ref()));

    let absolute = candidates.into_iter().flat_map(std::path::absolute);
    let mut leading_to_target =
        absolute.filter(|path| path.canonicalize().is_ok_and(|path| path == target));
    let found =
        leading_to_target.find(|path| !path.components().any(|part| part.as_os_str() == ".."));
    Ok(found.unwrap_or(target))
}
