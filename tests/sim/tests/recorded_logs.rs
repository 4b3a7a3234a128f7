//! Checks that old log entries keep their old rules: after a crash, a replica applies entries that
//! any earlier release has written.
//!
//! The archive has a walk and a run of the simulation for each feature level from 1 to 12, with the
//! digests of release 0.1.11. `tests/replay` has saved them, and they never change.

#[path = "../examples/digests/step.rs"]
mod step;

use std::process::Command;

use evermint_core::encoding::decode;
use evermint_core::state::State;

use crate::step::{Entry, Step, apply_step};

const ARCHIVE: &str = concat!(env!("CARGO_MANIFEST_DIR"), "/../compat/logs.tar.gz");
const LEVELS: u32 = 12;

#[test]
fn recorded_walks_have_their_recorded_results() {
    for seed in 0..LEVELS {
        check(&format!("walks-{seed}"));
    }
}

#[test]
fn recorded_runs_of_the_simulation_have_their_recorded_results() {
    for seed in 0..LEVELS {
        check(&format!("simulation-runs-{seed}"));
    }
}

#[cfg(test)]
fn check(name: &str) {
    let tar = Command::new("tar").args(["-xzOf", ARCHIVE, name]).output();
    let (log, digests): (Vec<Entry>, Vec<u64>) = decode(&tar.unwrap().stdout).unwrap();
    assert!(!digests.is_empty(), "{name} is empty");

    let mut expected = digests.into_iter();
    let mut check_step = |state: &mut State, step: &Step| {
        let level = state.meta.feature_level;
        assert!(
            Some(apply_step(state, step).0) == expected.next(),
            "{name} differs at level {level}, in {step:?}"
        );
    };

    let mut state = State::default();
    for (step, branches) in &log {
        check_step(&mut state, step);
        for branch in branches {
            let mut copy = state.clone();
            for step in branch {
                check_step(&mut copy, step);
            }
        }
    }
    assert_eq!(expected.next(), None, "{name} has further digests");
}
