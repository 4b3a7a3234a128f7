//! Implements `--clone`: lets an isolated command work in a private git clone of the project, so that it cannot change the user's
//! checkout, and fetches its commits when it has exited.
//!
//! The command can change everything in the clone, including configuration and hooks that make git run programs. So after the
//! start, git runs there only in a sandbox. The commits leave it as a git bundle, which contains no configuration and no paths.

use std::collections::BTreeMap;
use std::fs::{self, File};
use std::io::{self, Write as _};
use std::path::{Path, PathBuf};
use std::process::{Command, Stdio};
use std::time::{Duration, Instant};

use crate::bubblewrap::{self, FirstProgram};
use crate::error::Error;
use crate::git::{self, ActiveSetting, Git, settings};
use crate::mounts::Mounts;
use crate::project::Project;
use crate::{Warn, failed, home};

/// Runs in the clone after the command: commits what is uncommitted, and writes a bundle of the new commits to standard output.
const EXPORT_SCRIPT: &str = include_str!("export.sh");
/// The exit status of the script if the clone has work that is in no branch.
const HAS_OTHER_WORK: i32 = 3;
/// The variables that git needs to find itself and the user's preferences.
const EXPORT_VARIABLES: [&str; 3] = ["GIT_CONFIG_SYSTEM", "HOME", "PATH"];

/// How long the export may take. The command may have left a filter that never finishes.
const EXPORT_TIMEOUT: Duration = Duration::from_secs(300);
const EXPORT_POLL_INTERVAL: Duration = Duration::from_millis(5);

pub(crate) struct PrivateClone {
    git: Git,
    /// The user's checkout.
    root: PathBuf,
    /// Where the clone is stored. The command sees it at `root`.
    dir: PathBuf,
    /// Distinguishes the directory and the branches of this run.
    id: String,
    /// The commits that the user has already, as arguments of `git rev-list --stdin`.
    known_commits: String,
    /// Runs [`EXPORT_SCRIPT`] in a sandbox.
    export: Command,
}

impl PrivateClone {
    /// Clones the project, and mounts the clone in its place. `variables` are those of the command.
    pub(crate) fn create(
        project: &Project,
        git: &Git,
        settings: &[ActiveSetting],
        variables: &BTreeMap<String, String>,
        mounts: &mut Mounts,
    ) -> Result<Self, Error> {
        let root = &project.root;
        check_options(project)?;

        let clones = home::all_clones(&mounts.home);
        let name = root.file_name().unwrap_or_default().to_string_lossy();
        let prefix = format!("{name:.40}-");
        let dir = tempfile::Builder::new()
            .prefix(&prefix)
            .tempdir_in(&clones)
            .map_err(failed)?;

        let cannot_clone = |error| failed(format!("cannot clone the project: {error}"));
        let known_commits = populate(dir.path(), project, git, settings).map_err(cannot_clone)?;
        mounts.replace_project(
            root,
            &dir.path().canonicalize().map_err(failed)?,
            &project.read,
        );

        let restricted = mounts.read_only_except(root);
        let mut export =
            bubblewrap::command(&restricted, root, &git.scratch, FirstProgram::Unprivileged)
                .map_err(failed)?;
        for (name, value) in EXPORT_VARIABLES
            .iter()
            .filter_map(|name| variables.get_key_value(*name))
        {
            export.args(["--setenv", name, value]);
        }
        export.args(["/bin/sh", "-c", EXPORT_SCRIPT]);

        // From here on the directory may hold the only copy of the command's work.
        let dir = dir.keep();
        let id = dir.file_name().unwrap_or_default().to_string_lossy();
        Ok(Self {
            git: git.clone(),
            root: root.clone(),
            id: id.trim_start_matches(&prefix).to_lowercase(),
            dir,
            known_commits,
            export,
        })
    }

    pub(crate) fn directory(&self) -> &Path {
        &self.dir
    }

    /// Fetches the command's work into new branches of the user's repository, and returns their names. The clone is deleted
    /// only if it has nothing else.
    pub(crate) fn fetch_back(mut self, warn: Warn) -> Vec<String> {
        let bundle = self.git.scratch.join("commits.bundle");
        let fetched = self
            .export_to(&bundle)
            .and_then(|exported| Ok((exported, self.fetch(&bundle)?)));

        match fetched {
            Ok((Exported::Everything, branches)) => {
                if let Err(error) = fs::remove_dir_all(&self.dir) {
                    warn(&format!(
                        "cannot delete the clone in {}: {error}",
                        self.dir.display()
                    ));
                }
                branches
            }
            Ok((Exported::OnlyBranches, branches)) => {
                warn_of_kept_clone(
                    &self.dir,
                    "it has a new tag, a stash, a worktree or a nested repository",
                    warn,
                );
                branches
            }
            Err(error) => {
                warn_of_kept_clone(
                    &self.dir,
                    &format!("its commits could not be fetched ({error})"),
                    warn,
                );
                Vec::new()
            }
        }
    }

    /// Writes the bundle, or an empty file if there are no new commits.
    fn export_to(&mut self, bundle: &Path) -> io::Result<Exported> {
        let known_commits = self.git.scratch.join("known-commits");
        fs::write(&known_commits, &self.known_commits)?;
        let mut sandbox = self
            .export
            .stdin(File::open(known_commits)?)
            .stdout(File::create(bundle)?)
            .stderr(Stdio::null())
            .spawn()?;

        let began = Instant::now();
        let status = loop {
            if let Some(status) = sandbox.try_wait()? {
                break status;
            }
            if began.elapsed() > EXPORT_TIMEOUT {
                sandbox.kill()?;
            }
            std::thread::sleep(EXPORT_POLL_INTERVAL);
        };
        match status.code() {
            Some(0) => Ok(Exported::Everything),
            Some(HAS_OTHER_WORK) => Ok(Exported::OnlyBranches),
            _ => Err(io::Error::other(format!(
                "git failed in the clone, {status}"
            ))),
        }
    }

    /// Fetches the branches in the bundle as `isolated/ID/…`, and returns their names.
    fn fetch(&self, bundle: &Path) -> io::Result<Vec<String>> {
        if bundle.metadata()?.len() == 0 {
            return Ok(Vec::new());
        }

        let branches = format!("refs/heads/isolated/{}", self.id);
        git::output(
            self.git
                .command(&self.root)?
                .args([
                    "-c",
                    "fetch.fsckObjects=true",
                    "fetch",
                    "--quiet",
                    "--no-tags",
                    "--no-prune",
                ])
                .args([
                    "--no-recurse-submodules",
                    "--no-write-fetch-head",
                    "--no-auto-gc",
                ])
                .arg(bundle)
                .arg(format!("refs/heads/*:{branches}/*")),
        )?;

        let list = ["for-each-ref", "--format=%(refname:lstrip=2)", &branches];
        let names = git::output(self.git.command(&self.root)?.args(list))?;
        Ok(names.lines().map(str::to_owned).collect())
    }
}

/// Whether the bundle has all of the command's work. If not, the clone is kept.
enum Exported {
    Everything,
    OnlyBranches,
}

pub(crate) fn warn_of_kept_clone(dir: &Path, reason: &str, warn: Warn) {
    warn(&format!(
        "the command's clone is kept in {}, because {reason}; copy the files that you need, but run git there only with --isolate",
        dir.display()
    ));
}

/// Refuses the options that contradict `--clone`.
fn check_options(project: &Project) -> Result<(), Error> {
    let root = &project.root;
    let mut writable = project.write.iter().chain(&project.kept_home);
    if let Some(path) = writable.find(|path| path.starts_with(root) || root.starts_with(path)) {
        return Err(failed(format!(
            "--clone keeps the command from changing the project, so it cannot write to {}",
            path.display()
        )));
    }
    if project.read.contains(root) {
        return Err(failed(
            "--clone replaces the project, so --read can name only a path inside it",
        ));
    }
    Ok(())
}

/// Fills `dir` with the user's branches, remotes and current commit. Returns [`PrivateClone::known_commits`].
fn populate(
    dir: &Path,
    project: &Project,
    git: &Git,
    settings: &[ActiveSetting],
) -> io::Result<String> {
    // `--no-local` copies the objects. With hard links, the command could overwrite the user's.
    let git_dir = dir.join(".git");
    git::output(
        git.command(Path::new("/"))?
            .args([
                "clone",
                "--quiet",
                "--mirror",
                "--no-local",
                "--origin=origin",
                "--",
            ])
            .args([&project.root, &git_dir]),
    )?;

    let in_clone = |arguments: &[&str]| git::output(git.command(dir)?.args(arguments));
    in_clone(&["config", "--file=.git/config", "core.bare", "false"])?;
    in_clone(&["config", "--remove-section", "remote.origin"])?;
    in_clone(&["update-ref", "-d", "refs/stash"])?;

    let local = settings
        .iter()
        .filter(|active| active.is_local)
        .map(|active| &active.setting);
    let copied = local
        .filter(|setting| setting.is_any(&["branch.*", "remote.*", "user.email", "user.name"]));
    let mut config = File::options().append(true).open(git_dir.join("config"))?;
    config.write_all(settings::format(copied).as_bytes())?;

    exclude_read_paths(&git_dir, project)?;

    in_clone(&["reset", "--quiet", "--hard"])?;
    if let Ok(subdirectory) = project.working_dir.strip_prefix(&project.root) {
        // It may be untracked. A tracked link on the way must not lead out of the clone.
        let working_dir = dir.canonicalize()?.join(subdirectory);
        if crate::paths::resolve(&working_dir).links.is_empty() {
            fs::create_dir_all(working_dir)?;
        }
    }

    // The export compares the tags with this list, because it fetches only branches.
    fs::write(
        git_dir.join("evermint-tags"),
        in_clone(&["for-each-ref", "refs/tags"])?,
    )?;

    let tips = in_clone(&["rev-list", "--no-walk", "--all"])?;
    Ok(tips.lines().map(|commit| format!("^{commit}\n")).collect())
}

/// Keeps the paths of `--read` in the project out of the command's commits. They often hold settings with secrets.
fn exclude_read_paths(git_dir: &Path, project: &Project) -> io::Result<()> {
    let mut patterns = String::new();
    for path in project
        .read
        .iter()
        .flat_map(|path| path.strip_prefix(&project.root))
    {
        patterns.push('/');
        for character in path.to_string_lossy().chars() {
            if "\\*?[ ".contains(character) {
                patterns.push('\\');
            }
            patterns.push(character);
        }
        patterns.push('\n');
    }

    fs::create_dir_all(git_dir.join("info"))?;
    fs::write(git_dir.join("info/exclude"), patterns)
}
