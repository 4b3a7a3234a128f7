//! Decides how fast waiting credentials are *offered*: passed to another replica because this one
//! cannot reach their issuer (see `failover`).
//!
//! Each offer is a replicated write, and helps only if another replica can mint. A replica finds
//! that out from the log, which has the mints of all. Until it sees one, the issuer may be down for
//! everybody, so only a few credentials move as *scouts*. As soon as one mint succeeds, the others
//! follow.

use std::collections::BTreeMap;
use std::sync::{Arc, Mutex};
use std::time::Duration;

use evermint_core::credential::Credential;
use evermint_core::id::{ReplicaId, Workspace};
use evermint_core::requester::Requester;
use evermint_core::time::UnixMs;
use evermint_runtime::lock;
use tokio::sync::{Mutex as FairMutex, Notify};
use tokio::time::{Instant, sleep, sleep_until};

/// The number of offers that a [`TokenBucket`] allows without a wait.
const BURST: u32 = 100;

/// The interval between scouts, once their burst is used up.
const SCOUT_INTERVAL: Duration = Duration::from_secs(2);

/// The same for credentials that no reader and no valid token makes urgent, while another replica
/// can mint. Without a limit, they would take the log's capacity from healthy issuers.
const BACKLOG_INTERVAL: Duration = Duration::from_millis(100);

/// A mint after this long without any may mean that an outage has ended for all replicas.
const SILENCE: Duration = Duration::from_secs(10);

/// How long offers then wait for this replica's own probe.
const PROBE_TIME: Duration = Duration::from_secs(2);

/// How long a replica's failure counts as evidence that it cannot mint.
const FAILURE_AGE_MAX: Duration = Duration::from_secs(60);

/// The credentials that an outage holds back together.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
struct Affected {
    token_url: String,
    /// `None` for all OAuth apps at this endpoint.
    app: Option<(Workspace, u64)>,
}

impl Affected {
    fn with(credential: &Credential, is_of_one_app: bool) -> Option<Self> {
        let config = &credential.refresh.as_ref()?.config;
        let requester = Requester::new(credential, config);
        Some(Self {
            token_url: config.token_url.clone(),
            app: is_of_one_app.then_some((requester.workspace, requester.app)),
        })
    }
}

/// The offers of this replica, by outage.
#[derive(Default)]
pub(crate) struct OfferPacer(Mutex<BTreeMap<Affected, Arc<OfferLine>>>);

impl OfferPacer {
    /// The line in which a credential waits for its offer; `None` if it has no refresh.
    pub(crate) fn line(
        &self,
        credential: &Credential,
        is_of_one_app: bool,
    ) -> Option<Arc<OfferLine>> {
        let affected = Affected::with(credential, is_of_one_app)?;
        Some(Arc::clone(lock(&self.0).entry(affected).or_default()))
    }

    /// Learns from a credential that has changed at `now`: whether some replica has minted it, and
    /// which ones have failed.
    pub(crate) fn note_change(&self, credential: &Credential, is_minted: bool, now: UnixMs) {
        if !is_minted && credential.failover.is_none() {
            return;
        }
        let lines = lock(&self.0);
        if lines.is_empty() {
            return;
        }
        for is_of_one_app in [true, false] {
            let affected = Affected::with(credential, is_of_one_app);
            match affected.and_then(|affected| lines.get(&affected)) {
                Some(line) if is_minted => line.note_mint(now),
                Some(line) => line.note_failures(credential),
                None => {}
            }
        }
    }

    /// Forgets the lines in which nobody waits, once their scouts' burst is available again.
    pub(crate) fn prune(&self) {
        lock(&self.0).retain(|_, line| Arc::strong_count(line) > 1 || !line.scouts.is_full());
    }
}

/// The offers of one outage.
#[derive(Default)]
pub(crate) struct OfferLine {
    scouts: TokenBucket,
    backlog: TokenBucket,
    minted: Notify,
    streak: Mutex<Option<Streak>>,
    /// The last known failure of each replica.
    failed_at: Mutex<BTreeMap<ReplicaId, UnixMs>>,
}

/// Successful mints without a [`SILENCE`] between them.
#[derive(Clone, Copy)]
struct Streak {
    first_at: UnixMs,
    last_at: UnixMs,
    /// When the first probe of this replica should have a result.
    probed_by: Instant,
    /// Whether this replica has tested the issuer again since the first one.
    has_probed: bool,
}

impl OfferLine {
    /// Waits until a credential may be offered. Calls `probe` if this replica should first test
    /// whether it can mint again itself.
    pub(crate) async fn turn(&self, is_urgent: bool, probe: impl FnOnce()) {
        tokio::select! {
            biased;
            () = self.scouts.take(SCOUT_INTERVAL) => return,
            () = self.minted.notified() => {}
        }

        // At the end of an outage, one replica is the first to notice. The others must not pass
        // their whole queues to it.
        let streak = lock(&self.streak).as_mut().map(|streak| {
            let before = *streak;
            streak.has_probed = true;
            before
        });
        if let Some(streak) = streak {
            if !streak.has_probed {
                probe();
            }
            sleep_until(streak.probed_by).await;
        }

        if !is_urgent {
            self.backlog.take(BACKLOG_INTERVAL).await;
        }
    }

    /// Waits until mints have begun again after `time`.
    pub(crate) async fn resumed_after(&self, time: UnixMs) {
        loop {
            let minted = self.minted.notified();
            if lock(&self.streak).is_some_and(|streak| streak.first_at > time) {
                return;
            }
            minted.await;
        }
    }

    /// Whether each of the `replicas` has failed recently, and none has minted since.
    pub(crate) fn have_failed(
        &self,
        mut replicas: impl Iterator<Item = ReplicaId>,
        now: UnixMs,
    ) -> bool {
        let minted_at = lock(&self.streak).map(|streak| streak.last_at);
        let since = now
            .minus(FAILURE_AGE_MAX)
            .max(minted_at.unwrap_or_default());
        let failed_at = lock(&self.failed_at);
        replicas.all(|replica| failed_at.get(&replica).is_some_and(|at| *at > since))
    }

    fn note_failures(&self, credential: &Credential) {
        let mut failed_at = lock(&self.failed_at);
        for (replica, attempt) in credential.failover.iter().flat_map(|f| &f.failed) {
            let latest = failed_at.entry(*replica).or_default();
            *latest = attempt.at.max(*latest);
        }
    }

    fn note_mint(&self, now: UnixMs) {
        let mut streak = lock(&self.streak);
        *streak = Some(match *streak {
            Some(streak) if now.since(streak.last_at) < SILENCE => Streak {
                last_at: now,
                ..streak
            },
            Some(_) | None => Streak {
                first_at: now,
                last_at: now,
                probed_by: Instant::now() + PROBE_TIME,
                has_probed: false,
            },
        });
        drop(streak);
        self.minted.notify_waiters();
    }
}

/// Stores the time at which its whole [`BURST`] is available again.
#[derive(Default)]
struct TokenBucket(FairMutex<Option<Instant>>);

impl TokenBucket {
    /// Waits for a token. A wait that is cancelled uses none.
    async fn take(&self, interval: Duration) {
        let mut full_at = self.0.lock().await;

        // Each offer delays the refill by one interval. An offer has to wait only if the refill is
        // then more than a whole burst away.
        let now = Instant::now();
        let next = full_at.map_or(now, |at| at.max(now)) + interval;
        let wait = (next - now).saturating_sub(interval * BURST);
        if !wait.is_zero() {
            sleep(wait).await;
        }
        *full_at = Some(next);
    }

    fn is_full(&self) -> bool {
        let full_at = self.0.try_lock();
        full_at.is_ok_and(|full_at| full_at.is_none_or(|at| at <= Instant::now()))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    async fn time_for(bucket: &TokenBucket, offers: u32) -> Duration {
        let began = Instant::now();
        for _ in 0..offers {
            bucket.take(BACKLOG_INTERVAL).await;
        }
        began.elapsed()
    }

    #[tokio::test(start_paused = true)]
    async fn only_offers_beyond_the_burst_wait() {
        let bucket = TokenBucket::default();

        assert_eq!(time_for(&bucket, 100).await, Duration::ZERO);
        assert_eq!(time_for(&bucket, 50).await, Duration::from_secs(5));

        sleep(Duration::from_secs(60)).await;
        assert!(bucket.is_full());
        assert_eq!(time_for(&bucket, 110).await, Duration::from_secs(1));
    }
}
