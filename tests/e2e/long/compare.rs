//! Random scripts have the same results as with the last release.

use std::process::Command;

use evermint_harness::{evermint, release};

use crate::scenarios::last_release::LAST_RELEASE;

#[test]
fn scripts_differ_from_the_last_release_only_as_intended() {
    let status = Command::new(concat!(env!("CARGO_MANIFEST_DIR"), "/walk/compare"))
        .arg(release(LAST_RELEASE))
        .arg(evermint())
        .status()
        .unwrap();
    assert!(status.success(), "{status}; see the differences above");
}
