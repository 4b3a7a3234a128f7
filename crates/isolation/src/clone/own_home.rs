//! Gives a named clone its own kept home.
//!
//! All clones appear at the path of the project, and coding agents find their last conversation by
//! that path. In a shared home, they would continue the conversation of another clone.

use std::fs;
use std::io;
use std::path::Path;
use std::process::Stdio;

use crate::bubblewrap::{self, FirstProgram};
use crate::mounts::{Mount, Mounts};
use crate::paths::entries;
use crate::{Warn, git, home};

const SOURCE: &str = "/run/old-home";
const COPY: &str = "/run/new-home";

/// Fills a `home` that is still empty with a copy of `template`, the home of the project. That has
/// the user's settings, and the conversations of clones from earlier releases.
pub(super) fn populate(
    home: &Path,
    template: &Path,
    mounts: &Mounts,
    scratch: &Path,
    warn: Warn,
) -> io::Result<()> {
    if entries(home).next().is_some() || entries(template).next().is_none() {
        return Ok(());
    }
    let mut unfinished = home::private_directory("unfinished-", &home.with_file_name(""))
        .map_err(io::Error::other)?;

    // A command that is running in the template could swap a directory for a link to the user's
    // files, so the copy is made in a sandbox.
    let mut mounts = mounts.read_only_except(Path::new(COPY));
    if !mounts.shows(&mounts.home) {
        mounts.insert(mounts.home.clone(), Mount::Tmpfs);
    }
    mounts.insert(SOURCE, Mount::Read(template.to_owned()));
    mounts.insert(COPY, Mount::Write(unfinished.path().to_owned()));
    let copied = bubblewrap::command(
        &mounts,
        Path::new(SOURCE),
        scratch,
        FirstProgram::Unprivileged,
    )
    .map_err(io::Error::other)?
    .args(["/bin/sh", "-c", &format!("cp -a . {COPY}")])
    .stdin(Stdio::null())
    .output()?;

    if !copied.status.success() {
        warn(&format!(
            "the clone's home lacks some files of {}; to copy them again, delete {}{}",
            template.display(),
            home.display(),
            git::quote_messages(&copied.stderr)
        ));
    }
    fs::rename(&unfinished, home)?;
    unfinished.disable_cleanup(true);
    Ok(())
}
