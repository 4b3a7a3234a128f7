//! Checks that the files of the planner use each other only in the order that its table gives.

use std::collections::BTreeMap;
use std::fs;
use std::path::Path;

/// The words that follow `prefix` in `text`.
fn words_after<'t>(text: &'t str, prefix: &'t str) -> impl Iterator<Item = &'t str> {
    let rests = text.split(prefix).skip(1);
    rests.filter_map(|rest| {
        rest.split(|c: char| !c.is_alphanumeric() && c != '_')
            .next()
    })
}

#[test]
fn the_planner_has_one_direction() {
    let dir =
        Path::new(env!("CARGO_MANIFEST_DIR")).join("../../crates/gateway/src/operations/plan");
    let read = |name: &str| fs::read_to_string(dir.join(format!("{name}.rs"))).unwrap();

    let root = read("mod");
    let rows = root.lines().filter(|line| line.starts_with("//! |"));
    let mut order = Vec::from_iter(rows.flat_map(|row| row.split('`').skip(1).step_by(2)));
    order.push("mod");
    let files = fs::read_dir(&dir).unwrap().count();
    assert_eq!(
        order.len() + 1,
        files,
        "the table lists each file but the tests"
    );

    // A method of `Planner` can be called without an import.
    let texts = Vec::from_iter(order.iter().map(|name| read(name)));
    let mut methods = BTreeMap::new();
    for (position, text) in texts.iter().enumerate() {
        for block in text.split("\nimpl").filter(|block| {
            let head = block.lines().next().unwrap_or_default();
            head.contains(" Planner<")
        }) {
            let body = block.split("\n}").next().unwrap();
            methods.extend(words_after(body, " fn ").map(|name| (name, position)));
        }
    }
    assert!(methods.len() > 50, "only {} methods", methods.len());

    for (position, (name, text)) in order.iter().zip(&texts).enumerate() {
        for import in words_after(text, "\nuse super::").filter(|_| *name != "mod") {
            assert!(
                order[..position].contains(&import),
                "{name} imports {import}"
            );
        }

        let joined = text.split_whitespace().collect::<String>();
        for (method, owner) in &methods {
            let is_called = joined.contains(&format!("self.{method}("));
            assert!(!is_called || *owner <= position, "{name} calls {method}");
        }
    }
}
