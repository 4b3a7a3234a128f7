//! `Client`: the handle through which a program reads the tokens of its sandbox.
//!
//! The cluster sends them together as a bundle. Background tasks keep that current, so reading
//! never waits for the network.

use std::fmt;
use std::sync::Arc;

use evermint_core::id::Generation;
use evermint_proto::v1::{CallReport, ReportTokenRequest};
use tokio::sync::watch;
use tokio::task::JoinSet;

use crate::builder::Builder;
use crate::bundle::snapshot::Snapshot;
use crate::error::Error;
use crate::follow::report::{ActiveEndpoint, Report};
use crate::metrics::{self, Metrics};
use crate::shared::subscription::Subscription;
use crate::state::{ClientState, ReaderNotifications};

/// Follows the bundle of one sandbox in the background until the last clone is dropped.
#[derive(Clone)]
pub struct Client(Arc<ClientInner>);

struct ClientInner {
    source: Source,
    /// Announces changes of the bundle, and refusals by the cluster.
    progress: watch::Receiver<ReaderNotifications>,
    /// Dropping the set stops the tasks.
    _tasks: JoinSet<()>,
}

/// What keeps the bundle of a client.
#[derive(Clone, Debug)]
pub(crate) enum Source {
    Own(Arc<ClientState>),
    /// The streams of a shared agent.
    Shared(Arc<Subscription>),
}

impl Source {
    fn snapshot(&self) -> Arc<Snapshot> {
        match self {
            Self::Own(state) => state.snapshot(),
            Self::Shared(subscription) => subscription.snapshot(),
        }
    }
}

impl Client {
    /// Starts the configuration of a client.
    pub fn builder() -> Builder {
        Builder::default()
    }

    pub(crate) fn new(
        source: Source,
        progress: watch::Receiver<ReaderNotifications>,
        tasks: JoinSet<()>,
    ) -> Self {
        Self(Arc::new(ClientInner {
            source,
            progress,
            _tasks: tasks,
        }))
    }

    /// The newest bundle. Never waits; empty and not ready before the first bundle.
    pub fn snapshot(&self) -> Arc<Snapshot> {
        self.0.source.snapshot()
    }

    /// Waits for the first bundle, without a time limit.
    ///
    /// # Errors
    /// [`Error::Refused`] if no endpoint serves and one of them refuses, for example because of
    /// the sandbox's token. The client keeps trying, so call this function again to keep waiting:
    /// a sandbox may start before it is registered. [`Error::Closed`] if the runtime shut down.
    pub async fn wait_ready(&self) -> Result<Arc<Snapshot>, Error> {
        let mut progress = self.0.progress.clone();
        let refusals = progress.borrow_and_update().refusals;
        loop {
            let snapshot = self.snapshot();
            if snapshot.is_ready() {
                return Ok(snapshot);
            }
            if progress.changed().await.is_err() {
                let last = progress.borrow().refusal.clone();
                let is_shared = matches!(self.0.source, Source::Shared(_));
                return Err(last.filter(|_| is_shared).map_or(Error::Closed, Into::into));
            }
            let now = progress.borrow_and_update().clone();
            if let Some(refusal) = now.refusal.filter(|_| now.refusals > refusals)
                && !self.snapshot().is_ready()
            {
                return Err(refusal.into());
            }
        }
    }

    /// Waits until the sandbox [loses its access](Snapshot::ended), and returns why. It costs nothing
    /// while tokens change.
    pub async fn ended(&self) -> String {
        let mut progress = self.0.progress.clone();
        loop {
            progress.mark_unchanged();
            let expiry = {
                let snapshot = self.snapshot();
                if let Some(cause) = snapshot.ended() {
                    return cause.to_owned();
                }
                snapshot.expiry()
            };
            tokio::select! {
                () = expiry => {}
                Ok(()) = progress.changed() => {}
            }
        }
    }

    /// Notifies about every change from now on. A slow reader sees the newest state only.
    pub fn subscribe(&self) -> Changes {
        let mut progress = self.0.progress.clone();
        let version = progress.borrow_and_update().version;
        let listener = match &self.0.source {
            Source::Own(_) => None,
            Source::Shared(subscription) => Some(subscription.listen()),
        };
        Changes {
            source: self.0.source.clone(),
            progress,
            version,
            _listener: listener,
        }
    }

    /// Reports that an API rejected this generation (version) of a credential's value. The cluster
    /// then gets a new value from the issuer, at most once for each value and not too often. The
    /// new value arrives with the bundle.
    ///
    /// # Errors
    /// [`Error::Unanswered`] if the active endpoint does not answer in time, and
    /// [`Error::Refused`] if it refuses.
    pub async fn report(
        &self,
        provider: &str,
        credential_key: &str,
        generation: Generation,
    ) -> Result<Report, Error> {
        self.report_refusal(provider, credential_key, generation, "")
            .await
    }

    /// Like [`report`](Self::report), with the API's origin, such as `https://api.openai.com`. If
    /// the cluster cannot replace the value, it names that host in a warning.
    ///
    /// # Errors
    /// As [`report`](Self::report).
    pub async fn report_refusal(
        &self,
        provider: &str,
        credential_key: &str,
        generation: Generation,
        origin: &str,
    ) -> Result<Report, Error> {
        let (report, _) = self
            .report_for_remedy(provider, credential_key, generation, origin)
            .await?;
        Ok(report)
    }

    /// Like [`report_refusal`](Self::report_refusal). Also returns what a person can do about the
    /// refusal, if the cluster knows that.
    ///
    /// # Errors
    /// As [`report`](Self::report).
    pub async fn report_for_remedy(
        &self,
        provider: &str,
        credential_key: &str,
        generation: Generation,
        origin: &str,
    ) -> Result<(Report, Option<String>), Error> {
        let request = ReportTokenRequest {
            origin: origin.to_owned(),
            ..report_about(provider, credential_key, generation)
        };
        let report = self.send_report(request).await?;
        self.metrics().reports.inc();
        Ok(report)
    }

    /// Reports that a key works, which ends the warning about it. Does nothing unless the key
    /// [counts as refused](Snapshot::is_refused).
    ///
    /// # Errors
    /// As [`report`](Self::report).
    pub async fn report_acceptance(
        &self,
        provider: &str,
        credential_key: &str,
        generation: Generation,
    ) -> Result<(), Error> {
        if self.snapshot().is_refused(provider, credential_key) {
            let request = ReportTokenRequest {
                accepted: true,
                ..report_about(provider, credential_key, generation)
            };
            self.send_report(request).await?;
        }
        Ok(())
    }

    async fn send_report(
        &self,
        request: ReportTokenRequest,
    ) -> Result<(Report, Option<String>), Error> {
        let endpoint = self.active_endpoint()?;
        match &self.0.source {
            Source::Own(_) => endpoint.report(request).await,
            Source::Shared(subscription) => subscription.report_once(&endpoint, request).await,
        }
    }

    fn active_endpoint(&self) -> Result<Arc<ActiveEndpoint>, Error> {
        let active = match &self.0.source {
            Source::Own(state) => state.active_endpoint.load_full(),
            Source::Shared(subscription) => subscription.endpoint().map(Arc::new),
        };
        active.ok_or_else(|| Error::Unanswered("no endpoint serves".to_owned()))
    }

    /// Adds calls to the cluster's record. A report may be repeated.
    ///
    /// # Errors
    /// As [`report`](Self::report).
    pub async fn report_calls(&self, report: CallReport) -> Result<(), Error> {
        self.active_endpoint()?.report_calls(report).await
    }

    /// Counters since the client was built. The clients of a shared agent have them in common.
    pub fn metrics(&self) -> &Metrics {
        match &self.0.source {
            Source::Own(state) => &state.counters,
            Source::Shared(subscription) => subscription.counters(),
        }
    }

    /// Counters and the state of bundle and tokens in the text format of Prometheus, without
    /// secrets. Serve it with the content type `text/plain; version=0.0.4`.
    pub fn prometheus(&self) -> String {
        metrics::render(self.metrics(), &self.snapshot())
    }
}

fn report_about(
    provider: &str,
    credential_key: &str,
    generation: Generation,
) -> ReportTokenRequest {
    ReportTokenRequest {
        provider: provider.to_owned(),
        credential_key: credential_key.to_owned(),
        generation: generation.0,
        ..Default::default()
    }
}

impl fmt::Debug for Client {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Client")
            .field("snapshot", &self.snapshot())
            .finish_non_exhaustive()
    }
}

/// A subscription to changes of the bundle.
#[derive(Clone, Debug)]
pub struct Changes {
    source: Source,
    progress: watch::Receiver<ReaderNotifications>,
    /// The last change that this subscription has returned.
    version: u64,
    /// A shared agent announces changes of tokens only while this exists.
    _listener: Option<Arc<()>>,
}

impl Changes {
    /// Waits until the content of the bundle changes, and returns the newest snapshot. Expiry of a
    /// value is not a change: check the value when you use it.
    ///
    /// Cancel safe: a change is not lost if the future is dropped.
    ///
    /// # Errors
    /// [`Error::Closed`] when the client was dropped.
    pub async fn changed(&mut self) -> Result<Arc<Snapshot>, Error> {
        let version = self.version;
        let now = self
            .progress
            .wait_for(|progress| progress.version != version)
            .await
            .map_err(|_| Error::Closed)?
            .version;
        self.version = now;
        Ok(self.source.snapshot())
    }
}
