//! A request is sent at most once and only before the mint's deadline, and the result reports
//! correctly whether it was sent. Each test compares the result with the data that the issuer
//! received.

use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering::SeqCst};
use std::time::{Duration, Instant};

use evermint_core::id::Workspace;
use evermint_core::mint::{Failure, FailureClass, MintDeadline};
use evermint_core::requester::Requester;
use tokio::net::TcpListener;

use crate::support::{
    Deadline, EndsAtAsk, EndsAtWrite, EndsWhenTold, Issuer, Reply, Seen, Stepped, Unconfirmed,
    http, json, minter, refresh,
};

const TOKEN: &str = r#"{"access_token":"at-1","token_type":"Bearer","expires_in":60}"#;

fn class(result: Result<evermint_core::mint::Minted, Failure>) -> (FailureClass, String) {
    let failure = result.expect_err("the mint should fail");
    (failure.class, failure.cause)
}

/// Simulates a process that is stopped between connecting and writing. Its connection task is the
/// first to continue, after the deadline.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_ticket_that_ended_after_connecting_writes_nothing() {
    let issuer = Issuer::start(Reply::Raw(json(200, TOKEN))).await;
    let deadline = Arc::new(EndsAtWrite::default());
    let (class, cause) =
        class(refresh(&minter(|_| ()), &issuer.url, Arc::clone(&deadline) as _).await);
    assert!(
        deadline.has_passed(),
        "the deadline was not checked before the write"
    );
    assert_eq!(class, FailureClass::Unsent, "{cause}");
    let seen = issuer
        .until("closed", |seen| seen.iter().any(|s| s.closed))
        .await;
    assert_eq!(seen.len(), 1);
    assert!(
        seen[0].head.is_empty() && seen[0].body.is_empty(),
        "{seen:?}"
    );
}

/// Lets the deadline pass at the first, second, third… check, and thus at every point of the
/// request: while it waits, between connecting and writing, and during the response. Simulates a
/// process that is stopped at that point and continues after the deadline.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn wherever_the_ticket_ends_nothing_is_written_behind_it_and_the_report_is_true() {
    // A request checks about six times; the exact number depends on the arrival of its bytes.
    const ASKS: usize = 12;
    let minter = minter(|c| c.breaker_failures = 1_000);
    for end in (0..20 * ASKS).map(|round| round % ASKS) {
        let issuer = Issuer::start(Reply::Raw(json(200, TOKEN))).await;
        let deadline = EndsAtAsk::new(end);
        let result = refresh(&minter, &issuer.url, Arc::clone(&deadline) as _).await;
        // When the connection is closed, its tasks have ended.
        let seen = issuer
            .until("closed", |seen| {
                seen.iter().all(|s| s.closed || !s.body.is_empty())
            })
            .await;
        assert!(seen.len() <= 1, "one connection at most");
        let sent = seen.iter().any(|s| !s.body.is_empty());
        let Err(failure) = result else {
            assert!(sent);
            continue;
        };
        assert!(deadline.has_passed(), "{failure:?}");
        if failure.class == FailureClass::Unclear {
            continue;
        }
        assert_eq!(failure.class, FailureClass::Unsent);
        assert!(!sent, "reported as unsent, and the issuer has it: {seen:?}");
        let silent = seen.iter().all(|s| s.head.is_empty());
        assert!(silent, "not even a head: {seen:?}");
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "depends on timing: the request has to be sent within 400 ms"]
async fn the_connection_is_cut_at_the_deadline() {
    let issuer = Issuer::start(Reply::Hold).await;
    let began = Instant::now();
    let result = refresh(&minter(|_| ()), &issuer.url, Deadline::after(400)).await;
    assert!(began.elapsed() < Duration::from_secs(5));
    let (class, cause) = class(result);
    assert_eq!(class, FailureClass::Unclear, "{cause}");
    assert!(
        cause.contains("did not answer before the deadline"),
        "{cause}"
    );
    let seen = issuer.until("closed", |seen| seen[0].closed).await;
    assert!(!seen[0].body.is_empty());
}

/// Simulates a process that is stopped after sending and continues after the deadline, with the
/// response in its buffers. The response must be used.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn an_answer_that_arrived_behind_the_deadline_is_taken() {
    let minter = minter(|_| ());
    for _ in 0..20 {
        let deadline = Arc::new(EndsWhenTold::default());
        let ending = Arc::clone(&deadline);
        let issuer = Issuer::start(Reply::Echo(Arc::new(move |_| {
            // From here on the deadline has passed, and the response arrives.
            ending.end();
            json(200, TOKEN)
        })))
        .await;
        let minted = refresh(&minter, &issuer.url, deadline).await.unwrap();
        assert_eq!(minted.token.expose(), b"at-1");
    }
}

/// The wall clock jumps while the issuer works: the ticket still counts by the leader's clock, and
/// the response may have the only copy of a refresh token.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn the_response_is_awaited_after_a_clock_step() {
    let deadline = Arc::new(Stepped::default());
    let stepping = Arc::clone(&deadline);
    let issuer = Issuer::start(Reply::Echo(Arc::new(move |_| {
        stepping.step();
        std::thread::sleep(Duration::from_millis(700));
        json(200, TOKEN)
    })))
    .await;
    let minted = refresh(&minter(|_| ()), &issuer.url, deadline).await;
    assert_eq!(minted.unwrap().token.expose(), b"at-1");
}

/// A deadline after which the response can still save the grant.
#[derive(Default)]
struct ReadsLate(EndsWhenTold);

impl MintDeadline for ReadsLate {
    fn passed(&self) -> bool {
        self.0.passed()
    }
    fn remaining(&self) -> Duration {
        self.0.remaining()
    }
    fn remaining_for_late_response(&self) -> Duration {
        Duration::from_secs(60)
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_response_long_after_the_deadline_is_taken_while_it_can_save_the_grant() {
    let deadline = Arc::new(ReadsLate::default());
    let ending = Arc::clone(&deadline);
    let issuer = Issuer::start(Reply::Echo(Arc::new(move |_| {
        ending.0.end();
        std::thread::sleep(Duration::from_millis(1_500));
        json(200, TOKEN)
    })))
    .await;

    let minted = refresh(&minter(|_| ()), &issuer.url, deadline).await;
    assert_eq!(minted.unwrap().token.expose(), b"at-1");
}

#[tokio::test]
async fn a_ticket_that_the_leader_does_not_confirm_sends_no_secret() {
    let issuer = Issuer::start(Reply::Raw(json(200, TOKEN))).await;
    let minter = minter(|c| c.breaker_failures = 1);
    for _ in 0..3 {
        let refused = refresh(&minter, &issuer.url, Arc::new(Unconfirmed)).await;
        let (class, cause) = class(refused);
        assert_eq!(class, FailureClass::Unsent, "{cause}");
        assert!(cause.contains("the ticket is no longer valid"), "{cause}");
    }
    let seen = issuer.seen();
    assert!(seen.iter().all(|s| s.body.is_empty()), "{seen:?}");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_mint_that_is_dropped_drops_its_connection() {
    let issuer = Issuer::start(Reply::Hold).await;
    let url = issuer.url.clone();
    let mint =
        tokio::spawn(async move { refresh(&minter(|_| ()), &url, Deadline::after(60_000)).await });
    issuer
        .until("sent", |seen| seen.iter().any(|s| !s.body.is_empty()))
        .await;
    mint.abort();
    issuer.until("closed", |seen| seen[0].closed).await;
}

#[tokio::test]
async fn a_ticket_that_is_over_sends_nothing() {
    let issuer = Issuer::start(Reply::Raw(json(200, TOKEN))).await;
    let (class, cause) = class(refresh(&minter(|_| ()), &issuer.url, Deadline::after(0)).await);
    assert_eq!(class, FailureClass::Unsent, "{cause}");
    assert!(issuer.seen().is_empty());
}

#[tokio::test]
async fn an_unsent_request_is_reported_as_not_sent() {
    let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let closed = format!("http://{}/token", listener.local_addr().unwrap());
    drop(listener);
    let (class, cause) = class(refresh(&minter(|_| ()), &closed, Deadline::after(5_000)).await);
    assert_eq!(class, FailureClass::Unsent);
    assert!(cause.contains("cannot reach"), "{cause}");
}

#[tokio::test]
async fn a_connection_that_does_not_come_about_is_given_up_unsent() {
    // A TLS server that never answers.
    let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let url = format!("https://{}/token", listener.local_addr().unwrap());
    let minter = minter(|c| c.connect_timeout_ms = 200);
    let (class, cause) = class(refresh(&minter, &url, Deadline::after(60_000)).await);
    assert_eq!(class, FailureClass::Unsent, "{cause}");
    assert!(cause.contains("not established in time"), "{cause}");
}

#[tokio::test]
async fn an_answer_that_is_lost_torn_or_too_long_is_unclear_and_never_asked_for_again() {
    let long = "x".repeat(1024 * 1024 + 1);
    for (name, reply) in [
        ("closed", Reply::Close),
        (
            "torn head",
            Reply::Raw(b"HTTP/1.1 200 OK\r\nContent-".to_vec()),
        ),
        (
            "torn body",
            Reply::Raw(
                b"HTTP/1.1 200 OK\r\nContent-Length: 99\r\n\r\n{\"access_token\":\"a".to_vec(),
            ),
        ),
        (
            "torn chunk",
            Reply::Raw(
                b"HTTP/1.1 200 OK\r\nTransfer-Encoding: chunked\r\n\r\n5\r\n{\"acc".to_vec(),
            ),
        ),
        ("no http", Reply::Raw(b"SSH-2.0-OpenSSH\r\n\r\n".to_vec())),
        ("too long", Reply::Raw(http(200, "", &long))),
        ("empty", Reply::Raw(http(200, "", ""))),
        ("bad gateway", Reply::Raw(http(502, "", "<html>"))),
    ] {
        let issuer = Issuer::start(reply).await;
        let result = refresh(&minter(|_| ()), &issuer.url, Deadline::after(20_000)).await;
        let (class, cause) = class(result);
        assert_eq!(class, FailureClass::Unclear, "{name}: {cause}");
        assert_eq!(issuer.seen().len(), 1, "{name}");
    }
}

#[tokio::test]
async fn a_refusal_is_not_asked_for_again() {
    for (status, headers) in [
        (408, ""),
        (429, "Retry-After: 0\r\n"),
        (503, "Retry-After: 0\r\n"),
        (421, ""),
    ] {
        let issuer = Issuer::start(Reply::Raw(http(status, headers, ""))).await;
        refresh(&minter(|_| ()), &issuer.url, Deadline::after(20_000))
            .await
            .unwrap_err();
        assert_eq!(issuer.seen().len(), 1, "{status}");
    }
}

#[tokio::test]
async fn every_mint_has_a_connection_of_its_own() {
    let issuer = Issuer::start(Reply::KeepAlive(json(200, TOKEN))).await;
    let minter = minter(|_| ());
    for mints in 1..4 {
        refresh(&minter, &issuer.url, Deadline::after(20_000))
            .await
            .unwrap();
        let seen = issuer
            .until("closed", |seen| seen.iter().all(|s| s.closed))
            .await;
        assert_eq!(seen.len(), mints);
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn waiting_for_a_turn_counts_within_the_ticket_and_sends_nothing() {
    let issuer = Issuer::start(Reply::Hold).await;
    let minter = Arc::new(minter(|c| c.concurrency = 1));
    let first = tokio::spawn({
        let (minter, url) = (Arc::clone(&minter), issuer.url.clone());
        async move { refresh(&minter, &url, Deadline::after(60_000)).await }
    });
    issuer
        .until("sent", |seen| seen.iter().any(|s| !s.body.is_empty()))
        .await;
    let (class, cause) = class(refresh(&minter, &issuer.url, Deadline::after(100)).await);
    assert_eq!(class, FailureClass::Unsent);
    assert!(cause.contains("is busy"), "{cause}");
    assert_eq!(issuer.seen().len(), 1);
    first.abort();
}

#[tokio::test]
async fn an_issuer_that_is_down_is_left_alone() {
    let issuer = Issuer::start(Reply::Raw(http(500, "", ""))).await;
    let minter = minter(|c| {
        c.breaker_failures = 3;
        c.breaker_backoff_ms = 60_000;
    });
    for _ in 0..3 {
        let (class, _) = class(refresh(&minter, &issuer.url, Deadline::after(20_000)).await);
        assert_eq!(class, FailureClass::Unclear);
    }
    let failure = refresh(&minter, &issuer.url, Deadline::after(20_000))
        .await
        .unwrap_err();
    assert_eq!(failure.class, FailureClass::Unsent);
    assert!(
        failure.cause.contains("paused for a while"),
        "{}",
        failure.cause
    );
    assert!(
        failure
            .retry_after_ms
            .is_some_and(|ms| (50_000..=60_000).contains(&ms))
    );
    assert_eq!(issuer.seen().len(), 3);
}

/// A deadline of a mint with a single-use refresh token.
struct SingleUse(Requester);

impl MintDeadline for SingleUse {
    fn passed(&self) -> bool {
        false
    }
    fn remaining(&self) -> Duration {
        Duration::from_secs(20)
    }
    fn requester(&self) -> Option<&Requester> {
        Some(&self.0)
    }
}

#[tokio::test]
async fn refusals_between_lost_responses_do_not_keep_the_breaker_closed() {
    let losses = [
        Reply::Raw(json(504, "{}")),
        Reply::Raw(http(200, "", "<html>Back soon</html>")),
        Reply::Raw(http(200, "", "")),
        Reply::Raw(json(200, "{}")),
        Reply::Raw(json(200, r#"{"access_tok"#)),
        Reply::Close,
    ];
    let refusals = [
        json(400, r#"{"error":"invalid_grant"}"#),
        json(200, r#"{"error":"bad_refresh_token"}"#),
    ];
    let deadline = Arc::new(SingleUse(Requester {
        workspace: Workspace::default_workspace(),
        source: Default::default(),
        app: 0,
        is_suspect: false,
        risks_grant: true,
        may_have_spent_grant: false,
        is_decisive_retry: false,
    }));

    for loss in &losses {
        for refusal in &refusals {
            let replies = [loss.clone(), Reply::Raw(refusal.clone())];
            let count = AtomicUsize::new(0);
            let choose = move |_: &Seen| replies[count.fetch_add(1, SeqCst) % 2].clone();
            let issuer = Issuer::start(Reply::Choose(Arc::new(choose))).await;
            let minter = minter(|c| {
                c.breaker_failures = 3;
                c.breaker_backoff_ms = 60_000;
            });

            for _ in 0..10 {
                class(refresh(&minter, &issuer.url, Arc::clone(&deadline) as _).await);
            }
            assert_eq!(issuer.seen().len(), 5);
        }
    }
}
