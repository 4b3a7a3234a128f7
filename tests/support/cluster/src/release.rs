//! Earlier releases of the program, built from the history of this repository.

use std::fs;
use std::path::{Path, PathBuf};
use std::process::Command;

use crate::binary::profile_dir;
use crate::wait::say;

/// The version and the commit of each release, one per line.
const RELEASES: &str = include_str!("../../../releases.txt");

/// The path of `evermint` in the release `version`, such as `0.1.10`.
///
/// `EVERMINT_BIN_<COMMIT>`, in upper case, selects a program that is built already. Otherwise it is
/// built once, and kept in `target/releases`.
///
/// # Panics
/// If the repository does not have the release, or it cannot be built.
pub fn release(version: &str) -> PathBuf {
    let mut releases = RELEASES.lines().filter_map(|line| line.split_once(' '));
    let (_, commit) = releases
        .find(|(known, _)| *known == version)
        .unwrap_or_else(|| panic!("tests/releases.txt has no release {version}"));
    if let Some(path) = std::env::var_os(format!("EVERMINT_BIN_{}", commit.to_uppercase())) {
        return path.into();
    }
    let profile_dir = profile_dir();
    let target_dir = profile_dir.parent().expect("target/PROFILE");
    let releases = target_dir.join("releases");
    let binary = releases.join(format!("evermint-{commit}"));
    if !binary.exists() {
        say(&format!("building release {version}"));
        fs::create_dir_all(&releases).expect("a directory for releases");
        let source = tempfile::tempdir_in(&releases).expect("a directory for the source");
        export(commit, source.path());
        let cargo = std::env::var_os("CARGO").unwrap_or_else(|| "cargo".into());
        // The dependencies are shared with this build; the program is written elsewhere.
        run(Command::new(cargo)
            .args(["build", "--package", "evermint", "--bin", "evermint"])
            .args(["--target-dir", "target"])
            .env("CARGO_BUILD_BUILD_DIR", target_dir)
            .env("CARGO_INCREMENTAL", "0")
            // The lints of a newer compiler do not apply to a release.
            .env_remove("RUSTC_WORKSPACE_WRAPPER")
            .current_dir(source.path()));
        let built = source.path().join("target/debug/evermint");
        fs::rename(built, &binary).expect("the program is kept");
    }
    binary
}

/// Writes the files of `commit` into `dir`. Its crates get a version of their own, so that cargo
/// does not take them for the current ones.
fn export(commit: &str, dir: &Path) {
    let archive = dir.join("source.tar");
    run(Command::new("git")
        .args(["archive", commit, "--output"])
        .arg(&archive)
        .current_dir(concat!(env!("CARGO_MANIFEST_DIR"), "/../../..")));
    run(Command::new("tar").arg("-xf").arg(archive).current_dir(dir));
    let path = dir.join("Cargo.toml");
    let manifest = fs::read_to_string(&path).expect("a manifest");
    let (before, rest) = manifest.split_once("\nversion = \"").expect("a version");
    let (version, after) = rest.split_once('"').expect("its end");
    let manifest = format!("{before}\nversion = \"{version}-release.g{commit}\"{after}");
    fs::write(path, manifest).expect("a manifest");
}

fn run(command: &mut Command) {
    let status = command.status();
    assert!(
        status.as_ref().is_ok_and(|status| status.success()),
        "{command:?}: {status:?}; a shallow clone needs `git fetch --unshallow`"
    );
}
