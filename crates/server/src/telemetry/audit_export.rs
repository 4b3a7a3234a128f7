//! Exports the audit trail: each replica with a target (a file or a socket) writes all records
//! there, as JSON lines in the format of `evermint audit export`.
//!
//! The replicated trail is the source. So no record is lost while the target is unavailable, as
//! long as the cluster keeps it. After a crash, some records are written twice, which a receiver
//! can tell by their numbers.

use std::fs::OpenOptions;
use std::io::{self, ErrorKind, Write as _};
use std::os::unix::fs::OpenOptionsExt as _;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;

use anyhow::{Context, Result, bail};
use async_trait::async_trait;
use evermint_core::id::Position;
use evermint_core::port::StateView;
use evermint_gateway::AuditExport;
use evermint_net::{dns, tcp};
use evermint_report::chain::ExportedRecord;
use evermint_runtime::external_file;
use futures::StreamExt as _;
use tokio::io::AsyncWriteExt as _;
use tokio::net::{TcpStream, UnixStream};
use tokio::sync::watch;
use tokio_util::either::Either;

use crate::settings::export_target::ExportTarget;

/// The file in the data directory with the number of the last record that was written.
const WRITTEN: &str = "audit-export";

/// Time between a failed attempt and the next one.
const RETRY_AFTER: Duration = Duration::from_secs(1);

/// Time limit for writing one batch, and for an API call that waits until its record is written.
const BOUND: Duration = Duration::from_secs(5);

/// Maximum number of records in one batch.
const BATCH_MAX: usize = 1_000;

#[derive(Clone, Debug, Default)]
struct ExportProgress {
    /// All records up to this position are written.
    position: Position,
    /// Why the last attempt failed; empty if it did not.
    problem: String,
    /// The number of attempts that failed.
    failures: u64,
}

/// The progress of an export. With `audit.required`, API calls wait for it.
#[derive(Clone)]
pub(crate) struct Exported(watch::Receiver<ExportProgress>);

impl Exported {
    /// Why the last attempt failed, if it did.
    pub(crate) fn problem(&self) -> Option<String> {
        Some(self.0.borrow().problem.clone()).filter(|problem| !problem.is_empty())
    }
}

#[async_trait]
impl AuditExport for Exported {
    async fn written(&self, position: Position) -> Result<(), String> {
        let mut progress = self.0.clone();
        let failures = progress.borrow().failures;

        // Earlier failures do not count: wait for success, or for an attempt that fails after this
        // call began.
        let tried = progress.wait_for(|p| p.position >= position || p.failures > failures);
        let tried = tokio::time::timeout(BOUND, tried).await.ok();
        match tried.and_then(Result::ok) {
            Some(progress) if progress.position >= position => Ok(()),
            Some(progress) => Err(progress.problem.clone()),
            None => Err("the target does not accept them in time".to_owned()),
        }
    }
}

type Connection = Either<UnixStream, TcpStream>;

/// Writes the records of one replica.
pub(crate) struct Exporter {
    target: ExportTarget,
    view: Arc<dyn StateView>,
    written: PathBuf,
    /// The number of the last record that was written.
    last: u64,
    connection: Option<Connection>,
    progress: watch::Sender<ExportProgress>,
}

impl Exporter {
    /// Continues after the last record that an earlier process of this replica wrote.
    pub(crate) fn new(target: ExportTarget, view: Arc<dyn StateView>, data_dir: &Path) -> Self {
        let written = data_dir.join(WRITTEN);
        let text = std::fs::read_to_string(&written).ok();
        let last: Option<u64> = text.and_then(|text| text.trim().parse().ok());

        // Cap the number at the newest record, so that a damaged file cannot make the export skip
        // future records.
        let newest = view.state().audit.get_max().map(|(number, _)| *number);
        Self {
            target,
            view,
            last: last.min(newest).unwrap_or(0),
            written,
            connection: None,
            progress: watch::channel(ExportProgress::default()).0,
        }
    }

    pub(crate) fn progress(&self) -> Exported {
        Exported(self.progress.subscribe())
    }

    /// Writes each record as soon as this replica has applied it. Never returns.
    pub(crate) async fn run(&mut self) {
        let mut changes = self.view.changes();
        loop {
            let step = tokio::time::timeout(BOUND, self.step()).await;
            match step
                .unwrap_or_else(|_| bail!("{} does not accept the records in time", self.target))
            {
                Ok(true) => {}
                Ok(false) => drop(changes.next().await),
                Err(error) => {
                    self.failed(&error);
                    tokio::time::sleep(RETRY_AFTER).await;
                }
            }
        }
    }

    fn failed(&mut self, error: &anyhow::Error) {
        self.connection = None;
        let problem = format!("{error:#}");
        let is_new = self.progress.borrow().problem != problem;
        if is_new {
            tracing::error!(error = problem, "cannot export audit records");
        }
        self.progress.send_modify(|progress| {
            progress.problem = problem;
            progress.failures += 1;
        });
    }

    /// Writes the next batch. Returns whether there are more records.
    async fn step(&mut self) -> Result<bool> {
        let state = self.view.state();
        let next: Vec<_> = state.audit.range(self.last + 1..).take(BATCH_MAX).collect();
        let mut text = Vec::new();
        for (_, record) in &next {
            serde_json::to_writer(&mut text, &ExportedRecord::from(&***record))?;
            text.push(b'\n');
        }

        self.write(&text)
            .await
            .with_context(|| self.target.to_string())?;

        if let Some((number, _)) = next.last() {
            self.last = **number;
            let written = tokio::fs::write(&self.written, self.last.to_string()).await;
            written.with_context(|| format!("cannot write {}", self.written.display()))?;
        }

        let has_more = next.len() == BATCH_MAX;
        self.progress.send_modify(|progress| {
            if !has_more {
                progress.position = state.meta.position;
            }
            progress.problem.clear();
        });
        Ok(has_more)
    }

    /// Writes `text` to the target. With empty text, it only checks that a socket's receiver is
    /// there.
    async fn write(&mut self, text: &[u8]) -> Result<()> {
        let open = self.connection.take().filter(|open| !is_closed(open));
        let connection = match (&self.target, open) {
            (ExportTarget::File(_), _) if text.is_empty() => return Ok(()),
            (ExportTarget::File(path), _) => {
                let (file, text) = (path.clone(), text.to_vec());
                return Ok(external_file::access(path, move || append(&file, &text)).await??);
            }
            (_, Some(open)) => open,
            (ExportTarget::Unix(path), None) => Either::Left(UnixStream::connect(path).await?),
            (ExportTarget::Tcp(address), None) => Either::Right(connect(address).await?),
        };
        Ok(self.connection.insert(connection).write_all(text).await?)
    }
}

fn append(path: &Path, text: &[u8]) -> io::Result<()> {
    let mut file = OpenOptions::new()
        .append(true)
        .create(true)
        .mode(0o600)
        .open(path)?;
    file.write_all(text)?;
    file.sync_data()
}

/// A lookup that is too slow for one attempt continues, and the next attempt uses its result.
async fn connect(address: &str) -> io::Result<TcpStream> {
    let addresses = dns::lookup_authority(address, BOUND / 2).await?;
    tcp::connect(addresses, BOUND).await
}

/// Whether the receiver has closed the connection. A receiver is not expected to send anything.
fn is_closed(connection: &Connection) -> bool {
    let mut byte = [0];
    let read = match connection {
        Either::Left(stream) => stream.try_read(&mut byte),
        Either::Right(stream) => stream.try_read(&mut byte),
    };
    match read {
        Ok(length) => length == 0,
        Err(error) => error.kind() != ErrorKind::WouldBlock,
    }
}
