//! Sends the records of calls in *check-ins*. Each carries the reports of many sandboxes, because all
//! instances of an agent share the rate limit of one client.

use std::sync::Arc;
use std::time::Duration;

use evermint_core::secret::Secret;
use evermint_proto::v1;
use evermint_runtime::catch_panic;
use tokio::sync::{mpsc, oneshot};
use tokio::task::JoinSet;
use tokio::time::sleep;
use tonic::Code;

use super::Hub;
use crate::error::{Error, PermanentError};

/// Shortest time between two check-ins, in which reports gather.
const BATCH_DELAY: Duration = Duration::from_millis(20);
/// Time after a check-in that has failed.
const RETRY_DELAY: Duration = Duration::from_secs(1);
/// Most reports in one check-in.
const REPORTS_MAX: usize = 256;
/// No report is added to a check-in with this many calls and totals, so that it stays within a
/// replica's request limit.
const ENTRIES_MAX: usize = 800;

/// Tells the sender of a report whether it was accepted.
type Confirmation = oneshot::Sender<Result<(), Error>>;
pub(super) type Waiting = (v1::SandboxReport, Confirmation);

/// Starts the task, and returns its queue.
pub(super) fn start(hub: Arc<Hub>, tasks: &mut JoinSet<()>) -> mpsc::Sender<Waiting> {
    let (reports, mut queue) = mpsc::channel(REPORTS_MAX);
    tasks.spawn(async move {
        while catch_panic("check-ins", run(&hub, &mut queue))
            .await
            .is_none()
        {}
    });
    reports
}

/// Waits until a report is accepted.
pub(super) async fn send(
    queue: &mpsc::Sender<Waiting>,
    report: v1::SandboxReport,
) -> Result<(), Error> {
    let (confirmation, confirmed) = oneshot::channel();
    queue
        .send((report, confirmation))
        .await
        .map_err(|_| Error::Closed)?;
    confirmed.await.map_err(|_| Error::Closed)?
}

async fn run(hub: &Hub, queue: &mut mpsc::Receiver<Waiting>) {
    while let Some(first) = queue.recv().await {
        let (request, confirmations) = batch(first, queue);
        let response = match hub.endpoint(Arc::new(Secret::from(""))) {
            Some(endpoint) => Box::pin(endpoint.check_in(request)).await,
            None => Err(Error::Unanswered("no endpoint serves".to_owned())),
        };

        for (index, confirmation) in (0..).zip(confirmations) {
            // The sender of the report may have stopped waiting.
            let _ = confirmation.send(outcome_of_report(&response, index));
        }
        sleep(response.map_or(RETRY_DELAY, |_| BATCH_DELAY)).await;
    }
}

/// Builds a request from `first` and as many waiting reports as fit.
fn batch(
    first: Waiting,
    queue: &mut mpsc::Receiver<Waiting>,
) -> (v1::CheckInRequest, Vec<Confirmation>) {
    let mut request = v1::CheckInRequest::default();
    let mut confirmations = Vec::new();
    let mut entries = 0;

    let mut next = Some(first);
    while let Some((waiting, confirmation)) = next.take() {
        entries += waiting
            .report
            .as_ref()
            .map_or(0, |report| report.calls.len() + report.totals.len());
        request.reports.push(waiting);
        confirmations.push(confirmation);
        if entries < ENTRIES_MAX && request.reports.len() < REPORTS_MAX {
            next = queue.try_recv().ok();
        }
    }
    (request, confirmations)
}

/// The result for the report at `index` of a check-in.
fn outcome_of_report(
    response: &Result<v1::CheckInResponse, Error>,
    index: u32,
) -> Result<(), Error> {
    if response
        .as_ref()
        .map_err(Error::clone)?
        .refused
        .contains(&index)
    {
        return Err(Error::Refused(PermanentError {
            code: Code::PermissionDenied,
            reason: None,
            message: "the replica does not accept the key of this report".to_owned(),
        }));
    }
    Ok(())
}
