//! What a person sees at a terminal, as snapshots. `INSTA_UPDATE=always` records them again.

use std::fmt::Write as _;
use std::net::TcpListener;

use axum::http::{HeaderMap, StatusCode, Uri};
use axum::{Json, Router};
use evermint_mocks::serve;
use evermint_ports::free_port;
use insta::assert_snapshot;
use serde_json::json;

use super::cloud_login::{CREATE, user_with_az};
use super::personal::{FREE_PORTS, User};
use crate::test_env::run_with_input;

const SCREEN_PY: &str = include_str!("screen.py");

const STORE_KEY: &str =
    "evermint provider create claude --type anthropic --credential ANTHROPIC_API_KEY=@key";

/// A user with a personal replica, and the file `key`.
fn user() -> User {
    let user = user_with_az();
    user.expect("echo made-up > key", 0, "");
    user
}

/// What a shell command leaves on the screen.
fn screen(user: &User, command: &str) -> String {
    let mut shell = user.shell(r#"python3 -c "$SCREEN_PY" "$TYPED""#);
    shell.env("SCREEN_PY", SCREEN_PY).env("TYPED", command);
    run_with_input(&mut shell, "").succeeds().out
}

/// Compares the commands and their output with the snapshot `name`.
fn assert_session(name: &str, user: &User, commands: &[&str]) {
    let mut session = String::new();
    for command in commands {
        writeln!(session, "$ {command}\n{}", screen(user, command)).unwrap();
    }

    // With a relative path, insta would need cargo to find the workspace.
    let mut settings = insta::Settings::clone_current();
    settings.set_snapshot_path(concat!(
        env!("CARGO_MANIFEST_DIR"),
        "/tests/commands/getting_started/snapshots"
    ));
    settings.set_prepend_module_to_snapshot(false);
    settings.set_omit_expression(true);
    settings.bind(|| assert_snapshot!(name, session));
}

#[test]
fn keys_routes_and_sandboxes() {
    assert_session(
        "everyday",
        &user(),
        &[
            "evermint provider list",
            STORE_KEY,
            STORE_KEY,
            "evermint provider update claude --credential ANTHROPIC_API_KEY=@key --label team=search",
            "evermint provider get claude",
            "evermint provider list",
            "evermint provider rotate claude --wait",
            "evermint provider login new --type anthropic",
            "evermint provider create new --type openrouter --from-existing",
            "evermint explain claude",
            "evermint inference set --provider claude --model claude-sonnet-5-5 --no-check",
            "evermint inference list",
            "evermint sandbox create box",
            "evermint sandbox attach box claude --access read-only",
            "evermint sandbox detach box claude",
            "evermint sandbox create work --provider claude --context local",
            "evermint provider delete claude",
            "evermint sandbox delete box work",
            "evermint inference delete inference.local",
            "evermint provider delete claude",
            "evermint provider get claude",
            "evermint cluster settings set shards=8",
        ],
    );
}

#[test]
fn the_replica_and_its_contexts() {
    let user = User::new();
    let (api, closed) = (free_port(), free_port());
    user.expect(
        &format!(
            "echo --api-listen 127.0.0.1:{api} {FREE_PORTS} > ports; echo https://127.0.0.1:{closed} > url"
        ),
        0,
        "",
    );
    assert_session(
        "replica",
        &user,
        &[
            "evermint up $(cat ports)",
            "evermint up",
            "evermint up | cat",
            "evermint cluster status",
            "evermint whoami",
            "evermint cluster backup --out backup",
            "evermint provider list --workspace team",
            "evermint context set team --gateway $(cat url) --admin-token-file .evermint/admin-token",
            "evermint context use team",
            "evermint provider list",
            "evermint context use nowhere",
            "evermint context use local",
            "evermint provider delete missing",
            "evermint provider get missing",
            "evermint down",
            "evermint provider list",
            "evermint agent run --provider claude -- true",
            // Whether isolation works depends on the machine, and is not checked where a key is set.
            "EVERMINT_KEK=unused evermint doctor",
        ],
    );
}

#[test]
fn services_and_records() {
    let user = user();
    user.expect(
        &format!("evermint up --issuers-allow-endpoints hooks.example.com; {STORE_KEY}"),
        0,
        "",
    );
    assert_session(
        "services",
        &user,
        &[
            "evermint client create ci --provider claude",
            "evermint client create nightly --provider claude | cat",
            "evermint client create other --provider missing",
            "evermint audit --limit 2",
            "evermint credential env --provider claude",
            "evermint credential env --provider missing",
            "evermint webhook create app --url https://hooks.example.com/in",
            "evermint webhook create app --url https://other.example.com/in",
            "evermint webhook create app --url https://other.example.com/in | cat",
            "evermint sandbox create box --provider claude",
            "evermint sandbox list",
            "evermint sandbox calls box",
            "evermint sandbox calls missing",
        ],
    );
}

#[test]
fn other_sources_of_keys_and_files_of_objects() {
    assert_session(
        "sources",
        &user(),
        &[
            "evermint provider profile list anthropic",
            "evermint provider create hub --type github --credential GITHUB_TOKEN=@key",
            "evermint provider create gpt --type openai --credential OPENAI_API_KEY=@missing",
            "evermint provider create gpt --type openai --from-command false",
            r#"evermint provider create gpt --type openai --from-command "cat $HOME/key""#,
            "evermint provider update hub --config colour=blue",
            "evermint provider delete hub --revoke --wait",
            "evermint provider delete hub gpt",
            "evermint sandbox create box > /dev/null; evermint export",
            "echo 'sandboxes: [{name: work}]' > a.yaml; evermint diff -f a.yaml",
            "evermint apply -f a.yaml",
            "evermint apply -f missing.yaml",
        ],
    );
}

#[test]
fn an_update_reports_a_stopped_route_once() {
    let user = user();
    user.expect(
        "evermint provider create llm --type openai --credential OPENAI_API_KEY=@key
        evermint inference set --provider llm --model m --url https://old.example/v1 --no-check",
        0,
        "",
    );
    let shown = screen(
        &user,
        "evermint provider update llm --credential OPENAI_API_KEY=new --config base_url=https://new.example/v1",
    );
    assert_eq!(shown.matches("route inference.local").count(), 1, "{shown}");
}

#[test]
fn a_pipe_gets_the_details_and_no_suggestion() {
    assert_session(
        "piped",
        &user(),
        &[
            &format!("{STORE_KEY} | cat"),
            "evermint inference set --provider claude --model m --no-check | cat",
            "evermint sandbox create box --provider claude | cat",
        ],
    );
}

#[test]
fn an_expired_login() {
    assert_session(
        "expired_login",
        &user(),
        &[
            CREATE,
            &format!("touch logins/first; {CREATE}"),
            "evermint explain work",
            "evermint provider rotate work --wait",
            "evermint provider login work",
            "rm logins/first; evermint provider rotate work --wait",
            "evermint provider list",
            "evermint provider list | cat",
            "evermint provider login work",
        ],
    );
}

#[test]
fn a_run_gives_the_remedy_once_and_works_as_soon_as_the_user_has_followed_it() {
    let user = user();

    // The replica waits a long time after each failure, so only the run can cause the retry.
    user.expect(
        &format!(
            "touch logins/first; {CREATE}
            evermint cluster settings set backoff_base=1m backoff_cap=10m
            evermint inference set --provider work --model m --no-check
            sed -i 's/+ 3600/+ 10/; s/^echo/rm ~\\/logins\\/first; echo/' bin/az
            evermint provider rotate work --wait
            timeout 60 sh -c 'until evermint -o json provider get work | grep \"live.: false\"; do sleep 0.2; done'
            ! evermint provider rotate work --wait"
        ),
        0,
        "az login",
    );

    let call = "curl -sf -d {} $OPENAI_BASE_URL/chat/completions";
    let run = format!("evermint agent run --provider work -- sh -c '{call} || {call}'");
    assert_session("run_without_login", &user, &[&run]);

    user.expect(
        "sed s/token-of/new-token-of/ az > bin/az; touch logins/first
        evermint agent run --provider work -- true; evermint provider get work",
        0,
        " fresh ",
    );
}

#[tokio::test(flavor = "multi_thread")]
async fn a_login_without_a_refresh_token_says_when_it_ends() {
    let respond = async |uri: Uri| {
        Json(match uri.path() {
            "/device" => json!({
                "device_code": "d",
                "user_code": "CODE",
                "verification_uri": "https://idp.example/device",
                "expires_in": 60,
                "interval": 1,
            }),
            _ => json!({"access_token": "made-up", "token_type": "Bearer", "expires_in": 3_600}),
        })
    };
    let issuer = serve(Router::new().fallback(respond)).await;

    let login = format!(
        "evermint provider login crm --type generic-oauth2 --config client_id=app --scope read \
         --config API_HOST=api.crm.example --token-url http://{issuer}/token \
         --device --device-authorization-endpoint http://{issuer}/device"
    );
    let listen = format!("--api-listen 127.0.0.1:{} {FREE_PORTS}", free_port());
    let user = User::new();
    user.expect(
        &format!("echo '{login}' > log-in; evermint up --issuers-allow-loopback {listen}"),
        0,
        "started",
    );
    assert_session("short_login", &user, &["sh log-in"]);
}

#[tokio::test(flavor = "multi_thread")]
async fn failed_runs() {
    let respond = async |headers: HeaderMap| match headers.get("authorization") {
        Some(value) if value == "Bearer made-up" => StatusCode::OK,
        _ => StatusCode::UNAUTHORIZED,
    };
    let port = serve(Router::new().fallback(respond)).await.port();

    let user = user();
    user.expect(
        &format!(
            r#"echo 'id: crm
credentials: [{{name: key, env_vars: [CRM_KEY], auth_style: bearer}}]
endpoints: [{{host: 127.0.0.1, port: {port}}}]' | evermint provider profile import -
            echo 'curl -sf --noproxy "" -x $HTTPS_PROXY -H "authorization: Bearer $CRM_KEY" "$@" http://127.0.0.1:{port}/orders' > call
            evermint provider create crm --type crm --credential CRM_KEY=@key
            evermint sandbox create work --provider crm
            {STORE_KEY}; evermint sandbox create box --provider claude"#
        ),
        0,
        "",
    );

    assert_session(
        "failed_runs",
        &user,
        &[
            "evermint agent run --provider crm -- sh call",
            "evermint agent run --provider crm -- false",
            "evermint agent run --provider crm --access read-only -- sh call -X POST",
            "evermint agent run --provider claude -- sh call",
            "evermint agent run --provider claude --allow-local 127.0.0.1 -- sh call",
            "evermint agent run --sandbox box --allow-local 127.0.0.1 -- sh call",
            "evermint agent run --provider nowhere -- true",
            "evermint agent run --provider crm -- no-such-program",
            "evermint agent run --sandbox work -- sh call",
            "evermint sandbox calls work",
            "echo old > key; evermint provider update crm --credential CRM_KEY=@key",
            "evermint agent run --provider crm -- sh call",
            "evermint provider list",
        ],
    );

    // Whoever asks for a log gets its usual form.
    for option in ["--log-format text", "--log-filter warn"] {
        let run = format!(
            "evermint agent run {option} --provider crm --access read-only -- sh call -X POST"
        );
        let shown = screen(&user, &run);
        assert!(shown.contains("DATE  WARN evermint_agent::"), "{shown}");
    }
}

#[test]
fn a_run_with_two_providers_of_one_type_names_the_option_that_separates_them() {
    let user = user();
    user.expect(
        "evermint provider create work --type github --credential GITHUB_TOKEN=@key
        evermint provider create own --type github --credential GITHUB_TOKEN=@key",
        0,
        "",
    );

    let run = "evermint agent run --provider work --provider own";
    assert_session(
        "same_variable",
        &user,
        &[
            &format!("{run} -- true"),
            &format!("{run} --variable own:GITHUB_TOKEN=OWN_TOKEN -- true"),
        ],
    );
}

#[test]
fn a_program_that_cannot_be_started_is_reported_with_its_cause() {
    let user = user();
    user.expect(
        "evermint provider create lab --type gitlab --credential GITLAB_TOKEN=@key",
        0,
        "",
    );

    assert_session(
        "unstarted_programs",
        &user,
        &[
            r"printf '#!/bin/sh\r\n' > dos; evermint agent run --provider lab -- ./dos",
            "chmod +x dos; evermint agent run --provider lab -- ./dos",
            "evermint agent run --provider lab -- ./missing",
        ],
    );
}

#[tokio::test(flavor = "multi_thread")]
async fn a_run_reads_a_refused_key_again_as_soon_as_its_command_works() {
    let respond = async |headers: HeaderMap| match headers.get("authorization") {
        Some(value) if value == "Bearer new" => StatusCode::OK,
        _ => StatusCode::UNAUTHORIZED,
    };
    let port = serve(Router::new().fallback(respond)).await.port();

    // The replica waits a long time after each failure, so only the run can cause the retry.
    let run = format!(
        r#"evermint agent run --provider crm -- sh -c 'curl -sf --noproxy "" -x $HTTPS_PROXY -H "authorization: Bearer $CRM_KEY" http://127.0.0.1:{port}'"#
    );
    user().expect(
        &format!(
            r#"echo 'id: crm
credentials: [{{name: key, env_vars: [CRM_KEY], auth_style: bearer}}]
endpoints: [{{host: 127.0.0.1, port: {port}}}]' | evermint provider profile import -
            evermint cluster settings set backoff_base=1m backoff_cap=10m
            echo old > key; evermint provider create crm --type crm --from-command "cat $HOME/key"
            rm key; {run} && exit 9
            timeout 60 sh -c 'until evermint provider list 2>&1 | grep "refused the key"; do sleep 0.2; done'
            echo new > key; {run} && echo the call has worked"#
        ),
        0,
        "the call has worked",
    );
}

#[test]
fn guessed_commands_and_short_help() {
    assert_session(
        "help",
        &User::new(),
        &[
            "evermint run --provider hub -- true",
            "evermint status",
            "evermint login hub",
            "evermint logs",
            "evermint ls",
            "evermint keys run",
            "evermint agent run -h",
        ],
    );
}

/// Its warnings depend on the machine.
#[test]
fn doctor_shows_the_checks_that_pass_only_on_request_or_in_a_pipe() {
    let user = user();
    for (command, shows_all) in [
        ("evermint doctor", false),
        ("evermint doctor -v", true),
        ("evermint doctor | cat", true),
    ] {
        let shown = screen(&user, command);
        assert!(!shown.is_empty(), "{command}");
        assert_eq!(shown.contains("ok       quorum"), shows_all, "{shown}");
        assert!(shows_all || !shown.contains("settling"), "{shown}");
    }
}

#[test]
fn errors_in_files_reach_the_person_with_their_line() {
    assert_session(
        "files",
        &user(),
        &[
            "echo 'id: [' > a.yaml; evermint provider profile import a.yaml > /dev/null",
            r"printf '[api]\n\nlistn = 1\n' > a.toml; evermint serve --config a.toml",
            r"printf '# Tuning\n[cluster]\nticket_ttl = true\n' > a.toml; evermint serve --config a.toml",
        ],
    );
}

#[test]
fn tab_completes_names_and_gives_up_on_a_silent_cluster() {
    let user = user();
    user.expect(
        &format!(
            "{STORE_KEY}; evermint sandbox create box; evermint sandbox create other --workspace b"
        ),
        0,
        "",
    );

    // It accepts connections, and never responds.
    let silent = TcpListener::bind("127.0.0.1:0").unwrap();
    let gateway = format!("http://{}", silent.local_addr().unwrap());
    let unanswered = format!("--gateway {gateway} --deadline 10m provider get ''");

    for (words, offered) in [
        ("provider get c", "claude"),
        ("agent run --sandbox ''", "box"),
        ("--workspace b sandbox get ''", "other"),
        ("provider ge", "get"),
        (&unanswered, ""),
    ] {
        // The lookup is repeated, because a busy machine can miss its time limit.
        let script = format!(
            r#"source <(evermint completions bash)
            COMP_WORDS=(evermint {words}); COMP_CWORD=$((${{#COMP_WORDS[@]}} - 1))
            until _evermint evermint "${{COMP_WORDS[-1]}}" "${{COMP_WORDS[-2]}}"; [ "${{COMPREPLY[*]}}" = "{offered}" ]
            do sleep 0.1; done"#
        );
        let mut shell = user.shell(r#"timeout 60 bash -c "$SCRIPT""#);
        let ran = run_with_input(shell.env("SCRIPT", script), "");
        assert_eq!(ran.code, Some(0), "{words}: {ran:#?}");
    }
}
