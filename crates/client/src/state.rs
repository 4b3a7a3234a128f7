//! The state that a client's background task, the *driver*, shares with the `Client` handles
//! through which a program reads its tokens.

use std::sync::Arc;

use arc_swap::{ArcSwap, ArcSwapOption};

use crate::bundle::snapshot::Snapshot;
use crate::error::PermanentError;
use crate::follow::report::ActiveEndpoint;
use crate::metrics::Metrics;

/// Written by the driver only; reads never wait.
#[derive(Debug)]
pub(crate) struct ClientState {
    pub(crate) snapshot: ArcSwap<Snapshot>,
    pub(crate) counters: Metrics,
    /// `None` before the first update.
    pub(crate) active_endpoint: ArcSwapOption<ActiveEndpoint>,
}

impl ClientState {
    pub(crate) fn new(empty: Snapshot) -> Self {
        Self {
            snapshot: ArcSwap::from_pointee(empty),
            counters: Metrics::default(),
            active_endpoint: ArcSwapOption::empty(),
        }
    }

    pub(crate) fn snapshot(&self) -> Arc<Snapshot> {
        self.snapshot.load_full()
    }
}

/// Notifications for waiting readers.
#[derive(Clone, Debug, Default)]
pub(crate) struct ReaderNotifications {
    /// Number of content changes.
    pub(crate) version: u64,
    /// Number of rounds in which no endpoint served and one refused.
    pub(crate) refusals: u64,
    /// The newest of these refusals.
    pub(crate) refusal: Option<PermanentError>,
}
