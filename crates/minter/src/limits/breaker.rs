//! A circuit breaker: after several failures it blocks requests for a while, then allows
//! a single one as a probe. After a success, its owner discards it.

use std::time::Duration;

use tokio::time::Instant;

/// The retry delay for other requests during a probe.
const PROBE_HINT: Duration = Duration::from_secs(1);

/// Thresholds of a circuit breaker.
#[derive(Clone, Copy, Debug)]
pub(crate) struct BreakerRules {
    /// Number of failures in a row that open the breaker.
    pub(crate) failures: u32,
    /// First backoff.
    pub(crate) backoff: Duration,
    /// Maximum backoff.
    pub(crate) backoff_max: Duration,
}

/// One circuit breaker. Time is an argument.
#[derive(Debug)]
pub(crate) struct Breaker {
    rules: BreakerRules,
    state: BreakerState,
}

#[derive(Debug)]
enum BreakerState {
    Closed {
        failures: u32,
    },
    Open {
        since: Instant,
        until: Instant,
        backoff: Duration,
    },
    Probing {
        since: Instant,
        backoff: Duration,
    },
}

/// The role of an admitted request.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum AdmittedAs {
    /// A normal request.
    Normal,
    /// The request that tests whether the issuer has recovered.
    Probe,
}

impl Breaker {
    pub(crate) fn new(rules: BreakerRules) -> Self {
        Self {
            rules,
            state: BreakerState::Closed { failures: 0 },
        }
    }

    /// Checks whether a request would be admitted.
    ///
    /// # Errors
    /// The time to wait before the next check.
    pub(crate) fn peek(&self, now: Instant) -> Result<(), Duration> {
        match self.state {
            BreakerState::Closed { .. } => Ok(()),
            BreakerState::Open { until, .. } if until <= now => Ok(()),
            BreakerState::Open { until, .. } => Err(until - now),
            BreakerState::Probing { .. } => Err(PROBE_HINT),
        }
    }

    /// Admits a request.
    ///
    /// # Errors
    /// The time to wait before the next attempt.
    pub(crate) fn enter(&mut self, now: Instant) -> Result<AdmittedAs, Duration> {
        self.peek(now)?;
        match self.state {
            BreakerState::Closed { .. } => Ok(AdmittedAs::Normal),
            BreakerState::Open { backoff, .. } | BreakerState::Probing { backoff, .. } => {
                self.state = BreakerState::Probing {
                    since: now,
                    backoff,
                };
                Ok(AdmittedAs::Probe)
            }
        }
    }

    /// Allows the next probe now. If that early probe fails, the backoff starts again without
    /// growing.
    pub(crate) fn expedite(&mut self, now: Instant) {
        if let BreakerState::Open { until, backoff, .. } = &mut self.state
            && now < *until
        {
            *until = now;
            // `failed` doubles it again.
            *backoff /= 2;
        }
    }

    /// Ends the current pause at most `pause_max` after the failure that began it.
    pub(crate) fn limit_pause(&mut self, pause_max: Duration) {
        if let BreakerState::Open { since, until, .. } = &mut self.state {
            *until = (*until).min(*since + pause_max);
        }
    }

    /// Whether requests are blocked or tested.
    pub(crate) fn is_open(&self) -> bool {
        !matches!(self.state, BreakerState::Closed { .. })
    }

    /// Whether a request is testing the issuer right now.
    pub(crate) fn is_probing(&self) -> bool {
        matches!(self.state, BreakerState::Probing { .. })
    }

    /// Whether no result of a probe is imminent: the breaker pauses, or its probe hangs.
    pub(crate) fn is_stalled(&self, now: Instant) -> bool {
        match self.state {
            BreakerState::Closed { .. } => false,
            BreakerState::Open { until, .. } => now < until,
            BreakerState::Probing { since, .. } => now - since > PROBE_HINT,
        }
    }

    /// The issuer did not answer, or answered with a server error. Returns the backoff if the
    /// breaker opened.
    pub(crate) fn failed(&mut self, now: Instant) -> Option<Duration> {
        let backoff = match &mut self.state {
            BreakerState::Closed { failures } => {
                *failures += 1;
                if *failures < self.rules.failures {
                    return None;
                }
                self.rules.backoff
            }
            BreakerState::Probing { backoff, .. } => (*backoff * 2)
                .max(self.rules.backoff)
                .min(self.rules.backoff_max),
            // The request started before the breaker opened.
            BreakerState::Open { .. } => return None,
        };
        self.state = BreakerState::Open {
            since: now,
            until: now + backoff,
            backoff,
        };
        Some(backoff)
    }

    /// The probe ended without information about the issuer.
    pub(crate) fn abandon_probe(&mut self, now: Instant) {
        if let BreakerState::Probing { backoff, .. } = &self.state {
            self.state = BreakerState::Open {
                since: now,
                until: now,
                backoff: *backoff,
            };
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const RULES: BreakerRules = BreakerRules {
        failures: 3,
        backoff: Duration::from_secs(2),
        backoff_max: Duration::from_secs(5),
    };

    fn opened(now: Instant) -> Breaker {
        let mut breaker = Breaker::new(RULES);
        for _ in 0..3 {
            assert_eq!(breaker.enter(now), Ok(AdmittedAs::Normal));
            breaker.failed(now);
        }
        breaker
    }

    fn secs(s: u64) -> Duration {
        Duration::from_secs(s)
    }

    #[tokio::test(start_paused = true)]
    async fn an_expedited_probe_goes_out_at_once_and_does_not_lengthen_the_backoff() {
        let now = Instant::now();
        let mut breaker = opened(now);

        breaker.expedite(now);
        assert_eq!(breaker.enter(now), Ok(AdmittedAs::Probe));

        breaker.failed(now);
        assert_eq!(breaker.enter(now), Err(secs(2)));
    }

    #[tokio::test(start_paused = true)]
    async fn one_probe_goes_out_after_the_backoff() {
        let now = Instant::now();
        let mut breaker = opened(now);
        assert_eq!(breaker.enter(now + secs(1)), Err(secs(1)));
        let later = now + secs(2);
        assert_eq!(breaker.peek(later), Ok(()));
        assert_eq!(breaker.enter(later), Ok(AdmittedAs::Probe));
        assert_eq!(breaker.enter(later), Err(PROBE_HINT));
    }

    #[tokio::test(start_paused = true)]
    async fn the_pause_doubles_with_every_failed_probe_up_to_its_limit() {
        let mut now = Instant::now();
        let mut breaker = opened(now);
        for backoff in [2, 4, 5, 5] {
            assert_eq!(breaker.enter(now), Err(secs(backoff)));
            now += secs(backoff);
            assert_eq!(breaker.enter(now), Ok(AdmittedAs::Probe));
            breaker.failed(now);
        }
    }

    #[tokio::test(start_paused = true)]
    async fn a_probe_that_was_given_up_makes_room_for_another() {
        let now = Instant::now();
        let mut breaker = opened(now);
        let now = now + secs(2);
        assert_eq!(breaker.enter(now), Ok(AdmittedAs::Probe));
        assert_eq!(breaker.enter(now), Err(PROBE_HINT));
        breaker.abandon_probe(now);
        assert_eq!(breaker.enter(now), Ok(AdmittedAs::Probe));
    }

    #[tokio::test(start_paused = true)]
    async fn late_failures_do_not_prolong_the_backoff() {
        let now = Instant::now();
        let mut breaker = opened(now);
        breaker.failed(now + secs(1));
        assert_eq!(breaker.enter(now + secs(2)), Ok(AdmittedAs::Probe));
    }
}
