//! The leader's tasks: expiry of tickets and assignment of shards.

use std::collections::BTreeMap;
use std::time::Duration;

use evermint_core::command::{AssignShards, Command, ExpireTicket, RemoveReplica};
use evermint_core::id::{ReplicaId, SessionId, TicketId};
use evermint_core::time::MonoMs;
use evermint_protocol::leader::{Leader, MOVES_MAX, PROPOSAL_RETRY};
use evermint_protocol::owner::Identity;

use crate::support::{ME, OTHER, World, abandon, token};

const THIRD: Identity = Identity {
    replica: ReplicaId(3),
    session: SessionId(33),
};
const LOST: Duration = Duration::from_secs(3);
const TTL: Duration = Duration::from_secs(60);
const T0: MonoMs = MonoMs(1_000);

fn elected_leader(world: &World) -> Leader {
    let mut leader = Leader::new(LOST);
    leader.became_leader(&world.state, T0);
    leader
}

fn heartbeat(leader: &mut Leader, senders: &[Identity], now: MonoMs) {
    for id in senders {
        leader.heartbeat(id.replica, id.session, true, now);
    }
}

fn expire(ticket: u128) -> Command {
    Command::ExpireTicket(ExpireTicket {
        credential: token(),
        ticket: TicketId(ticket),
    })
}

/// Applies the leader's proposals until there are none. Returns the number of moved shards.
fn settle(leader: &mut Leader, world: &mut World, now: MonoMs) -> usize {
    let mut moved = 0;
    for _ in 0..100 {
        let commands = leader.tick(&world.state, now);
        if commands.is_empty() {
            return moved;
        }
        for command in commands {
            if let Command::AssignShards(AssignShards { moves, .. }) = &command {
                moved += moves.len();
            }
            world.done(command);
        }
        leader.applied(&world.state, now);
    }
    panic!("the leader is never content");
}

fn owners(world: &World) -> BTreeMap<(ReplicaId, SessionId), usize> {
    let mut owners = BTreeMap::new();
    for a in world.state.shards.values() {
        *owners.entry((a.replica, a.session)).or_default() += 1;
    }
    owners
}

#[test]
fn a_ticket_ends_one_ttl_after_the_leader_saw_it() {
    let mut world = World::new();
    world.assign(ME);
    let mut leader = elected_leader(&world);
    world.grant(7);
    let seen = T0 + Duration::from_secs(1);
    leader.applied(&world.state, seen);
    assert_eq!(
        leader.tick(&world.state, seen + TTL - Duration::from_millis(1)),
        []
    );
    assert_eq!(leader.next_wake(), Some(seen + TTL));
    assert_eq!(leader.tick(&world.state, seen + TTL), [expire(7)]);
}

#[test]
fn a_leader_that_has_just_started_waits_a_whole_ttl_however_old_the_ticket_is() {
    let mut world = World::new();
    world.assign(ME);
    world.grant(7);
    world.clock = world.clock + TTL * 100;
    let mut leader = elected_leader(&world);
    assert_eq!(
        leader.tick(&world.state, T0 + TTL - Duration::from_millis(1)),
        []
    );
    leader.lost_leadership();
    assert_eq!(
        leader.tick(&world.state, T0 + TTL * 2),
        [],
        "not the leader"
    );
    assert_eq!(leader.next_wake(), None);
    leader.became_leader(&world.state, T0 + TTL * 2);
    assert_eq!(leader.tick(&world.state, T0 + TTL * 2), [expire(7)]);
}

#[test]
fn a_new_leader_continues_the_timers_that_it_started_as_a_follower() {
    let mut world = World::new();
    world.assign(ME);
    world.grant(7);
    let mut leader = Leader::new(LOST);
    leader.applied(&world.state, T0);

    leader.became_leader(&world.state, T0 + TTL - Duration::from_secs(1));

    let just_before = T0 + TTL - Duration::from_millis(1);
    assert_eq!(leader.tick(&world.state, just_before), []);
    assert_eq!(leader.tick(&world.state, T0 + TTL), [expire(7)]);
}

#[test]
fn the_ticket_of_a_restarted_owner_is_measured_by_the_cluster_clock_but_keeps_its_margin() {
    const MARGIN: Duration = Duration::from_secs(10);
    let restarted = Identity {
        session: SessionId(99),
        ..ME
    };

    for (owner, age, time_left) in [
        (restarted, TTL / 2, TTL / 2),
        (restarted, TTL * 100, MARGIN),
        (ME, TTL * 100, TTL),
    ] {
        let mut world = World::new();
        world.assign(ME);
        world.grant(7);
        let mut leader = elected_leader(&world);

        heartbeat(&mut leader, &[owner], T0);
        leader.review_orphaned_tickets(&world.state, T0, || Some(world.clock + age));

        let mut expires_at = |now| leader.tick(&world.state, now).contains(&expire(7));
        assert!(!expires_at(T0 + time_left - Duration::from_millis(1)));
        assert!(expires_at(T0 + time_left));
    }
}

#[test]
fn an_original_gets_its_shards_back_when_its_copy_has_fallen_silent() {
    let copy = Identity {
        session: SessionId(99),
        ..ME
    };
    let mut world = World::new();
    let mut leader = elected_leader(&world);
    heartbeat(&mut leader, &[ME, copy, OTHER, THIRD], T0);
    settle(&mut leader, &mut world, T0);

    let later = T0 + LOST;
    heartbeat(&mut leader, &[ME, OTHER, THIRD], later);
    settle(&mut leader, &mut world, later);

    assert!(owners(&world).contains_key(&(ME.replica, ME.session)));
}

#[test]
fn a_settled_ticket_is_watched_no_more_and_a_new_one_from_its_own_start() {
    let mut world = World::new();
    world.assign(ME);
    world.grant(7);
    let mut leader = elected_leader(&world);
    world.done(abandon(TicketId(7)));
    world.grant(8);
    let seen = T0 + TTL / 2;
    leader.applied(&world.state, seen);
    assert_eq!(leader.tick(&world.state, T0 + TTL), []);
    assert_eq!(leader.tick(&world.state, seen + TTL), [expire(8)]);
}

#[test]
fn an_expiry_is_proposed_again_only_after_a_while() {
    let mut world = World::new();
    world.assign(ME);
    world.grant(7);
    let mut leader = elected_leader(&world);
    let end = T0 + TTL;
    assert_eq!(leader.tick(&world.state, end), [expire(7)]);
    assert_eq!(leader.tick(&world.state, end + PROPOSAL_RETRY / 2), []);
    assert_eq!(leader.next_wake(), Some(end + PROPOSAL_RETRY));
    assert_eq!(leader.tick(&world.state, end + PROPOSAL_RETRY), [expire(7)]);
}

#[test]
fn live_replicas_share_the_shards_and_nothing_moves_without_cause() {
    let mut world = World::new();
    let mut leader = elected_leader(&world);
    heartbeat(&mut leader, &[ME, OTHER, THIRD], T0);
    assert_eq!(settle(&mut leader, &mut world, T0), 256);
    assert_eq!(owners(&world).len(), 3);
    for second in 1..20 {
        let now = T0 + Duration::from_secs(second);
        heartbeat(&mut leader, &[ME, OTHER, THIRD], now);
        assert_eq!(leader.tick(&world.state, now), []);
    }
}

#[test]
fn one_command_moves_a_bounded_number_and_waits_for_its_effect() {
    let world = World::new();
    let mut leader = elected_leader(&world);
    heartbeat(&mut leader, &[ME, OTHER, THIRD], T0);
    let commands = leader.tick(&world.state, T0);
    let [Command::AssignShards(AssignShards { based_on: 0, moves })] = commands.as_slice() else {
        panic!("{commands:?}");
    };
    assert!(moves.len() <= MOVES_MAX);
    assert_eq!(leader.tick(&world.state, T0), [], "while it is pending");
    heartbeat(&mut leader, &[ME, OTHER, THIRD], T0 + PROPOSAL_RETRY);
    assert_eq!(leader.tick(&world.state, T0 + PROPOSAL_RETRY), commands);
}

#[test]
fn a_lost_replica_gives_up_its_shards_and_no_others_move() {
    let mut world = World::new();
    let mut leader = elected_leader(&world);
    heartbeat(&mut leader, &[ME, OTHER, THIRD], T0);
    settle(&mut leader, &mut world, T0);
    let its = owners(&world)[&(OTHER.replica, OTHER.session)];

    let now = T0 + LOST;
    heartbeat(&mut leader, &[ME, THIRD], now - Duration::from_millis(1));
    assert_eq!(
        settle(&mut leader, &mut world, now - Duration::from_millis(1)),
        0
    );
    assert_eq!(leader.next_wake(), Some(now));
    assert_eq!(settle(&mut leader, &mut world, now), its);
    assert_eq!(owners(&world).len(), 2);

    heartbeat(&mut leader, &[OTHER], now);
    assert_eq!(
        leader.next_wake(),
        Some(now),
        "its return is looked at at once"
    );
    assert_eq!(settle(&mut leader, &mut world, now), its);
}

#[test]
fn a_new_leader_gives_everyone_time_to_send_a_heartbeat() {
    let mut world = World::new();
    let mut leader = elected_leader(&world);
    heartbeat(&mut leader, &[ME, OTHER, THIRD], T0);
    settle(&mut leader, &mut world, T0);

    let took = T0 + Duration::from_secs(100);
    leader.became_leader(&world.state, took);
    heartbeat(&mut leader, &[ME], took);
    assert_eq!(leader.tick(&world.state, took), []);
    let now = took + LOST - Duration::from_millis(1);
    heartbeat(&mut leader, &[ME, OTHER], now);
    assert_eq!(leader.tick(&world.state, now), []);
    assert!(settle(&mut leader, &mut world, took + LOST) > 0);
    assert!(!owners(&world).contains_key(&(THIRD.replica, THIRD.session)));
}

#[test]
fn shards_follow_a_replica_into_its_new_session() {
    let mut world = World::new();
    let mut leader = elected_leader(&world);
    heartbeat(&mut leader, &[ME, OTHER, THIRD], T0);
    settle(&mut leader, &mut world, T0);
    let its = owners(&world)[&(OTHER.replica, OTHER.session)];

    let reborn = SessionId(99);
    leader.heartbeat(OTHER.replica, reborn, true, T0);
    assert_eq!(settle(&mut leader, &mut world, T0), its);
    assert_eq!(owners(&world)[&(OTHER.replica, reborn)], its);

    leader.heartbeat(OTHER.replica, OTHER.session, true, T0);
    assert_eq!(
        settle(&mut leader, &mut world, T0),
        0,
        "a late heartbeat of the previous session is ignored"
    );
}

#[test]
fn a_replica_that_drains_or_lags_gives_up_its_shards() {
    let mut world = World::new();
    let mut leader = elected_leader(&world);
    heartbeat(&mut leader, &[ME, OTHER, THIRD], T0);
    settle(&mut leader, &mut world, T0);
    leader.heartbeat(THIRD.replica, THIRD.session, false, T0);
    assert!(settle(&mut leader, &mut world, T0) > 0);
    assert_eq!(owners(&world).len(), 2);
}

#[test]
fn a_replica_that_is_removed_gives_up_its_shards() {
    let mut world = World::new();
    let mut leader = elected_leader(&world);
    heartbeat(&mut leader, &[ME, OTHER, THIRD], T0);
    settle(&mut leader, &mut world, T0);
    world.done(Command::RemoveReplica(RemoveReplica::unconditional(
        THIRD.replica,
    )));
    heartbeat(&mut leader, &[THIRD], T0);
    assert!(settle(&mut leader, &mut world, T0) > 0);
    assert_eq!(owners(&world).len(), 2);
}
