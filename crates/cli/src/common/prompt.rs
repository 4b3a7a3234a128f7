//! Questions and progress on the terminal.

use std::io::{IsTerminal, Write};

use anyhow::{Context, Result, bail};
use evermint_process::exit::usage;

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

/// A line on standard error that is overwritten, if that is a terminal.
#[derive(Default)]
pub(crate) struct ProgressLine {
    shown: bool,
}

impl ProgressLine {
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
