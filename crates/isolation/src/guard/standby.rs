//! Makes sure that a project is checked after an isolated command, even if the Evermint agent is
//! killed first.
//!
//! `evermint agent run --isolate` runs an untrusted *command* in a bubblewrap sandbox, from which
//! it can write to the user's project. It could leave something there that later runs outside the
//! sandbox, such as a git hook. So when the command has exited, the agent runs the *final check*,
//! `Guard::finish`, which disables or reports such files.
//!
//! The command shares the agent's process group, so it could kill the agent to skip that check. The
//! *standby* prevents this. It is a shell in a process group of its own, which waits on a pipe from
//! the agent:
//! - Normally the agent runs the check itself and then writes a line to the pipe. The shell exits.
//! - If the agent is killed, the pipe closes without a line. The shell then executes the `evermint`
//!   binary, which calls `clean_up`.

use std::fs::{self, File};
use std::io::{self, Write as _};
use std::os::unix::process::CommandExt as _;
use std::path::Path;
use std::process::{Child, Command, Stdio};
use std::time::{Duration, Instant};

use rustix::process::{Pid, Signal, kill_process};

use super::Guard;
use crate::Warn;

/// The file in the run's temporary directory from which `clean_up` reads what it needs: the
/// `Guard`, the directions to the clone, and the id of the sandbox's init process.
const STATE: &str = "guard.json";

/// The script of the standby shell. `$0` is the `evermint` binary, and `$@` are the arguments that
/// make it call `clean_up`.
///
/// It ignores the signals of a terminal and SIGTERM. It opens the binary before it waits, and later
/// executes that open file, because the command may be able to replace the file at the binary's
/// path.
const SCRIPT: &str =
    r#"trap '' HUP INT TERM TTOU; exec 3<"$0"; read -r done || exec /proc/self/fd/3 "$@""#;

/// How long to wait for the last process in the sandbox to exit. After that, the check runs anyway.
const TEARDOWN_TIMEOUT: Duration = Duration::from_secs(10);

/// How long the sandbox's init process gets to exit by itself before it is killed. It normally
/// exits together with bubblewrap, but the command may have prevented that.
const TEARDOWN_GRACE: Duration = Duration::from_millis(200);

/// The waiting shell. Dropping this without `finish` closes the pipe, so that the shell runs the
/// check.
pub(crate) struct Standby {
    /// Its standard input is the pipe from the agent.
    shell: Child,
    /// The id, as seen from the host, of process 1 in the sandbox's PID namespace. It is text,
    /// because it is used in `/proc` paths.
    init: String,
}

impl Standby {
    /// Saves the state for `clean_up`, and starts the shell.
    /// - `guard` knows what the project looked like before the run.
    /// - `clone` tells the user where the private clone is, under `--clone`.
    /// - `clone_lock` stays open in the shell, so that no other run starts before the sandbox is
    ///   empty.
    /// - `program` is the process in the sandbox that will execute the command. It must still be
    ///   waiting for permission to do so.
    /// - `dir` is the run's temporary directory. The command cannot write the saved state in it.
    /// - `entry` are the arguments that select the hidden subcommand for isolation in the
    ///   `evermint` binary.
    pub(crate) fn start(
        guard: &Guard,
        clone: Option<&str>,
        clone_lock: Option<&File>,
        program: Pid,
        dir: &Path,
        entry: &[&str],
        warn: Warn,
    ) -> io::Result<Self> {
        // bubblewrap's init process is the parent of the process that it starts in the sandbox.
        let init = process_status(&program.as_raw_nonzero().to_string(), "PPid:")
            .ok_or(io::ErrorKind::NotFound)?;

        // JSON cannot hold a path that is not UTF-8. The run then continues, and only the agent
        // itself can check the project.
        match serde_json::to_vec(&(guard, clone, &init)) {
            Ok(state) => fs::write(dir.join(STATE), state)?,
            Err(error) => warn(&format!(
                "the project will not be checked if the agent is killed: {error}"
            )),
        }

        let output = match clone_lock {
            Some(lock) => lock.try_clone()?.into(),
            None => Stdio::null(),
        };
        let shell = Command::new("/bin/sh")
            .args(["-c", SCRIPT])
            .arg(std::env::current_exe()?)
            .args(entry)
            .arg("--step=clean-up")
            .arg(dir)
            .env_clear()
            .current_dir("/")
            .stdin(Stdio::piped())
            .stdout(output)
            .process_group(0)
            .spawn()?;
        Ok(Self { shell, init })
    }

    /// Waits until the sandbox is empty, runs the final check in this process, and then tells the
    /// shell to exit.
    pub(crate) fn finish(mut self, guard: Guard, warn: Warn) {
        wait_for_teardown(&self.init);
        guard.finish(warn);

        // These fail only if the shell has exited already.
        if let Some(mut input) = self.shell.stdin.take() {
            let _ = input.write_all(b"\n");
        }
        let _ = self.shell.wait();
    }
}

/// Takes over from an agent that was killed: waits until the sandbox is empty, runs the final
/// check, and removes the run's temporary directory `dir`. The commits in a private clone are not
/// fetched, so the user is told where the clone is.
///
/// # Errors
/// If `dir` does not hold the state of a run.
pub fn clean_up(dir: &Path, warn: Warn) -> io::Result<()> {
    let (guard, clone, init): (Guard, Option<String>, String) =
        serde_json::from_slice(&fs::read(dir.join(STATE))?)?;
    wait_for_teardown(&init);
    guard.finish(warn);
    if let Some(clone) = clone {
        warn(&format!(
            "the agent was killed, so the next run in its clone will fetch the work; {clone}"
        ));
    }
    fs::remove_dir_all(dir)
}

/// Waits until no process is left in the sandbox, so that nothing can change the project after the
/// check. Kills the init process if that takes too long, which makes the kernel kill all others.
///
/// Waiting for bubblewrap is not enough, because it exits before the command's background processes
/// do. The init process of a PID namespace exits last.
fn wait_for_teardown(init: &str) {
    let began = Instant::now();

    // The state `Z` is a zombie: the process has exited, but has not been reaped yet.
    while process_status(init, "State:").is_some_and(|state| state != "Z")
        && began.elapsed() < TEARDOWN_TIMEOUT
    {
        if began.elapsed() > TEARDOWN_GRACE
            && let Some(pid) = init.parse().ok().and_then(Pid::from_raw)
        {
            // It may have exited in the meantime.
            let _ = kill_process(pid, Signal::KILL);
        }
        std::thread::sleep(Duration::from_millis(1));
    }
}

/// The first word after `field` in `/proc/PID/status`. `None` if the process no longer exists.
fn process_status(pid: &str, field: &str) -> Option<String> {
    let status = fs::read_to_string(format!("/proc/{pid}/status")).ok()?;
    let value = status.lines().find_map(|line| line.strip_prefix(field))?;
    value.split_whitespace().next().map(str::to_owned)
}
