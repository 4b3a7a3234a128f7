//! Random scripts have the same results as with the last four releases.

use std::process::Command;

use evermint_harness::{evermint, release};

fn compare_with(version: &str) {
    let status = Command::new(concat!(env!("CARGO_MANIFEST_DIR"), "/walk/compare"))
        .arg(release(version))
        .arg(evermint())
        .status()
        .unwrap();
    assert!(status.success(), "{status}; see the differences above");
}

#[test]
fn scripts_differ_from_release_0_1_10_only_as_intended() {
    compare_with("0.1.10");
}

/// Users may skip a release.
#[test]
fn scripts_differ_from_release_0_1_9_only_as_intended() {
    compare_with("0.1.9");
}

#[test]
fn scripts_differ_from_release_0_1_8_only_as_intended() {
    compare_with("0.1.8");
}

/// Release 0.1.8 broke some scripts that 0.1.7 ran.
#[test]
fn scripts_differ_from_release_0_1_7_only_as_intended() {
    compare_with("0.1.7");
}
