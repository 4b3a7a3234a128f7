//! `evermint person`: from an invitation to the removal, and across a restore.

use reqwest::StatusCode;
use reqwest::redirect::Policy;

use crate::operations::Host;
use crate::test_env::{ADMIN_TOKEN, TIMEOUT, TestEnv, cli};

fn words(line: &str) -> Vec<&str> {
    line.split(' ').collect()
}

#[tokio::test(flavor = "multi_thread")]
async fn a_colleague_works_with_the_printed_line_until_they_are_removed() {
    let env = TestEnv::start_with(Some(ADMIN_TOKEN), |_, _| {}).await;
    env.run_ok(&words(
        "provider create crm --type generic --credential KEY=value --workspace team",
    ));
    let added = env.run_ok(&words(
        "person add alice --role runner@team --out alice.token",
    ));
    let token = std::fs::read_to_string(env.path().join("alice.token")).unwrap();
    assert!(token.starts_with("evermint-person-"));

    let home = tempfile::tempdir().unwrap();
    std::fs::write(home.path().join("alice.token"), &token).unwrap();
    let colleague = cli().at_home(home.path()).in_dir(home.path());
    let line = added.out.lines().last().unwrap().trim();
    colleague
        .run(line.strip_prefix("evermint ").unwrap())
        .succeeds();
    let run = "agent run --provider crm -- true";
    colleague.run(run).succeeds();
    colleague
        .run("sandbox create box --provider crm")
        .succeeds();
    colleague
        .run("sandbox token box --out box.token")
        .succeeds();
    colleague
        .run("provider delete crm --yes")
        .fails_with(1, "role 'maintainer' required");
    let worker = "agent run --sandbox box --sandbox-token-file box.token -- true";
    colleague.run(worker).succeeds();
    colleague
        .run("person add accomplice --role admin --out accomplice.token")
        .fails_with(1, "role 'admin' required");

    let http = reqwest::Client::builder()
        .no_proxy()
        .redirect(Policy::none())
        .build()
        .unwrap();
    let url = |path: &str| format!("{}/{path}", env.console_url().trim_end_matches('/'));
    let login = http
        .post(url("login"))
        .header("origin", url("").trim_end_matches('/'))
        .header("content-type", "application/x-www-form-urlencoded")
        .body(format!("token={token}"));
    let login = login.send().await.unwrap();
    let cookie = login.headers()["set-cookie"].to_str().unwrap();
    let cookie = cookie.split(';').next().unwrap();
    let get = async |path| {
        http.get(url(path))
            .header("cookie", cookie)
            .send()
            .await
            .unwrap()
    };
    let page = get("").await.text().await.unwrap();
    assert!(
        page.contains("person:alice") && page.contains("crm"),
        "{page}"
    );
    let events = get("events").await;
    assert_eq!(events.status(), StatusCode::OK);

    let listed = env.run_ok(&["person", "list"]);
    assert!(listed.out.contains("runner@team"), "{listed:?}");
    assert!(
        !env.run_ok(&["export", "--all-workspaces"])
            .out
            .contains("alice")
    );

    env.run(&words("person remove alice"))
        .fails_with(1, "still work: sandbox/team/box.");
    let removed = env.run_ok(&words("person remove alice --suspend"));
    let start = "person alice was already removed\n\
                 sandbox/team/box is suspended: delete it, or replace its secret with `evermint \
                 sandbox revoke box --workspace team";
    assert!(removed.out.starts_with(start), "{removed:?}");
    colleague
        .run(worker)
        .fails_with(1, "the sandbox is suspended");

    let refused = colleague.run(run).fails_with(1, "its person was removed");
    assert!(
        get("").await.headers()["location"]
            .as_bytes()
            .starts_with(b"/login")
    );
    let ended = tokio::time::timeout(TIMEOUT, events.text()).await;
    ended.expect("the open page learns of the removal").unwrap();

    let audit = env.run_ok(&["audit", "export"]);
    assert!(audit.out.contains("person:alice"), "{audit:?}");
    for result in [added, listed, removed, refused, audit] {
        assert!(!format!("{result:?}").contains("evermint-person-"));
    }
    env.stop().await;
}

#[test]
fn a_restore_brings_nobody_back_until_an_admin_resumes_them() {
    let host = Host::new()
        .with("EVERMINT_ADMIN_TOKEN_FILE", "admin")
        .with("EVERMINT_LOG", "debug");
    host.run("evermint cluster init --data-dir old --kek-out kek --admin-token-out admin");
    let old = host.serve("--data-dir old");
    host.run(
        "evermint person add leaver --role admin --out leaver
         evermint person add stayer --role reader@* --out stayer
         evermint cluster backup --out backup
         evermint whoami --admin-token-file leaver
         evermint person remove leaver",
    );
    host.refused("evermint whoami --admin-token-file leaver");
    drop(old);
    host.refused("grep -rl -f leaver log old backup");

    let restored = host.run("evermint cluster restore backup --kek-file kek --data-dir new");
    assert!(
        restored.contains("webhooks (2) are suspended"),
        "{restored}"
    );
    let _new = host.serve("--data-dir new");
    let refused = host.refused("evermint person update leaver --resume --admin-token-file leaver");
    let expected = "the access of leaver is suspended, because the cluster was restored; an admin \
                    can resume it with `evermint person update leaver --resume`";
    assert!(refused.contains(expected), "{refused}");

    // Neither other changes nor a new token end a suspension.
    let updated = host.run("evermint person update stayer --ttl 30d --out stayer");
    assert!(updated.contains("stayer is suspended"), "{updated}");
    host.refused("evermint whoami --admin-token-file stayer");

    host.run("evermint person update stayer --resume; evermint whoami --admin-token-file stayer");
    host.refused("evermint whoami --admin-token-file leaver");
}

#[test]
fn slips_of_an_admin_mix_up_no_colleagues() {
    let host = Host::new().with("EVERMINT_ADMIN_TOKEN_FILE", "admin");
    host.run("evermint cluster init --data-dir data --kek-out kek --admin-token-out admin");
    let _replica = host.serve("--data-dir data");
    host.run(
        "evermint person add ki --role editor@default --out ki.token
         evermint person add kim --role editor@default --out kim.token
         evermint sandbox create of-ki --admin-token-file ki.token
         evermint sandbox create of-kim --admin-token-file kim.token",
    );

    for command in ["add eve --role admin", "update ki"] {
        let refused = host.refused(&format!("evermint person {command} --out kim.token"));
        assert!(refused.contains("looks like the token of kim"), "{refused}");
    }
    host.run("evermint whoami --admin-token-file kim.token | grep person:kim");
    host.run("evermint person update kim --out kim.token");

    let trail = host.run("evermint audit --who person:ki");
    assert!(trail.contains("of-ki") && !trail.contains("kim"), "{trail}");
}

#[test]
fn an_unusable_new_admin_token_ends_the_old_one() {
    let host = Host::new().with("EVERMINT_ADMIN_TOKEN_FILE", "old");
    host.run("evermint cluster init --data-dir data --kek-out kek --admin-token-out old");
    host.run("cp -p old admin; evermint keygen --out new");
    let _replica = host.serve("--data-dir data --admin-token-file admin");

    // A file that is missing for a moment locks nobody out.
    host.run("mv admin away");
    host.wait_for("grep -q \"cannot load the admin token\" log");
    host.run("evermint whoami");

    host.run("install -m 666 new admin");
    host.wait_for("! evermint whoami");
    host.run("chmod 600 admin");
    host.wait_for("evermint whoami --admin-token-file new");
    host.refused("evermint whoami");
}

#[test]
fn doctor_and_a_persons_commands_name_a_login_that_ends() {
    let host = Host::new().with("EVERMINT_ADMIN_TOKEN_FILE", "admin");
    host.run("evermint cluster init --data-dir data --kek-out kek --admin-token-out admin");
    let _replica = host.serve("--data-dir data");
    host.run("evermint person add al --role runner@default --ttl 3d --out al");

    let own = host.run("evermint provider list --admin-token-file al 2>&1");
    assert!(own.contains("your personal token expires in"), "{own}");
    let doctor = host.run("evermint doctor || true");
    assert!(
        doctor.contains("person/al has a login that ends within a week"),
        "{doctor}"
    );
}
