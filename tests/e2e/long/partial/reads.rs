//! Reads over HTTP after a pause, after a change of the token, and during an election.

use std::time::{Duration, Instant};

use evermint_harness::{eventually, say};
use tokio::time::sleep;

use super::{BOUND, Fixture, Login};

/// A read that waits for a lease to end takes a second or more.
const NO_WAIT: Duration = Duration::from_millis(500);

#[tokio::test(flavor = "multi_thread")]
async fn a_replica_that_was_paused_serves_no_older_token_and_no_deleted_client() {
    let mut fixture = Fixture::start(Duration::ZERO).await;
    let login = fixture.client("ci").await;
    for (round, is_leader) in [false, false, true].into_iter().enumerate() {
        let (name, value) = (format!("gone-{round}"), format!("value-{round}"));
        let gone = fixture.client(&name).await;
        let (paused, other) = fixture.choose(is_leader).await;
        let paused_id = fixture.status(paused).await.replica;
        fixture.cluster.pause(paused);
        fixture.set_token(other, &value).await;
        fixture.delete_client(other, &name).await;

        // The status is a periodic sample, so it can still show the term of a paused leader.
        let term = eventually("a running replica leads", BOUND, async || {
            let status = fixture.status(other).await;
            match status.leader {
                Some(leader) if leader != paused_id => Ok(status.term),
                leader => Err(format!("the leader is {leader:?}")),
            }
        })
        .await;
        sleep(Duration::from_secs(4)).await;
        let reads = [&login, &gone].map(|login| tokio::spawn(fixture.read(paused, login)));
        sleep(Duration::from_millis(100)).await;
        fixture.cluster.resume(paused);
        let [token, deleted] = reads;
        assert_eq!(token.await.unwrap(), (200, value));
        assert_eq!(deleted.await.unwrap().0, 401);
        sleep(Duration::from_secs(2)).await;
        assert_eq!(
            fixture.status(other).await.term,
            term,
            "it forced an election"
        );
    }
}

/// Changes the token at one replica and reads it at all of `replicas`. Returns the time of the
/// slowest read.
async fn change_and_read(fixture: &Fixture, replicas: &[usize], login: &Login) -> Duration {
    let mut slowest = Duration::ZERO;
    for (round, first) in replicas.iter().enumerate() {
        let value = format!("value-{}-{round}", replicas.len());
        fixture.set_token(*first, &value).await;
        for at in std::iter::once(first).chain(replicas) {
            let began = Instant::now();
            assert_eq!(fixture.read(*at, login).await, (200, value.clone()));
            slowest = slowest.max(began.elapsed());
        }
    }
    say(&format!("the slowest read at {replicas:?}: {slowest:?}"));
    slowest
}

#[tokio::test(flavor = "multi_thread")]
async fn a_new_token_waits_only_for_a_replica_that_may_still_answer_alone() {
    let mut fixture = Fixture::start(Duration::ZERO).await;
    let login = fixture.client("ci").await;
    sleep(Duration::from_secs(2)).await;
    assert!(change_and_read(&fixture, &[0, 1, 2], &login).await < NO_WAIT);

    let (silent, _) = fixture.choose(false).await;
    let others: Vec<_> = fixture.cluster.others(silent).collect();
    fixture.cluster.pause(silent);
    assert!(change_and_read(&fixture, &others, &login).await > NO_WAIT);
    assert!(change_and_read(&fixture, &others, &login).await < NO_WAIT);
}

#[tokio::test(flavor = "multi_thread")]
async fn reads_do_not_wait_for_an_election() {
    let mut fixture = Fixture::start(Duration::ZERO).await;
    let login = fixture.client("ci").await;
    // The first read is written to the audit trail.
    let (leader, follower) = fixture.choose(true).await;
    fixture.read(follower, &login).await;
    sleep(Duration::from_secs(3)).await;
    fixture.cluster.kill(leader);
    let killed = Instant::now();
    while killed.elapsed() < Duration::from_secs(4) {
        let began = Instant::now();
        assert_eq!(fixture.read(follower, &login).await.0, 200);
        assert!(began.elapsed() < NO_WAIT, "{:?}", began.elapsed());
        sleep(Duration::from_millis(10)).await;
    }
}
