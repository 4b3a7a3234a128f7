//! Checks that this build and the previous release apply a log to the same bytes, as replicas of
//! two releases must. Run it with `.ci/full replay`.
//!
//! This build makes logs at each feature level that the release knows, and keeps a digest of each
//! step's answer and writes. The release then applies the same logs, and has to get the same
//! digests. There are two kinds of log:
//! - A [walk] has random commands of every kind.
//! - A run of the protocol simulation has the order of a real cluster, and [probes] branch off it.
//!
//! `RELEASE_DIGESTS` is the release's build of `examples/digests`. `SEEDS` is the number of logs of
//! each kind, and `FIRST_SEED` the first one. `SAVE_LOGS` names a directory in which the logs are
//! saved with the release's digests, for `tests/recorded_logs.rs`.

#![allow(
    clippy::print_stdout,
    reason = "the tests report how much they have compared"
)]

mod coverage;
mod probes;
mod recording;
#[path = "../../examples/digests/step.rs"]
mod step;
mod walk;

use std::io::Write;
use std::path::Path;
use std::process::{Command, Stdio};
use std::{env, fs};

use evermint_core::encoding::{decode, encode};
use evermint_core::version::FEATURE_LEVEL;

use crate::coverage::Coverage;
use crate::recording::Recording;

/// Enough walks for each level to apply every command.
const SEEDS_PER_LEVEL: u64 = 10;

#[test]
fn the_release_applies_every_command_at_every_level_alike() {
    let (coverage, newest) = compare("walks", walk::record);

    // The release has yet to learn the later levels, but the next comparison needs their commands.
    let mut later = Coverage::default();
    for level in newest + 1..=FEATURE_LEVEL {
        for seed in 0..SEEDS_PER_LEVEL {
            walk::record(seed, level, FEATURE_LEVEL, &mut later);
        }
    }

    let mut gaps = coverage.gaps(1..=newest);
    gaps.extend(later.gaps(newest + 1..=FEATURE_LEVEL));
    assert!(
        gaps.is_empty(),
        "no walk has applied these commands with an effect; add them to tests/replay/walk, or \
         raise SEEDS if they are there: {gaps:#?}"
    );
}

#[test]
fn the_release_applies_the_logs_of_the_simulation_alike() {
    compare("simulation runs", probes::record);
}

/// Compares the logs that `record` makes from a seed, a first level and a highest level. Returns
/// what they have covered, and the newest level of the release.
fn compare(kind: &str, record: fn(u64, u32, u32, &mut Coverage) -> Recording) -> (Coverage, u32) {
    let newest: u32 = decode(&run_release("level", &[])).expect("the release writes its level");
    let first = number("FIRST_SEED").unwrap_or(0);
    let seeds = number("SEEDS").unwrap_or(SEEDS_PER_LEVEL * u64::from(newest));

    let mut coverage = Coverage::default();
    for seed in first..first + seeds {
        let level = 1 + (seed % u64::from(newest)) as u32;
        let recording = record(seed, level, newest, &mut coverage);

        let output = run_release("digests", &encode(&recording.log));
        let digests: Vec<u64> = decode(&output).expect("the release writes digests");
        if let Some(difference) = recording.first_difference(&digests) {
            panic!("{kind}: seed {seed} differs from the release in {difference}");
        }
        if let Some(dir) = env::var_os("SAVE_LOGS") {
            let file = Path::new(&dir).join(format!("{}-{seed}", kind.replace(' ', "-")));
            fs::write(file, encode(&(&recording.log, digests))).expect("the log is saved");
        }
    }

    println!("{seeds} {kind} without a difference\n{coverage}");
    (coverage, newest)
}

/// Runs the release's program, and returns its output.
fn run_release(argument: &str, input: &[u8]) -> Vec<u8> {
    let program = env::var_os("RELEASE_DIGESTS").expect("`.ci/full replay` sets RELEASE_DIGESTS");
    let mut child = Command::new(program)
        .arg(argument)
        .stdin(Stdio::piped())
        .stdout(Stdio::piped())
        .spawn()
        .expect("RELEASE_DIGESTS names a program");

    let mut stdin = child.stdin.take().expect("it is piped");
    stdin.write_all(input).expect("the release reads the log");
    drop(stdin);

    let output = child.wait_with_output().expect("the release runs");
    assert!(output.status.success(), "the release cannot read the log");
    output.stdout
}

fn number(variable: &str) -> Option<u64> {
    let text = env::var(variable).ok()?;
    Some(text.parse().expect("the variable is a number"))
}
