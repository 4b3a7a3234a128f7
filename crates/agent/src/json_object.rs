//! A JSON object that keeps its members exactly as they were written, except for those that are set.
//!
//! Numbers keep their digits, strings their escapes, and members their order. Only white space between
//! members is lost.

use std::fmt;

use serde::de::{Deserialize, Deserializer, MapAccess, Visitor};
use serde::ser::{Serialize, Serializer};
use serde_json::value::{RawValue, to_raw_value};

#[derive(Debug)]
pub(crate) struct JsonObject(Vec<(String, Box<RawValue>)>);

impl JsonObject {
    /// # Errors
    /// If the text is not a JSON object, or contains a name twice: another parser might use the other
    /// value.
    pub(crate) fn parse(text: &[u8]) -> Result<Self, String> {
        serde_json::from_slice(text).map_err(|e| e.to_string())
    }

    pub(crate) fn is_true(&self, name: &str) -> bool {
        let mut values = self.0.iter().filter(|(n, _)| n == name);
        values.any(|(_, value)| value.get() == "true")
    }

    pub(crate) fn has(&self, name: &str) -> bool {
        self.0.iter().any(|(n, _)| n == name)
    }

    /// Replaces a member in its place, or adds it at the end.
    pub(crate) fn set(&mut self, name: &str, value: impl Into<serde_json::Value>) {
        let value = to_raw_value(&value.into()).expect("a value is JSON");
        match self.0.iter_mut().find(|(n, _)| n == name) {
            Some(member) => member.1 = value,
            None => self.0.push((name.to_owned(), value)),
        }
    }

    pub(crate) fn remove(&mut self, name: &str) {
        self.0.retain(|(n, _)| n != name);
    }

    pub(crate) fn to_vec(&self) -> Vec<u8> {
        serde_json::to_vec(self).expect("members are JSON")
    }
}

impl<'de> Deserialize<'de> for JsonObject {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        struct Object;

        impl<'de> Visitor<'de> for Object {
            type Value = JsonObject;

            fn expecting(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
                f.write_str("an object")
            }

            fn visit_map<A: MapAccess<'de>>(self, mut map: A) -> Result<JsonObject, A::Error> {
                let mut members = JsonObject(Vec::new());
                while let Some((name, value)) = map.next_entry::<String, Box<RawValue>>()? {
                    if members.has(&name) {
                        return Err(serde::de::Error::custom(format!("{name:?} occurs twice")));
                    }
                    members.0.push((name, value));
                }
                Ok(members)
            }
        }
        deserializer.deserialize_map(Object)
    }
}

impl Serialize for JsonObject {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        serializer.collect_map(self.0.iter().map(|(name, value)| (name, value)))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn check(text: &str, edit: impl Fn(&mut JsonObject), expected: &str) {
        let mut members = JsonObject::parse(text.as_bytes()).unwrap();
        edit(&mut members);
        assert_eq!(String::from_utf8(members.to_vec()).unwrap(), expected);
    }

    #[test]
    fn only_what_is_set_is_changed() {
        check(
            r#"{"a": 1.00, "model":"x", "s":"\u00e4", "o":{"model" : "y"}}"#,
            |m| m.set("model", "z"),
            r#"{"a":1.00,"model":"z","s":"\u00e4","o":{"model" : "y"}}"#,
        );
        check("{}", |m| m.set("model", "a\"b"), r#"{"model":"a\"b"}"#);
        // The same name, written in another way.
        check(
            r#"{"mod\u0065l":1}"#,
            |m| m.set("model", "z"),
            r#"{"model":"z"}"#,
        );
        check(r#"{"a":1,"model":2}"#, |m| m.remove("model"), r#"{"a":1}"#);
        check(
            r#"{"n":12345678901234567890.5}"#,
            |_| (),
            r#"{"n":12345678901234567890.5}"#,
        );
    }

    #[test]
    fn ambiguous_input_is_refused() {
        for text in [
            r#"{"model":1,"model":2}"#,
            r#"{"model":1,"mod\u0065l":2}"#,
            "[]",
            "\"model\"",
            "",
            "{",
            "{}x",
            r#"{"a":}"#,
        ] {
            assert!(JsonObject::parse(text.as_bytes()).is_err(), "{text}");
        }
    }

    #[test]
    fn only_the_word_true_is_true() {
        let members = JsonObject::parse(br#"{"a":true,"b":"true","c":1,"d":{"a":true}}"#).unwrap();
        let found: Vec<_> = ["a", "b", "c", "d", "e"].map(|n| members.is_true(n)).into();
        assert_eq!(found, [true, false, false, false, false]);
    }
}
