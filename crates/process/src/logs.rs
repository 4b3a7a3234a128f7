//! Logs on standard error.

use std::collections::VecDeque;
use std::io::{self, IsTerminal as _, Write};
use std::sync::{Arc, Mutex, PoisonError};

use anyhow::{Result, anyhow};
use rustix::termios::{LocalModes, tcgetattr};
use serde::{Deserialize, Serialize};
use tracing_subscriber::EnvFilter;
use tracing_subscriber::fmt::writer::BoxMakeWriter;

use crate::exit::usage;

/// The format of log lines.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize, clap::ValueEnum)]
#[serde(rename_all = "kebab-case")]
pub enum LogFormat {
    /// For people.
    #[default]
    Text,
    /// One JSON object a line, for programs.
    Json,
}

/// Sends the events that `filter` selects to standard error.
pub fn log_to_stderr(format: LogFormat, filter: &str) -> Result<()> {
    log_to(BoxMakeWriter::new(io::stderr), format, filter)
}

/// Like [`log_to_stderr`], for a terminal that another program uses too. While that program draws
/// the screen, which it does in raw mode, lines are held back, at most until the result is dropped.
pub fn log_beside_program(format: LogFormat, filter: &str) -> Result<HeldLines> {
    let lines = Arc::new(SharedTerminal::default());
    log_to(BoxMakeWriter::new(Arc::clone(&lines)), format, filter)?;
    Ok(HeldLines(lines))
}

/// Writes the held lines when it is dropped.
pub struct HeldLines(Arc<SharedTerminal>);

/// Only the newest lines are held.
const HELD_MAX: usize = 200;

#[derive(Default)]
struct SharedTerminal(Mutex<VecDeque<Vec<u8>>>);

impl Write for &SharedTerminal {
    fn write(&mut self, line: &[u8]) -> io::Result<usize> {
        let mut held = self.0.lock().unwrap_or_else(PoisonError::into_inner);
        if held.len() == HELD_MAX {
            held.pop_front();
        }
        held.push_back(line.to_vec());
        drop(held);
        let is_raw = tcgetattr(io::stderr())
            .is_ok_and(|modes| !modes.local_modes.contains(LocalModes::ICANON));
        if !is_raw {
            self.flush()?;
        }
        Ok(line.len())
    }

    fn flush(&mut self) -> io::Result<()> {
        let mut held = self.0.lock().unwrap_or_else(PoisonError::into_inner);
        held.drain(..)
            .try_for_each(|line| io::stderr().write_all(&line))
    }
}

impl Drop for HeldLines {
    fn drop(&mut self) {
        // The terminal may be gone.
        let _ = (&*self.0).flush();
    }
}

fn log_to(writer: BoxMakeWriter, format: LogFormat, filter: &str) -> Result<()> {
    let filter = EnvFilter::try_new(filter)
        .map_err(|error| usage(format!("log_filter {filter:?}: {error}")))?;
    let lines = tracing_subscriber::fmt()
        .with_env_filter(filter)
        .with_writer(writer);
    let set = match format {
        LogFormat::Text => {
            let color = io::stderr().is_terminal()
                && std::env::var_os("NO_COLOR").is_none_or(|v| v.is_empty());
            lines.with_ansi(color).try_init()
        }
        LogFormat::Json => lines.json().flatten_event(true).try_init(),
    };
    set.map_err(|error| anyhow!("cannot set up logging: {error}"))
}
