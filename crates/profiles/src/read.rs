//! The entry point for reading provider profiles: parses a YAML text, converts each document to a
//! profile, and lints it. Reports all problems with field and line instead of stopping at the
//! first.

use evermint_core::profile::Profile;

use crate::fields::DocumentFindings;
use crate::finding::{Finding, Severity};
use crate::read_parts;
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

/// Reads and checks every document of a text. If the text is not YAML, the result is one document
/// with one finding.
pub fn read(text: &str) -> Vec<Document> {
    read_and_check(text, |_| Vec::new())
}

/// Like [`read`], with an additional `check`, which runs only if the linter finds no error. Its
/// findings need no lines: they get those of their fields.
pub fn read_and_check(text: &str, check: impl Fn(&Profile) -> Vec<Finding>) -> Vec<Document> {
    match yaml::documents(text) {
        Ok(nodes) => nodes.iter().map(|node| document(node, &check)).collect(),
        Err(finding) => vec![Document {
            line: finding.line.unwrap_or(1),
            id: String::new(),
            profile: None,
            findings: vec![finding],
        }],
    }
}

/// Reads every document without the checks of [`lint`](crate::lint()); for tests.
pub fn parse(text: &str) -> Vec<(Option<Profile>, Vec<Finding>)> {
    let parse = |node: &YamlNode| {
        let (profile, report) = DocumentFindings::read(node, read_parts::profile);
        (profile, report.findings)
    };
    match yaml::documents(text) {
        Ok(nodes) => nodes.iter().map(parse).collect(),
        Err(finding) => vec![(None, vec![finding])],
    }
}

fn document(node: &YamlNode, check: impl Fn(&Profile) -> Vec<Finding>) -> Document {
    let is_sound = |findings: &[Finding]| findings.iter().all(|f| f.severity != Severity::Error);
    let (profile, mut report) = DocumentFindings::read(node, read_parts::profile);
    let mut lints: Vec<Finding> = profile.iter().flat_map(crate::lint).collect();
    if is_sound(&lints) {
        lints.extend(profile.iter().flat_map(check));
    }
    // Do not report a field twice if it could not be read.
    let is_unread = |field: &str| report.findings.iter().any(|f| f.error.field == field);
    lints.retain(|lint| !is_unread(&lint.error.field));
    for lint in lints {
        let line = report.line_of(&lint.error.field).unwrap_or(node.line);
        report.findings.push(lint.at(line));
    }
    report.findings.sort_by_key(|f| f.line);

    // Take the id from the tree, so that a report can name a document whose id is invalid.
    let mut id = String::new();
    if let Some(entry) = node.get("id")
        && let YamlValue::Scalar { text, .. } = &entry.value
    {
        id.extend(text.chars().take(64));
    }
    Document {
        line: node.line,
        id,
        profile: profile.filter(|_| is_sound(&report.findings)),
        findings: report.findings,
    }
}
