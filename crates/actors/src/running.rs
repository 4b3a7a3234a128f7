//! Counts the mints that are waiting for an issuer, so that a replica that stops does not cut them
//! off.

use std::time::Duration;

use tokio::sync::watch;
use tokio::time::timeout;

#[derive(Default)]
pub(crate) struct RunningMints(watch::Sender<usize>);

/// Counts as one running mint until it is dropped.
pub(crate) struct RunningMint<'a>(&'a RunningMints);

impl RunningMints {
    pub(crate) fn enter(&self) -> RunningMint<'_> {
        self.0.send_modify(|count| *count += 1);
        RunningMint(self)
    }

    /// Waits until no mint has been running for `period`.
    pub(crate) async fn idle_for(&self, period: Duration) {
        let mut count = self.0.subscribe();
        loop {
            // The sender outlives both waits, so they cannot fail.
            drop(count.wait_for(|count| *count == 0).await);
            if timeout(period, count.changed()).await.is_err() {
                return;
            }
        }
    }
}

impl Drop for RunningMint<'_> {
    fn drop(&mut self) {
        self.0.0.send_modify(|count| *count -= 1);
    }
}
