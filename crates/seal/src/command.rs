//! Runs the command that prints the key-encryption key, so that a KMS or a vault can provide it.
//!
//! The key appears only on the command's standard output, never in an argument or a log. The
//! command runs in its own process group, which is killed at the timeout, and its output is
//! limited. It inherits the replica's environment, because the tools of clouds and vaults need it.

use std::io::Read;
use std::os::unix::process::CommandExt as _;
use std::process::{Child, Command, ExitStatus, Stdio};
use std::sync::mpsc;
use std::thread;
use std::time::{Duration, Instant};

use rustix::process::{Pid, Signal, kill_process_group};
use zeroize::Zeroizing;

/// Maximum output in bytes.
const OUTPUT_MAX: usize = 4096;

/// Maximum length of the quoted error output, in characters.
const ERROR_OUTPUT_MAX: usize = 200;

/// Interval between checks whether the command has exited.
const POLL_INTERVAL: Duration = Duration::from_millis(10);

/// Why the command printed no key. The text follows the program's name, and never contains its
/// standard output.
#[derive(Debug, thiserror::Error)]
pub(crate) enum CommandError {
    #[error("cannot be started: {0}")]
    Start(std::io::Error),
    #[error("failed ({status}): {error_line}")]
    Failed {
        status: ExitStatus,
        error_line: String,
    },
    #[error("did not exit in time and was killed")]
    Timeout,
    #[error("failed while its output was read: {0}")]
    Read(std::io::Error),
    #[error("printed more than {OUTPUT_MAX} bytes")]
    OutputTooLong,
}

/// Runs `program` with `arguments` for at most `bound`, and returns its standard output.
///
/// # Errors
/// If the program cannot be started, fails, or exceeds a limit.
pub(crate) fn run(
    program: &str,
    arguments: &[String],
    bound: Duration,
) -> Result<Zeroizing<Vec<u8>>, CommandError> {
    let deadline = Instant::now() + bound;
    let mut child = Command::new(program)
        .args(arguments)
        .stdin(Stdio::null())
        .stdout(Stdio::piped())
        .stderr(Stdio::piped())
        .process_group(0)
        .spawn()
        .map_err(CommandError::Start)?;

    let ended = wait_for_exit(&mut child, deadline);
    let (status, output, error_output) = ended.inspect_err(|_| kill(&mut child))?;
    if !status.success() {
        let error_line = error_line(&error_output, &output);
        return Err(CommandError::Failed { status, error_line });
    }
    Ok(output)
}

type Printed = Zeroizing<Vec<u8>>;
type OutputReader = mpsc::Receiver<std::io::Result<Printed>>;

/// Waits for the exit status and both outputs until the deadline.
fn wait_for_exit(
    child: &mut Child,
    deadline: Instant,
) -> Result<(ExitStatus, Printed, Printed), CommandError> {
    let (output, error_output) = (reader(child.stdout.take()), reader(child.stderr.take()));
    let left = || deadline.saturating_duration_since(Instant::now());
    let receive = |reader: OutputReader| match reader.recv_timeout(left()) {
        Ok(read) => read.map_err(CommandError::Read),
        Err(_) => Err(CommandError::Timeout),
    };
    let output = receive(output)?;
    if output.len() > OUTPUT_MAX {
        return Err(CommandError::OutputTooLong);
    }

    let error_output = receive(error_output)?;

    loop {
        // A program may close its output before it exits.
        match child.try_wait() {
            Ok(Some(status)) => return Ok((status, output, error_output)),
            Ok(None) if left().is_zero() => return Err(CommandError::Timeout),
            Ok(None) => thread::sleep(POLL_INTERVAL),
            Err(error) => return Err(CommandError::Read(error)),
        }
    }
}

/// Reads in a separate thread, at most one byte more than the limit.
fn reader(source: Option<impl Read + Send + 'static>) -> OutputReader {
    let (sender, receiver) = mpsc::channel();
    thread::spawn(move || {
        let mut kept = Zeroizing::new(Vec::with_capacity(OUTPUT_MAX + 1));
        let read = source.map_or(Ok(0), |source| {
            source.take(OUTPUT_MAX as u64 + 1).read_to_end(&mut kept)
        });

        // The receiver may have timed out.
        let _ = sender.send(read.map(|_| kept));
    });
    receiver
}

fn kill(child: &mut Child) {
    // The exit status was not collected yet, so the process id is still valid.
    let _ = kill_process_group(Pid::from_child(child), Signal::KILL);
    let _ = child.wait();
}

/// The first line of the error output, without the key if it was printed there.
fn error_line(error_output: &[u8], output: &[u8]) -> String {
    let text = Zeroizing::new(String::from_utf8_lossy(error_output).into_owned());
    let printed = Zeroizing::new(String::from_utf8_lossy(output).into_owned());
    let line = text.lines().map(str::trim).find(|line| !line.is_empty());
    let Some(line) = line else {
        return "it printed no error".to_owned();
    };
    let printed = printed.trim();
    let line = if printed.is_empty() {
        line.to_owned()
    } else {
        line.replace(printed, "…")
    };
    let clean = line.chars().filter(|c| !c.is_control());
    clean.take(ERROR_OUTPUT_MAX).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    fn shell(script: &str, bound: Duration) -> Result<Printed, CommandError> {
        run("/bin/sh", &["-c".to_owned(), script.to_owned()], bound)
    }

    const LONG: Duration = Duration::from_secs(60);

    #[test]
    fn the_output_of_a_command_is_read() {
        assert_eq!(**shell("printf abc", LONG).unwrap(), *b"abc");
    }

    #[test]
    fn a_command_that_fails_is_told_by_its_complaint_alone() {
        for (script, told) in [
            (
                "echo hunter2; echo sealed: hunter2 >&2; exit 3",
                "sealed: …",
            ),
            ("echo hunter2; exit 3", "it printed no error"),
            ("echo hunter2; kill -9 $$", "signal: 9"),
        ] {
            let error = shell(script, LONG).unwrap_err().to_string();
            assert!(error.contains(told), "{script}: {error}");
            assert!(!error.contains("hunter2"), "{script}: {error}");
        }
        let error = run("/nonexistent/kms", &[], LONG).unwrap_err().to_string();
        assert!(error.contains("cannot be started"), "{error}");
    }

    #[test]
    fn a_command_that_hangs_or_prints_without_end_is_killed_with_its_children() {
        let short = Duration::from_millis(200);
        for script in ["sleep 600 & sleep 600", "exec >/dev/null 2>&1; sleep 600"] {
            let error = shell(script, short).unwrap_err().to_string();
            assert!(error.contains("in time"), "{script}: {error}");
        }
        let error = shell("yes hunter2", LONG).unwrap_err().to_string();
        assert_eq!(error, format!("printed more than {OUTPUT_MAX} bytes"));
    }
}
