//! Reads typed values from a YAML tree. An invalid value is reported with its field and line, and
//! counts as missing.
//!
//! A reader takes the entries that it knows out of a mapping (`Fields`), and whatever remains is
//! reported as unknown. No method fails, so that one run finds all problems of a document.

use std::cell::RefCell;
use std::collections::BTreeMap;
use std::fmt::Display;
use std::str::FromStr;

use crate::finding::{Finding, Severity};
use crate::yaml::{YamlNode, YamlValue};

/// The findings of one document, and the line of each field.
#[derive(Default)]
pub(crate) struct DocumentFindings {
    pub(crate) findings: Vec<Finding>,
    /// The line of each field, by its path. Problems that are found after reading get their lines
    /// from here.
    lines: BTreeMap<String, usize>,
}

impl DocumentFindings {
    /// Reads a document, which must be a mapping.
    pub(crate) fn read<T>(node: &YamlNode, read: fn(&mut Fields<'_>) -> T) -> (Option<T>, Self) {
        let (path, report) = (String::new(), &RefCell::default());
        (Field { path, node, report }.mapping(read), report.take())
    }

    /// The line of a field, or of the closest parent.
    pub(crate) fn line_of(&self, field: &str) -> Option<usize> {
        let of_parent = || self.line_of(&field[..field.rfind(['.', '['])?]);
        self.lines.get(field).copied().or_else(of_parent)
    }

    fn add(&mut self, severity: Severity, path: &str, line: usize, message: impl Display) {
        let finding = Finding::new(severity, path, message);
        self.findings.push(finding.at(line));
    }
}

/// The path of the entry `name` in the mapping at `path`.
pub(crate) fn join(path: &str, name: &str) -> String {
    match path {
        "" => name.to_owned(),
        path => format!("{path}.{name}"),
    }
}

/// A value with its path in the document, such as `credentials[0].name`.
#[derive(Clone)]
pub(crate) struct Field<'a> {
    path: String,
    pub(crate) node: &'a YamlNode,
    report: &'a RefCell<DocumentFindings>,
}

impl<'a> Field<'a> {
    pub(crate) fn report(&self, severity: Severity, message: impl Display) {
        let mut report = self.report.borrow_mut();
        report.add(severity, &self.path, self.node.line, message);
    }

    pub(crate) fn error(&self, message: impl Display) {
        self.report(Severity::Error, message);
    }

    /// Reports `problem` if there is no value.
    pub(crate) fn require<T>(&self, value: Option<T>, problem: &str) -> Option<T> {
        value.ok_or_else(|| self.error(problem)).ok()
    }

    pub(crate) fn text(&self) -> Option<&'a str> {
        self.require(self.node.text(), "must be a text")
    }

    fn parse<T: FromStr<Err: Display>>(&self) -> Option<T> {
        self.text()?.parse().map_err(|e| self.error(e)).ok()
    }

    /// Reads a mapping, and reports the entries that `read` does not take as unknown.
    pub(crate) fn mapping<T>(&self, read: impl FnOnce(&mut Fields<'a>) -> T) -> Option<T> {
        let YamlValue::Map(written) = &self.node.value else {
            self.error("must be a mapping");
            return None;
        };
        self.set_line(self.node.line);
        let (parent, mut entries) = (self.clone(), BTreeMap::new());
        for (key, node) in written {
            let field = self.child(join(&self.path, &key.text), key.line, node);
            entries.insert(key.text.as_str(), (key.line, field));
        }
        let mut fields = Fields { parent, entries };
        let value = read(&mut fields);
        for (name, (line, _)) in &fields.entries {
            let shown: String = name.chars().take(64).collect();
            fields.error_at(*line, &shown, "is unknown");
        }
        Some(value)
    }

    /// The items of a list. A single value counts as a list with one item.
    fn items(self) -> Vec<Self> {
        let YamlValue::List(items) = &self.node.value else {
            return vec![self];
        };
        let item = |(i, node): (_, &'a YamlNode)| {
            self.child(format!("{}[{i}]", self.path), node.line, node)
        };
        items.iter().enumerate().map(item).collect()
    }

    fn child(&self, path: String, line: usize, node: &'a YamlNode) -> Self {
        let report = self.report;
        let child = Self { path, node, report };
        child.set_line(line);
        child
    }

    fn set_line(&self, line: usize) {
        let mut report = self.report.borrow_mut();
        report.lines.insert(self.path.clone(), line);
    }
}

/// The entries of a mapping that were not read yet, with the lines of their keys.
pub(crate) struct Fields<'a> {
    parent: Field<'a>,
    entries: BTreeMap<&'a str, (usize, Field<'a>)>,
}

impl<'a> Fields<'a> {
    /// The line where the mapping begins.
    pub(crate) fn line(&self) -> usize {
        self.parent.node.line
    }

    pub(crate) fn error_at(&self, line: usize, name: &str, message: impl Display) {
        let Field { path, report, .. } = &self.parent;
        let mut report = report.borrow_mut();
        report.add(Severity::Error, &join(path, name), line, message);
    }

    /// Reports a problem with an entry that was already taken, or is missing.
    pub(crate) fn wrong(&self, name: &str, message: impl Display) {
        let Field { path, report, .. } = &self.parent;
        let line = report.borrow().lines.get(&join(path, name)).copied();
        self.error_at(line.unwrap_or(self.line()), name, message);
    }

    pub(crate) fn has(&self, name: &str) -> bool {
        matches!(self.entries.get(name), Some((_, field)) if !field.node.is_null())
    }

    /// Removes and returns an entry, unless it is null.
    pub(crate) fn take(&mut self, name: &str) -> Option<Field<'a>> {
        let (_, field) = self.entries.remove(name)?;
        (!field.node.is_null()).then_some(field)
    }

    pub(crate) fn parse<T: FromStr<Err: Display>>(&mut self, name: &str) -> Option<T> {
        self.take(name)?.parse()
    }

    /// Returns an empty text if the entry is missing.
    pub(crate) fn text(&mut self, name: &str) -> String {
        self.parse(name).unwrap_or_default()
    }

    /// Returns `false` if the entry is missing.
    pub(crate) fn flag(&mut self, name: &str) -> bool {
        let Some(field) = self.take(name) else {
            return false;
        };
        // YAML 1.2 has three spellings of `true`; YAML 1.1 and its tools also write `yes` and `on`.
        let word = field.node.unquoted().map(str::to_ascii_lowercase);
        let flag = match word.as_deref() {
            Some("true" | "yes" | "on") => Some(true),
            Some("false" | "no" | "off") => Some(false),
            _ => None,
        };
        field.require(flag, "must be true or false, without quotes") == Some(true)
    }

    /// Reads a positive number, with or without quotes; 0 counts as missing.
    pub(crate) fn number<T: FromStr + Default + PartialEq>(&mut self, name: &str) -> Option<T> {
        let field = self.take(name)?;
        let number = match &field.node.value {
            YamlValue::Scalar { text, .. } => text.parse().ok(),
            YamlValue::List(_) | YamlValue::Map(_) => None,
        };
        let number = field.require(number, "must be a whole number in the allowed range");
        number.filter(|n| *n != T::default())
    }

    /// Reads the one of `all` whose `Display` form equals the entry.
    pub(crate) fn one_of<T: Copy + Display>(&mut self, name: &str, all: &[T]) -> Option<T> {
        let field = self.take(name)?;
        let (text, names) = (field.text()?, Vec::from_iter(all.iter().map(T::to_string)));
        let found = names.iter().position(|name| name == text).map(|at| all[at]);
        field.require(found, &format!("must be one of {}", names.join(", ")))
    }

    pub(crate) fn items(&mut self, name: &str) -> Vec<Field<'a>> {
        self.take(name).map(Field::items).unwrap_or_default()
    }

    /// Reads a list of scalars.
    pub(crate) fn list<T: FromStr<Err: Display>>(&mut self, name: &str) -> Vec<T> {
        self.items(name).iter().filter_map(Field::parse).collect()
    }

    pub(crate) fn mapping<T>(&mut self, name: &str, read: impl Fn(&mut Self) -> T) -> Option<T> {
        self.take(name)?.mapping(read)
    }

    /// Reads a list of mappings.
    pub(crate) fn mappings<T>(&mut self, name: &str, read: fn(&mut Self) -> T) -> Vec<T> {
        let items = self.items(name);
        items.iter().filter_map(|item| item.mapping(read)).collect()
    }

    /// Reads a mapping with any keys. `read` takes the entry of one key.
    pub(crate) fn map<T>(
        &mut self,
        name: &str,
        read: fn(&mut Self, &str) -> Option<T>,
    ) -> BTreeMap<String, T> {
        let map = self.mapping(name, |fields| {
            let keys: Vec<&str> = fields.entries.keys().copied().collect();
            let entry = |key: &str| Some((key.to_owned(), read(fields, key)?));
            keys.into_iter().filter_map(entry).collect()
        });
        map.unwrap_or_default()
    }

    /// A missing value (`key:`) is an empty text here.
    pub(crate) fn text_map(&mut self, name: &str) -> BTreeMap<String, String> {
        self.map(name, |fields, key| {
            fields.take(key).map_or(Some(String::new()), |f| f.parse())
        })
    }
}
