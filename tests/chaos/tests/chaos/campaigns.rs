//! Small versions of the campaigns: a kill at every failpoint, and a power cut of each kind, with
//! all checks. `tests/chaos/README.md` describes the large ones.

use std::io::{BufRead as _, BufReader};
use std::process::{Command, Stdio};

use evermint_harness::{evermint_failpoints, say};

/// Fixed, so that a failure in CI can be repeated.
const SEED: &str = "20261123";

/// Environment variable that makes a missing requirement of the power cuts a failure instead of a
/// skip.
const REQUIRE_POWER: &str = "EVERMINT_REQUIRE_POWER";

fn campaign(options: &[&str], name: &str, count: &str) {
    // Run the harness as a separate process: it enters namespaces, and its replicas are killed with
    // it.
    let mut chaos = Command::new(env!("CARGO_BIN_EXE_chaos"))
        .args(["0", SEED, "3", "--binary"])
        .arg(evermint_failpoints())
        .args(options)
        .args([name, "--count", count])
        .stdout(Stdio::piped())
        .spawn()
        .expect("the harness starts");
    let mut problems = String::new();
    let output = chaos.stdout.take().expect("it is piped");
    for line in BufReader::new(output).lines() {
        let line = line.expect("the report is text");
        say(&line);
        if line.starts_with("BROKEN") || line.starts_with("FAILED") {
            problems += &format!("\n{line}");
        }
    }
    let status = chaos.wait().expect("the harness ends");
    assert!(status.success(), "{status}:{problems}");
}

#[test]
fn a_replica_may_crash_at_every_step() {
    campaign(&[], "kills", "14");
}

#[test]
fn the_power_may_fail_and_disks_may() {
    if std::env::var(REQUIRE_POWER).as_deref() != Ok("1") {
        return say(&format!(
            "SKIPPED: power cuts need root; set {REQUIRE_POWER}=1"
        ));
    }
    campaign(&["--proxies"], "power", "3");
}
