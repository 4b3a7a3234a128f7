//! The log of `agent run` for a person at a terminal: sentences without times and module paths, and
//! no warning twice in a row.

use std::collections::VecDeque;
use std::fmt::{self, Write as _};
use std::sync::{Arc, Mutex, MutexGuard};
use std::time::{Duration, Instant};

use evermint_runtime::lock;
use tracing::field::{Field, Visit};
use tracing::{Event, Level, Subscriber};
use tracing_subscriber::fmt::format::Writer;
use tracing_subscriber::fmt::{FmtContext, FormatEvent, FormatFields};
use tracing_subscriber::registry::LookupSpan;

/// How long a warning is not repeated. An SDK's retries take less time.
const REPEAT_AFTER: Duration = Duration::from_secs(60);

/// Maximum number of warnings that are remembered.
const REMEMBERED_MAX: usize = 64;

/// Formats events. Its clones share the memory of recent warnings.
#[derive(Clone, Default)]
pub(crate) struct TerminalLog(Arc<Mutex<VecDeque<(Instant, Parts)>>>);

/// The fields of an event.
#[derive(Clone, Default, PartialEq, Eq)]
struct Parts {
    message: String,
    cause: String,
    /// The other fields, each as ` NAME=VALUE`.
    others: String,
}

impl TerminalLog {
    /// What the recent warnings have said: their causes, or else their messages.
    pub(crate) fn recent_warnings(&self) -> Vec<String> {
        let said = |(_, parts): &(Instant, Parts)| match parts.cause.as_str() {
            "" => parts.message.clone(),
            cause => cause.to_owned(),
        };
        self.recent().iter().map(said).collect()
    }

    fn recent(&self) -> MutexGuard<'_, VecDeque<(Instant, Parts)>> {
        let mut recent = lock(&self.0);
        recent.retain(|(at, _)| at.elapsed() < REPEAT_AFTER);
        recent
    }

    /// Remembers a warning. Returns false if it was shown recently.
    fn remember(&self, warning: &Parts) -> bool {
        let mut recent = self.recent();
        if recent.iter().any(|(_, shown)| shown == warning) {
            return false;
        }

        if recent.len() == REMEMBERED_MAX {
            recent.pop_front();
        }
        recent.push_back((Instant::now(), warning.clone()));
        true
    }
}

impl<S, N> FormatEvent<S, N> for TerminalLog
where
    S: Subscriber + for<'a> LookupSpan<'a>,
    N: for<'a> FormatFields<'a> + 'static,
{
    fn format_event(
        &self,
        _: &FmtContext<'_, S, N>,
        mut writer: Writer<'_>,
        event: &Event<'_>,
    ) -> fmt::Result {
        let mut parts = Parts::default();
        event.record(&mut parts);

        let label = match *event.metadata().level() {
            Level::ERROR => "error: ",
            Level::WARN if self.remember(&parts) => "warning: ",
            Level::WARN => return Ok(()),
            _ => "",
        };
        write!(writer, "evermint: {label}{}", parts.message)?;
        if !parts.others.is_empty() {
            write!(writer, " ({})", parts.others.trim_start())?;
        }
        if !parts.cause.is_empty() {
            write!(writer, ": {}", parts.cause)?;
        }
        writeln!(writer)
    }
}

impl Visit for Parts {
    fn record_str(&mut self, field: &Field, value: &str) {
        // A value may quote an issuer or an API.
        let value = value.replace(char::is_control, " ");
        match field.name() {
            "message" => self.message = value,
            "cause" => self.cause = value,
            // These are for programs, and for matching the line with a replica's log.
            "reason" | "generation" | "backoff_ms" => {}
            name => {
                let _ = write!(self.others, " {name}={value}");
            }
        }
    }

    fn record_debug(&mut self, field: &Field, value: &dyn fmt::Debug) {
        self.record_str(field, &format!("{value:?}"));
    }
}
