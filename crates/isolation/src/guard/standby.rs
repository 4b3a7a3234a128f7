//! Runs the guard's final check even if the agent is killed.
//!
//! The command shares the agent's process group, so it could kill the agent to skip the check. A shell in another process
//! group waits for the agent, and starts this program again if the agent exits before it has finished the check.

use std::fs;
use std::io::{self, Write as _};
use std::os::unix::process::CommandExt as _;
use std::path::{Path, PathBuf};
use std::process::{Child, Command, Stdio};
use std::time::{Duration, Instant};

use rustix::process::{Pid, Signal, kill_process};

use super::Guard;
use crate::Warn;
use crate::clone::warn_of_kept_clone;

const STATE: &str = "guard.json";

/// The program is opened first, in case the command can replace it.
const SCRIPT: &str =
    r#"trap '' HUP INT TERM TTOU; exec 3<"$0"; read -r done || exec /proc/self/fd/3 "$@""#;

/// How long the kernel may take to kill the processes that remain in the sandbox.
const TEARDOWN_TIMEOUT: Duration = Duration::from_secs(10);

/// After this time, the init process is killed: the command may have stopped it from exiting with its parent.
const TEARDOWN_GRACE: Duration = Duration::from_millis(200);

pub(crate) struct Standby {
    shell: Child,
    init: String,
}

impl Standby {
    /// `program` is the command's process, which must still be waiting to start.
    pub(crate) fn start(
        guard: &Guard,
        clone: Option<&Path>,
        program: Pid,
        dir: &Path,
        entry: &[&str],
        warn: Warn,
    ) -> io::Result<Self> {
        let init = process_status(&program.as_raw_nonzero().to_string(), "PPid:")
            .ok_or(io::ErrorKind::NotFound)?;
        match serde_json::to_vec(&(guard, clone, &init)) {
            Ok(state) => fs::write(dir.join(STATE), state)?,
            Err(error) => warn(&format!(
                "the project will not be checked if the agent is killed: {error}"
            )),
        }

        let shell = Command::new("/bin/sh")
            .args(["-c", SCRIPT])
            .arg(std::env::current_exe()?)
            .args(entry)
            .arg("--step=clean-up")
            .arg(dir)
            .env_clear()
            .current_dir("/")
            .stdin(Stdio::piped())
            .stdout(Stdio::null())
            .process_group(0)
            .spawn()?;
        Ok(Self { shell, init })
    }

    /// Runs the final check in this process, and dismisses the shell.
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

/// Runs the final check for a killed agent, and removes its temporary directory `dir`.
///
/// # Errors
/// If `dir` does not hold the state of a run.
pub fn clean_up(dir: &Path, warn: Warn) -> io::Result<()> {
    let (guard, clone, init): (Guard, Option<PathBuf>, String) =
        serde_json::from_slice(&fs::read(dir.join(STATE))?)?;
    wait_for_teardown(&init);
    guard.finish(warn);
    if let Some(clone) = clone {
        warn_of_kept_clone(&clone, "the agent was killed", warn);
    }
    fs::remove_dir_all(dir)
}

/// bubblewrap exits before the command's background processes do. The init process of a PID namespace exits last.
fn wait_for_teardown(init: &str) {
    let began = Instant::now();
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

fn process_status(pid: &str, field: &str) -> Option<String> {
    let status = fs::read_to_string(format!("/proc/{pid}/status")).ok()?;
    let value = status.lines().find_map(|line| line.strip_prefix(field))?;
    value.split_whitespace().next().map(str::to_owned)
}
