//! Implements `--clone`: lets an isolated command work in a private git clone of the project, so
//! that it cannot change the user's checkout, and fetches its commits when it has exited.
//!
//! The command can change everything in the clone, including configuration and hooks that make git
//! run programs. So once a clone exists, git runs there only in a sandbox. Only the user deletes a
//! clone, because nothing can tell whether it holds the only copy of some work.

mod export;
pub(crate) mod filters;
mod ignore;
mod lfs;
mod origin;
mod own_home;
mod populate;
pub(crate) mod store;

use std::collections::BTreeMap;
use std::fs::File;
use std::io;
use std::path::{Path, PathBuf};
use std::process::Command;

use self::origin::Origin;
use self::store::CloneName;
use crate::bubblewrap::{self, FirstProgram};
use crate::error::Error;
use crate::git::{ActiveSetting, Git};
use crate::mounts::{Mount, Mounts};
use crate::paths::{Entry, create_real_dir, resolve};
use crate::project::Project;
use crate::{Warn, failed, home};

/// The variables that git needs to find itself and the user's preferences.
const EXPORT_VARIABLES: [&str; 5] = [
    "GIT_CONFIG_GLOBAL",
    "GIT_CONFIG_SYSTEM",
    "HOME",
    "PATH",
    "XDG_CONFIG_HOME",
];

pub(crate) struct PrivateClone {
    name: CloneName,
    /// Where the clone is stored. The command sees it in place of the user's checkout.
    dir: PathBuf,
    is_new: bool,
    origin: Origin,
    /// The empty files that bubblewrap creates in the clone, to mount those of `--read` on them.
    mount_points: Vec<PathBuf>,
    /// What the export sees, and its environment.
    export_mounts: Mounts,
    export_variables: BTreeMap<String, String>,
    kept_home: Option<PathBuf>,
    /// Whether no other clone or checkout uses `kept_home`.
    has_own_home: bool,
}

impl PrivateClone {
    /// Creates the clone unless it exists, and mounts it in place of the project. Also returns its
    /// [lock](store::lock). `variables` are those of the command.
    pub(crate) fn open(
        name: &CloneName,
        project: &Project,
        git: &Git,
        settings: &[ActiveSetting],
        variables: &BTreeMap<String, String>,
        mounts: &mut Mounts,
        warn: Warn,
    ) -> Result<(Self, File), Error> {
        let root = &project.root;
        check_options(project, mounts)?;
        let origin = Origin::at(root, git, settings)
            .ok_or_else(|| failed("--clone needs a git checkout; start the command in one"))?;

        let clones = home::all_clones(&mounts.home)
            .canonicalize()
            .map_err(failed)?;
        let dir = name.directory(root, &clones);
        let lock = store::lock(&dir)?;
        let is_new = !dir.exists();
        if is_new {
            populate::create(&dir, &origin, settings, mounts)
                .map_err(|error| failed(format!("cannot clone the project: {error}")))?;
        }

        prepare(&dir, project)?;
        if let (Some(template), Some(home)) = (&project.home_template, &project.kept_home) {
            own_home::populate(home, template, mounts, &git.scratch, warn).map_err(|error| {
                failed(format!(
                    "cannot create the clone's home {}: {error}",
                    home.display()
                ))
            })?;
        }

        let read = project.read_inside().map(|path| dir.join(path));
        let mount_points = read.filter(|path| !path.exists()).collect();

        let rules = ignore::users_rules(&origin, project, settings, mounts, warn);
        ignore::set_rules(&dir, &rules).map_err(|error| {
            failed(format!(
                "cannot write {}/.git/info/exclude: {error}; repair that path, or give --clone another name",
                dir.display()
            ))
        })?;
        mounts.replace_project(root, &dir, &project.read);

        // The export does not see the paths of `--read` in the project, which are not the command's
        // work.
        let mut export_mounts = mounts.read_only_except(root);
        export_mounts.replace_project(root, &dir, &[]);
        let mut export_variables = variables.clone();
        export_variables.retain(|name, _| EXPORT_VARIABLES.contains(&name.as_str()));

        let clone = Self {
            name: name.clone(),
            dir,
            is_new,
            mount_points,
            origin,
            export_mounts,
            export_variables,
            kept_home: project.kept_home.clone(),
            has_own_home: project.home_template.is_some(),
        };
        Ok((clone, lock))
    }

    /// Lets the export read the directory that has the user's git preferences.
    pub(crate) fn show_to_export(&mut self, dir: &Path) {
        self.export_mounts.bind(dir, Mount::Read);
    }

    /// What the user has to know before the command starts.
    pub(crate) fn introduction(&self) -> String {
        let name = &self.name;
        if self.is_new {
            format!(
                "the new clone {name} starts at your last commit; uncommitted changes and ignored files are not in it"
            )
        } else {
            format!(
                "continuing in the clone {name}; your uncommitted changes and later commits are not in it"
            )
        }
    }

    /// Where the clone is, and what the user can do with it.
    pub(crate) fn directions(&self) -> String {
        let quoted = |path: &Path| format!("'{}'", path.to_string_lossy().replace('\'', r"'\''"));
        let dir = self.dir.display();
        let home = match &self.kept_home {
            Some(home) if self.has_own_home => format!(
                "to delete its home, with its conversations: rm -rf {}\n  ",
                quoted(home)
            ),
            Some(_) | None => String::new(),
        };
        format!(
            "the clone is kept in {dir}\n  \
             to continue in it: repeat the command with --clone {}\n  \
             to delete it, with its ignored files, stashes and all else that was not fetched: rm -rf {}\n  \
             {home}do not use git or an editor there outside the sandbox: they would run what the command has configured",
            self.name,
            quoted(&self.dir)
        )
    }

    /// Fetches the command's work into branches of the user's repository, and returns their names.
    pub(crate) fn fetch_back(mut self, warn: Warn) -> Vec<String> {
        for entry in self.mount_points.iter().flat_map(|path| Entry::at(path)) {
            if entry.read().is_ok_and(|content| content.is_empty()) {
                // If this fails, the next run sees an empty file.
                let _ = entry.remove();
            }
        }

        let delivered = self.export_sandbox().and_then(|sandbox| {
            export::deliver(&self.name, &self.dir, &self.origin, sandbox, warn)
        });
        delivered.unwrap_or_else(|error| {
            warn(&format!(
                "the command's work could not be fetched, and is only in the clone: {error}"
            ));
            Vec::new()
        })
    }

    fn export_sandbox(&mut self) -> io::Result<Command> {
        let mounts = &mut self.export_mounts;
        if let Some(dir) = &self.kept_home {
            home::clear_mount_points(dir, mounts).map_err(io::Error::other)?;
        }

        let Origin { root, git, .. } = &self.origin;
        let mut sandbox =
            bubblewrap::command(mounts, root, &git.scratch, FirstProgram::Unprivileged)
                .map_err(io::Error::other)?;
        for (name, value) in &self.export_variables {
            sandbox.args(["--setenv", name, value]);
        }
        Ok(sandbox)
    }
}

/// Makes the clone in `dir` ready for a run, whatever an earlier command has left in it.
fn prepare(dir: &Path, project: &Project) -> Result<(), Error> {
    // bubblewrap would follow a link, and create the mount point somewhere else.
    for path in project.read_inside() {
        if let Some((link, _)) = resolve(&dir.join(path)).links.first() {
            return Err(failed(format!(
                "{link:?} is a link, so --read cannot add {} to the clone; remove the link, or leave out the option",
                path.display()
            )));
        }
    }

    // The working directory may be untracked.
    if let Ok(subdirectory) = project.working_dir.strip_prefix(&project.root) {
        create_real_dir(&dir.join(subdirectory)).map_err(|error| {
            failed(format!(
                "cannot use {} in the clone: {error}; start at the top of the project",
                subdirectory.display()
            ))
        })?;
    }

    // This file exists only if git was killed, because no other run is using the clone.
    let _ = Entry::at(&dir.join(".git/index.lock")).and_then(|lock| lock.remove());
    Ok(())
}

/// Refuses the options that contradict `--clone`.
fn check_options(project: &Project, mounts: &Mounts) -> Result<(), Error> {
    let root = &project.root;

    // The fetch into it would run its hooks outside the sandbox.
    if store::enclosing(root, &mounts.home).is_some() {
        return Err(failed(
            "this directory is a clone already; to continue in it, use --clone NAME in your own checkout",
        ));
    }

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
