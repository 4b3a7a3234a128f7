//! Selects the *endpoint*, one IP address of one of the replicas' URLs, for the client's next
//! request. This is a state machine without IO.
//!
//! The client stays with the endpoint that served it last. After a failure it moves to another one
//! immediately, and uses the failed one again only after an exponential backoff.

use std::net::SocketAddr;
use std::time::Duration;

use evermint_core::time::MonoMs;

use crate::error::PermanentError;
use crate::follow::jitter::Jitter;

/// One address of one URL.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub(crate) struct EndpointAddress {
    /// Index in the list of endpoints.
    pub(crate) url: usize,
    pub(crate) address: SocketAddr,
}

/// The result of a selection.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Selection {
    Use(EndpointAddress),
    /// Every endpoint failed recently: wait this long.
    Wait(Duration),
    /// No address is known.
    NoAddress,
}

/// How long a failed endpoint is not used.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Backoff {
    /// After the first failure; doubles with each failure in a row.
    pub(crate) base: Duration,
    /// Upper limit.
    pub(crate) cap: Duration,
}

impl Backoff {
    pub(crate) fn after(self, failures: u32) -> Duration {
        self.base
            .saturating_mul(1 << failures.min(20))
            .min(self.cap)
    }
}

/// All endpoints and their recent failures.
#[derive(Debug)]
pub(crate) struct Endpoints {
    known: Vec<EndpointHealth>,
    /// The endpoint that served last, unless it has failed since.
    current: Option<EndpointAddress>,
    /// Index of the URL that is preferred.
    preferred: Option<usize>,
    backoff: Backoff,
    jitter: Jitter,
}

#[derive(Debug)]
struct EndpointHealth {
    target: EndpointAddress,
    /// Random, so that the sandboxes of a cluster spread over its replicas.
    rank: u64,
    /// Number of failures in a row.
    failures: u32,
    /// Not used before this time.
    backoff_until: MonoMs,
    /// The refusal in the last response, if it was one.
    refusal: Option<PermanentError>,
}

impl Endpoints {
    pub(crate) fn new(backoff: Backoff, preferred: Option<usize>, jitter: Jitter) -> Self {
        Self {
            known: Vec::new(),
            current: None,
            preferred,
            backoff,
            jitter,
        }
    }

    /// Replaces the addresses of a URL's host. Addresses that remain keep their history.
    pub(crate) fn resolved(&mut self, url: usize, addresses: &[SocketAddr]) {
        self.known
            .retain(|k| k.target.url != url || addresses.contains(&k.target.address));
        for &address in addresses {
            let target = EndpointAddress { url, address };
            if !self.knows(target) {
                let rank = self.jitter.next_u64();
                self.known.push(EndpointHealth {
                    target,
                    rank,
                    failures: 0,
                    backoff_until: MonoMs(0),
                    refusal: None,
                });
            }
        }
    }

    pub(crate) fn knows(&self, target: EndpointAddress) -> bool {
        self.known.iter().any(|k| k.target == target)
    }

    /// All endpoints except `target`.
    pub(crate) fn others(&self, target: EndpointAddress) -> Vec<EndpointAddress> {
        let all = self.known.iter().map(|k| k.target);
        all.filter(|other| *other != target).collect()
    }

    /// The pause after this many moves that have failed.
    pub(crate) fn move_backoff(&mut self, failures: u32) -> Duration {
        self.jitter.backoff(self.backoff.after(failures))
    }

    /// Selects the endpoint for a request at `now`.
    pub(crate) fn pick(&self, now: MonoMs) -> Selection {
        if let Some(best) = self.best(now) {
            return Selection::Use(best);
        }
        match self.known.iter().map(|k| k.backoff_until).min() {
            Some(soonest) => Selection::Wait(soonest.since(now)),
            None => Selection::NoAddress,
        }
    }

    /// Among the endpoints without a running backoff, this prefers few failures, then
    /// the current one, then the preferred URL.
    fn best(&self, now: MonoMs) -> Option<EndpointAddress> {
        let best = self
            .known
            .iter()
            .filter(|k| k.backoff_until <= now)
            .min_by_key(|k| {
                let is_current = Some(k.target) == self.current;
                let is_preferred = Some(k.target.url) == self.preferred;
                (k.failures, !is_current, !is_preferred, k.rank)
            });
        best.map(|k| k.target)
    }

    /// The preferred endpoint, if the client should try to fail back to it: another endpoint is in
    /// use, and the backoff of the preferred one is over.
    pub(crate) fn better(&self, now: MonoMs) -> Option<EndpointAddress> {
        let preferred = self.preferred?;
        if self.current.is_none_or(|current| current.url == preferred) {
            return None;
        }
        let mut candidates = self.known.iter();
        let found = candidates.find(|k| k.target.url == preferred && k.backoff_until <= now)?;
        Some(found.target)
    }

    /// The endpoint began a stream. Its failures are not reset: an endpoint that begins streams and
    /// breaks them is not healthy.
    pub(crate) fn serves(&mut self, target: EndpointAddress) {
        if let Some(known) = self.find(target) {
            known.refusal = None;
            self.current = Some(target);
        }
    }

    /// The endpoint answered: resets its failures.
    pub(crate) fn succeeded(&mut self, target: EndpointAddress) {
        self.serves(target);
        if let Some(known) = self.find(target) {
            known.failures = 0;
            known.backoff_until = MonoMs(0);
        }
    }

    /// The endpoint failed. `pushback` is the delay that it asked for.
    pub(crate) fn failed(
        &mut self,
        target: EndpointAddress,
        now: MonoMs,
        refusal: Option<PermanentError>,
        pushback: Option<Duration>,
    ) {
        if let Some(known) = self.known.iter_mut().find(|k| k.target == target) {
            let backoff = self.jitter.backoff(self.backoff.after(known.failures));
            known.failures = known.failures.saturating_add(1);
            known.backoff_until = now + backoff.max(pushback.unwrap_or_default());
            known.refusal = refusal;
        }
        if self.current == Some(target) {
            self.current = None;
        }
    }

    /// A refusal by an endpoint, if there is one. When no endpoint serves, a refusal explains more
    /// than a network error.
    pub(crate) fn refusal(&self) -> Option<&PermanentError> {
        self.known.iter().find_map(|k| k.refusal.as_ref())
    }

    fn find(&mut self, target: EndpointAddress) -> Option<&mut EndpointHealth> {
        self.known.iter_mut().find(|k| k.target == target)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const BACKOFF: Backoff = Backoff {
        base: Duration::from_millis(200),
        cap: Duration::from_secs(10),
    };

    fn address(host: u8) -> SocketAddr {
        SocketAddr::from(([10, 0, 0, host], 7600))
    }

    fn target(host: u8) -> EndpointAddress {
        EndpointAddress {
            url: 0,
            address: address(host),
        }
    }

    fn three() -> Endpoints {
        let mut endpoints = Endpoints::new(BACKOFF, None, Jitter::seeded(1));
        endpoints.resolved(0, &[address(1), address(2), address(3)]);
        endpoints
    }

    fn picked(endpoints: &Endpoints, now: u64) -> EndpointAddress {
        match endpoints.pick(MonoMs(now)) {
            Selection::Use(target) => target,
            other => panic!("{other:?}"),
        }
    }

    fn fail(endpoints: &mut Endpoints, target: EndpointAddress, now: u64) {
        endpoints.failed(target, MonoMs(now), None, None);
    }

    #[test]
    fn every_endpoint_is_tried_at_once_before_any_is_waited_for() {
        let mut endpoints = three();
        let mut tried = Vec::new();
        for _ in 0..3 {
            let target = picked(&endpoints, 1_000);
            fail(&mut endpoints, target, 1_000);
            tried.push(target);
        }
        tried.sort();
        assert_eq!(tried, [target(1), target(2), target(3)]);
        let Selection::Wait(delay) = endpoints.pick(MonoMs(1_000)) else {
            panic!("all three have failed just now");
        };
        assert!((100..=200).contains(&delay.as_millis()), "{delay:?}");
        assert!(matches!(
            endpoints.pick(MonoMs(1_000) + delay),
            Selection::Use(_)
        ));
    }

    #[test]
    fn the_one_that_served_is_kept_until_it_fails() {
        let mut endpoints = three();
        let first = picked(&endpoints, 0);
        let other = if first == target(1) {
            target(2)
        } else {
            target(1)
        };
        endpoints.succeeded(other);
        assert_eq!(picked(&endpoints, 0), other);
        fail(&mut endpoints, other, 0);
        assert_ne!(picked(&endpoints, 0), other);
        // Its backoff is over, but another endpoint is healthy.
        assert_ne!(picked(&endpoints, 60_000), other);
    }

    #[test]
    fn the_time_out_doubles_up_to_the_cap_and_a_success_ends_it() {
        let mut endpoints = Endpoints::new(BACKOFF, None, Jitter::seeded(3));
        endpoints.resolved(0, &[address(1)]);
        for step in [200, 400, 800, 1_600, 3_200, 6_400, 10_000, 10_000] {
            fail(&mut endpoints, target(1), 0);
            let Selection::Wait(delay) = endpoints.pick(MonoMs(0)) else {
                panic!("it has just failed");
            };
            let bounds = Duration::from_millis(step / 2)..=Duration::from_millis(step);
            assert!(bounds.contains(&delay), "{delay:?} at {step}");
        }
        for (served, longest) in [(false, BACKOFF.cap), (true, BACKOFF.base)] {
            endpoints.serves(target(1));
            if served {
                endpoints.succeeded(target(1));
            }
            fail(&mut endpoints, target(1), 0);
            let Selection::Wait(delay) = endpoints.pick(MonoMs(0)) else {
                panic!("it has just failed");
            };
            assert!((longest / 2..=longest).contains(&delay), "{delay:?}");
        }
    }

    #[test]
    fn an_endpoint_is_not_asked_before_it_said_to() {
        let mut endpoints = Endpoints::new(BACKOFF, None, Jitter::seeded(3));
        endpoints.resolved(0, &[address(1)]);
        let minute = Duration::from_secs(60);
        endpoints.failed(target(1), MonoMs(0), None, Some(minute));
        assert_eq!(endpoints.pick(MonoMs(0)), Selection::Wait(minute));
    }

    #[test]
    fn addresses_come_and_go_and_those_that_stay_keep_their_record() {
        let mut endpoints = three();
        fail(&mut endpoints, target(1), 0);
        endpoints.succeeded(target(2));
        endpoints.resolved(0, &[address(1), address(4)]);
        endpoints.resolved(1, &[address(4)]);
        assert_eq!(
            endpoints.known.len(),
            3,
            "an address of two URLs counts twice"
        );
        assert!(endpoints.knows(target(1)) && !endpoints.knows(target(2)));
        // The endpoint that served is removed, and the failed one is still in its backoff.
        assert_eq!(picked(&endpoints, 0).address, address(4));
        endpoints.succeeded(target(2));
        assert_eq!(picked(&endpoints, 0).address, address(4));
    }

    #[test]
    fn sandboxes_spread_over_the_endpoints() {
        let mut chosen = [0; 3];
        for seed in 0..300 {
            let mut endpoints = Endpoints::new(BACKOFF, None, Jitter::seeded(seed));
            endpoints.resolved(0, &[address(1), address(2), address(3)]);
            let first = picked(&endpoints, 0);
            chosen[(1..=3).position(|n| target(n) == first).unwrap()] += 1;
        }
        assert!(chosen.iter().all(|n| *n > 60), "{chosen:?}");
    }

    #[test]
    fn a_refusal_stands_until_its_endpoint_says_something_else() {
        let refusal = PermanentError {
            code: tonic::Code::Unauthenticated,
            reason: None,
            message: "who are you".to_owned(),
        };
        let mut endpoints = three();
        assert_eq!(endpoints.refusal(), None);
        endpoints.failed(target(1), MonoMs(0), Some(refusal.clone()), None);
        fail(&mut endpoints, target(2), 0);
        assert_eq!(endpoints.refusal(), Some(&refusal));
        fail(&mut endpoints, target(1), 0);
        assert_eq!(endpoints.refusal(), None);
    }

    #[test]
    fn the_preferred_endpoint_is_asked_first_and_gone_back_to() {
        for seed in 0..20 {
            let mut endpoints = Endpoints::new(BACKOFF, Some(1), Jitter::seeded(seed));
            endpoints.resolved(0, &[address(1), address(2)]);
            endpoints.resolved(1, &[address(3)]);
            let preferred = picked(&endpoints, 0);
            assert_eq!(preferred.address, address(3));
            endpoints.succeeded(preferred);
            assert_eq!(endpoints.better(MonoMs(0)), None, "it serves");
            fail(&mut endpoints, preferred, 0);
            let other = picked(&endpoints, 0);
            endpoints.succeeded(other);
            assert_eq!(endpoints.better(MonoMs(0)), None, "it has just failed");
            assert_eq!(endpoints.better(MonoMs(60_000)), Some(preferred));
            assert_eq!(picked(&endpoints, 60_000), other, "until it has answered");
            endpoints.succeeded(preferred);
            assert_eq!(picked(&endpoints, 60_000), preferred);
        }
    }

    #[test]
    fn with_no_address_known_there_is_nobody() {
        let mut endpoints = Endpoints::new(BACKOFF, None, Jitter::seeded(1));
        assert_eq!(endpoints.pick(MonoMs(0)), Selection::NoAddress);
        endpoints.resolved(0, &[address(1)]);
        endpoints.resolved(0, &[]);
        assert_eq!(endpoints.pick(MonoMs(0)), Selection::NoAddress);
    }
}
