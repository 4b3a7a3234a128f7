//! The JSON schemas of messages, with the comments of the protos.

use std::collections::BTreeMap;

use prost_reflect::{FieldDescriptor, FileDescriptor, Kind, MessageDescriptor};
use serde_json::{Map, Value as Json, json};

/// The comment before an element of a proto file, in one line.
pub(super) fn comment(file: &FileDescriptor, path: &[i32]) -> String {
    let source = file.file_descriptor_proto().source_code_info.as_ref();
    let found = source.and_then(|source| source.location.iter().find(|l| l.path == path));
    let text = found.map_or("", |location| location.leading_comments());
    text.split_whitespace().collect::<Vec<_>>().join(" ")
}

/// Adds a description, if there is one.
pub(super) fn described(mut schema: Json, description: &str) -> Json {
    if description.is_empty() {
        return schema;
    }
    // OpenAPI 3.0 ignores what stands beside a reference.
    if schema.get("$ref").is_some() {
        schema = json!({"allOf": [schema]});
    }
    schema["description"] = description.into();
    schema
}

/// A reference to a named schema.
pub(super) fn named(name: &str) -> Json {
    json!({"$ref": format!("#/components/schemas/{name}")})
}

/// Whether a message is read or written by the replica.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Direction {
    Request,
    Answer,
}

/// The named schemas. Add all requests first: a message that occurs in both directions has no
/// required fields.
#[derive(Default)]
pub(super) struct Schemas(pub(super) BTreeMap<String, Json>);

impl Schemas {
    /// The schema of a field, without its comment.
    pub(super) fn field(&mut self, field: &FieldDescriptor, direction: Direction) -> Json {
        match field.kind() {
            Kind::Message(entry) if field.is_map() => {
                let values = self.kind(&entry.map_entry_value_field().kind(), direction);
                json!({"type": "object", "additionalProperties": values})
            }
            kind if field.is_list() => {
                let items = self.kind(&kind, direction);
                json!({"type": "array", "items": items})
            }
            kind => self.kind(&kind, direction),
        }
    }

    /// The schema of a message, without the fields in `except`.
    pub(super) fn object(
        &mut self,
        message: &MessageDescriptor,
        except: &[&str],
        direction: Direction,
    ) -> Json {
        let mut properties = Map::new();
        let mut required = Vec::new();
        let file = message.parent_file();
        for field in message.fields().filter(|f| !except.contains(&f.name())) {
            let mut schema = self.field(&field, direction);
            if field.options().has_field_by_name("debug_redact") {
                schema["x-secret"] = true.into();
            }
            let schema = described(schema, &comment(&file, field.path()));
            properties.insert(field.name().to_owned(), schema);
            if direction == Direction::Answer && !field.supports_presence() {
                required.push(field.name().to_owned());
            }
        }

        let mut schema = json!({"type": "object", "properties": properties});
        if !required.is_empty() {
            schema["required"] = required.into();
        }
        described(schema, &comment(&file, message.path()))
    }

    /// The schema of one value. Messages and enums get a name.
    pub(super) fn kind(&mut self, kind: &Kind, direction: Direction) -> Json {
        let name = |full: &str| full.trim_start_matches("evermint.v1.").replace('.', "");
        match kind {
            Kind::Message(message) => {
                let name = name(message.full_name());
                if !self.0.contains_key(&name) {
                    // Ends the recursion of a message that contains itself.
                    self.0.insert(name.clone(), Json::Null);
                    let schema = self.object(message, &[], direction);
                    self.0.insert(name.clone(), schema);
                }
                named(&name)
            }
            Kind::Enum(values) => {
                let file = values.parent_file();
                let mut names = Vec::new();
                let mut text = comment(&file, values.path());
                for value in values.values() {
                    let meaning = comment(&file, value.path());
                    if !meaning.is_empty() {
                        text += &format!("\n- `{}`: {meaning}", value.name());
                    }
                    names.push(value.name().to_owned());
                }
                let schema = described(json!({"type": "string", "enum": names}), text.trim());
                let name = name(values.full_name());
                self.0.insert(name.clone(), schema);
                named(&name)
            }
            Kind::String => json!({"type": "string"}),
            Kind::Bytes => json!({"type": "string", "format": "byte"}),
            Kind::Bool => json!({"type": "boolean"}),
            Kind::Uint32 | Kind::Fixed32 => {
                json!({"type": "integer", "format": "int64", "minimum": 0, "maximum": u32::MAX})
            }
            Kind::Uint64 | Kind::Fixed64 => {
                json!({"type": "integer", "format": "uint64", "minimum": 0})
            }
            Kind::Int32 | Kind::Sint32 | Kind::Sfixed32 => {
                json!({"type": "integer", "format": "int32"})
            }
            Kind::Int64 | Kind::Sint64 | Kind::Sfixed64 => {
                json!({"type": "integer", "format": "int64"})
            }
            Kind::Float | Kind::Double => json!({"type": "number"}),
        }
    }
}
