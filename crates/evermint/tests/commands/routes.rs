//! Routes from `inference set` to the answer of a model, with the built-in profiles and
//! [strict mocks](crate::model_apis).

use std::net::Ipv4Addr;

use evermint_agent::{Agent, Config};
use evermint_client::Client;
use evermint_core::proxy::Proxies;
use evermint_ports::free_address;
use reqwest::Method;
use serde_json::{Value, json};

use crate::docs::{blocks, shell};
use crate::model_apis::{CENTRAL, COMPACTION_BETA, GLOBAL, KEY, ModelApis};
use crate::test_env::{CommandResult, TIMEOUT, TestEnv, run_with_input};

const README: &str = include_str!("../../../../README.md");

const VERTEX: &str = "--type vertex --credential GOOGLE_SERVICE_ACCOUNT_JSON=@sa.json";
const AZURE: &str = "--type azure-openai --credential AZURE_OPENAI_API_KEY=@key";
const WATSONX: &str = "--type watsonx --credential WATSONX_TOKEN=@key";
const PROJECT: &str = "00000000-0000-4000-8000-000000000001";

const MESSAGES: &str = "/v1/messages";
const CHAT: &str = "/v1/chat/completions";

/// Sends what `Anthropic().messages.create(…)` of Anthropic's SDK 2.25.0 sends, with the standard
/// library alone.
const AGENT_PY: &str = r#"
import json, os, urllib.request
body = {"model": "any", "max_tokens": 100, "messages": [{"role": "user", "content": "Say hello."}]}
headers = {"x-api-key": os.environ["ANTHROPIC_API_KEY"], "anthropic-version": "2026-10-21", "content-type": "application/json"}
request = urllib.request.Request(os.environ["ANTHROPIC_BASE_URL"] + "/v1/messages", json.dumps(body).encode(), headers)
print(json.load(urllib.request.urlopen(request, timeout=60))["content"][0]["text"])
"#;

struct Operator {
    env: TestEnv,
    apis: ModelApis,
}

impl Operator {
    async fn start() -> Self {
        let env = TestEnv::start().await;
        let account = env.issuer().service_account("robot@example.test").unwrap();
        let key = account.key_file("https://oauth2.googleapis.com");
        env.write("sa.json", &key.to_string());
        env.write("key", KEY);
        let apis = ModelApis::start(env.issuer());
        env.write("ca.pem", &apis.certificate);
        Self { env, apis }
    }

    /// Runs a script on a machine whose way out is the proxy of the mocks.
    fn run(&self, script: &str) -> CommandResult {
        let ca = self.env.path().join("ca.pem").display().to_string();
        let environment = [
            ("EVERMINT_GATEWAY", self.env.url.clone()),
            ("EVERMINT_ADMIN_TOKEN_FILE", "admin".to_owned()),
            ("EVERMINT_NO_CHECK", "false".to_owned()),
            ("EVERMINT_AGENT_PROXIES", self.apis.proxy.clone()),
            ("HTTPS_PROXY", self.apis.proxy.clone()),
            ("https_proxy", self.apis.proxy.clone()),
            ("NO_PROXY", String::new()),
            ("no_proxy", String::new()),
            ("SSL_CERT_FILE", ca),
        ];
        let done = run_with_input(
            shell(self.env.path(), &environment).args(["-ec", script]),
            "",
        );
        assert_eq!(done.code, Some(0), "{script}: {done:#?}");
        done
    }

    /// Creates a workspace with these providers, each with routes to its models, and starts an
    /// agent that has them all. The first route is the default one.
    async fn agent(&self, workspace: &str, providers: &[(&str, &[&str])]) -> Program {
        let mut script = format!("export EVERMINT_WORKSPACE={workspace}\n");
        let (mut sandbox, mut name) = ("evermint sandbox create s".to_owned(), String::new());
        for (n, (options, models)) in providers.iter().enumerate() {
            script += &format!("evermint provider create p{n} {options}\n");
            sandbox += &format!(" --provider p{n}");
            for model in *models {
                let options = format!("--provider p{n} --model {model} --no-check");
                script += &format!("evermint inference set {name} {options}\n");
                name += "r";
            }
        }
        self.run(&(script + &sandbox + "\nevermint sandbox token s --out token"));
        let any = (Ipv4Addr::LOCALHOST, 0).into();
        let config = Config {
            listen: any,
            local_listen: any,
            state_dir: self.env.path().join(workspace),
            proxies: Proxies::new(&[self.apis.proxy.parse().unwrap()], None, |_| None).unwrap(),
            authorities: self.apis.certificate.clone().into_bytes(),
            ..Config::default()
        };
        let token = std::fs::read_to_string(self.env.path().join("token")).unwrap();
        let client = Client::builder()
            .endpoints([&self.env.url])
            .enforces_destinations()
            .sandbox_token(token.trim());
        let client = client.workspace(workspace).sandbox("s").build().unwrap();
        let agent = Agent::start(config, client).await.unwrap();
        agent.ready(TIMEOUT).await.unwrap();
        Program(agent)
    }

    /// Host and status of the calls since the last time.
    fn trail(&self) -> Vec<String> {
        let calls = self.apis.calls().into_iter();
        calls.map(|c| format!("{} {}", c.host, c.status)).collect()
    }
}

/// A program in a sandbox.
struct Program(Agent);

impl Program {
    async fn request(&self, path: &str, body: Option<Value>, betas: &str) -> reqwest::Response {
        let method = body.as_ref().map_or(Method::GET, |_| Method::POST);
        let client = reqwest::Client::builder().no_proxy().build().unwrap();
        let mut request = client.request(method, format!("http://{}{path}", self.0.address()));
        if let Some(body) = body {
            let json = request.header("content-type", "application/json");
            request = json.body(body.to_string());
        }
        if !betas.is_empty() {
            request = request.header("anthropic-beta", betas);
        }
        request.timeout(TIMEOUT).send().await.unwrap()
    }

    async fn send(&self, path: &str, body: Option<Value>, betas: &str) -> (u16, Value) {
        let answer = self.request(path, body, betas).await;
        let status = answer.status().as_u16();
        let text = answer.text().await.unwrap();
        (status, serde_json::from_str(&text).unwrap())
    }

    async fn ask(&self, path: &str, model: &str) -> (u16, Value) {
        let body = json!({"model": model, "max_tokens": 9, "messages": []});
        self.send(path, Some(body), "").await
    }

    /// The model that answers a request for `model`.
    async fn answerer(&self, path: &str, model: &str) -> String {
        let (status, body) = self.ask(path, model).await;
        assert_eq!(status, 200, "{path} {model}: {body}");
        let name = body["model"].as_str().or(body["modelVersion"].as_str());
        name.unwrap().to_owned()
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn the_commands_of_the_readme_end_with_the_answer_of_claude() {
    let operator = Operator::start().await;
    operator.env.write("agent.py", AGENT_PY);
    // The test environment has its own replica, and `cargo test` needs no bubblewrap. `.ci/run`
    // also runs the example unchanged.
    let commands = blocks(README, "Example: Vertex AI")
        .concat()
        .replace("evermint up\n", "")
        .replace("--isolate ", "")
        .replace("$HOME/", "");
    let model = commands.split("--model ").nth(1).unwrap();
    let hello = format!("Hello from {}", model.split_whitespace().next().unwrap());
    let done = operator.run(&commands);
    assert_eq!(done.out.lines().last(), Some(hello.as_str()), "{done:#?}");
    let check = format!("check: {GLOBAL} answered 200: {hello}");
    assert!(done.out.contains(&check), "{done:#?}");
    assert!(!done.err.contains("its check"), "{done:#?}");
    let calls = operator.apis.calls();
    let statuses: Vec<u16> = calls.iter().map(|call| call.status).collect();
    assert_eq!(statuses, [200, 200], "{calls:#?}");
    assert_eq!(calls[1].body["anthropic_version"], "2026-10-21");
    operator.env.stop().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn the_requested_model_selects_the_route_in_each_protocol_of_vertex() {
    let operator = Operator::start().await;
    let models = [
        "anthropic/claude-sonnet-5-5",
        "claude-haiku-4-5-20251001",
        "gemini-embedding-2",
        "gemini-3.8-flash",
        "google/gemini-2.5-pro",
    ];
    let program = operator.agent("w", &[(VERTEX, &models)]).await;
    let (haiku, flash) = ("claude-haiku-4-5@20251001", "gemini-3.8-flash");
    let publisher = "/v1/projects/x/locations/y/publishers";
    for (path, model, expected) in [
        (MESSAGES, "any", "claude-sonnet-5-5"),
        (MESSAGES, "claude-haiku-4-5", haiku),
        (MESSAGES, haiku, haiku),
        (
            &format!("{publisher}/anthropic/models/claude-haiku-4-5%4020251001:rawPredict"),
            "",
            haiku,
        ),
        (CHAT, "any", flash),
        (CHAT, "gemini-2.5-pro", "gemini-2.5-pro"),
        ("/v1/embeddings", "any", "gemini-embedding-2"),
        ("/v1beta/models/any:generateContent", "", flash),
        (
            "/v1beta/models/gemini-2.5-pro:streamGenerateContent?alt=sse&key=k",
            "",
            "gemini-2.5-pro",
        ),
        (
            &format!("{publisher}/google/models/any:predict"),
            "",
            "gemini-embedding-2",
        ),
    ] {
        assert_eq!(program.answerer(path, model).await, expected, "{path}");
    }
    let (status, _) = program
        .ask("/v1/messages/count_tokens?beta=true", "any")
        .await;
    assert_eq!(status, 200);

    operator.apis.calls();
    let (status, body) = program.ask(CHAT, "claude-sonnet-5-5").await;
    let message = body["error"]["message"].as_str().unwrap();
    assert_eq!(status, 400);
    for words in ["does not translate", "serves anthropic_messages"] {
        assert!(message.contains(words), "{message}");
    }
    for (path, expected) in [
        ("/v1/models/gemini-2.5-pro", (200, json!(models[4]))),
        ("/v1/models/unknown", (404, Value::Null)),
    ] {
        let (status, body) = program.send(path, None, "").await;
        assert_eq!((status, body["id"].clone()), expected);
    }
    for path in ["/v1beta/models", "/v1beta1/publishers/google/models"] {
        let (_, list) = program.send(path, None, "").await;
        assert_eq!(list["models"][2]["name"], "models/gemini-3.8-flash");
        let (_, one) = program.send(&format!("{path}/{flash}"), None, "").await;
        assert_eq!(one, list["models"][2]);
    }
    assert!(operator.apis.calls().is_empty());
    operator.env.stop().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn only_a_provider_without_a_region_uses_a_second_one() {
    let operator = Operator::start().await;
    let models = ["claude-sonnet-5-5", "gemini-2.5-pro", "gemini-3.8-flash"];
    let free = operator.agent("free", &[(VERTEX, &models)]).await;
    let central = format!("{VERTEX} --config region=us-central1");
    let fixed = operator.agent("fixed", &[(&central, &models)]).await;
    let at = |host: &str, status: u16| format!("{host} {status}");
    for (program, path, model, status, trail) in [
        (&free, MESSAGES, models[0], 200, vec![at(GLOBAL, 200)]),
        (&free, CHAT, models[1], 200, vec![at(CENTRAL, 200)]),
        (
            &free,
            CHAT,
            models[2],
            200,
            vec![at(CENTRAL, 404), at(GLOBAL, 200)],
        ),
        (&free, CHAT, models[2], 200, vec![at(GLOBAL, 200)]),
        (&fixed, MESSAGES, models[0], 400, vec![at(CENTRAL, 400)]),
        (&fixed, CHAT, models[2], 404, vec![at(CENTRAL, 404)]),
    ] {
        assert_eq!(program.ask(path, model).await.0, status, "{model}");
        assert_eq!(operator.trail(), trail, "{model}");
    }
    // An outage moves no call out of a region, and stays a reason to try again.
    operator.apis.block(CENTRAL);
    assert_eq!(free.ask(CHAT, models[1]).await.0, 503);
    assert!(operator.trail().is_empty());
    operator.apis.block(GLOBAL);
    assert_eq!(free.ask(MESSAGES, models[0]).await.0, 503);
    assert_eq!(operator.trail(), [at(CENTRAL, 400)]);
    operator.env.stop().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_request_of_claude_code_is_fitted_to_vertex_and_to_the_model_of_the_route() {
    let operator = Operator::start().await;
    let haiku = "claude-haiku-4-5@20251001";
    let program = operator.agent("w", &[(VERTEX, &[haiku])]).await;
    let betas = "claude-code-20250219,prompt-caching-scope-2026-01-05,advanced-tool-use-2025-11-20,new-2099-01-01";
    let cached = json!({"type": "ephemeral", "scope": "global"});
    let request = json!({
        "model": "a-larger-model", "max_tokens": 128_000, "stream": true, "messages": [],
        "system": [{"type": "text", "text": "\"scope\"", "cache_control": cached}],
        "thinking": {"type": "adaptive"}, "output_config": {"effort": "high"},
        "context_management": {"edits": []}, "metadata": {"user_id": "u"},
    });
    let send = async |body: &Value, betas: &str| {
        let path = "/v1/messages?beta=true";
        let (status, _) = program.send(path, Some(body.clone()), betas).await;
        (status, operator.apis.calls())
    };
    let (status, calls) = send(&request, betas).await;
    assert_eq!(status, 200, "{calls:#?}");
    let (status, calls) = send(&request, betas).await;
    assert_eq!((status, calls.len()), (200, 1), "{calls:#?}");
    let expected = json!({
        "anthropic_version": "vertex-2023-10-16", "max_tokens": 64_000, "stream": true, "messages": [],
        "system": [{"type": "text", "text": "\"scope\"", "cache_control": {"type": "ephemeral"}}],
        "output_config": {}, "metadata": {"user_id": "u"},
    });
    assert_eq!(calls[0].body, expected);
    let sent = "claude-code-20250219,tool-search-tool-2025-10-19";
    assert_eq!(calls[0].header("anthropic-beta"), sent);

    // The caller sees its own mistakes, and what cannot be left out.
    for (body, betas) in [
        (json!({"model": haiku, "max_tokens": 128_000}), ""),
        (json!({"max_tokens": 9, "temprature": 1}), ""),
        (json!({"max_tokens": 9, "inference_geo": "us"}), sent),
    ] {
        let (status, calls) = send(&body, betas).await;
        assert_eq!((status, calls.len()), (400, 1), "{body}");
    }
    operator.env.stop().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_feature_of_a_beta_reaches_vertex_or_fails_visibly() {
    let operator = Operator::start().await;
    let program = operator
        .agent("w", &[(VERTEX, &["claude-sonnet-5-5"])])
        .await;

    let compaction = json!({"max_tokens": 9, "compaction": {"type": "summarize"}});
    assert_eq!(
        program
            .send(MESSAGES, Some(compaction), COMPACTION_BETA)
            .await
            .0,
        200
    );
    let calls = operator.apis.calls();
    assert_eq!(calls.len(), 1);
    assert_eq!(calls[0].header("anthropic-beta"), COMPACTION_BETA);
    assert_eq!(calls[0].body["compaction"]["type"], "summarize");

    // Without its member, the call would get an ordinary response.
    let unknown = json!({"max_tokens": 9, "new_feature": true});
    let (status, body) = program
        .send(MESSAGES, Some(unknown), "new-2020-01-01")
        .await;
    assert_eq!(status, 400);
    assert!(body.to_string().contains("new_feature"), "{body}");

    let response = program
        .request(MESSAGES, Some(json!({"max_tokens": 9})), "new-2020-01-01")
        .await;
    assert_eq!(response.status(), 200);
    assert_eq!(
        response.headers()["x-evermint-changed"],
        "without the betas new-2020-01-01"
    );
    operator.env.stop().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_context_cache_names_its_model_in_the_project_of_the_route() {
    let operator = Operator::start().await;
    let program = operator
        .agent("w", &[(VERTEX, &["gemini-2.5-flash", "gemini-2.5-pro"])])
        .await;

    for prefix in [
        "",
        "models/",
        "publishers/google/models/",
        "projects/None/locations/None/publishers/google/models/",
    ] {
        let model = format!("{prefix}gemini-2.5-pro");
        assert_eq!(
            program.answerer("/v1beta1/cachedContents", &model).await,
            "gemini-2.5-pro"
        );
    }
    operator.env.stop().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn each_url_from_the_azure_portal_serves_every_api_of_its_resource() {
    let operator = Operator::start().await;
    let models = ["gpt", "my-embeddings", "claude-sonnet-5-5"];
    let paths = [
        "",
        "/openai/v1/responses",
        "/openai/responses?api-version=2025-04-01-preview",
        "/openai/deployments/gpt/chat/completions?api-version=2025-01-01-preview",
    ];

    for (n, path) in paths.iter().enumerate() {
        let provider = format!("{AZURE} --config 'endpoint=https://one.openai.azure.com{path}'");
        let program = operator
            .agent(&format!("w{n}"), &[(&provider, &models)])
            .await;
        for (call, model) in [
            (CHAT, "gpt"),
            ("/v1/responses", "gpt"),
            ("/v1/embeddings", "my-embeddings"),
            (MESSAGES, "claude-sonnet-5-5"),
            (
                "/openai/deployments/gpt/chat/completions?api-version=2024-10-21",
                "gpt",
            ),
            (
                "/openai/deployments/whisper/audio/transcriptions?api-version=2024-10-21",
                "whisper",
            ),
        ] {
            assert_eq!(program.answerer(call, model).await, model, "{path}: {call}");
            assert_eq!(operator.apis.calls().len(), 1, "{path}: {call}");
        }
    }

    let checked =
        operator.run("evermint inference set --workspace w0 --provider p0 --model responses-only");
    assert!(checked.out.contains("answered 200"), "{checked:#?}");
    operator.env.stop().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_route_reaches_a_watsonx_deployment_by_each_form_of_its_url() {
    let operator = Operator::start().await;
    operator.run(&format!(
        "evermint provider create ibm {WATSONX} --config project_id={PROJECT}"
    ));

    for path in [
        "deployments/mine",
        "deployments/mine/text/chat?version=2021-05-01",
        "deployments/mine/text/chat_stream?version=2021-05-01",
        "text/chat?version=2023-05-29",
        "text/generation?version=2023-05-29",
    ] {
        let url = format!("https://us-south.ml.cloud.ibm.com/ml/v1/{path}");
        let checked = operator.run(&format!(
            "evermint inference set --provider ibm --model ibm/granite --url '{url}'"
        ));
        assert!(checked.out.contains("answered 200"), "{url}: {checked:#?}");
        assert_eq!(operator.apis.calls().len(), 1, "{url}");
    }
    operator.env.stop().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn calls_name_a_quota_project_if_the_provider_has_one_or_google_asks_for_it() {
    let operator = Operator::start().await;
    let models = ["claude-sonnet-5-5"];
    let plain = operator.agent("plain", &[(VERTEX, &models)]).await;
    let key = std::fs::read_to_string(operator.env.path().join("sa.json")).unwrap();
    let mut key: Value = serde_json::from_str(&key).unwrap();
    key["quota_project_id"] = "billed".into();
    operator.env.write("sa.json", &key.to_string());
    let billed = operator.agent("billed", &[(VERTEX, &models)]).await;
    let projects = async |program: &Program| {
        program.answerer(MESSAGES, "any").await;
        let calls = operator.apis.calls().into_iter();
        Vec::from_iter(calls.map(|call| call.header("x-goog-user-project").to_owned()))
    };
    assert_eq!(projects(&plain).await, [""]);
    assert_eq!(projects(&billed).await, ["billed"]);
    operator.apis.require_quota_project();
    assert_eq!(projects(&plain).await, ["", "evermint-test"]);
    operator.env.stop().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn other_calls_reach_the_api_that_has_their_object() {
    let operator = Operator::start().await;
    let endpoint = "AZURE_OPENAI_ENDPOINT=https://one.cognitiveservices.azure.com/";
    let azure = format!("{AZURE} --config {endpoint}");
    let openai = "--type openai --credential OPENAI_API_KEY=@key";
    let providers: [(&str, &[&str]); 2] = [
        (&azure, &["gpt-large", "my-embeddings"]),
        (openai, &["gpt-small"]),
    ];
    let program = operator.agent("w", &providers).await;
    for (path, model, expected) in [
        (CHAT, "any", "gpt-large"),
        ("/v1/embeddings", "any", "my-embeddings"),
        ("/v1/responses", "gpt-small", "gpt-small"),
        ("/v1/responses/compact", "gpt-small", "gpt-small"),
        ("/v1/responses/compact", "any", "gpt-large"),
    ] {
        assert_eq!(program.answerer(path, model).await, expected, "{path}");
    }
    for (path, expected) in [
        ("/v1/files", 200),
        ("/v1/responses/of-one.cognitiveservices.azure.com", 200),
        ("/v1/responses/of-api.openai.com", 200),
        ("/v1/responses/of-nobody", 404),
        ("/route/inference.local/v1/responses/of-api.openai.com", 404),
    ] {
        assert_eq!(program.send(path, None, "").await.0, expected, "{path}");
    }
    // A model that no route has stays as it is in a call that is only passed on.
    program.ask("/v1/images/generations", "painter").await;
    let call = operator.apis.calls().pop().unwrap();
    assert_eq!(
        (call.method.as_str(), &call.body["model"]),
        ("POST", &json!("painter"))
    );
    operator.env.stop().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn watsonx_answers_without_a_model_gateway_and_with_one() {
    let operator = Operator::start().await;
    let models = ["ibm/granite-4-h-small", "registered"];
    let private = "--config WATSONX_URL=https://private.us-south.ml.cloud.ibm.com";
    for (workspace, more) in [("public", ""), ("private", private)] {
        let provider = format!("{WATSONX} --config project_id={PROJECT} {more}");
        let program = operator.agent(workspace, &[(&provider, &models)]).await;
        let request = json!({"messages": [], "stream": true, "tool_choice": "auto"});
        assert_eq!(program.send(CHAT, Some(request), "").await.0, 200);
        let call = operator.apis.calls().pop().unwrap();
        assert!(
            call.path.starts_with("/ml/v1/text/chat_stream?"),
            "{call:?}"
        );
        assert_eq!(call.host.starts_with("private."), !more.is_empty());
        let expected = json!({
            "messages": [], "tool_choice_option": "auto", "model_id": models[0], "project_id": PROJECT,
        });
        assert_eq!(call.body, expected);
        assert_eq!(program.answerer(CHAT, "registered").await, "registered");
        let call = operator.apis.calls().pop().unwrap();
        assert_eq!(call.header("x-ibm-project-id"), PROJECT);
    }
    operator.env.stop().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn the_check_makes_one_call_and_only_a_refusal_restores_the_old_route() {
    let operator = Operator::start().await;
    operator.env.write("wrong", "a-wrong-secret");
    operator.run(&format!(
        "evermint provider create vertex {VERTEX} --config region=global
         evermint provider create azure {AZURE} --config resource=two
         evermint provider create ibm {WATSONX} --config project_id={PROJECT}
         evermint provider create wrong --type openai --credential OPENAI_API_KEY=@wrong"
    ));
    let set = |options: &str| operator.run(&format!("evermint inference set --provider {options}"));
    for options in [
        "vertex --model gemini-3.8-flash",
        "vertex --model gemini-embedding-2",
        "azure --model my-deployment",
        "azure --model text-embedding-3-small",
        "ibm --model ibm/granite-4-h-small",
    ] {
        let done = set(options);
        assert!(done.out.contains("answered 200"), "{done:#?}");
        assert_eq!(operator.apis.calls().len(), 1, "{options}");
    }
    for (options, words) in [
        ("vertex --model claude-typo", "answered 404: /v1/projects/"),
        (
            "wrong --model m",
            "401: Incorrect API key provided: [2J[token]",
        ),
    ] {
        let done = set(&format!(
            "{options} || echo exit $?; evermint inference get"
        ));
        assert!(done.err.contains(words), "{done:#?}");
        let (_, stored) = done.out.split_once("exit 1").unwrap();
        assert!(stored.contains("ibm/granite-4-h-small"), "{done:#?}");
        assert_eq!(operator.apis.calls().len(), 1, "{options}");
    }
    operator.apis.block("two.openai.azure.com");
    for (options, words) in [
        ("azure --model m", "two.openai.azure.com: cannot connect"),
        ("azure --model gpt-realtime", "was not made"),
    ] {
        let done = set(&format!("{options} -o json"));
        let is_warned = done.err.contains("warning: route inference.local is set");
        assert!(is_warned && done.err.contains(words), "{done:#?}");
        assert!(operator.apis.calls().is_empty(), "{options}");
        let answer: Value = serde_json::from_str(&done.out).unwrap();
        assert!(options.ends_with(answer["route"]["model"].as_str().unwrap()));
    }
    let replaced = set("vertex --model claude-typo --no-check").err;
    assert!(
        replaced.contains("had the provider azure") && replaced.lines().count() == 1,
        "{replaced}"
    );
    assert_eq!(set("vertex --model claude-typo --no-check").err, "");
    assert!(operator.apis.calls().is_empty());
    operator.env.stop().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn the_audit_trail_records_that_the_check_read_a_token() {
    let env = TestEnv::start().await;
    env.write("key", KEY);
    let closed = format!("--config=base_url=http://{}", free_address());
    let key = "--credential=OPENAI_API_KEY=@key";
    env.run_ok(&["provider", "create", "p", "--type=openai", key, &closed]);
    let mut set = env.command(&["inference", "set", "--provider=p", "--model=m"]);
    let done = run_with_input(set.env_remove("EVERMINT_NO_CHECK"), "");
    assert!(done.err.contains("its check failed"), "{done:#?}");
    let is_recorded = |ran: &CommandResult| ran.out.contains("read-token");
    env.run_until(&["audit", "export"], is_recorded).await;
    env.stop().await;
}

/// When a model ends, its row in the table is replaced, and this test finds its other places.
#[test]
fn the_examples_use_only_the_models_in_the_table_of_the_docs() {
    let root = std::path::Path::new(env!("CARGO_MANIFEST_DIR")).join("../..");
    let page = std::fs::read_to_string(root.join("CONTRIBUTING.md")).unwrap();
    let (_, table) = page.split_once("\n## Models in the examples\n").unwrap();
    let rows = table.lines().filter_map(|line| line.strip_prefix("| `"));
    let current: Vec<&str> = rows.filter_map(|row| row.split('`').next()).collect();
    // docs/reference/commands.md contains the help of all commands.
    let (mut paths, mut found) = (vec![root.join("README.md"), root.join("docs")], 0);
    while let Some(path) = paths.pop() {
        if path.is_dir() {
            paths.extend(path.read_dir().unwrap().map(|entry| entry.unwrap().path()));
        } else if path.extension().is_some_and(|extension| extension == "md") {
            let text = std::fs::read_to_string(&path).unwrap();
            let words = text.split(|c: char| !c.is_ascii_alphanumeric() && !"-.@".contains(c));
            for word in words.map(|word| word.trim_end_matches('.')) {
                let mut families =
                    ["claude-", "gemini-", "gpt-", "granite-", "text-embedding-"].iter();
                let is_model = families.any(|family| word.starts_with(family))
                    && word.contains(|c: char| c.is_ascii_digit());
                let is_current = current.iter().any(|m| m.rsplit('/').next() == Some(word));
                assert!(!is_model || is_current, "{}: {word}", path.display());
                found += usize::from(is_model);
            }
        }
    }
    assert!(found > current.len(), "{found}");
}

#[tokio::test(flavor = "multi_thread")]
async fn a_route_to_watsonx_says_how_to_get_embeddings_when_it_is_set_and_when_it_is_called() {
    const ADVICE: &str = "serves no embeddings; use IBM's SDK";
    let operator = Operator::start().await;
    let provider = format!("{WATSONX} --config project_id={PROJECT}");
    let program = operator
        .agent("default", &[(&provider, &["ibm/granite-4-h-small"])])
        .await;

    for model in [
        "ibm/granite-embedding-278m-multilingual",
        "ibm/slate-125m-english-rtrvr-v2",
    ] {
        let (status, error) = program.ask("/v1/embeddings", model).await;
        assert!(
            status == 400 && error.to_string().contains(ADVICE),
            "{status} {error}"
        );

        let set = operator.run(&format!(
            "evermint inference set vectors --provider p0 --model {model}"
        ));
        assert!(set.err.contains(ADVICE), "{set:#?}");
    }
    assert_eq!(operator.trail(), [""; 0]);
    operator.env.stop().await;
}
