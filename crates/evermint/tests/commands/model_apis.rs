//! Strict mocks of model APIs under their real host names, behind an HTTP proxy on loopback. Each
//! rule names its source.
//!
//! * [sdk]: `_cloud_clients/vertex/_client.py` and `types/message_create_params.py` of Anthropic's
//!   Python SDK 2.25.0.
//! * [litellm]: LiteLLM 1.114.2: its model table, `anthropic_beta_headers_config.json`, and
//!   `llms/watsonx`.
//! * [genai]: `models.py` and `_transformers.py` of google-genai 3.12.0.

use std::collections::BTreeMap;
use std::io::{BufRead as _, BufReader, Read, Write as _};
use std::net::{TcpListener, TcpStream};
use std::sync::{Arc, Mutex};

use evermint_issuer::Handle;
use rcgen::{CertifiedKey, generate_simple_self_signed};
use rustls::{ServerConfig, ServerConnection, StreamOwned};
use serde_json::{Value, json};

pub(crate) const GLOBAL: &str = "aiplatform.googleapis.com";
pub(crate) const CENTRAL: &str = "us-central1-aiplatform.googleapis.com";
const HOSTS: [&str; 10] = [
    GLOBAL,
    CENTRAL,
    "us-east5-aiplatform.googleapis.com",
    "one.openai.azure.com",
    "one.services.ai.azure.com",
    "two.openai.azure.com",
    "one.cognitiveservices.azure.com",
    "us-south.ml.cloud.ibm.com",
    "private.us-south.ml.cloud.ibm.com",
    "api.openai.com",
];

/// The static credential of the APIs other than Vertex AI.
pub(crate) const KEY: &str = "the-static-key";

/// Models and their limits of output tokens. Those with the lower one have neither adaptive
/// thinking nor effort. [litellm]
const CLAUDE: [(&str, u64); 3] = [
    ("claude-sonnet-5-5", 128_000),
    ("claude-haiku-5-5", 128_000),
    ("claude-haiku-4-5@20251001", 64_000),
];
/// Enables the member `compaction`, which Anthropic documents for Vertex AI too.
pub(crate) const COMPACTION_BETA: &str = "compact-2026-09-04";
/// Some of the betas that Vertex AI takes. [litellm]
const BETAS: [&str; 5] = [
    "claude-code-20250219",
    COMPACTION_BETA,
    "context-management-2025-06-27",
    "interleaved-thinking-2025-05-14",
    "tool-search-tool-2025-10-19",
];
/// The members of [sdk] that Vertex AI takes; `model` is in the path. It has refused
/// `context_management` (github.com/anthropics/claude-code/issues/21612).
const MEMBERS: &str = "anthropic_version max_tokens messages metadata output_config stop_sequences stream system thinking tool_choice tools";

/// A request, and the status of its answer.
#[derive(Clone, Debug, Default)]
pub(crate) struct Call {
    pub(crate) method: String,
    pub(crate) host: String,
    /// With its query.
    pub(crate) path: String,
    pub(crate) headers: BTreeMap<String, String>,
    pub(crate) body: Value,
    pub(crate) status: u16,
}

#[derive(Default)]
struct Shared {
    calls: Vec<Call>,
    /// A host to which the proxy opens no tunnel.
    blocked: &'static str,
    /// Whether the token is that of a user.
    needs_quota_project: bool,
}

/// The mocks. Their threads end with the test's process.
pub(crate) struct ModelApis {
    pub(crate) proxy: String,
    /// The certificate of all hosts, in PEM.
    pub(crate) certificate: String,
    shared: Arc<Mutex<Shared>>,
}

impl ModelApis {
    /// Vertex AI takes the live tokens of `issuer`.
    pub(crate) fn start(issuer: &Handle) -> Self {
        let names = HOSTS.map(str::to_owned).to_vec();
        let CertifiedKey { cert, signing_key } = generate_simple_self_signed(names).unwrap();
        let provider = Arc::new(rustls::crypto::aws_lc_rs::default_provider());
        let tls = ServerConfig::builder_with_provider(provider)
            .with_safe_default_protocol_versions()
            .unwrap()
            .with_no_client_auth()
            .with_single_cert(vec![cert.der().clone()], signing_key.into());
        let tls = Arc::new(tls.unwrap());
        let listener = TcpListener::bind("127.0.0.1:0").unwrap();
        let apis = Self {
            proxy: format!("http://{}", listener.local_addr().unwrap()),
            certificate: cert.pem(),
            shared: Arc::default(),
        };
        let (shared, issuer) = (Arc::clone(&apis.shared), issuer.clone());
        std::thread::spawn(move || {
            for stream in listener.incoming().map_while(Result::ok) {
                let (tls, shared, issuer) = (Arc::clone(&tls), Arc::clone(&shared), issuer.clone());
                std::thread::spawn(move || tunnel(stream, tls, &shared, &issuer));
            }
        });
        apis
    }

    /// Returns the calls since the last time.
    pub(crate) fn calls(&self) -> Vec<Call> {
        std::mem::take(&mut self.shared.lock().unwrap().calls)
    }

    pub(crate) fn block(&self, host: &'static str) {
        self.shared.lock().unwrap().blocked = host;
    }

    pub(crate) fn require_quota_project(&self) {
        self.shared.lock().unwrap().needs_quota_project = true;
    }
}

/// Serves one call. `None` if the connection ends early.
fn tunnel(
    mut stream: TcpStream,
    tls: Arc<ServerConfig>,
    shared: &Mutex<Shared>,
    issuer: &Handle,
) -> Option<()> {
    let target = read(&mut stream)?.path;
    if target.split(':').next()? == shared.lock().unwrap().blocked {
        return stream.write_all(b"HTTP/1.1 403 Forbidden\r\n\r\n").ok();
    }
    stream.write_all(b"HTTP/1.1 200 OK\r\n\r\n").ok()?;
    let mut stream = StreamOwned::new(ServerConnection::new(tls).ok()?, stream);
    let call = read(&mut stream)?;
    let mut shared = shared.lock().unwrap();
    let (status, body) = answer(&call, issuer, shared.needs_quota_project);
    shared.calls.push(Call { status, ..call });
    drop(shared);
    let body = body.to_string();
    let length = body.len();
    let head = format!("HTTP/1.1 {status} X\r\nconnection: close\r\ncontent-length: {length}");
    write!(
        stream,
        "{head}\r\ncontent-type: application/json\r\n\r\n{body}"
    )
    .ok()?;
    stream.conn.send_close_notify();
    stream.flush().ok()
}

fn read(stream: &mut impl Read) -> Option<Call> {
    let mut reader = BufReader::new(stream);
    let lines = reader.by_ref().lines().map_while(Result::ok);
    let lines: Vec<String> = lines.take_while(|line| !line.is_empty()).collect();
    let mut words = lines.first()?.split(' ').map(str::to_owned);
    let pairs = lines
        .iter()
        .skip(1)
        .filter_map(|line| line.split_once(": "));
    let pairs = pairs.map(|(name, value)| (name.to_ascii_lowercase(), value.to_owned()));
    let headers: BTreeMap<_, _> = pairs.collect();
    let length = headers.get("content-length").map_or("0", String::as_str);
    let mut body = vec![0; length.parse().ok()?];
    reader.read_exact(&mut body).ok()?;
    Some(Call {
        method: words.next()?,
        path: words.next()?,
        host: headers.get("host")?.clone(),
        body: serde_json::from_slice(&body).unwrap_or_default(),
        headers,
        status: 0,
    })
}

impl Call {
    pub(crate) fn header(&self, name: &str) -> &str {
        self.headers.get(name).map_or("", String::as_str)
    }
}

type Answer = (u16, Value);

fn error(status: u16, message: impl Into<String>) -> Answer {
    (status, json!({"error": {"message": message.into()}}))
}

fn not_found(call: &Call) -> Answer {
    error(404, format!("{} was not found", call.path))
}

fn answer(call: &Call, issuer: &Handle, needs_quota_project: bool) -> Answer {
    let token = call.header("authorization").trim_start_matches("Bearer ");
    if call.host.ends_with("googleapis.com") {
        if !issuer.is_live(token) {
            return error(401, "Request had invalid authentication credentials.");
        }
        // Google's libraries send the `quota_project_id` of a user's file in this header.
        if needs_quota_project && call.header("x-goog-user-project").is_empty() {
            return error(403, "The API requires a quota project, which is not set.");
        }
        return vertex(call).unwrap_or_else(|| not_found(call));
    }
    if token != KEY && call.header("api-key") != KEY {
        return error(
            401,
            format!("Incorrect API key provided:\n\u{1b}[2J{token}"),
        );
    }
    if call.host.ends_with("ibm.com") {
        return watsonx(call);
    }
    if ["one.openai.azure.com", "one.services.ai.azure.com"].contains(&call.host.as_str()) {
        return azure(call).unwrap_or_else(|| not_found(call));
    }
    // `lib/azure.py` of OpenAI's Python SDK puts `/openai` after the endpoint.
    let base = match call.host.as_str() {
        "api.openai.com" => "/v1/",
        _ => "/openai/v1/",
    };
    let stored = format!("responses/of-{}", call.host);
    match call.path.strip_prefix(base) {
        Some(rest) if rest == stored || rest == "files" => (200, json!({"id": rest})),
        Some(rest) => openai(call, rest, call.body["model"].as_str().unwrap_or("")),
        None => not_found(call),
    }
}

/// Both forms of Azure's API, as `lib/azure.py` of OpenAI's SDK builds them. Responses needs a
/// version from 2025-03 on (github.com/Aider-AI/aider/issues/4029), and transcriptions need a
/// deployment (github.com/vercel/ai/pull/7985).
fn azure(call: &Call) -> Option<Answer> {
    let model = call.body["model"].as_str().unwrap_or("");
    let (model, rest) = match call.path.split_once("?api-version=") {
        None if call.path == "/anthropic/v1/messages" => {
            return Some((200, json!({"model": model})));
        }
        None => (model, call.path.strip_prefix("/openai/v1/")?),
        Some(("/openai/responses", version)) if version >= "2025-03" => (model, "responses"),
        Some((path, _)) => {
            let (deployment, rest) = path.strip_prefix("/openai/deployments/")?.split_once('/')?;
            if rest == "audio/transcriptions" {
                return Some((200, json!({"model": deployment})));
            }
            (deployment, rest)
        }
    };

    if model == "responses-only" && rest != "responses" {
        return Some((400, json!({"error": {"code": "OperationNotSupported"}})));
    }
    Some(openai(call, rest, model))
}

fn openai(call: &Call, rest: &str, model: &str) -> Answer {
    let text = format!("Hello from {model}");
    match (rest, model.contains("embedding")) {
        ("embeddings", true) => (200, json!({"model": model, "data": []})),
        ("chat/completions" | "responses" | "responses/compact", false) => {
            let choices = json!([{"message": {"content": text}}]);
            (200, json!({"model": model, "choices": choices}))
        }
        ("embeddings" | "chat/completions", _) => error(400, "the model has no such operation"),
        _ => not_found(call),
    }
}

/// The chat API needs a version, `model_id` and a project; the gateway has only registered models.
/// [litellm]
fn watsonx(call: &Call) -> Answer {
    let model = call.body["model_id"].as_str().unwrap_or("");
    let (path, query) = call.path.split_once('?').unwrap_or((&call.path, ""));
    match path {
        "/ml/gateway/v1/chat/completions" if call.body["model"] == "registered" => {
            openai(call, "chat/completions", "registered")
        }
        // `deployments/…/chat` of IBM's SDK sends neither a model nor a project.
        "/ml/v1/deployments/mine/text/chat" | "/ml/v1/deployments/mine/text/chat_stream"
            if query.matches("version=20").count() == 1 && model.is_empty() =>
        {
            openai(call, "chat/completions", "deployed")
        }
        "/ml/v1/text/chat" | "/ml/v1/text/chat_stream" if model.starts_with("ibm/") => {
            if query.starts_with("version=20") && call.body["project_id"].is_string() {
                openai(call, "chat/completions", model)
            } else {
                error(400, "a version and a project_id are required")
            }
        }
        _ => not_found(call),
    }
}

fn vertex(call: &Call) -> Option<Answer> {
    let (version, rest) = call.path.split_once("/projects/evermint-test/locations/")?;
    let (region, rest) = rest.split_once('/')?;
    // The host follows from the region. [sdk]
    let host = match region {
        "global" => GLOBAL.to_owned(),
        region => format!("{region}-{GLOBAL}"),
    };
    if call.host != host || !["/v1", "/v1beta1"].contains(&version) {
        return None;
    }
    if let Some(rest) = rest.strip_prefix("publishers/anthropic/models/") {
        // github.com/yym68686/uni-api/issues/155
        if !["global", "us-east5"].contains(&region) {
            let message = format!("The model is not servable in region {region}.");
            return Some((400, json!([error(400, message).1])));
        }
        let (model, action) = rest.split_once(':')?;
        return claude(call, model, action);
    }
    // Gemini 3 is in `global` only (github.com/google/oss-rebuild/pull/1482).
    let is_here = |model: &&str| region == "global" || !model.starts_with("gemini-3");
    if let Some(rest) = rest.strip_prefix("endpoints/openapi/") {
        // github.com/NVIDIA/OpenShell/issues/2351
        let Some(model) = call.body["model"].as_str()?.strip_prefix("google/") else {
            return Some(error(400, "Malformed publisher model"));
        };
        return Some(openai(call, rest, Some(model).filter(is_here)?));
    }
    // [genai]
    if rest == "cachedContents" {
        let prefix = format!("projects/evermint-test/locations/{region}/publishers/google/models/");
        let model = call.body["model"].as_str()?.strip_prefix(&prefix)?;
        return Some((200, json!({"model": model})));
    }
    let rest = rest.strip_prefix("publishers/google/models/")?;
    let (model, action) = rest.split_once(':').filter(|(model, _)| is_here(model))?;
    let actions: &[&str] = if model.contains("embedding") {
        &["embedContent", "predict"]
    } else {
        &["generateContent", "streamGenerateContent?alt=sse"]
    };
    let answer = (200, json!({"modelVersion": model}));
    actions.contains(&action).then_some(answer)
}

fn claude(call: &Call, model: &str, action: &str) -> Option<Answer> {
    let (body, bad) = (&call.body, |text: String| Some(error(400, text)));
    if (model, action) == ("count-tokens", "rawPredict") {
        // This endpoint refuses the version of a model.
        let is_known = CLAUDE
            .iter()
            .any(|(name, _)| body["model"].as_str() == name.split('@').next());
        return is_known.then(|| (200, json!({"input_tokens": 1})));
    }
    let (_, most) = CLAUDE.into_iter().find(|(name, _)| *name == model)?;
    // The action follows from `stream`, and there is no query. [sdk]
    let expected = if body["stream"] == true {
        "streamRawPredict"
    } else {
        "rawPredict"
    };
    if action != expected {
        return None;
    }
    // github.com/NVIDIA/OpenShell/issues/2444
    let mut betas = call.header("anthropic-beta").split(',');
    if let Some(beta) = betas.find(|beta| !beta.is_empty() && !BETAS.contains(beta)) {
        return bad(format!(
            "Unexpected value(s) `{beta}` for the `anthropic-beta` header."
        ));
    }
    let mut members = body.as_object()?.keys().map(String::as_str);
    let compacts = call.header("anthropic-beta").contains(COMPACTION_BETA);
    let unknown = members.find(|name| {
        let is_known = MEMBERS.split(' ').any(|known| known == *name);
        !(is_known || compacts && *name == "compaction")
    });
    // `scope` is removed for Vertex AI by [litellm].
    let scope = body.pointer("/system/0/cache_control/scope");
    if let Some(name) = unknown.or(scope.map(|_| "system.0.cache_control.ephemeral.scope")) {
        return bad(format!("{name}: Extra inputs are not permitted"));
    }
    // [sdk], [litellm]
    if !["vertex-2023-10-16", "2026-10-21"].contains(&body["anthropic_version"].as_str()?) {
        return bad("anthropic_version: invalid".to_owned());
    }
    let tokens = body["max_tokens"].as_u64()?;
    if tokens > most {
        return bad(format!(
            "max_tokens: {tokens} > {most}, which is the maximum allowed number of output tokens"
        ));
    }
    if most < 128_000 && body["thinking"]["type"] == "adaptive" {
        return bad("adaptive thinking is not supported on this model".to_owned());
    }
    if most < 128_000 && body["output_config"]["effort"].is_string() {
        return bad("output_config.effort: Extra inputs are not permitted".to_owned());
    }
    let content = json!([{"type": "text", "text": format!("Hello from {model}")}]);
    Some((200, json!({"model": model, "content": content})))
}
