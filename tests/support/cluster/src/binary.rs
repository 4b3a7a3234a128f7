//! The program under test: the `evermint` that this workspace builds now.

use std::fs::{self, File};
use std::path::{Path, PathBuf};
use std::process::Command;
use std::sync::OnceLock;
use std::time::SystemTime;

use rustix::fs::{FlockOperation, flock};

const WORKSPACE: &str = concat!(env!("CARGO_MANIFEST_DIR"), "/../../..");

/// What the program is built from. `evermint integrate` embeds the guides.
const SOURCES: [&str; 4] = ["Cargo.lock", "crates", "docs/guides/integrations", "proto"];

/// The path of the `evermint` program.
///
/// `EVERMINT_BIN` selects another program. Otherwise it is the one in the target directory of this
/// test, which `cargo test` has just built. If it is missing or older than one of its sources, it
/// is built first.
///
/// # Panics
/// If it cannot be built.
pub fn evermint() -> &'static Path {
    static BINARY: OnceLock<PathBuf> = OnceLock::new();
    BINARY.get_or_init(|| match std::env::var_os("EVERMINT_BIN") {
        Some(path) => PathBuf::from(path),
        None => built("evermint", None),
    })
}

/// The path of `evermint-failpoints`: the same program with failpoints at which a test can stop it.
/// It pretends to be the next version, with one more command and one more field in a stored record.
/// `EVERMINT_FAILPOINTS_BIN` selects another program.
///
/// # Panics
/// If it cannot be built.
pub fn evermint_failpoints() -> &'static Path {
    static BINARY: OnceLock<PathBuf> = OnceLock::new();
    BINARY.get_or_init(|| match std::env::var_os("EVERMINT_FAILPOINTS_BIN") {
        Some(path) => PathBuf::from(path),
        None => built("evermint-failpoints", Some("evermint/failpoints")),
    })
}

/// The directory of this build: `target/PROFILE`.
pub(crate) fn profile_dir() -> PathBuf {
    // A test is somewhere in target/PROFILE/build, and a tool is target/PROFILE/TOOL.
    let test = std::env::current_exe().expect("a test knows its own path");
    let dir = test.ancestors().find(|dir| dir.join("build").is_dir());
    dir.expect("this program is in cargo's directory")
        .to_owned()
}

fn built(name: &str, feature: Option<&str>) -> PathBuf {
    let profile_dir = &profile_dir();
    let binary = profile_dir.join(name);

    // Several test processes may run at once: one builds, the others wait.
    let lock = profile_dir.join(".evermint-under-test.lock");
    let lock = File::create(&lock).unwrap_or_else(|e| panic!("{}: {e}", lock.display()));
    flock(&lock, FlockOperation::LockExclusive).expect("the lock of the build");
    if !is_current(&binary) {
        build(profile_dir, name, feature);
    }
    binary
}

/// Whether the program is newer than all of its sources.
///
/// Cargo cannot be asked: `cargo test` writes no dependency file for the program, and `cargo build`
/// would wait for any other build.
fn is_current(binary: &Path) -> bool {
    let Ok(built_at) = fs::metadata(binary).and_then(|file| file.modified()) else {
        return false;
    };
    SOURCES
        .iter()
        .all(|source| !has_changed_since(&Path::new(WORKSPACE).join(source), built_at))
}

/// Whether a file, or any file in a directory, is newer than `time`. Directories named `tests` do
/// not count.
fn has_changed_since(path: &Path, time: SystemTime) -> bool {
    match fs::read_dir(path) {
        Ok(entries) => entries
            .flatten()
            .filter(|entry| entry.file_name() != "tests")
            .any(|entry| has_changed_since(&entry.path(), time)),
        Err(_) => fs::metadata(path)
            .and_then(|file| file.modified())
            .is_ok_and(|modified| modified > time),
    }
}

fn build(profile_dir: &Path, name: &str, feature: Option<&str>) {
    let profile = match profile_dir.file_name().and_then(|name| name.to_str()) {
        Some("debug") | None => "dev",
        Some(profile) => profile,
    };
    let target_dir = profile_dir.parent().expect("target/PROFILE");
    let cargo = std::env::var_os("CARGO").unwrap_or_else(|| "cargo".into());

    // With the features of the whole workspace, the libraries of `cargo test` are used again.
    // Benchmarks have to measure the program that users install, which lacks the test features.
    let packages = match profile {
        "release" | "dist" => "--package=evermint",
        _ => "--workspace",
    };
    let status = Command::new(cargo)
        .args(["build", packages, "--bin", name])
        .args(feature.iter().flat_map(|feature| ["--features", feature]))
        .args(["--profile", profile, "--target-dir"])
        .arg(target_dir)
        .current_dir(WORKSPACE)
        .status()
        .unwrap_or_else(|e| panic!("cannot run cargo to build evermint: {e}"));
    assert!(
        status.success(),
        "{name} was not built; build it with `cargo build -p evermint`, or name one in EVERMINT_BIN"
    );
}
