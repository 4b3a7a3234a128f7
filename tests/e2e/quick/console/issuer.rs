//! An OpenID provider that signs tokens of operators, and an OAuth issuer at which each user agrees
//! at once.

use std::collections::BTreeMap;
use std::sync::{Arc, Mutex};

use aws_lc_rs::signature::{Ed25519KeyPair, KeyPair as _};
use axum::extract::{Query, State};
use axum::http::StatusCode;
use axum::response::{IntoResponse as _, Redirect, Response};
use axum::routing::{get, post};
use axum::{Form, Json, Router};
use base64::Engine as _;
use base64::engine::general_purpose::URL_SAFE_NO_PAD;
use evermint_harness::unix_ms;
use reqwest::Url;
use serde_json::json;
use tokio::net::TcpListener;

pub(super) type Fields = BTreeMap<String, String>;

pub(super) struct Issuer {
    pub(super) url: String,
    key: Ed25519KeyPair,
    /// The requests for tokens.
    pub(super) requests: Mutex<Vec<Fields>>,
    /// The error of all refreshes, if they fail.
    pub(super) refusal: Mutex<Option<&'static str>>,
}

impl Issuer {
    pub(super) async fn start() -> Arc<Self> {
        let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let url = format!("http://{}", listener.local_addr().unwrap());
        let key = Ed25519KeyPair::generate().unwrap();
        let x = URL_SAFE_NO_PAD.encode(key.public_key().as_ref());
        let keys =
            json!({"keys": [{"kty": "OKP", "crv": "Ed25519", "use": "sig", "kid": "k", "x": x}]});
        let metadata = json!({"issuer": url, "jwks_uri": format!("{url}/keys")});
        let issuer = Arc::new(Self {
            url,
            key,
            requests: Mutex::default(),
            refusal: Mutex::default(),
        });
        let routes = Router::new()
            .route(
                "/.well-known/openid-configuration",
                get(move || async { Json(metadata) }),
            )
            .route("/keys", get(move || async { Json(keys) }))
            .route("/authorize", get(authorize))
            .route("/token", post(token))
            .route("/down", post(async || StatusCode::INTERNAL_SERVER_ERROR))
            .route(
                "/refusing",
                post(async || {
                    (
                        StatusCode::BAD_REQUEST,
                        Json(json!({"error": "unsupported_token_type"})),
                    )
                }),
            )
            .with_state(Arc::clone(&issuer));
        tokio::spawn(async move { axum::serve(listener, routes).await });
        issuer
    }

    /// The token of an operator whose name is its role.
    pub(super) fn operator(&self, role: &str, lifetime_secs: u64) -> String {
        let now = unix_ms() / 1_000;
        let header = json!({"alg": "EdDSA", "kid": "k"});
        let claims = json!({
            "iss": self.url, "aud": "evermint", "sub": role, "roles": [role], "iat": now, "exp": now + lifetime_secs,
        });
        let signed = [header, claims].map(|part| URL_SAFE_NO_PAD.encode(part.to_string()));
        let signed = signed.join(".");
        let signature = URL_SAFE_NO_PAD.encode(self.key.sign(signed.as_bytes()));
        format!("{signed}.{signature}")
    }
}

/// RFC 6749 §4.1.2.
async fn authorize(Query(query): Query<Fields>) -> Redirect {
    let answer = [("code", "a-code"), ("state", &query["state"])];
    let back = Url::parse_with_params(&query["redirect_uri"], answer).unwrap();
    Redirect::to(back.as_str())
}

/// RFC 6749 §5.
async fn token(State(issuer): State<Arc<Issuer>>, Form(form): Form<Fields>) -> Response {
    let is_refresh = form["grant_type"] == "refresh_token";
    let refusal = issuer.refusal.lock().unwrap().filter(|_| is_refresh);
    let is_wrong = form
        .get("client_secret")
        .is_some_and(|s| s.contains("wrong"));
    let mut requests = issuer.requests.lock().unwrap();
    requests.push(form);
    if let Some(error) = refusal.or(is_wrong.then_some("invalid_client")) {
        return (StatusCode::BAD_REQUEST, Json(json!({"error": error}))).into_response();
    }
    let n = requests.len();
    Json(json!({
        "access_token": format!("access-{n}"), "refresh_token": format!("refresh-{n}"),
        "token_type": "Bearer", "expires_in": 3_000,
    }))
    .into_response()
}
