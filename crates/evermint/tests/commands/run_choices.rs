//! A program calls as its provider, within its rules, and at the place that its user has chosen.

use crate::docs::shell;
use crate::model_apis::{CENTRAL, KEY, ModelApis};
use crate::test_env::{CommandResult, TestEnv, run_with_input};

const VERTEX: &str =
    "evermint provider create p --type vertex --credential GOOGLE_SERVICE_ACCOUNT_JSON=@sa.json";
const EAST: &str = "us-east5-aiplatform.googleapis.com";

/// Calls Gemini in `us-central1` with the placeholder.
const CALL_CENTRAL: &str = r#"curl -s -H "Authorization: Bearer $VERTEX_AI_TOKEN" --json {} \
    https://us-central1-aiplatform.googleapis.com/v1/projects/p/locations/us-central1/publishers/google/models/gemini:generateContent"#;

struct Laptop {
    env: TestEnv,
    apis: ModelApis,
}

impl Laptop {
    async fn start() -> Self {
        let env = TestEnv::start().await;
        let account = env.issuer().service_account("robot@example.test").unwrap();
        env.write(
            "sa.json",
            &account
                .key_file("https://oauth2.googleapis.com")
                .to_string(),
        );
        env.write("key", KEY);
        let apis = ModelApis::start(env.issuer());
        env.write("ca.pem", &apis.certificate);
        Self { env, apis }
    }

    /// Runs a script, in which `$PROGRAM` is another one.
    fn run(&self, script: &str, program: &str) -> CommandResult {
        let dir = self.env.path().display();
        let environment = [
            ("HOME", dir.to_string()),
            ("EVERMINT_GATEWAY", self.env.url.clone()),
            ("EVERMINT_ADMIN_TOKEN_FILE", "admin".to_owned()),
            ("EVERMINT_NO_CHECK", "true".to_owned()),
            ("EVERMINT_AGENT_PROXIES", self.apis.proxy.clone()),
            ("SSL_CERT_FILE", format!("{dir}/ca.pem")),
            ("PROGRAM", program.to_owned()),
        ];
        let mut shell = shell(self.env.path(), &environment);
        run_with_input(shell.args(["-ec", script]), "").succeeds()
    }

    /// The output of `program` under the agent, with the user's `variables`.
    fn output(&self, variables: &str, options: &str, program: &str) -> String {
        let script = format!(r#"{variables} evermint agent run {options} -- sh -c "$PROGRAM""#);
        self.run(&script, program).out.trim().to_owned()
    }

    fn hosts(&self) -> Vec<String> {
        self.apis
            .calls()
            .into_iter()
            .map(|call| call.host)
            .collect()
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn no_variable_gives_a_program_a_real_key() {
    let laptop = Laptop::start().await;
    laptop.run(
        "evermint provider create p --type openai --credential OPENAI_API_KEY=@key
         evermint provider create empty --type anthropic",
        "",
    );

    let users = format!("LLM_KEY={KEY} HEADER='Bearer {KEY}' ANTHROPIC_API_KEY=the-users-own");
    let program = r#"test "$LLM_KEY,$HEADER" = "$OPENAI_API_KEY,Bearer $OPENAI_API_KEY" && env"#;
    let all = laptop.output(&users, "--provider p --provider empty", program);
    assert!(
        !all.contains(KEY) && !all.contains("the-users-own"),
        "{all}"
    );
    laptop.env.stop().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_login_of_gcloud_does_not_come_before_the_provider() {
    let laptop = Laptop::start().await;
    laptop.run(
        &format!("{VERTEX}; mkdir -p .config/gcloud; echo {{}} > .config/gcloud/application_default_credentials.json"),
        "",
    );

    // The steps of https://google.aip.dev/auth/4117.
    let program = r#"url=$(sed 's/.*"token_url":"\([^"]*\)".*/\1/' "$GOOGLE_APPLICATION_CREDENTIALS")
        curl -sS "$url" -d subject_token=any -d scope=https://www.googleapis.com/auth/cloud-platform"#;
    let response = laptop.output(
        "GOOGLE_APPLICATION_CREDENTIALS=sa.json",
        "--provider p",
        program,
    );
    assert!(
        response.contains(r#""access_token":"default-"#),
        "{response}"
    );
    laptop.env.stop().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_default_gives_way_to_the_users_choice_and_a_given_value_does_not() {
    let laptop = Laptop::start().await;
    laptop.run(VERTEX, "");
    let users = "GOOGLE_CLOUD_PROJECT=mine VERTEX_LOCATION=europe-west4";
    let place = || {
        laptop.output(
            users,
            "--provider p",
            "echo $ANTHROPIC_VERTEX_PROJECT_ID $CLOUD_ML_REGION",
        )
    };
    assert_eq!(place(), "mine europe-west4");
    laptop.output("", "--provider p", CALL_CENTRAL);
    assert_eq!(laptop.hosts(), [CENTRAL]);

    laptop.run(
        "evermint provider update p --config project=given --config region=us-east5",
        "",
    );
    assert_eq!(place(), "given us-east5");
    laptop.output("", "--provider p", CALL_CENTRAL);
    assert_eq!(laptop.hosts(), [EAST]);
    laptop.env.stop().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn no_prompt_goes_to_the_default_region_of_bedrock_against_the_users_profile() {
    let laptop = Laptop::start().await;
    laptop.run(
        r"evermint provider create p --type bedrock --credential AWS_BEARER_TOKEN_BEDROCK=@key
          mkdir .aws; printf '[profile work]\nregion = eu-central-1\n' > .aws/config",
        "",
    );

    let program = r#"curl -sS -H "Authorization: Bearer $AWS_BEARER_TOKEN_BEDROCK" --json {} \
        https://bedrock-runtime.$AWS_REGION.amazonaws.com/model/m/converse"#;
    let response = laptop.output("AWS_PROFILE=work", "--provider p", program);
    assert!(
        response.contains("--config AWS_REGION=eu-central-1"),
        "{response}"
    );
    assert_eq!(laptop.hosts(), [""; 0]);
    laptop.env.stop().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_model_without_a_route_goes_to_the_vendor_whose_key_is_attached() {
    let laptop = Laptop::start().await;
    laptop.run(
        "evermint provider create p --type openai --credential OPENAI_API_KEY=@key
         evermint provider create az --type azure-openai --credential AZURE_OPENAI_API_KEY=@key --config resource=one
         evermint inference set --provider az --model routed",
        "",
    );

    for (model, host) in [
        ("gpt-5.6-luna", "api.openai.com"),
        ("routed", "one.openai.azure.com"),
        ("any", "one.openai.azure.com"),
    ] {
        let program = format!(
            r#"curl -s -H "Authorization: Bearer $OPENAI_API_KEY" --json '{{"model": "{model}"}}' $OPENAI_BASE_URL/chat/completions"#
        );
        laptop.output("", "--provider p --provider az", &program);
        assert_eq!(
            laptop.hosts().first().map(String::as_str),
            Some(host),
            "{model}"
        );
    }
    laptop.env.stop().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_second_attach_keeps_the_first_ones_rules() {
    let laptop = Laptop::start().await;
    laptop.run(
        "evermint provider create p --type openai --credential OPENAI_API_KEY=@key
         evermint sandbox create s; evermint sandbox attach s p --access read-only",
        "",
    );
    let deletes_after = |options: &str| {
        laptop.run(&format!("evermint sandbox attach s p {options}"), "");
        let program = r#"curl -s -X DELETE -H "Authorization: Bearer $OPENAI_API_KEY" https://api.openai.com/v1/files/1"#;
        laptop.output("", "--sandbox s", program);
        !laptop.hosts().is_empty()
    };

    assert!(!deletes_after("--deny '* /v1/batches'"));
    let again = laptop
        .env
        .run_ok(&["sandbox", "attach", "s", "p", "--access=read-only"]);
    assert!(again.err.contains("--replace-rules"), "{again:?}");
    assert!(!deletes_after("--replace-rules --allow-tool 'get_*'"));
    assert!(deletes_after("--access full"));
    laptop.env.stop().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn git_gets_the_placeholder_although_the_user_has_an_ssh_key_and_a_netrc() {
    let laptop = Laptop::start().await;
    laptop.run(
        "evermint provider create p --type github --credential GITHUB_TOKEN=@key
         echo machine github.com login me password mine > .netrc",
        "",
    );

    let program = r#"git ls-remote --get-url git@github.com:acme/app.git
        login=$(git config --get-urlmatch http.extraHeader https://github.com/acme | cut -d ' ' -f 3)
        test "$(echo $login | base64 -d)" = "x-access-token:$GITHUB_TOKEN""#;
    assert_eq!(
        laptop.output("", "--provider p", program),
        "https://github.com/acme/app.git"
    );
    laptop.env.stop().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn azures_sdk_does_not_go_on_to_the_login_of_az() {
    let laptop = Laptop::start().await;
    laptop.run(
        "evermint provider create p --type azure-openai --config resource=r --credential AZURE_OPENAI_AD_TOKEN=@key",
        "",
    );

    // azure-identity then leaves out the logins of developers' tools.
    let chain = laptop.output("", "--provider p", "echo $AZURE_TOKEN_CREDENTIALS");
    assert_eq!(chain, "prod");
    laptop.env.stop().await;
}
