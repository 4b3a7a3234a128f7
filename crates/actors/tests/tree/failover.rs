//! Offering credentials to another replica while this replica's circuit breaker is open.

use evermint_core::command::{AssignShards, PassCredential, RegisterReplica};
use tokio::time::sleep;

use super::*;

/// Enough credentials that some have to wait after two bursts of 100.
const CREDENTIALS: u128 = 240;

/// Adds a second replica that owns one shard, but runs no actors.
pub(super) fn add_replica(world: &World) {
    let apply = |command| world.cluster.apply(command).outcome.unwrap();
    apply(Command::RegisterReplica(RegisterReplica {
        installation: InstallationId(2),
        peer_address: "127.0.0.1:3".to_owned(),
        api_address: "http://127.0.0.1:4".to_owned(),
    }));
    apply(Command::AssignShards(AssignShards {
        based_on: world.cluster.state().meta.placement_version,
        moves: vec![(ShardId(0), ReplicaId(2), SessionId(2))],
    }));
}

fn offered(world: &World) -> usize {
    let state = world.cluster.state();
    let credentials = state.credentials.values();
    credentials.filter(|c| c.failover.is_some()).count()
}

/// A replica whose breaker is open, while the tokens of all credentials have expired or are due.
async fn blocked_replica(token_age: Duration) -> (World, Tree) {
    let world = World::unchecked([mints()]);
    for provider in 1..=CREDENTIALS {
        world.grant(provider);
    }
    let tree = world.tree().await;
    sleep(Duration::from_secs(60)).await;
    assert_eq!(world.minter.orders().len() as u128, CREDENTIALS);

    world.minter.admit_mints(false);
    sleep(token_age).await;
    add_replica(&world);
    sleep(Duration::from_secs(10)).await;
    world.minter.set_breaker_open(true);
    (world, tree)
}

/// Lets the second replica mint one of its credentials.
fn mint_elsewhere(world: &World) {
    let state = world.cluster.state();
    let mut credentials = state.credentials.values();
    let credential = credentials.find(|c| c.shard == ShardId(0)).unwrap();
    let ticket = TicketId(u128::from(state.meta.position.0));
    world.done(Command::GrantTicket(GrantTicket {
        credential: credential.id.clone(),
        ticket,
        owner: ReplicaId(2),
        session: SessionId(2),
        shard_epoch: state.shards[&ShardId(0)].epoch,
        epoch: credential.refresh.as_ref().unwrap().epoch,
        expected_generation: credential.generation,
        expected_attempt: credential.attempt,
        reason: Reason::Due,
        budget_ms: 1_000,
        derived: None,
    }));

    let token = world.sealed(credential.id.provider.0, "token", "minted");
    let mint = SealedMint {
        outputs: BTreeMap::from([(credential.id.key.clone(), token)]),
        lifetime_ms: Some(millis(LIFETIME)),
        new_material: BTreeMap::new(),
        material_lifetimes_ms: BTreeMap::new(),
        spent: None,
        unused: None,
        is_unchanged: false,
        excess: None,
        settings: Default::default(),
        granted: None,
    };
    world.done(mint.commit(credential.id.clone(), ticket));
}

fn still_here(world: &World) -> usize {
    let state = world.cluster.state();
    state
        .credentials
        .values()
        .filter(|c| c.shard != ShardId(0))
        .count()
}

const DUE: Duration = Duration::from_secs(3_200);

#[tokio::test(start_paused = true)]
async fn only_scouts_move_while_no_replica_can_mint() {
    let (world, tree) = blocked_replica(DUE).await;

    // 100 at once, and then one every two seconds.
    sleep(Duration::from_secs(21)).await;
    assert_eq!(offered(&world), 110);
    assert!(tree.shutdown(Duration::from_secs(60)).await);
}

#[tokio::test(start_paused = true)]
async fn all_valid_tokens_move_once_another_replica_has_minted() {
    let (world, tree) = blocked_replica(DUE).await;
    sleep(Duration::from_secs(5)).await;
    assert!(still_here(&world) > 40);

    mint_elsewhere(&world);
    sleep(Duration::from_millis(2_100)).await;
    assert_eq!((still_here(&world), world.minter.probes()), (0, 1));
    assert!(tree.shutdown(Duration::from_secs(60)).await);
}

#[tokio::test(start_paused = true)]
async fn nothing_more_moves_if_this_replica_recovers_with_the_others() {
    let (world, tree) = blocked_replica(DUE).await;
    sleep(Duration::from_secs(5)).await;
    let before = still_here(&world);

    // Its probe succeeds, but the mints still wait for the issuer's rate limit.
    mint_elsewhere(&world);
    sleep(Duration::from_secs(1)).await;
    world.minter.set_breaker_open(false);
    sleep(Duration::from_secs(30)).await;
    assert_eq!(still_here(&world), before);
    assert!(tree.shutdown(Duration::from_secs(60)).await);
}

#[tokio::test(start_paused = true)]
async fn an_expired_backlog_moves_slowly_even_if_another_replica_can_mint() {
    let (world, tree) = blocked_replica(2 * LIFETIME).await;
    sleep(Duration::from_millis(1_500)).await;
    assert_eq!(offered(&world), 100);

    // After the wait for the probe: 100 at once, and then 10 per second.
    let before = still_here(&world);
    mint_elsewhere(&world);
    sleep(Duration::from_millis(4_050)).await;
    assert_eq!(before - still_here(&world), 120);
    assert!(tree.shutdown(Duration::from_secs(60)).await);
}

#[tokio::test(start_paused = true)]
async fn a_credential_that_every_replica_has_tried_moves_again_as_soon_as_mints_resume() {
    let (world, tree) = blocked_replica(2 * LIFETIME).await;
    let id = world
        .cluster
        .state()
        .credentials
        .values()
        .find(|c| c.shard != ShardId(0))
        .unwrap()
        .id
        .clone();
    let current = || Arc::clone(&world.cluster.state().credentials[&id]);

    // The second replica fails too, so the rounds become rarer.
    let mut rounds = 0;
    while current().movable_from().since(world.cluster.now()) < Duration::from_secs(60) {
        sleep(Duration::from_secs(1)).await;
        if current().shard == ShardId(0) {
            rounds += 1;
            world.done(Command::PassCredential(PassCredential {
                credential: id.clone(),
                owner: ReplicaId(2),
                attempt: current().attempt,
                cause: "the breaker is open".to_owned(),
            }));
        }
    }
    assert!(rounds < 6, "{rounds}");
    sleep(Duration::from_secs(20)).await;
    assert_ne!(current().shard, ShardId(0));

    mint_elsewhere(&world);
    sleep(Duration::from_secs(3)).await;
    assert_eq!(current().shard, ShardId(0));
    assert!(tree.shutdown(Duration::from_secs(60)).await);
}
