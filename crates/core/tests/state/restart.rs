//! A new cluster from a backup, or from one remaining data directory.

#![allow(clippy::unwrap_used, missing_docs, reason = "tests")]

use evermint_core::apply::{Restart, Restarted, is_restarted, restart};
use evermint_core::bundle;
use evermint_core::cluster_ca::JoinTokenId;
use evermint_core::command::{
    AddClusterCa, AssignShards, Command, CreateJoinToken, CreateSandbox, Done, Refusal,
    RotateCredential,
};
use evermint_core::credential::Verdict;
use evermint_core::id::*;
use evermint_core::invariant;
use evermint_core::strategy::{ReplayPolicy, Strategy};
use evermint_core::time::UnixMs;

use crate::support::*;

/// A cluster with a value, whose second mint was running when the state was saved.
fn saved(strategy: Strategy, replay: ReplayPolicy) -> World {
    let mut w = World::new(ReplayPolicy::Strict);
    w.configure(strategy, replay);
    w.done(w.claim(1));
    w.done(w.commit(1, "t1"));
    w.wait(3_000_000);
    w.done(w.claim(2));
    w
}

fn begin_again(w: &mut World, survivor: Option<ReplicaId>) -> Restarted {
    w.wait(86_400_000);
    let how = Restart {
        installation: InstallationId(9),
        peer_address: "127.0.0.1:9".to_owned(),
        api_address: "http://127.0.0.1:8".to_owned(),
        survivor,
    };
    let before = w.state.clone();
    let date = w.date();
    let restarted = restart(&mut w.state, &how, date);
    invariant::check(&w.state).unwrap();
    assert!(w.state.meta.position > before.meta.position);
    assert!(w.state.replicas.keys().eq([&restarted.replica]));
    let moves = (0..w.state.settings().shards)
        .map(|shard| (ShardId(shard), restarted.replica, SESSION))
        .collect();
    let based_on = w.state.meta.placement_version;
    w.done(Command::AssignShards(AssignShards { based_on, moves }));
    restarted
}

#[test]
fn an_old_single_use_token_is_not_spent_before_an_operator_says_so() {
    for replay in [ReplayPolicy::Strict, ReplayPolicy::Grace(60_000)] {
        let mut w = saved(Strategy::OAuth2RefreshToken, replay);
        let restarted = begin_again(&mut w, None);
        assert_eq!(restarted.stopped, [token()]);
        assert_eq!(w.token().due(), None);
        assert_eq!(w.propose(w.claim(3)), Err(Refusal::Stopped));
        // The mint of the lost cluster cannot be committed any more.
        assert_eq!(w.propose(w.commit(2, "t2")), Err(Refusal::TicketNotCurrent));

        w.done(Command::RotateCredential(RotateCredential {
            credential: token(),
        }));
        assert!(matches!(w.propose(w.claim(3)), Ok(Done::Granted { .. })));
    }
}

#[test]
fn a_credential_with_reusable_material_is_refreshed_at_once() {
    for (strategy, replay) in [
        (Strategy::OAuth2RefreshToken, ReplayPolicy::Safe),
        (Strategy::OAuth2ClientCredentials, ReplayPolicy::Strict),
    ] {
        let mut w = saved(strategy, replay);
        assert_eq!(begin_again(&mut w, None).stopped, []);
        assert!(w.token().due().unwrap().0 <= w.now);
        assert!(matches!(w.propose(w.claim(3)), Ok(Done::Granted { .. })));
    }
}

#[test]
fn the_journal_of_the_survivor_settles_its_own_mints() {
    let mut w = saved(Strategy::OAuth2RefreshToken, ReplayPolicy::Strict);
    assert_eq!(begin_again(&mut w, Some(REPLICA)).replica, REPLICA);
    let mut unsent = World::empty();
    (unsent.state, unsent.now) = (w.state.clone(), w.now);

    // Its journal had the response: the new token is valid.
    w.done(w.commit(2, "t2"));
    assert_eq!(
        w.token().refresh.as_ref().unwrap().health().verdict,
        Verdict::Fresh
    );

    // It had sent nothing, but other replicas may have, after they lost contact to it.
    unsent.done(unsent.abandon(2));
    assert_eq!(unsent.token().due(), None);
}

#[test]
fn ids_and_join_tokens_of_the_lost_cluster_are_not_used_again() {
    let mut w = saved(Strategy::OAuth2ClientCredentials, ReplayPolicy::Safe);
    w.done(Command::AddClusterCa(AddClusterCa {
        certificate: vec![1],
        key: sealed("k"),
    }));
    w.done(Command::CreateJoinToken(CreateJoinToken {
        id: JoinTokenId([7; 32]),
        lifetime_ms: 60_000,
    }));
    let lost = w.state.meta.next_replica;
    assert_eq!(begin_again(&mut w, None).replica, ReplicaId(lost));
    assert!(w.state.join_tokens.is_empty());
    assert_eq!(w.state.meta.next_replica, lost + 1);
}

#[test]
fn each_restore_of_a_state_numbers_its_audit_records_beyond_the_previous_one() {
    let newest = |w: &World| w.state.audit.get_max().unwrap().0;
    let mut w = saved(Strategy::OAuth2ClientCredentials, ReplayPolicy::Safe);

    // The second backup is one of a restored cluster.
    for _ in 0..2 {
        let backup = w.state.clone();
        for _ in 0..2 {
            let used = newest(&w);
            w.state = backup.clone();
            begin_again(&mut w, None);
            assert!((used + 1_000_000_000..1 << 53).contains(&newest(&w)));
        }
    }
}

const SANDBOX: SandboxId = SandboxId(1);

/// A cluster with a sandbox, on a day in 2027.
fn with_sandbox() -> World {
    let mut w = saved(Strategy::OAuth2ClientCredentials, ReplayPolicy::Safe);
    w.now = UnixMs(1_800_000_000_000);
    w.done(Command::CreateSandbox(CreateSandbox {
        providers: vec![ProviderId(1)],
        ..CreateSandbox::new(SANDBOX, Name::new("task").unwrap())
    }));
    w
}

fn restore_at(w: &mut World, now: UnixMs) {
    w.now = now;
    let how = Restart {
        installation: InstallationId(9),
        peer_address: "127.0.0.1:9".to_owned(),
        api_address: "http://127.0.0.1:8".to_owned(),
        survivor: None,
    };
    let date = w.date();
    restart(&mut w.state, &how, date);
}

#[test]
fn a_restored_bundle_is_newer_than_all_earlier_ones_in_any_order_of_restores() {
    // Each step restores one of the backups so far, writes for a second, and adds a backup.
    for order in 0..2 * 3 * 4 * 5 {
        let mut w = with_sandbox();
        let mut backups = vec![w.state.clone()];
        w.configure(Strategy::OAuth2ClientCredentials, ReplayPolicy::Safe);
        backups.push(w.state.clone());

        let mut choices = order;
        while backups.len() <= 5 {
            let (seen, later) = (w.state.meta.position, UnixMs(w.now.0 + 1_000));
            w.state = backups[choices % backups.len()].clone();
            choices /= backups.len();
            restore_at(&mut w, later);

            let generation = bundle::inputs(&w.state, SANDBOX).unwrap().generation;
            assert!(generation > seen, "order {order}, step {}", backups.len());
            w.state.meta.position.0 += 50_000;
            backups.push(w.state.clone());
        }
    }
}

#[test]
fn a_restore_starts_beyond_the_restores_of_release_0_1_7() {
    let mut w = with_sandbox();
    let now = w.now;
    restore_at(&mut w, now);

    // That release adds 2^40 with each restore.
    assert!(w.state.meta.position.0 > 100 << 40);
}

#[test]
fn a_restore_with_a_wrong_clock_moves_forward_and_keeps_retries_recognizable() {
    let year_ms = 365 * 86_400_000;
    for wrong in [0, 30 * year_ms, 500 * year_ms] {
        let mut w = with_sandbox();
        for now in [w.now, UnixMs(wrong), UnixMs(wrong), w.now] {
            let saved = w.state.meta.position;
            restore_at(&mut w, now);

            let position = w.state.meta.position;
            assert!(is_restarted(&w.state));
            assert!(position.0 > saved.0 + 1_000_000_000, "{wrong}");
            assert_eq!(RequestId::after(position, 1).made_after(), Some(position));
        }
    }
}

#[test]
fn everybody_is_suspended_after_a_restore_and_after_a_recovery() {
    for survivor in [None, Some(ReplicaId(1))] {
        let mut w = World::new(ReplayPolicy::Strict);
        w.done(add_person("alice", "admin"));
        w.done(add_person("bob", "reader@*"));

        let lacking = Position(w.state.meta.position.0 + 1);
        let mut restarted = begin_again(&mut w, survivor);
        evermint_core::apply::suspend_access(&mut w.state, &mut restarted);
        assert_eq!(
            w.state.meta.skipped,
            vec![lacking..w.state.meta.position; 1]
        );
        assert_eq!(restarted.suspended_people, 2);
        assert!(w.state.people.values().all(|p| p.suspension().is_some()));
        assert!(w.state.sandboxes.values().all(|s| s.custody.is_restored));
    }
}
