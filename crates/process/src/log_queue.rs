//! A bounded queue between the code that logs and the thread that writes the log.
//!
//! tracing-appender's queue does not fit: when it is full, it drops the newest lines, which explain
//! an exit, and its shutdown prints to standard output, which is often the same stalled pipe. It
//! also does not count failed writes.

use std::collections::VecDeque;
use std::io::{self, ErrorKind, Write};
use std::sync::{Condvar, Mutex, PoisonError};
use std::time::{Duration, Instant};

use evermint_runtime::incidents::Incident;
use evermint_runtime::lock;

/// Above this many queued bytes, the oldest lines are dropped.
const QUEUED_BYTES_MAX: usize = 1 << 20;

/// The pause before a write to a full, non-blocking pipe is retried.
const RETRY_INTERVAL: Duration = Duration::from_millis(20);

#[derive(Default)]
pub(crate) struct LogQueue {
    state: Mutex<QueueState>,
    pushed: Condvar,
    emptied: Condvar,
}

#[derive(Default)]
struct QueueState {
    lines: VecDeque<Vec<u8>>,
    bytes: usize,
    /// When the running write began.
    writing_since: Option<Instant>,
    /// Dropped lines that the log itself does not mention yet.
    unreported: u64,
}

impl LogQueue {
    /// Adds a line. Never waits for the writer.
    pub(crate) fn push(&self, line: Vec<u8>) {
        let mut state = lock(&self.state);
        while state.bytes + line.len() > QUEUED_BYTES_MAX && state.pop().is_some() {
            state.count_dropped("standard error is not being read");
        }
        state.bytes += line.len();
        state.lines.push_back(line);
        self.pushed.notify_one();
    }

    /// Waits for a line, and passes it to `write`. If that succeeds, returns how many lines were
    /// dropped since the previous success.
    pub(crate) fn write_next(&self, write: impl FnOnce(&[u8]) -> io::Result<()>) -> u64 {
        let waiting = self
            .pushed
            .wait_while(lock(&self.state), |state| state.lines.is_empty());
        let mut state = waiting.unwrap_or_else(PoisonError::into_inner);
        let line = state.pop().unwrap_or_default();
        state.writing_since = Some(Instant::now());
        drop(state);

        let written = write(&line);

        let mut state = lock(&self.state);
        state.writing_since = None;
        if state.lines.is_empty() {
            self.emptied.notify_all();
        }
        match written {
            Ok(()) => std::mem::take(&mut state.unreported),
            Err(error) => {
                state.count_dropped(&error.to_string());
                0
            }
        }
    }

    /// Waits until all lines are written, at most for `timeout`.
    pub(crate) fn drain(&self, timeout: Duration) {
        let is_busy =
            |state: &mut QueueState| !state.lines.is_empty() || state.writing_since.is_some();
        drop(
            self.emptied
                .wait_timeout_while(lock(&self.state), timeout, is_busy),
        );
    }

    /// How long the running write has taken so far.
    pub(crate) fn stalled_for(&self) -> Duration {
        lock(&self.state)
            .writing_since
            .map_or(Duration::ZERO, |since| since.elapsed())
    }
}

impl QueueState {
    fn pop(&mut self) -> Option<Vec<u8>> {
        let line = self.lines.pop_front()?;
        self.bytes -= line.len();
        Some(line)
    }

    fn count_dropped(&mut self, cause: &str) {
        self.unreported += 1;
        Incident::DroppedLogLine.record(format!("log lines were dropped: {cause}"));
    }
}

/// Like `write_all`, but also waits for a pipe that another process has made non-blocking.
pub(crate) fn write_patiently(mut sink: impl Write, mut line: &[u8]) -> io::Result<()> {
    while !line.is_empty() {
        match sink.write(line) {
            Ok(0) => return Err(ErrorKind::WriteZero.into()),
            Ok(written) => line = &line[written..],
            Err(error)
                if matches!(error.kind(), ErrorKind::WouldBlock | ErrorKind::Interrupted) =>
            {
                std::thread::sleep(RETRY_INTERVAL);
            }
            Err(error) => return Err(error),
        }
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_stalled_log_keeps_the_newest_megabyte_and_counts_the_rest() {
        let queue = LogQueue::default();
        for number in 0..3_000 {
            queue.push(format!("{number:1024}").into());
        }

        let mut written = Vec::new();
        let mut dropped = 0;
        while !lock(&queue.state).lines.is_empty() {
            dropped += queue.write_next(|line| write_patiently(&mut written, line));
        }

        assert_eq!(written.len(), 1 << 20);
        assert!(written.ends_with(b" 2999"));
        assert_eq!(dropped, 3_000 - 1_024);
    }

    #[test]
    fn a_failed_write_is_reported_once_after_the_next_success() {
        let queue = LogQueue::default();
        let results = [Err(ErrorKind::StorageFull.into()), Ok(()), Ok(())];

        let reported = results.map(|result| {
            queue.push(b"line".into());
            queue.write_next(|_| result)
        });

        assert_eq!(reported, [0, 1, 0]);
    }
}
