//! Release builds must not contain failpoints, planted defects or the pretended next version.

use std::fs;
use std::path::PathBuf;
use std::process::Command;

/// The features of `evermint-failpoints`.
const TEST_FEATURES: [&str; 2] = ["failpoints", "next-version"];

fn root() -> PathBuf {
    PathBuf::from(env!("CARGO_MANIFEST_DIR")).join("../..")
}

/// Our packages in a build with these arguments, each with its features: `name: feature,…`.
fn features(args: &[&str]) -> String {
    let output = Command::new(env!("CARGO"))
        .args(["tree", "--offline", "--prefix", "none", "--edges", "normal"])
        .args(["--format", "{p}|{f}"])
        .args(args)
        .current_dir(root())
        .output()
        .unwrap();
    let errors = String::from_utf8_lossy(&output.stderr);
    assert!(output.status.success(), "{errors}");
    let tree = String::from_utf8(output.stdout).unwrap();
    let ours = tree.lines().filter(|line| line.starts_with("evermint"));
    let features = ours.filter_map(|line| {
        let (package, features) = line.split_once('|')?;
        // The name is followed by a version and a path.
        let (name, _) = package.split_once(' ')?;
        Some(format!("{name}: {features}"))
    });
    features.collect::<Vec<_>>().join("\n")
}

#[test]
fn no_build_has_test_features_unless_it_asks_for_them() {
    // The first is the release build, the second the test build.
    for args in [&["--package", "evermint"][..], &["--workspace"]] {
        let features = features(args);
        assert!(features.contains("evermint-failpoint: "), "{features}");
        for feature in TEST_FEATURES {
            assert!(!features.contains(feature), "{args:?}: {features}");
        }
    }
    for feature in ["defects", "simulation", "testing"] {
        let release = features(&["--package", "evermint"]);
        assert!(!release.contains(feature), "{release}");
    }
    let armed = features(&["--package", "evermint", "--features", "failpoints"]);
    let has_all = TEST_FEATURES.iter().all(|feature| armed.contains(feature));
    assert!(has_all, "the test cannot fail");
}

#[test]
fn releases_are_built_with_no_feature_but_the_allocator() {
    let read = |file: &str| fs::read_to_string(root().join(file)).unwrap();
    let package = read("deploy/package");
    let builds: Vec<&str> = package
        .lines()
        .filter(|line| line.contains("cargo build") || line.contains("maturin build"))
        .collect();
    assert!(
        matches!(builds[..], [build] if build.contains("--locked") && !build.contains("features")),
        "{builds:?}"
    );
    let wheel = read("deploy/wheel/pyproject.toml");
    let chosen: Vec<&str> = wheel
        .lines()
        .filter(|line| line.contains("features"))
        .collect();
    assert_eq!(chosen, [r#"features = ["evermint-process/jemalloc"]"#]);

    for file in ["deploy/package", "deploy/Dockerfile", "deploy/compose.yaml"] {
        let text = read(file).to_lowercase();
        assert!(!text.contains("failpoint"), "{file}");
    }
    let image = read("deploy/Dockerfile");
    assert!(image.contains("RUN deploy/package "));
    assert!(!image.contains("cargo build"));
}
