//! The indexes of sandboxes give the results of a scan, without its cost.

use std::sync::Arc;
use std::time::Duration;

use evermint_core::client::{IdentityRule, matches};
use evermint_core::command::{
    Command, CorrectClock, CreateSandbox, DeleteSandbox, ExpireSandboxes, NoteClockJump,
};
use evermint_core::encoding::encode;
use evermint_core::id::{ClientId, SandboxId, Workspace};
use evermint_core::provider::Sandbox;
use evermint_core::record::Key;
use evermint_core::sandbox_index::SandboxGroup;
use evermint_core::state::State;
use evermint_core::strategy::ReplayPolicy;
use evermint_core::version::Feature;
use proptest::prelude::*;

use crate::support::{World, create_client};

fn workspace(number: u128) -> Workspace {
    format!("team-{}", number % 2).parse().unwrap()
}

fn new_sandbox(id: u128) -> CreateSandbox {
    CreateSandbox {
        workspace: workspace(id),
        ..CreateSandbox::new(SandboxId(id), format!("task-{id}").parse().unwrap())
    }
}

fn ids<'a>(sandboxes: impl IntoIterator<Item = &'a Arc<Sandbox>>) -> Vec<SandboxId> {
    sandboxes.into_iter().map(|sandbox| sandbox.id).collect()
}

fn assert_index_agrees_with_scan(w: &World) {
    let state = &w.state;
    let all = || state.sandboxes.values();
    assert_eq!(State::from_records(state.records()).unwrap(), *state);

    // No leader expires sandboxes at a lower level.
    if state.has(Feature::SuspendedSandboxes) {
        let next_expiry = all().filter_map(|s| state.expiry_due_at(s)).min();
        assert_eq!(state.next_sandbox_expiry(), next_expiry);
    }
    for max in [2, usize::MAX] {
        let deletable = all().filter(|s| state.deletable_from(s).is_some_and(|at| at <= w.now));
        assert_eq!(
            state.deletable_sandboxes(w.now, max),
            ids(deletable.take(max))
        );
    }

    let team = workspace(0);
    let running = all().filter(|s| s.workspace == team && !s.is_suspended);
    assert_eq!(state.running_sandbox_count(&team), running.count());

    let groups = [
        SandboxGroup::All,
        SandboxGroup::Workspace(&team),
        SandboxGroup::Backend(ClientId(1)),
        SandboxGroup::Backend(ClientId(2)),
    ];
    for group in groups {
        let mut sorted = Vec::from_iter(all().filter(|s| group.contains(s)));
        sorted.sort_by_key(|s| (s.created_at, s.id));
        assert_eq!(
            ids(state.sandboxes_by_age(group, None)),
            ids(sorted.clone())
        );
        for (position, last) in sorted.iter().enumerate() {
            let rest = state.sandboxes_by_age(group, Some((last.created_at, last.id)));
            assert_eq!(ids(rest), ids(sorted[position + 1..].to_vec()));
        }
    }
}

proptest! {
    #![proptest_config(ProptestConfig::with_cases(32))]

    #[test]
    fn lists_and_expiries_are_those_of_a_scan(
        has_suspensions in any::<bool>(),
        steps in prop::collection::vec((0..10_u8, 0..16_u128, 1..40_u64), 40),
    ) {
        let mut w = if has_suspensions {
            World::new(ReplayPolicy::Strict)
        } else {
            World::before(Feature::SuspendedSandboxes, ReplayPolicy::Strict)
        };
        w.done(create_client(1, "backend", "secret"));

        for (kind, id, seconds) in steps {
            let ms = seconds * 1_000;
            match kind {
                0..=3 => drop(w.propose(Command::CreateSandbox(CreateSandbox {
                    ttl_ms: (kind > 0).then_some(ms),
                    ..new_sandbox(id)
                }))),
                4 => w.done(Command::DeleteSandbox(DeleteSandbox { id: SandboxId(id) })),
                5 => {
                    let measured = w.now;
                    w.now = w.now + Duration::from_secs(seconds + 5);
                    w.done(Command::NoteClockJump(NoteClockJump { measured }));
                }
                6 => {
                    let ahead_ms = w.state.meta.clock_ahead_ms + ms;
                    w.done(Command::CorrectClock(CorrectClock { ahead_ms }));
                }
                // The second client does not exist, so its sandboxes are orphans.
                7 => if let Some(sandbox) = w.state.sandboxes.get(&SandboxId(id)) {
                    let backend = Some(ClientId(u128::from(seconds % 2) + 1));
                    let record = encode(&Sandbox { backend, ..Sandbox::clone(sandbox) });
                    let mut changed = World::empty();
                    (changed.state, changed.now) = (w.state.clone(), w.now);
                    changed.state.load(&Key::Sandbox(SandboxId(id)), &record).unwrap();
                    assert_index_agrees_with_scan(&changed);
                },
                _ => {
                    w.wait(ms / 4);
                    assert_index_agrees_with_scan(&w);
                    w.done(Command::ExpireSandboxes(ExpireSandboxes {}));
                    for sandbox in w.state.sandboxes.values().filter(|_| has_suspensions) {
                        prop_assert_eq!(sandbox.is_suspended, sandbox.is_expired(w.now));
                    }
                }
            }
            assert_index_agrees_with_scan(&w);
        }
    }

    #[test]
    fn no_rule_that_accepts_a_token_is_missed(
        rules in prop::collection::vec(
            ("[aä*]{1,2}", prop::collection::btree_map("sub|groups|aud", "[aä*]{0,3}", 1..3)),
            12,
        ),
        token in prop::collection::btree_map(
            "sub|groups|aud",
            prop::collection::vec("[aä*]{0,3}", 1..6),
            3,
        ),
    ) {
        let state = with_rules(rules.into_iter().map(|(audience, claims)| IdentityRule {
            audience,
            claims,
            ..rule(&[])
        }));

        let accepts = |sandbox: &&Arc<Sandbox>| {
            let rule = sandbox.identity.as_ref().unwrap();
            let has = |(claim, pattern): (&String, &String)| {
                token[claim].iter().any(|value| matches(pattern, value))
            };
            token["aud"].contains(&rule.audience) && rule.claims.iter().all(has)
        };
        let found = candidates(&state, &|claim| Some(token[claim].clone()));
        for id in ids(state.sandboxes.values().filter(accepts)) {
            prop_assert!(found.contains(&id));
        }
    }
}

fn rule(claims: &[(&str, &str)]) -> IdentityRule {
    let claims = claims.iter();
    IdentityRule {
        issuer: "https://kubernetes.default.svc".to_owned(),
        audience: "evermint".to_owned(),
        claims: claims
            .map(|(c, p)| ((*c).to_owned(), (*p).to_owned()))
            .collect(),
        require_workspace: false,
    }
}

/// A state with one sandbox per rule, numbered from 0.
fn with_rules(rules: impl Iterator<Item = IdentityRule>) -> State {
    let mut w = World::new(ReplayPolicy::Strict);
    for (id, rule) in (0..).zip(rules) {
        w.done(Command::CreateSandbox(CreateSandbox {
            identity: Some(rule),
            ..new_sandbox(id)
        }));
    }
    w.state
}

fn candidates(state: &State, values: &dyn Fn(&str) -> Option<Vec<String>>) -> Vec<SandboxId> {
    let shapes = state.rule_shapes();
    ids(shapes.flat_map(|(shape, _)| state.sandboxes_for_claims(shape, values)))
}

#[test]
fn a_token_leads_to_one_sandbox_whichever_claim_tells_them_apart() {
    let value = |claim: &str| match claim {
        "aud" => Some(vec!["evermint".to_owned()]),
        "namespace" => Some(vec!["agents".to_owned()]),
        _ => Some(vec!["task-7-x1".to_owned()]),
    };

    for (claim, suffix) in [("app", "x1"), ("pod", "x1"), ("pod", "*")] {
        let pattern = |n| format!("task-{n}-{suffix}");
        let rules = (0..50).map(|n| rule(&[("namespace", "agents"), (claim, &pattern(n))]));

        assert_eq!(candidates(&with_rules(rules), &value), [SandboxId(7)]);
    }
}
