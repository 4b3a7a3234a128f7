//! Answers `GET /v1/models` and `GET /v1/models/NAME` without calling an API.
//!
//! A sandbox's models are those of its routes. The responses have the fields of both OpenAI and
//! Anthropic, and Google's for its SDKs.

use evermint_client::{Route, Snapshot};
use http::{Response, StatusCode};
use serde_json::{Value, json};

use crate::error_response::{ErrorResponse, json_response};
use crate::model_api::call::Dialect;
use crate::model_api::model_name::{likeness, published};
use crate::upstream::body::Body;

/// The models of all routes, in a format that the SDKs of the dialect accept.
pub(crate) fn list(snapshot: &Snapshot, dialect: Dialect) -> Response<Body> {
    let names = names(snapshot);
    let entries = |dialect| Vec::from_iter(names.iter().map(|name| entry(name, dialect)));
    let mut list = json!({
        "object": "list",
        "data": entries(Dialect::OpenAi),
        "has_more": false,
        "first_id": names.first(),
        "last_id": names.last(),
    });
    if dialect == Dialect::Google {
        list["models"] = entries(dialect).into();
    }
    json_response(StatusCode::OK, &list)
}

/// Describes the model of the route that best matches `name`; `None` if no route has it.
pub(crate) fn one(snapshot: &Snapshot, name: &str, dialect: Dialect) -> Option<Response<Body>> {
    let models = snapshot.routes().map(Route::model);
    let alike = models.filter_map(|model| Some((likeness(name, model)?, model)));
    let (_, model) = alike.min()?;
    Some(json_response(StatusCode::OK, &entry(model, dialect)))
}

pub(crate) fn unknown(snapshot: &Snapshot, name: &str) -> ErrorResponse {
    let known = names(snapshot).join(", ");
    let text = format!("no route of this sandbox has the model {name:?}; their models: {known}");
    ErrorResponse::new(StatusCode::NOT_FOUND, "no-such-model", text)
}

fn names(snapshot: &Snapshot) -> Vec<&str> {
    let mut names: Vec<_> = snapshot.routes().map(Route::model).collect();
    names.sort_unstable();
    names.dedup();
    names
}

fn entry(name: &str, dialect: Dialect) -> Value {
    match dialect {
        Dialect::Google => {
            json!({"name": format!("models/{}", published(name).1), "displayName": name})
        }
        Dialect::OpenAi | Dialect::Anthropic => json!({
            "id": name, "object": "model", "type": "model", "display_name": name,
            "created": 0, "created_at": "1970-01-01T00:00:00Z", "owned_by": "evermint",
        }),
    }
}
