//! The JSON API, for a client that knows only the OpenAPI document.

mod idempotency;
mod parity;
mod requests;

use evermint_gateway::REASON;
use prost::Message as _;
use prost_reflect::{DescriptorPool, DynamicMessage, SerializeOptions};
use reqwest::{Method, RequestBuilder, StatusCode};
use serde_json::{Map, Value};
use tonic::Status;

use crate::clients::http;
use crate::harness::Harness;

/// A request with a JSON body.
pub(crate) fn write(harness: &Harness, method: Method, path: &str, body: &Value) -> RequestBuilder {
    http(harness, method, path)
        .header("content-type", "application/json")
        .body(body.to_string())
}

pub(crate) async fn send(request: RequestBuilder) -> (StatusCode, Value) {
    let answer = request.send().await.unwrap();
    let status = answer.status();
    let body = answer.bytes().await.unwrap();
    (status, serde_json::from_slice(&body).unwrap())
}

pub(crate) async fn ok(request: RequestBuilder) -> Value {
    let (status, body) = send(request).await;
    assert_eq!(status, StatusCode::OK, "{body}");
    body
}

/// Makes gRPC calls as the document says. prost-reflect converts the messages, not the gateway's
/// own decoder.
pub(crate) struct JsonApi {
    document: Value,
    pool: DescriptorPool,
    client: reqwest::Client,
    base: String,
}

impl JsonApi {
    pub(crate) async fn of(harness: &Harness) -> Self {
        let builder = reqwest::Client::builder().no_proxy().tls_certs_only([]);
        Self {
            document: ok(http(harness, Method::GET, "/openapi.json")).await,
            pool: DescriptorPool::decode(evermint_proto::FILE_DESCRIPTOR_SET).unwrap(),
            client: builder.build().unwrap(),
            base: format!("http://{}", harness.address),
        }
    }

    /// The path, the HTTP method and the description of each operation.
    fn operations(&self) -> impl Iterator<Item = (&String, &String, &Value)> {
        let paths = self.document["paths"].as_object().unwrap();
        paths.iter().flat_map(|(path, verbs)| {
            let verbs = verbs.as_object().unwrap().iter();
            verbs.map(move |(verb, operation)| (path, verb, operation))
        })
    }

    fn request(&self, grpc: &str, mut fields: Map<String, Value>) -> RequestBuilder {
        let mut operations = self.operations();
        let found = operations.find(|(_, _, operation)| operation["x-grpc-method"] == grpc);
        let (path, verb, operation) = found.unwrap_or_else(|| panic!("no path for {grpc}"));
        let text = |value: &Value| value.as_str().map_or(value.to_string(), str::to_owned);
        let mut path = path.clone();
        let mut query = url::form_urlencoded::Serializer::new(String::new());
        for parameter in operation["parameters"].as_array().unwrap() {
            let name = parameter["name"].as_str().unwrap_or_default();
            let Some(value) = fields.remove(name) else {
                continue;
            };
            match &value {
                _ if parameter["in"] == "path" => {
                    path = path.replace(&format!("{{{name}}}"), &text(&value));
                }
                Value::Array(items) => {
                    query.extend_pairs(items.iter().map(|item| (name, text(item))));
                }
                Value::Object(map) => {
                    query.extend_pairs(map.iter().map(|(k, v)| (format!("{name}[{k}]"), text(v))));
                }
                _ => {
                    query.append_pair(name, &text(&value));
                }
            }
        }
        let url = format!("{}{path}?{}", self.base, query.finish());
        let verb: Method = verb.to_uppercase().parse().unwrap();
        let request = self.client.request(verb, url);
        if operation.get("requestBody").is_none() {
            assert!(fields.is_empty(), "{grpc} has no place for {fields:?}");
            return request;
        }
        let request = request.header("content-type", "application/json");
        request.body(Value::Object(fields).to_string())
    }

    /// A request for a method, with `x` for each name in its path. `None` if it has no path.
    pub(crate) fn any_request(&self, grpc: &str) -> Option<RequestBuilder> {
        let mut operations = self.operations();
        let (_, _, operation) = operations.find(|(_, _, found)| found["x-grpc-method"] == grpc)?;
        let parameters = operation["parameters"].as_array()?.iter();
        let in_path = parameters.filter(|parameter| parameter["in"] == "path");
        let fields =
            in_path.map(|parameter| (parameter["name"].as_str().unwrap().to_owned(), "x".into()));
        Some(self.request(grpc, fields.collect()))
    }

    /// As [`answer`](crate::calls::answer). An error has its message and its reason, but no code.
    pub(crate) async fn answer(
        &self,
        grpc: &str,
        authorization: Option<&str>,
        message: &[u8],
    ) -> Result<Vec<u8>, Status> {
        let (service, name) = grpc[1..].split_once('/').unwrap();
        let service = self.pool.get_service_by_name(service).unwrap();
        let method = service.methods().find(|m| m.name() == name).unwrap();
        let form = SerializeOptions::new().use_proto_field_name(true);
        let fields = DynamicMessage::decode(method.input(), message).unwrap();
        let fields = fields.serialize_with_options(serde_json::value::Serializer, &form);
        let mut request = self.request(grpc, fields.unwrap().as_object().unwrap().clone());
        if let Some(authorization) = authorization {
            request = request.header("authorization", authorization);
        }
        let answer = request.send().await.unwrap();
        let is_download = answer.headers()["content-type"] == "application/octet-stream";
        let (code, body) = (answer.status(), answer.bytes().await.unwrap());
        if is_download {
            return Ok(body.to_vec());
        }
        let body: Value = serde_json::from_slice(&body).unwrap();
        if code == StatusCode::OK {
            let message = DynamicMessage::deserialize(method.output(), body).unwrap();
            return Ok(message.encode_to_vec());
        }
        let mut status = Status::unknown(body["error_description"].as_str().unwrap());
        let reason = body["error"].as_str().unwrap().parse().unwrap();
        status.metadata_mut().insert(REASON, reason);
        Err(status)
    }
}
