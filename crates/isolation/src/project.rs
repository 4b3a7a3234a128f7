//! Finds the *project* of an isolated command, usually the git checkout around the working
//! directory, and mounts it writable. Also mounts the paths that the user has named with `--read`
//! and `--write`.
//!
//! An earlier command may have written any file in the project. A pointer in such a file, such as a
//! `.git` file or a symbolic link, therefore never adds a mount unless something outside the
//! project confirms it.

use std::os::unix::fs::MetadataExt as _;
use std::path::{Path, PathBuf};

use crate::error::Error;
use crate::git::{self, Git};
use crate::mounts::{Mount, Mounts};
use crate::paths::{Resolved, entries, read_regular, resolve};
use crate::{Isolation, Warn, failed, guard, home};

/// What the command works on. All paths are real paths, without symbolic links.
pub(crate) struct Project {
    pub(crate) working_dir: PathBuf,
    /// The top of the checkout, or the working directory if there is none.
    pub(crate) root: PathBuf,
    /// The directory with the repository's objects and configuration.
    pub(crate) repository: Option<PathBuf>,
    /// The paths of `--read`.
    pub(crate) read: Vec<PathBuf>,
    /// The paths of `--write`.
    pub(crate) write: Vec<PathBuf>,
    /// The directory that holds the command's home, unless that is temporary.
    pub(crate) kept_home: Option<PathBuf>,
    /// The project's home, if `kept_home` belongs to one clone.
    pub(crate) home_template: Option<PathBuf>,
    /// The directory that holds temporary homes and private directories.
    pub(crate) store: PathBuf,
}

impl Project {
    /// Finds the project, checks the user's paths, and adds the mounts for both and for a home that
    /// is kept between runs.
    pub(crate) fn mount(options: &Isolation, mounts: &mut Mounts) -> Result<Self, Error> {
        let working_dir = std::env::current_dir()
            .map_err(|error| failed(format!("cannot find the working directory: {error}")))?;
        let root = root_of(&working_dir, mounts).to_owned();

        let locate = |path: &PathBuf| resolve(&working_dir.join(path));
        let read: Vec<_> = options.read.iter().map(locate).collect();
        let write: Vec<_> = options.write.iter().map(locate).collect();
        let home = options
            .home
            .directory(&root, &mounts.home)
            .as_ref()
            .map(locate);
        let project = Self {
            read: read.iter().map(|path| path.real.clone()).collect(),
            write: write.iter().map(|path| path.real.clone()).collect(),
            kept_home: home.as_ref().map(|path| path.real.clone()),
            home_template: options.home.template(&root, &mounts.home),
            store: home::create_store(&mounts.home)?,
            repository: None,
            working_dir,
            root,
        };

        project.check_working_dir(mounts)?;
        for path in read.iter().chain(&write).chain(&home) {
            project.check_links(path)?;
        }

        if let Some(dir) = &project.kept_home {
            home::create(dir)?;
            mounts.insert(mounts.home.clone(), Mount::Write(dir.clone()));
        }
        mounts.bind(&project.root, project.access());

        // With `--read` for the checkout, or for a part of it above the working directory, only the
        // working directory is writable.
        if project
            .read
            .iter()
            .any(|path| path.starts_with(&project.root) && project.working_dir.starts_with(path))
        {
            mounts.bind(&project.working_dir, Mount::Write);
        }

        for path in write {
            // Naming a protected file only lifts its protection. It may not exist yet, and a mount
            // point could not be replaced.
            let only_lifts =
                guard::is_protected_name(&path.real) && mounts.shows_writable(&path.real);
            if !only_lifts {
                mounts.add(existing(path)?, Mount::Write);
            }
        }
        for path in read {
            mounts.add(existing(path)?, Mount::Read);
        }
        Ok(project)
    }

    /// `--read .` makes the whole project read-only.
    fn access(&self) -> fn(PathBuf) -> Mount {
        if self.read.contains(&self.working_dir) {
            Mount::Read
        } else {
            Mount::Write
        }
    }

    /// The project and the paths that the user has named.
    pub(crate) fn chosen_paths(&self) -> impl Iterator<Item = &PathBuf> {
        self.read.iter().chain(self.writable_paths())
    }

    /// The paths of `--read` that are in the project, relative to its root.
    pub(crate) fn read_inside(&self) -> impl Iterator<Item = &Path> {
        self.read
            .iter()
            .flat_map(|path| path.strip_prefix(&self.root))
    }

    fn writable_paths(&self) -> impl Iterator<Item = &PathBuf> {
        self.write.iter().chain(&self.kept_home).chain([&self.root])
    }

    /// Refuses a working directory that would expose too much, unless the user has named it
    /// explicitly.
    fn check_working_dir(&self, mounts: &Mounts) -> Result<(), Error> {
        let dir = &self.working_dir;
        if self.read.contains(dir) || self.write.contains(dir) {
            return Ok(());
        }

        // An earlier command may have replaced a subdirectory with a link, which the user's shell
        // then followed.
        if let Some(entered) = home::path_variable("PWD").map(|path| resolve(&path))
            && entered.real == *dir
            && let Some(link) = mounts.link_out_of_checkout(&entered)
        {
            return Err(failed(format!(
                "{link:?} is a link out of its checkout, so the command would get {dir:?}; confirm with --write ."
            )));
        }

        if mounts.is_too_broad(dir) {
            return Err(failed(format!(
                "it would have access to all of {}, including any credentials and sockets there; \
                 start it in the directory of a project, or confirm with --write .",
                dir.display()
            )));
        }
        Ok(())
    }

    /// Refuses a path that leaves a writable directory through a link, which an earlier command may
    /// have planted.
    fn check_links(&self, path: &Resolved) -> Result<(), Error> {
        for (link, _) in &path.links {
            let escapes = |dir: &PathBuf| link.starts_with(dir) && !path.real.starts_with(dir);
            if !path.real.starts_with(&self.root) && self.writable_paths().any(escapes) {
                return Err(failed(format!(
                    "{} leads to {:?} by a link that the command can change; name that path if you mean it",
                    link.display(),
                    path.real
                )));
            }
        }
        Ok(())
    }

    /// Warns if the chosen paths let the command write to the user's home, or read well-known
    /// credentials.
    pub(crate) fn warn_of_exposure(&self, mounts: &Mounts, warn: Warn) {
        for dir in self
            .write
            .iter()
            .chain(&self.kept_home)
            .filter(|dir| mounts.home.starts_with(dir))
        {
            warn(&format!(
                "the command can change your files and programs in {}, and so escape isolation; \
                 --keep-home gives it a separate home",
                dir.display()
            ));
        }

        let exposed = self
            .chosen_paths()
            .flat_map(|path| mounts.credentials_in(path));
        let mut exposed: Vec<_> = exposed.map(|path| path.display().to_string()).collect();
        exposed.sort();
        exposed.dedup();

        if !exposed.is_empty() {
            warn(&format!(
                "the command can read any credentials in {}",
                exposed.join(", ")
            ));
        }
    }

    /// Sets `repository`, and mounts it if it is outside the checkout, as for a linked worktree or
    /// a submodule. Warns if git will not work, because it needs a path that cannot be trusted.
    pub(crate) fn mount_repository(&mut self, git: &Git, mounts: &mut Mounts, warn: Warn) {
        let Some(git_dir) = git::directory_of(&self.root) else {
            return;
        };
        let repository = git::common_directory(&git_dir);

        if !mounts.shows(repository) || !repository.starts_with(&self.root) {
            let is_ours = self.is_own_outer_repository(&git_dir, git, mounts);

            if is_ours && !self.read.iter().any(|path| path == repository) {
                mounts.bind(repository, self.access());
            } else if !mounts.shows(repository) {
                return warn(&format!(
                    "git will not work, because .git points to {repository:?}, outside the project; \
                     if you set that up, add the path with --write"
                ));
            }
        }

        for borrowed in borrowed_objects(repository) {
            if !mounts.shows(&borrowed) && borrowed.join("pack").is_dir() {
                warn(&borrowed_objects_problem(&borrowed));
            }
        }
        self.repository = Some(repository.to_owned());
    }

    /// Refuses to clone a repository that a pointer in the project has chosen, because the command
    /// would get its history.
    pub(crate) fn check_clonable(&self, git: &Git, mounts: &Mounts) -> Result<(), Error> {
        let Some(git_dir) = git::directory_of(&self.root) else {
            return Err(failed(
                "--clone needs a git checkout; start the command in one",
            ));
        };
        let repository = git::common_directory(&git_dir);

        let is_confirmed = |path: &Path| path.starts_with(&self.root) || mounts.shows(path);
        if !is_confirmed(repository) && !self.is_own_outer_repository(&git_dir, git, mounts) {
            return Err(failed(format!(
                ".git points to {repository:?}, outside the project; if you set that up, add the path with --read"
            )));
        }
        if repository.join("commondir").symlink_metadata().is_ok() {
            return Err(failed(format!(
                "{:?} makes git use another repository; remove that file",
                repository.join("commondir")
            )));
        }
        match borrowed_objects(repository).find(|dir| !is_confirmed(dir)) {
            Some(borrowed) => Err(failed(borrowed_objects_problem(&borrowed))),
            None => Ok(()),
        }
    }

    /// Whether a git directory outside the project may be mounted: it points back to the project,
    /// and is not the repository of the user's home.
    fn is_own_outer_repository(&self, git_dir: &Path, git: &Git, mounts: &Mounts) -> bool {
        let repository = git::common_directory(git_dir);
        let is_of_home = repository == mounts.home.join(".git") || mounts.is_too_broad(repository);
        !is_of_home && self.is_checkout_of(git_dir, git)
    }

    /// Whether a git directory outside the project points back to it.
    fn is_checkout_of(&self, git_dir: &Path, git: &Git) -> bool {
        if git_dir.starts_with(&self.root) {
            return false;
        }
        if git::common_directory(git_dir) != git_dir {
            return git::linked_checkout(git_dir).as_ref() == Some(&self.root);
        }

        let config = read_regular(&git::config_file(&git_dir.join("config")))
            .and_then(|text| git.parse(&text));
        config.unwrap_or_default().iter().any(|setting| {
            let checkout = resolve(&git_dir.join(&setting.value));
            setting.key == "core.worktree"
                && checkout.links.is_empty()
                && checkout.real == self.root
        })
    }
}

/// The real paths of the object directories in a repository's `alternates`.
fn borrowed_objects(repository: &Path) -> impl Iterator<Item = PathBuf> {
    let objects = repository.join("objects");
    let alternates = read_regular(&objects.join("info/alternates")).unwrap_or_default();
    let alternates = String::from_utf8_lossy(&alternates);
    let real = |line| resolve(&objects.join(line)).real;
    Vec::from_iter(alternates.lines().map(real)).into_iter()
}

fn borrowed_objects_problem(borrowed: &Path) -> String {
    format!(
        "the repository borrows objects from {borrowed:?}; if you set that up, add the path with --read"
    )
}

/// The top of the project: the enclosing checkout if that is safe to expose, and otherwise the
/// working directory.
pub(crate) fn root_of<'a>(working_dir: &'a Path, mounts: &Mounts) -> &'a Path {
    let Some(checkout) = mounts.checkout_of(working_dir) else {
        return working_dir;
    };

    // Some people keep `~/.config` in git, and a shared directory may hold somebody else's
    // repository.
    let owner = |path: &Path| path.symlink_metadata().map(|metadata| metadata.uid()).ok();
    let is_project = git::directory_of(checkout).is_some()
        && owner(&checkout.join(".git")) == owner(working_dir)
        && checkout != mounts.home.join(".config")
        && mounts.credentials_in(checkout).next().is_none();
    if is_project { checkout } else { working_dir }
}

fn existing(path: Resolved) -> Result<Resolved, Error> {
    match path.real.metadata() {
        Ok(_) => Ok(path),
        Err(error) => Err(failed(format!("{}: {error}", path.real.display()))),
    }
}

/// The git directory and the checkout of each linked worktree that exists on the host.
pub(crate) fn worktrees(repository: &Path) -> impl Iterator<Item = (PathBuf, PathBuf)> + use<> {
    entries(&repository.join("worktrees")).filter_map(|entry| {
        let git_dir = entry.path();
        let checkout = resolve(&git::linked_checkout(&git_dir)?).real;
        (git::directory_of(&checkout)? == git_dir).then_some((git_dir, checkout))
    })
}
