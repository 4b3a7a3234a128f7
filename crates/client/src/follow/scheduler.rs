//! Decides how the client gets updates of its tokens: by a stream (*watch*), or by single requests
//! (*calls*).
//!
//! A stream is preferred, because changes arrive immediately. But some proxies cut long-lived
//! streams, and the client then has to poll. An *endpoint* is one address of a gateway.
//!
//! ```text
//!            answered                 ended early without a status
//!   Call ───────────────▶ Watch ───────────────────────────────────▶ Call (suspect)
//!    ▲  third cut confirmed by an answer                              │
//!    │        ┌───────────────────────────────────────────────────────┘
//!    │        ▼
//!    └────── Poll ── after a backoff ──▶ a stream again
//!   no endpoint answers calls either
//! ```
//!
//! A stream that ends early and without a status of a gateway may have been cut by a proxy. A call
//! that is answered right afterwards suggests so. But replicas that restart or pause in quick
//! succession look the same. The client therefore tries a stream again after a second, and waits
//! longer only while the cuts go on.

use std::time::Duration;

use evermint_core::time::MonoMs;
use evermint_failpoint::{Defect, has_defect};

use crate::follow::jitter::Jitter;
use crate::timing::Timing;

/// After this number of cut streams in a row, the client polls.
const CUTS_MAX: u32 = 3;
/// How long the client polls at first. Each further cut doubles this, up to [`Timing::rewatch`].
const FIRST_REWATCH: Duration = Duration::from_secs(1);
/// The shortest polling interval that an expiring token can cause.
const EXPIRY_POLL_MIN: Duration = Duration::from_secs(1);

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum SchedulerStep {
    /// Request the bundle once.
    Call,
    /// Open a stream.
    Watch,
    /// Wait this long.
    Pause(Duration),
}

#[derive(Debug)]
pub(crate) struct Scheduler {
    state: SchedulerState,
    /// The last stream ended early without a status, and no call has followed yet.
    suspect: bool,
    /// Number of cut streams in a row.
    cuts: u32,
    timing: Timing,
    jitter: Jitter,
}

#[derive(Debug)]
enum SchedulerState {
    Call,
    Watch,
    /// Streams keep being cut: call at `next`, and try a stream again at `rewatch`.
    Poll {
        next: MonoMs,
        rewatch: MonoMs,
    },
}

impl Scheduler {
    /// Begins with a call: it works behind every proxy, and measures the cluster clock best.
    pub(crate) fn new(timing: Timing, jitter: Jitter) -> Self {
        Self {
            state: SchedulerState::Call,
            suspect: false,
            cuts: 0,
            timing,
            jitter,
        }
    }

    /// What the driver should do at `now`.
    pub(crate) fn step(&self, now: MonoMs) -> SchedulerStep {
        match self.state {
            SchedulerState::Call => SchedulerStep::Call,
            SchedulerState::Watch => SchedulerStep::Watch,
            SchedulerState::Poll { rewatch, .. } if rewatch <= now => SchedulerStep::Watch,
            SchedulerState::Poll { next, .. } if next <= now => SchedulerStep::Call,
            SchedulerState::Poll { next, rewatch } => {
                SchedulerStep::Pause(next.min(rewatch).since(now))
            }
        }
    }

    pub(crate) fn is_polling(&self) -> bool {
        matches!(self.state, SchedulerState::Poll { .. })
    }

    /// Whether the next call tests why a stream has ended early.
    pub(crate) fn suspects_proxy(&self) -> bool {
        self.suspect
    }

    /// A call succeeded. If a stream to the endpoint had just ended early, that confirms that a
    /// proxy cut it.
    pub(crate) fn answered(&mut self, now: MonoMs) {
        if self.suspect {
            self.suspect = false;
            self.cuts = self.cuts.saturating_add(1);
        }

        if self.cuts < CUTS_MAX {
            self.state = SchedulerState::Watch;
            return;
        }

        let rewatch = match self.state {
            SchedulerState::Poll { rewatch, .. } => rewatch,
            _ if has_defect(Defect::PollsSlowly) => now + self.timing.rewatch,
            SchedulerState::Call | SchedulerState::Watch => {
                let factor = 2_u32.saturating_pow(self.cuts - CUTS_MAX);
                let backoff = self.timing.rewatch.min(FIRST_REWATCH * factor);
                now + self.jitter.interval(backoff)
            }
        };
        let next = now + self.jitter.interval(self.timing.poll);
        self.state = SchedulerState::Poll { next, rewatch };
    }

    /// A token expires after `lifetime`. If the client polls, it asks for the next one in time.
    pub(crate) fn poll_before_expiry(&mut self, now: MonoMs, lifetime: Duration) {
        if let SchedulerState::Poll { next, .. } = &mut self.state
            && !has_defect(Defect::PollsSlowly)
        {
            *next = (*next).min(now + (lifetime / 2).max(EXPIRY_POLL_MIN));
        }
    }

    /// A call failed. So the endpoint itself is down, and a stream that had just ended early was
    /// not cut by a proxy.
    pub(crate) fn unanswered(&mut self) {
        if self.suspect {
            self.suspect = false;
            self.state = SchedulerState::Watch;
        }
    }

    /// A stream ended after `lifetime` without a status from a gateway. Returns whether a proxy may
    /// have cut it; the driver then tests this with a call to the same endpoint.
    pub(crate) fn cut(&mut self, lifetime: Duration) -> bool {
        if lifetime >= self.timing.stream_min_lifetime {
            self.ended(lifetime);
            false
        } else {
            self.suspect = true;
            self.state = SchedulerState::Call;
            true
        }
    }

    /// A stream ended after `lifetime` with a status from a gateway. A long-lived stream shows that
    /// streaming works.
    pub(crate) fn ended(&mut self, lifetime: Duration) {
        if lifetime >= self.timing.stream_min_lifetime {
            self.cuts = 0;
            self.state = SchedulerState::Watch;
        }
    }

    /// No endpoint is available. Earlier cuts may then have been outages too, so they are
    /// forgotten, unless the call that tests the last cut is still to come.
    pub(crate) fn unreachable(&mut self) {
        if !self.suspect {
            self.cuts = 0;
        }
        self.state = SchedulerState::Call;
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const SECOND: Duration = Duration::from_secs(1);
    const MINUTE: Duration = Duration::from_secs(60);

    fn scheduler() -> Scheduler {
        Scheduler::new(Timing::default(), Jitter::seeded(5))
    }

    /// Three streams cut, each while calls are answered.
    fn polling(at: MonoMs) -> Scheduler {
        let mut scheduler = scheduler();
        scheduler.answered(at);
        for _ in 0..3 {
            assert_eq!(scheduler.step(at), SchedulerStep::Watch);
            assert!(scheduler.cut(SECOND));
            assert_eq!(scheduler.step(at), SchedulerStep::Call);
            scheduler.answered(at);
        }
        scheduler
    }

    /// So many streams cut that the backoff has reached its limit.
    fn behind_a_proxy(at: MonoMs) -> Scheduler {
        let mut scheduler = polling(at);
        for _ in 0..100 {
            scheduler.cut(SECOND);
            scheduler.answered(at);
        }
        scheduler
    }

    #[test]
    fn a_call_comes_first_then_a_stream() {
        let mut scheduler = scheduler();
        assert_eq!(scheduler.step(MonoMs(0)), SchedulerStep::Call);
        scheduler.unanswered();
        assert_eq!(scheduler.step(MonoMs(0)), SchedulerStep::Call);
        scheduler.answered(MonoMs(0));
        assert_eq!(scheduler.step(MonoMs(0)), SchedulerStep::Watch);
    }

    #[test]
    fn three_streams_cut_while_calls_are_answered_lead_to_polling() {
        assert!(polling(MonoMs(0)).is_polling());
    }

    #[test]
    fn the_wait_for_the_next_stream_grows_only_while_the_cuts_go_on() {
        let mut at = MonoMs(0);
        let mut scheduler = polling(at);
        for seconds in [1, 2, 4, 8, 16, 32, 64, 128, 256, 300, 300] {
            let wait = SECOND * seconds;
            assert_ne!(scheduler.step(at + wait * 7 / 10), SchedulerStep::Watch);
            at = at + wait * 5 / 4;
            assert_eq!(scheduler.step(at), SchedulerStep::Watch);
            scheduler.cut(SECOND);
            scheduler.answered(at);
        }
    }

    #[test]
    fn a_token_that_expires_soon_shortens_the_polling_interval() {
        let at = MonoMs(0);
        let mut scheduler = behind_a_proxy(at);
        let usual = scheduler.step(at);
        scheduler.poll_before_expiry(at, MINUTE * 60);
        assert_eq!(scheduler.step(at), usual);
        scheduler.poll_before_expiry(at, SECOND * 12);
        assert_eq!(scheduler.step(at), SchedulerStep::Pause(SECOND * 6));
        scheduler.poll_before_expiry(at, Duration::ZERO);
        assert_eq!(scheduler.step(at), SchedulerStep::Pause(SECOND));
    }

    #[test]
    fn behind_a_proxy_the_client_polls_about_every_30_seconds() {
        let at = MonoMs(1_000);
        let mut scheduler = behind_a_proxy(at);
        let SchedulerStep::Pause(first) = scheduler.step(at) else {
            panic!("{:?}", scheduler.step(at));
        };
        assert!((SECOND * 22..SECOND * 38).contains(&first), "{first:?}");
        assert_eq!(scheduler.step(at + first), SchedulerStep::Call);
        scheduler.answered(at + first);
        assert!(matches!(
            scheduler.step(at + first),
            SchedulerStep::Pause(_)
        ));
    }

    #[test]
    fn a_stream_is_tried_again_after_a_while_and_cut_once_is_enough_then() {
        let at = MonoMs(0);
        let mut scheduler = polling(at);
        let later = at + MINUTE * 7;
        assert_eq!(scheduler.step(later), SchedulerStep::Watch);
        scheduler.cut(SECOND);
        assert_eq!(scheduler.step(later), SchedulerStep::Call);
        scheduler.answered(later);
        assert!(matches!(scheduler.step(later), SchedulerStep::Pause(_)));
    }

    #[test]
    fn a_stable_stream_clears_the_record() {
        let at = MonoMs(0);
        for cut in [true, false] {
            let mut scheduler = polling(at);
            let later = at + MINUTE * 7;
            if cut {
                assert!(!scheduler.cut(MINUTE));
            } else {
                scheduler.ended(MINUTE);
            }
            assert_eq!(scheduler.step(later), SchedulerStep::Watch);
            scheduler.cut(SECOND);
            scheduler.answered(later);
            assert_eq!(
                scheduler.step(later),
                SchedulerStep::Watch,
                "one cut is not enough again"
            );
        }
    }

    #[test]
    fn an_endpoint_that_crashes_is_no_proxy() {
        let mut scheduler = scheduler();
        scheduler.answered(MonoMs(0));
        for _ in 0..10 {
            scheduler.cut(SECOND);
            assert_eq!(scheduler.step(MonoMs(0)), SchedulerStep::Call);
            scheduler.unanswered();
            assert_eq!(scheduler.step(MonoMs(0)), SchedulerStep::Watch);
        }
    }

    #[test]
    fn a_gateways_word_is_no_cut() {
        let mut scheduler = scheduler();
        scheduler.answered(MonoMs(0));
        for _ in 0..10 {
            scheduler.ended(Duration::ZERO);
            assert_eq!(scheduler.step(MonoMs(0)), SchedulerStep::Watch);
        }
    }

    #[test]
    fn when_calls_fail_too_streams_are_tried_again() {
        let mut scheduler = polling(MonoMs(0));
        scheduler.unreachable();
        assert_eq!(scheduler.step(MonoMs(0)), SchedulerStep::Call);
        scheduler.answered(MonoMs(0));
        assert_eq!(scheduler.step(MonoMs(0)), SchedulerStep::Watch);
    }

    #[test]
    fn the_only_endpoint_behind_a_proxy_that_holds_streams_back_is_polled() {
        let mut scheduler = scheduler();
        scheduler.answered(MonoMs(0));
        for _ in 0..3 {
            assert_eq!(scheduler.step(MonoMs(0)), SchedulerStep::Watch);
            scheduler.cut(Duration::ZERO);
            // It is skipped for a moment, so there is no endpoint to ask.
            scheduler.unreachable();
            assert_eq!(scheduler.step(MonoMs(0)), SchedulerStep::Call);
            scheduler.answered(MonoMs(0));
        }
        assert!(scheduler.is_polling());
    }
}
