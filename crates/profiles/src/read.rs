//! Converts a YAML tree to a profile. Reports all problems with field and line instead of stopping at the first.

use std::collections::BTreeMap;
use std::str::FromStr;

use evermint_core::profile::Profile;

use crate::finding::{Finding, Severity};
use crate::yaml::{self, YamlNode, YamlValue};

/// One YAML document.
#[derive(Clone, Debug)]
pub struct Document {
    /// The line where it begins.
    pub line: usize,
    /// The id in the text, even if it is invalid; empty without one.
    pub id: String,
    /// The profile, if there are no errors.
    pub profile: Option<Profile>,
    /// All problems in the order of lines.
    pub findings: Vec<Finding>,
}

/// Reads and checks every document of a text. If the text is not YAML, the result is one document with one
/// finding.
pub fn read(text: &str) -> Vec<Document> {
    read_and_check(text, |_| Vec::new())
}

/// Like [`read`], with another check. Its findings need no lines.
pub fn read_and_check(text: &str, check: impl Fn(&Profile) -> Vec<Finding>) -> Vec<Document> {
    let nodes = match yaml::documents(text) {
        Ok(nodes) => nodes,
        Err(finding) => {
            return vec![Document {
                line: finding.line.unwrap_or(1),
                id: String::new(),
                profile: None,
                findings: vec![finding],
            }];
        }
    };
    nodes.iter().map(|node| document(node, &check)).collect()
}

/// Reads every document without the checks of [`lint`](crate::lint()); for tests.
pub fn parse(text: &str) -> Vec<(Option<Profile>, Vec<Finding>)> {
    match yaml::documents(text) {
        Ok(nodes) => nodes
            .iter()
            .map(|node| {
                let mut reader = ProfileReader::default();
                (reader.profile(node), reader.findings)
            })
            .collect(),
        Err(finding) => vec![(None, vec![finding])],
    }
}

fn document(node: &YamlNode, check: impl Fn(&Profile) -> Vec<Finding>) -> Document {
    let mut reader = ProfileReader::default();
    let profile = reader.profile(node);
    let mut lints: Vec<Finding> = profile.iter().flat_map(crate::lint).collect();
    if lints.iter().all(|f| f.severity != Severity::Error) {
        lints.extend(profile.iter().flat_map(check));
    }
    // Do not report a field twice if it could not be read.
    let unread: Vec<String> = reader
        .findings
        .iter()
        .map(|f| f.error.field.clone())
        .collect();
    let lints: Vec<Finding> = lints
        .into_iter()
        .filter(|f| !unread.contains(&f.error.field))
        .map(|f| Finding {
            line: Some(reader.line_of(&f.error.field).unwrap_or(node.line)),
            ..f
        })
        .collect();
    let mut findings = reader.findings;
    findings.extend(lints);
    findings.sort_by_key(|f| f.line);
    let id = match &node.value {
        YamlValue::Map(entries) => entries
            .iter()
            .find(|(key, _)| key.text == "id")
            .and_then(|(_, value)| match &value.value {
                YamlValue::Scalar { text, .. } => Some(text.chars().take(64).collect()),
                _ => None,
            })
            .unwrap_or_default(),
        _ => String::new(),
    };
    let is_sound = !findings.iter().any(|f| f.severity == Severity::Error);
    Document {
        line: node.line,
        id,
        profile: profile.filter(|_| is_sound),
        findings,
    }
}

/// Collects findings, and remembers the line of each field.
#[derive(Default)]
pub(crate) struct ProfileReader {
    pub(crate) findings: Vec<Finding>,
    lines: BTreeMap<String, usize>,
}

/// The entries of a mapping that were not read yet.
pub(crate) struct Fields<'n> {
    path: String,
    pub(crate) line: usize,
    entries: BTreeMap<&'n str, (usize, &'n YamlNode)>,
}

impl<'n> Fields<'n> {
    pub(crate) fn path(&self, name: &str) -> String {
        join(&self.path, name)
    }

    /// Removes and returns an entry, unless it is null.
    pub(crate) fn take(&mut self, name: &str) -> Option<&'n YamlNode> {
        let (_, node) = self.entries.remove(name)?;
        (!node.is_null()).then_some(node)
    }

    /// The names of the remaining entries.
    pub(crate) fn names(&self) -> Vec<String> {
        self.entries.keys().map(|name| (*name).to_owned()).collect()
    }

    pub(crate) fn has(&self, name: &str) -> bool {
        self.entries.get(name).is_some_and(|(_, n)| !n.is_null())
    }
}

fn join(path: &str, name: &str) -> String {
    match path {
        "" => name.to_owned(),
        path => format!("{path}.{name}"),
    }
}

impl ProfileReader {
    pub(crate) fn error(&mut self, line: usize, field: impl Into<String>, message: impl ToString) {
        self.findings.push(Finding {
            line: Some(line),
            ..Finding::new(Severity::Error, field, message.to_string())
        });
    }

    /// Reports a problem with an entry that was already taken, or is missing.
    pub(crate) fn wrong(&mut self, fields: &Fields<'_>, name: &str, message: impl ToString) {
        let path = fields.path(name);
        let line = self.lines.get(&path).copied().unwrap_or(fields.line);
        self.error(line, path, message);
    }

    /// The line of a field, or of the closest parent.
    fn line_of(&self, field: &str) -> Option<usize> {
        let mut field = field;
        loop {
            if let Some(line) = self.lines.get(field) {
                return Some(*line);
            }
            field = &field[..field.rfind(['.', '['])?];
        }
    }

    /// The entries of a mapping.
    pub(crate) fn fields<'n>(&mut self, path: &str, node: &'n YamlNode) -> Option<Fields<'n>> {
        let YamlValue::Map(entries) = &node.value else {
            self.error(node.line, path, "must be a mapping");
            return None;
        };
        self.lines.insert(path.to_owned(), node.line);
        for (key, _) in entries {
            self.lines.insert(join(path, &key.text), key.line);
        }
        Some(Fields {
            path: path.to_owned(),
            line: node.line,
            entries: entries
                .iter()
                .map(|(key, node)| (key.text.as_str(), (key.line, node)))
                .collect(),
        })
    }

    /// Reports entries that were not read as unknown.
    pub(crate) fn finish(&mut self, fields: Fields<'_>) {
        for (name, (line, _)) in &fields.entries {
            let shown: String = name.chars().take(64).collect();
            self.error(*line, join(&fields.path, &shown), "is unknown");
        }
    }

    pub(crate) fn scalar<'n>(&mut self, path: &str, node: &'n YamlNode) -> Option<&'n str> {
        match &node.value {
            YamlValue::Scalar { text, .. } if !node.is_null() => Some(text),
            _ => {
                self.error(node.line, path, "must be a text");
                None
            }
        }
    }

    /// Returns an empty text if the entry is missing.
    pub(crate) fn text(&mut self, fields: &mut Fields<'_>, name: &str) -> String {
        self.maybe_text(fields, name).unwrap_or_default()
    }

    /// Distinguishes a missing entry from an empty text.
    pub(crate) fn maybe_text(&mut self, fields: &mut Fields<'_>, name: &str) -> Option<String> {
        let node = fields.take(name)?;
        self.scalar(&fields.path(name), node).map(str::to_owned)
    }

    pub(crate) fn parse<T>(&mut self, fields: &mut Fields<'_>, name: &str) -> Option<T>
    where
        T: FromStr,
        T::Err: ToString,
    {
        let node = fields.take(name)?;
        let path = fields.path(name);
        let text = self.scalar(&path, node)?;
        match text.parse() {
            Ok(value) => Some(value),
            Err(error) => {
                self.error(node.line, path, error.to_string());
                None
            }
        }
    }

    /// Returns `false` if the entry is missing.
    pub(crate) fn flag(&mut self, fields: &mut Fields<'_>, name: &str) -> bool {
        let Some(node) = fields.take(name) else {
            return false;
        };
        match &node.value {
            YamlValue::Scalar {
                text,
                quoted: false,
            } if text == "true" => true,
            YamlValue::Scalar {
                text,
                quoted: false,
            } if text == "false" => false,
            _ => {
                self.error(node.line, fields.path(name), "must be true or false");
                false
            }
        }
    }

    /// Reads a positive number; 0 counts as missing.
    pub(crate) fn number<T: FromStr + Default + PartialEq>(
        &mut self,
        fields: &mut Fields<'_>,
        name: &str,
    ) -> Option<T> {
        let node = fields.take(name)?;
        let number = match &node.value {
            YamlValue::Scalar {
                text,
                quoted: false,
            } => text.parse().ok(),
            _ => None,
        };
        if number.is_none() {
            self.error(
                node.line,
                fields.path(name),
                "must be a whole number in the allowed range",
            );
        }
        number.filter(|n| *n != T::default())
    }

    /// The items of a list with their paths. A single value counts as a list with one item.
    pub(crate) fn items<'n>(
        &mut self,
        fields: &mut Fields<'n>,
        name: &str,
    ) -> Vec<(String, &'n YamlNode)> {
        let Some(node) = fields.take(name) else {
            return Vec::new();
        };
        let path = fields.path(name);
        match &node.value {
            YamlValue::List(items) => items
                .iter()
                .enumerate()
                .map(|(i, item)| {
                    let path = format!("{path}[{i}]");
                    self.lines.insert(path.clone(), item.line);
                    (path, item)
                })
                .collect(),
            _ => vec![(path, node)],
        }
    }

    /// Reads each item of a list, without invalid items.
    pub(crate) fn list<T>(
        &mut self,
        fields: &mut Fields<'_>,
        name: &str,
        read: impl Fn(&mut Self, &str, &YamlNode) -> Option<T>,
    ) -> Vec<T> {
        let items = self.items(fields, name);
        items
            .into_iter()
            .filter_map(|(path, node)| read(self, &path, node))
            .collect()
    }

    pub(crate) fn texts(&mut self, fields: &mut Fields<'_>, name: &str) -> Vec<String> {
        self.list(fields, name, |reader, path, node| {
            reader.scalar(path, node).map(str::to_owned)
        })
    }

    pub(crate) fn parsed<T>(&mut self, fields: &mut Fields<'_>, name: &str) -> Vec<T>
    where
        T: FromStr,
        T::Err: ToString,
    {
        self.list(fields, name, |reader, path, node| {
            let text = reader.scalar(path, node)?;
            text.parse()
                .map_err(|error: T::Err| reader.error(node.line, path, error.to_string()))
                .ok()
        })
    }

    pub(crate) fn text_map(
        &mut self,
        fields: &mut Fields<'_>,
        name: &str,
    ) -> BTreeMap<String, String> {
        let Some(node) = fields.take(name) else {
            return BTreeMap::new();
        };
        let Some(inner) = self.fields(&fields.path(name), node) else {
            return BTreeMap::new();
        };
        let entries: Vec<_> = inner.entries.iter().map(|(k, (_, n))| (*k, *n)).collect();
        entries
            .into_iter()
            .filter_map(|(key, node)| {
                // A missing value (`key:`) is an empty text here.
                let text = match node.is_null() {
                    true => "",
                    false => self.scalar(&inner.path(key), node)?,
                };
                Some((key.to_owned(), text.to_owned()))
            })
            .collect()
    }
}

/// Converts a node to JSON, for fields that are only passed on.
pub(crate) fn json(node: &YamlNode) -> serde_json::Value {
    match &node.value {
        YamlValue::Scalar { .. } if node.is_null() => serde_json::Value::Null,
        YamlValue::Scalar { text, quoted: true } => text.as_str().into(),
        YamlValue::Scalar { text, .. } => match text.as_str() {
            "true" => true.into(),
            "false" => false.into(),
            text => match text.parse::<i64>() {
                Ok(number) if number.to_string() == *text => number.into(),
                _ => text.into(),
            },
        },
        YamlValue::List(items) => items.iter().map(json).collect(),
        YamlValue::Map(entries) => entries
            .iter()
            .map(|(key, node)| (key.text.clone(), json(node)))
            .collect(),
    }
}
