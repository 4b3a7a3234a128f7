//! Short runs of the availability schedule, and the defects of clients that it has to find.

use std::process::Command;

use evermint_chaos::check::check;
use evermint_chaos::history;
use evermint_failpoint::Defect;
use evermint_harness::{evermint_failpoints, say};

/// Fixed, so that a failure in CI can be repeated.
const SEED: &str = "20261123";

/// The faults that reveal the planted defects.
const CUT_STREAMS: &str = "client/cut";
const CUT_OFF: &str = "network/isolate";
const PAUSE: &str = "process/pause for ten";

fn chaos(seconds: &str, replicas: &str) -> Command {
    let mut command = Command::new(env!("CARGO_BIN_EXE_chaos"));
    command
        .args([seconds, SEED, replicas, "--binary"])
        .arg(evermint_failpoints());
    command
}

fn assert_passes(chaos: &mut Command) {
    let status = chaos.arg("availability").status().unwrap();
    assert!(status.success(), "{status}; see the report above");
}

/// Requires that a fault makes judged calls of each of `clients` fail.
fn assert_found(defect: Defect, fault: &str, clients: &[&str]) {
    let dir = tempfile::tempdir().unwrap();
    let output = chaos("30", "3")
        .args(["--only", fault, "--dir"])
        .arg(dir.path())
        .args(["availability", "--defect", defect.name()])
        .output()
        .unwrap();
    let report = std::fs::read_to_string(dir.path().join("report.txt")).unwrap();
    say(&report);
    assert!(!output.status.success());
    assert!(!report.contains("\nFAILED"), "the run broke off");

    let violations = check(&history::read(dir.path()).unwrap());
    for client in clients {
        let is_found = violations
            .iter()
            .any(|v| v.promise == "G14" && v.what.starts_with(client));
        assert!(is_found, "{defect:?} is not found in the calls of {client}");
    }
}

#[test]
fn programs_keep_working_while_one_of_three_replicas_fails() {
    assert_passes(&mut chaos("240", "3"));
}

#[test]
fn programs_keep_working_while_two_of_five_replicas_fail() {
    assert_passes(chaos("150", "5").args(["--only", "mint/,process/,network/"]));
}

#[test]
fn clients_without_a_defect_survive_the_faults_that_reveal_the_defects() {
    assert_passes(chaos("90", "3").args(["--only", &[CUT_STREAMS, CUT_OFF, PAUSE].join(",")]));
}

#[test]
fn an_agent_that_polls_slowly_after_a_few_cuts_is_caught() {
    assert_found(Defect::PollsSlowly, CUT_STREAMS, &["agent"]);
}

#[test]
fn an_agent_that_stays_with_a_cut_off_replica_is_caught() {
    assert_found(Defect::StaysWithoutLeader, CUT_OFF, &["agent"]);
}

#[test]
fn clients_that_ask_only_their_first_replica_are_caught() {
    assert_found(
        Defect::AsksOnlyFirstReplica,
        PAUSE,
        &["helper", "python", "command"],
    );
}
