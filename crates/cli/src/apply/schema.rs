//! Reads a YAML tree by the JSON Schema of the files. The schema decides the type of each value, so
//! `007` stays a name and `True` is a boolean.

use std::sync::LazyLock;

use evermint_profiles::yaml::{YamlKey, YamlNode, YamlValue};
use serde::de::DeserializeOwned;
use serde_json::{Map, Value};

use super::format::Document;

/// The schema of a document, which editors use too.
pub(super) static SCHEMA: LazyLock<Value> =
    LazyLock::new(|| schemars::schema_for!(Document).to_value());

/// The fields of a profile's endpoint that take access away.
const ENDPOINT_RESTRICTIONS: [&str; 4] = ["access", "rules", "deny_rules", "path"];

/// A mistake with its line. It never repeats a value, which may be a misplaced secret.
pub(super) type Mistake = (usize, String);

/// Converts a whole document, or one entry of the top-level list named `list`. Profiles stay YAML
/// text, because the cluster validates them.
pub(super) fn read<T: DeserializeOwned>(
    node: &YamlNode,
    list: Option<&str>,
) -> Result<T, Vec<Mistake>> {
    let mut mistakes = Vec::new();
    let value = match list {
        Some(list) => convert(
            node,
            &SCHEMA["properties"][list]["items"],
            &format!("each entry of {list}"),
            &mut mistakes,
        ),
        None => convert(node, &SCHEMA, "the document", &mut mistakes),
    };
    if !mistakes.is_empty() {
        return Err(mistakes);
    }
    Ok(serde_json::from_value(value).expect("the schema describes the format"))
}

/// Follows the `$ref` of a schema, if it has one.
fn resolve_ref(schema: &Value) -> &Value {
    let target = schema["$ref"]
        .as_str()
        .and_then(|r| SCHEMA.pointer(&r[1..]));
    target.unwrap_or(schema)
}

/// Whether the node is a mapping, a list or a scalar, as the schema requires.
fn has_shape_of(node: &YamlNode, schema: &Value) -> bool {
    match (&node.value, resolve_ref(schema)["type"].as_str()) {
        (YamlValue::Map(_), kind) => kind == Some("object"),
        (YamlValue::List(_), kind) => kind == Some("array"),
        (YamlValue::Scalar { .. }, kind) => !matches!(kind, Some("object" | "array")),
    }
}

/// Converts a node to JSON, and collects all mistakes instead of stopping at the first. `name` is
/// what messages call the node.
fn convert(node: &YamlNode, schema: &Value, name: &str, mistakes: &mut Vec<Mistake>) -> Value {
    let mut schema = resolve_ref(schema);
    if let Some(choices) = schema["anyOf"].as_array() {
        let fitting = choices.iter().find(|choice| has_shape_of(node, choice));
        schema = resolve_ref(fitting.unwrap_or(&choices[0]));
    }

    let mut wrong = |expected: &str| {
        mistakes.push((node.line, format!("{name} must be {expected}")));
        Value::Null
    };
    match (&node.value, schema["type"].as_str()) {
        // Only the schema of a profile lacks `additionalProperties`.
        (YamlValue::Map(_), Some("object")) if schema.get("additionalProperties").is_none() => {
            for endpoint in node.get("endpoints").map_or(&[][..], YamlNode::items) {
                let restrictions = endpoint
                    .entries()
                    .iter()
                    .filter(|(key, _)| ENDPOINT_RESTRICTIONS.contains(&key.text.as_str()));
                let blank =
                    restrictions.filter(|(_, value)| value.is_null() || value.text() == Some(""));
                mistakes.extend(blank.map(|(key, _)| blank_restriction(key)));
            }
            flow(node).into()
        }
        (YamlValue::Map(_), Some("object")) => convert_object(node, schema, name, mistakes),
        (YamlValue::List(items), Some("array")) => {
            let name = format!("each entry of {name}");
            let convert = |item| convert(item, &schema["items"], &name, mistakes);
            items.iter().map(convert).collect()
        }
        (_, Some("object")) if *schema == SCHEMA["$defs"]["secret"] => wrong(
            "a reference, such as {file: key.txt}, {env: NAME} or {command: [pass, show, \
             key]}; secrets cannot be written directly in these files",
        ),
        (_, Some("object")) => wrong("a mapping"),
        (_, Some("array")) => wrong("a list"),
        (YamlValue::Scalar { text, .. }, Some("boolean")) => {
            match text.to_ascii_lowercase().as_str() {
                "true" | "yes" | "on" => true.into(),
                "false" | "no" | "off" => false.into(),
                _ => wrong("true or false"),
            }
        }
        (YamlValue::Scalar { .. }, _) if node.is_null() => {
            wrong("a text; write \"\" for an empty one")
        }
        (YamlValue::Scalar { text, .. }, _) => text.as_str().into(),
        (YamlValue::Map(_) | YamlValue::List(_), _) => {
            wrong("a single value; quote it if it is a text")
        }
    }
}

fn convert_object(
    node: &YamlNode,
    schema: &Value,
    name: &str,
    mistakes: &mut Vec<Mistake>,
) -> Value {
    let mut object = Map::new();
    let known = schema["properties"].as_object();
    for (key, value) in node.entries() {
        let field_schema = match known {
            _ if schema.get("patternProperties").is_some() && key.text.starts_with("x-") => {
                continue;
            }
            Some(known) if known.contains_key(&key.text) => &known[&key.text],
            Some(known) => {
                let names: Vec<&str> = known.keys().map(String::as_str).collect();
                let message = format!(
                    "{name} has an unknown field; there are {}",
                    names.join(", ")
                );
                mistakes.push((key.line, message));
                continue;
            }
            None => &schema["additionalProperties"],
        };
        if is_empty_restriction(value, resolve_ref(field_schema)) {
            mistakes.push(blank_restriction(key));
            continue;
        }
        // `routes:` without entries says nothing.
        if known.is_some() && value.is_null() {
            continue;
        }
        let value = convert(value, field_schema, &key.text, mistakes);
        object.insert(key.text.clone(), value);
    }

    let required = schema["required"].as_array().into_iter().flatten();
    for missing in required
        .filter_map(Value::as_str)
        .filter(|r| !object.contains_key(*r))
    {
        mistakes.push((node.line, format!("{name} needs the field {missing}")));
    }
    object.into()
}

fn blank_restriction(key: &YamlKey) -> Mistake {
    (
        key.line,
        format!(
            "{} is empty, so it would restrict nothing; fill it in, or leave it out",
            key.text
        ),
    )
}

/// Whether a field that restricts access is present but empty.
///
/// A template with a missing value must not give a sandbox the unrestricted token. The schema marks
/// such fields with a minimum size. With a minimum of 0, `[]` passes here, and is refused later
/// only if it lifts a stored restriction.
fn is_empty_restriction(node: &YamlNode, schema: &Value) -> bool {
    let is_empty = match &node.value {
        YamlValue::Scalar { text, .. } => node.is_null() || text.trim().is_empty(),
        YamlValue::List(items) => items.is_empty() && schema["minItems"] != 0,
        YamlValue::Map(entries) => entries.is_empty(),
    };
    let has_minimum = ["minLength", "minItems", "minProperties"]
        .iter()
        .any(|key| schema.get(key).is_some());
    is_empty && (has_minimum || schema["type"] == "boolean")
}

/// Writes a tree as YAML in one line, without anchors.
pub(super) fn flow(node: &YamlNode) -> String {
    let quoted = |text: &str| Value::from(text).to_string();
    match &node.value {
        YamlValue::Scalar { .. } if node.is_null() => "null".to_owned(),
        YamlValue::Scalar {
            text,
            quoted: false,
        } if text.bytes().all(|b| b.is_ascii_alphanumeric()) => text.clone(),
        YamlValue::Scalar { text, .. } => quoted(text),
        YamlValue::List(items) => {
            let items: Vec<_> = items.iter().map(flow).collect();
            format!("[{}]", items.join(", "))
        }
        YamlValue::Map(entries) => {
            let entries = entries
                .iter()
                .map(|(key, value)| format!("{}: {}", quoted(&key.text), flow(value)));
            let entries: Vec<_> = entries.collect();
            format!("{{{}}}", entries.join(", "))
        }
    }
}
