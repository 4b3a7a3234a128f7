//! A cloud's default credentials choose among providers that logins have made.

use serde_json::json;

use super::service::{Service, tokens};
use crate::test_env::{ADMIN_TOKEN, TestEnv};

const DRIVE: &str = "https://www.googleapis.com/auth/drive.readonly";
const EMAIL: &str = "https://www.googleapis.com/auth/userinfo.email";
const LOGIN: &str = "--type=generic-oauth2 --config=client_id=app --credential-key=USERS_TOKEN \
    --authorization-endpoint=URL/authorize --token-url=URL/token";

/// The agent's response to a request at the address in one of its variables.
fn ask(env: &TestEnv, options: &str, request: &str) -> String {
    // Nothing listens there, so the agent takes the place of a metadata service on any machine.
    let cli = env
        .cli()
        .with("HOME", env.path())
        .with("GCE_METADATA_HOST", "127.0.0.1:1")
        .with("AZURE_POD_IDENTITY_AUTHORITY_HOST", "http://127.0.0.1:1");
    let script = format!("curl -sS -H 'Metadata-Flavor: Google' -H 'Metadata: true' {request}");
    let mut line = vec!["agent", "run", "--provider=model", "--provider=p"];
    line.extend(options.split_whitespace());
    line.extend(["--", "sh", "-c", &script]);

    let ran = cli.run(line.as_slice()).succeeds();
    ran.out + &ran.err
}

#[tokio::test(flavor = "multi_thread")]
async fn a_google_client_gets_the_login_whose_scope_the_user_has_granted() {
    let service = Service::start(|request| {
        let granted = json!({"scope": format!("openid {DRIVE} {EMAIL}")});
        (request.path == "/token").then(|| tokens(request, &granted))
    })
    .await;
    let env = TestEnv::start().await;
    let denied = "https://www.googleapis.com/auth/gmail.readonly";
    let options =
        format!("{LOGIN} --config=API_HOST=www.googleapis.com --scope={DRIVE} --scope={denied}");
    service.log_in(&env, &options).await.unwrap();
    env.cli()
        .run("provider create model --type=google-cloud --credential=GOOGLE_OAUTH_ACCESS_TOKEN=made-up")
        .succeeds();

    for (scope, key) in [
        (DRIVE, "USERS_TOKEN"),
        (&format!("{DRIVE},email"), "USERS_TOKEN"),
        (denied, "GOOGLE_OAUTH_ACCESS_TOKEN"),
    ] {
        let path = "computeMetadata/v1/instance/service-accounts/default/token";
        let answer = ask(
            &env,
            "",
            &format!("http://$GCE_METADATA_HOST/{path}?scopes={scope}"),
        );
        assert!(answer.contains(&format!("_{key}\"")), "{scope}: {answer}");
    }
    env.stop().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn an_azure_client_gets_the_login_for_its_resource_and_its_live_token_only_by_name() {
    const SEARCH: &str = "https://search.azure.com";
    const WARNING: &str = "the live token of provider p;";
    let (env, service) = (TestEnv::start().await, Service::start(|_| None).await);
    let options =
        format!("{LOGIN} --config=API_HOST=a.search.windows.net --scope={SEARCH}/.default");
    service.log_in(&env, &options).await.unwrap();
    env.cli()
        .run("provider create model --type=azure-openai --config=resource=r --credential=AZURE_OPENAI_AD_TOKEN=made-up")
        .succeeds();

    let url = "$AZURE_POD_IDENTITY_AUTHORITY_HOST/metadata/identity/oauth2/token";
    let answer = ask(&env, "", &format!("{url}?resource={SEARCH}"));
    assert!(answer.contains("_USERS_TOKEN\""), "{answer}");
    assert!(!answer.contains(WARNING), "{answer}");

    let live =
        format!(r#"-H "X-Identity-Header: $IDENTITY_HEADER" $IDENTITY_ENDPOINT?resource={SEARCH}"#);
    let answer = ask(&env, "--metadata=azure", &live);
    assert!(!answer.contains(r#""access_token":"at-"#), "{answer}");
    assert!(answer.contains("only with --metadata azure=p"), "{answer}");
    assert!(!answer.contains(WARNING), "{answer}");

    let answer = ask(&env, "--metadata=azure=p", &live);
    assert!(answer.contains(r#""access_token":"at-"#), "{answer}");

    let answer = ask(&env, "--metadata=azure=model", &live);
    assert!(
        !answer.contains(r#""access_token":"at-"#) && !answer.contains(WARNING),
        "{answer}"
    );
    env.stop().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn an_azure_client_gets_a_login_for_microsofts_resource_unless_an_application_has_it() {
    const GRAPH: &str = "https://graph.microsoft.com";
    let url = "$AZURE_POD_IDENTITY_AUTHORITY_HOST/metadata/identity/oauth2/token";

    let api = "--config=API_HOST=graph.microsoft.com";
    let generic = |scope: &str| format!("{LOGIN} {api} --scope={scope}");
    let built_in = "--type=microsoft-graph --config=tenant_id=t --config=client_id=app \
        --config=authorization_endpoint=URL/authorize";

    for (login, resource, is_served) in [
        (built_in.to_owned(), GRAPH, true),
        (generic(&format!("{GRAPH}/.default")), GRAPH, true),
        (generic(&format!("{GRAPH}/User.Read")), GRAPH, true),
        (generic("User.Read"), GRAPH, true),
        (generic(DRIVE), "https://www.googleapis.com/auth", false),
    ] {
        let service = Service::start(|_| None).await;
        let entra = "https://login.microsoftonline.com/t/oauth2/v2.0/token";
        let moved = format!("{entra}={}/token", service.url).parse().unwrap();
        let env = TestEnv::start_with(Some(ADMIN_TOKEN), |_, settings| {
            settings.issuers_endpoint_overrides.push(moved);
        })
        .await;
        service.log_in(&env, &login).await.unwrap();
        let app = format!(
            "provider create app --type=generic-oauth2 --credential-key=APPS_TOKEN {api} \
             --scope={GRAPH}/.default --token-url={}/token --config=client_id=app \
             --credential=client_secret=made-up",
            service.url
        );
        env.cli().run(app.as_str()).succeeds();
        env.cli()
            .run("provider create model --type=azure-openai --config=resource=r --credential=AZURE_OPENAI_AD_TOKEN=made-up")
            .succeeds();

        let answer = ask(&env, "", &format!("{url}?resource={resource}"));
        let has_token = answer.contains("\"access_token\"");
        assert_eq!(has_token, is_served, "{login}: {answer}");
        let answer = ask(&env, "--provider=app", &format!("{url}?resource={GRAPH}"));
        assert!(answer.contains("_APPS_TOKEN\""), "{login}: {answer}");
        env.stop().await;
    }
}
