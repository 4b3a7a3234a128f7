//! The [OpenAPI 3.0](https://spec.openapis.org/oas/v3.0.3) document: the methods of the protos, and
//! reads of tokens.

use std::sync::LazyLock;

use axum::body::Bytes;
use axum::http::{Method, header};
use axum::response::{IntoResponse as _, Response};
use evermint_proto::metadata::{CATCH_UP, MIN_POSITION, POSITION};
use prost_reflect::Kind;
use serde_json::{Map, Value as Json, json};

use super::binding::{BINDINGS, Binding};
use super::idempotency::KEY_MAX;
use super::schema::{Direction, Schemas, comment, described, named};

/// Where each replica serves the document. It has no secrets, and needs no login.
pub(crate) const PATH: &str = "/openapi.json";

const DESCRIPTION: &str = "Any replica accepts any request. `workspace` selects a namespace, and empty means \
     `default`. Fields that end in `_ms` are durations in milliseconds, or timestamps in Unix \
     milliseconds. A list returns up to `page_size` entries, 100 by default and at most 1000. \
     To get the next page, send `next_page_token` as `page_token`, until it is empty. Deleting \
     an object that does not exist is not an error.";

const WATCH: &str = "Over HTTP, this is a long poll. The response is the first bundle of the stream, or a \
     heartbeat without `bundle` if none arrives in time. Call it again with `known_revision` \
     and `min_generation`.";

/// Answers a request for the document.
pub(crate) async fn document() -> Response {
    static TEXT: LazyLock<Bytes> = LazyLock::new(|| format!("{:#}\n", build()).into());
    ([(header::CONTENT_TYPE, "application/json")], TEXT.clone()).into_response()
}

pub(super) fn build() -> Json {
    let mut schemas = Schemas::default();
    let requests: Vec<_> = BINDINGS.iter().map(|b| request(b, &mut schemas)).collect();
    let mut paths = json!({});
    let mut tags = Vec::new();
    for (binding, mut operation) in BINDINGS.iter().zip(requests) {
        let content = match binding.download {
            Some(_) => {
                json!({"application/octet-stream": {"schema": {"type": "string", "format": "binary"}}})
            }
            None => {
                let output = Kind::Message(binding.method.output());
                content(&schemas.kind(&output, Direction::Answer))
            }
        };
        let position = component("headers", "Position");
        operation["responses"] = json!({
            "200": {"description": "Success.", "content": content, "headers": {POSITION: position}},
            "default": component("responses", "Error"),
        });
        paths[&binding.template][binding.http_method.as_str().to_lowercase()] = operation;
        let service = binding.method.parent_service();
        let description = comment(&service.parent_file(), service.path());
        tags.push(described(json!({"name": service.name()}), &description));
    }

    tags.dedup();
    tags.push(json!({"name": "Tokens", "description": "Live tokens, for OAuth clients, sandboxes and editors."}));
    paths["/v1/token/{provider}"]["get"] = read_token("readToken", &["provider"]);
    paths["/v1/token/{provider}/{key}"]["get"] = read_token("readTokenByKey", &["provider", "key"]);
    schemas.0.extend(own_schemas());

    json!({
        "openapi": "3.0.3",
        "info": {
            "title": "Evermint",
            "version": env!("CARGO_PKG_VERSION"),
            "description": DESCRIPTION,
            "license": {"name": "Apache-2.0"},
        },
        "servers": [{"url": "/"}],
        "security": [{"bearer": []}],
        "tags": tags,
        "paths": paths,
        "components": components(&schemas),
    })
}

/// Describes the request of a method as an OpenAPI operation. The caller adds the responses.
fn request(binding: &Binding, schemas: &mut Schemas) -> Json {
    let method = &binding.method;
    let input = binding.method.input();
    let variables: Vec<_> = binding.variables().collect();
    let mut parameters = Vec::new();
    for field in input.fields() {
        let is_in_path = variables.contains(&field.name());
        if binding.has_body && !is_in_path {
            continue;
        }
        let schema = schemas.field(&field, Direction::Request);
        let place = if is_in_path { "path" } else { "query" };
        let description = comment(&input.parent_file(), field.path());
        let entry = super::decode::entry_parameter(&field);
        if let Some(name) = entry {
            let pairs = json!({"type": "array", "items": {"type": "string", "pattern": "^[^=]+="}});
            parameters.push(parameter(
                name,
                place,
                &pairs,
                &format!("{description} Each is NAME=VALUE."),
            ));
        }
        let mut parameter = parameter(field.name(), place, &schema, &description);
        if field.is_map() {
            parameter["style"] = "deepObject".into();
            parameter["explode"] = true.into();
            parameter["deprecated"] = entry.is_some().into();
        }
        parameters.push(parameter);
    }

    if binding.is_write() {
        parameters.push(component("parameters", "IdempotencyKey"));
    }
    if binding.http_method == Method::GET {
        parameters.extend(["MinPosition", "CatchUp"].map(|name| component("parameters", name)));
    }
    let mut description = comment(&method.parent_file(), method.path());
    if method.is_server_streaming() && binding.download.is_none() {
        description = format!("{description} {WATCH}");
    }
    let callers = binding.policy.callers.to_string();

    let (first, rest) = method.name().split_at(1);
    let mut operation = json!({
        "operationId": format!("{}{rest}", first.to_lowercase()),
        "summary": method.name(),
        "tags": [method.parent_service().name()],
        "parameters": parameters,
        "x-grpc-method": binding.policy.path,
        "x-callers": callers,
    });
    if binding.has_body && input.fields().len() > variables.len() {
        // With fields in the path, the body is not the whole message.
        let schema = if variables.is_empty() {
            schemas.kind(&Kind::Message(input), Direction::Request)
        } else {
            let name = format!("{}Body", method.name());
            let schema = schemas.object(&input, &variables, Direction::Request);
            schemas.0.insert(name.clone(), schema);
            named(&name)
        };
        operation["requestBody"] = json!({"content": content(&schema)});
    }
    described(operation, &description)
}

/// `GET /v1/token`, which has no gRPC method.
fn read_token(id: &str, variables: &[&str]) -> Json {
    let text = json!({"type": "string"});
    let seconds = json!({"type": "integer", "minimum": 0});
    let path = variables.iter().map(|v| parameter(v, "path", &text, ""));
    let mut parameters: Vec<_> = path.collect();
    #[rustfmt::skip]
    parameters.extend([
        parameter("workspace", "query", &text, ""),
        parameter("client_id", "query", &text, "Chooses among clients that accept the same identity token."),
        parameter("wait", "query", &seconds, "How many seconds to wait for a token that differs from the one in `If-None-Match`."),
        parameter("If-None-Match", "header", &text, "The `ETag` of the previous response. An older token is never returned."),
    ]);
    let headers = json!({"ETag": {"schema": text}});

    json!({
        "operationId": id,
        "summary": format!("R{}", &id[1..]),
        "description": "Returns a live token: as JSON with `Accept: application/json`, otherwise as text.",
        "tags": ["Tokens"],
        "security": [{"bearer": []}, {"client": []}],
        "parameters": parameters,
        "x-callers": "OAuth client, sandbox, editor",
        "responses": {
            "200": {
                "description": "Success.",
                "headers": headers,
                "content": {"application/json": {"schema": named("LiveToken")}, "text/plain": {"schema": text}},
            },
            "304": {"description": "The token has not changed yet.", "headers": headers},
            "default": component("responses", "Error"),
        },
    })
}

/// The schemas that have no message in the protos.
fn own_schemas() -> [(String, Json); 3] {
    let text = |description: &str| described(json!({"type": "string"}), description);
    let object = |required: &[&str], properties: Json| {
        json!({
            "type": "object",
            "required": required,
            "properties": properties,
        })
    };
    let token = json!({
        "provider": text(""),
        "key": text(""),
        "value": {"type": "string", "x-secret": true},
        "values": {
            "type": "object",
            "additionalProperties": text(""),
            "x-secret": true,
            "description": "All values, if the credential has several.",
        },
        "expires_at": {"type": "string", "format": "date-time", "nullable": true},
        "generation": {"type": "integer", "format": "uint64", "minimum": 0},
    });
    let error = json!({
        "error": text("The reason for the error, as a stable identifier that programs can match on."),
        "error_description": text("For people."),
        "fields": {"type": "array", "items": named("FieldProblem")},
    });
    let problem = json!({"field": text(""), "problem": text("")});
    let required_in_token = ["provider", "key", "value", "expires_at", "generation"];
    [
        ("LiveToken", object(&required_in_token, token)),
        ("ApiError", object(&["error", "error_description"], error)),
        ("FieldProblem", object(&["field", "problem"], problem)),
    ]
    .map(|(name, schema)| (name.to_owned(), schema))
}

fn components(schemas: &Schemas) -> Json {
    let number = json!({"type": "integer", "format": "uint64", "minimum": 0});
    let key = json!({"type": "string", "minLength": 1, "maxLength": KEY_MAX});
    let one = json!({"type": "integer", "enum": [1]});
    let mut parameters = Map::new();
    #[rustfmt::skip]
    let headers = [
        ("IdempotencyKey", "Idempotency-Key", &key, "A random string. For one day, a retry with the same key gets the original \
             response."),
        ("MinPosition", MIN_POSITION, &number, "The response reflects the write at this position, or has status 412."),
        ("CatchUp", CATCH_UP, &one, "The replica first tries to catch up with the leader."),
    ];
    for (id, name, schema, description) in headers {
        parameters.insert(
            id.to_owned(),
            parameter(name, "header", schema, description),
        );
    }

    json!({
        "schemas": schemas.0,
        "parameters": parameters,
        "headers": {
            "Position": {"description": "For operators: the position of the replica after the call.", "schema": number},
        },
        "responses": {
            "Error": {
                "description": "An error. With `Retry-After`, a later request or another replica can succeed.",
                "content": content(&named("ApiError")),
            },
        },
        "securitySchemes": {
            "bearer": {
                "type": "http",
                "scheme": "bearer",
                "description": "The admin token, an OIDC token, a sandbox token or an identity token. Operators can use mTLS instead.",
            },
            "client": {"type": "http", "scheme": "basic", "description": "The id and the secret of an OAuth client."},
        },
    })
}

fn parameter(name: &str, place: &str, schema: &Json, description: &str) -> Json {
    let parameter =
        json!({"name": name, "in": place, "required": place == "path", "schema": schema});
    described(parameter, description)
}

fn content(schema: &Json) -> Json {
    json!({"application/json": {"schema": schema}})
}

fn component(kind: &str, name: &str) -> Json {
    json!({"$ref": format!("#/components/{kind}/{name}")})
}
