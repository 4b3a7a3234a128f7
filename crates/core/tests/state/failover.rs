//! A credential moves to the next replica when its owner cannot mint it.

use std::collections::BTreeMap;
use std::time::Duration;

use evermint_core::command::{
    AssignShards, Command, Done, PassCredential, RegisterReplica, RotateCredential,
};
use evermint_core::id::{InstallationId, ReplicaId, ShardId};
use evermint_core::mint::FailureClass;
use evermint_core::strategy::{ReplayPolicy, Strategy};
use evermint_core::version::{FEATURE_LEVEL, LEVEL_4, LEVEL_6, LEVEL_11};

use crate::support::*;

/// Three replicas, and a credential with a token that lasts an hour.
fn cluster(level: u32) -> World {
    let mut w = World::at_level(level, ReplayPolicy::Strict);
    for n in [2, 3] {
        w.done(Command::RegisterReplica(RegisterReplica {
            installation: InstallationId(100 + n),
            peer_address: format!("peer-{n}"),
            api_address: String::new(),
        }));
    }

    let moves = (0..w.state.settings().shards)
        .map(|n| (ShardId(n), ReplicaId(u64::from(n % 3) + 1), SESSION));
    w.done(Command::AssignShards(AssignShards {
        based_on: 1,
        moves: moves.collect(),
    }));
    mint(&mut w, Ok(()));
    w
}

fn owner(w: &World) -> ReplicaId {
    w.state.shards[&w.token().shard].replica
}

/// Runs the next mint when it is due, and returns the replica that ran it.
fn mint(w: &mut World, result: Result<(), FailureClass>) -> ReplicaId {
    let replica = owner(w);
    let ticket = u128::from(w.token().attempt.0) + 1;
    w.now = w.now.max(w.token().due().unwrap().0);

    w.done(w.claim(ticket));
    w.done(match result {
        Ok(()) => w.commit(ticket, &format!("token-{ticket}")),
        Err(class) => w.fail(ticket, class),
    });
    replica
}

#[test]
fn a_repeated_failure_moves_the_credential_only_if_another_replica_could_help() {
    for (level, class, moves) in [
        (FEATURE_LEVEL, FailureClass::Unsent, true),
        (FEATURE_LEVEL, FailureClass::Transient, true),
        (FEATURE_LEVEL, FailureClass::UnknownRefusal, true),
        (FEATURE_LEVEL, FailureClass::ConfigRefused, true),
        (FEATURE_LEVEL, FailureClass::Throttled, false),
        // The refresh token may be spent.
        (FEATURE_LEVEL, FailureClass::Unclear, false),
        (LEVEL_4, FailureClass::Unsent, false),
    ] {
        let mut w = cluster(level);
        let home = mint(&mut w, Err(class));
        assert_eq!(mint(&mut w, Err(class)), home, "one failure is not enough");
        assert_eq!(owner(&w) != home, moves, "{class:?} at level {level}");
    }
}

#[test]
fn the_only_replica_that_can_mint_is_found_and_the_credential_returns_later() {
    let mut w = cluster(FEATURE_LEVEL);
    let [home, _, second] = [(); 3].map(|()| mint(&mut w, Err(FailureClass::Unsent)));
    let third = mint(&mut w, Ok(()));
    assert!(home != second && second != third && third != home);
    assert_eq!(mint(&mut w, Ok(())), third);

    assert_eq!(mint(&mut w, Err(FailureClass::Unsent)), home);
    assert_eq!(
        mint(&mut w, Ok(())),
        third,
        "the last substitute is asked first"
    );
    mint(&mut w, Ok(()));

    assert_eq!(mint(&mut w, Ok(())), home);
    assert_eq!(w.token().failover, None);
}

#[test]
fn a_credential_that_waits_everywhere_pauses_at_home_until_its_owner_passes_it_on() {
    check_round(LEVEL_11, false);
    check_round(FEATURE_LEVEL, true);
}

fn check_round(level: u32, may_end_pause: bool) {
    let mut w = cluster(level);
    let home = owner(&w);
    let pass = |w: &mut World| {
        let command = PassCredential {
            credential: token(),
            owner: owner(w),
            attempt: w.token().attempt,
            cause: "the breaker is open".to_owned(),
        };
        w.propose(Command::PassCredential(command)) == Ok(Done::Changed(true))
    };

    assert_eq!([(); 3].map(|()| pass(&mut w)), [true; 3]);
    assert_eq!(owner(&w), home);
    assert!(w.token().movable_from() > w.state.meta.clock);

    assert_eq!(pass(&mut w), may_end_pause);
    assert_eq!(owner(&w) != home, may_end_pause);
}

#[test]
fn between_two_rounds_a_retry_that_cannot_be_sent_leaves_the_next_one_to_another_replica() {
    for (level, replicas) in [(LEVEL_11, 1), (FEATURE_LEVEL, 3)] {
        let mut w = cluster(level);
        let pause = |w: &World| w.token().movable_from();
        while pause(&w) <= w.state.meta.clock {
            mint(&mut w, Err(FailureClass::Unsent));
        }

        // A rotation is due immediately, so that the pause does not run out.
        let mut owners = Vec::from_iter((0..3).map(|_| {
            w.now = w.now + Duration::from_secs(1);
            w.done(Command::RotateCredential(RotateCredential {
                credential: token(),
            }));
            mint(&mut w, Err(FailureClass::Unsent))
        }));
        owners.sort();
        owners.dedup();
        assert_eq!(owners.len(), replicas);
    }
}

/// G16. Level 4 has the rules of release 0.1.3.
#[test]
fn an_issuer_that_is_down_for_everyone_gets_no_request_earlier_than_without_failover() {
    let request_times = |level| {
        let mut w = cluster(level);
        // Each replica's breaker opens after 5 failures, for 2 seconds at first and for 30 at most.
        let mut breakers = BTreeMap::new();
        [(); 25].map(|()| {
            let (failures, open_until) = breakers.entry(owner(&w)).or_insert((0, 0));
            w.now.0 = w.now.0.max(*open_until);
            mint(&mut w, Err(FailureClass::Transient));
            *failures += 1;
            if *failures >= 5 {
                *open_until = w.now.0 + (2_000_u64 << (*failures - 5)).min(30_000);
            }
            w.now
        })
    };

    for (with, without) in request_times(FEATURE_LEVEL)
        .into_iter()
        .zip(request_times(LEVEL_4))
    {
        assert!(with >= without, "{with:?} is before {without:?}");
    }
}

fn cluster_with_reusable_grant(level: u32) -> World {
    let mut w = cluster(level);
    w.configure(Strategy::OAuth2RefreshToken, ReplayPolicy::Safe);
    mint(&mut w, Ok(()));
    w
}

#[test]
fn a_refused_grant_moves_only_if_it_is_safe_to_retry() {
    for (mut w, moves) in [
        (cluster_with_reusable_grant(FEATURE_LEVEL), true),
        (cluster_with_reusable_grant(LEVEL_6), false),
        (cluster(FEATURE_LEVEL), false),
    ] {
        let home = mint(&mut w, Err(FailureClass::GrantRefused));
        assert_eq!(owner(&w) != home, moves);
    }
}

#[test]
fn a_dead_grant_that_moves_gets_its_requests_at_the_same_times() {
    let request_times = |level| {
        let mut w = cluster_with_reusable_grant(level);
        [(); 20].map(|()| {
            mint(&mut w, Err(FailureClass::GrantRefused));
            w.now
        })
    };
    assert_eq!(request_times(FEATURE_LEVEL), request_times(LEVEL_6));
}

#[test]
fn a_replica_that_stays_blocked_is_tested_once_a_day_and_no_token_expires() {
    let mut w = cluster_with_reusable_grant(FEATURE_LEVEL);
    let blocked = owner(&w);
    let end = w.now.0 + 36 * 3_600_000;

    let mut refusals = 0;
    while w.now.0 < end {
        let served = w.token().value.clone().unwrap();
        if owner(&w) == blocked {
            mint(&mut w, Err(FailureClass::GrantRefused));
            refusals += 1;
        } else {
            mint(&mut w, Ok(()));
        }
        assert!(!served.is_expired(w.now));
    }
    assert_eq!(
        refusals, 3,
        "the first, one after the return, and one a day later"
    );
}
