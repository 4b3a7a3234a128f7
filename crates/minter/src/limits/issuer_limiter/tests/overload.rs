//! The order of mints while more are due than the issuer admits, and the requests of an outage.

use evermint_core::priority::{READER_TIMEOUT, READER_WAIT};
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
            permit.report(Outcome::Succeeded);
        });
    }
    mints
}

pub(super) async fn time_until_admitted(
    limiter: &Arc<IssuerLimiter>,
    priority: Priority,
) -> Duration {
    let began = Instant::now();
    let latest = urgency(priority, u64::MAX);
    Arc::clone(limiter)
        .admit(requester("a", 0), latest)
        .await
        .report(Outcome::Succeeded);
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
    let waiting = || lock(&limiter.driver.0).tasks.len();
    assert_eq!(waiting(), 102);

    mints.shutdown().await;
    assert_eq!(waiting(), 3);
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
    for respond in [
        |permit: IssuerPermit| permit.report(Outcome::Failed),
        |permit: IssuerPermit| permit.report(Outcome::Unreachable),
    ] {
        let awaited = requests_in_outage(Priority::Awaited, respond).await;
        assert!((100..=120).contains(&awaited), "{awaited}");
        let scheduled = requests_in_outage(Priority::Scheduled, respond).await;
        assert!((19..=20).contains(&scheduled), "{scheduled}");
    }
}

#[tokio::test(start_paused = true)]
async fn a_rate_limit_pauses_its_app_and_readers_do_not_shorten_the_pause() {
    let requests = requests_in_outage(Priority::Awaited, |permit: IssuerPermit| {
        permit.report(Outcome::Throttled)
    })
    .await;
    assert!((19..=20).contains(&requests), "{requests}");
}

#[tokio::test(start_paused = true)]
async fn rate_limits_are_no_outage_and_hold_back_no_other_app() {
    let limiter = limiters(|_| ()).for_issuer("issuer");
    for app in 0..20 {
        for _ in 0..5 {
            let permit = Arc::clone(&limiter).admit(requester("a", app), scheduled(0));
            permit.await.report(Outcome::Throttled);
        }
        assert!(!limiter.is_down(&scheduled_mint(app)));
    }

    let is_paused = |app| limiter.hold(&scheduled_mint(app)).map(|hold| hold.reason);
    assert_eq!(is_paused(19), Some(Blocked::Throttled));
    assert_eq!(is_paused(20), None);
}

#[tokio::test(start_paused = true)]
async fn an_overload_costs_only_the_excess_of_first_reads_and_no_token_in_use() {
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
                    permit.await.report(Outcome::Succeeded);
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
            permit
                .map(|permit: IssuerPermit| permit.report(Outcome::Succeeded))
                .ok();
            asked_at.elapsed()
        });
    }

    let longest = mints.join_all().await.into_iter().max().unwrap();
    assert!(longest < Duration::from_secs(17), "{longest:?}");
}

#[tokio::test(start_paused = true)]
async fn a_burst_is_served_as_far_as_readers_wait_and_takes_no_place_of_another_workspace() {
    let limiter = limiters(|c| c.requests_per_minute = 600).for_issuer("issuer");
    let places =
        Vec::from_iter((0..150).map_while(|_| limiter.place_for_reader(&requester("a", 0))));

    assert_eq!(places.len(), 100);
    assert!(limiter.place_for_reader(&requester("b", 0)).is_some());
}

#[tokio::test(start_paused = true)]
async fn in_a_long_overload_each_reader_is_either_served_or_turned_away_at_once() {
    for reads_per_second in [13, 20, 100] {
        let limiter = limiters(|c| c.requests_per_minute = 600).for_issuer("issuer");
        let began = Instant::now();
        let mut waits = JoinSet::new();
        for n in 0..160 * reads_per_second {
            sleep_until(began + Duration::from_secs(1) * n / reads_per_second).await;
            let Some(place) = limiter.place_for_reader(&requester("a", 0)) else {
                continue;
            };
            let (asked_at, now) = (Instant::now(), millis(began.elapsed()));
            let permit =
                Arc::clone(&limiter).admit(requester("a", 0), urgency(Priority::Awaited, now));
            waits.spawn(async move {
                let permit = tokio::time::timeout(READER_WAIT + READER_TIMEOUT, permit).await;
                permit
                    .map(|permit: IssuerPermit| permit.report(Outcome::Succeeded))
                    .ok();
                drop(place);
                (n >= 60 * reads_per_second).then(|| asked_at.elapsed())
            });
        }

        let waits = Vec::from_iter(waits.join_all().await.into_iter().flatten());
        assert!(waits.len() >= 990, "{reads_per_second}: {}", waits.len());
        assert!(waits.iter().all(|wait| *wait < READER_WAIT / 2));
    }
}

#[tokio::test(start_paused = true)]
async fn an_outage_is_lasting_after_ten_seconds_unless_a_probe_may_end_it_now() {
    let limiter = limiters(|_| ()).for_issuer("issuer");
    let is_lasting = async || {
        Arc::clone(&limiter)
            .outage_for(scheduled_mint(0))
            .await
            .is_lasting
    };
    let probe = || Arc::clone(&limiter).admit(requester("a", 0), scheduled(0));

    // The probes follow after 2, 4 and 8 seconds.
    for _ in 0..7 {
        probe().await.report(Outcome::Failed);
    }
    assert!(!is_lasting().await);
    probe().await.report(Outcome::Failed);
    assert!(is_lasting().await);

    sleep(Duration::from_secs(16)).await;
    assert!(!is_lasting().await);
    let _hanging = probe().await;
    assert!(!is_lasting().await);
    sleep(Duration::from_secs(2)).await;
    assert!(is_lasting().await);
}

#[tokio::test(start_paused = true)]
async fn a_credential_that_has_failed_in_an_outage_waits_while_others_probe() {
    let limiter = limiters(|_| ()).for_issuer("issuer");
    let is_down = Arc::new(std::sync::atomic::AtomicBool::new(true));
    let mut others = JoinSet::new();
    for n in 0..100 {
        let permit = Arc::clone(&limiter).admit(requester("a", 0), scheduled(n));
        let is_down = Arc::clone(&is_down);
        others.spawn(async move {
            let permit = permit.await;
            if is_down.load(Ordering::SeqCst) {
                permit.report(Outcome::Failed);
            } else {
                permit.report(Outcome::Succeeded);
            }
        });
    }
    sleep(Duration::from_secs(1)).await;

    let suspect = Requester {
        is_suspect: true,
        ..requester("a", 0)
    };
    let mut waiting = std::pin::pin!(Arc::clone(&limiter).admit(suspect, scheduled(0)));
    assert!(
        tokio::time::timeout(Duration::from_secs(120), waiting.as_mut())
            .await
            .is_err()
    );
    is_down.store(false, Ordering::SeqCst);
    assert!(
        tokio::time::timeout(Duration::from_secs(31), waiting)
            .await
            .is_ok()
    );
}

/// The first reads of 100 seconds that get a token, if the issuer grants `limit` requests per second
/// and responds to the others, and to each user who `is_always_limited`, with status 429.
async fn served_despite_429(reads: u32, limit: u32, is_always_limited: fn(u32) -> bool) -> usize {
    let limiter = limiters(|_| ()).for_issuer("issuer");
    let began = Instant::now();
    let granted = Arc::new(Mutex::new(BTreeMap::<u64, u32>::new()));
    let mut readers = JoinSet::new();
    for n in 0..130 * reads {
        sleep_until(began + Duration::from_secs(1) * n / reads).await;
        let (limiter, granted) = (Arc::clone(&limiter), Arc::clone(&granted));
        let read = async move {
            let mut user = requester("a", 0);
            for backoff in [1, 2, 4] {
                let place = limiter.place_for_reader(&user)?;
                let now = urgency(Priority::Awaited, millis(began.elapsed()));
                let permit = Arc::clone(&limiter).admit(user.clone(), now).await;
                drop(place);
                sleep(LATENCY).await;

                let second = began.elapsed().as_secs();
                if !is_always_limited(n) && *lock(&granted).entry(second).or_default() < limit {
                    *lock(&granted).entry(second).or_default() += 1;
                    permit.report(Outcome::Succeeded);
                    return (20..120).contains(&second).then_some(());
                }
                permit.report(Outcome::Throttled);
                user.is_suspect = true;
                sleep(Duration::from_secs(backoff)).await;
            }
            None
        };
        readers.spawn(tokio::time::timeout(READER_WAIT, read));
    }
    let reads = readers.join_all().await;
    reads.into_iter().flatten().flatten().count()
}

#[tokio::test(start_paused = true)]
async fn a_limit_that_the_issuer_announces_is_used_like_a_configured_one() {
    for (reads, limit) in [(8, 6), (3, 2), (40, 6), (80, 50)] {
        let served = served_despite_429(reads, limit, |_| false).await;
        assert!(served >= 90 * limit as usize, "{reads}, {limit}: {served}");
    }
}

#[tokio::test(start_paused = true)]
async fn users_who_always_get_429_do_not_slow_their_app_down() {
    let served = served_despite_429(8, u32::MAX, |user| user % 8 == 0).await;
    assert!(served >= 695, "{served} of 700");
}
