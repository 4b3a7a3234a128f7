//! An issuer and MCP server whose answers a test can replace, and a user who logs in there.

use std::collections::BTreeMap;
use std::io::{BufRead as _, BufReader};
use std::process::Stdio;
use std::sync::{Arc, Mutex};

use axum::Router;
use axum::http::{StatusCode, Uri, header};
use axum::response::{IntoResponse as _, Response};
use reqwest::Url;
use serde_json::{Value, json};

use super::browser::Browser;
use crate::test_env::TestEnv;

/// A request, with the parameters of its query and its form.
#[derive(Clone, Debug)]
pub(super) struct Request {
    pub(super) path: String,
    pub(super) body: String,
    /// The URL of the service.
    pub(super) base: String,
    /// The number of earlier requests for this path.
    pub(super) count: usize,
    parameters: BTreeMap<String, String>,
}

impl Request {
    /// Empty if the parameter is absent.
    pub(super) fn get(&self, name: &str) -> &str {
        self.parameters.get(name).map_or("", String::as_str)
    }
}

pub(super) fn answer(status: u16, body: &Value) -> Response {
    let json = [(header::CONTENT_TYPE, "application/json")];
    (
        StatusCode::from_u16(status).unwrap(),
        json,
        body.to_string(),
    )
        .into_response()
}

fn with(mut usual: Value, changes: &Value) -> Response {
    let changes = changes.as_object().unwrap().clone();
    usual.as_object_mut().unwrap().extend(changes);
    answer(200, &usual)
}

/// The answer of the token endpoint, with changed fields.
pub(super) fn tokens(request: &Request, changes: &Value) -> Response {
    let n = request.count;
    let usual = json!({"access_token": format!("at-{n}"), "refresh_token": format!("rt-{n}"), "expires_in": 3600});
    with(usual, changes)
}

/// The metadata of the issuer, with changed fields.
pub(super) fn metadata(request: &Request, changes: &Value) -> Response {
    let at = |path: &str| format!("{}{path}", request.base);
    let usual = json!({
        "issuer": at(""), "authorization_endpoint": at("/authorize"), "token_endpoint": at("/token"),
        "registration_endpoint": at("/register"), "code_challenge_methods_supported": ["S256"],
    });
    with(usual, changes)
}

/// The redirect after a login, with more parameters.
pub(super) fn redirect(request: &Request, more: &str) -> Response {
    let (uri, state) = (request.get("redirect_uri"), request.get("state"));
    let location = format!("{uri}?code=the-code&state={state}{more}");
    (StatusCode::FOUND, [(header::LOCATION, location)]).into_response()
}

fn usual(request: &Request) -> Response {
    let base = &request.base;
    match request.path.as_str() {
        "/mcp" => {
            let challenge = format!(r#"Bearer scope="read", resource_metadata="{base}/about""#);
            let headers = [(header::WWW_AUTHENTICATE, challenge)];
            (StatusCode::UNAUTHORIZED, headers).into_response()
        }
        "/about" => {
            let about = json!({"resource": format!("{base}/mcp"), "authorization_servers": [base]});
            answer(200, &about)
        }
        "/.well-known/oauth-authorization-server" => metadata(request, &json!({})),
        "/register" => answer(
            201,
            &json!({"client_id": format!("client-{}", request.count)}),
        ),
        "/authorize" => redirect(request, ""),
        "/token" => tokens(request, &json!({})),
        _ => answer(404, &json!({})),
    }
}

pub(super) struct Service {
    pub(super) url: String,
    requests: Arc<Mutex<Vec<Request>>>,
}

impl Service {
    /// `play` answers a request, or leaves it to a service that follows the specifications.
    pub(super) async fn start(play: fn(&Request) -> Option<Response>) -> Self {
        let listener = tokio::net::TcpListener::bind("127.0.0.1:0").await.unwrap();
        let url = format!("http://{}", listener.local_addr().unwrap());
        let requests: Arc<Mutex<Vec<Request>>> = Arc::default();
        let (base, seen) = (url.clone(), Arc::clone(&requests));
        let serve = move |uri: Uri, body: String| {
            let all = format!("{base}/?{}&{body}", uri.query().unwrap_or_default());
            let all = Url::parse(&all).unwrap();
            let mut seen = seen.lock().unwrap();
            let request = Request {
                path: uri.path().to_owned(),
                base: base.clone(),
                count: seen.iter().filter(|r| r.path == uri.path()).count(),
                parameters: all.query_pairs().into_owned().collect(),
                body,
            };
            let response = play(&request).unwrap_or_else(|| usual(&request));
            seen.push(request);
            std::future::ready(response)
        };
        let router = Router::new().fallback(serve);
        tokio::spawn(async move { axum::serve(listener, router).await });
        Self { url, requests }
    }

    pub(super) fn requests(&self, path: &str) -> Vec<Request> {
        let all = self.requests.lock().unwrap();
        all.iter().filter(|r| r.path == path).cloned().collect()
    }

    /// One parameter of each request for a path.
    pub(super) fn received(&self, path: &str, name: &str) -> Vec<String> {
        let requests = self.requests(path);
        requests.iter().map(|r| r.get(name).to_owned()).collect()
    }

    /// Runs `provider login p`, and opens the login page. `URL` in `options` stands for this
    /// service. Returns standard error, as `Err` if the command failed.
    pub(super) async fn log_in(&self, env: &TestEnv, options: &str) -> Result<String, String> {
        let options = options.replace("URL", &self.url);
        let line = format!("provider login p --no-browser --timeout=1m {options}");
        let mut command = env.command(&line.split_whitespace().collect::<Vec<_>>());
        command.stdin(Stdio::null()).stdout(Stdio::null());
        let mut child = command.stderr(Stdio::piped()).spawn().unwrap();
        let mut said = String::new();
        for line in BufReader::new(child.stderr.take().unwrap()).lines() {
            let line = line.unwrap();
            if let Some((_, page)) = line.split_once("log in at ") {
                let last = Browser::default().follow(&page.parse().unwrap()).await;
                last.expect_err("the login ends on this machine");
            }
            said = format!("{said}{line}\n");
        }
        if child.wait().unwrap().success() {
            Ok(said)
        } else {
            Err(said)
        }
    }
}

/// The token that the replica serves for the provider `p`.
pub(super) async fn token(env: &TestEnv) -> String {
    let client = reqwest::Client::builder().no_proxy().build().unwrap();
    let answer = client
        .get(format!("{}/v1/token/p", env.url))
        .bearer_auth(crate::test_env::ADMIN_TOKEN)
        .send()
        .await;
    answer.unwrap().text().await.unwrap().trim().to_owned()
}
