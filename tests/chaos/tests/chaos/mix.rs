//! A run of some minutes in CI: three replicas, all kinds of faults, all checks.
//!
//! `EVERMINT_CHAOS_SECONDS` and `EVERMINT_CHAOS_SEED` set the duration and the seed.

use std::process::Command;

use evermint_harness::{evermint, evermint_failpoints};

/// How long faults are injected, in seconds.
const SECONDS: &str = "150";
/// Fixed, so that a failure in CI can be repeated.
const SEED: &str = "20261123";

#[test]
fn every_promise_holds_in_minutes_of_mixed_faults() {
    let chosen = |name: &str, default: &str| std::env::var(name).unwrap_or(default.to_owned());
    // Run the harness as a separate process: it enters a network namespace, and its replicas are
    // killed with it.
    let status = Command::new(env!("CARGO_BIN_EXE_chaos"))
        .arg(chosen("EVERMINT_CHAOS_SECONDS", SECONDS))
        .arg(chosen("EVERMINT_CHAOS_SEED", SEED))
        .arg("3")
        .arg("--binary")
        .arg(evermint_failpoints())
        .status();
    let status = status.expect("the harness starts");
    assert!(status.success(), "{status}; the report stands above");
}

/// Among mixed faults, a majority is rarely healthy for long, so few calls of programs are judged.
#[test]
fn programs_keep_working_through_partitions() {
    let status = Command::new(env!("CARGO_BIN_EXE_chaos"))
        .args([
            "240",
            SEED,
            "3",
            "--only",
            "network/isolate,network/cut,network/leave",
            "--binary",
        ])
        .arg(evermint())
        .status();
    let status = status.expect("the harness starts");
    assert!(status.success(), "{status}; see the report above");
}
