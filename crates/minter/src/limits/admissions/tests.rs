//! Random histories of the state machine, and the cost of its decisions.

use std::collections::VecDeque;

use evermint_core::requester::Requester;
use evermint_core::time::millis;

use super::*;

const SECOND: Duration = Duration::from_secs(1);

/// SplitMix64.
struct Random(u64);

impl Random {
    fn below(&mut self, limit: u64) -> u64 {
        self.0 = self.0.wrapping_add(0x9e37_79b9_7f4a_7c15);
        let mixed = (self.0 ^ (self.0 >> 30)).wrapping_mul(0xbf58_476d_1ce4_e5b9);
        let mixed = (mixed ^ (mixed >> 27)).wrapping_mul(0x94d0_49bb_1331_11eb);
        (mixed ^ (mixed >> 31)) % limit
    }

    fn pick<T: Copy>(&mut self, choices: &[T]) -> T {
        choices[self.below(choices.len() as u64) as usize]
    }

    fn millis(&mut self, limit: u64) -> Duration {
        Duration::from_millis(self.below(limit))
    }
}

fn user(workspace: u64, app: u64) -> Requester {
    Requester {
        workspace: format!("w{workspace}").parse().unwrap(),
        source: GrantSource(workspace),
        app,
        is_suspect: false,
        risks_grant: true,
        may_have_spent_grant: false,
        is_decisive_retry: false,
    }
}

/// Defects that the property has to find.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Planted {
    /// A harmless failure counts as a lost grant.
    FailuresAreLosses,
    /// The failures of tenants count against their host.
    TenantsAreTheHost,
}

enum Event {
    Join(Request, Outcome),
    Finish(Started, Outcome),
}

/// One host with a healthy app, some of whose users are broken, and with broken tenants in the same
/// connector and in other workspaces. No grant is lost, and no connection fails.
struct History {
    random: Random,
    planted: Option<Planted>,
    admissions: Admissions,
    host: Host,
    began: Instant,
    events: BTreeMap<(Instant, u64), Event>,
    /// How each waiting request will end, and when it joined.
    waiting: BTreeMap<Place, (Outcome, Instant)>,
    losses: BTreeMap<GrantSource, Losses>,
    running: usize,
}

impl History {
    const LENGTH: Duration = Duration::from_secs(60);

    fn new(seed: u64, planted: Option<Planted>) -> Self {
        let began = Instant::now();
        let mut history = Self {
            random: Random(seed),
            planted,
            admissions: Admissions::new(&Config::default(), began),
            host: "issuer".into(),
            began,
            events: BTreeMap::new(),
            waiting: BTreeMap::new(),
            losses: BTreeMap::new(),
            running: 0,
        };

        let workspaces = history.random.pick(&[1, 2, 12]);
        let tenants = history.random.pick(&[1, 8, 40]);
        for _ in 0..history.random.pick(&[0, 30, 300]) {
            let random = &mut history.random;
            let tenant = user(random.below(workspaces), 1 + random.below(tenants));
            let priority =
                random.pick(&[Priority::Awaited, Priority::Scheduled, Priority::Background]);
            let outcome = random.pick(&[Outcome::Failed, Outcome::Failed, Outcome::Throttled]);
            let at = began + random.millis(millis(Self::LENGTH));
            history.join_at(at, tenant, priority, outcome);
        }

        let interval = history.random.pick(&[200, 2_000]);
        for n in 0..millis(Self::LENGTH) / interval {
            let at = began + Duration::from_millis(n * interval);
            let outcome = if n % 8 == 7 {
                Outcome::Failed
            } else {
                Outcome::Succeeded
            };
            history.join_at(at, user(0, 0), Priority::Awaited, outcome);
        }
        history
    }

    fn time(&self, at: Instant) -> UnixMs {
        UnixMs(1_000_000) + (at - self.began)
    }

    fn schedule(&mut self, at: Instant, event: Event) {
        self.events.insert((at, self.random.below(u64::MAX)), event);
    }

    fn join_at(&mut self, at: Instant, user: Requester, priority: Priority, outcome: Outcome) {
        let request = Request::mint(user, priority, self.time(at));
        self.schedule(at, Event::Join(request, outcome));
    }

    /// Calls the state machine only after an event, and when it has asked for that.
    fn run(mut self) -> Result<(), String> {
        let mut wake_at = None;
        loop {
            let event_at = self.events.keys().next().map(|(at, _)| *at);
            let Some(now) = event_at.into_iter().chain(wake_at).min() else {
                break;
            };
            if event_at == Some(now) {
                match self.events.pop_first().unwrap().1 {
                    Event::Join(request, outcome) => self.join(request, outcome, now)?,
                    Event::Finish(started, outcome) => self.finish(&started, outcome, now),
                }
            }
            wake_at = self.start_all(now)?;
        }

        assert!(self.waiting.is_empty(), "some requests were forgotten");
        assert!(self.admissions.lines.is_empty() && self.admissions.waiters.is_empty());
        Ok(())
    }

    fn join(&mut self, request: Request, outcome: Outcome, now: Instant) -> Result<(), String> {
        if outcome == Outcome::Succeeded {
            let hold = self.admissions.blocked(&self.host, &request, now);
            let is_capacity = |hold: &Hold| matches!(hold.reason, Blocked::Slots | Blocked::Rate);
            if let Some(hold) = hold.filter(|hold| !is_capacity(hold)) {
                return Err(format!("a healthy reader is held back: {}", hold.reason));
            }
            if self
                .admissions
                .issuer(&self.host)
                .breakers
                .outage(&request)
                .is_some()
            {
                return Err("a healthy reader may be turned away".to_owned());
            }
        }
        let place = self.admissions.join(&self.host, request, now);
        self.waiting.insert(place, (outcome, now));
        Ok(())
    }

    fn start_all(&mut self, now: Instant) -> Result<Option<Instant>, String> {
        loop {
            let (place, started) = match self.admissions.next(now) {
                Next::Start(place, started) => (place, started),
                Next::Wait(until) => {
                    assert!(until.is_none_or(|until| now < until));
                    return Ok(until);
                }
            };
            self.running += 1;
            assert!(self.running <= 16);

            let (outcome, joined_at) = self.waiting.remove(&place).unwrap();
            if outcome == Outcome::Succeeded && now - joined_at > SECOND {
                return Err(format!("a healthy reader waits {:?}", now - joined_at));
            }
            let at = now + self.random.millis(300);
            self.schedule(at, Event::Finish(started, outcome));
        }
    }

    fn finish(&mut self, started: &Started, outcome: Outcome, now: Instant) {
        self.running -= 1;
        let mut user = started.request.requester.clone().unwrap();
        let is_tenant = user.app != 0 && outcome == Outcome::Failed;
        let reported = match self.planted {
            Some(Planted::TenantsAreTheHost) if is_tenant => Outcome::Unreachable,
            _ => outcome,
        };
        self.admissions.finish(started, reported, now);
        if outcome == Outcome::Succeeded {
            return;
        }

        // Each first failure puts its mint in doubt, and no retry is ever refused.
        let time = self.time(now);
        let losses = self.losses.entry(user.source).or_default();
        if !user.is_suspect {
            losses.in_doubt.push(time);
        }
        if self.planted == Some(Planted::FailuresAreLosses) {
            losses.proven.push(time);
        }
        self.admissions.note_losses(self.losses.clone(), time, now);

        if now < self.began + Self::LENGTH {
            user.is_decisive_retry = !user.is_suspect;
            (user.is_suspect, user.may_have_spent_grant) = (true, true);
            let at = now + SECOND + self.random.millis(8_000);
            self.join_at(at, user, started.request.priority, outcome);
        }
    }
}

fn seeds() -> std::ops::Range<u64> {
    0..std::env::var("SEEDS").map_or(40, |count| count.parse().unwrap())
}

#[test]
fn no_failure_of_other_users_or_tenants_holds_back_a_healthy_reader() {
    for seed in seeds() {
        assert_eq!(History::new(seed, None).run(), Ok(()), "seed {seed}");
    }
}

#[test]
fn that_property_finds_planted_defects() {
    for planted in [Planted::FailuresAreLosses, Planted::TenantsAreTheHost] {
        let is_found = (0..40).any(|seed| History::new(seed, Some(planted)).run().is_err());
        assert!(is_found, "{planted:?}");
    }
}

/// The best time of 500 mints, each of which joins, starts and ends while `waiters` others wait.
fn time_of_decisions(waiters: u64, mint: fn(u64) -> (Host, Request)) -> Duration {
    let config = Config {
        requests_per_minute: 6_000_000,
        ..Config::default()
    };
    let mut now = Instant::now();
    let mut admissions = Admissions::new(&config, now);
    let mut mints = (0..).map(mint);
    for (host, request) in mints.by_ref().take(waiters as usize) {
        admissions.join(&host, request, now);
    }

    let mut running = VecDeque::new();
    let rounds = (0..12).map(|_| {
        let began = std::time::Instant::now();
        for (host, request) in mints.by_ref().take(500) {
            now += Duration::from_millis(1);
            admissions.join(&host, request, now);
            while let Next::Start(_, started) = admissions.next(now) {
                running.push_back(started);
            }
            admissions.finish(&running.pop_front().unwrap(), Outcome::Succeeded, now);
        }
        began.elapsed()
    });
    rounds.min().unwrap()
}

#[test]
#[ignore = "depends on timing: it compares two durations"]
fn a_decision_among_100_000_waiters_costs_at_most_twice_that_among_1_000() {
    fn mint(host: u64, app: u64, priority: Priority, n: u64) -> (Host, Request) {
        let request = Request::mint(user(0, app), priority, UnixMs(n));
        (format!("host-{host}").into(), request)
    }
    let one_app: fn(u64) -> _ = |n| mint(0, 0, Priority::Scheduled, n);
    let app_per_user: fn(u64) -> _ = |n| mint(0, n, Priority::Awaited, n);
    let host_per_user: fn(u64) -> _ = |n| mint(n, n, Priority::Background, n);

    for (name, mints) in [
        ("one app", one_app),
        ("an app per user", app_per_user),
        ("a host per user", host_per_user),
    ] {
        let [few, many] = [1_000, 100_000].map(|waiters| time_of_decisions(waiters, mints));
        println!("{name}: {:?} and {:?} per mint", few / 500, many / 500);
        assert!(many <= 2 * few, "{name}: {few:?} and {many:?}");
    }
}
