//! The order of mints while more are due than the issuer admits, and the requests of an outage.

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
