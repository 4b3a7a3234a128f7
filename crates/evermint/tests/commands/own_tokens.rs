//! Programs that bring a token or a server of their own to `agent run`.

use axum::Router;
use axum::http::HeaderMap;
use evermint_mocks::serve;

use crate::test_env::TestEnv;

/// Starts an API that says which credential it has got, and imports the type `tool` for it. Returns
/// the API's address.
async fn start_api(env: &TestEnv, key: &str) -> String {
    let respond = async |headers: HeaderMap| {
        let sent = headers
            .get("authorization")
            .or(headers.get("private-token"));
        // The agent would replace an exact echo.
        format!("received {sent:?}").replace("companys", "the company's")
    };
    let port = serve(Router::new().fallback(respond)).await.port();

    let profile = format!(
        "id: tool\ncredentials: [{{name: key, env_vars: [{key}], auth_style: bearer}}]\n\
         endpoints: [{{host: 127.0.0.1, port: {port}}}]\n"
    );
    env.run_ok(&[
        "provider",
        "profile",
        "import",
        &env.write("tool.yaml", &profile),
    ]);
    format!("127.0.0.1:{port}")
}

#[tokio::test(flavor = "multi_thread")]
async fn a_programs_own_token_reaches_a_server_only_if_the_user_has_named_it() {
    for (key, variable, tool) in [
        ("GITHUB_TOKEN", "GH_HOST", "GitHub CLI 2.23.0"),
        ("GITLAB_TOKEN", "GITLAB_HOST", "glab/1.53.0 (linux, amd64)"),
        ("SENTRY_AUTH_TOKEN", "SENTRY_URL", "sentry-cli/2.42.0"),
        (
            "DATABRICKS_TOKEN",
            "DATABRICKS_HOST",
            "unknown/0.0.0 databricks-sdk-py/0.44.0",
        ),
    ] {
        let env = TestEnv::start().await;
        let host = start_api(&env, key).await;
        let credential = format!("--credential={key}=companys");
        env.run_ok(&["provider", "create", "work", "--type=tool", &credential]);

        let script = format!(
            r#"call() {{ path=$1; shift; curl -sS --noproxy '' -x "$HTTPS_PROXY" -A '{tool}' "$@" "http://${{{variable}#https://}}$path"; echo; }}
            call /api/me -H 'authorization: token own'
            call /api/me -H 'private-token: own'
            call '/api/me?access_token=own'
            call /api/me -H "authorization: Bearer ${key}" -H 'x-api-key: for-a-firewall'
            call /api/me
            call /app.git/info/refs -A git/2.47.0 -H 'authorization: Bearer own'
            call /api/v4/projects/1/terraform/state/default -A Go-http-client/2.0 -H 'authorization: Bearer own'"#
        );
        let line = ["agent", "run", "--provider=work", "--", "sh", "-c", &script];

        let ran = env.run_ok(&line);
        let answers = Vec::from_iter(ran.out.lines());
        for refusal in &answers[..3] {
            assert!(refusal.contains("foreign-credential"), "{ran:#?}");
            assert!(refusal.contains(&format!("export {variable}")), "{ran:#?}");
        }
        let own = r#"received Some("Bearer own")"#;
        let passed = [
            r#"received Some("Bearer the company's")"#,
            "received None",
            own,
            own,
        ];
        assert_eq!(answers[3..], passed, "{ran:#?}");

        let named = env.cli().with(variable, &host).run(&line[..]).succeeds();
        assert!(
            named.out.starts_with(r#"received Some("token own")"#),
            "{named:#?}"
        );
        env.stop().await;
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn gcsfs_is_not_sent_through_the_agent_to_an_emulator() {
    let env = TestEnv::start().await;
    env.cli()
        .run("provider create cloud --type=google-cloud --credential=GOOGLE_OAUTH_ACCESS_TOKEN=made-up")
        .succeeds();

    for (emulator, uses_proxy) in [
        ("", true),
        ("https://storage.googleapis.com", true),
        ("http://emulator.example:4443", false),
    ] {
        let cli = env
            .cli()
            .with("HOME", env.path())
            .with("GCE_METADATA_HOST", "127.0.0.1:1")
            .with("STORAGE_EMULATOR_HOST", emulator);
        let ran = cli.run("agent run --provider=cloud -- env").succeeds();
        assert_eq!(ran.out.contains("FSSPEC_GS="), uses_proxy, "{emulator}");
    }
    env.stop().await;
}
