//! Runs commands on the replica that print a token. The replica's configuration defines the
//! commands; material only selects one by name.
//!
//! A command runs in its own process group with only the configured environment. At the mint's
//! deadline, the whole group is killed. Its output is limited.

use std::collections::BTreeMap;
use std::path::Path;
use std::process::{ExitStatus, Stdio};
use std::time::Duration;

use evermint_core::id::Workspace;
use evermint_core::mint::MintDeadline;
use rustix::process::{Pid, Signal, WaitId, WaitIdOptions, kill_process_group, waitid};
use serde::{Deserialize, Serialize};
use tokio::io::{AsyncRead, AsyncReadExt};
use tokio::process::{Child, Command};
use zeroize::Zeroizing;

use crate::host::allowed_workspaces::AllowedWorkspace;
use crate::http::deadline::within_deadline;

/// Maximum standard output in bytes.
const OUTPUT_MAX: usize = 256 * 1024;

/// Maximum error output in bytes.
const ERROR_OUTPUT_MAX: usize = 4 * 1024;

/// How often a running command is checked for a prompt at the terminal.
const STOP_CHECK_INTERVAL: Duration = Duration::from_millis(200);

/// A command in the configuration: `[exec.commands.NAME]`, or a file in `exec.commands_dir`.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct CommandLine {
    /// The absolute path of the program, and its arguments. No shell interprets them.
    pub command: Vec<String>,
    /// Its environment, apart from `inherit_env`.
    #[serde(default)]
    pub env: BTreeMap<String, String>,
    /// The variables that it gets from the replica's own environment.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub inherit_env: Vec<String>,
    /// The account that its tokens must belong to. A token of any other account is refused.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub account: Option<String>,
    /// The workspaces whose editors may use it; `*` stands for all.
    #[serde(default = "default_workspaces")]
    pub workspaces: Vec<AllowedWorkspace>,
}

fn default_workspaces() -> Vec<AllowedWorkspace> {
    vec![AllowedWorkspace::default()]
}

/// Why a command cannot run. The text completes a sentence that begins with the command's name.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum InvalidCommand {
    /// The list with the program and its arguments is empty.
    #[error("has no command")]
    Empty,
    /// The program would depend on `PATH` or on the working directory.
    #[error("begins with {0:?}, which is not an absolute path")]
    RelativeProgram(String),
}

impl CommandLine {
    /// Checks the command without running it.
    ///
    /// # Errors
    /// If it does not begin with the absolute path of a program.
    pub fn check(&self) -> Result<(), InvalidCommand> {
        match self.command.first() {
            None => Err(InvalidCommand::Empty),
            Some(program) if !program.starts_with('/') => {
                Err(InvalidCommand::RelativeProgram(program.clone()))
            }
            Some(_) => Ok(()),
        }
    }

    /// The complete environment of the command.
    pub(crate) fn environment(&self) -> BTreeMap<String, String> {
        let inherited = self.inherit_env.iter().filter_map(|name| {
            let value = std::env::var(name).ok()?;
            Some((name.clone(), value))
        });
        inherited.chain(self.env.clone()).collect()
    }

    /// Whether editors of `workspace` may use it; `None` is an editor of all workspaces.
    pub(crate) fn allows(&self, workspace: Option<&Workspace>) -> bool {
        workspace.is_none() || self.workspaces.iter().any(|w| w.allows(workspace))
    }
}

/// The result of a command.
pub(crate) struct CommandOutput {
    pub(crate) status: ExitStatus,
    /// Standard output; `None` if it was longer than [`OUTPUT_MAX`].
    pub(crate) output: Option<Zeroizing<Vec<u8>>>,
    /// The beginning of the error output.
    pub(crate) errors: Zeroizing<String>,
}

/// Why a command has no result.
pub(crate) enum NotRun {
    /// The program could not be started.
    Unstarted(std::io::Error),
    /// The command was killed at the deadline.
    TooLate,
    /// The command tried to read from the terminal, and was killed.
    WantsTerminal,
    /// The output could not be read.
    Broken(std::io::Error),
}

/// Runs a command until the deadline.
pub(crate) async fn run(
    line: &CommandLine,
    directory: Option<&Path>,
    deadline: &dyn MintDeadline,
) -> Result<CommandOutput, NotRun> {
    if deadline.passed() {
        return Err(NotRun::TooLate);
    }

    let (program, arguments) = line
        .command
        .split_first()
        .ok_or_else(|| NotRun::Unstarted(std::io::Error::other("no command is configured")))?;
    let mut command = Command::new(program);
    command
        .args(arguments)
        .env_clear()
        .envs(line.environment())
        .stdin(Stdio::null())
        .stdout(Stdio::piped())
        .stderr(Stdio::piped())
        .process_group(0)
        .kill_on_drop(true);
    if let Some(directory) = directory {
        command.current_dir(directory);
    }

    // Starting a program blocks until its file is loaded.
    let runtime = tokio::runtime::Handle::current();
    let start = move || {
        let _entered = runtime.enter();
        command.spawn()
    };
    let started = evermint_runtime::external_file::access(program.as_ref(), start).await;
    let mut child = started.flatten().map_err(NotRun::Unstarted)?;
    let stdout = child.stdout.take();
    let stderr = child.stderr.take();

    // The process id stays valid until the exit status is collected.
    let group = ProcessGroup::led_by(&child);
    let reading = async {
        tokio::join!(
            read_limited(stdout, OUTPUT_MAX),
            read_limited(stderr, ERROR_OUTPUT_MAX)
        )
    };
    let (output, error_output) = tokio::select! {
        read = within_deadline(deadline, reading) => read.ok_or(NotRun::TooLate)?,
        () = group.stopped_by_terminal() => return Err(NotRun::WantsTerminal),
    };

    // A program may close its output before it exits.
    let status = within_deadline(deadline, child.wait())
        .await
        .ok_or(NotRun::TooLate)?;
    let status = status.map_err(NotRun::Broken)?;
    group.disarm();

    let (output, is_truncated) = output.map_err(NotRun::Broken)?;
    let (error_output, _) = error_output.map_err(NotRun::Broken)?;
    Ok(CommandOutput {
        status,
        output: (!is_truncated).then_some(output),
        errors: Zeroizing::new(String::from_utf8_lossy(&error_output).into_owned()),
    })
}

/// Kills the rest of a command's process group when it is dropped.
struct ProcessGroup(Option<Pid>);

impl ProcessGroup {
    fn led_by(child: &Child) -> Self {
        let id = child.id().and_then(|id| i32::try_from(id).ok());
        Self(id.and_then(Pid::from_raw))
    }

    /// Returns when the kernel has stopped the group because it used this process's terminal. The
    /// group is in the background there, so it would wait until its deadline.
    async fn stopped_by_terminal(&self) {
        let Some(leader) = self.0 else {
            return std::future::pending().await;
        };
        let options = WaitIdOptions::STOPPED | WaitIdOptions::NOHANG | WaitIdOptions::NOWAIT;
        let by_terminal = [Signal::TTIN, Signal::TTOU].map(Signal::as_raw);

        loop {
            tokio::time::sleep(STOP_CHECK_INTERVAL).await;
            if let Ok(Some(status)) = waitid(WaitId::Pid(leader), options)
                && status
                    .stopping_signal()
                    .is_some_and(|signal| by_terminal.contains(&signal))
            {
                return;
            }
        }
    }

    /// Prevents the kill. Once the exit status is collected, another process may get the same id.
    fn disarm(mut self) {
        self.0 = None;
    }
}

impl Drop for ProcessGroup {
    fn drop(&mut self) {
        if let Some(group) = self.0 {
            // The group may have ended.
            let _ = kill_process_group(group, Signal::KILL);
        }
    }
}

/// Reads to the end and keeps the first `max` bytes. Returns whether there were more.
async fn read_limited(
    source: Option<impl AsyncRead + Unpin>,
    max: usize,
) -> std::io::Result<(Zeroizing<Vec<u8>>, bool)> {
    let mut kept = Zeroizing::new(Vec::with_capacity(max));
    let mut chunk = Zeroizing::new([0; 4096]);
    let mut is_truncated = false;
    let Some(mut source) = source else {
        return Ok((kept, is_truncated));
    };
    loop {
        let read = source.read(&mut *chunk).await?;
        if read == 0 {
            return Ok((kept, is_truncated));
        }
        let room = (max - kept.len()).min(read);
        kept.extend_from_slice(&chunk[..room]);
        is_truncated |= room < read;
    }
}
