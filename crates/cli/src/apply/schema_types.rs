//! Schemas for the fields that accept more in YAML than their Rust type shows.

use std::borrow::Cow;

use schemars::{JsonSchema, Schema, SchemaGenerator, json_schema};

macro_rules! schema_type {
    ($(#[$doc:meta])* $name:ident, $schema:tt) => {
        $(#[$doc])*
        pub(super) enum $name {}

        impl JsonSchema for $name {
            fn inline_schema() -> bool {
                true
            }

            fn schema_name() -> Cow<'static, str> {
                stringify!($name).into()
            }

            fn json_schema(_: &mut SchemaGenerator) -> Schema {
                json_schema!($schema)
            }
        }
    };
}

schema_type! {
    /// A name, which an editor takes for a number if it has only digits.
    Name, {"type": ["string", "number"]}
}

schema_type! {
    /// Any single value. It is read as the text that the file contains.
    Scalar, {"type": ["string", "number", "boolean"]}
}

schema_type! {
    /// The keys and values of `sandbox attach --narrow`.
    Narrowing, {
        "type": "object",
        "additionalProperties": {"type": ["string", "number", "boolean"]},
        "minProperties": 1
    }
}

schema_type! {
    /// A profile is passed on as text, and the cluster checks its fields.
    Profile, {
        "type": "object",
        "description": "A profile, as `evermint provider profile import` takes it.",
        "required": ["id"]
    }
}
