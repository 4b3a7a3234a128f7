//! Credentials that are found on the operator's machine.

use crate::test_env::{TestEnv, run_with_input};

#[tokio::test(flavor = "multi_thread")]
async fn a_service_accounts_key_file_is_all_that_a_provider_needs() {
    let env = TestEnv::start().await;
    let account = env.issuer().service_account("robot@example.test").unwrap();
    let key = account
        .key_file("https://oauth2.googleapis.com")
        .to_string();
    let path = env.write("key.json", &key);
    let created = env.run_ok(&[
        "provider",
        "create",
        "vertex",
        "--type=google-vertex-ai",
        "--config=project=p",
        "--credential-key=VERTEX_AI_TOKEN",
        "--from-service-account",
        &path,
    ]);
    assert!(created.err.contains("key.json"), "{created:?}");
    let shown = format!("{created:?}");
    assert!(!shown.contains("BEGIN PRIVATE KEY"), "{shown}");
    let status = ["provider", "refresh", "status", "vertex", "-o=json"];
    env.run_until(&status, |ran| ran.out.contains("\"generation\": 1"))
        .await;

    // The same file, as gcloud's application default credentials.
    let configure = [
        "provider",
        "refresh",
        "configure",
        "vertex",
        "--credential-key=VERTEX_AI_TOKEN",
        "--from-gcloud-adc",
        "--wait",
    ];
    let mut command = env.command(&configure);
    command.env("GOOGLE_APPLICATION_CREDENTIALS", &path);
    let configured = run_with_input(&mut command, "");
    assert_eq!(configured.code, Some(0), "{configured:#?}");
    let mut nothing = env.command(&configure);
    nothing
        .env("HOME", env.path())
        .env_remove("CLOUDSDK_CONFIG");
    let nothing = run_with_input(&mut nothing, "");
    assert_eq!(nothing.code, Some(1), "{nothing:#?}");
    assert!(
        nothing
            .err
            .contains("gcloud auth application-default login"),
        "{nothing:?}"
    );
    env.stop().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_key_on_the_command_line_wins_over_a_discovered_one() {
    let env = TestEnv::start().await;
    let account = env.issuer().service_account("robot@example.test").unwrap();
    let mut key = account.key_file("https://oauth2.googleapis.com");
    let chosen = env.write("chosen.json", &key.to_string());
    key["client_email"] = "unknown@example.test".into();
    let discovered = env.write("discovered.json", &key.to_string());

    let mut create = env.command(&[
        "provider",
        "create",
        "vertex",
        "--type=google-vertex-ai",
        "--config=project=p",
        "--from-existing",
        &format!("--credential=service_account_json=@{chosen}"),
    ]);
    create
        .env("HOME", env.path())
        .env("GOOGLE_APPLICATION_CREDENTIALS", &discovered);
    let created = run_with_input(&mut create, "");

    // The issuer would refuse the discovered account.
    assert!(created.err.contains("discovered.json"), "{created:#?}");
    assert_eq!(created.code, Some(0), "{created:#?}");
    env.stop().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_profile_says_what_is_taken_from_the_machine() {
    let env = TestEnv::start().await;
    let create = |kind: &str| {
        let kind = format!("--type={kind}");
        let mut command = env.command(&[
            "provider",
            "create",
            kind.as_str(),
            "--from-existing",
            "found",
        ]);
        command.env("HOME", env.path());
        for variable in [
            "ANTHROPIC_API_KEY",
            "VERTEX_AI_TOKEN",
            "GOOGLE_VERTEX_AI_TOKEN",
        ] {
            command.env_remove(variable);
        }
        command
    };
    let nothing = run_with_input(&mut create("anthropic"), "");
    assert_eq!(nothing.code, Some(1), "{nothing:#?}");
    assert!(
        nothing.err.contains("looked at $ANTHROPIC_API_KEY"),
        "{nothing:?}"
    );
    let unknown = run_with_input(&mut create("nonsense"), "");
    assert_eq!(unknown.code, Some(2), "{unknown:#?}");
    assert!(unknown.err.contains("provider profile list"), "{unknown:?}");

    let found = run_with_input(create("Anthropic").env("ANTHROPIC_API_KEY", "sk-ant-1"), "");
    assert_eq!(found.code, Some(0), "{found:#?}");
    assert!(
        found
            .err
            .contains("found ANTHROPIC_API_KEY from the environment"),
        "{found:?}"
    );
    assert!(!format!("{found:?}").contains("sk-ant-1"));
    env.run_ok(&["provider", "delete", "found"]);

    let account = env.issuer().service_account("robot@example.test").unwrap();
    let key = account
        .key_file("https://oauth2.googleapis.com")
        .to_string();
    let path = env.write("adc.json", &key);
    let mut vertex = create("vertex");
    vertex
        .env("GOOGLE_APPLICATION_CREDENTIALS", &path)
        .env("VERTEX_AI_PROJECT_ID", "my-project");
    let vertex = run_with_input(&mut vertex, "");
    assert_eq!(vertex.code, Some(0), "{vertex:#?}");
    let status = ["provider", "refresh", "status", "found", "-o=json"];
    env.run_until(&status, |ran| ran.out.contains("\"generation\": 1"))
        .await;
    let shown = env.json(&["provider", "get", "found"]);
    assert_eq!(
        shown["provider"]["config"]["VERTEX_AI_PROJECT_ID"],
        "my-project"
    );
    env.stop().await;
}

const PROFILE: &str = "\
id: house
aliases: [house-api]
display_name: House
credentials:
  - name: key
    env_vars: [HOUSE_KEY]
    required: true
    refresh:
      strategy: oauth2-client-credentials
      token_url: TOKEN_URL
      scopes: [a]
      material:
        - {name: client_id, required: true}
        - {name: client_secret, required: true, secret: true}
discovery:
  credentials: [key]
";

#[tokio::test(flavor = "multi_thread")]
async fn every_built_in_profile_passes_the_checks_of_an_import() {
    let env = TestEnv::start().await;
    for profile in evermint_profiles::catalog().builtin() {
        let path = env.write("profile.yaml", &evermint_profiles::write(profile));
        env.run_ok(&["provider", "profile", "lint", &path]);
    }
    env.stop().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_profile_of_the_clusters_own_is_as_good_as_a_built_in_one() {
    let env = TestEnv::start().await;
    let text = PROFILE.replace("TOKEN_URL", &env.issuer.token_url());
    let wrong = text.replace(
        "required: true, secret: true}",
        "required: true, secret: true}\n        - {name: request_format, default: jsn}\n        - {name: tokn_field}",
    );
    let path = env.write("wrong.yaml", &wrong);
    let refused = env.run(&["provider", "profile", "lint", &path]);
    assert_eq!(refused.code, Some(1), "{refused:?}");
    for problem in [
        "wrong.yaml:15: error: credentials[0].refresh.material[2].name must be form or json",
        "wrong.yaml:16: warning: credentials[0].refresh.material[3].name is not a material",
    ] {
        assert!(refused.out.contains(problem), "{problem}: {refused:?}");
    }
    let path = env.write("house.yaml", &text);
    env.run_ok(&["provider", "profile", "import", &path]);
    let mut create = env.command(&[
        "provider",
        "create",
        "home",
        "--type=house-api",
        "--from-existing",
    ]);
    create.env("HOUSE_KEY", "house-key-1");
    let created = run_with_input(&mut create, "");
    assert_eq!(created.code, Some(0), "{created:#?}");
    assert!(created.err.contains("found HOUSE_KEY from"), "{created:?}");
    assert!(!format!("{created:?}").contains("house-key-1"));

    // Strategy, endpoint and scopes come from the profile.
    let configured = env.run_ok(&[
        "provider",
        "refresh",
        "configure",
        "home",
        "--credential-key=HOUSE_KEY",
        "--material=client_id=crm",
        "--secret-material=client_secret=crm-secret",
        "--wait",
    ]);
    for words in [
        "minted",
        "oauth2-client-credentials",
        "scopes               a",
    ] {
        assert!(configured.out.contains(words), "{words}: {configured:?}");
    }
    env.stop().await;
}
