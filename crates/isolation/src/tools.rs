//! Makes the user's installed tools available to an isolated command, read-only and without the
//! secrets beside them.
//!
//! Many tools are installed in the user's home, which the command does not see. This module finds
//! them at the locations in `installers.rs`, and from the programs in the `PATH`. A *prefix* is the
//! root of an installation, such as the parent of its `bin`. Every path goes through
//! `Mounts::offer`, which skips those that are not safe.

use std::collections::{BTreeMap, BTreeSet};
use std::io::Read as _;
use std::os::unix::fs::MetadataExt as _;
use std::path::{Path, PathBuf, absolute};

use crate::Warn;
use crate::home::path_variable;
use crate::installers::{
    CACHE_VARIABLES, CONDA_ROOTS, INSTALLERS, Installer, Location, PREFIX_SECRETS,
};
use crate::mounts::{Mount, Mounts};
use crate::paths::{entries, resolve};

/// Variables that name an installation, which need not be in the `PATH`.
const PREFIX_VARIABLES: [&str; 4] = ["CONDA_PREFIX", "GOROOT", "JAVA_HOME", "VIRTUAL_ENV"];

/// The XDG base directories, and the variables that move them.
const BASE_DIRECTORIES: [(&str, &str); 3] = [
    (".local/share/", "XDG_DATA_HOME"),
    (".cache/", "XDG_CACHE_HOME"),
    (".config/", "XDG_CONFIG_HOME"),
];

/// The programs with this name, in the order of `search_path`.
pub(crate) fn find(name: &str, search_path: &str) -> impl Iterator<Item = PathBuf> {
    let dirs = if name.contains('/') { "." } else { search_path };
    dirs.split(':')
        .flat_map(move |dir| absolute(Path::new(dir).join(name)))
        .filter(|path| is_program(path))
}

/// Finds a program that will run outside the sandbox, and so must not be one that a command could
/// have written.
pub(crate) fn find_trusted(name: &str, mounts: &Mounts) -> Option<PathBuf> {
    let search_path = std::env::var("PATH").unwrap_or_default();
    find(name, &search_path).find(|path| !mounts.can_change(&resolve(path)))
}

fn is_program(path: &Path) -> bool {
    path.metadata()
        .is_ok_and(|found| found.is_file() && found.mode() & 0o111 != 0)
}

/// Mounts the installed tools, and sets the variables that locate them. Returns the secrets that
/// have to be hidden.
pub(crate) fn mount(
    mounts: &mut Mounts,
    variables: &mut BTreeMap<String, String>,
    command: &str,
) -> BTreeSet<PathBuf> {
    let mut tools = Tools {
        mounts,
        prefixes: BTreeSet::new(),
        secrets: BTreeSet::new(),
    };
    let home = tools.mounts.home.clone();

    for installer in INSTALLERS {
        let Location::Home { default, variable } = installer.location else {
            continue;
        };
        let moved = path_variable(variable).or_else(|| moved_by_xdg(default));
        let root = moved.clone().unwrap_or_else(|| home.join(default));
        if !root.exists() {
            continue;
        }

        tools.add_installation(&root, installer);
        if moved.is_some() && !variable.is_empty() && !CACHE_VARIABLES.contains(&variable) {
            variables
                .entry(variable.to_owned())
                .or_insert_with(|| root.display().to_string());
        }
    }

    let named = PREFIX_VARIABLES
        .iter()
        .filter_map(|name| variables.get(*name))
        .map(PathBuf::from);
    for prefix in CONDA_ROOTS
        .map(|name| home.join(name))
        .into_iter()
        .chain(named)
    {
        tools.add_prefix(&prefix);
    }

    let search_path = variables.get("PATH").map_or("", String::as_str);
    for dir in search_path.split(':').collect::<BTreeSet<_>>() {
        tools.add_search_directory(Path::new(dir));
    }
    for name in [command, "node", "python3"] {
        if let Some(program) = find(name, search_path).next() {
            tools.add_program(&program);

            if !tools.mounts.can_change(&resolve(&program))
                && let Some(interpreter) = interpreter_of(&program)
            {
                tools.add_program(&interpreter);
            }
        }
    }
    tools.secrets
}

/// The program in a script's `#!` line.
fn interpreter_of(script: &Path) -> Option<PathBuf> {
    // The kernel reads no more than this.
    let mut start = [0; 256];
    let length = std::fs::File::open(script).ok()?.read(&mut start).ok()?;
    let line = String::from_utf8_lossy(start[..length].strip_prefix(b"#!")?);
    line.split_whitespace().next().map(PathBuf::from)
}

/// The location of `default`, a path relative to the home, if an XDG variable has moved its base
/// directory.
fn moved_by_xdg(default: &str) -> Option<PathBuf> {
    BASE_DIRECTORIES.iter().find_map(|(base, variable)| {
        let rest = default.strip_prefix(base)?;
        Some(path_variable(variable)?.join(rest))
    })
}

struct Tools<'a> {
    mounts: &'a mut Mounts,
    /// The directories that were already compared with the table.
    prefixes: BTreeSet<PathBuf>,
    secrets: BTreeSet<PathBuf>,
}

impl Tools<'_> {
    /// Mounts what the installation at `root` needs, and notes its secrets.
    fn add_installation(&mut self, root: &Path, installer: &Installer) {
        let resolved = resolve(root);
        let is_visible = resolved.links.is_empty() && self.mounts.shows(root);
        if !is_visible {
            for path in expand(root, installer.needs) {
                // A marker is weaker evidence than a known location, so links may not lead out of
                // the installation.
                let is_marked = matches!(installer.location, Location::Marked(_));
                if !(is_marked
                    && path.is_symlink()
                    && !resolve(&path).real.starts_with(&resolved.real))
                {
                    self.mounts.offer(&path);
                }
            }
        }

        self.secrets.extend(expand(root, installer.secrets));
        for prefix in expand(root, installer.prefixes)
            .into_iter()
            .chain([root.to_owned()])
        {
            // The system's own settings follow the rule for `/etc`.
            if !["/", "/usr", "/usr/local"]
                .map(Path::new)
                .contains(&prefix.as_path())
            {
                self.secrets.extend(expand(&prefix, PREFIX_SECRETS));
            }
        }
    }

    /// Adds a directory that may be the root of an installation.
    fn add_prefix(&mut self, prefix: &Path) {
        if !prefix.is_absolute() || !self.prefixes.insert(prefix.to_owned()) || !prefix.is_dir() {
            return;
        }

        for installer in INSTALLERS {
            if let Location::Marked(marker) = installer.location
                && prefix.join(marker).exists()
            {
                self.add_installation(prefix, installer);
            }
        }
        if prefix.join("pyvenv.cfg").exists() {
            self.add_program(&prefix.join("bin/python"));
        }
    }

    /// Mounts a directory of the `PATH`, its installation, and the installations of the programs
    /// that are linked from it.
    fn add_search_directory(&mut self, dir: &Path) {
        let Some(real) = self.mounts.offer(dir) else {
            return;
        };
        self.add_surroundings(dir);
        self.add_surroundings(&real);

        // Installers link their programs into directories such as `~/.local/bin`. The system's own
        // links stay in the system.
        if real.parent() == Some(Path::new("/usr")) {
            return;
        }
        for entry in
            entries(&real).filter(|entry| entry.file_type().is_ok_and(|kind| kind.is_symlink()))
        {
            let link = entry.path();
            if link
                .read_link()
                .is_ok_and(|target| target.iter().count() > 1)
            {
                self.add_program(&link);
            }
        }
    }

    /// Mounts a program and the installation that it belongs to.
    fn add_program(&mut self, program: &Path) {
        if !is_program(program) {
            return;
        }
        let Some(real) = self.mounts.offer(program) else {
            return;
        };

        // The interpreter of a virtual environment is a link, and needs the files around both of
        // its ends.
        let links = resolve(program).links.into_iter().map(|(link, _)| link);
        for file in links.filter(|link| link.is_file()).chain([real]) {
            if let Some(dir) = file.parent() {
                self.add_surroundings(dir);
            }
        }
    }

    /// Adds the installation that the programs in `dir` belong to.
    fn add_surroundings(&mut self, dir: &Path) {
        // Node looks for a package's dependencies in every enclosing `node_modules`.
        if let Some(modules) = dir
            .ancestors()
            .filter(|dir| dir.ends_with("node_modules"))
            .last()
        {
            self.mounts.offer(modules);
        } else if ["bin", "condabin", "shims"]
            .iter()
            .any(|name| dir.ends_with(name))
            && let Some(prefix) = dir.parent()
        {
            self.add_prefix(prefix);
        }
    }
}

/// The existing paths that match `patterns`. `*` skips hidden entries, which are an installer's
/// locks and temporary files.
fn expand(root: &Path, patterns: &[&str]) -> Vec<PathBuf> {
    let mut found = Vec::new();
    for pattern in patterns {
        if let Some((dir, rest)) = pattern.split_once('*') {
            for entry in entries(&root.join(dir)) {
                if !entry.file_name().as_encoded_bytes().starts_with(b".") {
                    found.extend(expand(&entry.path(), &[rest.trim_start_matches('/')]));
                }
            }
        } else {
            let path = if matches!(*pattern, "" | ".") {
                root.to_owned()
            } else {
                root.join(pattern)
            };
            if path.exists() {
                found.push(path);
            }
        }
    }
    found
}

/// Makes a virtual environment in the project read-only if its interpreter is invisible, because uv
/// and Poetry would delete it as broken. The interpreter cannot simply be mounted: the command
/// could point the link at any file.
pub(crate) fn preserve_virtual_environment(dir: &Path, mounts: &mut Mounts, warn: Warn) {
    let python = resolve(&dir.join("bin/python"));
    if !is_program(&python.real)
        || dir.is_symlink()
        || !mounts.shows_writable(dir)
        || mounts.reaches(&python)
    {
        return;
    }

    let target = python
        .links
        .iter()
        .map(|(_, target)| target)
        .find(|target| target.is_absolute());
    let installation = target
        .unwrap_or(&python.real)
        .ancestors()
        .nth(2)
        .unwrap_or(&python.real);
    mounts.bind(dir, Mount::Read);
    warn(&format!(
        "the virtual environment {dir:?} is read-only and will not run, because its Python is not visible; \
         if you installed Python there, add --read {installation:?}"
    ));
}
