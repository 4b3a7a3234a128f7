//! Contexts, `whoami`, `workspace list`, and the lists of the JSON API as curl asks for them.

use serde_json::{Value, json};

use crate::site::{Ran, Site, program, ran};

/// Runs a command without the variables of the site, outside of its directory.
fn bare(site: &Site, line: &str) -> Ran {
    let mut command = program();
    command.env("XDG_CONFIG_HOME", site.path()).current_dir("/");
    ran(command.args(line.split(' ')), "")
}

#[tokio::test(flavor = "multi_thread")]
async fn a_context_supplies_the_login_but_not_to_a_gateway_that_is_given() {
    let site = Site::guarded().await;
    let mut set = site.command(&["context", "set", "prod", "--admin-token-file=admin"]);
    assert_eq!(
        ran(set.env("XDG_CONFIG_HOME", site.path()), "").code,
        Some(0)
    );
    let json = |line: &str| {
        let done = bare(&site, &format!("{line} -o json"));
        assert_eq!(done.code, Some(0), "{line}: {done:#?}");
        serde_json::from_str::<Value>(&done.out).unwrap()
    };
    json("context set prod --workspace sales");
    json("sandbox create a");
    json("sandbox create b --workspace ops");
    let listed = &json("workspace list")["workspaces"];
    assert_eq!([&listed[0]["name"], &listed[1]["name"]], ["ops", "sales"]);
    assert_eq!(listed[1]["sandboxes"], 1);
    let me = json("whoami");
    assert_eq!(
        [&me["context"], &me["workspace"], &me["caller"]["name"]],
        ["prod", "sales", "admin-token:admin"]
    );
    assert_eq!(me["caller"]["roles"], json!({"*": "admin"}));

    let given = format!("whoami --gateway {}", site.url);
    let refused = bare(&site, &given);
    assert!(
        refused.err.contains("missing authorization"),
        "{refused:#?}"
    );
    json(&format!("{given} --context prod"));

    for wrong in [
        "--gateway localhost",
        "--workspace A/B",
        "--admin-token-file none",
        "--tls-ca none",
    ] {
        assert_ne!(
            bare(&site, &format!("context set prod {wrong}")).code,
            Some(0),
            "{wrong}"
        );
    }
    assert!(bare(&site, "context use other").err.contains("no context"));
    assert_eq!(json("context set other")["current"], "prod");
    assert_eq!(json("whoami"), me);
    assert_eq!(json("context delete prod")["current"], Value::Null);

    site.write("evermint/contexts.toml", "\ntoken = hunter2");
    let broken = bare(&site, "context set prod").err;
    assert!(
        broken.contains("line 2") && !broken.contains("hunter2"),
        "{broken}"
    );
    site.stop().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn lists_take_labels_without_brackets_and_a_page_size() {
    let site = Site::start().await;
    for team in ["sales", "ops"] {
        site.done(&[
            "provider",
            "create",
            team,
            "--type=generic",
            &format!("--label=team={team}"),
        ]);
    }
    let http = reqwest::Client::builder().no_proxy().build().unwrap();
    let get = async |path: &str| {
        let answer = http
            .get(format!("{}/v1/{path}", site.url))
            .bearer_auth(crate::site::ADMIN_TOKEN)
            .send()
            .await;
        serde_json::from_str::<Value>(&answer.unwrap().text().await.unwrap()).unwrap()
    };
    for filter in ["label=team=ops", "label=team%3Dops", "labels[team]=ops"] {
        let found = &get(&format!("providers?{filter}")).await["providers"];
        assert_eq!(
            (&found[0]["name"], &found[1]),
            (&json!("ops"), &Value::Null)
        );
    }
    assert_eq!(
        get("providers?label=team").await["error"],
        "invalid-argument"
    );
    for list in ["profiles", "revocations", "webhooks", "workspaces"] {
        let (mut paged, mut token) = (Vec::new(), String::new());
        loop {
            let page = get(&format!("{list}?page_size=25&page_token={token}")).await;
            let entries = page[list].as_array().unwrap();
            assert!(entries.len() <= 25);
            paged.extend_from_slice(entries);
            token = page["next_page_token"].as_str().unwrap().to_owned();
            if token.is_empty() {
                break;
            }
        }
        assert_eq!(get(list).await[list], json!(paged));
    }
    site.stop().await;
}

/// Both clusters accept the same token, so a command succeeds exactly if the token was sent.
#[tokio::test(flavor = "multi_thread")]
async fn a_gateway_and_its_credentials_come_from_one_source() {
    let (prod, staging) = tokio::join!(Site::guarded(), Site::guarded());
    prod.done(&["sandbox", "create", "in-prod"]);
    staging.done(&["sandbox", "create", "in-staging"]);

    let token = prod.path().join("admin").display().to_string();
    let run = |variables: &[(&str, &str)], line: &str| {
        let mut command = program();
        command
            .env("XDG_CONFIG_HOME", prod.path())
            .envs(variables.iter().copied());
        ran(command.args(line.split_whitespace()), "")
    };
    for (name, url) in [("prod", &prod.url), ("staging", &staging.url)] {
        run(
            &[],
            &format!("context set {name} --gateway {url} --admin-token-file {token}"),
        );
    }

    let exported = [
        ("EVERMINT_GATEWAY", prod.url.as_str()),
        ("EVERMINT_ADMIN_TOKEN_FILE", &token),
    ];
    let named = [("EVERMINT_CONTEXT", "prod")];
    let conflicting = [exported[0], exported[1], ("EVERMINT_CONTEXT", "staging")];
    let foreign = format!("--gateway {}", staging.url);
    let alias = format!("--gateway {}", prod.url.replace("127.0.0.1", "localhost"));
    run(&exported, "context set staging --workspace default");
    let moved = run(&[], &format!("context set prod {foreign}"));
    assert!(moved.err.contains("give the credentials"), "{moved:#?}");
    let listed = run(&exported, "context list");
    assert!(
        listed.err.contains("EVERMINT_GATEWAY is set"),
        "{listed:#?}"
    );

    for (variables, flags, expected) in [
        (&exported[..], "--context staging", Some("in-staging")),
        (&exported, "", Some("in-prod")),
        (&exported, &alias, Some("in-prod")),
        (&named, &alias, Some("in-prod")),
        (&exported, &foreign, None),
        (&named, &foreign, None),
        (&[], &format!("--context prod {foreign}"), None),
        (&conflicting, "", None),
    ] {
        let listed = run(variables, &format!("sandbox list {flags}"));
        let found = ["in-prod", "in-staging"]
            .into_iter()
            .find(|name| listed.out.contains(name));
        assert_eq!(found, expected, "{variables:?} {flags}: {listed:#?}");
    }

    let deleted = run(&exported, "--context staging sandbox delete in-staging");
    assert!(
        deleted
            .err
            .contains(&format!("{} (context staging)", staging.url)),
        "{deleted:#?}"
    );
    tokio::join!(prod.stop(), staging.stop());
}
