//! Keeps a route of another provider from taking the calls that a program makes with a vendor's key.
//!
//! A route's variables lead all calls of an SDK to the agent. One with the placeholder of the vendor's
//! key takes that route only if it names the route, its model or `any`. Otherwise it goes to the
//! key's own server.

use bytes::Bytes;
use evermint_client::Snapshot;
use evermint_environment::gateway_urls::gateway_urls;
use evermint_environment::protocols::serves;
use http::request::Parts;
use http::{HeaderValue, Uri};

use crate::callers::secret::KEY_HEADERS;
use crate::model_api::call::RoutableCall;
use crate::model_api::json_object::JsonObject;
use crate::model_api::model_name::{likeness, published};
use crate::router::route::{self, ANY_MODEL};
use crate::router::routed_call::incoming;

/// The key's variable, the beginning of the API's protocols, and the vendor's host.
const VENDORS: [(&str, &str, &str); 3] = [
    ("ANTHROPIC_API_KEY", "anthropic_", "api.anthropic.com"),
    ("OPENAI_API_KEY", "openai_", "api.openai.com"),
    (
        "GEMINI_API_KEY",
        "google_",
        "generativelanguage.googleapis.com",
    ),
];

/// A call with a vendor's key that a route of another provider could take, or none.
pub(crate) struct KeyedCall {
    call: RoutableCall,
    provider: String,
    /// Its URL at the key's server.
    pub(crate) url: Uri,
}

impl KeyedCall {
    /// `None` for any other request.
    pub(crate) fn from_request(snapshot: &Snapshot, head: &Parts) -> Option<Self> {
        let has_placeholder = |key: &str| {
            let mut values = KEY_HEADERS
                .iter()
                .filter_map(|name| head.headers.get(*name));
            values.any(|value: &HeaderValue| value.as_bytes().ends_with(key.as_bytes()))
        };
        let (key, api, host) = VENDORS.into_iter().find(|(key, ..)| has_placeholder(key))?;
        let credential = snapshot.credential(key)?;
        let provider = credential.provider();

        let mut routes = snapshot
            .routes()
            .filter(|route| serves(*route, api))
            .peekable();
        let is_own = routes.peek().is_some() && routes.all(|route| route.provider() == provider);
        let (path, target) = (head.uri.path(), head.uri.path_and_query()?.as_str());
        let is_of_api = path.starts_with("/v1") || path.starts_with("/upload/");
        if is_own || !is_of_api || head.headers.contains_key(route::HEADER) {
            return None;
        }

        let url = match gateway_urls(snapshot).find(|gateway| gateway.provider == provider) {
            Some(gateway) if api == "openai_" => {
                gateway.value.clone() + target.strip_prefix("/v1")?
            }
            Some(gateway) => gateway.value.clone() + target,
            None => credential
                .endpoint(host, 443)
                .map(|_| format!("https://{host}{target}"))?,
        };
        let call = RoutableCall::from_request(&head.method, path)
            .or_else(|| RoutableCall::other(&head.method, path, &head.headers))?;
        Some(Self {
            call,
            provider: provider.to_owned(),
            url: url.parse().ok()?,
        })
    }

    /// Whether the body can name a model.
    pub(crate) fn needs_body(&self) -> bool {
        self.call.needs_body()
    }

    /// Whether a route gets the call. `body` is empty unless it [is needed](Self::needs_body).
    pub(crate) fn takes_route(&self, snapshot: &Snapshot, head: &Parts, body: &Bytes) -> bool {
        if matches!(self.call, RoutableCall::Models | RoutableCall::Model(_)) {
            return snapshot.routes().next().is_some();
        }

        let in_body = JsonObject::from_bytes(body)
            .ok()
            .and_then(|json| json.text("model"));
        let model = incoming(head).model(&self.call, in_body);
        let Ok(route) = route::choose(snapshot, None, &self.call, model.as_deref()) else {
            return false;
        };
        match model {
            _ if route.provider() == self.provider => true,
            Some(model) => {
                published(&model).1 == ANY_MODEL || likeness(&model, route.model()).is_some()
            }
            // A chat without a model leaves it to the route, and either server may have a stored object.
            None => self.needs_body() || !head.method.as_str().starts_with('P'),
        }
    }
}
