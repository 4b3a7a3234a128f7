//! `GET /v1/token/PROVIDER/KEY`: one token, for scripts and programs without OAuth.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use axum::extract::rejection::PathRejection;
use axum::extract::{Path, Query, Request, State};
use axum::http::request::Parts;
use axum::http::{HeaderMap, HeaderValue, StatusCode, Version, header};
use axum::response::{IntoResponse as _, Response};
use evermint_core::id::{Generation, Position};
use evermint_core::time::CalendarMs;
use jiff::Timestamp;
use serde::{Deserialize, Serialize};

use super::response;
use crate::auth::caller::Caller;
use crate::auth::identity::workload::{Purpose, Wanted};
use crate::auth::person;
use crate::auth::policy::{self, AllowedCallers, MethodPolicy, RoleScope};
use crate::auth::roles::Role;
use crate::error::{self, Error};
use crate::operations::reads::live_tokens::{Known, LiveToken};
use crate::operations::reads::readable::TokenName;
use crate::transport::http::{Exchange, HttpServer};
use crate::validate::RequestValidator;

/// The policy for operators and sandboxes.
const READ_POLICY: MethodPolicy = MethodPolicy {
    path: "GET /v1/token",
    callers: AllowedCallers::SandboxOr(Role::Editor),
    scope: "sandbox:write",
    place: RoleScope::Workspace,
};

/// Maximum time for which a request waits for a newer token.
const WAIT_MAX: Duration = Duration::from_secs(60);

/// Maximum wait with HTTP/1.1, where a waiting client cannot show that it is still connected.
const WAIT_MAX_HTTP1: Duration = Duration::from_secs(25);

/// The names in the path.
#[derive(Default, Deserialize)]
#[serde(default)]
pub(crate) struct Names {
    provider: String,
    key: String,
}

impl Names {
    /// The names in the path of a read, if they need no decoding.
    pub(crate) fn plain(path: &str) -> Option<Self> {
        let names = path.strip_prefix("/v1/token/")?;
        let (provider, key) = names.split_once('/').unwrap_or((names, ""));
        let is_plain = !provider.is_empty()
            && !names.ends_with('/')
            && !names.contains('%')
            && !key.contains('/');
        is_plain.then(|| Self {
            provider: provider.to_owned(),
            key: key.to_owned(),
        })
    }
}

/// The parameters of the query.
#[derive(Default, Deserialize)]
#[serde(default)]
pub(super) struct Parameters {
    workspace: String,
    /// Seconds to wait for a token other than the one in `if-none-match`.
    wait: u64,
    /// Chooses among clients that accept the same identity token.
    client_id: Option<String>,
    /// The user whose token is wanted from a connector.
    user: String,
    /// The `etag` or the generation of a token that an API has refused.
    refused: Option<String>,
}

/// A token in JSON.
#[derive(Serialize)]
struct TokenBody<'a> {
    provider: &'a str,
    key: &'a str,
    value: &'a str,
    /// All values, if the credential has several.
    #[serde(skip_serializing_if = "BTreeMap::is_empty")]
    values: BTreeMap<&'a str, &'a str>,
    expires_at: Option<String>,
    generation: u64,
}

/// Answers a request.
pub(crate) async fn read(
    State(server): State<Arc<HttpServer>>,
    names: Result<Path<Names>, PathRejection>,
    request: Request,
) -> Response {
    let mut exchange = server.begin(READ_POLICY.path, &request);
    let (head, _) = request.into_parts();
    let result = match names {
        Ok(Path(names)) => answer(&server, &mut exchange, &names, &head).await,
        Err(_) => Err(error::invalid_field("path", "must be UTF-8")),
    };
    exchange.end(result, |error| {
        response::refuse(error, response::status(error.code()), error.reason.as_str())
    })
}

async fn answer(
    server: &HttpServer,
    exchange: &mut Exchange<'_>,
    names: &Names,
    head: &Parts,
) -> Result<Response, Error> {
    let mut fields = RequestValidator::default();
    let query = match head.uri.query() {
        Some(_) => Query::try_from_uri(&head.uri),
        None => Ok(Query(Parameters::default())),
    };
    let query = query.map_err(|problem| fields.problem("query", problem.body_text()));
    let parameters = query.ok().map(|query| query.0);
    let given = parameters.as_ref().map_or("", |p| &p.workspace);
    let workspace = fields.optional("workspace", given);
    let provider = fields.optional("provider", &names.provider);
    let key = fields.optional("key", &names.key);
    let user = fields.optional("user", parameters.as_ref().map_or("", |p| &p.user));
    let (parameters, name) = fields.finish(|| {
        let name = TokenName {
            workspace: workspace?,
            provider: provider?,
            key: key?,
            user: user?,
        };
        Some((parameters?, name))
    })?;

    let authenticator = exchange.authenticator();
    authenticator.replica.prepare_read().await?;
    let wanted = Wanted {
        purpose: Purpose::Token,
        workspace: name.workspace.clone(),
        client_id: parameters.client_id,
    };
    let caller = authenticator
        .identify_reader(&exchange.connection, &wanted)
        .await?;
    if !matches!(caller, Caller::Client(_)) {
        policy::check(&READ_POLICY, &caller)?;
    }
    let call = exchange.admit(caller)?;
    person::confirm(&authenticator.replica, &call.caller).await?;

    let operations = &server.operations;
    if let Some(text) = &parameters.refused {
        let refused = parse_tag(text).ok_or_else(|| {
            error::invalid_field(
                "refused",
                "must be the etag or the generation of a token, never the token",
            )
        })?;
        Box::pin(operations.report_read_token(&call, &name, refused)).await?;
    }
    let Some((tag, known)) = known_value(&head.headers) else {
        let token = operations.live_token(&call, &name).await?;
        return encode(&token, &head.headers);
    };
    let max = match head.version {
        Version::HTTP_2 => WAIT_MAX,
        _ => WAIT_MAX_HTTP1,
    };
    let wait = Duration::from_secs(parameters.wait).min(max);
    match operations.next_token(&call, &name, known, wait).await? {
        Some(token) => encode(&token, &head.headers),
        None => {
            let headers = [
                (header::ETAG, tag),
                (header::CACHE_CONTROL, HeaderValue::from_static("no-store")),
            ];
            Ok((StatusCode::NOT_MODIFIED, headers).into_response())
        }
    }
}

/// The value that the client has, by `if-none-match`. Its tag consists of generation and position;
/// the generation alone is accepted too.
fn known_value(headers: &HeaderMap) -> Option<(HeaderValue, Known)> {
    let tag = headers.get(header::IF_NONE_MATCH)?;
    Some((tag.clone(), parse_tag(tag.to_str().ok()?.trim())?))
}

fn parse_tag(text: &str) -> Option<Known> {
    let text = text.strip_prefix("W/").unwrap_or(text).trim_matches('"');
    let known = match text.split_once('.') {
        Some((_, position)) => Known::Position(Position(position.parse().ok()?)),
        None => Known::Generation(Generation(text.parse().ok()?)),
    };
    Some(known)
}

fn encode(token: &LiveToken, headers: &HeaderMap) -> Result<Response, Error> {
    let missing = || error::internal("the credential has no value for its key");
    let value = token.value().ok_or_else(missing)?;
    let wants_json = headers.get_all(header::ACCEPT).iter().any(|accept| {
        accept
            .to_str()
            .is_ok_and(|a| a.contains("application/json"))
    });
    let mut response = if wants_json {
        let has_several = token.values.len() > 1;
        let values = token.values.iter().filter(|_| has_several);
        let values = values.filter_map(|(key, value)| Some((key.as_str(), value.expose_str()?)));
        let body = TokenBody {
            provider: token.provider.as_str(),
            key: token.key.as_str(),
            value: value.expose_str().ok_or_else(missing)?,
            values: values.collect(),
            expires_at: token.expiry.and_then(|(_, end)| rfc3339(end)),
            generation: token.generation.0,
        };
        response::json(StatusCode::OK, &body)
    } else {
        let text = HeaderValue::from_static("text/plain; charset=utf-8");
        response::secret(StatusCode::OK, text, value.clone())
    };

    // The generation alone does not identify a value: a new provider with an old name starts again
    // at 1.
    let tag = format!("\"{}.{}\"", token.generation, token.position);
    if let Ok(tag) = HeaderValue::try_from(tag) {
        response.headers_mut().insert(header::ETAG, tag);
    }
    Ok(response)
}

fn rfc3339(at: CalendarMs) -> Option<String> {
    let at = Timestamp::from_millisecond(i64::try_from(at.0).ok()?).ok()?;
    Some(format!("{at:.3}"))
}
