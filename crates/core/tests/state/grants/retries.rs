//! The time of a retry in doubt, and the drain of a replica.

use std::time::Duration;

use evermint_core::command::{Command, DrainReplica, Refusal, RegisterReplica, RemoveReplica};
use evermint_core::doubt::answers_owed;
use evermint_core::encoding::encode;
use evermint_core::id::{InstallationId, ReplicaId};
use evermint_core::mint::FailureClass;
use evermint_core::strategy::ReplayPolicy;
use evermint_core::time::UnixMs;
use evermint_core::version::{FEATURE_LEVEL, Feature};

use super::changes::amend;
use crate::support::{REPLICA, World};

const GRACE: ReplayPolicy = ReplayPolicy::Grace(30_000);

/// Starts ticket 2 when the access token has 90 seconds left, and returns its expiry.
fn minting_late(w: &mut World) -> UnixMs {
    w.mint(1, "rt-1");
    w.wait(3_510_000);
    w.done(w.claim(2));
    w.token().value.as_ref().unwrap().expires_at.unwrap()
}

fn add_replica(w: &mut World) -> ReplicaId {
    w.done(Command::RegisterReplica(RegisterReplica {
        installation: InstallationId(2),
        peer_address: "b:1".to_owned(),
        api_address: "http://b:2".to_owned(),
    }));
    ReplicaId(2)
}

fn due(w: &World) -> UnixMs {
    w.token().due().unwrap().0
}

#[test]
fn a_lost_answer_is_retried_within_the_grace_period() {
    for grace_ms in [3_000, 30_000, 60_000, 600_000] {
        let mut w = World::new(ReplayPolicy::Grace(grace_ms));
        minting_late(&mut w);
        let end = w.now + Duration::from_millis(grace_ms);
        w.done(w.fail(2, FailureClass::Unclear));
        for (ticket, class) in [(3, FailureClass::Transient), (4, FailureClass::Unclear)] {
            w.now = due(&w);
            w.done(w.claim(ticket));
            w.done(w.fail(ticket, class));
        }
        assert!(due(&w) < end, "{grace_ms}");
    }
}

#[test]
fn a_ticket_expires_early_enough_for_a_retry_that_has_the_full_time() {
    let mut w = World::new(GRACE);
    minting_late(&mut w);
    let end = w.now + Duration::from_secs(30);
    assert_eq!(w.token().ticket().unwrap().ttl_ms, 15_000);
    w.wait(15_000);
    w.done(w.expire(2));
    w.now = due(&w);
    assert!(w.now < end);
    w.done(w.claim(3));
    assert_eq!(w.token().ticket().unwrap().ttl_ms, 60_000);
}

#[test]
fn no_retry_begins_at_the_end_of_the_grace_period() {
    let mut w = World::new(GRACE);
    w.mint(1, "rt-1");
    w.done(w.claim(2));
    w.wait(15_000);
    w.done(w.expire(2));
    w.wait(14_000);
    let late = w.propose(w.claim(3));
    assert!(matches!(late, Err(Refusal::InDoubt { .. })), "{late:?}");
}

#[test]
fn the_retry_comes_before_the_expiry_when_no_journal_can_bring_the_answer() {
    type History = fn(&World) -> Vec<Command>;
    const REMOVE: Command = Command::RemoveReplica(RemoveReplica::unconditional(REPLICA));
    let histories: [(History, bool); 5] = [
        (|w| vec![w.expire(2)], false),
        (|w| vec![w.fail(2, FailureClass::Unclear)], true),
        (
            |w| vec![w.expire(2), w.fail(2, FailureClass::Unclear)],
            true,
        ),
        (|w| vec![w.expire(2), REMOVE], true),
        (|w| vec![REMOVE, w.expire(2)], true),
    ];
    for level in [FEATURE_LEVEL, Feature::EarlyRetries.level() - 1] {
        for (n, (history, is_lost)) in histories.into_iter().enumerate() {
            let mut w = World::at_level(level, ReplayPolicy::Strict);
            add_replica(&mut w);
            let expiry = minting_late(&mut w);
            for command in history(&w) {
                w.done(command);
            }
            let expected = match (is_lost, level) {
                (true, FEATURE_LEVEL) => w.now + Duration::from_secs(10),
                (true, _) => expiry.minus(Duration::from_secs(60)),
                (false, _) => w.now + Duration::from_secs(120),
            };
            assert_eq!(due(&w), expected, "history {n} at level {level}");
            let asks_for_replica = w.refresh().health().remedy.contains("start replica");
            assert_eq!(asks_for_replica, !is_lost, "history {n}");
        }
    }
}

#[test]
fn a_replica_stays_while_its_journal_may_have_the_only_refresh_token() {
    type History = fn(&mut World);
    fn expired(w: &mut World) {
        w.done(w.claim(2));
        w.done(w.expire(2));
    }
    fn retried(w: &mut World) {
        expired(w);
        w.now = due(w);
        w.done(w.claim(3));
    }
    let histories: [(History, bool); 6] = [
        (|_| {}, false),
        (|w| w.done(w.claim(2)), true),
        (expired, true),
        (
            |w| {
                w.done(w.claim(2));
                w.done(w.fail(2, FailureClass::Unclear));
            },
            false,
        ),
        (
            |w| {
                retried(w);
                w.done(w.fail(3, FailureClass::GrantRefused));
            },
            true,
        ),
        (
            |w| {
                expired(w);
                w.now = due(w);
                w.mint(3, "rt-3");
            },
            false,
        ),
    ];

    for replay in [ReplayPolicy::Strict, ReplayPolicy::Safe] {
        for (n, (history, holds_grant)) in histories.into_iter().enumerate() {
            let mut w = World::new(replay);
            add_replica(&mut w);
            w.mint(1, "rt-1");
            history(&mut w);

            let removal = RemoveReplica {
                keeps_grants: true,
                ..RemoveReplica::unconditional(REPLICA)
            };
            let outcome = w.propose(Command::RemoveReplica(removal));
            let is_refused = matches!(outcome, Err(Refusal::HoldsGrants { .. }));
            assert_eq!(
                is_refused,
                holds_grant && replay == ReplayPolicy::Strict,
                "{n}, {replay:?}"
            );
            assert_eq!(w.state.replicas.contains_key(&REPLICA), is_refused);
        }
    }
}

#[test]
fn a_lost_response_is_retried_promptly_however_long_the_token_lasts() {
    let before = Feature::PromptRetries.level() - 1;
    for (level, seconds) in [(FEATURE_LEVEL, 10), (before, 55 * 60)] {
        let mut w = World::at_level(level, ReplayPolicy::Strict);
        w.mint(1, "rt-1");
        w.done(w.claim(2));
        w.done(w.fail(2, FailureClass::Unclear));

        assert_eq!(due(&w), w.now + Duration::from_secs(seconds), "{level}");
    }
}

#[test]
fn another_replay_policy_applies_to_the_open_doubt() {
    let mut w = World::new(ReplayPolicy::Strict);
    w.mint(1, "rt-1");
    w.done(w.claim(2));
    w.done(w.fail(2, FailureClass::Unclear));
    w.done(amend(&w, |c| c.config.replay = ReplayPolicy::Safe));
    assert!(due(&w) <= w.now + Duration::from_secs(1));
    w.done(w.claim(3));
}

#[test]
fn below_level_3_a_doubt_is_stored_and_timed_as_older_replicas_do() {
    let mut w = World::before(Feature::DoubtRecovery, GRACE);
    minting_late(&mut w);
    assert_eq!(w.token().ticket().unwrap().ttl_ms, 60_000);
    w.done(w.fail(2, FailureClass::Unclear));
    assert_eq!(due(&w), w.now + Duration::from_secs(120));
    assert_eq!(w.refresh().failures(), 0);
    let before = w.token().clone();
    w.done(w.fail(2, FailureClass::Unclear));
    w.done(Command::RemoveReplica(RemoveReplica::unconditional(
        REPLICA,
    )));
    assert_eq!(*w.token(), before);
    let stored = [encode(&before), encode(&w.state.meta)].concat();
    let stored = String::from_utf8_lossy(&stored);
    for field in ["spent", "changes", "prospect", "draining"] {
        assert!(!stored.contains(field), "{field}");
    }
}

#[test]
fn a_drained_replica_settles_its_ticket_and_gets_no_other_for_a_while() {
    let mut w = World::new(ReplayPolicy::Strict);
    add_replica(&mut w);
    w.done(w.claim(1));
    let (replica, for_ms) = (REPLICA, 60_000);
    w.done(Command::DrainReplica(DrainReplica { replica, for_ms }));
    assert_eq!(answers_owed(&w.state, REPLICA), 1);
    w.done(w.expire(1));
    assert_eq!(answers_owed(&w.state, REPLICA), 1);
    w.done(w.rotation(1, "rt-0", "rt-1"));
    assert_eq!(answers_owed(&w.state, REPLICA), 0);
    assert_eq!(w.propose(w.claim(2)), Err(Refusal::NotOwner));
    w.wait(for_ms);
    w.done(w.claim(2));
}

#[test]
fn when_all_replicas_are_removed_at_once_the_last_one_stays_and_mints() {
    let for_ms = 60_000;
    let drain = |replica| Command::DrainReplica(DrainReplica { replica, for_ms });
    let remove = |replica| Command::RemoveReplica(RemoveReplica::unconditional(replica));
    let mut w = World::new(ReplayPolicy::Strict);
    let other = add_replica(&mut w);

    w.done(drain(other));
    assert_eq!(w.propose(drain(REPLICA)), Err(Refusal::LastReplica));
    w.mint(1, "rt-1");

    // After the other removal was interrupted, this one is allowed.
    w.wait(for_ms);
    w.done(drain(REPLICA));
    w.wait(for_ms);

    // Both proposals arrive after their drains have ended.
    w.done(remove(other));
    assert_eq!(w.propose(remove(REPLICA)), Err(Refusal::LastReplica));
    assert!(w.state.replicas.contains_key(&REPLICA));
}
