//! Keys from commands, and the reports about keys that an API refuses.

use std::collections::BTreeMap;

use evermint_core::command::{
    Command, ConfigureRefresh, DeleteRefresh, Done, ReportKey, RotateCredential,
};
use evermint_core::credential::{RefreshConfig, Verdict};
use evermint_core::mint::FailureClass;
use evermint_core::refused_key::KeyOutcome;
use evermint_core::strategy::{ReplayPolicy, Strategy};
use evermint_core::version::{FEATURE_LEVEL, LEVEL_8};
use evermint_core::webhook::EventType::{RefusalEnded, Refused};

use crate::support::{World, token};
use crate::webhooks::{create, waiting};

const MINUTE: u64 = 60_000;
const DAY: u64 = 1_440 * MINUTE;

#[derive(Clone, Copy, PartialEq)]
enum Printed {
    NewKey,
    SameKey,
    Error,
}

fn configure(interval: &str, lifetime_ms: Option<u64>) -> Command {
    let mut config = RefreshConfig::new(Strategy::Exec, "");
    config.timing.max_lifetime_ms = lifetime_ms;
    for (name, value) in [
        ("command", "vault"),
        ("format", "plain"),
        ("interval", interval),
    ] {
        config.material.insert(name.to_owned(), value.to_owned());
    }
    Command::ConfigureRefresh(ConfigureRefresh {
        credential: token(),
        config,
        material: BTreeMap::new(),
        expires_at: None,
    })
}

fn with_key(interval: &str) -> World {
    with_key_at(FEATURE_LEVEL, interval)
}

fn with_key_at(level: u32, interval: &str) -> World {
    let mut w = World::at_level(level, ReplayPolicy::Safe);
    w.done(configure(interval, None));
    assert!(run_if_due(&mut w, Printed::NewKey));
    w.done(create(1, "default", &[Refused, RefusalEnded]));
    w
}

fn run_if_due(w: &mut World, printed: Printed) -> bool {
    let is_due = w.token().due().is_some_and(|(at, _)| at <= w.now);
    if is_due {
        let ticket = u128::from(w.state.meta.position.0);
        w.done(w.claim(ticket));
        finish(w, ticket, printed);
    }
    is_due
}

fn finish(w: &mut World, ticket: u128, printed: Printed) {
    if printed == Printed::Error {
        return w.done(w.fail(ticket, FailureClass::UnknownRefusal));
    }
    let Command::CommitMint(mut commit) = w.commit(ticket, "key") else {
        unreachable!()
    };
    commit.mint.lifetime_ms = None;
    commit.mint.new_material.clear();
    commit.mint.is_unchanged = printed == Printed::SameKey;
    w.done(Command::CommitMint(commit));
}

/// Returns whether the report has changed anything.
fn report(w: &mut World, outcome: KeyOutcome) -> bool {
    let generation = w.token().generation;
    w.propose(Command::ReportKey(ReportKey {
        credential: token(),
        generation,
        outcome,
    })) == Ok(Done::Changed(true))
}

fn refuse(w: &mut World) -> bool {
    report(
        w,
        KeyOutcome::Refused {
            host: "api.example".to_owned(),
        },
    )
}

#[test]
fn an_unchanged_key_and_a_failing_command_leave_the_value_as_it_is() {
    let mut w = with_key("15m");
    let before = w.token().clone();
    w.wait(14 * MINUTE);
    assert!(!run_if_due(&mut w, Printed::SameKey));

    for (printed, verdict) in [
        (Printed::SameKey, Verdict::Fresh),
        (Printed::Error, Verdict::Retrying),
        (Printed::SameKey, Verdict::Fresh),
    ] {
        w.wait(30 * DAY);
        assert!(run_if_due(&mut w, printed));
        assert_eq!(
            (&w.token().value, w.token().touched),
            (&before.value, before.touched)
        );
        assert_eq!(w.token().verdict(w.now), verdict);
    }
}

#[test]
fn a_stated_lifetime_is_an_expiry_even_with_the_interval_off() {
    let mut w = with_key("off");
    w.done(configure("off", Some(60 * MINUTE)));
    assert!(run_if_due(&mut w, Printed::NewKey));
    w.wait(50 * MINUTE);
    assert!(run_if_due(&mut w, Printed::SameKey));
    w.wait(11 * MINUTE);
    assert_eq!(w.token().verdict(w.now), Verdict::Expired);
}

#[test]
fn with_the_interval_off_only_a_request_runs_the_command() {
    let mut w = with_key("off");
    for printed in [Printed::SameKey, Printed::Error, Printed::NewKey] {
        assert_eq!(w.token().due(), None);
        w.done(Command::RotateCredential(RotateCredential {
            credential: token(),
        }));
        assert!(run_if_due(&mut w, printed));
        w.wait(DAY);
        assert_eq!(w.token().due(), None);
        assert!(refuse(&mut w) && run_if_due(&mut w, printed));
    }
}

#[test]
fn only_a_refusal_that_the_command_cannot_cure_is_a_warning() {
    let mut w = with_key("15m");
    for _ in 0..2 {
        assert!(refuse(&mut w) && run_if_due(&mut w, Printed::NewKey));
    }
    assert_eq!(waiting(&w, 1), []);

    assert!(refuse(&mut w) && run_if_due(&mut w, Printed::SameKey));
    assert!(!refuse(&mut w));
    assert_eq!(w.token().key_refusal().unwrap().host, "api.example");
    assert_eq!(w.token().verdict(w.now), Verdict::Fresh);

    w.wait(15 * MINUTE);
    assert!(run_if_due(&mut w, Printed::NewKey));
    assert_eq!(waiting(&w, 1), [Refused, RefusalEnded]);
}

#[test]
fn a_run_that_began_before_the_refusal_does_not_answer_it() {
    let mut w = with_key("15m");
    w.done(w.claim(900));
    assert!(refuse(&mut w));
    finish(&mut w, 900, Printed::SameKey);
    assert!(run_if_due(&mut w, Printed::NewKey));
    assert_eq!(waiting(&w, 1), []);
}

#[test]
fn an_hour_of_reports_causes_few_runs() {
    for (level, interval, printed, expected) in [
        (FEATURE_LEVEL, "1d", Printed::NewKey, 24..=28),
        (FEATURE_LEVEL, "1d", Printed::SameKey, 5..=10),
        (FEATURE_LEVEL, "off", Printed::Error, 5..=8),
        (LEVEL_8, "1d", Printed::NewKey, 60..=64),
        (LEVEL_8, "1d", Printed::SameKey, 59..=61),
        (LEVEL_8, "off", Printed::Error, 5..=8),
    ] {
        let mut w = with_key_at(level, interval);
        let mut runs = 0;
        for _ in 0..180 {
            refuse(&mut w);
            runs += u32::from(run_if_due(&mut w, printed));
            w.wait(MINUTE / 3);
        }
        assert!(
            expected.contains(&runs),
            "{interval} at level {level}: {runs}"
        );
    }
}

#[test]
fn futile_runs_become_rarer_but_a_rotation_runs_immediately() {
    for (is_refused, printed, expected) in [
        // After 15, 30, 60, 120, 240 and 480 minutes.
        (false, Printed::Error, 6..=6),
        // At the interval, and a few more at the beginning.
        (true, Printed::SameKey, 40..=55),
    ] {
        let mut w = with_key("15m");
        let mut runs = 0;
        for _ in 0..600 {
            if is_refused {
                refuse(&mut w);
            }
            runs += u32::from(run_if_due(&mut w, printed));
            w.wait(MINUTE);
        }
        assert!(expected.contains(&runs), "{runs}");

        w.done(Command::RotateCredential(RotateCredential {
            credential: token(),
        }));
        assert!(run_if_due(&mut w, Printed::NewKey));
    }
}

#[test]
fn a_static_key_that_lacks_one_permission_causes_few_warnings() {
    let mut w = with_key("off");
    w.done(Command::DeleteRefresh(DeleteRefresh {
        credential: token(),
    }));
    for _ in 0..180 {
        refuse(&mut w);
        report(&mut w, KeyOutcome::Accepted);
        w.wait(MINUTE / 3);
    }
    assert_eq!(waiting(&w, 1), [Refused, RefusalEnded].repeat(7));
}
