//! Tests of the cluster CA and of join tokens.

#![allow(clippy::unwrap_used, missing_docs, reason = "tests")]

use std::time::Duration;

use evermint_core::cluster_ca::{BadJoinToken, JOIN_TOKENS_MAX, JoinTokenId};
use evermint_core::command::{
    AddClusterCa, AdmitReplica, AdvanceClusterCa, Command, CreateJoinToken, Done, Outcome, Refusal,
    RegisterReplica, RemoveReplica, ReplaceClusterCa,
};
use evermint_core::id::{InstallationId, Position, ReplicaId};
use evermint_core::keys;
use evermint_core::strategy::ReplayPolicy;

use crate::support::*;

const LIFETIME_MS: u64 = 60_000;

fn world() -> World {
    World::new(ReplayPolicy::Safe)
}

fn add_authority(certificate: u8) -> Command {
    Command::AddClusterCa(AddClusterCa {
        certificate: vec![certificate],
        key: sealed("key"),
    })
}

fn create(token: u8) -> Command {
    Command::CreateJoinToken(CreateJoinToken {
        id: JoinTokenId([token; 32]),
        lifetime_ms: LIFETIME_MS,
    })
}

fn register(installation: u128) -> Command {
    Command::RegisterReplica(RegisterReplica {
        installation: InstallationId(installation),
        peer_address: "a:1".to_owned(),
        api_address: String::new(),
    })
}

fn admit(token: u8, installation: u128, key: u8) -> Command {
    Command::AdmitReplica(AdmitReplica {
        token: JoinTokenId([token; 32]),
        installation: InstallationId(installation),
        key: [key; 32],
        peer_address: "a:1".to_owned(),
        api_address: String::new(),
    })
}

fn bad(why: BadJoinToken) -> Outcome {
    Err(Refusal::BadJoinToken(why))
}

fn got(replica: u64) -> Outcome {
    Ok(Done::Replica(ReplicaId(replica)))
}

/// A cluster with a CA and join token 1.
fn closed() -> World {
    let mut w = world();
    w.done(add_authority(1));
    w.done(create(1));
    w
}

#[test]
fn a_cluster_has_one_authority() {
    let mut w = world();
    assert_eq!(w.propose(create(1)), Err(Refusal::NoClusterCa));
    assert_eq!(w.propose(add_authority(1)), Ok(Done::Ok));
    assert_eq!(w.propose(add_authority(2)), Err(Refusal::ClusterCaExists));
    assert_eq!(w.state.cluster_ca.as_ref().unwrap().certificate, [1]);
}

#[test]
fn another_authority_is_trusted_before_it_signs_and_until_nothing_of_the_former_is_in_use() {
    let mut w = world();
    let replace = |certificate| {
        Command::ReplaceClusterCa(ReplaceClusterCa {
            certificate: vec![certificate],
            key: sealed("next"),
        })
    };
    assert_eq!(w.propose(replace(2)), Err(Refusal::NoClusterCa));
    w.done(add_authority(1));
    w.done(create(1));
    let trusted = |w: &World| -> Vec<u8> {
        let cluster_ca = w.state.cluster_ca.as_ref().unwrap();
        cluster_ca.trusted().flatten().copied().collect()
    };
    let position = |w: &World| {
        let change = &w.state.cluster_ca.as_ref().unwrap().change;
        change
            .as_ref()
            .map_or(Position(0), |change| change.position)
    };
    w.done(replace(2));
    assert_eq!(trusted(&w), [1, 2], "the first one signs");
    assert!(w.state.join_tokens.is_empty(), "they name the old one");
    assert_eq!(w.propose(create(2)), Err(Refusal::ClusterCaChanges));
    assert_eq!(w.propose(replace(3)), Err(Refusal::ClusterCaChanges));
    assert_eq!(keys::sealed(&w.state).count(), 2 + secrets(&world()));
    let begun = position(&w);
    // A late repetition of a step changes nothing.
    for (at, done, expected) in [
        (Position(1), false, &[1, 2][..]),
        (begun, true, &[2, 1]),
        (begun, false, &[2, 1]),
    ] {
        let advanced = w.propose(Command::AdvanceClusterCa(AdvanceClusterCa { position: at }));
        assert_eq!(advanced, Ok(Done::Changed(done)));
        assert_eq!(trusted(&w), expected);
    }
    let position = position(&w);
    w.done(Command::AdvanceClusterCa(AdvanceClusterCa { position }));
    assert_eq!(trusted(&w), [2]);
    w.done(create(3));
    w.done(replace(4));
}

fn secrets(w: &World) -> usize {
    keys::sealed(&w.state).count()
}

#[test]
fn without_a_token_only_a_known_replica_is_accepted() {
    let mut w = world();
    assert_eq!(w.propose(register(2)), got(2));
    w.done(add_authority(1));
    assert_eq!(w.propose(register(2)), got(2));
    assert_eq!(w.propose(register(3)), Err(Refusal::JoinTokenNeeded));
    w.done(Command::RemoveReplica(RemoveReplica::unconditional(
        ReplicaId(2),
    )));
    assert_eq!(w.propose(register(2)), Err(Refusal::JoinTokenNeeded));
}

#[test]
fn a_token_lets_one_replica_in_which_may_repeat_itself() {
    let mut w = closed();
    for (what, command, expected) in [
        (
            "an unknown token",
            admit(2, 5, 5),
            bad(BadJoinToken::Unknown),
        ),
        ("the first", admit(1, 5, 5), got(2)),
        (
            "the token is made again",
            create(1),
            Ok(Done::Changed(false)),
        ),
        ("its answer was lost", admit(1, 5, 5), got(2)),
        ("another replica", admit(1, 6, 6), bad(BadJoinToken::Used)),
        (
            "its disk with another key",
            admit(1, 5, 6),
            bad(BadJoinToken::Used),
        ),
        (
            "its key on another disk",
            admit(1, 6, 5),
            bad(BadJoinToken::Used),
        ),
        ("a second token", create(2), Ok(Done::Ok)),
        ("the same replica by another token", admit(2, 5, 7), got(2)),
    ] {
        assert_eq!(w.propose(command), expected, "{what}");
    }
}

#[test]
fn a_token_ends_for_everyone() {
    for used in [false, true] {
        let mut w = closed();
        if used {
            assert_eq!(w.propose(admit(1, 5, 5)), got(2));
        }
        w.now = START + Duration::from_millis(LIFETIME_MS + 1_000);
        assert_eq!(w.propose(admit(1, 5, 5)), bad(BadJoinToken::Expired));
        // The next token removes it.
        w.done(create(2));
        assert_eq!(w.propose(admit(1, 5, 5)), bad(BadJoinToken::Unknown));
        assert_eq!(w.state.join_tokens.len(), 1);
    }
}

#[test]
fn a_removed_replica_does_not_come_back_by_its_token() {
    let mut w = closed();
    assert_eq!(w.propose(admit(1, 5, 5)), got(2));
    w.done(Command::RemoveReplica(RemoveReplica::unconditional(
        ReplicaId(2),
    )));
    assert_eq!(w.propose(admit(1, 5, 5)), bad(BadJoinToken::Used));
    // A new token allows the replica to join again.
    w.done(create(2));
    assert_eq!(w.propose(admit(2, 5, 5)), got(3));
}

#[test]
fn there_are_not_many_tokens_at_once() {
    let mut w = closed();
    for token in 2..=u8::try_from(JOIN_TOKENS_MAX).unwrap() {
        w.done(create(token));
    }
    let refused = w.propose(create(200));
    assert!(
        matches!(refused, Err(Refusal::TooMany { .. })),
        "{refused:?}"
    );
    w.now = START + Duration::from_millis(LIFETIME_MS + 1_000);
    w.done(create(200));
    assert_eq!(w.state.join_tokens.len(), 1);
}
