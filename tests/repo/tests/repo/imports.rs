//! Checks the table in ARCHITECTURE.md: which crate may import which.

use std::collections::{BTreeMap, BTreeSet};
use std::path::Path;
use std::process::Command;

use serde_json::Value;

/// The resolved dependency graph without development dependencies: package names, each with the
/// packages that it imports.
fn graph() -> BTreeMap<String, BTreeSet<String>> {
    let root = Path::new(env!("CARGO_MANIFEST_DIR")).join("../..");
    let output = Command::new(env!("CARGO"))
        .args(["metadata", "--format-version", "1", "--offline"])
        // Dependencies for other platforms are not downloaded.
        .args(["--filter-platform", env!("HOST_TRIPLE")])
        .current_dir(root)
        .output()
        .unwrap();
    assert!(
        output.status.success(),
        "{}",
        String::from_utf8_lossy(&output.stderr)
    );
    let metadata: Value = serde_json::from_slice(&output.stdout).unwrap();
    let names: BTreeMap<&str, &str> = metadata["packages"]
        .as_array()
        .unwrap()
        .iter()
        .map(|p| (p["id"].as_str().unwrap(), p["name"].as_str().unwrap()))
        .collect();
    metadata["resolve"]["nodes"]
        .as_array()
        .unwrap()
        .iter()
        .map(|node| {
            let imports = node["deps"]
                .as_array()
                .unwrap()
                .iter()
                .filter(|dep| {
                    let kinds = dep["dep_kinds"].as_array().unwrap();
                    kinds.iter().any(|k| k["kind"] != "dev")
                })
                .map(|dep| names[dep["pkg"].as_str().unwrap()].to_owned())
                .collect();
            (names[node["id"].as_str().unwrap()].to_owned(), imports)
        })
        .collect()
}

/// Our crates that import `what` directly.
fn importers(graph: &BTreeMap<String, BTreeSet<String>>, what: &str) -> Vec<String> {
    graph
        .iter()
        .filter(|(name, imports)| name.starts_with("evermint") && imports.contains(what))
        .map(|(name, _)| name.clone())
        .collect()
}

#[test]
fn each_main_dependency_stays_in_its_crates() {
    let graph = graph();
    for (what, allowed) in [
        ("openraft", &["evermint-replica"][..]),
        ("sled", &["evermint-replica"]),
        ("ractor", &["evermint-actors"]),
        // `integrate` finds the values in its templates with it.
        ("saphyr-parser", &["evermint-cli", "evermint-profiles"]),
        ("aws-sigv4", &["evermint-agent", "evermint-minter"]),
        // Credential helpers read tokens over HTTP. The tests call issuers and replicas.
        (
            "reqwest",
            &[
                "evermint",
                "evermint-cli",
                "evermint-harness",
                "evermint-minter",
                "evermint-net",
                "evermint-server",
            ],
        ),
    ] {
        let importers = importers(&graph, what);
        assert!(
            !importers.is_empty() && importers.iter().all(|i| allowed.contains(&i.as_str())),
            "{what} is imported by {importers:?}"
        );
    }
}

#[test]
fn core_imports_no_sibling_and_state_machines_do_no_io() {
    let graph = graph();
    let ours = |name: &str| -> Vec<String> {
        graph[name]
            .iter()
            .filter(|i| i.starts_with("evermint"))
            .cloned()
            .collect()
    };
    assert!(ours("evermint-core").is_empty());
    assert_eq!(ours("evermint-protocol"), ["evermint-core"]);
    assert!(ours("evermint-proto").is_empty());
    assert!(ours("evermint-issuer").is_empty());
    assert!(ours("evermint-failpoint").is_empty());
    assert!(ours("evermint-runtime").is_empty());
    assert_eq!(ours("evermint-net"), ["evermint-runtime"]);
    assert_eq!(ours("evermint-files"), ["evermint-runtime"]);
    assert_eq!(ours("evermint-seal"), ["evermint-core", "evermint-files"]);
    assert_eq!(ours("evermint-profiles"), ["evermint-core"]);
    assert_eq!(
        ours("evermint-assembly"),
        ["evermint-core", "evermint-proto"]
    );
    assert_eq!(ours("evermint-clock"), ["evermint-core"]);
    assert_eq!(
        ours("evermint-tls"),
        ["evermint-files", "evermint-net", "evermint-runtime"]
    );
    assert_eq!(
        ours("evermint-client"),
        [
            "evermint-assembly",
            "evermint-clock",
            "evermint-core",
            "evermint-failpoint",
            "evermint-files",
            "evermint-metrics",
            "evermint-net",
            "evermint-proto",
            "evermint-runtime",
            "evermint-tls"
        ]
    );
    assert_eq!(
        ours("evermint-agent"),
        [
            "evermint-client",
            "evermint-core",
            "evermint-environment",
            "evermint-files",
            "evermint-metrics",
            "evermint-net",
            "evermint-runtime"
        ]
    );
    assert_eq!(
        ours("evermint-environment"),
        ["evermint-client", "evermint-core", "evermint-files"]
    );
    assert_eq!(
        ours("evermint-isolation"),
        ["evermint-agent", "evermint-environment", "evermint-files"]
    );
    assert!(ours("evermint-metrics").is_empty());
    for pure in ["evermint-core", "evermint-protocol"] {
        for impure in [
            "tokio",
            "rand",
            "uuid",
            "getrandom",
            "rustix",
            "reqwest",
            "tonic",
        ] {
            assert!(!graph[pure].contains(impure), "{pure} imports {impure}");
        }
    }
}

#[test]
fn no_crate_bypasses_the_ports() {
    let graph = graph();
    for (importer, never) in [
        (
            "evermint-minter",
            &["replica", "actors", "gateway", "proto"][..],
        ),
        ("evermint-replica", &["actors", "minter", "gateway"]),
        (
            "evermint-actors",
            &["replica", "minter", "gateway", "proto"],
        ),
        ("evermint-gateway", &["replica", "minter", "actors"]),
        ("evermint-server", &["agent", "isolation"]),
    ] {
        for other in never {
            let other = format!("evermint-{other}");
            assert!(
                !graph[importer].contains(&other),
                "{importer} imports {other}"
            );
        }
    }
}

/// So a change of one does not compile the other again.
#[test]
fn the_command_line_and_the_server_do_not_import_each_other() {
    let graph = graph();
    let all_imports = |name: &str| {
        let start = graph.get_key_value(name).unwrap().0.as_str();
        let (mut seen, mut next) = (BTreeSet::new(), vec![start]);
        while let Some(name) = next.pop() {
            next.extend(
                graph[name]
                    .iter()
                    .map(String::as_str)
                    .filter(|i| seen.insert(*i)),
            );
        }
        seen
    };
    for server in ["server", "console", "gateway", "replica", "actors"] {
        let server = format!("evermint-{server}");
        assert!(
            !all_imports("evermint-cli").contains(server.as_str()),
            "{server}"
        );
        assert!(!all_imports(&server).contains("evermint-cli"), "{server}");
    }
}

#[test]
fn only_crates_with_io_have_failpoints() {
    let allowed = [
        "evermint-actors",
        "evermint-chaos",
        "evermint-client",
        "evermint-harness",
        "evermint-gateway",
        "evermint-replica",
        "evermint-replica-sim",
        "evermint-server",
    ];
    for importer in importers(&graph(), "evermint-failpoint") {
        assert!(allowed.contains(&importer.as_str()), "{importer}");
    }
}

#[test]
fn there_is_one_crypto_provider() {
    let root = Path::new(env!("CARGO_MANIFEST_DIR")).join("../..");
    let output = Command::new(env!("CARGO"))
        .args(["tree", "--workspace", "--offline", "--prefix", "none"])
        .args(["--edges", "normal,build", "--format", "{p}"])
        .current_dir(root)
        .output()
        .unwrap();
    let tree = String::from_utf8(output.stdout).unwrap();
    let has = |name: &str| {
        tree.lines()
            .any(|line| line.starts_with(&format!("{name} v")))
    };
    assert!(
        has("aws-lc-rs"),
        "{}",
        String::from_utf8_lossy(&output.stderr)
    );
    for banned in ["ring", "openssl-sys", "native-tls", "rsa"] {
        assert!(
            !has(banned),
            "{banned} is in the tree: `cargo tree -i {banned}`"
        );
    }
}
