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

#[tokio::test(start_paused = true)]
async fn an_issuer_that_loses_every_new_token_costs_the_mints_in_flight_and_one_grant_per_probe() {
    // One probe every 30 seconds, or every 5 while readers wait.
    for (priority, probes) in [(Priority::Background, 25), (Priority::Awaited, 122)] {
        for (apps, has_revoked) in [(1, false), (1, true), (2_000, false), (2_000, true)] {
            let limiter = limiters(|_| ()).for_issuer("issuer");
            let lost = Arc::new(AtomicUsize::new(0));
            let mut mints = JoinSet::new();
            for n in 0..2_000 {
                let (limiter, lost) = (Arc::clone(&limiter), Arc::clone(&lost));
                mints.spawn(async move {
                    let mut user = single_use(n % apps);
                    if n % 2 == 0 || !has_revoked {
                        let permit = Arc::clone(&limiter).admit(user.clone(), urgency(priority, n));
                        let permit = permit.await;
                        lost.fetch_add(1, Ordering::SeqCst);
                        sleep(LATENCY).await;
                        permit.failed();
                        (user.is_suspect, user.may_have_spent_grant) = (true, true);
                    }
                    limiter.admit(user, urgency(priority, n)).await.refused();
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
            0 => permit.await.failed(),
            1..50 => permit.await.refused(),
            _ => permit.await.succeeded(),
        }
    }
    assert!(began.elapsed() <= Duration::from_secs(20));
}

#[tokio::test(start_paused = true)]
async fn revoked_grants_keep_no_reader_waiting_after_an_outage() {
    let limiter = limiters(|_| ()).for_issuer("issuer");
    for _ in 0..5 {
        let permit = Arc::clone(&limiter).admit(single_use(0), scheduled(0));
        permit.await.failed();
    }
    let mut revoked = JoinSet::new();
    for n in 0..2_000 {
        let permit = Arc::clone(&limiter).admit(single_use(0), urgency(Priority::Background, n));
        revoked.spawn(async {
            let permit = permit.await;
            sleep(LATENCY).await;
            permit.refused();
        });
    }
    sleep(Duration::from_secs(10)).await;

    let wait = time_until_admitted(&limiter, Priority::Awaited).await;
    assert!(wait < Duration::from_secs(4), "{wait:?}");
}

/// Mints for 2,000 users, of whom `percent` fail at first and get `retry` a second later. Returns
/// the numbers of failures and of successes after five minutes.
async fn half_working(
    limiter: &Arc<IssuerLimiter>,
    user: impl Fn(u64) -> Requester,
    priority: Priority,
    (percent, retry): (u64, fn(IssuerPermit)),
) -> (usize, usize) {
    let counts = Arc::new([AtomicUsize::new(0), AtomicUsize::new(0)]);
    let mut mints = JoinSet::new();
    for n in 0..2_000 {
        let (limiter, counts, mut user) = (Arc::clone(limiter), Arc::clone(&counts), user(n));
        mints.spawn(async move {
            let permit = Arc::clone(&limiter)
                .admit(user.clone(), urgency(priority, n))
                .await;
            let succeeds = n * 37 % 100 >= percent;
            counts[usize::from(succeeds)].fetch_add(1, Ordering::SeqCst);
            sleep(LATENCY).await;
            if succeeds {
                return permit.succeeded();
            }
            permit.failed();

            sleep(Duration::from_secs(1)).await;
            (user.is_suspect, user.may_have_spent_grant) = (true, true);
            retry(limiter.admit(user, urgency(priority, n)).await);
        });
    }
    sleep(Duration::from_secs(300)).await;
    (
        counts[0].load(Ordering::SeqCst),
        counts[1].load(Ordering::SeqCst),
    )
}

#[tokio::test(start_paused = true)]
async fn an_issuer_that_loses_some_new_tokens_costs_about_one_grant_per_pause() {
    for (priority, pauses) in [
        (Priority::Background, 10),
        (Priority::Scheduled, 60),
        (Priority::Awaited, 60),
    ] {
        for (percent, apps) in [(10, 1), (30, 1), (50, 2_000), (90, 1)] {
            let limiter = limiters(|_| ()).for_issuer("issuer");
            let fault = (percent, IssuerPermit::refused as fn(_));
            let (lost, _) = half_working(&limiter, |n| single_use(n % apps), priority, fault).await;

            assert!(lost <= 16 + 5 + pauses, "{priority:?}, {percent} %: {lost}");
            assert!(limiter.guards.is_losing_grants());
            sleep(Duration::from_secs(600)).await;
            assert!(!limiter.guards.is_losing_grants());
        }
    }
}

#[tokio::test(start_paused = true)]
async fn failures_that_cost_no_grant_hold_back_no_mint() {
    let reusable = |app| requester("a", app);
    for user in [single_use, reusable] {
        let limiter = limiters(|_| ()).for_issuer("issuer");
        let fault = (30, IssuerPermit::succeeded as fn(_));
        let counts = half_working(&limiter, |_| user(0), Priority::Background, fault).await;

        assert_eq!(counts, (600, 1_400));
        assert!(!limiter.guards.is_losing_grants());
    }
}

#[tokio::test(start_paused = true)]
async fn an_endpoint_that_loses_grants_holds_back_no_other_one() {
    let limiter = limiters(|_| ()).for_issuer("issuer");
    let user = |n: u64| Requester {
        endpoint: u64::from(n * 37 % 100 < 70),
        ..single_use(u64::from(n * 37 % 100 < 70))
    };
    let fault = (35, IssuerPermit::refused as fn(_));
    let (lost, minted) = half_working(&limiter, user, Priority::Background, fault).await;

    assert!(lost <= 31 && minted >= 600, "{lost}, {minted}");
}
