//! Tests a route by making the smallest real call that the model accepts.
//!
//! The command line uses this to show a wrong model, URL or key immediately. The request is built
//! and retried by the same code as a program's call, so that the result says what a program would
//! get.

use std::sync::Arc;
use std::time::Duration;

use evermint_client::{Auth, Route, Snapshot};
use evermint_core::proxy::Proxies;
use evermint_environment::protocols::serves;
use evermint_environment::route_api::{ApiForm, Vendor};
use http::header::CONTENT_TYPE;
use http::{HeaderValue, Method, Request};
use http_body_util::BodyExt as _;
use rustls::pki_types::CertificateDer;
use rustls::pki_types::pem::PemObject as _;
use serde_json::{Value, json};
use tokio::time::timeout;

use crate::error_response::ErrorResponse;
use crate::model_api::call::{RoutableCall, segment};
use crate::model_api::json_object::JsonObject;
use crate::model_api::model_name::{has, is_embedding};
use crate::router::attempts::{Attempts, error_message, read};
use crate::router::credential::basic;
use crate::router::route;
use crate::router::routed_call::{CallBody, RoutedCall};
use crate::router::working_attempts::WorkingAttempts;
use crate::upstream::body::{BoxError, OutgoingBody};
use crate::upstream::{Connectors, UpstreamClient, UpstreamFailure};
use crate::vendor::target::ChosenPlace;
use crate::vendor::{authorization, bedrock};

const CONNECT_TIMEOUT: Duration = Duration::from_secs(5);
const CHECK_TIMEOUT: Duration = Duration::from_secs(20);
/// Longest text of an answer that is reported, in characters.
const TEXT_MAX: usize = 600;
/// The limit on the model's output. It is the smallest that OpenAI's Responses API takes, and
/// reasoning models refuse a call that leaves them no room.
const OUTPUT_TOKENS: u32 = 16;
/// Words in the names of models that cannot be tested with a short text, such as those for audio,
/// images and video.
const UNCHECKED: [&str; 9] = [
    "realtime",
    "-live",
    "image",
    "dall-e",
    "tts",
    "transcribe",
    "whisper",
    "sora",
    "veo-",
];

/// The upstream's answer to a check.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct CheckAnswer {
    /// The host that answered.
    pub host: String,
    /// The HTTP status.
    pub status: u16,
    /// The model's text or the error message: one line, without the token. May be empty.
    pub text: String,
}

/// Why a check has no answer.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum CheckError {
    /// No call was made.
    #[error("{0}")]
    NotPossible(String),
    /// The call failed before an answer.
    #[error("{0}")]
    Failed(String),
}

/// Calls the model of the first route of a snapshot. `authorities` are CA certificates in PEM,
/// beside the system's. If `given_url` is the URL of a call, the check makes that kind of call.
///
/// # Errors
/// [`CheckError`].
pub async fn check_route(
    snapshot: &Snapshot,
    given_url: &str,
    proxies: Proxies,
    authorities: &[u8],
) -> Result<CheckAnswer, CheckError> {
    let not_possible = |text: &str| CheckError::NotPossible(text.to_owned());
    let route = snapshot.routes().next();
    let route = route.ok_or_else(|| not_possible("there is no route"))?;
    let Some((call, body)) = smallest_call(route, given_url) else {
        let (embeddings, _) = embeddings_call();
        let is_for_embeddings = is_embedding(route.model()) || given_url.contains("/embeddings");
        if is_for_embeddings && !has(route.model(), &UNCHECKED) {
            return Err(not_possible(&route::unserved(&embeddings, [route])));
        }
        return Err(not_possible(
            "its model cannot be tested with a short text request",
        ));
    };
    if snapshot
        .routes()
        .any(|route| authorization::derive_key(route).is_err())
    {
        return Err(not_possible(
            "its requests are signed with a key pair, which only an agent receives",
        ));
    }
    let authorities: Result<Vec<_>, _> = CertificateDer::pem_slice_iter(authorities).collect();
    let authorities = authorities.map_err(|_| not_possible("the CA certificates are not PEM"))?;
    let tls = crate::upstream::trust::client_config(&authorities, None);
    let upstream = Connectors::new(CONNECT_TIMEOUT, Arc::new(proxies), tls).client();
    let calling = Box::pin(async {
        let (mut call, mut body) = (call, body);
        loop {
            let (answer, text) = send(snapshot, route, &upstream, &call, &body).await?;
            match next_call(route, &call, &body, &text).filter(|_| answer.status >= 400) {
                Some(next) => (call, body) = next,
                None => return Ok::<_, ErrorResponse>(answer),
            }
        }
    });
    let late = |_| CheckError::Failed(format!("no answer within {CHECK_TIMEOUT:?}"));
    let answer = timeout(CHECK_TIMEOUT, calling).await.map_err(late)?;
    answer.map_err(|error| CheckError::Failed(printable(&error.message, route)))
}

/// The host that was called, as an extension of its response.
#[derive(Clone)]
struct Host(String);

/// Sends one kind of call, with the usual further attempts. Returns the result, and the whole body
/// of the response.
async fn send(
    snapshot: &Snapshot,
    route: Route<'_>,
    upstream: &UpstreamClient,
    call: &RoutableCall,
    body: &Value,
) -> Result<(CheckAnswer, String), ErrorResponse> {
    let (mut head, ()) = Request::new(()).into_parts();
    head.method = Method::POST;
    let json = HeaderValue::from_static("application/json");
    head.headers.insert(CONTENT_TYPE, json);
    let routed = RoutedCall {
        call,
        head: &head,
        named: Some(route.name()),
        model: Some(route.model().to_owned()),
        place: ChosenPlace::default(),
    };
    let text = body.to_string();

    // Make the same attempts as a real call, so that the check agrees with the agent.
    let working = WorkingAttempts::default();
    let mut attempts = Attempts::new(&working, snapshot, route, &routed);
    let answer = loop {
        let mut content = if call.needs_body() {
            CallBody::JsonObject {
                members: JsonObject::parse(text.as_bytes()).expect("the body is an object"),
                streamed: false,
            }
        } else {
            CallBody::Raw(OutgoingBody::Again(text.clone().into()))
        };
        let request = routed.request(route, &attempts.current, &mut content)?;
        let host = request.uri().host().unwrap_or_default().to_owned();

        let outcome = match upstream.call(request).await {
            Ok(mut answer) => {
                answer.extensions_mut().insert(Host(host));
                Ok(answer.map(|body| body.map_err(BoxError::from).boxed_unsync()))
            }
            Err(failure) => {
                let reason = match failure {
                    UpstreamFailure::Unreachable(_) => "upstream-unreachable",
                    _ => "upstream-broken",
                };
                let text = format!("{host}: {failure}");
                Err(ErrorResponse::temporary(reason, text))
            }
        };

        if let Some(outcome) = attempts.judge(outcome, true).await {
            break outcome?;
        }
    };

    let (answer, whole) = read(answer).await?;
    let text = if answer.status().is_success() {
        model_text(&whole)
    } else {
        error_message(&whole)
    };
    let host = answer.extensions().get::<Host>();
    let result = CheckAnswer {
        host: host.map(|host| host.0.clone()).unwrap_or_default(),
        status: answer.status().as_u16(),
        text: printable(&text, route),
    };
    Ok((result, whole))
}

/// Guesses from the model's name and from `given_url` which kind of call to make, and returns it
/// with its body. `None` if the route takes none that fits.
fn smallest_call(route: Route<'_>, given_url: &str) -> Option<(RoutableCall, Value)> {
    let model = route.model();
    let messages = json!([{"role": "user", "content": "Say OK."}]);
    let parts = json!({"role": "user", "parts": [{"text": "Say OK."}]});
    let google = |action: &str| RoutableCall::Generate {
        version: "v1".to_owned(),
        action: action.to_owned(),
    };
    let is_vertex = matches!(ApiForm::at(route.base_url()), ApiForm::VertexOpenAi(_));
    // OpenAI's reasoning models refuse `max_tokens`; not all compatible APIs know its successor.
    let limit = match Vendor::for_route(route) {
        Vendor::OpenAi | Vendor::Azure => "max_completion_tokens",
        Vendor::Anthropic | Vendor::Bedrock | Vendor::Vertex | Vendor::Generic | Vendor::Other => {
            "max_tokens"
        }
    };
    let chat = (
        RoutableCall::OpenAi("chat/completions"),
        json!({"messages": messages, limit: OUTPUT_TOKENS}),
    );
    let responses = responses_call();
    let claude = (
        RoutableCall::Messages { streamed: None },
        json!({"messages": messages, "max_tokens": OUTPUT_TOKENS}),
    );
    let gemini = (
        google("generateContent"),
        json!({"contents": [parts], "generationConfig": {"maxOutputTokens": OUTPUT_TOKENS}}),
    );
    let embed = (google("embedContent"), json!({"content": parts}));

    let given_path = given_url.split('?').next().unwrap_or_default();
    let calls = if has(model, &UNCHECKED) {
        Vec::new()
    } else if given_path.ends_with("/responses") {
        vec![responses]
    } else if is_embedding(model) && is_vertex && has(model, &["gemini-embedding-2"]) {
        vec![embed]
    } else if is_embedding(model) && is_vertex && !has(model, &["maas"]) {
        vec![(google("predict"), json!({"instances": [{"content": "OK"}]}))]
    } else if is_embedding(model) || given_path.ends_with("/embeddings") {
        vec![embeddings_call(), embed]
    } else if has(model, &["gpt"]) && has(model, &["codex", "-pro"]) {
        vec![responses, chat]
    } else if has(model, &["claude"]) && serves(route, "anthropic_messages") {
        vec![claude]
    } else {
        vec![chat, responses, claude, gemini]
    };
    let mut calls = calls.into_iter();
    calls.find(|(call, _)| route::takes(route, call))
}

fn responses_call() -> (RoutableCall, Value) {
    let body = json!({"input": "Say OK.", "max_output_tokens": OUTPUT_TOKENS, "store": false});
    (RoutableCall::OpenAi("responses"), body)
}

fn embeddings_call() -> (RoutableCall, Value) {
    (RoutableCall::OpenAi("embeddings"), json!({"input": "OK"}))
}

/// The call to try if a refusal says that the model takes another one. The name of a deployment
/// does not reveal its model.
fn next_call(
    route: Route<'_>,
    call: &RoutableCall,
    body: &Value,
    refusal: &str,
) -> Option<(RoutableCall, Value)> {
    let refusal: Value = serde_json::from_str(refusal).ok()?;
    let error = &refusal["error"];

    if error["code"] == "unsupported_parameter" && error["param"] == "max_tokens" {
        let mut members = body.as_object()?.clone();
        let limit = members.remove("max_tokens")?;
        members.insert("max_completion_tokens".to_owned(), limit);
        return Some((call.clone(), members.into()));
    }

    // Azure has a code for this. OpenAI only names the right path in its message.
    let names_responses = error["message"]
        .as_str()
        .is_some_and(|text| text.contains("v1/responses"));
    let next = match call {
        _ if error["code"] != "OperationNotSupported" && !names_responses => return None,
        RoutableCall::OpenAi("chat/completions") => responses_call(),
        RoutableCall::OpenAi("responses") if !names_responses => embeddings_call(),
        _ => return None,
    };
    route::takes(route, &next.0).then_some(next)
}

/// What the model said, in an answer of one of the protocols.
fn model_text(answer: &str) -> String {
    const PLACES: [&str; 4] = [
        "/content/0/text",
        "/choices/0/message/content",
        "/output/0/content/0/text",
        "/candidates/0/content/parts/0/text",
    ];
    let json: Value = serde_json::from_str(answer).unwrap_or_default();
    let text = PLACES.iter().find_map(|at| json.pointer(at)?.as_str());
    text.unwrap_or_default().to_owned()
}

/// Shortens an API's text to one line for a terminal, and removes the route's secrets, because some
/// APIs quote a token that they refuse.
fn printable(text: &str, route: Route<'_>) -> String {
    let token = route.token().value().and_then(|value| value.expose_str());
    let mut text = text.to_owned();
    for form in token.into_iter().flat_map(|token| sent_forms(route, token)) {
        if !form.is_empty() {
            text = text.replace(&form, "[token]");
        }
    }
    for (_, secret) in super::gateway::header_secrets(route) {
        if let Some(secret) = secret.expose_str() {
            text = text.replace(secret, "[secret]");
        }
    }
    let words = text.split(|c: char| c.is_control() || c.is_whitespace());
    let line = Vec::from_iter(
        words.filter(|word| !word.is_empty() && !word.contains(bedrock::KEY_PREFIX)),
    )
    .join(" ");
    line.chars().take(TEXT_MAX).collect()
}

/// The forms in which a route sends its token.
fn sent_forms(route: Route<'_>, token: &str) -> [String; 3] {
    let user = match route.auth() {
        Auth::Basic { user } => user.as_str(),
        _ => "",
    };
    let basic = basic(user, token);
    [token.to_owned(), segment(token), basic]
}
