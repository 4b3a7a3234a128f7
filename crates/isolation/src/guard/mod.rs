//! Keeps an isolated command from leaving behind something that git, an editor or a coding agent
//! would later run outside the sandbox, such as a hook or `.envrc`.
//!
//! The `Guard` mounts such files read-only if they exist, and gives the command a private version of
//! a missing directory. A mount cannot stop a single file from being created, so the guard also
//! checks the project once, after the command has exited. It cannot tell the command's changes from
//! the user's. It therefore only reports files in the working tree (`files`), and disables only
//! hooks and commands inside git directories (`repositories`, `config`). The user can *lift* the
//! protection of a path by naming it with `--write`.

mod config;
mod config_changes;
mod config_link;
mod files;
mod hooks;
mod lease;
mod private_directory;
mod repositories;
mod scan;
mod secrets;
pub(crate) mod standby;
mod temporary_home;

use std::collections::BTreeSet;
use std::io;
use std::path::{Path, PathBuf};

use evermint_agent::Agent;
pub(crate) use files::is_protected_name;
use serde::{Deserialize, Serialize};

use self::temporary_home::TemporaryHome;
use crate::Warn;
use crate::git::{self, ActiveSetting, Git};
use crate::mounts::Mounts;
use crate::paths::{ChangeTime, Entry, change_time};
use crate::project::Project;

/// How deep repositories are searched in a directory other than the project, which may be a large
/// cache.
const OTHER_DIRECTORY_DEPTH: usize = 2;

/// Most warnings that are kept for the end of a run.
const WARNINGS_MAX: usize = 50;

/// Most kept files that a warning lists.
const LISTED_MAX: usize = 10;

/// What the project looked like before the run. It is serializable so that `standby` can run the
/// check if the agent is killed.
#[derive(Deserialize, Serialize)]
pub(crate) struct Guard {
    scope: Scope,
    files: files::ProtectedFiles,
    repositories: repositories::Repositories,
    temporary_home: Option<TemporaryHome>,
}

/// What the guard is responsible for, and what it has to report.
#[derive(Deserialize, Serialize)]
struct Scope {
    /// A file with this ctime or a later one was changed during the run.
    started: ChangeTime,
    working_dir: PathBuf,
    /// Everything that the command can write. The guard changes nothing else.
    writable: Vec<PathBuf>,
    /// The directory that holds the command's home, unless that is temporary.
    kept_home: Option<PathBuf>,
    /// The directory that holds what the command writes outside the project.
    store: PathBuf,
    /// The paths of `--write`.
    named: Vec<PathBuf>,
    warnings: BTreeSet<String>,
}

impl Guard {
    /// Records the state of the project, and adds the mounts that protect it. `can_pin` says
    /// whether the sandbox can pin the [`links`](Self::links).
    pub(crate) fn new(
        agent: &Agent,
        project: &Project,
        git: &Git,
        settings: &[ActiveSetting],
        can_pin: bool,
        mounts: &mut Mounts,
        warn: Warn,
    ) -> io::Result<Self> {
        let mut guard = Self {
            scope: Scope {
                // File times come from a coarser clock than the system time.
                started: change_time(&git.scratch.metadata()?),
                working_dir: project.working_dir.clone(),
                writable: mounts.writable().cloned().collect(),
                kept_home: project.kept_home.clone(),
                store: project.store.clone(),
                named: project.write.clone(),
                warnings: BTreeSet::new(),
            },
            files: files::ProtectedFiles::default(),
            repositories: repositories::Repositories::new(config::Configs::new(
                git.clone(),
                can_pin,
            )),
            temporary_home: None,
        };

        if let Some(repository) = &project.repository {
            guard.protect_repository(repository, mounts);
            if !repository.starts_with(&project.root) {
                guard.repositories.search_later(repository, usize::MAX, 0);
            }
        }

        let depth = if mounts.is_too_broad(&project.root) {
            OTHER_DIRECTORY_DEPTH
        } else {
            usize::MAX
        };
        guard.protect_tree(&project.root, depth, mounts, warn);

        // Also protect the other writable directories, including the user's real home if the
        // command gets that.
        let real_home = project
            .kept_home
            .as_ref()
            .filter(|dir| **dir == mounts.home);
        for dir in project.write.iter().chain(real_home) {
            if dir.is_dir()
                && !dir.starts_with(&project.root)
                && !guard.scope.is_lifted(&dir.join(".git"))
            {
                guard.protect_tree(dir, OTHER_DIRECTORY_DEPTH, mounts, warn);
            }
        }

        guard
            .files
            .protect_directory(&project.working_dir, &guard.scope, mounts);
        guard
            .files
            .protect_named_by_git(settings, &project.root, &guard.scope, mounts);

        let concealed = secrets::conceal(agent, project, &guard.scope, &git.scratch, mounts)?;
        let protected = guard
            .files
            .read_only()
            .chain(concealed.iter().map(PathBuf::as_path));
        hooks::add_checks(project, protected, settings, &git.scratch, mounts)?;
        Ok(guard)
    }

    /// Mounts the empty directory `dir` as the home, until the check at the end.
    pub(crate) fn mount_temporary_home(&mut self, dir: &Path, project: &Path, mounts: &mut Mounts) {
        self.temporary_home = Some(TemporaryHome::mount(dir, project, mounts));
    }

    /// Protects the repositories and the well-known files in a writable tree, and schedules the
    /// tree for the check at the end. Also keeps tools from deleting virtual environments whose
    /// Python is not visible.
    fn protect_tree(&mut self, root: &Path, depth: usize, mounts: &mut Mounts, warn: Warn) {
        let survey = scan::survey(root, depth);
        self.repositories
            .search_later(root, depth, survey.complete_depth);
        self.files.protect_directory(root, &self.scope, mounts);

        // Mount points cannot be deleted. Clones inside a checkout are usually build products, so
        // they are only checked at the end.
        let is_checkout = git::directory_of(root).is_some();
        for checkout in &survey.checkouts {
            let Some(git_dir) = git::directory_of(checkout) else {
                continue;
            };
            let repository = git::common_directory(&git_dir);
            self.repositories.record(repository, &self.scope, mounts);

            let is_project = checkout == root || (!is_checkout && checkout.parent() == Some(root));
            if is_project && self.repositories.can_seal_more() {
                self.protect_repository(repository, mounts);
                self.files.protect_directory(checkout, &self.scope, mounts);
            }
            if is_project && !checkout.join(".git").is_dir() {
                self.files
                    .protect(&checkout.join(".git"), &self.scope, mounts);
            }
        }
        for repository in &survey.bare_repositories {
            self.repositories.record(repository, &self.scope, mounts);
        }

        for path in &survey.protected {
            self.files.protect(path, &self.scope, mounts);
        }
        for dir in survey
            .virtual_environments
            .iter()
            .chain([&self.scope.working_dir.join(".venv")])
        {
            if !self.scope.is_lifted(dir) {
                crate::tools::preserve_virtual_environment(dir, mounts, warn);
            }
        }
    }

    /// Records a repository, and mounts its hooks and configuration read-only.
    fn protect_repository(&mut self, repository: &Path, mounts: &mut Mounts) {
        self.repositories.record(repository, &self.scope, mounts);
        for link in self.repositories.seal(repository, &self.scope, mounts) {
            self.files.protect(&link, &self.scope, mounts);
        }
    }

    /// The links to git's configuration, which the command must not be able to replace.
    pub(crate) fn links(&self) -> Vec<PathBuf> {
        self.repositories.configs.links().cloned().collect()
    }

    /// Keeps the command's `git worktree prune` from deleting a worktree that the user has added
    /// since the start.
    pub(crate) fn lock_new_worktrees(&self) {
        self.repositories.lock_new_worktrees(&self.scope);
    }

    /// Checks the whole project after the last process in the sandbox has exited.
    pub(crate) fn finish(mut self, warn: Warn) {
        // A limit applies to the warnings, and these say where work is.
        if let Some(home) = &self.temporary_home {
            home.finish(&mut self.scope);
        }
        for private in &self.files.private {
            private.report(&mut self.scope);
        }

        self.repositories.finish(&mut self.scope);
        for warning in &self.scope.warnings {
            warn(warning);
        }

        // This comes last, where the user sees it.
        let changed = self.files.changed();
        if !changed.is_empty() {
            let list = String::from_iter(
                changed
                    .iter()
                    .map(|path| format!("\n    {}", self.scope.display(path))),
            );
            warn(&format!(
                "REVIEW THESE FILES before you use git, an editor or a coding agent in this project:{list}\n  \
                 They were created or replaced during the run, by you or by the command, and can run code outside the sandbox."
            ));
        }
    }
}

impl Scope {
    fn is_writable(&self, path: &Path) -> bool {
        self.writable.iter().any(|dir| path.starts_with(dir))
    }

    /// Whether `--write` names the path, or a protected directory around it. Naming a whole project
    /// lifts nothing.
    fn is_lifted(&self, path: &Path) -> bool {
        self.named.iter().any(|named| {
            let is_repository =
                || *named != self.working_dir && named.extension().is_some_and(|end| end == "git");
            path == named
                || (path.starts_with(named) && (is_protected_name(named) || is_repository()))
        })
    }

    /// Whether the guard is responsible for a path: the command can write it, and the user has not
    /// lifted its protection.
    fn covers(&self, path: &Path) -> bool {
        self.is_writable(path) && !self.is_lifted(path)
    }

    /// A path for a message. The command may have put terminal escapes in it.
    fn display(&self, path: &Path) -> String {
        let relative = path.strip_prefix(&self.working_dir).unwrap_or(path);
        relative.to_string_lossy().escape_debug().to_string()
    }

    /// The first of `files` as indented lines, each of which begins with a line break.
    fn list(&self, files: &[PathBuf]) -> String {
        let mut lines =
            Vec::from_iter(files.iter().take(LISTED_MAX).map(|file| self.display(file)));
        if files.len() > LISTED_MAX {
            lines.push(format!("and {} more", files.len() - LISTED_MAX));
        }
        String::from_iter(lines.iter().map(|line| format!("\n    {line}")))
    }

    /// Keeps a warning for the end of the run.
    fn warn(&mut self, warning: String) {
        if self.warnings.len() < WARNINGS_MAX {
            self.warnings.insert(warning);
        } else {
            self.warnings.insert(
                "there were more warnings; look for files named *.quarantined-* in git directories"
                    .to_owned(),
            );
        }
    }

    /// Renames one of git's own files, so that git ignores it, and tells the user. Does nothing
    /// outside the guard's responsibility.
    fn quarantine(&mut self, path: &Path) {
        if !self.covers(path) {
            return;
        }

        let shown = self.display(path);
        match Entry::at(path).and_then(|entry| entry.quarantine()) {
            Ok(name) => self.warn(format!(
                "{shown} was written during the run and could run code outside the sandbox, so it \
                 was renamed to {}; if it is yours, rename it back",
                name.escape_debug()
            )),
            Err(error) if error.kind() == io::ErrorKind::NotFound => {}
            Err(error) => self.warn(format!(
                "{shown} could run code outside the sandbox and cannot be renamed ({error}); \
                 review it now"
            )),
        }
    }
}
