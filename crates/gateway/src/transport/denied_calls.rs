//! Collects denied calls for the audit trail.
//!
//! After a burst, a replica writes one record each minute on average; the others keep counting.
//! Half of the burst is reserved for calls that have no recent record, so that a caller who keeps
//! failing cannot hide other callers.

use std::collections::BTreeMap;
use std::sync::Mutex;
use std::time::Duration;

use evermint_core::audit::{Origin, REFUSED_MAX, RefusedCalls};
use evermint_core::time::UnixMs;
use evermint_metrics::IntCounterVec;
use evermint_proto::reason::Reason;
use evermint_protocol::denied_calls::DeniedCallGroups;
use evermint_runtime::lock;
use tokio::time::Instant;
use tonic::Code;

use crate::auth::policy::FOLLOW_PATH;
use crate::metrics::Metrics;
use crate::operations::Operations;

/// How often collected records are written.
const RECORD_EVERY: Duration = Duration::from_secs(2);

/// Maximum number of records that are written at once.
const BURST: u32 = REFUSED_MAX as u32;

/// How long one written record counts against the burst.
const BURST_RECOVERY_TIME: Duration = Duration::from_secs(60);

/// The part of the burst that only calls without a recent record may use.
const RESERVE: usize = REFUSED_MAX / 2;

/// How long a written record counts as recent.
const RECENT_FOR: Duration = Duration::from_secs(3_600);

/// The beginning of the methods with which agents read bundles.
const BUNDLE_METHODS: &str = "/evermint.v1.Bundles/";

type Record = (Origin, RefusedCalls<UnixMs>);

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

        // This is how an agent learns that a task has ended. Its token was genuine, and the
        // deletion has its own record.
        let is_of_agent = method.starts_with(BUNDLE_METHODS) || method == FOLLOW_PATH;
        if is_of_agent && reason == Reason::TokenUnknown.as_str() {
            return;
        }

        let call = RefusedCalls {
            method: method.to_owned(),
            reason: reason.to_owned(),
            count: 1,
            since: now,
        };
        lock(&self.waiting).add(by, call);
    }

    /// Writes the collected records to the audit trail. Never returns.
    pub(crate) async fn record(&self, operations: &Operations) {
        let mut allowance = Allowance::new(Instant::now());
        loop {
            tokio::time::sleep(RECORD_EVERY).await;
            let taken = allowance.take(&mut lock(&self.waiting), Instant::now());
            if taken.is_empty() {
                continue;
            }
            match operations.record_denied_calls(taken.clone()).await {
                Ok(()) => allowance.spend(&taken, Instant::now()),
                Err(error) => {
                    tracing::debug!(%error, "cannot record denied calls yet");
                    for (by, calls) in taken {
                        lock(&self.waiting).add(by, calls);
                    }
                }
            }
        }
    }
}

/// How many records may be written now: at most a burst, which recovers over time.
struct Allowance {
    left: u32,
    since: Instant,
    /// When each caller, method and reason last got a record. The rate of records bounds its size.
    recent: BTreeMap<(Origin, String, String), Instant>,
}

impl Allowance {
    fn new(now: Instant) -> Self {
        Self {
            left: BURST,
            since: now,
            recent: BTreeMap::new(),
        }
    }

    /// Removes the records that may be written now from `waiting`.
    fn take(&mut self, waiting: &mut DeniedCallGroups, now: Instant) -> Vec<Record> {
        self.recent
            .retain(|_, written| now.duration_since(*written) < RECENT_FOR);
        let left = self.left(now);

        let (mut repeated, mut taken): (Vec<_>, Vec<_>) = waiting
            .take(usize::MAX)
            .into_iter()
            .partition(|record| self.recent.contains_key(&record_key(record)));
        let mut postponed = taken.split_off(left.min(taken.len()));
        let spare = (left - taken.len()).saturating_sub(RESERVE);
        postponed.extend(repeated.split_off(spare.min(repeated.len())));
        taken.extend(repeated);

        for (by, calls) in postponed {
            waiting.add(by, calls);
        }
        taken
    }

    /// Refills the allowance for the time that has passed, and returns it.
    fn left(&mut self, now: Instant) -> usize {
        while self.left < BURST && now.duration_since(self.since) >= BURST_RECOVERY_TIME {
            self.left += 1;
            self.since += BURST_RECOVERY_TIME;
        }
        if self.left == BURST {
            self.since = now;
        }
        self.left as usize
    }

    /// Charges the records that were written, and remembers them as recent.
    fn spend(&mut self, written: &[Record], now: Instant) {
        self.left = self
            .left
            .saturating_sub(u32::try_from(written.len()).unwrap_or(u32::MAX));
        self.recent
            .extend(written.iter().map(|record| (record_key(record), now)));
    }
}

/// The caller, method and reason, by which calls are counted together.
fn record_key((by, calls): &Record) -> (Origin, String, String) {
    (by.clone(), calls.method.clone(), calls.reason.clone())
}

#[cfg(test)]
mod tests {
    use evermint_core::id::ReplicaId;

    use super::*;

    struct Recorder {
        allowance: Allowance,
        waiting: DeniedCallGroups,
        now: Instant,
    }

    impl Recorder {
        fn new() -> Self {
            let now = Instant::now();
            Self {
                allowance: Allowance::new(now),
                waiting: DeniedCallGroups::default(),
                now,
            }
        }

        fn refuse(&mut self, who: &str, count: u64) {
            let by = Origin {
                who: who.to_owned(),
                name: String::new(),
                from: String::new(),
                replica: ReplicaId(1),
                login: Default::default(),
            };
            let calls = RefusedCalls {
                method: "/m".to_owned(),
                reason: "denied".to_owned(),
                count,
                since: UnixMs(0),
            };
            self.waiting.add(by, calls);
        }

        /// Writes what is allowed, and lets `pause` pass. Returns the callers.
        fn record(&mut self, pause: Duration) -> Vec<String> {
            let taken = self.allowance.take(&mut self.waiting, self.now);
            self.allowance.spend(&taken, self.now);
            self.now += pause;
            taken.into_iter().map(|(by, _)| by.who).collect()
        }
    }

    #[test]
    fn no_flood_records_more_than_a_burst_and_one_a_minute() {
        let mut recorder = Recorder::new();
        let mut recorded = 0;
        for round in 0..24 * 60 * 2 {
            for caller in 0..BURST {
                recorder.refuse(&format!("{round}-{caller}"), 1);
            }
            recorded += recorder.record(BURST_RECOVERY_TIME / 2).len();
        }
        assert_eq!(recorded, BURST as usize + 24 * 60 - 1);
    }

    #[test]
    fn a_caller_who_keeps_failing_does_not_hide_another_one() {
        let mut recorder = Recorder::new();
        for _ in 0..1_000 {
            recorder.refuse("noisy", 50);
            recorder.record(RECORD_EVERY);
        }

        recorder.refuse("noisy", 50);
        recorder.refuse("intruder", 1);
        assert_eq!(recorder.record(RECORD_EVERY), ["intruder"]);
    }
}
