//! Writes a record of each API call that passes through the agent: as JSON lines to a file, and as
//! OTLP logs to a collector.
//!
//! Each output has a bounded queue of its own, so a slow one loses records instead of delaying calls
//! or the other output.

use std::fs::OpenOptions;
use std::io::{self, Write};
use std::os::unix::fs::OpenOptionsExt as _;
use std::path::{Path, PathBuf};
use std::time::{Duration, SystemTime};

use anyhow::{Context as _, Result};
use evermint_process::exit::usage;
use evermint_process::otlp::Logs;
use evermint_proto::v1::Call;
use evermint_runtime::catch_panic;
use opentelemetry::KeyValue;
use opentelemetry::logs::{LogRecord, Severity};
use tokio::sync::{mpsc, oneshot};
use url::Url;

use crate::common::output_file::{self, Content, Inputs};

/// Batches that wait for each output. The agent sends at most 5 per second and sandbox.
const WAITING_MAX: usize = 4_096;
/// Calls in one request to the collector.
const EXPORTED_MAX: usize = 2_048;
/// Name of the OTLP event of a call.
const EVENT: &str = "evermint.call";

#[derive(clap::Args, Debug)]
pub(super) struct CallLogArgs {
    /// Append a JSON line for each call to this file; - for standard error.
    #[arg(long, value_name = "FILE")]
    pub(super) call_log: Option<PathBuf>,
    /// Send a log record for each call to this OpenTelemetry collector (OTLP over HTTP), such as
    /// http://localhost:4318/v1/logs.
    #[arg(long, value_name = "URL")]
    call_log_endpoint: Option<Url>,
}

/// A running output.
pub(super) struct CallLog {
    pub(super) batches: mpsc::Sender<Vec<Call>>,
    /// Closed after the last record, when `batches` is gone.
    pub(super) written: oneshot::Receiver<()>,
}

/// The output's own end of a [`CallLog`].
struct Queue {
    batches: mpsc::Receiver<Vec<Call>>,
    /// The sandbox as the command line names it. `None` in an agent for many.
    sandbox: Option<String>,
    _written: oneshot::Sender<()>,
}

impl CallLogArgs {
    pub(super) fn start(
        &self,
        workspace: &str,
        sandbox: Option<&str>,
        inputs: &Inputs,
    ) -> Result<Vec<CallLog>> {
        let mut logs = Vec::new();

        if let Some(path) = &self.call_log {
            let file = open_log_file(path, inputs)?;
            let (log, queue) = Queue::new(sandbox);
            // A write to a pipe may block forever. A plain thread, unlike a blocking task, does not
            // keep the process from exiting.
            std::thread::spawn(move || append(file, queue));
            logs.push(log);
        }

        if let Some(url) = &self.call_log_endpoint {
            let collector = create_exporter(url, workspace, sandbox.unwrap_or("shared"))?;
            let (log, mut queue) = Queue::new(sandbox);
            tokio::spawn(async move {
                while catch_panic("call export", export(&collector, &mut queue))
                    .await
                    .is_none()
                {}
            });
            logs.push(log);
        }
        Ok(logs)
    }
}

impl Queue {
    fn new(sandbox: Option<&str>) -> (CallLog, Self) {
        let (sender, batches) = mpsc::channel(WAITING_MAX);
        let (done, written) = oneshot::channel();
        let queue = Self {
            batches,
            sandbox: sandbox.map(str::to_owned),
            _written: done,
        };
        (
            CallLog {
                batches: sender,
                written,
            },
            queue,
        )
    }

    fn name_sandbox(&self, calls: &mut [Call]) {
        if let Some(sandbox) = &self.sandbox {
            for call in calls {
                call.sandbox.clone_from(sandbox);
            }
        }
    }
}

fn append(mut file: impl Write, mut queue: Queue) {
    let mut outage = OutageLogger::default();
    while let Some(mut calls) = queue.batches.blocking_recv() {
        queue.name_sandbox(&mut calls);
        outage.note(
            "--call-log",
            write_json_lines(&mut file, &calls).map_err(Into::into),
        );
    }
}

fn open_log_file(path: &Path, inputs: &Inputs) -> Result<Box<dyn Write + Send>> {
    if path == Path::new("-") {
        return Ok(Box::new(io::stderr()));
    }
    output_file::check(path, Content::Log, inputs)?;

    let file = OpenOptions::new()
        .append(true)
        .create(true)
        .mode(0o600)
        .open(path);
    let file = file.with_context(|| format!("cannot open the call log {}", path.display()))?;
    Ok(Box::new(file))
}

/// One write for each batch, so that the lines of agents that share a file do not mix.
fn write_json_lines(to: &mut impl Write, calls: &[Call]) -> io::Result<()> {
    let mut text = Vec::with_capacity(calls.len() * 384);
    for call in calls {
        serde_json::to_writer(&mut text, call)?;
        text.push(b'\n');
    }
    to.write_all(&text)
}

/// Logs only the first of several failures in a row.
#[derive(Default)]
struct OutageLogger(bool);

impl OutageLogger {
    fn note(&mut self, option: &str, outcome: Result<()>) {
        let is_known = std::mem::replace(&mut self.0, outcome.is_err());
        if let (Err(error), false) = (outcome, is_known) {
            tracing::warn!("calls are missing in {option} until it works again: {error:#}");
        }
    }
}

async fn export(collector: &Logs, queue: &mut Queue) {
    let mut outage = OutageLogger::default();
    let mut batches = Vec::new();
    while queue.batches.recv_many(&mut batches, WAITING_MAX).await > 0 {
        let mut calls: Vec<Call> = batches.drain(..).flatten().collect();
        queue.name_sandbox(&mut calls);
        for part in calls.chunks(EXPORTED_MAX) {
            outage.note("--call-log-endpoint", collector.send(part, describe).await);
        }
    }
}

fn create_exporter(url: &Url, workspace: &str, sandbox: &str) -> Result<Logs> {
    if !["http", "https"].contains(&url.scheme()) {
        return Err(usage("--call-log-endpoint must be an http or https URL"));
    }
    let mut resource = vec![
        KeyValue::new("service.name", "evermint-agent"),
        KeyValue::new("service.instance.id", sandbox.to_owned()),
    ];
    resource
        .extend((!workspace.is_empty()).then(|| KeyValue::new("workspace", workspace.to_owned())));
    Logs::new(url.as_str(), resource).context("--call-log-endpoint")
}

/// Fills the OTLP record of a call. Attributes use OpenTelemetry's semantic conventions, where one
/// applies.
fn describe(call: &Call, record: &mut impl LogRecord) {
    let start = SystemTime::UNIX_EPOCH + Duration::from_millis(call.time_ms);
    record.set_timestamp(start);
    record.set_observed_timestamp(start + Duration::from_millis(call.duration_ms));
    record.set_event_name(EVENT);
    record.set_severity_number(if call.rule.is_empty() && call.reason.is_empty() {
        Severity::Info
    } else {
        Severity::Warn
    });
    record.set_body(format!("{} {}{} {}", call.method, call.host, call.path, call.status).into());
    for (key, text) in [
        ("sandbox", &call.sandbox),
        ("provider", &call.provider),
        ("http.request.method", &call.method),
        ("server.address", &call.host),
        ("url.path", &call.path),
        ("rule", &call.rule),
        ("reason", &call.reason),
        ("gen_ai.request.model", &call.model),
        ("gen_ai.tool.name", &call.tool),
        ("user.id", &call.user),
    ] {
        if !text.is_empty() {
            record.add_attribute(key, text.clone());
        }
    }
    if call.usage_incomplete {
        record.add_attribute("usage_incomplete", true);
    }

    let numbers = [
        ("generation", call.generation),
        ("http.response.status_code", call.status.into()),
        ("duration_ms", call.duration_ms),
    ];
    let usage = call.usage.iter().flat_map(|usage| {
        [
            ("gen_ai.usage.input_tokens", usage.total_input_tokens),
            ("gen_ai.usage.output_tokens", usage.output_tokens),
            (
                "gen_ai.usage.cache_read.input_tokens",
                usage.cache_read_tokens,
            ),
            (
                "gen_ai.usage.cache_creation.input_tokens",
                usage.cache_write_tokens,
            ),
        ]
    });
    for (key, number) in numbers.into_iter().chain(usage) {
        record.add_attribute(key, i64::try_from(number).unwrap_or(i64::MAX));
    }
}
