//! A token bucket that limits how fast credentials with expired tokens are *offered*: passed to
//! another replica because this one cannot reach their issuer (see `failover`).
//!
//! Each offer is a replicated write. Without a limit, an issuer that is down for everyone would
//! cause so many that they take the cluster's capacity away from the credentials of healthy
//! issuers.

use std::collections::BTreeMap;
use std::sync::{Arc, Mutex, PoisonError};
use std::time::Duration;

use tokio::sync::Mutex as FairMutex;
use tokio::time::{Instant, sleep};

/// The interval between the offers of one backlog, once its burst is used up.
const INTERVAL: Duration = Duration::from_millis(100);

/// The number of offers that need not wait.
const BURST: u32 = 100;

/// Identifies a line of waiting credentials. Each line has its own limit.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct Backlog {
    pub(crate) token_url: String,
    /// Whether their requests would only keep an unused grant from expiring. There can be very
    /// many, so they wait apart.
    pub(crate) is_keep_alive: bool,
}

/// For each backlog, the time at which its whole burst is available again.
#[derive(Default)]
pub(crate) struct OfferPacer(Mutex<BTreeMap<Backlog, Arc<FairMutex<Instant>>>>);

impl OfferPacer {
    /// Waits until the next credential of `backlog` may be offered. A wait that is cancelled uses
    /// no turn.
    pub(crate) async fn turn(&self, backlog: Backlog) {
        let line = self.line(backlog);
        let mut refilled_at = line.lock().await;

        // Each offer delays the refill by one interval. An offer has to wait only if the refill is
        // then more than a whole burst away.
        let now = Instant::now();
        let next = (*refilled_at).max(now) + INTERVAL;
        let wait = (next - now).saturating_sub(INTERVAL * BURST);
        if !wait.is_zero() {
            sleep(wait).await;
        }
        *refilled_at = next;
    }

    fn line(&self, backlog: Backlog) -> Arc<FairMutex<Instant>> {
        let mut lines = self.0.lock().unwrap_or_else(PoisonError::into_inner);
        if let Some(line) = lines.get(&backlog) {
            return Arc::clone(line);
        }

        // Forget the lines in which nobody waits, once their burst is fully available again.
        let now = Instant::now();
        lines.retain(|_, line| Arc::get_mut(line).is_none_or(|unused| *unused.get_mut() > now));

        let line = Arc::new(FairMutex::new(now));
        lines.insert(backlog, Arc::clone(&line));
        line
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    async fn time_for(pacer: &OfferPacer, token_url: &str, offers: u32) -> Duration {
        let began = Instant::now();
        for _ in 0..offers {
            pacer
                .turn(Backlog {
                    token_url: token_url.to_owned(),
                    is_keep_alive: false,
                })
                .await;
        }
        began.elapsed()
    }

    #[tokio::test(start_paused = true)]
    async fn only_a_large_backlog_waits_and_it_delays_no_other_issuer() {
        let pacer = OfferPacer::default();

        assert_eq!(time_for(&pacer, "a", 100).await, Duration::ZERO);
        assert_eq!(time_for(&pacer, "b", 100).await, Duration::ZERO);
        assert_eq!(time_for(&pacer, "a", 50).await, Duration::from_secs(5));

        sleep(Duration::from_secs(60)).await;
        assert_eq!(time_for(&pacer, "a", 110).await, Duration::from_secs(1));
    }
}
