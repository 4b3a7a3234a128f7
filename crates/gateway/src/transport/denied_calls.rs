//! Collects denied calls for the audit trail.
//!
//! After a burst, a replica writes one record each minute on average; the others keep counting.

use std::sync::{Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use evermint_core::audit::{Origin, REFUSED_MAX, RefusedCalls};
use evermint_core::time::UnixMs;
use evermint_metrics::IntCounterVec;
use evermint_protocol::denied_calls::DeniedCallGroups;
use tokio::time::Instant;
use tonic::Code;

use crate::metrics::Metrics;
use crate::operations::Operations;

/// How often collected records are written.
const RECORD_EVERY: Duration = Duration::from_secs(2);

/// Most records that are written at once.
const BURST: u32 = REFUSED_MAX as u32;

/// How long one written record counts against the burst.
const RECOVERY: Duration = Duration::from_secs(60);

/// The calls that are not written yet.
pub(crate) struct DeniedCalls {
    waiting: Mutex<DeniedCallGroups>,
    total: IntCounterVec,
}

/// Whether a call with this code was denied because of its caller or a limit.
pub(crate) fn is_denied(code: Code) -> bool {
    matches!(
        code,
        Code::Unauthenticated | Code::PermissionDenied | Code::ResourceExhausted
    )
}

impl DeniedCalls {
    pub(crate) fn new(metrics: &Metrics) -> Self {
        Self {
            waiting: Mutex::default(),
            total: metrics.denied_calls.clone(),
        }
    }

    /// Counts a denied call.
    pub(crate) fn count(&self, by: Origin, method: &str, reason: &str, now: UnixMs) {
        self.total.with_label_values(&[reason]).inc();
        let call = RefusedCalls {
            method: method.to_owned(),
            reason: reason.to_owned(),
            count: 1,
            since: now,
        };
        self.lock().add(by, call);
    }

    /// Writes the collected records to the audit trail. Never returns.
    pub(crate) async fn record(&self, operations: &Operations) {
        let mut allowance = Allowance::new(Instant::now());
        loop {
            tokio::time::sleep(RECORD_EVERY).await;
            let taken = self.lock().take(allowance.left(Instant::now()));
            if taken.is_empty() {
                continue;
            }
            match operations.record_denied_calls(taken.clone()).await {
                Ok(()) => allowance.spend(taken.len()),
                Err(error) => {
                    tracing::debug!(%error, "cannot record denied calls yet");
                    for (by, calls) in taken {
                        self.lock().add(by, calls);
                    }
                }
            }
        }
    }

    fn lock(&self) -> MutexGuard<'_, DeniedCallGroups> {
        self.waiting.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

/// How many records may be written now: at most a burst, which recovers over time.
struct Allowance {
    left: u32,
    since: Instant,
}

impl Allowance {
    fn new(now: Instant) -> Self {
        Self {
            left: BURST,
            since: now,
        }
    }

    fn left(&mut self, now: Instant) -> usize {
        while self.left < BURST && now.duration_since(self.since) >= RECOVERY {
            self.left += 1;
            self.since += RECOVERY;
        }
        if self.left == BURST {
            self.since = now;
        }
        self.left as usize
    }

    fn spend(&mut self, kinds: usize) {
        self.left = self
            .left
            .saturating_sub(u32::try_from(kinds).unwrap_or(u32::MAX));
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn no_flood_records_more_than_a_burst_and_one_a_minute() {
        let start = Instant::now();
        let mut allowance = Allowance::new(start);
        let mut recorded = 0;
        for second in 0..24 * 3_600_u64 {
            let left = allowance.left(start + Duration::from_secs(second));
            allowance.spend(left);
            recorded += left;
        }
        assert_eq!(recorded, BURST as usize + 24 * 60 - 1);
    }
}
