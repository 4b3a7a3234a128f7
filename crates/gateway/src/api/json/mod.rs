//! The API as JSON over HTTP. A request becomes a gRPC call of the same process, so it passes the
//! same middleware and the same method. The protos define the paths and the messages; no method has
//! code here.

mod answer;
mod binding;
mod decode;
mod idempotency;
mod openapi;
#[cfg(test)]
mod reference;
mod schema;

use std::sync::Arc;

use axum::body::Bytes;
use axum::extract::Request;
use axum::http::uri::PathAndQuery;
use axum::http::{HeaderValue, StatusCode, Uri, Version, header};
use axum::response::Response;
use evermint_core::time::millis;
use evermint_proto::reason::Reason;
use futures::future::BoxFuture;
use prost::Message as _;
use prost_reflect::Value;
use tonic::Status;

use crate::error::{self, Error};
use crate::transport::http::HttpServer;
use crate::transport::message::{self, Transcoder};
use binding::{BINDINGS, Binding};
pub(crate) use openapi::{PATH as OPENAPI_PATH, document as openapi};

/// Passes a request to its gRPC service.
pub(crate) type Grpc = Box<dyn FnOnce(Request) -> BoxFuture<'static, Response> + Send>;

/// The fields that let a call wait.
const WAIT_FIELDS: [&str; 2] = ["wait_ms", "timeout_ms"];

/// Whether a method has this path.
pub(crate) fn has_path(path: &str) -> bool {
    // Reads of tokens are the frequent requests.
    !path.starts_with("/v1/token") && BINDINGS.iter().any(|b| b.values(path).is_some())
}

/// Answers a request for a path that [`has_path`] knows.
pub(crate) async fn answer(server: Arc<HttpServer>, mut request: Request, grpc: Grpc) -> Response {
    let binding = match rewrite_as_grpc(&mut request) {
        Ok(binding) => binding,
        Err(refused) => return *refused,
    };
    let operations = Arc::clone(&server.operations);
    let call = move |request: Request| idempotency::call(operations, binding, request, grpc);
    let response = Box::pin(server.middleware.handle(request, call)).await;
    answer::from_grpc(binding, response).await
}

/// Gives a request the path of its gRPC method, and the conversion of its body.
fn rewrite_as_grpc(request: &mut Request) -> Result<&'static Binding, Box<Response>> {
    let bindings = BINDINGS.iter();
    let mut bindings = bindings.filter(|binding| binding.http_method == request.method());
    let found = bindings.find_map(|b| Some((b, b.values(request.uri().path())?)));
    let Some((binding, mut parameters)) = found else {
        return Err(Box::new(wrong_method(request.uri().path())));
    };

    // A page can send a form without CORS, but no JSON.
    let content = request.headers().get(header::CONTENT_TYPE);
    if binding.has_body && content.is_some_and(|content| !is_json(content)) {
        let mut refused = answer::refuse(&Status::from(not_json()));
        *refused.status_mut() = StatusCode::UNSUPPORTED_MEDIA_TYPE;
        return Err(Box::new(refused));
    }

    let has_content_type = content.is_some();
    let version = request.version();
    let query = request.uri().query().unwrap_or_default();
    parameters.extend(url::form_urlencoded::parse(query.as_bytes()).into_owned());
    let transcode = move |body: &[u8]| {
        if !body.is_empty() && !binding.has_body {
            return Err(error::invalid_field(
                "body",
                "must be empty; this method takes its fields in the query",
            ));
        }
        if !body.is_empty() && !has_content_type {
            return Err(not_json());
        }
        encode(binding, &parameters, body, version)
    };
    let extensions = request.extensions_mut();
    extensions.insert(Transcoder(Arc::new(transcode)));
    let headers = request.headers_mut();
    headers.remove("grpc-encoding");
    headers.remove(header::CONTENT_LENGTH);

    // The authority stays, for the check against DNS rebinding.
    let mut uri = request.uri().clone().into_parts();
    uri.path_and_query = Some(PathAndQuery::from_static(binding.policy.path));
    *request.uri_mut() = Uri::from_parts(uri).expect("only the path has changed");
    Ok(binding)
}

/// The body of the gRPC request.
fn encode(
    binding: &Binding,
    parameters: &[(String, String)],
    body: &[u8],
    version: Version,
) -> Result<Bytes, Error> {
    let mut request = decode::request(&binding.method.input(), parameters, body)?;
    let max = millis(answer::WAIT_MAX);
    for name in WAIT_FIELDS {
        let wait = request.get_field_by_name(name).and_then(|v| v.as_u64());
        if version != Version::HTTP_2 && wait.is_some_and(|wait| wait > max) {
            request.set_field_by_name(name, Value::U64(max));
        }
    }
    Ok(message::framed(&request.encode_to_vec()))
}

fn is_json(content: &HeaderValue) -> bool {
    let kind = content.to_str().ok().and_then(|c| c.split(';').next());
    kind.is_some_and(|kind| kind.trim().eq_ignore_ascii_case("application/json"))
}

fn not_json() -> Error {
    let problem = "must be application/json; with curl, use --json instead of -d";
    error::invalid_field("content-type", problem)
}

fn wrong_method(path: &str) -> Response {
    let allowed = BINDINGS.iter().filter(|b| b.values(path).is_some());
    let allowed: Vec<_> = allowed.map(|b| b.http_method.as_str()).collect();
    let allowed = allowed.join(", ");
    let error = error::new(Reason::Unimplemented, format!("this path takes {allowed}"));
    let mut refused = answer::refuse(&Status::from(error));
    *refused.status_mut() = StatusCode::METHOD_NOT_ALLOWED;
    if let Ok(allowed) = HeaderValue::from_str(&allowed) {
        refused.headers_mut().insert(header::ALLOW, allowed);
    }
    refused
}
