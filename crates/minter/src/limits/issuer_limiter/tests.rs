//! Tests of the rate limit and the circuit breakers of an issuer.

use std::sync::atomic::{AtomicUsize, Ordering};

use evermint_core::priority::Priority;
use futures::future::join_all;

use super::*;

mod lost_responses;
mod overload;

fn limiters(change: impl FnOnce(&mut Config)) -> IssuerLimiters {
    let mut config = Config::default();
    change(&mut config);
    IssuerLimiters::new(&config)
}

fn requester(workspace: &str, app: u64) -> Requester {
    Requester {
        workspace: workspace.parse().unwrap(),
        source: Default::default(),
        app,
        is_suspect: false,
        risks_grant: false,
        may_have_spent_grant: false,
        is_decisive_retry: false,
    }
}

#[derive(Clone, Copy)]
struct Urgency {
    priority: Priority,
    needed_by: UnixMs,
}

impl IssuerLimiter {
    async fn admit(self: Arc<Self>, requester: Requester, urgency: Urgency) -> IssuerPermit {
        let request = Request::mint(requester, urgency.priority, urgency.needed_by);
        self.wait(request, false).await
    }
}

fn scheduled_mint(app: u64) -> Request {
    Request::mint(requester("a", app), Priority::Scheduled, UnixMs(0))
}

fn urgency(priority: Priority, needed_by: u64) -> Urgency {
    Urgency {
        priority,
        needed_by: UnixMs(needed_by),
    }
}

fn scheduled(needed_by: u64) -> Urgency {
    urgency(Priority::Scheduled, needed_by)
}

const FIRST_PAUSE: (Blocked, Option<Duration>) =
    (Blocked::IssuerFails, Some(Duration::from_secs(2)));

const LONG_WAIT: Duration = Duration::from_secs(3600);

#[tokio::test(start_paused = true)]
async fn no_more_than_the_limit_run_at_once_and_all_get_their_turn() {
    let limiters = limiters(|c| c.concurrency = 3);
    let (running, most) = (AtomicUsize::new(0), AtomicUsize::new(0));
    let began = Instant::now();
    join_all((0..12).map(|_| async {
        let pass = limiters
            .for_issuer("a")
            .enter(None, LONG_WAIT)
            .await
            .unwrap();
        let now = running.fetch_add(1, Ordering::SeqCst) + 1;
        most.fetch_max(now, Ordering::SeqCst);
        sleep(Duration::from_secs(1)).await;
        running.fetch_sub(1, Ordering::SeqCst);
        pass.report(Outcome::Succeeded);
    }))
    .await;
    assert_eq!(most.load(Ordering::SeqCst), 3);
    assert_eq!(began.elapsed(), Duration::from_secs(4));
}

#[tokio::test(start_paused = true)]
async fn a_request_during_a_probe_is_admitted_only_if_the_probe_succeeds() {
    for has_recovered in [true, false] {
        let limiters = limiters(|c| c.breaker_failures = 1);
        limiters
            .for_issuer("a")
            .enter(None, LONG_WAIT)
            .await
            .unwrap()
            .report(Outcome::Failed);
        limiters.for_issuer("a").expedite(None);
        let probe = limiters
            .for_issuer("a")
            .enter(None, LONG_WAIT)
            .await
            .unwrap();

        let second = tokio::spawn(limiters.for_issuer("a").enter(None, LONG_WAIT));
        sleep(Duration::from_millis(300)).await;
        if has_recovered {
            probe.report(Outcome::Succeeded);
        } else {
            probe.report(Outcome::Failed);
        }

        assert_eq!(second.await.unwrap().is_ok(), has_recovered);
    }
}

#[tokio::test(start_paused = true)]
async fn queued_mints_sleep_until_the_breaker_opens() {
    let limiters = limiters(|c| c.breaker_failures = 2);
    let polls = Arc::new(AtomicUsize::new(0));
    let waiting = [(); 3].map(|()| {
        let polls = Arc::clone(&polls);
        let mut outage = Box::pin(limiters.for_issuer("a").outage_for(scheduled_mint(0)));
        tokio::spawn(std::future::poll_fn(move |context| {
            polls.fetch_add(1, Ordering::SeqCst);
            outage.as_mut().poll(context)
        }))
    });

    limiters
        .for_issuer("a")
        .enter(None, LONG_WAIT)
        .await
        .unwrap()
        .report(Outcome::Failed);
    sleep(Duration::from_secs(60)).await;
    assert_eq!(polls.load(Ordering::SeqCst), waiting.len());
    assert!(!waiting.iter().any(|task| task.is_finished()));

    limiters
        .for_issuer("a")
        .enter(None, LONG_WAIT)
        .await
        .unwrap()
        .report(Outcome::Failed);
    sleep(Duration::from_millis(1)).await;
    assert!(waiting.iter().all(|task| task.is_finished()));
}

#[tokio::test(start_paused = true)]
async fn a_slow_issuer_does_not_delay_another() {
    let limiters = limiters(|c| c.concurrency = 1);
    let _slow = limiters
        .for_issuer("slow")
        .enter(None, LONG_WAIT)
        .await
        .unwrap();
    let began = Instant::now();
    limiters
        .for_issuer("fast")
        .enter(None, LONG_WAIT)
        .await
        .unwrap();
    assert_eq!(began.elapsed(), Duration::ZERO);
}

#[tokio::test(start_paused = true)]
async fn requests_keep_the_rate_after_a_burst() {
    let limiters = limiters(|c| {
        c.requests_per_minute = 600;
        c.concurrency = 1000;
    });
    let began = Instant::now();
    for _ in 0..30 {
        limiters
            .for_issuer("a")
            .enter(None, LONG_WAIT)
            .await
            .unwrap()
            .report(Outcome::Succeeded);
    }
    // Ten requests at once, then ten per second.
    assert_eq!(began.elapsed().as_millis() / 100, 20);
}

/// How long a mint waits behind 1,000 more urgent ones of workspace `a`, at an issuer that takes a
/// second.
async fn wait_behind(are_keep_alives: bool, workspace: &str, is_keep_alive: bool) -> Duration {
    let limiter = limiters(|_| ()).for_issuer("issuer");
    let admit = |workspace: &str, is_keep_alive: bool, needed_by| {
        let (limiter, requester) = (Arc::clone(&limiter), requester(workspace, 0));
        let priority = if is_keep_alive {
            Priority::Background
        } else {
            Priority::Scheduled
        };
        limiter.admit(requester, urgency(priority, needed_by))
    };
    let mut backlog = tokio::task::JoinSet::new();
    for _ in 0..1_000 {
        let permit = admit("a", are_keep_alives, 0);
        backlog.spawn(async {
            let _permit = permit.await;
            sleep(Duration::from_secs(1)).await;
        });
    }
    sleep(Duration::from_millis(2_500)).await;
    let began = Instant::now();
    admit(workspace, is_keep_alive, 1).await;
    began.elapsed()
}

#[tokio::test(start_paused = true)]
async fn keep_alives_delay_no_other_mint_and_no_workspace_starves_another() {
    assert_eq!(wait_behind(true, "a", false).await, Duration::ZERO);
    assert!(wait_behind(true, "b", true).await < Duration::from_secs(1));
    assert!(wait_behind(false, "b", false).await < Duration::from_secs(1));
    assert!(wait_behind(false, "a", false).await > Duration::from_secs(50));
}

/// The times at which an issuer admits `count` mints, in milliseconds after `began`.
async fn admissions(limiter: Arc<IssuerLimiter>, count: usize, began: Instant) -> Vec<u128> {
    let mut times = Vec::new();
    for _ in 0..count {
        Arc::clone(&limiter)
            .admit(requester("a", 0), scheduled(0))
            .await
            .report(Outcome::Succeeded);
        times.push(began.elapsed().as_millis());
    }
    times
}

#[tokio::test(start_paused = true)]
async fn issuers_at_their_limits_admit_mints_at_the_same_moments() {
    // A burst of 50 requests, then one every 20 ms.
    let limiters = limiters(|c| c.requests_per_minute = 3_000);
    let began = Instant::now();
    let later = async {
        sleep(Duration::from_millis(30)).await;
        admissions(limiters.for_issuer("b"), 65, began).await
    };
    let (mut a, mut b) = tokio::join!(admissions(limiters.for_issuer("a"), 65, began), later);
    a.dedup();
    b.dedup();
    assert_eq!(a, [0, 100, 200, 300]);
    assert_eq!(b, [30, 100, 200, 300, 400]);
}

#[tokio::test(start_paused = true)]
async fn groups_neither_lower_nor_raise_the_rate() {
    for per_minute in [1, 50, 70, 100, 130, 600, 6_000] {
        let limiters = limiters(|c| c.requests_per_minute = per_minute);
        let count = 10 * per_minute as usize + 1;
        let times = admissions(limiters.for_issuer("a"), count, Instant::now()).await;
        // The burst is one second of requests.
        let last = times[count - 1];
        assert!((599_000..601_000).contains(&last), "{per_minute}: {last}");
    }
}

#[tokio::test(start_paused = true)]
async fn a_slot_beyond_the_tickets_end_is_not_waited_for() {
    let limiters = limiters(|c| c.requests_per_minute = 1);
    limiters
        .for_issuer("a")
        .enter(None, LONG_WAIT)
        .await
        .unwrap()
        .report(Outcome::Succeeded);
    let began = Instant::now();
    let shut = limiters
        .for_issuer("a")
        .enter(None, Duration::from_secs(5))
        .await
        .unwrap_err();
    assert!(
        shut.reason == Blocked::Rate && shut.wait > Some(Duration::from_secs(50)),
        "{shut:?}"
    );
    assert_eq!(began.elapsed(), Duration::ZERO);
}

#[tokio::test(start_paused = true)]
async fn a_turn_that_does_not_come_is_not_waited_for_any_longer() {
    let limiters = limiters(|c| c.concurrency = 1);
    let _slow = limiters
        .for_issuer("a")
        .enter(None, LONG_WAIT)
        .await
        .unwrap();
    let began = Instant::now();
    let shut = limiters
        .for_issuer("a")
        .enter(None, Duration::from_secs(5))
        .await;
    assert_eq!(shut.unwrap_err().reason, Blocked::Slots);
    assert_eq!(began.elapsed(), Duration::from_secs(5));
}

#[tokio::test(start_paused = true)]
async fn an_issuer_that_is_down_is_left_alone_and_then_probed() {
    let limiters = limiters(|c| c.breaker_failures = 2);
    for _ in 0..2 {
        limiters
            .for_issuer("a")
            .enter(None, LONG_WAIT)
            .await
            .unwrap()
            .report(Outcome::Failed);
    }
    let shut = limiters
        .for_issuer("a")
        .enter(None, LONG_WAIT)
        .await
        .unwrap_err();
    assert_eq!((shut.reason, shut.wait), FIRST_PAUSE);
    sleep(Duration::from_secs(2)).await;
    let probe = limiters
        .for_issuer("a")
        .enter(None, LONG_WAIT)
        .await
        .unwrap();
    assert!(
        limiters
            .for_issuer("a")
            .enter(None, LONG_WAIT)
            .await
            .is_err()
    );
    drop(probe);
    limiters
        .for_issuer("a")
        .enter(None, LONG_WAIT)
        .await
        .unwrap()
        .report(Outcome::Succeeded);
    limiters
        .for_issuer("a")
        .enter(None, LONG_WAIT)
        .await
        .unwrap();
}

#[tokio::test(start_paused = true)]
async fn one_mint_tests_an_issuer_that_is_down_and_the_others_follow_when_it_is_back() {
    let limiters = limiters(|c| c.breaker_failures = 1);
    limiters
        .for_issuer("a")
        .enter(None, LONG_WAIT)
        .await
        .unwrap()
        .report(Outcome::Failed);
    let tests = AtomicUsize::new(0);
    let began = Instant::now();
    join_all((0..100).map(|n| {
        let (limiter, tests) = (limiters.for_issuer("a"), &tests);
        async move {
            let permit = limiter.admit(requester("a", 0), scheduled(100 - n)).await;
            // The issuer is back after a minute.
            if began.elapsed() > Duration::from_secs(60) {
                return permit.report(Outcome::Succeeded);
            }
            tests.fetch_add(1, Ordering::SeqCst);
            permit.report(Outcome::Failed);
        }
    }))
    .await;
    let tests = tests.load(Ordering::SeqCst);
    assert!((3..=6).contains(&tests), "{tests} requests in a minute");
    assert!(began.elapsed() < Duration::from_secs(95));
}

#[tokio::test(start_paused = true)]
async fn a_turn_comes_back_when_its_request_is_dropped() {
    let limiters = limiters(|c| c.concurrency = 1);
    drop(
        limiters
            .for_issuer("a")
            .enter(None, LONG_WAIT)
            .await
            .unwrap(),
    );
    let held = limiters
        .for_issuer("a")
        .enter(None, LONG_WAIT)
        .await
        .unwrap();
    let limiter = limiters.for_issuer("a");
    let waiting = tokio::time::timeout(Duration::from_secs(1), limiter.enter(None, LONG_WAIT));
    assert!(waiting.await.is_err());
    drop(held);
    assert!(
        limiters
            .for_issuer("a")
            .enter(None, LONG_WAIT)
            .await
            .is_ok()
    );
}

#[tokio::test(start_paused = true)]
async fn quiet_issuers_are_forgotten_and_those_that_are_down_are_not() {
    let limiters = limiters(|c| c.breaker_failures = 1);
    limiters
        .for_issuer("down")
        .enter(None, LONG_WAIT)
        .await
        .unwrap()
        .report(Outcome::Failed);
    for n in 0..2 * ISSUERS_MAX {
        limiters.for_issuer(&format!("host-{n}"));
    }
    assert!(lock(&limiters.known).limiters.len() <= ISSUERS_MAX);
    assert!(
        limiters
            .for_issuer("down")
            .enter(None, LONG_WAIT)
            .await
            .is_err()
    );
}

#[tokio::test(start_paused = true)]
async fn only_failures_in_a_row_open_a_breaker() {
    let limiters = limiters(|c| c.breaker_failures = 3);
    let enter = async || limiters.for_issuer("a").enter(None, LONG_WAIT).await;
    for _ in 0..5 {
        enter().await.unwrap().report(Outcome::Failed);
        enter().await.unwrap().report(Outcome::Failed);
        enter().await.unwrap().report(Outcome::Succeeded);
    }
    assert!(
        limiters
            .for_issuer("a")
            .breakers(ScopedBreakers::is_in_initial_state)
    );

    for _ in 0..3 {
        enter().await.unwrap().report(Outcome::Failed);
    }
    let shut = enter().await.unwrap_err();
    assert_eq!((shut.reason, shut.wait), FIRST_PAUSE);
}

/// Lets each requester fail after `latency`, again and again. Returns the count of their requests.
fn keep_failing(
    limiter: &Arc<IssuerLimiter>,
    requesters: impl Iterator<Item = Requester>,
    latency: Duration,
) -> Arc<AtomicUsize> {
    let requests = Arc::new(AtomicUsize::new(0));
    for mut requester in requesters {
        let limiter = Arc::clone(limiter);
        let requests = Arc::clone(&requests);
        tokio::spawn(async move {
            loop {
                let permit = Arc::clone(&limiter)
                    .admit(requester.clone(), scheduled(0))
                    .await;
                requests.fetch_add(1, Ordering::SeqCst);
                sleep(latency).await;
                permit.report(Outcome::Failed);

                requester.is_suspect = true;
                sleep(Duration::from_secs(1)).await;
            }
        });
    }
    requests
}

/// The longest wait of a mint that succeeds every five seconds.
async fn longest_wait(limiter: &Arc<IssuerLimiter>, healthy: Requester) -> Duration {
    let mut longest = Duration::ZERO;
    for _ in 0..40 {
        sleep(Duration::from_secs(5)).await;
        let began = Instant::now();
        Arc::clone(limiter)
            .admit(healthy.clone(), scheduled(1))
            .await
            .report(Outcome::Succeeded);
        longest = longest.max(began.elapsed());
    }
    longest
}

const LATENCY: Duration = Duration::from_millis(50);

#[tokio::test(start_paused = true)]
async fn broken_grants_delay_no_healthy_one() {
    for (broken, apps, healthy) in [
        (10, 1, requester("a", 0)),
        (10, 10, requester("a", 10)),
        (500, 1, requester("a", 1)),
        (500, 500, requester("b", 0)),
    ] {
        let limiter = limiters(|_| ()).for_issuer("issuer");
        keep_failing(
            &limiter,
            (0..broken).map(|n| requester("a", n % apps)),
            LATENCY,
        );

        let wait = longest_wait(&limiter, healthy).await;
        assert!(
            wait < 5 * LATENCY,
            "{broken} grants of {apps} apps: {wait:?}"
        );
    }
}

#[tokio::test(start_paused = true)]
async fn a_healthy_grant_behind_many_broken_ones_of_its_app_soon_gets_a_probe() {
    let limiter = limiters(|_| ()).for_issuer("issuer");
    keep_failing(
        &limiter,
        std::iter::repeat_n(requester("a", 0), 500),
        LATENCY,
    );
    sleep(Duration::from_secs(120)).await;

    // One probe has been chosen already, and the next may be the most urgent grant.
    let wait = longest_wait(&limiter, requester("a", 0)).await;
    assert!(wait <= Duration::from_secs(91), "{wait:?}");
}

#[tokio::test(start_paused = true)]
async fn retries_that_hang_leave_slots_for_healthy_grants() {
    let limiter = limiters(|_| ()).for_issuer("issuer");
    let suspect = Requester {
        is_suspect: true,
        ..requester("a", 0)
    };
    keep_failing(
        &limiter,
        std::iter::repeat_n(suspect, 100),
        Duration::from_secs(50),
    );

    assert_eq!(
        longest_wait(&limiter, requester("a", 0)).await,
        Duration::ZERO
    );
}

#[tokio::test(start_paused = true)]
async fn an_outage_gets_few_requests_from_any_number_of_apps_and_workspaces() {
    for (workspaces, apps) in [(1, 1), (1, 500), (500, 1), (20, 25)] {
        let limiter = limiters(|_| ()).for_issuer("issuer");
        let all = (0..500).map(|n| requester(&format!("w{}", n % workspaces), n % apps));
        let requests = keep_failing(&limiter, all, LATENCY);

        sleep(Duration::from_secs(60)).await;
        let at_first = requests.swap(0, Ordering::SeqCst);
        sleep(Duration::from_secs(600)).await;
        let later = requests.load(Ordering::SeqCst);

        // Each set of breakers sends one probe every 30 seconds.
        assert!(
            at_first <= 35 && (20..=42).contains(&later),
            "{workspaces} workspaces, {apps} apps: {at_first}, then {later}"
        );
    }
}

#[tokio::test(start_paused = true)]
async fn apps_whose_requests_hang_delay_no_other_app() {
    for concurrency in [8, 16, 64] {
        for healthy in [requester("a", 9), requester("b", 0)] {
            let limiter = limiters(|c| c.concurrency = concurrency).for_issuer("issuer");
            for app in 0..concurrency / 8 {
                let hanging = std::iter::repeat_n(requester("a", app.into()), 100);
                keep_failing(&limiter, hanging, LONG_WAIT);
                sleep(Duration::from_secs(1)).await;
            }

            assert_eq!(
                longest_wait(&limiter, healthy).await,
                Duration::ZERO,
                "{concurrency} slots"
            );
        }
    }
}

#[tokio::test(start_paused = true)]
async fn one_app_uses_all_unreserved_slots_in_the_order_of_urgency() {
    let limiter = limiters(|_| ()).for_issuer("issuer");
    let began = Instant::now();

    let mints = (0..140).map(|number| {
        let admission = Arc::clone(&limiter).admit(requester("a", 0), scheduled(number));
        async move {
            let permit = admission.await;
            assert_eq!(began.elapsed().as_secs(), number / 14);
            sleep(Duration::from_secs(1)).await;
            permit.report(Outcome::Succeeded);
        }
    });
    join_all(mints).await;
}
