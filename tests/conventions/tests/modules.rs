//! The import graph of the modules in `gateway`: imports go in one direction.
#![allow(clippy::unwrap_used, reason = "tests")]

use std::collections::{BTreeMap, BTreeSet};
use std::fs;
use std::path::Path;

/// Maximum number of files that import each other in a cycle.
const CYCLE_MAX: usize = 3;

/// The path of a module, without `crate`.
type Module = Vec<String>;

/// Finds the modules below `dir`, with their source without comments and unit tests.
fn modules(dir: &Path, module: &Module, found: &mut BTreeMap<Module, String>) {
    for entry in fs::read_dir(dir).unwrap() {
        let path = entry.unwrap().path();
        let name = path.file_stem().unwrap().to_str().unwrap().to_owned();
        let mut inner = module.clone();
        if path.is_dir() {
            inner.push(name);
            modules(&path, &inner, found);
        } else if !["lib", "tests", "testing", "fuzz"].contains(&name.as_str()) {
            if name != "mod" {
                inner.push(name);
            }
            let source = fs::read_to_string(&path).unwrap();
            let source = source.split("\n#[cfg(test)]\nmod ").next().unwrap();
            let code = source.lines().filter(|l| !l.trim_start().starts_with("//"));
            found.insert(inner, code.collect::<Vec<_>>().join("\n"));
        }
    }
}

/// All paths of a use tree: `a::{b, c::d}` has `a::b` and `a::c::d`.
fn expand(tree: &str, prefix: &str, paths: &mut Vec<String>) {
    let tree = tree.trim();
    match tree.split_once('{') {
        Some((head, rest)) => {
            let prefix = format!("{prefix}{head}");
            let (mut depth, mut start) = (0, 0);
            let inner = &rest[..rest.rfind('}').unwrap()];
            for (at, c) in inner.char_indices() {
                match c {
                    '{' => depth += 1,
                    '}' => depth -= 1,
                    ',' if depth == 0 => {
                        expand(&inner[start..at], &prefix, paths);
                        start = at + 1;
                    }
                    _ => {}
                }
            }
            expand(&inner[start..], &prefix, paths);
        }
        None if tree.is_empty() => {}
        None => paths.push(format!("{prefix}{tree}")),
    }
}

/// Every path of this crate that a module names, in `use` or elsewhere.
fn paths(source: &str) -> Vec<String> {
    let mut paths = Vec::new();
    for statement in source.split("use ").skip(1) {
        if statement.starts_with("crate::") || statement.starts_with("super::") {
            expand(statement.split(';').next().unwrap(), "", &mut paths);
        }
    }
    for path in source.split("crate::").skip(1) {
        let is_part = |c: char| c.is_alphanumeric() || c == '_' || c == ':';
        let end = path.find(|c| !is_part(c)).unwrap_or(path.len());
        paths.push(format!("crate::{}", &path[..end]));
    }
    paths
}

/// The module that a path leads to.
fn target(path: &str, from: &Module, all: &BTreeMap<Module, String>) -> Option<Module> {
    let mut module = from.clone();
    for part in path.split("::") {
        match part.trim() {
            "crate" => module.clear(),
            "super" => drop(module.pop()),
            part => {
                let mut inner = module.clone();
                inner.push(part.to_owned());
                let is_module = all.keys().any(|m| m.starts_with(&inner));
                if !is_module {
                    break;
                }
                module = inner;
            }
        }
    }
    all.contains_key(&module).then_some(module)
}

type Graph = BTreeMap<Module, BTreeSet<Module>>;

fn imports(all: &BTreeMap<Module, String>) -> Graph {
    let imported = |module: &Module, source: &String| {
        let paths = paths(source);
        let targets = paths.iter().filter_map(|path| target(path, module, all));
        targets.filter(|target| target != module).collect()
    };
    all.iter()
        .map(|(module, source)| (module.clone(), imported(module, source)))
        .collect()
}

/// Everything that a module imports, directly or through others.
fn reachable<'g>(graph: &'g Graph, from: &'g Module) -> BTreeSet<&'g Module> {
    let (mut seen, mut next) = (BTreeSet::new(), vec![from]);
    while let Some(module) = next.pop() {
        next.extend(graph[module].iter().filter(|m| seen.insert(*m)));
    }
    seen
}

#[test]
fn no_more_than_three_modules_of_the_gateway_import_each_other() {
    let source = Path::new(env!("CARGO_MANIFEST_DIR")).join("../../crates/gateway/src");
    let mut all = BTreeMap::new();
    modules(&source, &Module::new(), &mut all);
    let graph = imports(&all);
    let edges: usize = graph.values().map(BTreeSet::len).sum();
    assert!(
        all.len() > 30 && edges > 100,
        "{} modules, {edges} imports",
        all.len()
    );
    for module in graph.keys() {
        let others = reachable(&graph, module);
        let cycle = others
            .iter()
            .filter(|m| reachable(&graph, m).contains(module));
        let cycle: Vec<String> = cycle.map(|m| m.join("::")).collect();
        assert!(
            cycle.len() <= CYCLE_MAX,
            "these import each other: {cycle:?}"
        );
    }
}

#[test]
fn paths_are_found_in_use_trees_and_in_code() {
    let source = "use crate::a::{self, b::C, d};\nuse std::fmt;\nlet x = crate::e::f();";
    let mut found = paths(source);
    found.sort_unstable();
    found.dedup();
    let expected = [
        "crate::a::",
        "crate::a::b::C",
        "crate::a::d",
        "crate::a::self",
        "crate::e::f",
    ];
    assert_eq!(found, expected);
}
