//! What an auditor finds in the trail, also across restores.

use std::collections::BTreeSet;

use serde_json::Value;

use crate::docs::blocks;
use crate::operations::Host;
use crate::test_env::TestEnv;

const GUIDE: &str = include_str!("../../../../docs/guides/audit.md");

fn number(line: &str) -> u64 {
    let record: Value = serde_json::from_str(line).unwrap();
    record["number"].as_str().unwrap().parse().unwrap()
}

/// Writes a record to each chain, and continues the export in `collected`.
fn work_and_collect(host: &Host, name: &str) {
    host.run(&format!(
        "evermint provider create {name} --type generic; evermint sandbox create {name}"
    ));
    let trail = host.run("evermint audit export");
    assert!(trail.contains(&format!("default/{name}")));

    let last = host
        .run("touch collected; cat collected")
        .lines()
        .last()
        .map_or(0, number);
    let collected = host.run(&format!(
        "evermint audit export --after {last} >> collected; cat collected"
    ));
    for record in trail.lines() {
        assert!(collected.contains(record), "{name}: {record}");
    }

    let newest = number(collected.lines().last().unwrap());
    host.run(&format!(
        r#"timeout 60 sh -c 'until grep -q "number.:.{newest}\"" streamed; do sleep 0.1; done'"#
    ));
    host.run(
        "evermint audit verify; evermint audit verify collected; evermint audit verify streamed",
    );
}

#[test]
fn a_collector_misses_no_record_across_restores_of_the_same_backup() {
    let host = Host::new();
    let serve = |dir: &str| host.serve(&format!("--data-dir {dir} --audit-export ./streamed"));
    host.run("evermint keygen --out kek; evermint cluster init --data-dir original");
    let mut replica = serve("original");
    work_and_collect(&host, "saved");
    host.run("evermint cluster backup --out original.backup");
    work_and_collect(&host, "lost");

    for (name, source) in [
        ("first", "restore original.backup"),
        ("second", "restore original.backup"),
        ("third", "restore first.backup"),
    ] {
        drop(replica);
        host.run(&format!(
            "evermint cluster {source} --kek-file kek --data-dir {name}"
        ));
        replica = serve(name);
        host.run(&format!("evermint cluster backup --out {name}.backup"));
        work_and_collect(&host, name);
    }

    let collected = host.run("cat collected");
    assert!(collected.lines().map(number).is_sorted_by(|a, b| a < b));
    for file in ["collected", "streamed"] {
        let verified = host.run(&format!("evermint audit verify {file}"));
        assert_eq!(verified.matches("was restored").count(), 3, "{verified}");
    }
    host.run(blocks(GUIDE, "Keep records for longer")[0]);

    let unknown = host.run("evermint audit export --after 9000000000000000 2>&1 || echo failed");
    assert!(
        unknown.contains("without --after") && unknown.contains("failed"),
        "{unknown}"
    );
}

#[tokio::test(flavor = "multi_thread")]
async fn the_records_of_a_provider_include_its_routes_clients_and_profile() {
    let env = TestEnv::start().await;
    env.run_until(&["audit"], |ran| ran.out.contains("raise-feature-level"))
        .await;
    let run = |line: &str| env.run_ok(&Vec::from_iter(line.split(' '))).out;
    let found = |provider: &str| {
        let answer = env.json(&["audit", "--provider", provider]);
        BTreeSet::from_iter(
            answer["records"]
                .as_array()
                .unwrap()
                .iter()
                .map(|r| r["position"].to_string()),
        )
    };
    env.write("own.yaml", "id: own\ndisplay_name: Own\ncredentials: [{name: key, env_vars: [KEY]}]\nendpoints: [{host: api.example, port: 443}]\n");
    run("provider create a --type openai --credential OPENAI_API_KEY=1 --label team=a");
    run("provider create b --type openai --credential OPENAI_API_KEY=2 --label team=b");
    run("provider profile import own.yaml --platform");
    run("provider create c --type own --credential KEY=3");
    assert!(run("audit --provider c").contains("import-profiles"));

    let mut before = ["a", "b", "c"].map(|name| (name, found(name)));
    for (command, expected) in [
        (
            "inference set --provider a --model m --url https://elsewhere.example/hidden/v1",
            "a",
        ),
        ("inference set --provider b --model m", "ab"),
        ("inference delete inference.local", "b"),
        ("client create app --provider a", "a"),
        ("client rotate app", "a"),
        ("client update app --provider b --remove-provider a", "ab"),
        ("client delete app", "b"),
        ("client create team --label team=a", "a"),
        ("client update team --label team=b", "ab"),
        ("client create team --label team=a --workspace other", ""),
        ("provider profile import own.yaml", "c"),
    ] {
        run(command);
        for (name, known) in &mut before {
            let now = found(name);
            assert_eq!(now != *known, expected.contains(*name), "{command}: {name}");
            *known = now;
        }
    }

    run("provider delete a");
    let deleted = run("audit --provider a");
    assert!(
        deleted.contains("to https://elsewhere.example") && deleted.contains("default/team"),
        "{deleted}"
    );
    assert!(!run("audit export").contains("hidden"));

    run("provider create later --type generic --label team=b");
    assert!(run("audit --provider later").contains("update-client"));
    env.stop().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn an_empty_search_names_its_workspace_and_dropped_records() {
    let env = TestEnv::start().await;
    for (option, place) in [
        ("--user=u", "in workspace acme"),
        ("--who=nobody", "in any workspace"),
    ] {
        let said = env.run_ok(&["audit", "--workspace=acme", option]).out;
        assert!(said.contains(place) && !said.contains("dropped"), "{said}");
    }

    env.run_ok(&["cluster", "settings", "set", "audit_retention=100"]);
    let providers = (0..110).map(|n| format!("- {{name: p{n}, type: generic}}\n"));
    env.write(
        "many.yaml",
        &format!("providers:\n{}", String::from_iter(providers)),
    );
    env.run_ok(&["apply", "-f", "many.yaml"]);

    let said = env.run_ok(&["audit", "--who=nobody"]).out;
    assert!(said.contains("has dropped its oldest records"), "{said}");
    assert!(
        env.run_ok(&["audit", "export", "--after=1"])
            .err
            .contains("already dropped")
    );
    env.stop().await;
}
