//! A JSON object in which the agent can change single members, such as the model of a request,
//! without changing the others.
//!
//! A round trip through `serde_json::Value` could alter what the program sent. Here, numbers keep
//! their digits, strings their escapes, and members their order. Only white space between members
//! is lost.

use std::collections::BTreeSet;
use std::fmt;

use bytes::Bytes;
use memchr::memmem;
use serde::de::{Deserialize, Deserializer, Error as _, MapAccess, Visitor};
use serde_json::value::RawValue;

use crate::model_api::json_outline::Outline;

/// The name and the JSON text of each member. Clones share the texts.
#[derive(Clone, Debug, Default)]
pub(crate) struct JsonObject(Vec<(String, Bytes)>);

impl JsonObject {
    /// Parses a text without copying its values.
    ///
    /// # Errors
    /// If the text is not a JSON object, or contains a name twice: another parser might use the
    /// other value.
    pub(crate) fn from_bytes(text: &Bytes) -> Result<Self, serde_json::Error> {
        let outline = Outline::new(text);
        let RawMembers(raw) = serde_json::from_slice(&outline.text).map_err(|error| {
            // The error should name a position in the program's own text.
            serde_json::from_slice::<RawMembers<'_>>(text)
                .err()
                .unwrap_or(error)
        })?;

        let mut members = Vec::with_capacity(raw.len());
        for (name, value) in raw {
            let name: String =
                serde_json::from_slice(&text[outline.range_in_original(name.get())])?;
            members.push((name, text.slice(outline.range_in_original(value.get()))));
        }

        let mut names = BTreeSet::new();
        for (name, _) in &members {
            if !names.insert(name) {
                return Err(serde_json::Error::custom(format!("{name:?} occurs twice")));
            }
        }
        Ok(Self(members))
    }

    /// Like [`Self::from_bytes`], for a borrowed text.
    pub(crate) fn parse(text: &[u8]) -> Result<Self, serde_json::Error> {
        Self::from_bytes(&Bytes::copy_from_slice(text))
    }

    pub(crate) fn is_true(&self, name: &str) -> bool {
        self.get(name).is_some_and(|value| value == "true")
    }

    pub(crate) fn names(&self) -> impl Iterator<Item = &str> {
        self.0.iter().map(|(name, _)| name.as_str())
    }

    pub(crate) fn has(&self, name: &str) -> bool {
        self.0.iter().any(|(n, _)| n == name)
    }

    /// The value of a member, if it is a string.
    pub(crate) fn text(&self, name: &str) -> Option<String> {
        serde_json::from_slice(self.get(name)?).ok()
    }

    pub(crate) fn number(&self, name: &str) -> Option<u64> {
        serde_json::from_slice(self.get(name)?).ok()
    }

    pub(crate) fn object(&self, name: &str) -> Option<Self> {
        Self::from_bytes(self.get(name)?).ok()
    }

    /// Whether the raw JSON of any value contains `text`, at any depth.
    pub(crate) fn mentions(&self, text: &str) -> bool {
        self.0
            .iter()
            .any(|(_, value)| memmem::find(value, text.as_bytes()).is_some())
    }

    fn get(&self, name: &str) -> Option<&Bytes> {
        let member = self.0.iter().find(|(n, _)| n == name);
        member.map(|(_, value)| value)
    }

    /// Replaces a member in its place, or adds it at the end.
    pub(crate) fn set(&mut self, name: &str, value: impl Into<serde_json::Value>) {
        self.set_raw(name, value.into().to_string().into());
    }

    fn set_raw(&mut self, name: &str, value: Bytes) {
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
        let Some(value) = self.get(name).cloned() else {
            return;
        };
        self.remove(name);
        if value != "null" {
            let mut object = self.object(parent).unwrap_or_default();
            object.set_raw(new_name, value);
            self.set_raw(parent, object.to_vec().into());
        }
    }

    /// Removes a nested member. Returns whether there was one.
    ///
    /// `*` stands for each item of a list. As in Anthropic's error messages, a segment may be the
    /// `type` of its object, which is `custom` for a tool without one.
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
        const PUNCTUATION: usize = r#""":,"#.len();

        let sizes = self
            .0
            .iter()
            .map(|(name, value)| name.len() + value.len() + PUNCTUATION);
        let mut text = Vec::with_capacity(sizes.sum::<usize>() + 1);
        text.push(b'{');
        for (index, (name, value)) in self.0.iter().enumerate() {
            if index > 0 {
                text.push(b',');
            }
            serde_json::to_writer(&mut text, name).expect("a string is JSON");
            text.push(b':');
            text.extend_from_slice(value);
        }
        text.push(b'}');
        text
    }
}

/// A value without the member at `path`; `None` if it has none.
fn without(value: &Bytes, path: &[&str]) -> Option<Bytes> {
    let ["*", rest @ ..] = path else {
        let mut object = JsonObject::from_bytes(value).ok()?;
        return object.remove_at(path).then(|| object.to_vec().into());
    };

    let mut items = Vec::new();
    let mut had = false;
    for item in serde_json::from_slice::<Vec<&RawValue>>(value).ok()? {
        let item = value.slice_ref(item.get().as_bytes());
        let changed = without(&item, rest);
        had |= changed.is_some();
        items.push(changed.unwrap_or(item));
    }
    had.then(|| [b"[", items.join(&b',').as_slice(), b"]"].concat().into())
}

/// The names and values of an object, as slices of its text.
struct RawMembers<'a>(Vec<(&'a RawValue, &'a RawValue)>);

impl<'de> Deserialize<'de> for RawMembers<'de> {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        struct Object;

        impl<'de> Visitor<'de> for Object {
            type Value = RawMembers<'de>;

            fn expecting(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
                f.write_str("an object")
            }

            fn visit_map<A: MapAccess<'de>>(self, mut map: A) -> Result<Self::Value, A::Error> {
                let mut members = Vec::new();
                while let Some(member) = map.next_entry()? {
                    members.push(member);
                }
                Ok(RawMembers(members))
            }
        }
        deserializer.deserialize_map(Object)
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
    fn long_strings_are_judged_as_serde_json_does_and_stay_unchanged() {
        #[rustfmt::skip]
        let parts: [&[u8]; 14] = [
            b"", b"\"", br"\", br"\\", br#"\""#, br"\n", br"\t", br"\x", br"\u00e4", br"\u00", b"\n",
            b"\xff", "ä".as_bytes(), br#"","model":""#,
        ];

        // The padding moves the parts across the end of a block.
        for padding in 56..66 {
            let padding = vec![b'x'; padding];
            for (first, second) in parts.iter().flat_map(|a| parts.map(|b| (*a, b))) {
                let long_name = [
                    b"{\"",
                    &padding[..],
                    b"\":[\"",
                    &padding,
                    b"\"],\"text\":\"",
                ]
                .concat();
                let text = [&long_name, &padding[..], first, second, br#"","n":1}"#].concat();
                let is_valid = serde_json::from_slice::<serde_json::Value>(&text).is_ok()
                    && memmem::find_iter(&text, r#","model":"#).count() < 2;

                let written = JsonObject::parse(&text).ok().map(|object| object.to_vec());
                assert_eq!(
                    written.as_ref(),
                    is_valid.then_some(&text),
                    "{}",
                    text.escape_ascii()
                );
            }
        }
    }

    #[test]
    fn only_the_word_true_is_true() {
        let members = JsonObject::parse(br#"{"a":true,"b":"true","c":1,"d":{"a":true}}"#).unwrap();
        let found: Vec<_> = ["a", "b", "c", "d", "e"].map(|n| members.is_true(n)).into();
        assert_eq!(found, [true, false, false, false, false]);
    }
}
