//! Runs the commands of docs/getting-started.md as they are written. The environment sets free
//! ports, and the test issuer in place of Google's token endpoint. Those that call a model are left
//! to `test_manual.py`.

mod cloud_login;
mod personal;
mod terminal;

use evermint_issuer::{Config, Issuer};
use evermint_ports::free_port;
use personal::User;

use crate::docs::shell;
use crate::test_env::run_with_input;

const PAGE: &str = include_str!("../../../../docs/getting-started.md");

/// The commands of the page that can run here: its blocks that are marked `sh`.
fn blocks() -> Vec<&'static str> {
    let blocks = PAGE.split("```sh\n").skip(1);
    blocks.map(|b| b.split("```").next().unwrap()).collect()
}

#[tokio::test(flavor = "multi_thread")]
async fn the_first_steps_lead_to_a_live_token() {
    let issuer = Issuer::start(Config::default()).await.unwrap();
    let account = issuer
        .handle()
        .service_account("robot@example.test")
        .unwrap();
    let user = User::new();
    let dir = &user.home;
    let key = account.key_file("https://oauth2.googleapis.com");
    std::fs::write(dir.path().join("sa.json"), key.to_string()).unwrap();
    std::fs::write(dir.path().join("api-key.txt"), "made-up-key\n").unwrap();
    let api = format!("127.0.0.1:{}", free_port());
    let environment = [
        ("EVERMINT_API_LISTEN", api.clone()),
        ("EVERMINT_PEER_LISTEN", "127.0.0.1:0".to_owned()),
        ("EVERMINT_ADMIN_LISTEN", "127.0.0.1:0".to_owned()),
        ("HOME", dir.path().display().to_string()),
        ("XDG_CONFIG_HOME", String::new()),
        ("EVERMINT_ISSUERS_ALLOW_LOOPBACK", "true".to_owned()),
        (
            "EVERMINT_ISSUERS_ENDPOINT_OVERRIDES",
            format!("https://oauth2.googleapis.com/token={}", issuer.token_url()),
        ),
    ];

    let steps = blocks()
        .concat()
        .replace("evermint agent run", ": evermint agent run");
    let done = run_with_input(shell(dir.path(), &environment).args(["-exc", &steps]), "");
    let log = std::fs::read_to_string(dir.path().join(".evermint/replica.log")).unwrap();
    assert_eq!(done.code, Some(0), "{done:#?}\n{log}");
    for words in ["my-anthropic created", "my-vertex created", "fresh"] {
        assert!(done.out.contains(words), "{words}: {done:#?}\n{log}");
    }

    // The program under the agent has no login, and the replica answers nobody without one.
    let program = format!("env; evermint --gateway http://{api} sandbox bundle agent-1 --reveal");
    let run = format!("evermint agent run --sandbox agent-1 -- sh -c '{program}'");
    let run = run_with_input(shell(dir.path(), &environment).args(["-ec", &run]), "");
    assert!(run.err.contains("missing authorization header"), "{run:#?}");
    assert!(run.out.contains("HTTPS_PROXY="), "{run:#?}");
    assert!(run.out.contains("EVERMINT_CONTEXT=\n"), "{run:#?}");
    let admin = std::fs::read_to_string(dir.path().join(".evermint/admin-token")).unwrap();
    for login in ["admin-token", admin.trim(), "EVERMINT_SANDBOX_TOKEN"] {
        assert!(!run.out.contains(login), "{login}");
    }

    let reveal = "evermint sandbox create agent-2 --provider my-vertex >&2
        evermint sandbox bundle agent-2 --reveal -o json";
    let bundle = run_with_input(shell(dir.path(), &environment).args(["-ec", reveal]), "");
    let bundle: serde_json::Value = serde_json::from_str(&bundle.out).expect("JSON");
    assert_eq!(bundle["problems"], serde_json::json!([]), "{bundle:#}");
    let token = &bundle["credentials"][0]["token"]["values"]["VERTEX_AI_TOKEN"];
    let token = token.as_str().unwrap_or_else(|| panic!("{bundle:#}"));
    assert!(issuer.handle().is_live(token), "{token}");
    issuer.shutdown().await;
}

#[test]
fn an_init_that_fails_replaces_no_key_and_leaves_no_new_one() {
    let dir = tempfile::tempdir().unwrap();
    let init = |more: &str| {
        run_with_input(
            shell(dir.path(), &[]).args(["-c", &format!("evermint cluster init {more}")]),
            "",
        )
    };
    init("--kek-out kek --admin-token-out admin").succeeds();
    let read = |name: &str| std::fs::read(dir.path().join(name)).ok();
    let (kek, admin) = (read("kek"), read("admin"));
    assert_ne!(kek, admin);
    init("--data-dir other --kek-out new --admin-token-out admin")
        .fails_with(1, "admin already exists");
    init("--kek-out new").fails_with(2, "evermint-data was used before");
    assert_eq!(
        (read("kek"), read("admin"), read("new")),
        (kek, admin, None)
    );
    assert!(!dir.path().join("other").exists());
}
