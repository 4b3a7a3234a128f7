//! Decides which files and environment variables an isolated command gets, and puts the command
//! line for its sandbox together.
//!
//! `Plan::new` is the sequence of all steps: it mounts the project and the installed tools,
//! configures git, hides secrets, and protects the files that could later run outside the sandbox.

use std::collections::{BTreeMap, BTreeSet};
use std::fs::File;
use std::path::{Path, PathBuf};
use std::process::Command;

use crate::bubblewrap::FirstProgram;
use crate::claude_code::KeyApproval;
use crate::clone::{PrivateClone, filters, store};
use crate::error::Error;
use crate::git::{self, ActiveSetting, Git};
use crate::guard::Guard;
use crate::handover::Instructions;
use crate::mounts::{Mount, Mounts, UNREADABLE};
use crate::project::Project;
use crate::{Isolation, Warn, browser, bubblewrap, failed, home, pnpm, run_outside, tools};
use evermint_agent::Agent;
use evermint_environment::files::PublicFiles;
use evermint_environment::{log_changes, names_certificates, process_variables};
use tempfile::TempDir;

/// The variables that the command inherits, in addition to `LC_*`.
#[rustfmt::skip]
const INHERITED: &[&str] = &[
    // The terminal, the language and the user
    "CI", "COLORTERM", "COLUMNS", "DO_NOT_TRACK", "EDITOR", "FORCE_COLOR", "LANG", "LANGUAGE", "LINES", "LOGNAME", "NO_COLOR",
    "PAGER", "PATH", "SHELL", "TERM", "TERM_PROGRAM", "TZ", "USER",
    "EMAIL", "GIT_AUTHOR_EMAIL", "GIT_AUTHOR_NAME", "GIT_COMMITTER_EMAIL", "GIT_COMMITTER_NAME",
    // The selected versions of tools
    "CONDA_DEFAULT_ENV", "CONDA_EXE", "CONDA_PREFIX", "GEM_HOME", "GEM_PATH", "GOROOT", "GOTOOLCHAIN", "JAVA_HOME",
    "NODENV_VERSION", "PYENV_VERSION", "RBENV_VERSION", "RUSTUP_TOOLCHAIN", "UV_PYTHON", "VIRTUAL_ENV",
];

/// Where this program is mounted in the sandbox.
const OWN_PROGRAM: &str = "/run/isolation/evermint";

pub(crate) struct Plan {
    /// The command line that starts the sandbox, up to the addresses for `enter`.
    pub(crate) launch: Command,
    /// Checks the project after the run.
    pub(crate) guard: Guard,
    /// The clone in which the command works under `--clone`.
    pub(crate) clone: Option<PrivateClone>,
    /// Keeps other runs out of that clone, or out of the one in which the user has started this
    /// run.
    pub(crate) clone_lock: Option<File>,
    /// Deletes the temporary home if the command is not started.
    pub(crate) temporary_home: Option<TempDir>,
}

impl Plan {
    /// Plans a run, and writes the files that it needs. `files` is the directory that the command
    /// can read, and its parent has to be private to this run. `entry` are the arguments that make
    /// this program call `enter`.
    pub(crate) fn new(
        options: &Isolation,
        agent: &Agent,
        files: &PublicFiles,
        entry: &[&str],
        command: &[String],
        warn: Warn,
    ) -> Result<Self, Error> {
        let scratch = files.dir.parent().expect("the files are in a subdirectory");

        // Writable mounts come first, because nothing inside them is trusted in the later steps.
        let mut mounts = Mounts::new(&home::user_home());
        let mut project = Project::mount(options, &mut mounts)?;
        let own_program = Mount::Read(std::env::current_exe().map_err(failed)?);
        mounts.insert(OWN_PROGRAM, own_program);
        let can_pin = options.clone.is_none() && can_pin(&mounts, scratch, entry);
        let git = Git {
            program: tools::find_trusted("git", &mounts),
            scratch: scratch.to_owned(),
        };
        if options.clone.is_some() {
            project.check_clonable(&git, &mounts)?;
            // It has to exist to be hidden.
            home::create(&home::all_clones(&mounts.home))?;
        } else {
            project.mount_repository(&git, &mut mounts, warn);
        }
        project.warn_of_exposure(&mounts, warn);
        if project.repository.is_some() && !can_pin {
            warn(
                "git cannot save settings such as a branch's upstream, because this system does \
                 not allow a private copy of .git/config",
            );
        }

        let mut instructions = Instructions {
            variables: environment(options, agent, files)?,
            ..Instructions::default()
        };
        let program = command.first().map_or("", String::as_str);
        let tool_secrets = tools::mount(&mut mounts, &mut instructions.variables, program);
        pnpm::keep_store_location(&project.root, &mounts, &mut instructions.variables);
        browser::trust_agent(files, &mut mounts)?;

        let settings = git_settings(&git, &project, warn);
        configure_git(
            options,
            &settings,
            &project,
            agent,
            files,
            &mut mounts,
            &mut instructions,
        )?;
        instructions.key_approval = KeyApproval::plan(&mounts, &instructions.variables, program);

        hide_tool_secrets(&tool_secrets, &project, files, &mut mounts)?;
        hide_own_files(options, agent, &project, &mut mounts)?;
        mounts.hide(scratch, Path::new(UNREADABLE));

        let mut clone = None;
        let mut clone_lock = None;
        if let Some(name) = &options.clone {
            let variables = &instructions.variables;
            let (mut opened, lock) = PrivateClone::open(
                name,
                &project,
                &git,
                &settings,
                variables,
                &mut mounts,
                warn,
            )?;
            opened.show_to_export(&files.dir);
            clone = Some(opened);
            clone_lock = Some(lock);
        } else if let Some(dir) = store::enclosing(&project.root, &mounts.home) {
            clone_lock = Some(store::lock(dir)?);
        }

        run_outside::check(options, &mounts)?;
        let mut guard = Guard::new(agent, &project, &git, &settings, can_pin, &mut mounts, warn)
            .map_err(failed)?;
        instructions.pinned = guard.links();

        mounts.bind(&files.dir, Mount::Read);
        let mut temporary_home = None;
        if let Some(dir) = &project.kept_home {
            home::clear_mount_points(dir, &mut mounts)?;
        } else if mounts.has_home_in_memory() {
            let dir = home::private_directory("run-", &project.store)?;
            guard.mount_temporary_home(dir.path(), &project.root, &mut mounts);
            temporary_home = Some(dir);
        }
        for path in project.chosen_paths() {
            mounts.seal_parents(path);
        }

        if !options.published.is_empty() {
            let words = [&[OWN_PROGRAM], entry, &["--step=connect", "/"]].concat();
            instructions.connector = words.into_iter().map(str::to_owned).collect();
        }
        instructions.write(files)?;

        let mut launch =
            bubblewrap::command(&mounts, &project.working_dir, scratch, FirstProgram::Enter)
                .map_err(failed)?;
        launch.arg(OWN_PROGRAM).args(entry).arg(&files.dir);
        Ok(Self {
            launch,
            guard,
            clone,
            clone_lock,
            temporary_home,
        })
    }
}

/// Whether the first process of a sandbox can add mounts. It cannot if bubblewrap is setuid, or
/// confined by AppArmor.
fn can_pin(mounts: &Mounts, scratch: &Path, entry: &[&str]) -> bool {
    // A kept home is not ready for its mounts yet.
    let mut mounts = mounts.read_only_except(Path::new("/"));
    mounts.insert(mounts.home.clone(), Mount::Tmpfs);

    let arguments = [&[OWN_PROGRAM], entry, &["--step=try-mount", OWN_PROGRAM]].concat();
    bubblewrap::command(&mounts, Path::new("/"), scratch, FirstProgram::Enter).is_ok_and(
        |mut sandbox| {
            let tried = sandbox.args(arguments).output();
            tried.is_ok_and(|output| output.status.success())
        },
    )
}

/// The command's variables: the few that it inherits, those from the options, and those that lead
/// it to the Evermint agent.
fn environment(
    options: &Isolation,
    agent: &Agent,
    files: &PublicFiles,
) -> Result<BTreeMap<String, String>, Error> {
    let mut inherited = process_variables();
    // The agent replaces the paths of CA certificates by those of copies, which have no private
    // keys.
    inherited.retain(|name, _| {
        INHERITED.contains(&name.as_str()) || name.starts_with("LC_") || names_certificates(name)
    });
    inherited.insert("HOME".to_owned(), home::user_home().display().to_string());
    inherited.extend(agent.cloud_settings());
    inherited.extend(options.variables.clone());

    let set = agent.environment_in(inherited.clone(), files)?;

    let replaced = agent.replaced_variables();
    inherited.retain(|name, _| !replaced.contains(name));
    log_changes(&set, |name| inherited.contains_key(name));
    inherited.extend(set);
    Ok(inherited)
}

fn git_settings(git: &Git, project: &Project, warn: Warn) -> Vec<ActiveSetting> {
    git.active_settings(&project.root).unwrap_or_else(|error| {
        if project.repository.is_some() && git.program.is_some() {
            warn(&format!(
                "the command runs without your git settings: {error}"
            ));
        }
        Vec::new()
    })
}

/// Gives the command's git the user's preferences, and makes it use HTTPS instead of SSH at the
/// hosts for which the agent has a token.
fn configure_git(
    options: &Isolation,
    settings: &[ActiveSetting],
    project: &Project,
    agent: &Agent,
    files: &PublicFiles,
    mounts: &mut Mounts,
    instructions: &mut Instructions,
) -> Result<(), Error> {
    let preferences = git::user::preferences(settings, mounts);
    let mut system = git::user::system_with_https(&agent.git_hosts()) + &preferences;
    if options.clone.is_some() {
        system += &filters::stand_ins(settings, mounts);
    }
    let system = files.write("gitconfig", system.as_bytes())?;
    instructions
        .variables
        .entry("GIT_CONFIG_SYSTEM".to_owned())
        .or_insert(system);

    // `git config --global` and git libraries look only in the home. In a kept home, the copy would
    // become stale.
    if project.kept_home.is_none() && !mounts.shows(&mounts.home) && !preferences.is_empty() {
        instructions
            .home_files
            .push((mounts.home.join(".gitconfig"), preferences));
    }
    Ok(())
}

/// Hides the settings of installed tools that may hold tokens, unless they are in a path that the
/// user has chosen. Tools fail if they cannot open or parse their settings, so those appear empty.
fn hide_tool_secrets(
    secrets: &BTreeSet<PathBuf>,
    project: &Project,
    files: &PublicFiles,
    mounts: &mut Mounts,
) -> Result<(), Error> {
    let empty_text = files.write("empty", b"")?;
    let empty_json = files.write("empty.json", b"{}")?;

    for secret in secrets.iter().flat_map(|path| path.canonicalize()) {
        if !project
            .chosen_paths()
            .any(|chosen| secret.starts_with(chosen))
        {
            let is_json = secret.ends_with("conda-meta/state")
                || secret.extension().is_some_and(|end| end == "json");
            mounts.hide(
                &secret,
                Path::new(if is_json { &empty_json } else { &empty_text }),
            );
        }
    }
    Ok(())
}

/// Hides Evermint's keys, credentials and data, and the homes and clones of other runs.
fn hide_own_files(
    options: &Isolation,
    agent: &Agent,
    project: &Project,
    mounts: &mut Mounts,
) -> Result<(), Error> {
    let refuse = |path: &Path| {
        failed(format!(
            "{} holds Evermint's own keys or data, which an isolated command never sees; use the directory of a project",
            path.display()
        ))
    };

    let always = [
        project.store.clone(),
        home::all_clones(&mounts.home),
        "/etc/evermint".into(),
        "/var/lib/evermint".into(),
    ];
    for dir in options
        .covered
        .iter()
        .chain(&always)
        .flat_map(|dir| dir.canonicalize())
    {
        if project.working_dir == dir {
            return Err(refuse(&dir));
        }
        mounts.hide(&dir, Path::new(UNREADABLE));
    }

    for path in options
        .hidden
        .iter()
        .chain([&agent.key_file()])
        .flat_map(|path| path.canonicalize())
    {
        let mut chosen = project.chosen_paths().chain([&project.working_dir]);
        if path.is_dir() && chosen.any(|chosen| chosen.starts_with(&path)) {
            return Err(refuse(&path));
        }
        mounts.hide(&path, Path::new(UNREADABLE));
    }
    Ok(())
}
