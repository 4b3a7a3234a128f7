//! When a snapshot gives a value, and what it shows.

use std::sync::atomic::{AtomicU64, Ordering};

use evermint_core::time::{Clocks, MonoMs};
use evermint_proto::v1;

use super::*;
use crate::bundle::cache::{NewestBundle, ReceivedUpdate};
use crate::bundle::server_clock::Arrival;

/// Boot time, set by hand; the other clocks are wrong.
#[derive(Default)]
struct ManualClock(AtomicU64);

impl Clock for ManualClock {
    fn read(&self) -> Clocks {
        Clocks {
            mono: MonoMs(0),
            boot: MonoMs(self.0.load(Ordering::Relaxed)),
            wall: UnixMs(7),
        }
    }
}

const MINUTE: u64 = 60_000;
const HOUR: u64 = 60 * MINUTE;
const START: u64 = 1_800_000_000_000;

fn token(values: &[(&str, &str)], expires_at_ms: Option<u64>) -> Option<v1::Token> {
    Some(v1::Token {
        values: values
            .iter()
            .map(|(k, v)| ((*k).to_owned(), (*v).to_owned()))
            .collect(),
        expires_at_ms,
        generation: 3,
    })
}

/// A bundle that was given at boot time 0, when the cluster clock stood at `START`.
fn snapshot(max_staleness: Duration) -> (Arc<ManualClock>, Snapshot) {
    let credential = |key: &str, token, unavailable| v1::BundleCredential {
        provider: "p".to_owned(),
        key: key.to_owned(),
        token,
        unavailable,
        ..v1::BundleCredential::default()
    };
    let bundle = v1::Bundle {
        generation: 7,
        revision: "a".to_owned(),
        credentials: vec![
            credential(
                "HOUR",
                token(&[("HOUR", "hunter2")], Some(START + HOUR)),
                None,
            ),
            credential("EVER", token(&[("EVER", "static")], None), None),
            credential(
                "STS",
                token(&[("ID", "i"), ("KEY", "k"), ("SESSION", "s")], None),
                None,
            ),
            credential(
                "GONE",
                None,
                Some(v1::Unavailable {
                    verdict: v1::Verdict::NeedsReauthorization as i32,
                    cause: "the grant is gone".to_owned(),
                }),
            ),
        ],
        routes: vec![v1::ResolvedRoute {
            name: "inference.local".to_owned(),
            timeout_secs: 30,
            credential_key: "HOUR".to_owned(),
            token: token(&[("access", "hunter2")], Some(START + HOUR)),
            ..v1::ResolvedRoute::default()
        }],
        ..v1::Bundle::default()
    };
    let mut cache = NewestBundle::default();
    let given = ReceivedUpdate {
        content: Some(bundle.into()),
        generation: Position(7),
        server_time: UnixMs(START),
        staleness: Duration::ZERO,
        lacks_leader: false,
    };
    let arrival = Arrival::Answer {
        sent: MonoMs(0),
        received: MonoMs(0),
    };
    cache.update(given, arrival).unwrap();
    let manual = Arc::new(ManualClock::default());
    let clock: Arc<dyn Clock> = Arc::clone(&manual) as _;
    (
        manual,
        Snapshot::new(cache.held().cloned(), Arc::default(), clock, max_staleness),
    )
}

fn shown(secret: Option<&Secret>) -> Option<&str> {
    secret.and_then(Secret::expose_str)
}

#[test]
fn a_value_is_given_until_its_end_on_the_cluster_clock_and_not_after() {
    let (clock, snapshot) = snapshot(Duration::MAX);
    for (at, given) in [
        (0, true),
        (HOUR - 2, true),
        (HOUR - 1, false), // Both clocks are read in whole milliseconds: one is lost.
        (HOUR, false),
        (u64::MAX, false),
    ] {
        clock.0.store(at, Ordering::Relaxed);
        let token = snapshot.credential("HOUR").unwrap().token();
        let route = snapshot.route("inference.local").unwrap().token();
        for token in [token, route] {
            assert_eq!(token.is_usable_now(), given, "{at}");
            assert_eq!(shown(token.value()), given.then_some("hunter2"), "{at}");
            assert_eq!(token.remaining_lifetime().is_some(), given, "{at}");
            assert_eq!(token.outputs().count(), usize::from(given), "{at}");
        }
        assert_eq!(token.usable().err(), (!given).then_some(Unusable::Expired));
        assert_eq!(snapshot.environment().contains_key("HOUR"), given);
        assert!(snapshot.credential("EVER").unwrap().token().is_usable_now());
    }
}

#[test]
fn no_value_is_given_when_the_cluster_was_silent_for_too_long() {
    let (clock, snapshot) = snapshot(Duration::from_millis(5 * MINUTE));
    for (at, given) in [(0, true), (5 * MINUTE - 1, true), (5 * MINUTE + 1, false)] {
        clock.0.store(at, Ordering::Relaxed);
        let token = snapshot.credential("EVER").unwrap().token();
        assert_eq!(token.value().is_some(), given, "{at}");
        assert_eq!(matches!(token.usable(), Err(Unusable::Stale(_))), !given);
        assert_eq!(snapshot.environment().is_empty(), !given);
    }
}

#[test]
fn the_value_of_a_token_is_the_output_of_its_key_or_the_only_one() {
    let (_, snapshot) = snapshot(Duration::MAX);
    let sts = snapshot.credential("STS").unwrap().token();
    assert_eq!(shown(sts.value()), None);
    assert_eq!(shown(sts.output("SESSION")), Some("s"));
    let names: Vec<_> = snapshot.environment().into_keys().collect();
    assert_eq!(names, ["EVER", "HOUR", "ID", "KEY", "SESSION"]);
    let route = snapshot.route("inference.local").unwrap();
    assert_eq!(shown(route.token().value()), Some("hunter2"));
    assert_eq!(route.timeout(), Some(Duration::from_secs(30)));
}

#[test]
fn a_value_that_the_cluster_does_not_serve_says_why() {
    let (_, snapshot) = snapshot(Duration::MAX);
    let gone = snapshot.credential("GONE").unwrap().token();
    assert_eq!(shown(gone.value()), None);
    assert_eq!(gone.usable().unwrap_err().to_string(), "the grant is gone");
    assert!(snapshot.credential("NONE").is_none());
}

#[test]
fn no_value_is_shown_by_debug() {
    let (_, snapshot) = snapshot(Duration::MAX);
    let route = snapshot.route("inference.local").unwrap();
    let credential = snapshot.credential("HOUR").unwrap();
    let shown = format!("{snapshot:?} {route:?} {credential:?} {:?}", route.token());
    assert!(shown.contains("inference.local") && !shown.contains("hunter2"));
}

#[test]
fn without_a_bundle_there_is_nothing() {
    let snapshot = Snapshot::new(
        None,
        Arc::default(),
        Arc::new(ManualClock::default()),
        Duration::MAX,
    );
    assert!(!snapshot.is_ready());
    assert_eq!((snapshot.sandbox(), snapshot.revision()), ("", ""));
    assert_eq!(snapshot.generation(), None);
    assert_eq!(snapshot.staleness(), None);
    assert_eq!(
        snapshot.routes().count() + snapshot.credentials().count(),
        0
    );
}
