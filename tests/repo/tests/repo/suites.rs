//! `.ci/full` counts a suite as passed only for the covered code on which it ran to its end.
#![cfg(target_os = "linux")]

use std::fs;
use std::path::Path;
use std::process::Command;

const SET_UP: &str = r#"
    git init --quiet
    echo target >.gitignore
    echo 1 >code
    source "$0"
    covered_paths() { if [ "$1" = narrow ]; then echo 'part/*'; else printf '%s\n' . ':!CHANGELOG.md'; fi; }
    suite_narrow() { true; }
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

#[test]
fn a_pass_stays_valid_until_a_covered_file_changes() {
    let script = "
        mkdir part; echo 1 >part/code; run_suite narrow
        echo 2 >code; result_of narrow
        touch part/new; result_of narrow; rm part/new
        echo 2 >part/code; result_of narrow";
    assert_eq!(run("covered", script), "passed not-run not-run");
}

#[test]
fn the_suites_for_a_change_are_those_that_cover_a_new_changed_or_deleted_file() {
    let script = "
        commit() { git add .; git -c user.name=a -c user.email=a@example.com commit --quiet -m a; }
        chosen() { echo $(covering_changes start good narrow) /; }
        mkdir part; echo 1 >part/code; commit; git tag start; chosen
        echo 2 >code; chosen
        touch part/new; chosen; rm part/new
        rm part/code; commit; chosen";
    assert_eq!(
        run("changed", script),
        "/ good / good narrow / good narrow /"
    );
}

/// Runs a script in this checkout with the functions of `.ci/coverage`, and returns its lines.
fn in_checkout(script: &str) -> Vec<String> {
    let output = Command::new("bash")
        .args(["-euo", "pipefail", "-c"])
        .arg(format!("source .ci/coverage; {script}"))
        .current_dir(concat!(env!("CARGO_MANIFEST_DIR"), "/../.."))
        .output()
        .unwrap();

    assert!(output.status.success(), "{output:?}");
    let text = String::from_utf8(output.stdout).unwrap();
    text.lines().map(str::to_owned).collect()
}

/// After a rename, a suite would otherwise keep its pass although its code changes.
#[test]
fn each_suite_has_an_entry_whose_paths_exist() {
    let script = r#"
        suites=$(.ci/full --list)
        for name in $suites; do suite_paths "$name"; done | grep -v '^:!' | sort -u | while read -r path; do
            [ -n "$(git ls-files --cached --others --exclude-standard -- "$path")" ] || echo "$path"
        done"#;
    assert_eq!(in_checkout(script), Vec::<String>::new());
}

#[test]
fn a_suite_covers_the_pages_that_its_tests_run_and_no_design_note() {
    let script = r#"
        mapfile -t paths < <(covered_paths containers)
        git ls-files -- "${paths[@]}""#;
    let covered = in_checkout(script);
    let covers = |file: &str| covered.iter().any(|path| path == file);

    assert!(covers("docs/guides/run-a-cluster.md"));
    assert!(covers("deploy/evermint.service"));
    assert!(!covers("docs/internals/storage.md"));
}

#[test]
fn quick_is_another_name_for_the_required_suite() {
    assert_eq!(in_checkout(".ci/full --list quick"), ["required"]);
}
