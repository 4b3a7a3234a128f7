//! The scenarios in which the cluster is healthy, and the [limited issuer](crate::limits) is not.

use std::fmt::Display;
use std::ops::Range;

use evermint_core::id::ProviderId;
use evermint_core::mint::FailureClass;
use evermint_core::port::StateView as _;
use evermint_core::priority::READER_WAIT;
use evermint_core::time::millis;
use evermint_minter::Config;
use evermint_seal::Keyring;
use rand::RngExt as _;
use rand::seq::IndexedRandom as _;

use crate::checks::violated;
use crate::host::{note, now};
use crate::issuer::{TOKEN_LIFETIME_MS, Trouble};
use crate::limits::{TENANTS, own_endpoint};
use crate::scenarios::GROWN_AT_MS;
use crate::users::{self, CONNECTOR, ReadEnd, Reads, User};
use crate::workload;
use crate::world::World;

/// How long each of these faults lasts.
const FAULT_MS: u64 = 40_000;

/// The shortest pause between two probes of an endpoint that loses grants, with and without readers.
const READERS_PAUSE_MS: u64 = 5_000;
const KEEP_ALIVES_PAUSE_MS: u64 = 30_000;

/// The number of providers that mint at the limited issuer.
const SERVICES: u128 = 4;

impl World {
    /// The issuer replaces refresh tokens, but some of its responses end as a 504 or a closed
    /// connection. Each replica may lose its running mints, the failures that open a breaker, and one
    /// grant for each probe. In every second run with keep-alives, each user has a host of their own.
    pub fn suffer_lost_responses(&mut self) {
        const USERS: usize = 240;
        let percent = *[50, 100].choose(&mut self.rng).unwrap();
        let classes = [FailureClass::Transient, FailureClass::Unclear];
        let trouble = Trouble::LosesResponses(percent, *classes.choose(&mut self.rng).unwrap());
        let has_readers: bool = self.rng.random();
        let limits = Config {
            concurrency: 4,
            ..Config::default()
        };
        self.begin_trouble(&limits, Some(trouble));

        let pause_ms = if has_readers {
            self.import_users(vec![User::idle(TENANTS[0]); USERS]);
            self.let_users_read(0..USERS, FAULT_MS, &Reads::default());
            READERS_PAUSE_MS
        } else {
            let endpoints = if (self.seed / 128).is_multiple_of(2) {
                vec![TENANTS[0]; USERS]
            } else {
                Vec::from_iter((0..USERS).map(own_endpoint))
            };
            let troubles = endpoints.iter().map(|endpoint| (*endpoint, trouble));
            self.deployment.issuers.lock().troubles.extend(troubles);
            self.import_users(endpoints.into_iter().map(User::overdue).collect());
            self.run_until(now() + FAULT_MS);
            KEEP_ALIVES_PAUSE_MS
        };

        let at_first = u64::from(limits.concurrency + limits.breaker_failures);
        let lost_max = self.replica_count() * (at_first + FAULT_MS.div_ceil(pause_ms));
        let issuers = self.deployment.issuers.lock();
        let requests = issuers.requests.values();
        let lost = requests.filter(|request| request.is_response_lost).count() as u64;
        drop(issuers);
        let result = format!("{lost} are lost, of at most {lost_max}; readers: {has_readers}");
        require("grants", lost <= lost_max, result);

        // The limiter has to resume by itself, so it stays.
        self.end_trouble();
        self.run_until(now() + KEEP_ALIVES_PAUSE_MS);
        self.run_while_backlog_shrinks();
        self.faults_end_at = now();
    }

    /// On the slowest network, four mints at a time take longer than any other recovery.
    fn run_while_backlog_shrinks(&mut self) {
        loop {
            let before = users::count_unminted(&self.checks.newest());
            self.run_until(now() + 5_000);
            if users::count_unminted(&self.checks.newest()) >= before {
                return;
            }
        }
    }

    /// Users return faster than the rate limit allows, which admits one mint at a time. The check of
    /// failover sees whether a service's token expires.
    pub fn suffer_overload(&mut self) {
        let limits = Config {
            requests_per_minute: 60,
            ..Config::default()
        };
        self.begin_trouble(&limits, None);
        self.register_services(TENANTS[1]);
        // A first token that nobody reads would wait behind the readers.
        self.run_until_services_have_tokens();

        let per_second = self.replica_count();
        let factor = *[1.3, 2.0, 10.0].choose(&mut self.rng).unwrap();
        let count = (factor * (per_second * FAULT_MS / 1_000) as f64) as usize;
        self.import_users(vec![User::idle(TENANTS[0]); count]);

        // The first readers are queued as a burst, so the checks begin when they have left.
        let judged = now() + millis(READER_WAIT)..now() + FAULT_MS;
        let reads = Reads::default();
        self.let_users_read(0..count, FAULT_MS, &reads);
        self.run_until(now() + millis(READER_WAIT));

        let issuers = self.deployment.issuers.lock();
        let for_services = issuers.requests.values().filter(|request| {
            judged.contains(&request.sent_at) && services().any(|id| id == request.grant)
        });
        let left = per_second * (judged.end - judged.start) / 1_000 - for_services.count() as u64;
        drop(issuers);

        let reads = reads.lock().unwrap();
        let served = reads.iter().filter(|read| {
            read.end == ReadEnd::Served && judged.contains(&(read.began_at + read.waited_ms))
        });
        let served = served.count() as u64;
        let timed_out = reads
            .iter()
            .filter(|read| read.end == ReadEnd::TimedOut && judged.contains(&read.began_at))
            .count() as u64;
        let result = format!(
            "at {factor} times the limit, {served} of {left} possible reads succeed, and {timed_out} time out"
        );
        require("readers", 10 * served >= 9 * left, &result);
        require("readers", timed_out <= left / 2, &result);

        // The mints of the readers who have left would take minutes at that rate.
        self.deployment.issuers.lock().limits = None;
        self.faults_end_at = now();
    }

    /// One tenant responds with 503, and has more overdue keep-alives than get an actor at a time.
    pub fn suffer_failing_tenant(&mut self) {
        const FAILING: usize = 300;
        const HEALTHY: usize = 60;
        self.begin_trouble(&Config::default(), Some(Trouble::Unavailable));
        let mut users = vec![User::overdue(TENANTS[0]); FAILING];
        users.extend([User::overdue(TENANTS[1]); HEALTHY]);
        self.import_users(users);
        self.run_until(now() + FAULT_MS);

        let waiting = users::count_unminted(&self.checks.newest()) - FAILING;
        let result = format!("{waiting} users of the healthy tenant wait for their keep-alive");
        require("tenants", waiting == 0, result);

        // The guard cannot know yet that the failures were harmless.
        self.end_trouble();
        self.run_until(now() + KEEP_ALIVES_PAUSE_MS);
        self.faults_end_at = now();
    }

    /// The issuer responds with 503 for long. Readers are told at once, and succeed again a second
    /// after the mints have resumed. Services that are in use have a token again after five seconds.
    pub fn suffer_lasting_outage(&mut self) {
        const DURING: usize = 120;
        const AFTER: usize = 60;
        const OUTAGE_MS: u64 = 2 * FAULT_MS;
        self.has_readers = true;
        self.run_until(GROWN_AT_MS);
        self.register_services(TENANTS[0]);
        self.import_users(vec![User::idle(TENANTS[0]); DURING + AFTER]);
        self.run_until(now() + TOKEN_LIFETIME_MS / 2 - 2_000);
        self.begin_trouble(&Config::default(), Some(Trouble::Unavailable));
        // The services fail first, which makes them suspect. Their tokens expire in the outage.
        self.checks.disturb_until(now() + OUTAGE_MS + FAULT_MS);
        self.run_until(now() + TOKEN_LIFETIME_MS / 4);

        let reads = Reads::default();
        let known_from = now() + FAULT_MS / 2;
        self.let_users_read(0..DURING, OUTAGE_MS, &reads);
        let ended_at = now();
        self.end_trouble();
        self.let_users_read(DURING..DURING + AFTER, FAULT_MS / 2, &reads);
        self.run_until(now() + millis(READER_WAIT));

        let reads = reads.lock().unwrap();
        let in_outage = reads
            .iter()
            .filter(|read| (known_from..ended_at).contains(&read.began_at));
        let mut waits = Vec::from_iter(in_outage.map(|read| read.waited_ms));
        waits.sort_unstable();
        let median_ms = waits[waits.len() / 2];
        let result = format!("in a known outage, the median wait is {median_ms} ms");
        require("readers", median_ms <= 1_500, result);

        let issuers = self.deployment.issuers.lock();
        let successes = issuers.requests.values();
        let successes = successes.filter(|r| r.grant > CONNECTOR && r.has_rotated);
        let resumed_at = successes.filter_map(|r| r.journalled_at).min().unwrap();
        let renewed_at = |service| {
            let requests = issuers.requests.values();
            let later = requests.filter(|r| r.grant == service && r.sent_at >= ended_at);
            later.map(|request| request.sent_at).min()
        };
        let last_at = services().map(|id| renewed_at(id).unwrap_or(now())).max();
        drop(issuers);
        let delay_ms = last_at.unwrap().saturating_sub(resumed_at);
        let result = format!("the last service is minted {delay_ms} ms after the first user");
        require("readers", delay_ms <= 5_000, result);

        let later = reads.iter().filter(|r| r.began_at >= resumed_at + 1_000);
        let ends = Vec::from_iter(later.map(|read| read.end));
        let failed = ends.iter().filter(|end| **end != ReadEnd::Served).count();
        let result = format!("{failed} of {} reads fail after the outage", ends.len());
        require("readers", failed == 0 && !ends.is_empty(), result);
        self.faults_end_at = now();
    }

    fn begin_trouble(&mut self, limits: &Config, of_first_tenant: Option<Trouble>) {
        self.run_until(GROWN_AT_MS);
        note(format!(
            "the limited issuer begins with {of_first_tenant:?}"
        ));
        let mut issuers = self.deployment.issuers.lock();
        issuers.limits = Some(limits.clone());
        issuers
            .troubles
            .extend(of_first_tenant.map(|trouble| (TENANTS[0], trouble)));
    }

    fn end_trouble(&self) {
        note("the limited issuer works again");
        self.deployment.issuers.lock().troubles.clear();
    }

    fn register_services(&self, endpoint: &'static str) {
        let keyring = Keyring::new(self.deployment.kek.clone());
        self.process_of(0).call(|node| async move {
            keyring.follow(&node.state()).unwrap();
            for id in services() {
                workload::register(&node, &keyring, id, endpoint, None).await;
            }
        });
    }

    /// The check of failover ends the run if that takes too long.
    fn run_until_services_have_tokens(&mut self) {
        loop {
            let state = self.checks.newest();
            let minted = state.credentials.values().filter(|c| c.value.is_some());
            let minted = Vec::from_iter(minted.map(|credential| credential.id.provider));
            if services().all(|id| minted.contains(&id)) {
                return;
            }
            self.run_until(now() + 500);
        }
    }

    /// Lets each of these users read once, at a random replica and evenly spread over `span_ms`.
    fn let_users_read(&mut self, users: Range<usize>, span_ms: u64, reads: &Reads) {
        let (began_at, count) = (now(), users.len() as u64);
        for (user, n) in users.zip(1..) {
            let machine = *self.machines_in_use().choose(&mut self.rng).unwrap();
            self.process_of(machine)
                .call(|node| users::read(node, user, Reads::clone(reads)));
            self.run_until(began_at + span_ms * n / count);
        }
    }

    fn replica_count(&self) -> u64 {
        self.machines_in_use().len() as u64
    }
}

fn services() -> impl Iterator<Item = ProviderId> {
    (CONNECTOR.0 - SERVICES..CONNECTOR.0).map(ProviderId)
}

/// Reports a result, and fails the run unless it keeps the promise.
fn require(promise: &str, is_kept: bool, result: impl Display) {
    if !is_kept {
        violated(promise, result);
    }
    note(format!("{promise}: {result}"));
}
