//! Questions and progress on the terminal.

use std::io::{IsTerminal, Write};
use std::time::Duration;

use anyhow::{Context, Result, bail};
use evermint_process::exit::usage;
use rustix::termios::{LocalModes, OptionalActions, tcgetattr, tcsetattr};

/// A shorter wait needs no sign of life, which would only flicker.
pub(crate) const PROGRESS_DELAY: Duration = Duration::from_secs(3);

/// Whether a person typed this command at a terminal.
///
/// A script inherits the terminal too. But only an interactive shell makes each command the leader
/// of a process group.
pub(crate) fn is_interactive() -> bool {
    std::io::stdin().is_terminal()
        && std::io::stderr().is_terminal()
        && rustix::process::getpgrp() == rustix::process::getpid()
}

/// Asks the operator on the terminal for confirmation.
pub(crate) fn confirm(question: &str) -> Result<()> {
    let stdin = std::io::stdin();
    if !stdin.is_terminal() {
        return Err(usage(
            "the command asks for confirmation, but the input is not a terminal: add --yes",
        ));
    }
    write!(std::io::stderr(), "{question} [y/N] ").context("cannot ask")?;
    let mut line = String::new();
    stdin
        .read_line(&mut line)
        .context("cannot read the answer")?;
    if !matches!(line.trim(), "y" | "Y" | "yes") {
        bail!("nothing was done");
    }
    Ok(())
}

/// Asks for one line at the terminal, which does not show what is typed.
pub(crate) fn ask_secret(question: &str) -> Result<String> {
    let stdin = std::io::stdin();
    let before = tcgetattr(&stdin).context("cannot use the terminal")?;
    let mut hidden = before.clone();
    hidden.local_modes -= LocalModes::ECHO;
    hidden.local_modes |= LocalModes::ECHONL;
    tcsetattr(&stdin, OptionalActions::Now, &hidden).context("cannot hide the input")?;

    let mut line = String::new();
    let answered =
        write!(std::io::stderr(), "{question}: ").and_then(|()| stdin.read_line(&mut line));

    // This also discards further lines that were pasted, which the shell would otherwise run.
    tcsetattr(&stdin, OptionalActions::Flush, &before).context("cannot restore the terminal")?;
    answered.context("cannot read the answer")?;
    Ok(line.trim().to_owned())
}

/// A line on standard error that is overwritten, if that is a terminal.
#[derive(Default)]
pub(crate) struct ProgressLine {
    shown: bool,
}

impl ProgressLine {
    /// Waits for `work`, and shows `text` if that takes long.
    pub(crate) async fn during<T>(text: &str, work: impl Future<Output = T>) -> T {
        let mut work = Box::pin(work);
        if let Ok(done) = tokio::time::timeout(PROGRESS_DELAY, &mut work).await {
            return done;
        }

        let mut line = Self::default();
        line.show(text);
        work.await
    }

    /// Shows a bar for `done` of `total` steps.
    pub(crate) fn bar(&mut self, what: &str, done: usize, total: usize) {
        const WIDTH: usize = 30;
        let filled = "#".repeat(WIDTH * done / total.max(1));
        self.show(&format!("[{filled:-<WIDTH$}] {done} of {total} {what}"));
    }

    pub(crate) fn show(&mut self, text: &str) {
        let mut stderr = std::io::stderr().lock();
        if stderr.is_terminal() {
            self.shown = true;
            // If this fails, there is no other place for the message.
            let _ = write!(stderr, "\r\x1b[K{text}").and_then(|()| stderr.flush());
        }
    }
}

impl Drop for ProgressLine {
    fn drop(&mut self) {
        if self.shown {
            let _ = write!(std::io::stderr().lock(), "\r\x1b[K");
        }
    }
}
