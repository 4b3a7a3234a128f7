//! Keeps isolated commands from changing the programs with which the replica reads keys and tokens.

use std::path::Path;

use crate::error::Error;
use crate::mounts::{Mount, Mounts};
use crate::paths::resolve;
use crate::{Isolation, failed, home, project};

/// Whether a command that is isolated in the working directory could change an absolute path.
pub fn is_in_current_project(path: &Path) -> bool {
    let Ok(here) = std::env::current_dir() else {
        return false;
    };
    let mut mounts = Mounts::new(&home::user_home());
    let root = project::root_of(&here, &mounts);
    if !mounts.is_too_broad(root) {
        mounts.bind(root, Mount::Write);
    }
    mounts.can_change(&resolve(path))
}

/// Refuses the run if a writable mount has one of those programs, or a link that leads to it. A
/// read-only mount would not do, because scripts load the files beside them.
pub(crate) fn check(options: &Isolation, mounts: &Mounts) -> Result<(), Error> {
    let is_writable = |path: &Path| mounts.writable().any(|dir| path.starts_with(dir));
    for (path, saved_in) in &options.run_outside {
        let resolved = resolve(path);
        if is_writable(&resolved.real) || resolved.links.iter().any(|(link, _)| is_writable(link)) {
            return Err(failed(format!(
                "it could change {path:?}, which the replica uses to read a key or a token; add --clone, or repeat \
                 --from-command or --from-existing with a tool outside the project, and delete {saved_in:?}"
            )));
        }
    }
    Ok(())
}
