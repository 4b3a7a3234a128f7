//! Runs system commands that create faults, such as `ip`, `nft` and `tc`.

use std::process::Stdio;
use std::time::Duration;

use tokio::process::Command;
use tokio::time::timeout;

use crate::error::Error;

/// Timeout of a command; normally they take milliseconds.
const COMMAND_TIMEOUT: Duration = Duration::from_secs(30);

/// Runs a command and returns its output.
///
/// # Errors
/// The command and its error output, if it fails.
pub async fn run(line: &[&str]) -> Result<String, Error> {
    let (program, words) = line.split_first().ok_or("an empty command")?;
    let mut command = Command::new(program);
    command.args(words).stdin(Stdio::null()).kill_on_drop(true);
    let shown = format!("{:?}", command.as_std());
    let output = timeout(COMMAND_TIMEOUT, command.output())
        .await
        .map_err(|_| Error::CommandTimeout {
            command: shown.clone(),
            bound: COMMAND_TIMEOUT,
        })?
        .map_err(|e| Error::context(&shown, e))?;
    if !output.status.success() {
        return Err(Error::CommandFailed {
            command: shown,
            status: output.status,
            stderr: String::from_utf8_lossy(&output.stderr).trim().to_owned(),
        });
    }
    Ok(String::from_utf8_lossy(&output.stdout).into_owned())
}
