//! The priority of a mint follows its readers, while the issuer admits nothing.

use evermint_core::priority::Priority::{Awaited, Background, Scheduled};
use tokio::time::sleep;

use super::*;

const SECOND: Duration = Duration::from_secs(1);

async fn with_waiting_mint(level: u32) -> (World, Tree) {
    let w = World::at_level(level, Settings::default(), [mints()]);
    w.connections(1);
    w.minter.admit_mints(false);
    let tree = w.tree().await;
    w.demand(1);
    sleep(SECOND).await;
    assert_eq!(w.minter.priorities(), [Awaited]);
    (w, tree)
}

#[tokio::test(start_paused = true)]
async fn a_mint_keeps_its_place_while_a_reader_waits_and_is_not_dropped_when_it_leaves() {
    let (w, tree) = with_waiting_mint(FEATURE_LEVEL).await;
    let written = w.cluster.state().meta.position;
    for _ in 0..20 {
        w.cluster.announce_reader(&id(1));
        sleep(SECOND).await;
    }
    assert_eq!(w.minter.priorities(), [Awaited]);

    sleep(10 * SECOND).await;
    assert_eq!(w.minter.priorities(), [Awaited, Background]);

    w.cluster.announce_reader(&id(1));
    sleep(10 * SECOND).await;
    assert_eq!(
        w.minter.priorities(),
        [Awaited, Background, Awaited, Background]
    );
    assert_eq!(w.cluster.state().meta.position, written);

    w.minter.admit_mints(true);
    w.generation(&id(1), 1).await;
    assert_eq!(w.presented(), ["rt-0"]);
    assert!(tree.shutdown(Duration::from_secs(60)).await);
}

#[tokio::test(start_paused = true)]
async fn a_connection_drops_behind_valid_tokens_when_its_own_expires_but_a_provider_does_not() {
    let w = World::new([mints()]);
    w.connections(1);
    let tree = w.tree().await;
    w.demand(1);
    w.generation(&id(1), 1).await;
    w.generation(&w.grant(2), 1).await;

    w.minter.admit_mints(false);
    let earlier = w.minter.priorities().len();
    sleep(LIFETIME - 60 * SECOND).await;
    w.demand(1);
    sleep(30 * SECOND).await;
    assert_eq!(w.minter.priorities()[earlier..], [Scheduled, Scheduled]);

    sleep(60 * SECOND).await;
    assert_eq!(w.minter.priorities()[earlier + 2..], [Background]);

    w.cluster.announce_reader(&id(2));
    sleep(60 * SECOND).await;
    assert_eq!(w.minter.priorities()[earlier + 3..], [Awaited, Scheduled]);
    assert!(tree.shutdown(Duration::from_secs(60)).await);
}

#[tokio::test(start_paused = true)]
async fn abandoned_mints_give_up_their_actors_and_all_run_in_the_end() {
    let settings = Settings {
        shards: 1,
        ..Settings::default()
    };
    let w = World::of(settings, [mints()]);
    w.cluster.stop_checking();
    w.connections(100);
    w.minter.admit_mints(false);
    let tree = w.tree().await;
    let tasks = || {
        tokio::runtime::Handle::current()
            .metrics()
            .num_alive_tasks()
    };
    let idle = tasks();

    (1..=100).for_each(|user| w.demand(user));
    sleep(SECOND).await;
    assert!(tasks() >= idle + 200);
    sleep(10 * SECOND).await;
    assert!(tasks() < idle + 20, "{} tasks, {idle} when idle", tasks());

    w.minter.admit_mints(true);
    for user in 1..=100 {
        w.generation(&id(user), 1).await;
    }
    assert_eq!(w.minter.orders().len(), 100);
    assert!(tree.shutdown(Duration::from_secs(60)).await);
}

#[tokio::test(start_paused = true)]
async fn each_reader_is_turned_away_in_a_lasting_outage_unless_another_replica_may_help() {
    for is_alone in [true, false] {
        let (w, tree) = with_waiting_mint(FEATURE_LEVEL).await;
        let mut turned_away = w.cluster.turned_away();
        let mut is_turned_away = async || {
            w.cluster.announce_reader(&id(1));
            let next = tokio::time::timeout(SECOND / 2, futures::StreamExt::next(&mut turned_away));
            next.await.is_ok_and(|ids| ids.unwrap().contains(&id(1)))
        };
        assert!(!is_turned_away().await);

        if !is_alone {
            failover::add_replica(&w);
        }
        w.minter.set_breaker_open(true);
        for _ in 0..2 {
            assert_eq!(is_turned_away().await, is_alone);
        }
        assert!(tree.shutdown(60 * SECOND).await);
    }
}
