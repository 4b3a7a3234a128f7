//! Resolves the host names of endpoints periodically.

use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;

use evermint_runtime::catch_panic;
use tokio::sync::{Notify, watch};
use tokio::time::{sleep, timeout};

use crate::follow::jitter::Jitter;
use crate::follow::resolve::Resolve;
use crate::metrics::Metrics;
use crate::names;

/// The addresses of each endpoint, in the order of the endpoints.
pub(crate) type Addresses = Vec<Vec<SocketAddr>>;

/// Minimum interval between lookups of one name.
const INTERVAL_MIN: Duration = Duration::from_secs(1);
/// Maximum number of addresses used for one name.
const ADDRESSES_MAX: usize = 64;

/// Resolves the host of one endpoint periodically.
pub(crate) struct PeriodicLookup {
    /// Index in the list of endpoints.
    pub(crate) url: usize,
    pub(crate) host: String,
    pub(crate) port: u16,
    pub(crate) every: Duration,
    pub(crate) resolver: Arc<dyn Resolve>,
    /// Requests a lookup before the interval ends.
    pub(crate) wanted: Arc<Notify>,
    pub(crate) addresses: watch::Sender<Addresses>,
    pub(crate) counters: Metrics,
    pub(crate) jitter: Jitter,
}

impl PeriodicLookup {
    /// Runs until the task is aborted.
    pub(crate) async fn run(mut self) {
        while catch_panic("DNS lookups", self.keep_looking_up())
            .await
            .is_none()
        {}
    }

    async fn keep_looking_up(&mut self) {
        loop {
            self.look_up().await;

            // An early lookup can be requested only after the minimum interval.
            let every = self.jitter.interval(self.every);
            sleep(INTERVAL_MIN.min(every)).await;
            tokio::select! {
                () = sleep(every.saturating_sub(INTERVAL_MIN)) => {}
                () = self.wanted.notified() => {}
            }
        }
    }

    /// Resolves the name once. After a failure, the previous addresses stay in use.
    async fn look_up(&self) {
        let answer = timeout(
            evermint_net::dns::TIMEOUT,
            self.resolver.resolve(&self.host, self.port),
        )
        .await;
        let cause = match answer {
            Ok(Ok(found)) if !found.is_empty() => {
                self.counters.resolutions.inc();
                self.publish(found);
                return;
            }
            Ok(Ok(_)) => "the name has no address".to_owned(),
            Ok(Err(error)) => error.to_string(),
            Err(_) => "the DNS lookup timed out".to_owned(),
        };
        self.counters.resolutions_failed.inc();
        tracing::warn!(
            { names::HOST } = self.host,
            { names::CAUSE } = cause,
            "cannot resolve the name of an endpoint"
        );
    }

    /// Passes the addresses to the driver, and wakes it only if they have changed.
    fn publish(&self, mut found: Vec<SocketAddr>) {
        found.sort_unstable();
        found.dedup();
        found.truncate(ADDRESSES_MAX);
        self.addresses.send_if_modified(|addresses| {
            let known = &mut addresses[self.url];
            let changed = *known != found;
            *known = found;
            changed
        });
    }
}
