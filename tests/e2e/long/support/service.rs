//! Services that accept only live tokens, each below its own path.

use std::collections::{BTreeMap, BTreeSet};
use std::net::SocketAddr;
use std::path::PathBuf;
use std::process::Stdio;
use std::sync::{Arc, Mutex};

use aws_lc_rs::digest::{SHA256, digest};
use axum::Router;
use axum::body::{Bytes, to_bytes};
use axum::extract::{Request, State};
use axum::http::{HeaderMap, HeaderName, StatusCode, header};
use axum::response::{IntoResponse, Response};
use base64::Engine;
use base64::engine::general_purpose::STANDARD;
use evermint_harness::digest12;
use evermint_issuer::Handle;
use evermint_mocks::TlsFront;
use serde_json::{Value, json};
use tokio::io::AsyncWriteExt;
use tokio::net::TcpListener;
use tokio::process::Command;
use tokio::task::JoinSet;

/// Longest request in bytes.
const REQUEST_MAX: usize = 16 << 20;

/// A TLS server for `localhost`. Stopped when it is dropped.
#[derive(Debug)]
pub(crate) struct Service {
    front: TlsFront,
    seen: Arc<Mutex<Seen>>,
    _server: JoinSet<()>,
}

/// The tokens of all requests.
#[derive(Debug, Default)]
struct Seen {
    /// By the first part of the path.
    live: BTreeMap<String, BTreeSet<String>>,
    rejected: Vec<String>,
}

struct Context {
    issuer: Handle,
    /// The directory of the git repositories.
    repositories: PathBuf,
    seen: Arc<Mutex<Seen>>,
}

impl Service {
    /// Accepts the live tokens of `issuer`.
    ///
    /// # Panics
    /// If it cannot listen.
    pub(crate) async fn start(issuer: Handle, repositories: PathBuf) -> Self {
        let seen = Arc::<Mutex<Seen>>::default();
        let context = Arc::new(Context {
            issuer,
            repositories,
            seen: Arc::clone(&seen),
        });
        let router = Router::new().fallback(answer).with_state(context);
        let listener = TcpListener::bind("127.0.0.1:0").await.expect("a port");
        let address: SocketAddr = listener.local_addr().expect("its address");
        let mut server = JoinSet::new();
        server.spawn(async move {
            axum::serve(listener, router).await.expect("it serves");
        });
        Self {
            front: TlsFront::before(address).await,
            seen,
            _server: server,
        }
    }

    /// `localhost:PORT`.
    pub(crate) fn host(&self) -> String {
        format!("localhost:{}", self.front.port())
    }

    /// The certificate to trust, in PEM.
    pub(crate) fn certificate(&self) -> &str {
        self.front.certificate()
    }

    /// The number of different live tokens in requests below a path.
    pub(crate) fn tokens(&self, path: &str) -> usize {
        let seen = self.seen.lock().expect("no panic");
        seen.live.get(path).map_or(0, BTreeSet::len)
    }

    /// The requests with a token that was not live.
    pub(crate) fn rejected(&self) -> Vec<String> {
        self.seen.lock().expect("no panic").rejected.clone()
    }
}

/// The token as a bearer token, or as the password.
fn token(headers: &HeaderMap) -> Option<String> {
    let (scheme, value) = headers
        .get(header::AUTHORIZATION)?
        .to_str()
        .ok()?
        .split_once(' ')?;
    if scheme.eq_ignore_ascii_case("bearer") {
        return Some(value.to_owned());
    }
    let text = String::from_utf8(STANDARD.decode(value).ok()?).ok()?;
    Some(text.split_once(':')?.1.to_owned())
}

async fn answer(State(context): State<Arc<Context>>, request: Request) -> Response {
    let path = request.uri().path().to_owned();
    let area = path.split('/').nth(1).unwrap_or_default();
    let token = token(request.headers());
    let is_live = token
        .as_ref()
        .is_some_and(|token| context.issuer.is_live(token));
    if let Some(token) = token {
        let mut seen = context.seen.lock().expect("no panic");
        let token = digest12(&token);
        if is_live {
            seen.live.entry(area.to_owned()).or_default().insert(token);
        } else {
            seen.rejected.push(format!("{path}: {token}"));
        }
    }
    if !is_live {
        let challenge = [(header::WWW_AUTHENTICATE, "Basic realm=\"test\"")];
        // Registries send this with their challenge, and docker 20.10 requires it.
        let version =
            (area == "v2").then_some([("docker-distribution-api-version", "registry/2.0")]);
        return (StatusCode::UNAUTHORIZED, challenge, version, ()).into_response();
    }
    match area {
        "git" => git(&context.repositories, request).await,
        "v2" => registry(&path),
        "api" | "apis" => kubernetes(&path),
        "metrics" => "test_metric 1\n".into_response(),
        _ => "ok".into_response(),
    }
}

/// Runs `git http-backend`, which is a CGI program.
async fn git(repositories: &std::path::Path, request: Request) -> Response {
    let (head, body) = request.into_parts();
    let body = to_bytes(body, REQUEST_MAX).await.expect("a request of git");
    let path = head.uri.path().trim_start_matches("/git");
    let mut command = Command::new("git");
    command
        .arg("http-backend")
        .env("GIT_PROJECT_ROOT", repositories)
        .env("GIT_HTTP_EXPORT_ALL", "1")
        .env("REMOTE_USER", "test")
        .env("REQUEST_METHOD", head.method.as_str())
        .env("PATH_INFO", path)
        .env("QUERY_STRING", head.uri.query().unwrap_or_default())
        .env("CONTENT_LENGTH", body.len().to_string());
    for (name, variable) in [
        (header::CONTENT_TYPE, "CONTENT_TYPE"),
        (header::CONTENT_ENCODING, "HTTP_CONTENT_ENCODING"),
        (HeaderName::from_static("git-protocol"), "GIT_PROTOCOL"),
    ] {
        if let Some(value) = head.headers.get(name).and_then(|value| value.to_str().ok()) {
            command.env(variable, value);
        }
    }
    let mut child = command
        .stdin(Stdio::piped())
        .stdout(Stdio::piped())
        .spawn()
        .expect("git runs");
    let mut input = child.stdin.take().expect("a pipe");
    // The program may end before it has read everything.
    let feed = tokio::spawn(async move { input.write_all(&body).await });
    let output = child.wait_with_output().await.expect("git ends").stdout;
    drop(feed);
    cgi(&output)
}

/// The response in the output of a CGI program.
fn cgi(output: &[u8]) -> Response {
    let end = output.windows(4).position(|window| window == b"\r\n\r\n");
    let end = end.expect("the program writes headers");
    let head = String::from_utf8_lossy(&output[..end]);
    let mut response = Bytes::copy_from_slice(&output[end + 4..]).into_response();
    for (name, value) in head.lines().filter_map(|line| line.split_once(": ")) {
        if name == "Status" {
            let code = value.split(' ').next().and_then(|code| code.parse().ok());
            *response.status_mut() = code.expect("a status");
        } else {
            let name: HeaderName = name.parse().expect("a header");
            response
                .headers_mut()
                .insert(name, value.parse().expect("a value"));
        }
    }
    response
}

/// A registry with one image.
fn registry(path: &str) -> Response {
    const IMAGE: &str = "application/vnd.docker.distribution.manifest.v2+json";
    let id = |content: &str| {
        format!(
            "sha256:{}",
            hex::encode(digest(&SHA256, content.as_bytes()).as_ref())
        )
    };
    let config = "{}";
    let (kind, content) = if path.contains("/manifests/") {
        let config = json!({
            "mediaType": "application/vnd.docker.container.image.v1+json", "size": 2, "digest": id(config),
        });
        let manifest = json!({
            "schemaVersion": 2, "mediaType": IMAGE, "config": config, "layers": [],
        });
        (IMAGE, manifest.to_string())
    } else {
        ("application/json", config.to_owned())
    };
    let headers = [
        ("content-type", kind.to_owned()),
        ("docker-distribution-api-version", "registry/2.0".to_owned()),
        ("docker-content-digest", id(&content)),
    ];
    (headers, content).into_response()
}

/// A Kubernetes API with one namespace.
fn kubernetes(path: &str) -> Response {
    let answer = match path {
        "/api" => {
            json!({ "kind": "APIVersions", "versions": ["v1"], "serverAddressByClientCIDRs": [] })
        }
        "/apis" => json!({ "kind": "APIGroupList", "apiVersion": "v1", "groups": [] }),
        "/api/v1" => json!({
            "kind": "APIResourceList", "groupVersion": "v1", "resources": [{
                "name": "namespaces", "singularName": "namespace", "namespaced": false,
                "kind": "Namespace", "verbs": ["get", "list"],
            }],
        }),
        "/api/v1/namespaces" => json!({
            "kind": "NamespaceList", "apiVersion": "v1", "metadata": { "resourceVersion": "1" },
            "items": [{ "metadata": { "name": "default" } }],
        }),
        _ => Value::Null,
    };
    if answer.is_null() {
        return StatusCode::NOT_FOUND.into_response();
    }
    (
        [(header::CONTENT_TYPE, "application/json")],
        answer.to_string(),
    )
        .into_response()
}
