//! Tests of the commands for operators.

#![allow(clippy::unwrap_used, missing_docs, reason = "tests")]

use std::collections::BTreeMap;

use evermint_core::audit::{AuditEvent, Origin, REFUSED_MAX, RefusedCalls, TEXT_MAX, Trail};
use evermint_core::command::{
    AddSigningKey, AssignShards, AttachProvider, Bootstrap, ChangeSettings, ChooseVoters, Command,
    ConfigureRefresh, CreateSandbox, DeleteProvider, DeleteRefresh, DeleteRoute, DeleteSandbox,
    DetachProvider, Done, Kind, Proposal, RecordDeniedCalls, RecordRenewal, Refusal,
    RegisterReplica, RemovePerson, RemoveReplica, ReplaceMaterial, RevokeSandboxTokens,
    RotateCredential, SetRoute, StaticValue, UpdatePerson, UpdateProvider,
};
use evermint_core::id::*;
use evermint_core::mint::FailureClass;
use evermint_core::renewal::Renewal;
use evermint_core::settings::Settings;
use evermint_core::state::State;
use evermint_core::strategy::{ReplayPolicy, Strategy};
use evermint_core::time::CalendarMs;
use evermint_core::{bundle, signing};

use crate::support::*;

fn name(text: &str) -> Name {
    Name::new(text).unwrap()
}

fn static_value(text: &str) -> StaticValue {
    StaticValue {
        sealed: sealed(text),
        expires_at: None,
    }
}

fn update(id: u128, credentials: &[(&str, Option<&str>)]) -> Command {
    Command::UpdateProvider(UpdateProvider {
        id: ProviderId(id),
        expected_version: None,
        config: BTreeMap::new(),
        credentials: credentials
            .iter()
            .map(|(k, v)| (key(k), v.map(static_value)))
            .collect(),
        expires_at: BTreeMap::new(),
    })
}

fn create_sandbox(id: u128, providers: &[u128]) -> Command {
    Command::CreateSandbox(CreateSandbox {
        providers: providers.iter().map(|p| ProviderId(*p)).collect(),
        ..CreateSandbox::new(SandboxId(id), name(&format!("s{id}")))
    })
}

fn set_route(provider: u128) -> Command {
    Command::SetRoute(SetRoute {
        workspace: Workspace::default_workspace(),
        name: name("inference.local"),
        provider: ProviderId(provider),
        credential: None,
        is_doubtful: false,
        model: "m".to_owned(),
        timeout_secs: 0,
        limit_models: false,
        upstream: Default::default(),
    })
}

fn world() -> World {
    World::new(ReplayPolicy::Strict)
}

#[test]
fn nothing_happens_before_the_bootstrap_and_it_happens_once() {
    let mut w = World::empty();
    assert_eq!(
        w.propose(create_provider(1, "p")),
        Err(Refusal::NotBootstrapped)
    );
    assert_eq!(w.propose(bootstrap()), Ok(Done::Replica(ReplicaId(1))));
    assert_eq!(w.propose(bootstrap()), Err(Refusal::AlreadyBootstrapped));
}

#[test]
fn a_proposal_that_arrives_twice_is_applied_once() {
    let mut w = world();
    let proposal = Proposal {
        by: None,
        request: RequestId(999),
        command: create_provider(2, "q"),
    };
    assert_eq!(w.apply(&proposal), Ok(Done::Version(1)));
    assert_eq!(w.apply(&proposal), Ok(Done::Version(1)));
    let other = Proposal {
        by: None,
        request: RequestId(998),
        ..proposal
    };
    assert_eq!(w.apply(&other), Err(Refusal::AlreadyExists(Kind::Provider)));
}

#[test]
fn a_replica_keeps_its_id_and_a_wiped_one_gets_another() {
    let mut w = world();
    let mut register = |installation| {
        w.propose(Command::RegisterReplica(RegisterReplica {
            installation: InstallationId(installation),
            peer_address: "a:1".to_owned(),
            api_address: "http://a:2".to_owned(),
        }))
    };
    assert_eq!(register(1), Ok(Done::Replica(ReplicaId(1))));
    assert_eq!(register(2), Ok(Done::Replica(ReplicaId(2))));
    assert_eq!(register(2), Ok(Done::Replica(ReplicaId(2))));
    assert_eq!(
        w.propose(Command::RemoveReplica(RemoveReplica::unconditional(
            ReplicaId(2)
        ))),
        Ok(Done::Changed(true))
    );
    let mut register = |installation| {
        w.propose(Command::RegisterReplica(RegisterReplica {
            installation: InstallationId(installation),
            peer_address: "a:1".to_owned(),
            api_address: "http://a:2".to_owned(),
        }))
    };
    assert_eq!(register(3), Ok(Done::Replica(ReplicaId(3))));
}

#[test]
fn a_placement_is_changed_by_one_at_a_time() {
    let mut w = world();
    let moves = vec![(ShardId(0), REPLICA, SESSION)];
    assert_eq!(
        w.propose(Command::AssignShards(AssignShards { based_on: 0, moves })),
        Err(Refusal::PlacementChanged(1))
    );
    for (shard, replica, kind) in [(9_999, 1, Kind::Shard), (0, 9, Kind::Replica)] {
        assert_eq!(
            w.propose(Command::AssignShards(AssignShards {
                based_on: 1,
                moves: vec![(ShardId(shard), ReplicaId(replica), SESSION)],
            })),
            Err(Refusal::NotFound(kind))
        );
    }
}

#[test]
fn versions_guard_against_concurrent_writers() {
    let mut w = world();
    let mut stale = update(1, &[("A", Some("a"))]);
    if let Command::UpdateProvider(UpdateProvider {
        expected_version, ..
    }) = &mut stale
    {
        *expected_version = Some(7);
    }
    let current = w.state.providers[&ProviderId(1)].version;
    assert_eq!(
        w.propose(stale),
        Err(Refusal::VersionMismatch {
            kind: Kind::Provider,
            current
        })
    );
}

#[test]
fn an_update_merges_and_never_touches_what_a_refresh_manages() {
    let mut w = world();
    w.done(update(1, &[("A", Some("a")), ("B", Some("b"))]));
    let before = w.state.clone();
    assert_eq!(
        w.propose(update(1, &[("A", None), ("TOKEN", Some("x"))])),
        Err(Refusal::RefreshManaged(key("TOKEN")))
    );
    assert_eq!(w.state.providers, before.providers);
    assert_eq!(w.state.credentials, before.credentials);
    w.done(update(1, &[("A", None)]));
    let keys: Vec<_> = w.state.providers[&ProviderId(1)]
        .credentials
        .iter()
        .map(CredentialKey::as_str)
        .collect();
    assert_eq!(keys, ["B", "TOKEN"]);
}

#[test]
fn the_end_of_a_static_value_can_be_set_alone() {
    let mut w = world();
    w.done(update(1, &[("A", Some("a"))]));
    let end = CalendarMs(w.date().0 + 10);
    w.done(Command::UpdateProvider(UpdateProvider {
        id: ProviderId(1),
        expected_version: None,
        config: BTreeMap::new(),
        credentials: BTreeMap::new(),
        expires_at: BTreeMap::from([(key("A"), Some(end))]),
    }));
    let id = CredentialId {
        provider: ProviderId(1),
        key: key("A"),
    };
    let value = w.state.credentials[&id].value.clone().unwrap();
    assert!(!value.is_expired(w.now) && value.is_expired(w.state.time_at(end)));
}

#[test]
fn a_provider_in_use_is_not_deleted() {
    let mut w = world();
    w.done(create_sandbox(1, &[1]));
    w.done(set_route(1));
    assert_eq!(
        w.propose(Command::DeleteProvider(DeleteProvider {
            id: ProviderId(1)
        })),
        Err(Refusal::InUse {
            kind: Kind::Provider,
            by: "sandbox s1, route inference.local".to_owned()
        })
    );
    w.done(Command::DeleteSandbox(DeleteSandbox { id: SandboxId(1) }));
    w.done(Command::DeleteRoute(DeleteRoute {
        workspace: Workspace::default_workspace(),
        name: name("inference.local"),
    }));
    w.done(Command::DeleteProvider(DeleteProvider {
        id: ProviderId(1),
    }));
    assert!(w.state.credentials.is_empty());
    assert_eq!(
        w.propose(Command::DeleteProvider(DeleteProvider {
            id: ProviderId(1)
        })),
        Ok(Done::Changed(false))
    );
}

#[test]
fn a_sandbox_gets_each_key_from_one_provider() {
    let mut w = world();
    w.done(create_provider(2, "q"));
    w.done(update(2, &[("B", Some("b"))]));
    w.done(create_sandbox(1, &[1, 2]));
    let collision = |provider: &str| {
        Err(Refusal::KeyCollision {
            key: key("TOKEN"),
            provider: name(provider),
        })
    };
    assert_eq!(
        w.propose(update(2, &[("TOKEN", Some("x"))])),
        collision("p")
    );
    w.done(create_provider(3, "r"));
    w.done(update(3, &[("TOKEN", Some("x"))]));
    assert_eq!(
        w.propose(Command::AttachProvider(AttachProvider {
            sandbox: SandboxId(1),
            provider: ProviderId(3),
            expected_version: None
        })),
        collision("p")
    );
}

#[test]
fn a_bundle_grows_newer_with_every_change_that_a_sandbox_sees() {
    let mut w = world();
    w.done(create_sandbox(1, &[]));
    let generation = |w: &World| {
        bundle::inputs(&w.state, SandboxId(1))
            .map(|i| i.generation)
            .unwrap()
    };
    let attach = Command::AttachProvider(AttachProvider {
        sandbox: SandboxId(1),
        provider: ProviderId(1),
        expected_version: None,
    });
    let detach = Command::DetachProvider(DetachProvider {
        sandbox: SandboxId(1),
        provider: ProviderId(1),
        expected_version: None,
    });
    let delete_route = Command::DeleteRoute(DeleteRoute {
        workspace: Workspace::default_workspace(),
        name: name("inference.local"),
    });
    let steps: Vec<(Command, bool)> = vec![
        (attach, true),
        (w.claim(1), false),
        (w.commit(1, "t1"), true),
        (create_provider(5, "unrelated"), false),
        (set_route(1), true),
        (update(1, &[("A", Some("a"))]), true),
        (update(1, &[("A", None)]), true),
        (delete_route, true),
        (detach, true),
    ];
    for (command, newer) in steps {
        let text = format!("{command:?}");
        let before = generation(&w);
        w.done(command);
        assert_eq!(generation(&w) > before, newer, "{text}");
    }
}

#[test]
fn deleting_secrets_marks_the_log_for_a_purge() {
    let mut w = world();
    w.done(create_provider(2, "q"));
    let rotate = Command::RotateCredential(RotateCredential {
        credential: token(),
    });
    let configure = Command::ConfigureRefresh(ConfigureRefresh {
        credential: token(),
        config: config(Strategy::OAuth2RefreshToken, ReplayPolicy::Strict),
        material: BTreeMap::new(),
        expires_at: None,
    });
    let replace = Command::ReplaceMaterial(ReplaceMaterial {
        credential: token(),
        material: BTreeMap::from([("client_secret".to_owned(), sealed("next"))]),
        material_ends: BTreeMap::new(),
    });
    let delete_refresh = Command::DeleteRefresh(DeleteRefresh {
        credential: token(),
    });
    let steps: Vec<(Command, bool)> = vec![
        (rotate, false),
        (configure, true),
        (replace, true),
        (delete_refresh.clone(), true),
        (delete_refresh, false),
        (update(2, &[("A", Some("a"))]), false),
        (update(2, &[("A", Some("b"))]), true),
        (update(2, &[("A", None)]), true),
        (
            Command::DeleteProvider(DeleteProvider { id: ProviderId(2) }),
            true,
        ),
        (
            Command::DeleteProvider(DeleteProvider { id: ProviderId(2) }),
            false,
        ),
    ];
    for (command, destroys) in steps {
        let text = format!("{command:?}");
        w.done(command);
        let meta = &w.state.meta;
        assert_eq!(meta.destroyed == meta.position, destroys, "{text}");
    }
}

#[test]
fn a_refused_command_does_not_have_the_log_cut() {
    let mut w = world();
    w.done(create_provider(2, "q"));
    let mut colliding = config(Strategy::OAuth2RefreshToken, ReplayPolicy::Strict);
    colliding.outputs = BTreeMap::from([("extra".to_owned(), token().key)]);
    let before = w.state.meta.destroyed;
    let refused = w.propose(Command::ConfigureRefresh(ConfigureRefresh {
        credential: token(),
        config: colliding,
        material: BTreeMap::new(),
        expires_at: None,
    }));
    assert!(refused.is_err(), "{refused:?}");
    assert_eq!(w.state.meta.destroyed, before);
}

#[test]
fn one_key_signs_and_replaced_ones_are_kept_while_their_tokens_are_valid() {
    let mut w = world();
    let add = |id, replaces: Option<u128>| {
        Command::AddSigningKey(AddSigningKey {
            id: SigningKeyId(id),
            replaces: replaces.map(SigningKeyId),
            public: vec![1; 32],
            private: sealed("key"),
            revoke: false,
        })
    };
    let newest = |w: &World| signing::newest(&w.state).map(|key| key.id.0);
    for (command, outcome, signs) in [
        (add(9, Some(8)), Err(Refusal::SigningKeyReplaced), None),
        (add(5, None), Ok(Done::Ok), Some(5)),
        // Two replicas bootstrap at the same time, and the second one is refused.
        (add(6, None), Err(Refusal::SigningKeyReplaced), Some(5)),
        (add(5, None), Ok(Done::Ok), Some(5)),
        (add(3, Some(5)), Ok(Done::Ok), Some(3)),
        (add(4, Some(3)), Ok(Done::Ok), Some(4)),
    ] {
        let text = format!("{command:?}");
        assert_eq!(w.propose(command), outcome, "{text}");
        assert_eq!(newest(&w), signs, "{text}");
    }
    let kept = |w: &World| -> Vec<u128> { w.state.signing_keys.keys().map(|id| id.0).collect() };
    assert_eq!(kept(&w), [3, 4, 5]);
    let replaced = &w.state.signing_keys[&SigningKeyId(3)];
    let end = w.now + signing::OVERLAP;
    assert!(replaced.is_valid(w.now) && !replaced.is_valid(end));

    w.wait(24 * 3_600_000);
    w.done(add(6, Some(4)));
    assert_eq!(kept(&w), [4, 6], "only the tokens of key 4 can be valid");
    // A rotation because of a stolen key keeps none.
    let Command::AddSigningKey(AddSigningKey {
        id,
        replaces,
        public,
        private,
        ..
    }) = add(7, Some(6))
    else {
        unreachable!()
    };
    w.done(Command::AddSigningKey(AddSigningKey {
        id,
        replaces,
        public,
        private,
        revoke: true,
    }));
    assert_eq!(kept(&w), [7]);
    let mut last = 7;
    let full = loop {
        match w.propose(add(last + 1, Some(last))) {
            Ok(_) => last += 1,
            Err(refusal) => break refusal,
        }
    };
    assert!(matches!(full, Refusal::TooMany { .. }), "{full:?}");
    assert_eq!(kept(&w).len(), signing::SIGNING_KEYS_MAX);
}

#[test]
fn renewals_of_a_sandbox_token_are_recorded_and_a_second_holder_once() {
    let mut w = world();
    w.done(create_sandbox(1, &[]));
    let mut renew = |old, new| {
        w.propose(Command::RecordRenewal(RecordRenewal {
            sandbox: SandboxId(1),
            renewal: Renewal {
                issued: CalendarMs(START.0),
                old: SandboxTokenId(old),
                new: SandboxTokenId(new),
            },
        }))
    };
    // Somebody copied token 1.
    for (old, new, is_noticed) in [(1, 2, false), (1, 12, false), (2, 3, true), (12, 13, false)] {
        assert_eq!(renew(old, new), Ok(Done::Changed(is_noticed)), "{old}");
    }
    let recorded = |trail| -> Vec<String> {
        let records = w.state.audit.values().filter(|r| r.trail == trail);
        let commands = records.filter_map(|record| match &record.event {
            AuditEvent::Change { command, .. } => Some(command.clone()),
            _ => None,
        });
        commands.filter(|c| c.contains("sandbox-token")).collect()
    };
    assert_eq!(recorded(Trail::Routine), ["renew-sandbox-token"; 4]);
    assert_eq!(
        recorded(Trail::Security),
        ["two-holders-of-a-sandbox-token"]
    );
}

#[test]
fn revoked_tokens_belong_to_an_older_epoch() {
    let mut w = world();
    w.done(create_sandbox(1, &[]));
    let epoch = |w: &World| w.state.sandboxes[&SandboxId(1)].token_epoch;
    let before = epoch(&w);
    w.done(Command::RevokeSandboxTokens(RevokeSandboxTokens {
        id: SandboxId(1),
    }));
    assert_eq!(epoch(&w), before + 1);
    let unknown = Command::RevokeSandboxTokens(RevokeSandboxTokens { id: SandboxId(2) });
    assert_eq!(w.propose(unknown), Err(Refusal::NotFound(Kind::Sandbox)));
}

#[test]
fn limits_are_kept() {
    let mut w = world();
    let many: Vec<String> = (0..33).map(|i| format!("K{i}")).collect();
    let many: Vec<(&str, Option<&str>)> = many.iter().map(|k| (k.as_str(), Some("v"))).collect();
    assert!(matches!(
        w.propose(update(1, &many)),
        Err(Refusal::TooMany { max: 32, .. })
    ));
}

#[test]
fn the_audit_trail_is_bounded_by_number_and_age_and_goes_on_from_what_was_dropped() {
    let mut world = World::empty();
    let settings = Settings {
        audit_retention: 100,
        audit_max_age_ms: 3_600_000,
        ..Settings::default()
    };
    let Command::Bootstrap(Bootstrap {
        data_key,
        wrapped,
        installation,
        peer_address,
        api_address,
        ..
    }) = bootstrap()
    else {
        unreachable!()
    };
    world.done(Command::Bootstrap(Bootstrap {
        settings,
        data_key,
        wrapped,
        installation,
        peer_address,
        api_address,
    }));
    world.raise_level(evermint_core::version::FEATURE_LEVEL);
    // `World` checks the chain after every step.
    for n in 1..=300 {
        world.done(create_provider(n, &format!("p{n}")));
    }
    assert_eq!(world.state.audit.len(), 100);
    let head = world.state.meta.audit_head;
    assert_eq!(
        (head.number, world.state.meta.audit_anchor.number),
        (303, 203)
    );
    world.wait(3_600_001);
    for n in 301..=303 {
        world.done(create_provider(n, &format!("p{n}")));
    }
    assert_eq!(world.state.audit.len(), 3);
    assert_eq!(world.state.meta.audit_anchor.number, 303);
    assert_eq!(world.state.meta.audit_anchor, head);
}

#[test]
fn mints_that_fail_again_and_again_push_out_no_security_event() {
    let mut w = World::new(ReplayPolicy::Safe);
    w.done(Command::ChangeSettings(ChangeSettings {
        changes: BTreeMap::from(
            ["audit_retention", "audit_routine_retention"].map(|s| (s.to_owned(), 100)),
        ),
    }));
    w.done(create_provider(7, "by-an-operator"));
    let before = w.state.clone();
    let events = |state: &State| state.audit_numbers(Trail::Security).clone();
    let mints = |w: &World| -> (usize, u32) {
        let records = w.state.audit.values();
        let counts = records.filter_map(|record| match &record.event {
            AuditEvent::Mint { unrecorded, .. } => Some(*unrecorded),
            _ => None,
        });
        let counts: Vec<u32> = counts.collect();
        (counts.len(), counts.iter().sum())
    };
    for ticket in 1..=300 {
        w.done(w.claim(ticket));
        w.done(w.fail(ticket, FailureClass::Transient));
        w.wait(600_000);
    }
    assert_eq!(events(&w.state), events(&before));
    // The first eight, and one whenever their number has doubled: 16 to 256.
    assert_eq!(mints(&w), (13, 256 - 13));
    w.done(w.claim(301));
    w.done(w.commit(301, "t"));
    assert_eq!(mints(&w), (14, 301 - 14), "all are accounted for");
    // Mints that succeed do not push them out either.
    for ticket in 302..420 {
        w.wait(3_600_000);
        w.done(w.claim(ticket));
        w.done(w.commit(ticket, "t"));
    }
    assert_eq!(mints(&w).0, 100);
    assert_eq!(events(&w.state), events(&before));
}

/// A world that keeps 100 records of each kind.
fn world_with_short_trail() -> World {
    let mut w = world();
    w.done(Command::ChangeSettings(ChangeSettings {
        changes: BTreeMap::from(
            ["audit_retention", "audit_routine_retention"].map(|s| (s.to_owned(), 100)),
        ),
    }));
    w
}

/// Records a refused call, and returns the chain that has got it.
fn refuse(w: &mut World, who: &str) -> Trail {
    let by = Origin {
        who: who.to_owned(),
        name: String::new(),
        from: "10.0.0.1".to_owned(),
        replica: REPLICA,
        login: Default::default(),
    };
    let refused = RefusedCalls {
        method: "/m".to_owned(),
        reason: "denied".to_owned(),
        count: 1,
        since: START,
    };
    let calls = vec![(by, refused)];
    w.done(Command::RecordDeniedCalls(RecordDeniedCalls { calls }));
    w.state.audit.get_max().unwrap().1.trail
}

#[test]
fn refused_calls_and_copied_tokens_push_out_no_other_security_record() {
    let mut w = world_with_short_trail();
    w.done(create_sandbox(1, &[]));
    for id in 100..200 {
        w.done(create_provider(id, &format!("p{id}")));
    }
    let changes = w.state.audit_numbers(Trail::Security).clone();
    assert_eq!(changes.len(), 100);

    // Each task is refused, and renews two copies of its token.
    for task in 0..300 {
        refuse(&mut w, &format!("sandbox:{task}"));
        let id = |n| SandboxTokenId(u128::from(task) * 10 + n);
        for (old, new) in [(1, 2), (1, 3), (2, 4)] {
            w.done(Command::RecordRenewal(RecordRenewal {
                sandbox: SandboxId(1),
                renewal: Renewal {
                    issued: CalendarMs(task),
                    old: id(old),
                    new: id(new),
                },
            }));
        }
    }
    let kept = w.state.audit_numbers(Trail::Security);
    assert!(changes.is_subset(kept));
    assert_eq!(kept.len(), 200);

    // Refusals leave with the changes around them, and so make room for new ones.
    assert_eq!(refuse(&mut w, "late"), Trail::Routine);
    // One command drops at most 64 records, so the last of the 100 refusals needs a further one.
    for id in 200..302 {
        w.done(create_provider(id, &format!("p{id}")));
    }
    assert_eq!(w.state.audit_numbers(Trail::Security).len(), 100);
    assert_eq!(refuse(&mut w, "late"), Trail::Security);
}

#[test]
fn a_caller_who_keeps_failing_leaves_room_for_the_refusals_of_others() {
    let mut w = world_with_short_trail();
    let trails = Vec::from_iter((0..200).map(|_| refuse(&mut w, "stale")));
    assert_eq!(trails[..50], [Trail::Security; 50]);
    assert_eq!(trails[50..], [Trail::Routine; 150]);
    assert_eq!(refuse(&mut w, "intruder"), Trail::Security);
}

#[test]
fn refused_calls_are_recorded_with_their_callers_and_in_bounds() {
    let mut world = World::new(ReplayPolicy::Strict);
    let call = |who: &str| {
        let by = Origin {
            who: who.to_owned(),
            name: String::new(),
            from: "10.0.0.1".to_owned(),
            replica: REPLICA,
            login: Default::default(),
        };
        let refused = RefusedCalls {
            method: "/m".to_owned(),
            reason: "denied".to_owned(),
            count: 3,
            since: START,
        };
        (by, refused)
    };
    let before = world.state.meta.audit_head.number;
    let calls = vec![call("a"), call(&"x".repeat(TEXT_MAX + 1)), call("b")];
    world.done(Command::RecordDeniedCalls(RecordDeniedCalls { calls }));
    let records: Vec<_> = world.state.audit.range(before + 1..).collect();
    let who: Vec<_> = records
        .iter()
        .map(|(_, r)| r.by.as_ref().unwrap().who.as_str())
        .collect();
    assert_eq!(who, ["a", "b"]);
    let calls = vec![call("a"); REFUSED_MAX + 1];
    let refused = world.propose(Command::RecordDeniedCalls(RecordDeniedCalls { calls }));
    assert!(matches!(refused, Err(Refusal::TooMany { .. })));
}

#[test]
fn only_members_can_be_chosen_as_voters_until_they_are_removed() {
    let mut w = World::new(ReplayPolicy::Strict);
    let choose = |ids: &[u64]| {
        Command::ChooseVoters(ChooseVoters {
            voters: ids.iter().copied().map(ReplicaId).collect(),
        })
    };
    assert!(w.propose(choose(&[1, 2])).is_err());
    w.done(Command::RegisterReplica(RegisterReplica {
        installation: InstallationId(2),
        peer_address: "b:1".to_owned(),
        api_address: "http://b:2".to_owned(),
    }));
    w.done(choose(&[1, 2]));
    assert_eq!(w.state.meta.voters.len(), 2);
    w.done(Command::RemoveReplica(RemoveReplica::unconditional(
        ReplicaId(2),
    )));
    assert_eq!(w.state.meta.voters, [ReplicaId(1)].into());
    w.done(choose(&[]));
    assert!(w.state.meta.voters.is_empty());
}

#[test]
fn a_person_who_is_no_longer_an_admin_changes_no_people() {
    let mut w = World::new(ReplayPolicy::Strict);
    w.done(add_person("admin", "admin"));
    w.done(add_person("demoted", "editor@*"));

    // A replica that lags behind has accepted these calls.
    let mut request = 1 << 100;
    let mut propose_as = |person: &str, command: Command| {
        request += 1;
        let by = Origin {
            who: format!("person:{person}"),
            from: String::new(),
            replica: ReplicaId(1),
            name: String::new(),
            login: w
                .state
                .people
                .values()
                .find(|p| p.name.as_str() == person)
                .map(|p| p.changed_at)
                .unwrap_or_default(),
        };
        w.apply(&Proposal {
            request: RequestId(request),
            by: Some(by),
            command,
        })
    };
    let name = Name::new("demoted").unwrap();
    for command in [
        add_person("second-identity", "admin"),
        Command::UpdatePerson(UpdatePerson {
            name: name.clone(),
            roles: Some(["reader@*".to_owned()].into()),
            token: None,
            expires_at: None,
            resume: false,
        }),
        Command::RemovePerson(RemovePerson { name }),
    ] {
        for person in ["removed", "demoted"] {
            assert_eq!(
                propose_as(person, command.clone()),
                Err(Refusal::NoLongerAdmin)
            );
        }
        propose_as("admin", command).unwrap();
    }
}

#[test]
fn an_operators_change_makes_a_backup_due_and_a_mint_or_a_download_does_not() {
    let mut w = World::new(ReplayPolicy::Strict);
    let before = w.state.meta.changed;
    w.done(w.claim(1));
    w.done(w.commit(1, "at-1"));
    w.done(Command::RecordBackup(
        evermint_core::command::RecordBackup {},
    ));
    assert_eq!(w.state.meta.changed, before);

    w.done(add_person("alice", "admin"));
    assert_eq!(w.state.meta.changed, w.state.meta.position);
}
