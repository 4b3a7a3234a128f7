//! The API that the programs call. It rejects expired tokens and revoked keys.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::Instant;

use axum::Router;
use axum::extract::State;
use axum::http::{HeaderMap, StatusCode};
use axum::routing::post;
use evermint_harness::digest12;
use tokio::net::TcpListener;

use crate::history::Event;
use crate::settings::times;
use crate::world::World;

const KEY_PREFIX: &str = "made-up-key-of-the-chaos-tests-";

pub(super) struct Api {
    world: Arc<World>,
    pub(super) url: String,
    /// When the cluster acknowledged each key, by its number.
    stored: Mutex<BTreeMap<u64, Instant>>,
    /// The hashes of the tokens that it has received.
    tokens: Mutex<BTreeSet<String>>,
}

/// The text of the key with this number.
pub(super) fn key(number: u64) -> String {
    format!("{KEY_PREFIX}{number}")
}

impl Api {
    pub(super) async fn start(world: &Arc<World>) -> std::io::Result<Arc<Self>> {
        let listener = TcpListener::bind("127.0.0.1:0").await?;
        let api = Arc::new(Self {
            world: Arc::clone(world),
            tokens: Mutex::default(),
            url: format!("http://{}/v1", listener.local_addr()?),
            stored: Mutex::default(),
        });

        let router = Router::new().route("/v1/chat/completions", post(respond));
        tokio::spawn(axum::serve(listener, router.with_state(Arc::clone(&api))).into_future());
        Ok(api)
    }

    /// Records that the cluster has this key. Earlier keys are revoked after [`times::CHANGE_MAX`].
    pub(super) fn note_stored(&self, number: u64) {
        self.stored().insert(number, Instant::now());
    }

    /// A key whose write had an unknown outcome is never revoked, since that write may apply late.
    fn is_revoked(&self, number: u64) -> bool {
        let stored = self.stored();
        let successor = stored.range(number + 1..).next();
        stored.contains_key(&number)
            && successor.is_some_and(|(_, at)| at.elapsed() > times::CHANGE_MAX)
    }

    /// Records the first use of a token, and returns whether the strict issuer considers it valid.
    fn accept(&self, token: &str) -> bool {
        let mut tokens = self.tokens.lock().unwrap_or_else(PoisonError::into_inner);
        if tokens.insert(digest12(token)) {
            self.world.recorder.note(Event::ProgramToken {
                token: digest12(token),
            });
        }
        self.world.strict.handle().is_live(token)
    }

    fn stored(&self) -> MutexGuard<'_, BTreeMap<u64, Instant>> {
        self.stored.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

async fn respond(
    State(api): State<Arc<Api>>,
    headers: HeaderMap,
    _body: String,
) -> (StatusCode, &'static str) {
    let header = headers
        .get("authorization")
        .and_then(|value| value.to_str().ok());
    let token = header.unwrap_or_default().trim_start_matches("Bearer ");

    match token
        .strip_prefix(KEY_PREFIX)
        .and_then(|number| number.parse().ok())
    {
        Some(number) if api.is_revoked(number) => {
            (StatusCode::UNAUTHORIZED, "the key was replaced")
        }
        None if !api.accept(token) => (StatusCode::UNAUTHORIZED, "the token is not valid"),
        Some(_) | None => (StatusCode::OK, "{}"),
    }
}
