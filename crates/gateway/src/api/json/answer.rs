//! Converts the gRPC response of a method to the response of the JSON API.

use std::time::Duration;

use axum::body::{Body, Bytes};
use axum::http::{HeaderMap, HeaderValue, StatusCode, header};
use axum::response::IntoResponse;
use axum::response::Response;
use bytes::{Buf as _, BytesMut};
use evermint_proto::metadata::POSITION;
use evermint_proto::reason::Reason;
use futures::StreamExt;
use http_body_util::BodyExt as _;
use prost_reflect::{DynamicMessage, FieldDescriptor, SerializeOptions};
use serde_json::{Value as Json, json};
use tonic::{Code, Status};

use super::binding::Binding;
use crate::api::grpc::status::{REASON, RETRY, field_errors};
use crate::api::http::response;
use crate::error;
use crate::transport::message::PREFIX_LENGTH;

/// Marks the answer to a request whose idempotency key was used before.
pub(super) const REPLAYED: &str = "idempotent-replayed";

/// Maximum wait within a call. A connection of HTTP/1.1 is closed when its client was silent for 30
/// seconds.
pub(super) const WAIT_MAX: Duration = Duration::from_secs(25);

/// All fields without presence are written, with the names of the protos. Numbers are numbers, as
/// in `-o json`.
const JSON_OPTIONS: SerializeOptions = SerializeOptions::new()
    .use_proto_field_name(true)
    .skip_default_fields(false)
    .stringify_64_bit_integers(false);

/// Reads the messages of a gRPC response.
pub(super) struct Messages {
    body: Body,
    buffer: BytesMut,
}

impl Messages {
    /// # Errors
    /// The status of a call that failed at once.
    pub(super) fn from_response(response: Response) -> Result<Self, Status> {
        check_status(response.headers())?;
        Ok(Self {
            body: response.into_body(),
            buffer: BytesMut::new(),
        })
    }

    /// The next message; `None` at the end.
    async fn next(&mut self) -> Result<Option<Bytes>, Status> {
        loop {
            let length = self
                .buffer
                .get(1..PREFIX_LENGTH)
                .map(|mut b| b.get_u32() as usize);
            if let Some(length) =
                length.filter(|length| self.buffer.len() >= PREFIX_LENGTH + length)
            {
                self.buffer.advance(PREFIX_LENGTH);
                return Ok(Some(self.buffer.split_to(length).freeze()));
            }
            let Some(frame) = self.body.frame().await else {
                return Ok(None);
            };
            let frame = frame.map_err(|_| unreadable())?;
            if let Some(trailers) = frame.trailers_ref() {
                check_status(trailers)?;
            }
            if let Some(data) = frame.data_ref() {
                self.buffer.extend_from_slice(data);
            }
        }
    }

    /// The next message, which has to exist.
    pub(super) async fn one(&mut self) -> Result<Bytes, Status> {
        self.next().await?.ok_or_else(unreadable)
    }
}

fn check_status(headers: &HeaderMap) -> Result<(), Status> {
    match Status::from_header_map(headers) {
        Some(status) if status.code() != Code::Ok => Err(status),
        _ => Ok(()),
    }
}

fn unreadable() -> Status {
    error::internal("the answer of the method cannot be read").into()
}

/// A message in JSON. Its keys are sorted, so equal messages have equal texts.
pub(super) fn to_json(message: &DynamicMessage) -> Json {
    let json = message.serialize_with_options(serde_json::value::Serializer, &JSON_OPTIONS);
    let mut json = json.expect("messages of the API have no types without a JSON form");
    omit_empty_rules(&mut json);
    json.sort_all_objects();
    json
}

/// Removes the lists for which a request is refused, so that an attachment can be sent back.
fn omit_empty_rules(json: &mut Json) {
    match json {
        Json::Array(items) => items.iter_mut().for_each(omit_empty_rules),
        Json::Object(members) => {
            let is_empty = |name: &str| members.get(name).is_some_and(|v| *v == json!([]));
            if is_empty("rules")
                && members.get("access") == Some(&json!(""))
                && members.contains_key("narrow")
            {
                members.remove("rules");
            }
            members.values_mut().for_each(omit_empty_rules);
        }
        _ => {}
    }
}

/// The HTTP answer for the response of a method.
pub(super) async fn from_grpc(binding: &Binding, grpc: Response) -> Response {
    let forwarded = [POSITION, REPLAYED].map(|name| (name, grpc.headers().get(name).cloned()));
    let mut answer = convert_messages(binding, grpc)
        .await
        .unwrap_or_else(|s| refuse(&s));
    for (name, value) in forwarded {
        if let Some(value) = value {
            answer.headers_mut().insert(name, value);
        }
    }
    answer
}

async fn convert_messages(binding: &Binding, grpc: Response) -> Result<Response, Status> {
    let mut messages = Messages::from_response(grpc)?;
    if let Some(field) = &binding.download {
        let first = messages.one().await?;
        return Ok(download(field.clone(), first, messages));
    }

    let decode = |bytes: Bytes| {
        DynamicMessage::decode(binding.method.output(), bytes).map_err(|_| unreadable())
    };
    let mut message = decode(messages.one().await?)?;

    // A watch is a long poll. If it starts with a heartbeat, the answer is the next change or
    // heartbeat.
    if binding.method.is_server_streaming()
        && !message.has_field_by_name("bundle")
        && let Ok(next) = tokio::time::timeout(WAIT_MAX, messages.one()).await
    {
        message = decode(next?)?;
    }
    Ok(response::json(StatusCode::OK, &to_json(&message)))
}

/// Sends one field of each message. An error aborts the answer, so that the client does not take a
/// part for the whole.
fn download(field: FieldDescriptor, first: Bytes, rest: Messages) -> Response {
    let rest = futures::stream::try_unfold(rest, |mut rest| async {
        Ok::<_, Status>(rest.next().await?.map(|next| (next, rest)))
    });
    let messages = futures::stream::iter([Ok(first)]).chain(rest);
    let parts = messages.map(move |bytes| -> Result<Bytes, Status> {
        let message = DynamicMessage::decode(field.parent_message().clone(), bytes?);
        let message = message.map_err(|_| unreadable())?;
        let part = message.get_field(&field).as_bytes().cloned();
        Ok(part.unwrap_or_default())
    });

    let headers = [
        (header::CONTENT_TYPE, "application/octet-stream"),
        (header::CACHE_CONTROL, "no-store"),
    ];
    (headers, Body::from_stream(parts)).into_response()
}

/// The answer for an error: the form of the other HTTP paths, with the invalid fields.
pub(super) fn refuse(status: &Status) -> Response {
    let text = |key: &str| status.metadata().get(key).and_then(|v| v.to_str().ok());
    let reason = text(REASON).unwrap_or(Reason::from_code(status.code()).as_str());
    let mut body = json!({"error": reason, "error_description": status.message()});
    let fields = field_errors(status);
    if !fields.is_empty() {
        let fields = fields.iter();
        body["fields"] = fields
            .map(|f| json!({"field": f.field, "problem": f.problem}))
            .collect();
    }

    // The request has a condition that this replica does not meet; nothing is wrong with the
    // replica.
    let code = if reason == Reason::Behind.as_str() {
        StatusCode::PRECONDITION_FAILED
    } else {
        response::status(status.code())
    };
    let mut answer = response::json(code, &body);
    let headers = answer.headers_mut();
    if let Ok(reason) = HeaderValue::from_str(reason) {
        headers.insert(REASON, reason);
    }
    if code == StatusCode::UNAUTHORIZED {
        headers.insert(header::WWW_AUTHENTICATE, HeaderValue::from_static("Bearer"));
    }
    if let Some(ms) = text(RETRY).and_then(|ms| ms.parse::<u64>().ok()) {
        let secs = HeaderValue::from(ms.div_ceil(1_000).max(1));
        headers.insert(header::RETRY_AFTER, secs);
    }
    answer
}
