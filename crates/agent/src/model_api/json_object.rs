//! A JSON object in which the agent can change single members, such as the model of a request, without changing the others.
//!
//! A round trip through `serde_json::Value` could alter what the program sent. Here, numbers keep their digits, strings their
//! escapes, and members their order. Only white space between members is lost.

use std::fmt;

use serde::de::{Deserialize, Deserializer, MapAccess, Visitor};
use serde::ser::{Serialize, Serializer};
use serde_json::value::{RawValue, to_raw_value};

#[derive(Clone, Debug, Default)]
pub(crate) struct JsonObject(Vec<(String, Box<RawValue>)>);

impl JsonObject {
    /// # Errors
    /// If the text is not a JSON object, or contains a name twice: another parser might use the other
    /// value.
    pub(crate) fn parse(text: &[u8]) -> Result<Self, serde_json::Error> {
        serde_json::from_slice(text)
    }

    pub(crate) fn is_true(&self, name: &str) -> bool {
        let mut values = self.0.iter().filter(|(n, _)| n == name);
        values.any(|(_, value)| value.get() == "true")
    }

    pub(crate) fn names(&self) -> impl Iterator<Item = &str> {
        self.0.iter().map(|(name, _)| name.as_str())
    }

    pub(crate) fn has(&self, name: &str) -> bool {
        self.0.iter().any(|(n, _)| n == name)
    }

    /// The value of a member, if it is a string.
    pub(crate) fn text(&self, name: &str) -> Option<String> {
        serde_json::from_str(self.get(name)?.get()).ok()
    }

    pub(crate) fn number(&self, name: &str) -> Option<u64> {
        self.get(name)?.get().parse().ok()
    }

    pub(crate) fn object(&self, name: &str) -> Option<Self> {
        Self::parse(self.get(name)?.get().as_bytes()).ok()
    }

    /// Whether the raw JSON of any value contains `text`, at any depth.
    pub(crate) fn mentions(&self, text: &str) -> bool {
        self.0.iter().any(|(_, value)| value.get().contains(text))
    }

    fn get(&self, name: &str) -> Option<&RawValue> {
        let member = self.0.iter().find(|(n, _)| n == name);
        member.map(|(_, value)| &**value)
    }

    /// Replaces a member in its place, or adds it at the end.
    pub(crate) fn set(&mut self, name: &str, value: impl Into<serde_json::Value>) {
        self.set_raw(name, raw(&value.into()));
    }

    fn set_raw(&mut self, name: &str, value: Box<RawValue>) {
        match self.0.iter_mut().find(|(n, _)| n == name) {
            Some(member) => member.1 = value,
            None => self.0.push((name.to_owned(), value)),
        }
    }

    pub(crate) fn remove(&mut self, name: &str) {
        self.0.retain(|(n, _)| n != name);
    }

    /// Moves the member `name`, if there is one, into the object `parent`, as `new_name`.
    pub(crate) fn move_into(&mut self, name: &str, parent: &str, new_name: &str) {
        let Some(value) = self.get(name).map(RawValue::to_owned) else {
            return;
        };
        self.remove(name);
        if value.get() != "null" {
            let mut object = self.object(parent).unwrap_or_default();
            object.set_raw(new_name, value);
            self.set_raw(parent, raw(&object));
        }
    }

    /// Removes a nested member. Returns whether there was one.
    ///
    /// `*` stands for each item of a list. As in Anthropic's error messages, a segment may be the `type` of its object,
    /// which is `custom` for a tool without one.
    pub(crate) fn remove_at(&mut self, path: &[&str]) -> bool {
        let [name, rest @ ..] = path else {
            return false;
        };
        if rest.is_empty() {
            let had = self.has(name);
            self.remove(name);
            return had;
        }
        if self.text("type").as_deref().unwrap_or("custom") == *name {
            return self.remove_at(rest);
        }
        let Some(value) = self.get(name).and_then(|value| without(value, rest)) else {
            return false;
        };
        self.set_raw(name, value);
        true
    }

    pub(crate) fn to_vec(&self) -> Vec<u8> {
        serde_json::to_vec(self).expect("members are JSON")
    }
}

/// A value without the member at `path`; `None` if it has none.
fn without(value: &RawValue, path: &[&str]) -> Option<Box<RawValue>> {
    let ["*", rest @ ..] = path else {
        let mut object = JsonObject::parse(value.get().as_bytes()).ok()?;
        return object.remove_at(path).then(|| raw(&object));
    };
    let mut items: Vec<Box<RawValue>> = serde_json::from_str(value.get()).ok()?;
    let mut had = false;
    for item in &mut items {
        if let Some(changed) = without(item, rest) {
            (*item, had) = (changed, true);
        }
    }
    had.then(|| raw(&items))
}

fn raw(value: &impl Serialize) -> Box<RawValue> {
    to_raw_value(value).expect("a value is JSON")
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
    fn a_nested_member_is_removed_from_the_items_of_its_type() {
        check(
            r#"{"tools":[{"x":1,"n":1.0},{"type":"bash","x":2},{"type":"custom","x":3},"s"]}"#,
            |m| assert!(m.remove_at(&["tools", "*", "custom", "x"])),
            r#"{"tools":[{"n":1.0},{"type":"bash","x":2},{"type":"custom"},"s"]}"#,
        );
        check(
            r#"{"system":"text","o":{"a": 1}}"#,
            |m| assert!(!m.remove_at(&["system", "*", "x"]) && !m.remove_at(&["o", "x"])),
            r#"{"system":"text","o":{"a": 1}}"#,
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
