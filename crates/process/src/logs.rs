//! Logs on standard error. A thread of its own writes them, so that a log that is stalled, closed
//! or full neither blocks nor fails any other work.

use std::backtrace::{Backtrace, BacktraceStatus};
use std::collections::VecDeque;
use std::io::{self, IsTerminal as _, Write};
use std::panic::{self, PanicHookInfo};
use std::sync::{Arc, LazyLock, Mutex, OnceLock};
use std::thread::{self, JoinHandle};
use std::time::{Duration, Instant};

use anyhow::{Context as _, Result, anyhow};
use evermint_runtime::incidents::Incident;
use evermint_runtime::lock;
use rustix::termios::{LocalModes, tcgetattr};
use serde::{Deserialize, Serialize};
use tracing_subscriber::EnvFilter;
use tracing_subscriber::fmt::writer::BoxMakeWriter;

use crate::exit::usage;
use crate::log_queue::{LogQueue, write_patiently};
use crate::terminal_log::TerminalLog;

/// How long an exit waits for the last lines.
const FLUSH_TIMEOUT: Duration = Duration::from_secs(5);

/// How long a message for the user waits until it is written, so that it precedes later output.
const MESSAGE_TIMEOUT: Duration = Duration::from_millis(250);

/// A write that takes this long is reported as a stalled log.
const STALL_MIN: Duration = Duration::from_secs(5);

static QUEUE: LazyLock<LogQueue> = LazyLock::new(LogQueue::default);

/// Set once the writer runs.
static WRITER: OnceLock<JoinHandle<()>> = OnceLock::new();

/// The format of log lines.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize, clap::ValueEnum)]
#[serde(rename_all = "kebab-case")]
pub enum LogFormat {
    /// For people.
    #[default]
    #[serde(alias = "Text", alias = "TEXT")]
    Text,
    /// One JSON object a line, for programs.
    #[serde(alias = "Json", alias = "JSON")]
    Json,
}

/// Sends the events that `filter` selects to standard error.
pub fn log_to_stderr(format: LogFormat, filter: &str) -> Result<()> {
    log_to(BoxMakeWriter::new(|| QueuedLines), format, filter, None)
}

/// Like [`log_to_stderr`], for a terminal that another program uses too. While that program draws
/// the screen, which it does in raw mode, lines are held back, at most until the result is dropped.
///
/// With `may_shorten`, text for a terminal has no times and module paths, and repeats no warning.
pub fn log_beside_program(format: LogFormat, filter: &str, may_shorten: bool) -> Result<HeldLines> {
    let lines = Arc::new(SharedTerminal::default());
    let short = (may_shorten && io::stderr().is_terminal()).then(TerminalLog::default);
    let writer = BoxMakeWriter::new(Arc::clone(&lines));
    log_to(writer, format, filter, short.clone())?;
    Ok(HeldLines { lines, short })
}

/// Waits a few seconds at most until all queued lines are written. Call it before the process exits.
pub fn flush() {
    QUEUE.drain(FLUSH_TIMEOUT);
}

/// What is wrong with the log, or was in the last minutes.
pub fn problem() -> Option<String> {
    let stalled = QUEUE.stalled_for();
    if stalled >= STALL_MIN {
        return Some(format!(
            "the log on standard error has not been read for {} s",
            stalled.as_secs()
        ));
    }
    Incident::DroppedLogLine.recent()
}

/// Writes a message directly in a short command, and through the queue in a process that logs.
pub(crate) fn write_message(line: String) {
    if WRITER.get().is_none() {
        // If this fails, there is no other place for the message.
        let _ = io::stderr().write_all(line.as_bytes());
        return;
    }
    QUEUE.push(line.into_bytes());
    QUEUE.drain(MESSAGE_TIMEOUT.saturating_sub(QUEUE.stalled_for()));
}

struct QueuedLines;

impl Write for QueuedLines {
    fn write(&mut self, line: &[u8]) -> io::Result<usize> {
        QUEUE.push(line.to_vec());
        Ok(line.len())
    }

    fn flush(&mut self) -> io::Result<()> {
        Ok(())
    }
}

/// Writes the held lines when it is dropped.
pub struct HeldLines {
    lines: Arc<SharedTerminal>,
    short: Option<TerminalLog>,
}

impl HeldLines {
    /// What the last minute's warnings have told a person at a terminal. Empty for any other log.
    pub fn recent_warnings(&self) -> Vec<String> {
        let short = self.short.as_ref();
        short.map(TerminalLog::recent_warnings).unwrap_or_default()
    }
}

/// Only the newest lines are held.
const HELD_MAX: usize = 200;

#[derive(Default)]
struct SharedTerminal(Mutex<VecDeque<Vec<u8>>>);

impl Write for &SharedTerminal {
    fn write(&mut self, line: &[u8]) -> io::Result<usize> {
        let mut held = lock(&self.0);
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
        let mut held = lock(&self.0);
        held.drain(..).for_each(|line| QUEUE.push(line));
        Ok(())
    }
}

impl Drop for HeldLines {
    fn drop(&mut self) {
        // Queueing cannot fail.
        let _ = (&*self.lines).flush();
        QUEUE.drain(FLUSH_TIMEOUT.saturating_sub(QUEUE.stalled_for()));
    }
}

fn log_to(
    writer: BoxMakeWriter,
    format: LogFormat,
    filter: &str,
    short: Option<TerminalLog>,
) -> Result<()> {
    let filter = EnvFilter::try_new(filter)
        .map_err(|error| usage(format!("log_filter {filter:?}: {error}")))?;
    let lines = tracing_subscriber::fmt()
        .with_env_filter(filter)
        // These would be written to standard error directly.
        .log_internal_errors(false)
        .with_writer(writer);
    let set = match (format, short) {
        (LogFormat::Text, Some(short)) => lines.event_format(short).try_init(),
        (LogFormat::Text, None) => {
            let color = io::stderr().is_terminal()
                && std::env::var_os("NO_COLOR").is_none_or(|v| v.is_empty());
            lines.with_ansi(color).try_init()
        }
        (LogFormat::Json, _) => lines.json().flatten_event(true).try_init(),
    };
    set.map_err(|error| anyhow!("cannot set up logging: {error}"))?;

    let writer = thread::Builder::new()
        .name("evermint-stderr".to_owned())
        .spawn(write_lines);
    let writer = writer.context("cannot start the thread that writes the log")?;
    WRITER.get_or_init(|| writer);
    panic::set_hook(Box::new(report_panic));
    Ok(())
}

fn write_lines() {
    let mut dropped = 0;
    let mut next_report = Instant::now();
    loop {
        dropped += QUEUE.write_next(|line| write_patiently(io::stderr().lock(), line));

        // Without a pause, these reports would displace the other lines of a slow log.
        if dropped > 0 && Instant::now() >= next_report {
            tracing::warn!(
                lines = dropped,
                "dropped log lines that could not be written"
            );
            dropped = 0;
            next_report = Instant::now() + STALL_MIN;
        }
    }
}

/// Replaces Rust's own report, which would block on a stalled log.
fn report_panic(panic: &PanicHookInfo<'_>) {
    // The message may contain a user's data, so only the log gets it.
    let location = panic
        .location()
        .map(ToString::to_string)
        .unwrap_or_default();
    Incident::Panic.record(format!("a task panicked at {location}"));

    let thread = thread::current();
    let mut report = format!(
        "thread '{}' {panic}\n",
        thread.name().unwrap_or("<unnamed>")
    );
    let backtrace = Backtrace::capture();
    if backtrace.status() == BacktraceStatus::Captured {
        report += &backtrace.to_string();
    }
    write_message(report);
}
