//! Standard output and standard error.

use std::io::{ErrorKind, Write};

use anyhow::{Context, Result};

/// Writes to standard output.
pub fn write(text: &str) -> Result<()> {
    let mut stdout = std::io::stdout().lock();
    let written = stdout.write_all(text.as_bytes());
    match written.and_then(|()| stdout.flush()) {
        Err(error) if error.kind() == ErrorKind::BrokenPipe => std::process::exit(0),
        result => result.context("cannot write to standard output"),
    }
}

/// Writes a line to standard error.
pub fn note(text: &str) {
    crate::logs::write_message(format!("{text}\n"));
}
