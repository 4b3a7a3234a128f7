//! Selection of endpoints: the client leaves one that hangs or freezes, returns to the preferred
//! one, and reports rejected tokens to the active one.

use std::net::SocketAddr;
use std::sync::Arc;
use std::time::{Duration, Instant};

use evermint_client::{Client, Error, Report, Timing};
use evermint_core::id::Generation;
use evermint_core::port::Clock;
use evermint_core::time::{Clocks, UnixMs};
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::{TcpListener, TcpStream};
use tokio::sync::watch;
use tonic::Code;

use crate::support::{
    ManualClock, Mood, Replica, builder, bundle, bundle_until, ready, timing, until_counted,
    until_value, value, within,
};

const HOUR: u64 = 3_600_000;

/// Forwards bytes to a replica until it is frozen. Then it keeps the connections open and sends
/// nothing, like a suspended machine.
struct Relay {
    address: SocketAddr,
    frozen: watch::Sender<bool>,
}

impl Relay {
    async fn start(to: SocketAddr) -> Self {
        let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let address = listener.local_addr().unwrap();
        let frozen = watch::Sender::new(false);
        let freezing = frozen.subscribe();
        tokio::spawn(async move {
            while let Ok((near, _)) = listener.accept().await {
                let far = TcpStream::connect(to).await.unwrap();
                let (near_in, near_out) = near.into_split();
                let (far_in, far_out) = far.into_split();
                tokio::spawn(pass(near_in, far_out, freezing.clone()));
                tokio::spawn(pass(far_in, near_out, freezing.clone()));
            }
        });
        Self { address, frozen }
    }

    fn url(&self) -> String {
        format!("http://{}", self.address)
    }
}

async fn pass(
    mut from: impl AsyncReadExt + Unpin,
    mut to: impl AsyncWriteExt + Unpin,
    mut frozen: watch::Receiver<bool>,
) {
    let mut bytes = vec![0; 4096];
    while let Ok(n @ 1..) = from.read(&mut bytes).await {
        // The task keeps both sockets open.
        if frozen.wait_for(|frozen| !frozen).await.is_err() {
            std::future::pending::<()>().await;
        }
        if to.write_all(&bytes[..n]).await.is_err() {
            return;
        }
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn an_endpoint_that_freezes_is_left_once_its_pings_are_not_answered() {
    let clock = ManualClock::new();
    let (frozen, other) = (
        Replica::start(&clock, bundle(7, "one")),
        Replica::start(&clock, bundle(7, "one")),
    );
    let relay = Relay::start(frozen.address).await;
    let quick = Timing {
        keepalive: Duration::from_millis(500),
        keepalive_timeout: Duration::from_millis(1_000),
        // Neither a broken connection nor a missing answer detects this.
        silence: Duration::from_secs(600),
        attempt: Duration::from_secs(600),
        ..timing()
    };
    let client = builder(&clock, &[&other])
        .endpoints([relay.url(), other.url()])
        .prefer(relay.url())
        .timing(quick);
    let (client, mut changes) = ready(client).await;
    frozen.until_asked(|all| all.iter().any(|a| a.stream)).await;
    let since = Instant::now();
    relay.frozen.send_replace(true);
    other.serve(bundle(8, "two"));
    until_value(&client, &mut changes, "two").await;
    // The ping interval and timeout, plus a margin for a busy machine.
    assert!(since.elapsed() < Duration::from_secs(20));
}

#[tokio::test(flavor = "multi_thread")]
async fn an_endpoint_that_freezes_soon_after_its_stream_began_gets_no_second_timeout() {
    let clock = ManualClock::new();
    let frozen = Replica::start(&clock, bundle(7, "one"));
    let other = Replica::start(&clock, bundle(8, "two"));
    let patient = Timing {
        stream_min_lifetime: Duration::from_secs(600),
        attempt: Duration::from_secs(600),
        ..timing()
    };
    let client = builder(&clock, &[&frozen, &other])
        .prefer(frozen.url())
        .timing(patient);
    let (client, mut changes) = ready(client).await;
    until_counted(&client, |m| m.streams_begun.get() == 1).await;

    frozen.mood(Mood::Frozen);

    until_value(&client, &mut changes, "two").await;
    other.until_asked(|all| all.iter().any(|a| a.stream)).await;
    assert_eq!(client.metrics().failovers.get(), 1);
}

#[tokio::test(flavor = "multi_thread")]
async fn an_endpoint_that_accepts_and_never_answers_is_left_at_the_deadline() {
    let clock = ManualClock::new();
    let silent = std::net::TcpListener::bind("127.0.0.1:0").unwrap();
    let url = format!("http://{}", silent.local_addr().unwrap());
    let replica = Replica::start(&clock, bundle(7, "one"));
    let client = builder(&clock, &[])
        .endpoints([url.clone(), replica.url()])
        .prefer(url)
        // The connection may take one second, and the rest of a call three.
        .timing(Timing::default());
    let since = Instant::now();
    let (client, _) = ready(client).await;
    assert_eq!(value(&client.snapshot()).as_deref(), Some("one"));
    assert!(client.metrics().calls_failed.get() > 0);
    assert!(since.elapsed() < Duration::from_secs(15));
}

#[tokio::test(flavor = "multi_thread")]
async fn the_preferred_endpoint_is_gone_back_to_without_a_gap() {
    let clock = ManualClock::new();
    let mut replicas = [0; 3].map(|_| Replica::start(&clock, bundle(7, "one")));
    let quick = Timing {
        failback: Duration::from_millis(50),
        ..timing()
    };
    let client = builder(&clock, &replicas.each_ref())
        .prefer(replicas[1].url())
        .timing(quick);
    let (client, mut changes) = ready(client).await;
    replicas[1]
        .until_asked(|all| all.iter().any(|a| a.stream))
        .await;
    assert!(replicas[0].asked().is_empty() && replicas[2].asked().is_empty());

    replicas[1].kill();
    for other in [0, 2] {
        replicas[other].serve(bundle(8, "two"));
    }
    until_value(&client, &mut changes, "two").await;
    // The preferred replica lags after its return, so the client waits until it has caught up.
    replicas[1].restart();
    replicas[1]
        .until_asked(|all| all.iter().filter(|a| a.min_generation == 8).count() > 2)
        .await;
    assert_eq!(
        (
            replicas[1].streams().len(),
            client.metrics().failbacks.get()
        ),
        (0, 0)
    );
    replicas[1].serve(bundle(8, "two"));
    until_counted(&client, |m| m.failbacks.get() == 1).await;
    assert_eq!(replicas[1].streams().len(), 1);
    replicas[1].serve(bundle(9, "three"));
    until_value(&client, &mut changes, "three").await;
    assert_eq!(client.metrics().blackouts.get(), 0);
}

#[tokio::test(flavor = "multi_thread")]
async fn a_refused_token_is_reported_to_the_endpoint_that_serves() {
    let clock = ManualClock::new();
    let replica = Replica::start(&clock, bundle(7, "one"));
    let wait_for_address = Client::builder()
        .endpoints(["http://127.0.0.1:1"])
        .sandbox("agent-7")
        .build()
        .unwrap();
    let early = wait_for_address
        .report("vertex", "API_TOKEN", Generation(7))
        .await;
    assert!(matches!(early, Err(Error::Unanswered(_))), "{early:?}");

    let (client, _) = ready(builder(&clock, &[&replica])).await;
    let report = || within(client.report("vertex", "API_TOKEN", Generation(7)));
    assert_eq!(report().await, Ok(Report::Due));
    let told = replica.reported();
    assert_eq!(told.len(), 1);
    assert_eq!(
        (&*told[0].sandbox, &*told[0].workspace, &*told[0].provider),
        ("agent-7", "team-a", "vertex")
    );
    assert_eq!(
        (&*told[0].credential_key, told[0].generation),
        ("API_TOKEN", 7)
    );
    assert_eq!(client.metrics().reports.get(), 1);
    replica.mood(Mood::Refuses(Code::PermissionDenied, "permission-denied"));
    assert!(matches!(report().await, Err(Error::Refused(_))));
}

#[tokio::test(flavor = "multi_thread")]
async fn the_sandboxs_own_token_is_renewed_while_a_stream_goes_on() {
    let clock = ManualClock::new();
    let mut replica = Replica::start(&clock, bundle(7, "one"));
    let (client, mut changes) = ready(builder(&clock, &[&replica]).sandbox_token("t0")).await;
    assert_eq!(replica.asked()[0].authorization, "Bearer t0");
    replica
        .until_asked(|all| all.iter().any(|a| a.stream))
        .await;
    // The token is renewed as soon as an endpoint serves, then after 80 % of its lifetime.
    clock.advance(2_000);
    replica.renewed("Bearer t1").await;
    clock.advance(HOUR * 4 / 5 + 1_000);
    replica.renewed("Bearer t2").await;
    // The kill must not catch the answer on its way.
    until_counted(&client, |m| m.renewals.get() >= 2).await;
    // Until the kill, a call that began before the renewal can still arrive.
    replica.kill();
    let asked = replica.asked().len();
    replica.serve(bundle(8, "two"));
    replica.restart();
    until_value(&client, &mut changes, "two").await;
    let after = &replica.asked()[asked..];
    assert!(
        after.iter().all(|a| a.authorization == "Bearer t2"),
        "{after:?}"
    );
}

/// A clock with a wrong wall clock that jumps while the client runs.
#[derive(Debug)]
struct Wrong {
    right: Arc<ManualClock>,
    off_ms: i64,
}

impl Clock for Wrong {
    fn read(&self) -> Clocks {
        let clocks = self.right.read();
        // The error alternates between ahead and behind.
        let sign = if clocks.boot.0.is_multiple_of(2) {
            1
        } else {
            -1
        };
        Clocks {
            wall: UnixMs(self.right.now().saturating_add_signed(sign * self.off_ms)),
            ..clocks
        }
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn a_sandbox_two_hours_off_uses_no_expired_token_and_refuses_no_valid_one() {
    let two_hours = 2 * 3_600_000_i64;
    for off_ms in [0, two_hours, -two_hours] {
        let right = ManualClock::new();
        let end = right.now() + HOUR;
        let replica = Replica::start(&right, bundle_until(7, "one", Some(end)));
        let wrong = Arc::new(Wrong {
            right: Arc::clone(&right),
            off_ms,
        });
        let client = builder(&right, &[&replica])
            .clock(wrong)
            .max_staleness(Duration::MAX);
        let (client, mut changes) = ready(client).await;
        // Messages in transit while the clock jumps would look late.
        until_counted(&client, |m| m.streams_begun.get() > 0).await;
        // The estimate is late by one round trip plus the rounding of the clock, here one
        // millisecond, so values expire early.
        for (step, usable) in [(1, true), (HOUR - 3, true), (2, false), (2 * HOUR, false)] {
            right.advance(step);
            let found = value(&client.snapshot());
            assert_eq!(found.is_some(), usable, "{off_ms} {step}");
        }
        let end = right.now() + HOUR;
        replica.serve(bundle_until(8, "two", Some(end)));
        until_value(&client, &mut changes, "two").await;
        right.advance(HOUR - 2);
        assert!(value(&client.snapshot()).is_some(), "{off_ms}");
        right.advance(2);
        assert!(value(&client.snapshot()).is_none(), "{off_ms}");
    }
}
