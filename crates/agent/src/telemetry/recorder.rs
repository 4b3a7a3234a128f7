//! Collects the records of a sandbox's calls, and passes them in batches to the local call log and
//! to the cluster. No call waits for either.
//!
//! A report to the cluster has running totals and only the newest calls, so that memory stays
//! bounded in an outage, and a repeated report does no harm.

use std::sync::{Arc, Mutex, OnceLock};
use std::time::Duration;

use evermint_client::{AgentConnection, Call, CallReport, CallTotals, Client, Error};
use evermint_metrics::IntCounter;
use evermint_runtime::{lock, supervise};
use tokio::sync::{Notify, mpsc};
use tokio::task::JoinHandle;
use tokio::time::{sleep, timeout};
use tokio_util::sync::CancellationToken;
use tokio_util::task::TaskTracker;

use crate::telemetry::findings::Findings;
use crate::telemetry::metrics::Metrics;
use crate::telemetry::names;

/// Time for which records are collected into a batch.
const BATCH_DELAY: Duration = Duration::from_millis(200);
/// Shortest time between two reports to the cluster.
const REPORT_INTERVAL: Duration = Duration::from_millis(250);
/// Longest time before a failed report is repeated.
const RETRY_MAX: Duration = Duration::from_secs(10);
/// Time for the last report when the agent stops.
const LAST_REPORT_TIMEOUT: Duration = Duration::from_secs(2);
/// How long to wait for the records of calls that were aborted when the sandbox ended.
const CUT_CALLS_TIMEOUT: Duration = Duration::from_secs(2);
/// Maximum number of calls in a report. Older ones are only counted.
const REPORTED_CALLS_MAX: usize = 200;
/// Maximum number of providers with totals in a report.
const REPORTED_TOTALS_MAX: usize = 64;

/// How a call counts in the totals.
#[derive(Clone, Copy)]
pub(crate) enum Outcome {
    Succeeded,
    /// The agent did not let it reach the upstream.
    Refused,
    Failed,
}

/// Takes the records of ended calls.
#[derive(Default)]
pub(crate) struct Recorder {
    ended: Mutex<Vec<(Call, Outcome)>>,
    has_ended: Notify,
    /// Counts the calls that are not recorded yet.
    pub(super) running: TaskTracker,
    pub(crate) findings: Findings,
}

/// The task that empties a recorder.
pub(crate) struct Recording {
    stop: CancellationToken,
    task: JoinHandle<()>,
    outputs: Arc<Outputs>,
}

/// The two destinations of the records, and what has not reached the cluster yet.
struct Outputs {
    /// The name in the call log.
    sandbox: String,
    /// The user of the sandbox. It is kept because the last calls may be recorded after the bundle
    /// is gone.
    user: OnceLock<String>,
    recorder: Arc<Recorder>,
    client: Client,
    logs: Vec<mpsc::Sender<Vec<Call>>>,
    /// The metrics for calls that are missing in the log and in the cluster.
    unlogged: IntCounter,
    unreported: IntCounter,
    /// The connection of an agent for many sandboxes. It works even after this sandbox has lost its
    /// access.
    connection: Option<AgentConnection>,
    /// Signed by the cluster, it lets `connection` report calls in the name of this sandbox.
    report_key: String,
    /// Has only the calls that the cluster has not confirmed.
    report: Mutex<CallReport>,
    has_unreported: Notify,
}

impl Recorder {
    pub(crate) fn add(&self, call: Call, outcome: Outcome) {
        let mut ended = lock(&self.ended);
        ended.push((call, outcome));
        let is_first = ended.len() == 1;
        drop(ended);
        if is_first {
            self.has_ended.notify_one();
        }
    }
}

impl Recording {
    pub(crate) fn start(
        recorder: Arc<Recorder>,
        client: Client,
        logs: Vec<mpsc::Sender<Vec<Call>>>,
        connection: Option<AgentConnection>,
        metrics: &Metrics,
    ) -> Self {
        // A random id, so that the cluster can keep the running totals of several agents of one
        // sandbox apart.
        let mut agent = [0; 8];
        aws_lc_rs::rand::fill(&mut agent).expect("the system has random numbers");
        let outputs = Outputs {
            report_key: client.snapshot().report_key().to_owned(),
            connection,
            unreported: metrics.unreported.clone(),
            sandbox: client.snapshot().sandbox_name().to_owned(),
            user: OnceLock::new(),
            recorder,
            client,
            logs,
            unlogged: metrics.unlogged.clone(),
            report: Mutex::new(CallReport {
                agent: u64::from_le_bytes(agent),
                ..CallReport::default()
            }),
            has_unreported: Notify::new(),
        };
        outputs.remember_user();

        let stop = CancellationToken::new();
        let outputs = Arc::new(outputs);
        let task = tokio::spawn(Arc::clone(&outputs).run(stop.clone()));
        Self {
            stop,
            task,
            outputs,
        }
    }

    /// Passes on the last records.
    pub(crate) async fn finish(self) {
        self.finish_before(sleep(LAST_REPORT_TIMEOUT)).await;
    }

    /// Passes on the last records, and gives up on the cluster when `deadline` completes.
    pub(crate) async fn finish_before(self, deadline: impl Future<Output = ()>) {
        let outputs = self.outputs;
        outputs.recorder.running.close();
        let _ = timeout(CUT_CALLS_TIMEOUT, outputs.recorder.running.wait()).await;

        self.stop.cancel();
        // The task does not fail.
        let _ = self.task.await;
        outputs.pass_on();

        tokio::select! {
            () = Box::pin(outputs.report_rest()) => {}
            () = deadline => {}
        }
        outputs
            .unreported
            .inc_by(lock(&outputs.report).calls.len() as u64);
    }
}

impl Outputs {
    async fn run(self: Arc<Self>, stop: CancellationToken) {
        tokio::select! {
            () = supervise("call records", || self.collect()) => {}
            () = supervise("call reports", || self.keep_reporting()) => {}
            () = stop.cancelled() => {}
        }
    }

    /// Sends the last report, and retries it if that can help.
    async fn report_rest(&self) {
        // Without its own connection, the agent cannot report for a sandbox that is gone.
        let can_retry = self.connection.is_some();
        let mut pause = REPORT_INTERVAL;
        while self.report().await.is_err() && can_retry {
            sleep(pause).await;
            pause = (pause * 2).min(RETRY_MAX);
        }
    }

    async fn send(&self, report: CallReport) -> Result<(), Error> {
        match &self.connection {
            Some(connection) => connection.report_calls(&self.report_key, report).await,
            None => self.client.report_calls(report).await,
        }
    }

    async fn collect(&self) {
        loop {
            self.recorder.has_ended.notified().await;
            sleep(BATCH_DELAY).await;
            self.pass_on();
        }
    }

    fn remember_user(&self) {
        if let Some(user) = self.client.snapshot().user() {
            self.user.get_or_init(|| user.to_owned());
        }
    }

    /// Moves the records of ended calls into the next report, and sends them to the call log.
    fn pass_on(&self) {
        let ended = std::mem::take(&mut *lock(&self.recorder.ended));
        let (mut calls, outcomes): (Vec<_>, Vec<_>) = ended.into_iter().unzip();
        if calls.is_empty() {
            return;
        }

        self.remember_user();
        if let Some(user) = self.user.get() {
            for call in &mut calls {
                call.user.clone_from(user);
            }
        }

        add(&mut lock(&self.report), &calls, &outcomes);
        self.has_unreported.notify_one();
        if let Some((last, others)) = self.logs.split_last() {
            for call in &mut calls {
                call.sandbox.clone_from(&self.sandbox);
            }
            for log in others {
                self.write(log, calls.clone());
            }
            self.write(last, calls);
        }
    }

    fn write(&self, log: &mpsc::Sender<Vec<Call>>, calls: Vec<Call>) {
        let count = calls.len() as u64;
        if log.try_send(calls).is_err() {
            if self.unlogged.get() == 0 {
                tracing::warn!("the call log is too slow, so calls are missing in it");
            }
            self.unlogged.inc_by(count);
        }
    }

    async fn keep_reporting(&self) {
        let mut pause = REPORT_INTERVAL;
        loop {
            self.has_unreported.notified().await;
            pause = match self.report().await {
                Ok(()) => REPORT_INTERVAL,
                Err(error) => {
                    tracing::debug!({ names::CAUSE } = %error, "cannot report calls to the cluster");
                    self.has_unreported.notify_one();
                    (pause * 2).min(RETRY_MAX)
                }
            };
            sleep(pause).await;
        }
    }

    /// Sends the report. Then removes the calls that it contained, but not those that were added in
    /// the meantime.
    async fn report(&self) -> Result<(), Error> {
        let report = lock(&self.report).clone();
        let reported = report.count;
        if !report.calls.is_empty() {
            Box::pin(self.send(report)).await?;
            let mut report = lock(&self.report);
            let newer = usize::try_from(report.count - reported).unwrap_or(usize::MAX);
            let confirmed = report.calls.len().saturating_sub(newer);
            report.calls.drain(..confirmed);
            report.calls.shrink_to_fit();
        }
        Ok(())
    }
}

/// Adds calls to the totals of their providers, and keeps the newest of them.
fn add(report: &mut CallReport, calls: &[Call], outcomes: &[Outcome]) {
    report.count += calls.len() as u64;
    for (call, outcome) in calls.iter().zip(outcomes) {
        let known = report
            .totals
            .iter()
            .position(|t| t.provider == call.provider);
        let at = known.unwrap_or_else(|| {
            if report.totals.len() == REPORTED_TOTALS_MAX {
                report.totals.remove(0);
            }
            report.totals.push(CallTotals {
                provider: call.provider.clone(),
                ..CallTotals::default()
            });
            report.totals.len() - 1
        });
        let totals = &mut report.totals[at];
        totals.calls += 1;
        match outcome {
            Outcome::Succeeded => {}
            Outcome::Refused => totals.refused += 1,
            Outcome::Failed => totals.failed += 1,
        }
        totals.usage_incomplete += u64::from(call.usage_incomplete);
        if let Some(usage) = &call.usage {
            totals.usage.get_or_insert_default().add(usage);
        }
    }
    let newest = &calls[calls.len().saturating_sub(REPORTED_CALLS_MAX)..];
    let older = (report.calls.len() + newest.len()).saturating_sub(REPORTED_CALLS_MAX);
    report.calls.drain(..older);
    report.calls.extend_from_slice(newest);
}
