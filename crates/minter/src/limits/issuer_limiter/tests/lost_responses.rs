//! Issuers that replace single-use refresh tokens, and lose some or all of their responses.

use tokio::task::JoinSet;

use super::overload::time_until_admitted;
use super::*;

fn single_use(app: u64) -> Requester {
    Requester {
        risks_grant: true,
        ..requester("a", app)
    }
}

/// Stands in for the replicated state, which records the lost responses and the refused retries.
struct Ledger {
    limiter: Arc<IssuerLimiter>,
    losses: Mutex<BTreeMap<GrantSource, Losses>>,
    began: Instant,
}

impl Ledger {
    fn new(limiter: &Arc<IssuerLimiter>) -> Arc<Self> {
        Arc::new(Self {
            limiter: Arc::clone(limiter),
            losses: Mutex::default(),
            began: Instant::now(),
        })
    }

    fn record(&self, source: GrantSource, change: impl FnOnce(&mut Losses, UnixMs)) {
        let mut losses = lock(&self.losses);
        let time = UnixMs(1) + self.began.elapsed();
        change(losses.entry(source).or_default(), time);
        let driver = &self.limiter.driver;
        driver.update(|driven, now| driven.admissions.note_losses(losses.clone(), time, now));
    }

    /// Loses the response of a request, and retries it a second later.
    async fn lose(&self, permit: IssuerPermit, mut user: Requester, retry: Outcome) {
        let limiter = Arc::clone(&permit.limiter);
        permit.report(Outcome::Failed);
        self.record(user.source, |losses, now| losses.in_doubt.push(now));

        sleep(Duration::from_secs(1)).await;
        user.is_suspect = true;
        (user.may_have_spent_grant, user.is_decisive_retry) = (true, true);
        let source = user.source;
        let mut permit = limiter.admit(user, urgency(Priority::Awaited, 0)).await;
        sleep(LATENCY).await;
        permit.outcome = retry;
        drop(permit);

        self.record(source, |losses, now| {
            losses.in_doubt.remove(0);
            if retry == Outcome::Refused {
                losses.proven.push(now);
            }
        });
    }
}

#[tokio::test(start_paused = true)]
async fn an_issuer_that_loses_every_new_token_costs_the_mints_in_flight_and_one_grant_per_probe() {
    // One probe every 30 seconds, or every 5 while readers wait.
    for (priority, probes) in [(Priority::Background, 25), (Priority::Awaited, 122)] {
        for (apps, has_revoked) in [(1, false), (1, true), (2_000, false), (2_000, true)] {
            let limiter = limiters(|_| ()).for_issuer("issuer");
            let (ledger, lost) = (Ledger::new(&limiter), Arc::new(AtomicUsize::new(0)));
            let mut mints = JoinSet::new();
            for n in 0..2_000 {
                let user = single_use(n % apps);
                let permit = Arc::clone(&limiter).admit(user.clone(), urgency(priority, n));
                let (ledger, lost) = (Arc::clone(&ledger), Arc::clone(&lost));
                mints.spawn(async move {
                    let permit = permit.await;
                    if n % 2 == 1 && has_revoked {
                        return permit.report(Outcome::Refused);
                    }
                    lost.fetch_add(1, Ordering::SeqCst);
                    sleep(LATENCY).await;
                    ledger.lose(permit, user, Outcome::Refused).await;
                });
            }

            sleep(Duration::from_secs(600)).await;
            let lost = lost.load(Ordering::SeqCst);
            assert!(
                lost <= 16 + 5 + probes,
                "{priority:?}, {apps} apps, {has_revoked}: {lost}"
            );
        }
    }
}

#[tokio::test(start_paused = true)]
async fn an_issuer_that_loses_one_response_in_a_hundred_keeps_its_rate() {
    let limiter = limiters(|c| c.requests_per_minute = 6_000).for_issuer("issuer");
    let began = Instant::now();
    for n in 0..2_000 {
        let permit = Arc::clone(&limiter).admit(single_use(0), scheduled(n));
        match n % 100 {
            0 => permit.await.report(Outcome::Failed),
            1..50 => permit.await.report(Outcome::Refused),
            _ => permit.await.report(Outcome::Succeeded),
        }
    }
    assert!(began.elapsed() <= Duration::from_secs(20));
}

#[tokio::test(start_paused = true)]
async fn revoked_grants_keep_no_reader_waiting_after_an_outage() {
    let limiter = limiters(|_| ()).for_issuer("issuer");
    for _ in 0..5 {
        let permit = Arc::clone(&limiter).admit(single_use(0), scheduled(0));
        permit.await.report(Outcome::Failed);
    }
    let mut revoked = JoinSet::new();
    for n in 0..2_000 {
        let permit = Arc::clone(&limiter).admit(single_use(0), urgency(Priority::Background, n));
        revoked.spawn(async {
            let permit = permit.await;
            sleep(LATENCY).await;
            permit.report(Outcome::Refused);
        });
    }
    sleep(Duration::from_secs(10)).await;

    let wait = time_until_admitted(&limiter, Priority::Awaited).await;
    assert!(wait < Duration::from_secs(4), "{wait:?}");
}

/// Mints for 2,000 users, of whom `percent` lose their response, and whose retries end as `retry`.
/// Returns the numbers of failures and of successes after five minutes.
async fn half_working(
    user: impl Fn(u64) -> (String, Requester),
    priority: Priority,
    (percent, retry): (u64, Outcome),
) -> (usize, usize) {
    let limiters = limiters(|_| ());
    let ledger = Ledger::new(&limiters.for_issuer("issuer"));
    let counts = Arc::new([AtomicUsize::new(0), AtomicUsize::new(0)]);
    let mut mints = JoinSet::new();
    for n in 0..2_000 {
        let (ledger, counts, (host, user)) = (Arc::clone(&ledger), Arc::clone(&counts), user(n));
        let expiry = if priority == Priority::Scheduled {
            900_000
        } else {
            0
        };
        let permit = limiters
            .for_issuer(&host)
            .admit(user.clone(), urgency(priority, expiry + n));
        mints.spawn(async move {
            let permit = permit.await;
            let succeeds = n * 37 % 100 >= percent;
            counts[usize::from(succeeds)].fetch_add(1, Ordering::SeqCst);
            sleep(LATENCY).await;
            if succeeds {
                permit.report(Outcome::Succeeded);
            } else {
                ledger.lose(permit, user, retry).await;
            }
        });
    }
    sleep(Duration::from_secs(300)).await;
    (
        counts[0].load(Ordering::SeqCst),
        counts[1].load(Ordering::SeqCst),
    )
}

fn at_one_host(user: Requester) -> (String, Requester) {
    ("issuer".to_owned(), user)
}

#[tokio::test(start_paused = true)]
async fn an_issuer_that_loses_some_new_tokens_costs_about_one_grant_per_pause() {
    for (priority, pauses) in [
        (Priority::Background, 10),
        (Priority::Scheduled, 60),
        (Priority::Awaited, 60),
    ] {
        for (percent, apps) in [(10, 1), (30, 1), (50, 2_000), (90, 1)] {
            let user = |n| at_one_host(single_use(n % apps));
            let (lost, _) = half_working(user, priority, (percent, Outcome::Refused)).await;

            assert!(lost <= 16 + 5 + pauses, "{priority:?}, {percent} %: {lost}");
        }
    }
}

#[tokio::test(start_paused = true)]
async fn the_keep_alives_of_a_connector_with_one_host_per_user_are_guarded_too() {
    for percent in [10, 100] {
        let user = |n| (format!("shop-{n}"), single_use(n));
        let (lost, _) = half_working(user, Priority::Background, (percent, Outcome::Refused)).await;

        assert!(lost <= 16 + 5 + 10, "{percent} %: {lost}");
    }
}

#[tokio::test(start_paused = true)]
async fn failures_that_cost_no_grant_hold_back_no_mint() {
    let reusable = |app| requester("a", app);
    for user in [single_use, reusable] {
        let fault = (30, Outcome::Succeeded);
        let counts = half_working(|_| at_one_host(user(0)), Priority::Background, fault).await;

        assert_eq!(counts, (600, 1_400));
    }
}

#[tokio::test(start_paused = true)]
async fn an_endpoint_that_loses_grants_holds_back_no_other_one() {
    let user = |n: u64| {
        let endpoint = u64::from(n * 37 % 100 < 70);
        at_one_host(Requester {
            source: GrantSource(endpoint),
            ..single_use(endpoint)
        })
    };
    let (lost, minted) = half_working(user, Priority::Background, (35, Outcome::Refused)).await;

    assert!(lost <= 31 && minted >= 600, "{lost}, {minted}");
}

#[tokio::test(start_paused = true)]
async fn losses_from_before_a_restart_pause_the_mints_until_enough_have_succeeded() {
    let limiter = limiters(|_| ()).for_issuer("issuer");
    Ledger::new(&limiter).record(GrantSource(0), |losses, now| losses.proven = vec![now; 3]);
    let admit = || Arc::clone(&limiter).admit(single_use(0), scheduled(0));
    let reason = || {
        let mint = Request::mint(single_use(0), Priority::Awaited, UnixMs(0));
        limiter.hold(&mint).map(|hold| hold.reason)
    };

    let began = Instant::now();
    let probe = admit().await;
    assert_eq!(began.elapsed(), Duration::from_secs(5));
    assert_eq!(reason(), Some(Blocked::LosingGrants));
    probe.report(Outcome::Succeeded);

    for _ in 0..49 {
        admit().await.report(Outcome::Succeeded);
    }
    admit().await.report(Outcome::Failed);
    assert_eq!(reason(), None);
}
