//! The README's two commands share one build, and `cargo test` leaves out only empty targets.

use std::collections::BTreeSet;
use std::fs;
use std::path::Path;
use std::process::Command;

use serde_json::Value;

fn cargo(args: &[&str]) -> String {
    let output = Command::new(env!("CARGO"))
        .arg("--offline")
        .args(args)
        .current_dir(Path::new(env!("CARGO_MANIFEST_DIR")).join("../.."))
        .output()
        .unwrap();
    let errors = String::from_utf8_lossy(&output.stderr);
    assert!(output.status.success(), "{errors}");
    String::from_utf8(output.stdout).unwrap()
}

/// The libraries of a build, each with its features.
fn libraries(packages: &str, edges: &str) -> BTreeSet<String> {
    let edges = format!("--edges={edges},no-proc-macro");
    let tree = cargo(&[
        "tree",
        packages,
        &edges,
        "--prefix=none",
        "--format={p} {f}",
    ]);
    tree.lines().map(|line| line.replace(" (*)", "")).collect()
}

/// The trimmed lines of all Rust files below a directory.
fn source_lines(directory: &Path) -> Vec<String> {
    let mut lines = Vec::new();
    for entry in fs::read_dir(directory).unwrap() {
        let path = entry.unwrap().path();
        if path.is_dir() {
            lines.extend(source_lines(&path));
        } else if path.extension().is_some_and(|extension| extension == "rs") {
            let text = fs::read_to_string(path).unwrap();
            lines.extend(text.lines().map(|line| line.trim().to_owned()));
        }
    }
    lines
}

#[test]
fn cargo_test_compiles_no_library_of_cargo_run_again() {
    let for_run = libraries("--workspace", "normal");
    let for_test = libraries("--workspace", "normal,dev");

    let compiled_twice = Vec::from_iter(for_run.difference(&for_test));
    assert!(
        compiled_twice.is_empty(),
        "a development dependency changes the features of {compiled_twice:#?}"
    );
}

#[test]
fn a_release_lacks_the_test_clock_of_tokio() {
    let has_test_clock = |packages| {
        let libraries = libraries(packages, "normal");
        libraries
            .iter()
            .any(|line| line.starts_with("tokio ") && line.contains("test-util"))
    };

    assert!(has_test_clock("--workspace"));
    assert!(!has_test_clock("--package=evermint"));
}

#[test]
fn a_library_that_cargo_test_skips_has_no_tests() {
    let metadata = cargo(&["metadata", "--no-deps", "--format-version=1"]);
    let metadata: Value = serde_json::from_str(&metadata).unwrap();
    let packages = metadata["packages"].as_array().unwrap();
    let targets = packages
        .iter()
        .flat_map(|package| package["targets"].as_array().unwrap());

    for library in targets.filter(|target| target["kind"][0] == "lib") {
        let name = &library["name"];
        let root = Path::new(library["src_path"].as_str().unwrap());
        let lines = source_lines(root.parent().unwrap());

        if library["test"] == false {
            let has_tests = lines
                .iter()
                .any(|line| line == "#[test]" || line.starts_with("#[tokio::test"));
            assert!(!has_tests, "{name} has tests; remove `test = false`");
        }
        if library["doctest"] == false {
            let fences = lines.iter().filter_map(|line| {
                line.strip_prefix("/// ```")
                    .or(line.strip_prefix("//! ```"))
            });
            let has_examples = fences
                .step_by(2)
                .any(|language| matches!(language, "" | "rust" | "no_run"));
            assert!(
                !has_examples,
                "{name} has examples; remove `doctest = false`"
            );
        }
    }
}
