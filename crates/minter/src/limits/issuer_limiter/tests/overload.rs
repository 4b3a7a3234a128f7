//! The order of mints while more are due than the issuer admits, and the requests of an outage.

use evermint_core::priority::READER_TIMEOUT;
use tokio::task::JoinSet;

use super::*;

/// Queues mints that succeed after `LATENCY`.
fn queue_mints(limiter: &Arc<IssuerLimiter>, count: u64, priority: Priority) -> JoinSet<()> {
    let mut mints = JoinSet::new();
    for n in 0..count {
        let admission = Arc::clone(limiter).admit(requester("a", 0), urgency(priority, n));
        mints.spawn(async {
            let permit = admission.await;
            sleep(LATENCY).await;
            permit.succeeded();
        });
    }
    mints
}

async fn time_until_admitted(limiter: &Arc<IssuerLimiter>, priority: Priority) -> Duration {
    let began = Instant::now();
    let latest = urgency(priority, u64::MAX);
    Arc::clone(limiter)
        .admit(requester("a", 0), latest)
        .await
        .succeeded();
    began.elapsed()
}

#[tokio::test(start_paused = true)]
async fn a_waiting_reader_overtakes_a_backlog_whether_the_rate_or_the_slots_limit_it() {
    for (per_minute, concurrency) in [(600, 16), (1_000_000, 2), (1_000_000, 16)] {
        let limiters =
            limiters(|c| (c.requests_per_minute, c.concurrency) = (per_minute, concurrency));
        let limiter = limiters.for_issuer("issuer");
        let _expiring = queue_mints(&limiter, 2_000, Priority::Scheduled);
        let _abandoned = queue_mints(&limiter, 2_000, Priority::Background);
        sleep(Duration::from_secs(2)).await;

        let wait = time_until_admitted(&limiter, Priority::Awaited).await;
        assert!(
            wait < Duration::from_millis(400),
            "{per_minute}, {concurrency}: {wait:?}"
        );
    }
}

#[tokio::test(start_paused = true)]
async fn a_keep_alive_gets_its_turn_while_other_mints_never_stop() {
    for (per_minute, concurrency) in [(600, 16), (1_000_000, 2)] {
        for others in [Priority::Awaited, Priority::Scheduled] {
            let limiters =
                limiters(|c| (c.requests_per_minute, c.concurrency) = (per_minute, concurrency));
            let limiter = limiters.for_issuer("issuer");
            let _others = queue_mints(&limiter, 2_000, others);
            sleep(Duration::from_secs(2)).await;

            let wait = time_until_admitted(&limiter, Priority::Background).await;
            assert!(
                wait < Duration::from_secs(5),
                "{per_minute}, {others:?}: {wait:?}"
            );
        }
    }
}

#[tokio::test(start_paused = true)]
async fn mints_that_leave_the_queue_leave_nothing_behind() {
    let limiter = limiters(|c| c.requests_per_minute = 1).for_issuer("issuer");
    let mut mints = queue_mints(&limiter, 100, Priority::Scheduled);
    sleep(Duration::from_secs(1)).await;
    let _others = queue_mints(&limiter, 3, Priority::Awaited);
    sleep(Duration::from_secs(1)).await;
    assert_eq!(limiter.queue.len(), 101);

    mints.shutdown().await;
    assert!(limiter.queue.len() <= 3, "{}", limiter.queue.len());
}

/// The number of requests in the ten minutes after the first, if 1,000 mints with this priority
/// wait, and the issuer responds to each request as in `respond`.
async fn requests_in_outage(priority: Priority, respond: fn(IssuerPermit)) -> usize {
    let limiter = limiters(|_| ()).for_issuer("issuer");
    let requests = Arc::new(AtomicUsize::new(0));
    let mut mints = JoinSet::new();
    for n in 0..1_000 {
        let admission = Arc::clone(&limiter).admit(requester("a", 0), urgency(priority, n));
        let requests = Arc::clone(&requests);
        mints.spawn(async move {
            let permit = admission.await;
            requests.fetch_add(1, Ordering::SeqCst);
            sleep(LATENCY).await;
            respond(permit);
        });
    }

    sleep(Duration::from_secs(60)).await;
    assert!(requests.swap(0, Ordering::SeqCst) < 40);
    sleep(Duration::from_secs(600)).await;
    requests.load(Ordering::SeqCst)
}

#[tokio::test(start_paused = true)]
async fn any_number_of_waiting_readers_cause_one_probe_every_five_seconds() {
    for respond in [IssuerPermit::failed, IssuerPermit::failed_to_connect] {
        let awaited = requests_in_outage(Priority::Awaited, respond).await;
        assert!((100..=120).contains(&awaited), "{awaited}");
        let scheduled = requests_in_outage(Priority::Scheduled, respond).await;
        assert!((19..=20).contains(&scheduled), "{scheduled}");
    }
}

#[tokio::test(start_paused = true)]
async fn a_rate_limit_pauses_its_app_and_readers_do_not_shorten_the_pause() {
    let requests = requests_in_outage(Priority::Awaited, IssuerPermit::throttled).await;
    assert!((19..=20).contains(&requests), "{requests}");
}

#[tokio::test(start_paused = true)]
async fn rate_limits_are_no_outage_and_hold_back_no_other_app() {
    let limiter = limiters(|_| ()).for_issuer("issuer");
    for app in 0..20 {
        for _ in 0..5 {
            let permit = Arc::clone(&limiter).admit(requester("a", app), scheduled(0));
            permit.await.throttled();
        }
        assert!(!limiter.is_down(&requester("a", app)));
    }

    let is_paused = |app| limiter.peek(scopes(Some(&requester("a", app)))).is_err();
    assert!(is_paused(19));
    assert!(!is_paused(20));
}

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
                        user.is_suspect = true;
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

#[tokio::test(start_paused = true)]
async fn an_overload_costs_only_the_excess_of_first_reads_and_no_token_in_use() {
    const READER_WAIT: Duration = Duration::from_secs(10);

    // The issuer allows ten mints per second, and services need one of them.
    for reads_per_second in [12, 20, 100] {
        let limiter = limiters(|c| c.requests_per_minute = 600).for_issuer("issuer");
        let began = Instant::now();
        let (mut readers, mut services) = (JoinSet::new(), JoinSet::new());
        for n in 0..180 * reads_per_second {
            sleep_until(began + Duration::from_secs(1) * n / reads_per_second).await;
            let (asked_at, now) = (Instant::now(), millis(began.elapsed()));
            let mint = |urgency| {
                let permit = Arc::clone(&limiter).admit(requester("a", 0), urgency);
                async move {
                    permit.await.succeeded();
                    asked_at.elapsed()
                }
            };

            let read = mint(urgency(Priority::Awaited, now));
            let is_counted = n >= 60 * reads_per_second && n < 160 * reads_per_second;
            readers.spawn(async move {
                let wait = tokio::time::timeout(READER_WAIT + READER_TIMEOUT, read).await;
                is_counted && wait.is_ok_and(|wait| wait < READER_WAIT)
            });
            if n % reads_per_second == 0 {
                services.spawn(mint(scheduled(now + 30_000)));
            }
        }

        let served = readers.join_all().await.into_iter().filter(|&s| s).count();
        assert!(served >= 900 * 9 / 10, "{reads_per_second}: {served}");
        let longest = services.join_all().await.into_iter().max().unwrap();
        assert!(longest < Duration::from_secs(29), "{longest:?}");
    }
}

#[tokio::test(start_paused = true)]
async fn a_reader_who_keeps_asking_gets_a_turn_during_an_overload() {
    let limiter = limiters(|c| c.requests_per_minute = 600).for_issuer("issuer");
    let began = Instant::now();
    let mut mints = JoinSet::new();
    for _ in 0..6_000 {
        sleep(Duration::from_millis(10)).await;
        let (asked_at, now) = (Instant::now(), millis(began.elapsed()));
        let permit = Arc::clone(&limiter).admit(requester("a", 0), urgency(Priority::Awaited, now));
        let patience = if now % 1_000 == 70 { 600 } else { 13 };
        mints.spawn(async move {
            let permit = tokio::time::timeout(Duration::from_secs(patience), permit).await;
            permit.map(IssuerPermit::succeeded).ok();
            asked_at.elapsed()
        });
    }

    let longest = mints.join_all().await.into_iter().max().unwrap();
    assert!(longest < Duration::from_secs(17), "{longest:?}");
}
