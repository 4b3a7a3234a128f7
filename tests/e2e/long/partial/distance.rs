//! Replicas with a long round-trip time, as between continents.

use std::time::{Duration, Instant};

use evermint_harness::say;

use super::{BOUND, Fixture};

const ROUND_TRIP: Duration = Duration::from_millis(300);

#[tokio::test(flavor = "multi_thread")]
async fn replicas_that_are_300_ms_apart_serve_reads_keep_their_leader_and_replace_it() {
    let mut fixture = Fixture::start(ROUND_TRIP).await;
    let login = fixture.client("ci").await;
    let (leader, follower) = fixture.choose(true).await;
    let term = fixture.status(leader).await.term;
    // Longer than `max_staleness`.
    let began = Instant::now();
    while began.elapsed() < Duration::from_secs(20) {
        let value = format!("key-{}", began.elapsed().as_micros());
        let asked = Instant::now();
        fixture.set_token(leader, &value).await;
        let written = asked.elapsed();
        assert!(written >= ROUND_TRIP, "{written:?}: nothing was delayed");
        for at in (leader..leader + 3).map(|n| n % 3) {
            assert_eq!(fixture.read(at, &login).await, (200, value.clone()));
        }
        say(&format!(
            "a write: {written:?}, with three reads: {:?}",
            asked.elapsed()
        ));
    }
    let status = fixture.status(follower).await;
    assert_eq!((status.term, status.tolerated_failures), (term, Some(1)));
    fixture.cluster.ready(BOUND).await;

    fixture.cluster.kill(leader);
    fixture.set_token(follower, "last").await;
    assert_eq!(
        fixture.read(follower, &login).await,
        (200, "last".to_owned())
    );
}
