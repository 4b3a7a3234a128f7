//! `.ci/full` counts a suite as passed only for the code on which it ran to its end.
#![cfg(target_os = "linux")]

use std::fs;
use std::path::Path;
use std::process::Command;

const SET_UP: &str = r#"
    git init --quiet
    echo target >.gitignore
    echo 1 >code
    source "$0"
    suite_good() { true; }
    suite_bad() { false; true; }
    suite_edited() { echo 2 >code; }
"#;

/// Runs a script in a new repository with made-up suites, and returns the words that it prints.
fn run(name: &str, script: &str) -> String {
    let dir = Path::new(env!("CARGO_TARGET_TMPDIR")).join(format!("{name}-{}", std::process::id()));
    fs::create_dir_all(&dir).unwrap();
    let output = Command::new("bash")
        .args(["-euo", "pipefail", "-c", &format!("{SET_UP}{script}")])
        .arg(concat!(env!("CARGO_MANIFEST_DIR"), "/../../.ci/results"))
        .env_clear()
        .envs(std::env::var_os("PATH").map(|path| ("PATH", path)))
        .current_dir(&dir)
        .output()
        .unwrap();
    fs::remove_dir_all(dir).unwrap();

    assert!(output.status.success(), "{output:?}");
    String::from_utf8(output.stdout)
        .unwrap()
        .trim()
        .replace('\n', " ")
}

#[test]
fn a_resumed_run_skips_only_what_has_passed() {
    let script = "
        run_suite good; run_suite bad
        not_passed good bad other
        show_results good >/dev/null
        show_results good bad >/dev/null || echo incomplete";
    assert_eq!(run("resumed", script), "bad other incomplete");
}

#[test]
fn a_result_belongs_to_the_files_and_variables_that_were_tested() {
    let script = "
        run_suite good
        git add code; echo text >CHANGELOG.md; result_of good
        EVERMINT_BIN=other result_of good
        touch new; result_of good; rm new
        rm code; result_of good
        echo 2 >code; result_of good
        echo 1 >code; result_of good";
    assert_eq!(
        run("files", script),
        "passed not-run not-run not-run not-run passed"
    );
}

#[test]
fn a_suite_whose_code_changes_while_it_runs_has_passed_on_neither_version() {
    let script = "run_suite edited; result_of edited; echo 1 >code; result_of edited";
    assert_eq!(run("edited", script), "not-run code-changed");
}

#[test]
fn a_new_run_replaces_an_earlier_pass_from_its_start() {
    let script = "
        run_suite good
        suite_good() { result_of good; false; }
        run_suite good; result_of good";
    assert_eq!(run("repeated", script), "unfinished failed");
}

#[test]
fn a_result_belongs_to_the_modes_of_files_and_to_the_content_of_a_named_program() {
    let script = "
        export EVERMINT_BIN=target/program; echo 1 >target/program
        run_suite good
        chmod +x code; result_of good
        chmod -x code; result_of good
        echo 2 >target/program; result_of good";
    assert_eq!(run("program", script), "not-run passed not-run");
}

#[test]
fn an_edit_that_is_undone_during_the_run_still_voids_it() {
    let script = "
        touch --date=yesterday code
        suite_undone() { echo 2 >code; echo 1 >code; }
        run_suite undone; result_of undone";
    assert_eq!(run("undone", script), "code-changed");
}

#[test]
fn a_pass_does_not_hide_a_failure_of_the_same_code() {
    let script = "run_suite bad; suite_bad() { true; }; run_suite bad; show_results bad";
    let table = run("flaky", script);
    assert!(table.ends_with("failed runs of that code: 1"), "{table}");
}

#[test]
fn nothing_runs_where_git_cannot_list_the_files() {
    let script = r#"(export GIT_DIR=missing; source "$0"; echo runs) || echo $?"#;
    assert_eq!(run("without-git", script), "2");
}
