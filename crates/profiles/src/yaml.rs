//! Parses YAML into a tree with line numbers and size limits.
//!
//! Any user with the right to import profiles can send them, so size, depth and number of values are limited.
//! Anchors, aliases and tags are rejected, because a short text with them can expand to a very large one.
//! Scalars stay text; the reader converts them.

use saphyr_parser::{Event, Parser, ScalarStyle};

use crate::finding::{Finding, Severity};

/// Maximum length of a text in bytes.
pub const TEXT_MAX: usize = 1024 * 1024;
/// Maximum nesting depth.
pub const DEPTH_MAX: usize = 24;
/// Maximum number of values in one text.
pub const NODES_MAX: usize = 50_000;
/// Maximum number of documents in one text.
pub const DOCUMENTS_MAX: usize = 64;

/// A value with its line.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct YamlNode {
    /// The line where it begins, from 1.
    pub line: usize,
    /// The parsed content.
    pub value: YamlValue,
}

/// A parsed value.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum YamlValue {
    /// A text, number, boolean or null, not interpreted yet.
    Scalar {
        /// The text without quotes and escapes.
        text: String,
        /// Whether it was quoted or a block scalar, which is always a text.
        quoted: bool,
    },
    /// A sequence.
    List(Vec<YamlNode>),
    /// A mapping in the order of the text. Keys are scalars.
    Map(Vec<(YamlKey, YamlNode)>),
}

/// A key of a mapping.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct YamlKey {
    /// The line of the key.
    pub line: usize,
    /// The text of the key.
    pub text: String,
}

impl YamlNode {
    /// Whether the value is missing (`key:`) or null.
    pub fn is_null(&self) -> bool {
        matches!(self.unquoted(), Some("" | "~" | "null" | "Null" | "NULL"))
    }

    /// The text of a scalar that may be a number, a boolean or null.
    pub(crate) fn unquoted(&self) -> Option<&str> {
        match &self.value {
            YamlValue::Scalar { text, quoted } if !quoted => Some(text),
            _ => None,
        }
    }
}

/// A collection whose end was not parsed yet.
enum Open {
    List(usize, Vec<YamlNode>),
    Map(usize, Vec<(YamlKey, YamlNode)>, Option<YamlKey>),
}

/// Parses all documents of a text, except for empty ones.
///
/// # Errors
/// The first syntax error or exceeded limit.
pub fn documents(text: &str) -> Result<Vec<YamlNode>, Finding> {
    let refuse = |message: &str| Finding::new(Severity::Error, "", message);
    let got = text.len();
    if got > TEXT_MAX {
        let message = format!("is {got} bytes long; at most {TEXT_MAX} are allowed");
        return Err(refuse(&message));
    }
    let mut documents = Vec::new();
    let mut stack: Vec<Open> = Vec::new();
    let mut nodes = 0;
    let mut parser = Parser::new_from_str(text.trim_start_matches('\u{feff}'));
    while let Some(event) = parser.next_event() {
        let (event, span) = event.map_err(|error| {
            refuse(&format!("is not valid YAML: {}", error.info())).at(error.marker().line())
        })?;
        let line = span.start.line();
        let refuse = |message: &str| refuse(message).at(line);
        nodes += 1;
        if nodes > NODES_MAX {
            return Err(refuse("has too many values"));
        }
        let done = match event {
            Event::Alias(_) => {
                return Err(refuse("contains an alias (*name), which is not allowed"));
            }
            Event::Scalar(_, _, anchor, ref tag)
            | Event::SequenceStart(anchor, ref tag)
            | Event::MappingStart(anchor, ref tag)
                if anchor != 0 || tag.is_some() =>
            {
                return Err(refuse(MARKED));
            }
            Event::SequenceStart(..) => {
                stack.push(Open::List(line, Vec::new()));
                None
            }
            Event::MappingStart(..) => {
                stack.push(Open::Map(line, Vec::new(), None));
                None
            }
            Event::Scalar(text, style, ..) => Some(YamlNode {
                line,
                value: YamlValue::Scalar {
                    text: text.into_owned(),
                    quoted: style != ScalarStyle::Plain,
                },
            }),
            Event::SequenceEnd | Event::MappingEnd => stack.pop().map(close),
            Event::Nothing
            | Event::StreamStart
            | Event::StreamEnd
            | Event::DocumentStart(_)
            | Event::DocumentEnd => None,
        };
        if stack.len() > DEPTH_MAX {
            return Err(refuse("is nested too deeply"));
        }
        let Some(node) = done else { continue };
        match stack.last_mut() {
            None if node.is_null() => {}
            None => documents.push(node),
            Some(Open::List(_, items)) => items.push(node),
            Some(Open::Map(_, entries, key @ None)) => {
                let YamlValue::Scalar { text, .. } = node.value else {
                    return Err(refuse("contains a key that is not text"));
                };
                if entries.iter().any(|(key, _)| key.text == text) {
                    return Err(refuse("is a duplicate key"));
                }
                *key = Some(YamlKey { line, text });
            }
            Some(Open::Map(_, entries, key)) => {
                entries.extend(key.take().map(|key| (key, node)));
            }
        }
        if documents.len() > DOCUMENTS_MAX {
            return Err(refuse("has too many documents"));
        }
    }
    Ok(documents)
}

const MARKED: &str = "contains an anchor (&name) or a tag (!name), which is not allowed";

fn close(open: Open) -> YamlNode {
    let (line, value) = match open {
        Open::List(line, items) => (line, YamlValue::List(items)),
        Open::Map(line, entries, _) => (line, YamlValue::Map(entries)),
    };
    YamlNode { line, value }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn check(text: &str, line: Option<usize>, part: &str) {
        let error = documents(text).unwrap_err();
        assert_eq!(error.line, line, "{error}");
        assert!(error.error.problem.contains(part), "{error}");
    }

    #[test]
    fn yaml_that_could_exhaust_memory_is_refused() {
        check("a: &x 1\nb: *x\n", Some(1), "anchor");
        check("a: 1\nb: !!str 2\n", Some(2), "tag");
        check(&"[".repeat(DEPTH_MAX + 1), Some(1), "nested too deeply");
        check(
            &"- 1
"
            .repeat(NODES_MAX),
            Some(NODES_MAX - 2),
            "too many values",
        );
        check(&" ".repeat(TEXT_MAX + 1), None, "bytes long");
        check("a: 1\nb: 2\na: 3\n", Some(3), "duplicate key");
        check("? [a]\n: b\n", Some(1), "not text");
        check("a: b: c\n", Some(1), "not valid YAML");
        check(
            &"---\na: 1\n".repeat(DOCUMENTS_MAX + 1),
            Some(2 * DOCUMENTS_MAX + 3),
            "documents",
        );
    }

    #[test]
    fn every_document_is_given_with_the_lines_of_its_values() {
        let all = documents("---\n---\na: 1\nb:\n  - 'x'\n  - null\n---\nc\n").unwrap();
        assert_eq!(all.len(), 2);
        let YamlValue::Map(entries) = &all[0].value else {
            panic!("{all:?}")
        };
        assert_eq!((entries[1].0.line, entries[1].1.line), (4, 5));
        let YamlValue::List(items) = &entries[1].1.value else {
            panic!("{all:?}")
        };
        assert!(!items[0].is_null() && items[1].is_null());
    }
}
