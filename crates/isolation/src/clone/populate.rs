//! Creates a clone. This is the only time at which git runs in it outside a sandbox.

use std::fs::{self, File};
use std::io::{self, Write as _};
use std::path::Path;

use super::filters;
use super::lfs::LfsStore;
use super::origin::{BASE_COMMITS, Origin};
use crate::git::{self, ActiveSetting, settings};
use crate::mounts::Mounts;
use crate::paths::Entry;

/// The settings of the user's repository that the clone gets.
const COPIED: [&str; 4] = ["branch.*", "remote.*", "user.email", "user.name"];

/// Creates `dir` with the user's branches, remotes and current commit. It appears only when it is
/// complete, so a later run never continues in half a clone.
pub(super) fn create(
    dir: &Path,
    origin: &Origin,
    settings: &[ActiveSetting],
    mounts: &Mounts,
) -> io::Result<()> {
    let mut unfinished = tempfile::Builder::new()
        .prefix("unfinished-")
        .tempdir_in(dir.with_file_name(""))?;
    populate(unfinished.path(), origin, settings, mounts)?;

    fs::rename(&unfinished, dir)?;
    unfinished.disable_cleanup(true);
    Ok(())
}

fn populate(
    dir: &Path,
    origin: &Origin,
    settings: &[ActiveSetting],
    mounts: &Mounts,
) -> io::Result<()> {
    let in_clone = |arguments: &[&str]| git::run(origin.git.command(dir)?.args(arguments));
    let has_setting = |keys: &[&str]| settings.iter().any(|active| active.setting.is_any(keys));
    let git_dir = dir.join(".git");

    // Both options copy the objects. With hard links, the command could overwrite the user's. git's
    // transport leaves out unreachable objects, but fails at those that a partial clone lacks.
    let is_partial = has_setting(&["remote.*.promisor"]);
    git::run(
        origin
            .git
            .command(Path::new("/"))?
            .args(["clone", "--quiet", "--mirror", "--origin=origin"])
            .arg(if is_partial {
                "--no-hardlinks"
            } else {
                "--no-local"
            })
            .args([&origin.root, &git_dir]),
    )?;
    in_clone(&["config", "--file=.git/config", "core.bare", "false"])?;
    in_clone(&["config", "--remove-section", "remote.origin"])?;
    in_clone(&["update-ref", "-d", "refs/stash"])?;

    let local = settings
        .iter()
        .filter(|active| active.is_local)
        .map(|active| &active.setting);
    let mut copied =
        Vec::from_iter(local.filter(|setting| setting.is_any(&COPIED) || setting.is_lfs_filter()));

    // A full checkout would download everything that the user has left out.
    if is_partial
        && let Ok(patterns) =
            Entry::at(&origin.git_dir.join("info/sparse-checkout")).and_then(|file| file.read())
    {
        fs::create_dir_all(git_dir.join("info"))?;
        fs::write(git_dir.join("info/sparse-checkout"), patterns)?;
        let all = settings.iter().map(|active| &active.setting);
        copied.extend(all.filter(|setting| setting.is_any(&["core.sparsecheckout*"])));
    }
    let mut config = File::options().append(true).open(git_dir.join("config"))?;
    config.write_all(settings::format(copied).as_bytes())?;

    // The user's store may be shared with other projects, so git-lfs says which objects to copy.
    if has_setting(&["filter.lfs.*"]) && origin.lfs.ids().next().is_some() {
        let commits = if is_partial { "HEAD" } else { "--all" };
        let files = in_clone(&["lfs", "ls-files", "--long", commits])?;
        for (id, _) in files.lines().filter_map(|line| line.split_once(' ')) {
            origin.lfs.copy(id, &LfsStore::in_clone(dir))?;
        }
    }
    git::run(
        filters::checkout_command(&origin.git, dir, settings, mounts)?
            .args(["reset", "--quiet", "--hard"]),
    )?;

    // The export takes the time of this file for the end of the checkout.
    fs::write(
        dir.join(BASE_COMMITS),
        in_clone(&["rev-list", "--no-walk", "--all"])?,
    )
}
