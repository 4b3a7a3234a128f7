//! Delivers the work in a clone to the user's repository. The commits leave the sandbox as a git
//! bundle, which contains no configuration and no paths.

use std::fs::{self, File};
use std::io;
use std::path::Path;
use std::process::Command;
use std::time::{Duration, Instant};

use super::lfs::LfsStore;
use super::origin::{BASE_COMMITS, Origin};
use super::store::CloneName;
use crate::paths::{Entry, read_regular};
use crate::{Warn, git};

const SCRIPT: &str = include_str!("export.sh");

/// Where the script keeps the commits that it exports.
const EXPORTED_REFS: &str = "refs/evermint";

/// The committer of the script's snapshots.
const SNAPSHOT_COMMITTER: &str = "<evermint@localhost>";

/// How long the script may take. The command may have left a filter that never finishes.
const SCRIPT_TIMEOUT: Duration = Duration::from_secs(300);
const SCRIPT_POLL_INTERVAL: Duration = Duration::from_millis(5);

/// Exports the clone in `dir`, and returns the user's branches that have its work. `sandbox` runs
/// its arguments in the clone.
pub(super) fn deliver(
    name: &CloneName,
    dir: &Path,
    origin: &Origin,
    sandbox: Command,
    warn: Warn,
) -> io::Result<Vec<String>> {
    let bundle = origin.git.scratch.join("commits.bundle");
    write_bundle(sandbox, known_commits(dir, origin)?, &bundle, warn)?;
    if bundle.metadata()?.len() == 0 {
        return Ok(Vec::new());
    }

    // The content comes first, so that a branch never appears without it.
    let store = LfsStore::in_clone(dir);
    for id in store.ids() {
        store.copy(&id, &origin.lfs).map_err(|error| {
            io::Error::other(format!("cannot copy the Git LFS object {id}: {error}"))
        })?;
    }

    let (prefix, branches) = fetch(name, &bundle, origin)?;
    if prefix != format!("isolated/{name}") {
        warn(&format!(
            "isolated/{name}/… was left as it is, because it is checked out, has commits that the clone lacks, \
             or clashes with the name of a new branch"
        ));
    }
    Ok(branches)
}

/// The script's input: the commits from which the clone started, as far as the user still has them.
fn known_commits(dir: &Path, origin: &Origin) -> io::Result<File> {
    // The command can change this list. Without it, the whole history is exported.
    let base = Entry::at(&dir.join(BASE_COMMITS)).and_then(|file| file.read());
    let base = String::from_utf8(base.unwrap_or_default()).unwrap_or_default();
    let ids = base.lines().filter(|line| hex::decode(line).is_ok());

    let list = origin.git.scratch.join("known-commits");
    fs::write(&list, String::from_iter(ids.map(|id| format!("{id}\n"))))?;
    let present = git::run(
        origin
            .git()?
            .args([
                "rev-list",
                "--no-walk",
                "--ignore-missing",
                "--missing=allow-any",
                "--stdin",
            ])
            .stdin(File::open(&list)?),
    )?;

    fs::write(
        &list,
        String::from_iter(present.lines().map(|id| format!("^{id}\n"))),
    )?;
    File::open(list)
}

/// Runs the script. It leaves `bundle` empty if there are no new commits.
fn write_bundle(mut sandbox: Command, known: File, bundle: &Path, warn: Warn) -> io::Result<()> {
    let log = bundle.with_extension("log");
    let mut script = sandbox
        .args(["/bin/sh", "-c", SCRIPT])
        .stdin(known)
        .stdout(File::create(bundle)?)
        .stderr(File::create(&log)?)
        .spawn()?;

    let began = Instant::now();
    let status = loop {
        if let Some(status) = script.try_wait()? {
            break status;
        }
        if began.elapsed() > SCRIPT_TIMEOUT {
            script.kill()?;
        }
        std::thread::sleep(SCRIPT_POLL_INTERVAL);
    };

    let messages = git::quote_messages(&read_regular(&log).unwrap_or_default());
    if !status.success() {
        return Err(io::Error::other(format!("git failed ({status}){messages}")));
    }
    if !messages.is_empty() {
        warn(&format!(
            "the branch may lack some files of the clone, because git reported:{messages}"
        ));
    }
    Ok(())
}

/// Fetches the branches in the bundle as `isolated/NAME/…`, and returns that prefix and the branches.
///
/// git refuses to drop commits from a branch, or to move one that is checked out. The work then
/// goes to `isolated/NAME.2/…`, and so on.
fn fetch(name: &CloneName, bundle: &Path, origin: &Origin) -> io::Result<(String, Vec<String>)> {
    let heads = git::run(origin.git()?.args(["bundle", "list-heads"]).arg(bundle))?;
    let heads = Vec::from_iter(
        heads
            .lines()
            .filter_map(|line| line.split_once(EXPORTED_REFS)),
    );

    let mut prefix = format!("isolated/{name}");
    let mut attempt = 1;
    loop {
        let branches = format!("refs/heads/{prefix}");
        let existing = git::run(origin.git()?.args([
            "for-each-ref",
            "--format=%(refname) %(committeremail) %(parent)",
            &branches,
        ]))?;

        // A branch that the command has left has nothing new if the user has a snapshot on top of it.
        let (delivered, new): (Vec<_>, Vec<_>) =
            heads.iter().copied().partition(|(commit, branch)| {
                let snapshot = format!("{branches}{branch} {SNAPSHOT_COMMITTER} {}", commit.trim());
                existing.lines().any(|line| line.starts_with(&snapshot))
            });

        let fetched = git::run(
            origin
                .git()?
                .args([
                    "-c",
                    "fetch.fsckObjects=true",
                    "fetch",
                    "--quiet",
                    "--atomic",
                ])
                .args(["--no-tags", "--no-prune", "--no-recurse-submodules"])
                .args([
                    "--no-write-fetch-head",
                    "--no-auto-gc",
                    "--show-forced-updates",
                ])
                .arg(bundle)
                .arg(format!("{EXPORTED_REFS}/*:{branches}/*"))
                .args(
                    delivered
                        .iter()
                        .map(|(_, branch)| format!("^{EXPORTED_REFS}{branch}")),
                ),
        );
        let Err(error) = fetched else {
            let names = Vec::from_iter(
                new.iter()
                    .map(|(_, branch)| git::printable(&format!("{prefix}{branch}"))),
            );
            return Ok((prefix, names));
        };
        if existing.is_empty() {
            return Err(error);
        }

        attempt += 1;
        prefix = format!("isolated/{name}.{attempt}");
    }
}
