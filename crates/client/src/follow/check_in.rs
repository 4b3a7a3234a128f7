//! The connection to the cluster that a shared agent has in its own name.
//!
//! One task sends a *check-in* to a replica every few seconds, and whenever there are records of
//! calls to report. Its result tells the agent whether it can still reach a replica that has a
//! leader, and so whether it can admit new sandboxes. A check-in carries the reports of many
//! sandboxes, because all instances of an agent share the rate limit of one client.

use std::hash::{BuildHasher as _, RandomState};
use std::sync::Arc;
use std::time::Duration;

use evermint_core::provider::SANDBOX_SECRET_PREFIX;
use evermint_proto::v1;
use evermint_proto::v1::bundles_client::BundlesClient;
use evermint_proto::v1::calls_client::CallsClient;
use evermint_runtime::catch_panic;
use futures::future::join_all;
use tokio::runtime::Handle;
use tokio::sync::{mpsc, oneshot, watch};
use tokio::time::{Instant, sleep, timeout};
use tonic::transport::Channel;
use tonic::{Code, Request};

use crate::error::{Error, PermanentError};
use crate::follow::connections::{Connections, authenticated, header};
use crate::follow::endpoints::EndpointAddress;
use crate::follow::failure::CallFailure;
use crate::follow::resolve::Resolve;
use crate::login::agent::{AgentLogin, ShownSecret};

/// Time between two check-ins without reports.
const HEARTBEAT_INTERVAL: Duration = Duration::from_secs(2);
/// Shortest time between two check-ins, in which reports gather.
const BATCH_DELAY: Duration = Duration::from_millis(20);
/// Time after a check-in that no replica has accepted.
const RETRY_DELAY: Duration = Duration::from_secs(1);
/// The agent counts as cut off after this long without reaching a replica that has a leader. That
/// outlasts an election and a failover.
const CONTACT_TIMEOUT: Duration = Duration::from_secs(15);
/// Most reports in one check-in.
const REPORTS_MAX: usize = 256;
/// No report is added to a check-in with this many calls and totals, so that it stays within a
/// replica's request limit.
const ENTRIES_MAX: usize = 800;

/// Reports calls, and knows whether the cluster can be reached. It works until its last clone is
/// dropped.
#[derive(Clone, Debug)]
pub struct AgentConnection {
    reports: mpsc::Sender<(v1::SandboxReport, Confirmation)>,
    contact: watch::Receiver<Contact>,
}

/// Tells the sender of a report whether it was accepted.
type Confirmation = oneshot::Sender<Result<(), Error>>;

#[derive(Debug, Default)]
struct Contact {
    /// The last check-in with a replica that had a leader.
    last_success: Option<Instant>,
    /// The outcome of the newest check-in; `None` before the first one.
    outcome: Option<Result<(), Error>>,
}

impl AgentConnection {
    pub(crate) fn start(
        connections: Connections,
        resolver: Arc<dyn Resolve>,
        login: Arc<AgentLogin>,
    ) -> Result<Self, Error> {
        let runtime = Handle::try_current().map_err(|e| Error::setting("runtime", e))?;
        let (reports, mut queue) = mpsc::channel(REPORTS_MAX);
        let (publisher, contact) = watch::channel(Contact::default());

        let mut task = CheckIns {
            resolver,
            connections,
            login,
            current: None,
        };
        runtime.spawn(async move {
            while catch_panic("check-ins", task.run(&mut queue, &publisher))
                .await
                .is_none()
            {}
        });
        Ok(Self { reports, contact })
    }

    /// Waits until a replica has accepted or refused the agent's credentials, without a time limit.
    ///
    /// # Errors
    /// [`Error::Refused`] if the replicas refuse them.
    pub async fn authenticated(&self) -> Result<(), Error> {
        let mut contact = self.contact.clone();
        loop {
            if let Some(outcome @ (Ok(()) | Err(Error::Refused(_)))) =
                &contact.borrow_and_update().outcome
            {
                return outcome.clone();
            }
            contact.changed().await.map_err(|_| Error::Closed)?;
        }
    }

    /// Why the agent cannot admit new sandboxes; `None` if it can.
    pub fn problem(&self) -> Option<String> {
        let contact = self.contact.borrow();
        let is_recent = contact
            .last_success
            .is_some_and(|at| at.elapsed() < CONTACT_TIMEOUT);
        match &contact.outcome {
            Some(Err(Error::Refused(refusal))) => Some(refusal.message.clone()),
            _ if is_recent => None,
            Some(Ok(())) => Some("the replicas that answer have no leader".to_owned()),
            Some(Err(error)) => Some(error.to_string()),
            None => Some("no replica has answered yet".to_owned()),
        }
    }

    /// Adds calls to the record of the sandbox with this [key](crate::Snapshot::report_key), even
    /// if it was deleted. A report may be repeated.
    ///
    /// # Errors
    /// [`Error::Unanswered`], or [`Error::Refused`], which is also the result at replicas before
    /// release 0.1.4.
    pub async fn report_calls(
        &self,
        report_key: &str,
        report: v1::CallReport,
    ) -> Result<(), Error> {
        let report = v1::SandboxReport {
            report_key: report_key.to_owned(),
            report: Some(report),
        };
        let (confirmation, confirmed) = oneshot::channel();
        self.reports
            .send((report, confirmation))
            .await
            .map_err(|_| Error::Closed)?;
        confirmed.await.map_err(|_| Error::Closed)?
    }
}

/// The background task.
struct CheckIns {
    resolver: Arc<dyn Resolve>,
    connections: Connections,
    login: Arc<AgentLogin>,
    /// The replica of the last check-in, if it had a leader.
    current: Option<EndpointAddress>,
}

impl CheckIns {
    /// Checks in until the last `AgentConnection` is dropped.
    async fn run(
        &mut self,
        queue: &mut mpsc::Receiver<(v1::SandboxReport, Confirmation)>,
        contact: &watch::Sender<Contact>,
    ) {
        let mut next = None;
        loop {
            let (request, confirmations) = batch(next, queue);
            let response = self.send_to_any(&request).await;

            contact.send_modify(|contact| {
                contact.outcome = Some(response.clone().map(drop));
                if self.current.is_some() {
                    contact.last_success = Some(Instant::now());
                }
            });
            for (index, confirmation) in (0..).zip(confirmations) {
                // The sender of the report may have stopped waiting.
                let _ = confirmation.send(outcome_of_report(&response, index));
            }

            sleep(if response.is_ok() {
                BATCH_DELAY
            } else {
                RETRY_DELAY
            })
            .await;
            next = match timeout(HEARTBEAT_INTERVAL, queue.recv()).await {
                Ok(None) => return,
                Ok(report) => report,
                Err(_) => None,
            };
        }
    }

    /// Tries the replica of the last check-in, and then all others, until one of them has a leader.
    /// Returns the most informative result.
    async fn send_to_any(
        &mut self,
        request: &v1::CheckInRequest,
    ) -> Result<v1::CheckInResponse, Error> {
        let mut best = Err(Error::Unanswered(
            "the cluster's host names have no address in DNS".to_owned(),
        ));
        let previous = self.current.take();
        if let Some(target) = previous {
            self.try_replica(target, request, &mut best).await;
        }

        if self.current.is_none() {
            for target in self.addresses().await {
                if self.current.is_none() && Some(target) != previous {
                    self.try_replica(target, request, &mut best).await;
                }
            }
        }
        best
    }

    /// Updates `best`: a response says more than a refusal, and a refusal says more than a network
    /// error.
    async fn try_replica(
        &mut self,
        target: EndpointAddress,
        request: &v1::CheckInRequest,
        best: &mut Result<v1::CheckInResponse, Error>,
    ) {
        let bound = self.connections.timing.attempt;
        let sent = timeout(bound, Box::pin(self.send(target, request))).await;

        match sent.unwrap_or_else(|_| Err(CallFailure::transient("the request timed out"))) {
            Ok(response) => {
                self.current = response.current.then_some(target);
                *best = Ok(response);
            }
            Err(failure) if matches!(best, Err(Error::Unanswered(_))) => {
                *best = Err(match failure.kind.refusal() {
                    Some(refusal) => refusal.clone().into(),
                    None => Error::Unanswered(format!("{}: {}", target.address, failure.kind)),
                });
            }
            Err(_) => {}
        }

        // Behind a load balancer, a new connection may reach another replica.
        if self.current.is_none() {
            self.connections.channels.remove(&target);
        }
    }

    async fn send(
        &mut self,
        target: EndpointAddress,
        message: &v1::CheckInRequest,
    ) -> Result<v1::CheckInResponse, CallFailure> {
        let channel = self.connections.channel(target)?;
        let mut request = Request::new(message.clone());
        for (name, value) in self
            .login
            .metadata()
            .await
            .map_err(CallFailure::transient)?
        {
            request.metadata_mut().insert(name, header("", &value)?);
        }

        match CallsClient::new(channel.clone()).check_in(request).await {
            Ok(response) => Ok(response.into_inner()),
            // A replica of release 0.1.3 lacks the method. And for an agent without credentials,
            // the older request has the clearer refusal.
            Err(status) if matches!(status.code(), Code::Unimplemented | Code::Unauthenticated) => {
                self.test_credentials(channel).await?;
                Ok(v1::CheckInResponse {
                    current: true,
                    refused: (0..).take(message.reports.len()).collect(),
                })
            }
            Err(status) => Err(CallFailure::from_call(&status)),
        }
    }

    /// Tests the agent's login without a check-in. It asks for a sandbox's tokens with an empty
    /// sandbox secret, which a replica rejects as invalid only after it has accepted the agent.
    async fn test_credentials(&self, channel: Channel) -> Result<(), CallFailure> {
        let source = ShownSecret {
            secret: SANDBOX_SECRET_PREFIX.into(),
            agent: Arc::clone(&self.login),
        };
        let request = authenticated(Some(&source), v1::GetBundleRequest::default()).await?;
        match BundlesClient::new(channel).get_bundle(request).await {
            Err(status) if status.code() != Code::InvalidArgument => {
                Err(CallFailure::from_call(&status))
            }
            _ => Ok(()),
        }
    }

    /// The addresses of all replicas in random order, so that agents spread over them.
    async fn addresses(&self) -> Vec<EndpointAddress> {
        let lookups = self.connections.urls.iter().map(|url| async move {
            match url.name() {
                Some((host, port)) => {
                    // A slower lookup continues, and the next check-in uses its result.
                    let lookup = timeout(
                        self.connections.timing.attempt,
                        self.resolver.resolve(host, port),
                    );
                    lookup.await.ok().and_then(Result::ok).unwrap_or_default()
                }
                None => Vec::from_iter(url.address()),
            }
        });

        let mut targets = Vec::new();
        for (url, addresses) in join_all(lookups).await.into_iter().enumerate() {
            targets.extend(
                addresses
                    .into_iter()
                    .map(|address| EndpointAddress { url, address }),
            );
        }

        let order = RandomState::new();
        targets.sort_by_key(|target| order.hash_one(target));
        targets
    }
}

/// Builds a request from `next` and as many waiting reports as fit.
fn batch(
    mut next: Option<(v1::SandboxReport, Confirmation)>,
    queue: &mut mpsc::Receiver<(v1::SandboxReport, Confirmation)>,
) -> (v1::CheckInRequest, Vec<Confirmation>) {
    let mut request = v1::CheckInRequest::default();
    let mut confirmations = Vec::new();
    let mut entries = 0;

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
