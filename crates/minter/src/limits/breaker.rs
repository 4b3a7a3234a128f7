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

impl Breaker {
    pub(crate) fn new(rules: BreakerRules) -> Self {
        Self {
            rules,
            state: BreakerState::Closed { failures: 0 },
        }
    }

    /// How long a request has to wait, if it accepts no longer pause than `pause_max`.
    pub(crate) fn wait(&self, pause_max: Duration, now: Instant) -> Duration {
        match self.state {
            BreakerState::Closed { .. } => Duration::ZERO,
            BreakerState::Open { since, until, .. } => {
                (until - since).min(pause_max).saturating_sub(now - since)
            }
            BreakerState::Probing { .. } => PROBE_HINT,
        }
    }

    /// Counts a request that starts. Returns whether it is the *probe*, the one request that tests
    /// whether the issuer has recovered.
    pub(crate) fn enter(&mut self, now: Instant) -> bool {
        if let BreakerState::Open { backoff, .. } = self.state {
            self.state = BreakerState::Probing {
                since: now,
                backoff,
            };
        }
        self.is_open()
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

    /// Whether requests are blocked or tested.
    pub(crate) fn is_open(&self) -> bool {
        !matches!(self.state, BreakerState::Closed { .. })
    }

    /// Whether a request is testing the issuer right now.
    pub(crate) fn is_probing(&self) -> bool {
        matches!(self.state, BreakerState::Probing { .. })
    }

    /// Whether no result of a probe is imminent: the breaker pauses, or its probe hangs.
    pub(crate) fn is_stalled(&self, pause_max: Duration, now: Instant) -> bool {
        match self.state {
            BreakerState::Probing { since, .. } => now - since > PROBE_HINT,
            BreakerState::Closed { .. } | BreakerState::Open { .. } => {
                !self.wait(pause_max, now).is_zero()
            }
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

    /// Whether the request is the probe, or else how long it has to wait.
    fn enter(breaker: &mut Breaker, now: Instant) -> Result<bool, Duration> {
        match breaker.wait(Duration::MAX, now) {
            Duration::ZERO => Ok(breaker.enter(now)),
            wait => Err(wait),
        }
    }

    fn opened(now: Instant) -> Breaker {
        let mut breaker = Breaker::new(RULES);
        for _ in 0..3 {
            assert_eq!(enter(&mut breaker, now), Ok(false));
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
        assert_eq!(enter(&mut breaker, now), Ok(true));

        breaker.failed(now);
        assert_eq!(enter(&mut breaker, now), Err(secs(2)));
    }

    #[tokio::test(start_paused = true)]
    async fn one_probe_goes_out_after_the_backoff() {
        let now = Instant::now();
        let mut breaker = opened(now);
        assert_eq!(enter(&mut breaker, now + secs(1)), Err(secs(1)));
        let later = now + secs(2);
        assert_eq!(enter(&mut breaker, later), Ok(true));
        assert_eq!(enter(&mut breaker, later), Err(PROBE_HINT));
    }

    #[tokio::test(start_paused = true)]
    async fn the_pause_doubles_with_every_failed_probe_up_to_its_limit() {
        let mut now = Instant::now();
        let mut breaker = opened(now);
        for backoff in [2, 4, 5, 5] {
            assert_eq!(enter(&mut breaker, now), Err(secs(backoff)));
            now += secs(backoff);
            assert_eq!(enter(&mut breaker, now), Ok(true));
            breaker.failed(now);
        }
    }

    #[tokio::test(start_paused = true)]
    async fn a_probe_that_was_given_up_makes_room_for_another() {
        let now = Instant::now();
        let mut breaker = opened(now);
        let now = now + secs(2);
        assert_eq!(enter(&mut breaker, now), Ok(true));
        assert_eq!(enter(&mut breaker, now), Err(PROBE_HINT));
        breaker.abandon_probe(now);
        assert_eq!(enter(&mut breaker, now), Ok(true));
    }

    #[tokio::test(start_paused = true)]
    async fn late_failures_do_not_prolong_the_backoff() {
        let now = Instant::now();
        let mut breaker = opened(now);
        breaker.failed(now + secs(1));
        assert_eq!(enter(&mut breaker, now + secs(2)), Ok(true));
    }
}
