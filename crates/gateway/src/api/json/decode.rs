//! Builds the message of a request from its path, its query and its body.
//!
//! The form is that of [ProtoJSON](https://protobuf.dev/programming-guides/json/). The parser of
//! prost-reflect is not used, because its errors name no field and repeat the wrong value, which
//! may be a secret.

use std::collections::HashMap;

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use prost_reflect::{DynamicMessage, FieldDescriptor, Kind, MapKey, MessageDescriptor, Value};
use serde_json::{Map, Value as Json};

use crate::error::{self, Error};
use crate::transport::message::ENTRIES_MAX;
use crate::validate::RequestValidator;

/// Maximum number of characters of a name that an error repeats.
const ECHO_MAX: usize = 64;

/// Decodes a request. `parameters` are those of the path and the query.
///
/// # Errors
/// `INVALID_ARGUMENT` with all wrong fields.
pub(super) fn request(
    input: &MessageDescriptor,
    parameters: &[(String, String)],
    body: &[u8],
) -> Result<DynamicMessage, Error> {
    let mut fields = RequestValidator::default();
    let mut message = decode_message(&mut fields, "", input, &parse(body)?);
    let url_json = parameters_as_json(&mut fields, input, parameters);
    let from_url = decode_message(&mut fields, "", input, &url_json);

    for (field, value) in from_url.fields() {
        if message.has_field(&field) && *message.get_field(&field) != *value {
            fields.problem(field.name(), "has different values in the URL and the body");
        }
        message.set_field(&field, value.clone());
    }
    fields.finish(|| Some(message))
}

fn parse(body: &[u8]) -> Result<Map<String, Json>, Error> {
    let body = body.strip_prefix("\u{feff}".as_bytes()).unwrap_or(body);
    if body.trim_ascii().is_empty() {
        return Ok(Map::new());
    }
    if count_entries(body) > ENTRIES_MAX {
        let problem = format!("has more than {ENTRIES_MAX} entries in its lists and maps");
        return Err(error::invalid_field("body", &problem));
    }

    let problem = match serde_json::from_slice(body) {
        Ok(Json::Object(object)) => return Ok(object),
        Ok(_) => "must be a JSON object".to_owned(),
        // Errors of syntax have a line and a column, and no text of the input.
        Err(error) => format!("is not JSON: {error}"),
    };
    Err(error::invalid_field("body", &problem))
}

/// Counts the entries of all arrays and objects, without allocating.
fn count_entries(json: &[u8]) -> usize {
    let mut count = 0;
    let mut in_text = false;
    let mut is_escaped = false;
    for byte in json {
        match byte {
            _ if is_escaped => is_escaped = false,
            b'\\' => is_escaped = in_text,
            b'"' => in_text = !in_text,
            b',' | b'[' | b'{' if !in_text => count += 1,
            _ => {}
        }
    }
    count
}

/// The parameter for one entry of a map, as in `label=team=sales`. curl and some generated clients
/// cannot send brackets.
pub(super) fn entry_parameter(field: &FieldDescriptor) -> Option<&str> {
    if field.is_map() {
        field.name().strip_suffix('s')
    } else {
        None
    }
}

/// The parameters as JSON. A list repeats its parameter. An entry of a map is `FIELD[KEY]=VALUE`,
/// or an [`entry_parameter`].
fn parameters_as_json(
    fields: &mut RequestValidator,
    input: &MessageDescriptor,
    parameters: &[(String, String)],
) -> Map<String, Json> {
    let mut object = Map::new();
    for (name, text) in parameters {
        let entry = name.strip_suffix(']').and_then(|name| name.split_once('['));
        let (name, key) = entry.map_or((name.as_str(), None), |(name, key)| (name, Some(key)));
        let map = input
            .fields()
            .find(|field| entry_parameter(field) == Some(name));
        let Some(field) = map.or_else(|| find_field(fields, "", input, name)) else {
            continue;
        };
        let (key, text) = match text.split_once('=') {
            _ if key.is_some() || !field.is_map() => (key, text.as_str()),
            Some((key, text)) => (Some(key), text),
            None => {
                fields.problem(name, "must be NAME=VALUE");
                continue;
            }
        };
        // URLs end up in the logs of proxies.
        if field.options().has_field_by_name("debug_redact") {
            fields.problem(field.name(), "is secret, and must be in the body");
            continue;
        }
        let value = match (field.kind(), text) {
            (Kind::Bool, "true" | "True" | "1") => Json::Bool(true),
            (Kind::Bool, "false" | "False" | "0") => Json::Bool(false),
            _ => Json::from(text),
        };
        let slot = object.entry(field.name()).or_insert_with(|| match key {
            Some(_) => Json::Object(Map::new()),
            None if field.is_list() => Json::Array(Vec::new()),
            None => Json::Null,
        });
        match (slot, key) {
            (Json::Object(map), Some(key)) if !map.contains_key(key) => {
                map.insert(key.to_owned(), value);
            }
            (Json::Array(list), None) => list.push(value),
            (slot, None) if slot.is_null() => *slot = value,
            _ => fields.problem(field.name(), "is given more than once"),
        }
    }
    object
}

/// Finds a field by its proto name or its JSON name, and reports a problem if there is none.
fn find_field(
    fields: &mut RequestValidator,
    prefix: &str,
    message: &MessageDescriptor,
    name: &str,
) -> Option<FieldDescriptor> {
    let found = message.get_field_by_name(name);
    let found = found.or_else(|| message.get_field_by_json_name(name));
    if found.is_none() {
        let known: Vec<_> = message.fields().map(|f| f.name().to_owned()).collect();
        let problem = if known.is_empty() {
            "is not known; this request has no fields".to_owned()
        } else {
            format!("is not known; the fields are {}", known.join(", "))
        };
        fields.problem(format!("{prefix}{}", echo(name)), problem);
    }
    found
}

/// Shortens and escapes a name from the request for an error message.
fn echo(name: &str) -> String {
    let short = name.chars().take(ECHO_MAX);
    short.flat_map(char::escape_debug).collect()
}

/// Decodes a JSON object as a message. `prefix` is the path of the object, for the names of invalid
/// fields.
fn decode_message(
    fields: &mut RequestValidator,
    prefix: &str,
    descriptor: &MessageDescriptor,
    json: &Map<String, Json>,
) -> DynamicMessage {
    let mut message = DynamicMessage::new(descriptor.clone());
    let has_level = json.get("access").is_some_and(|v| !v.is_null() && v != "");
    for (name, json) in json {
        let found = find_field(fields, prefix, descriptor, name);
        let Some(field) = found.filter(|_| !json.is_null()) else {
            continue;
        };
        let path = format!("{prefix}{}", field.name());

        // Protobuf cannot tell an empty list from a missing one, so the strictest-looking request
        // would have no limit.
        if json.as_array().is_some_and(Vec::is_empty) {
            match field.full_name() {
                "evermint.v1.CreateSandboxRequest.allowed_hosts" => fields.problem(
                    &path,
                    r#"is empty; use ["none"] to allow no host, or omit it to allow all"#,
                ),
                "evermint.v1.Attachment.rules" if !has_level => fields.problem(
                    &path,
                    r#"is empty; give "access": "full" to allow all requests, or omit it and give "deny_rules": ["* /**"] to allow none"#,
                ),
                _ => {}
            }
        }

        let rivals: Vec<_> = match field.containing_oneof() {
            Some(oneof) => oneof.fields().collect(),
            None => vec![field.clone()],
        };
        if let Some(rival) = rivals.iter().find(|rival| message.has_field(rival)) {
            let problem = format!("must not be given together with {}", rival.name());
            fields.problem(path, problem);
        } else if let Some(value) = field_value(fields, &path, &field, json) {
            message.set_field(&field, value);
        }
    }
    message
}

fn field_value(
    fields: &mut RequestValidator,
    path: &str,
    field: &FieldDescriptor,
    json: &Json,
) -> Option<Value> {
    let kind = field.kind();
    match json {
        Json::Object(entries) if field.is_map() => {
            let kind = kind.as_message()?.map_entry_value_field().kind();
            let mut map = HashMap::new();
            for (key, json) in entries {
                let path = format!("{path}[\"{}\"]", echo(key));
                if let Some(value) = single_value(fields, &path, &kind, json) {
                    map.insert(MapKey::String(key.clone()), value);
                }
            }
            Some(Value::Map(map))
        }
        Json::Array(items) if field.is_list() => {
            let mut list = Vec::new();
            for (i, json) in items.iter().enumerate() {
                list.extend(single_value(fields, &format!("{path}[{i}]"), &kind, json));
            }
            Some(Value::List(list))
        }
        _ if field.is_map() => {
            fields.problem(path, "must be an object");
            None
        }
        _ if field.is_list() => {
            fields.problem(path, "must be an array");
            None
        }
        _ => single_value(fields, path, &kind, json),
    }
}

/// Decodes a value that is neither a list nor a map.
fn single_value(
    fields: &mut RequestValidator,
    path: &str,
    kind: &Kind,
    json: &Json,
) -> Option<Value> {
    let text = json.as_str();
    let value = match kind {
        Kind::Message(inner) => json
            .as_object()
            .map(|json| Value::Message(decode_message(fields, &format!("{path}."), inner, json))),
        Kind::Enum(values) => text
            .and_then(|name| values.get_value_by_name(name))
            .or_else(|| values.get_value(integer(json)?))
            .map(|value| Value::EnumNumber(value.number())),
        Kind::String => text.map(|text| Value::String(text.to_owned())),
        Kind::Bytes => text
            .and_then(|text| STANDARD.decode(text).ok())
            .map(|bytes| Value::Bytes(bytes.into())),
        Kind::Bool => json.as_bool().map(Value::Bool),
        Kind::Uint32 | Kind::Fixed32 => integer(json).map(Value::U32),
        Kind::Uint64 | Kind::Fixed64 => integer(json).map(Value::U64),
        Kind::Int32 | Kind::Sint32 | Kind::Sfixed32 => integer(json).map(Value::I32),
        Kind::Int64 | Kind::Sint64 | Kind::Sfixed64 => integer(json).map(Value::I64),
        Kind::Float => json.as_f64().map(|number| Value::F32(number as f32)),
        Kind::Double => json.as_f64().map(Value::F64),
    };

    if value.is_none() {
        fields.problem(path, format_args!("must be {}", expected(kind)));
    }
    value
}

/// A whole number, also as a text or with a fraction of zero.
fn integer<T: TryFrom<i128>>(json: &Json) -> Option<T> {
    let whole: i128 = match json {
        Json::String(text) => text.parse().ok()?,
        Json::Number(number) => {
            let exact = number.as_f64().filter(|number| number.fract() == 0.0);
            number.as_i128().or(exact.map(|number| number as i128))?
        }
        _ => return None,
    };
    T::try_from(whole).ok()
}

fn expected(kind: &Kind) -> String {
    match kind {
        Kind::Message(inner) => {
            let names: Vec<_> = inner.fields().map(|f| f.name().to_owned()).collect();
            format!("an object; its fields are {}", names.join(", "))
        }
        Kind::Enum(values) => {
            let names: Vec<_> = values.values().map(|v| v.name().to_owned()).collect();
            format!("one of {}", names.join(", "))
        }
        Kind::String => "a string".to_owned(),
        Kind::Bytes => "a string in base64".to_owned(),
        Kind::Bool => "true or false".to_owned(),
        Kind::Uint32 | Kind::Fixed32 => format!("a whole number from 0 to {}", u32::MAX),
        Kind::Uint64 | Kind::Fixed64 => format!("a whole number from 0 to {}", u64::MAX),
        Kind::Float | Kind::Double => "a number".to_owned(),
        _ => "a whole number".to_owned(),
    }
}
