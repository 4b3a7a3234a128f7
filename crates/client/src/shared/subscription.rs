//! One sandbox of a shared agent. Its bundle is assembled when it is read, and dropped soon after.

use std::collections::HashMap;
use std::fmt;
use std::sync::{Arc, Mutex, Weak};
use std::time::Duration;

use evermint_assembly::{SECRET_MAX, assemble};
use evermint_core::cluster_ca::sha256;
use evermint_core::id::Position;
use evermint_core::secret::Secret;
use evermint_proto::v1;
use evermint_runtime::lock;
use prost::Message as _;
use tokio::sync::{OnceCell, mpsc, watch};
use tokio::time::{Instant, sleep_until};

use super::AgentConnection;
use super::store::{Encoded, SubscriptionId, View};
use crate::bundle::cache::CachedBundle;
use crate::bundle::content::BundleContent;
use crate::bundle::server_clock::ServerClock;
use crate::bundle::snapshot::Snapshot;
use crate::error::Error;
use crate::follow::report::{ActiveEndpoint, Report};
use crate::metrics::Metrics;
use crate::names;
use crate::state::ReaderNotifications;

/// For this long, the answer to a report also serves the other sandboxes that have the same token.
const REPORT_AGE_MAX: Duration = Duration::from_millis(200);

/// How long an assembled bundle is kept.
const BUNDLE_AGE_MAX: Duration = Duration::from_secs(2);

/// When a sandbox's bundle was assembled.
pub(super) type Assembled = (Instant, Weak<Mutex<LastRead>>);

/// By a digest of the report and its token.
pub(super) type RecentReports =
    HashMap<[u8; 32], (Instant, Arc<OnceCell<(Report, Option<String>)>>)>;

/// It unsubscribes when it is dropped.
pub(crate) struct Subscription {
    agent: AgentConnection,
    id: SubscriptionId,
    secret: Arc<Secret>,
    progress: watch::Receiver<ReaderNotifications>,
    /// Lock it before the store.
    last_read: Arc<Mutex<LastRead>>,
}

pub(super) struct LastRead {
    /// The store's epoch for which `snapshot` is right; `None` if that has only the placeholders.
    epoch: Option<u64>,
    /// What the snapshot was assembled from.
    source: Option<(View, ServerClock)>,
    snapshot: Arc<Snapshot>,
}

/// Drops each assembled bundle after a while, because it is several times as large as its own parts.
pub(super) async fn drop_bundles(mut assembled: mpsc::UnboundedReceiver<Assembled>) {
    while let Some((at, last_read)) = assembled.recv().await {
        sleep_until(at + BUNDLE_AGE_MAX).await;
        if let Some(last_read) = last_read.upgrade() {
            let mut last = lock(&last_read);
            if last.source.is_some() {
                (last.epoch, last.snapshot) = (None, Arc::new(last.snapshot.without_bundle()));
            }
        }
    }
}

impl Subscription {
    pub(super) fn start(
        agent: AgentConnection,
        secret: Secret,
    ) -> (Self, watch::Receiver<ReaderNotifications>) {
        // A longer one is wrong anyway, and would end the stream of all sandboxes.
        let secret = secret.expose();
        let secret = Arc::new(Secret::new(&secret[..secret.len().min(SECRET_MAX)]));
        let (announcer, progress) = watch::channel(ReaderNotifications::default());
        let id = agent.hub.write().subscribe(Arc::clone(&secret), announcer);

        let last_read = LastRead {
            epoch: None,
            source: None,
            snapshot: Arc::new(agent.hub.settings.empty_snapshot()),
        };
        let subscription = Self {
            agent,
            id,
            secret,
            progress: progress.clone(),
            last_read: Arc::new(Mutex::new(last_read)),
        };
        (subscription, progress)
    }

    pub(crate) fn snapshot(&self) -> Arc<Snapshot> {
        let mut last = lock(&self.last_read);
        let found = {
            let store = self.agent.hub.read();
            if last.epoch.replace(store.epoch) == Some(store.epoch) {
                return Arc::clone(&last.snapshot);
            }
            store.view(self.id).zip(store.clock)
        };

        if let Some(source) = found {
            self.read(&mut last, source);
        } else if let Some(source) = last.source.clone() {
            // The end keeps some of the last bundle.
            self.read(&mut last, source);
            let cause = self
                .progress
                .borrow()
                .refusal
                .clone()
                .map_or_default(|why| why.message);
            (last.source, last.snapshot) = (None, Arc::new(last.snapshot.ended_by(&cause)));
        }
        Arc::clone(&last.snapshot)
    }

    fn read(&self, last: &mut LastRead, (view, clock): (View, ServerClock)) {
        let hub = &self.agent.hub;
        let is_unchanged = last.source.as_ref().is_some_and(|(before, _)| {
            before.pieces.len() == view.pieces.len()
                && before
                    .pieces
                    .iter()
                    .zip(&view.pieces)
                    .all(|(a, b)| Arc::ptr_eq(a, b))
        });
        let content = match last.snapshot.held() {
            Some(held) if is_unchanged => Some(Arc::clone(&held.content)),
            Some(_) => self.assemble(&view.pieces),
            None => {
                // The task lives as long as any subscription.
                drop(
                    hub.assembled
                        .send((Instant::now(), Arc::downgrade(&self.last_read))),
                );
                self.assemble(&view.pieces)
            }
        };

        let now = hub.settings.clock.read().boot;
        let held = content.map(|content| CachedBundle {
            generation: Position(content.bundle.generation),
            content,
            clock,
            server_time: clock.at(now),
            fresh_as_of: clock.at(now).minus(view.as_of.staleness(now)),
        });
        (last.source, last.snapshot) = (Some((view, clock)), Arc::new(last.snapshot.updated(held)));
    }

    /// `None` if a piece cannot be decoded.
    fn assemble(&self, pieces: &[Encoded]) -> Option<Arc<BundleContent>> {
        let (head, parts) = pieces.split_first()?;
        let parts = parts
            .iter()
            .map(|part| v1::BundlePart::decode(part.expose()));
        let decoded = v1::Bundle::decode(head.expose())
            .and_then(|head| Ok(assemble(head, parts.collect::<Result<Vec<_>, _>>()?)))
            .inspect_err(
                |error| tracing::error!({ names::CAUSE } = %error, "cannot read a bundle"),
            );
        let enforcement = self.agent.hub.settings.enforcement;
        Some(Arc::new(BundleContent::new(decoded.ok()?, enforcement)))
    }

    pub(crate) fn listen(&self) -> Arc<()> {
        self.agent.hub.write().listen(self.id)
    }

    pub(crate) fn counters(&self) -> &Metrics {
        &self.agent.hub.counters
    }

    pub(crate) fn endpoint(&self) -> Option<ActiveEndpoint> {
        self.agent.hub.endpoint(Arc::clone(&self.secret))
    }

    /// Sends a report, unless another sandbox has just sent the same about the same token.
    pub(crate) async fn report_once(
        &self,
        endpoint: &ActiveEndpoint,
        request: v1::ReportTokenRequest,
    ) -> Result<(Report, Option<String>), Error> {
        let snapshot = self.snapshot();
        let credential = snapshot
            .credentials()
            .find(|c| c.provider() == request.provider && c.key() == request.credential_key);
        let token = credential.map(|c| c.token());
        let token = token.filter(|t| t.generation().is_some_and(|g| g.0 == request.generation));
        let Some(value) = token.and_then(|token| token.value()) else {
            return endpoint.report(request).await;
        };

        let key = sha256(&[&sha256(value.expose())[..], &request.encode_to_vec()].concat());
        let answer = {
            let mut recent = lock(&self.agent.hub.recent_reports);
            recent.retain(|_, (at, answer)| {
                at.elapsed() < REPORT_AGE_MAX || Arc::strong_count(answer) > 1
            });
            let (_, answer) = recent
                .entry(key)
                .or_insert_with(|| (Instant::now(), Arc::default()));
            Arc::clone(answer)
        };
        answer
            .get_or_try_init(|| endpoint.report(request))
            .await
            .cloned()
    }
}

impl Drop for Subscription {
    fn drop(&mut self) {
        self.agent.hub.write().unsubscribe(self.id, None);
    }
}

impl fmt::Debug for Subscription {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Subscription")
            .field("id", &self.id)
            .finish_non_exhaustive()
    }
}
