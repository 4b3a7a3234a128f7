//! Small helpers for wording: the names of enum values, the colours of verdicts, and plurals.

use std::collections::BTreeMap;

use serde::Serialize;

use crate::page::{Cell, Tone};

/// The name of an enum value, as in JSON: `in-doubt`.
pub fn name(value: impl Serialize) -> String {
    match serde_json::to_value(value) {
        Ok(serde_json::Value::String(name)) => name,
        Ok(_) | Err(_) => String::new(),
    }
}

/// The colour of a verdict.
pub fn verdict_tone(verdict: &str) -> Tone {
    match verdict {
        "fresh" => Tone::Good,
        "pending" => Tone::Plain,
        "retrying" | "throttled" | "in-doubt" => Tone::Warn,
        _ => Tone::Bad,
    }
}

/// A verdict in its colour.
pub fn verdict_cell(verdict: &str) -> Cell {
    Cell::new(verdict, verdict_tone(verdict))
}

/// The text, or `otherwise` if it is empty.
pub fn text_or<'a>(text: &'a str, otherwise: &'a str) -> &'a str {
    if text.is_empty() { otherwise } else { text }
}

/// The text, or `-` if it is empty.
pub fn text_cell(text: &str) -> Cell {
    Some(text).filter(|text| !text.is_empty()).into()
}

/// Labels or other pairs as they are typed: `team=sales, stage=test`.
pub fn pairs(pairs: &BTreeMap<String, String>) -> String {
    let pairs = pairs.iter().map(|(name, value)| format!("{name}={value}"));
    Vec::from_iter(pairs).join(", ")
}

/// The name with its workspace, unless that is the default one.
pub(crate) fn placed(workspace: &str, name: &str) -> String {
    match workspace {
        "default" => name.to_owned(),
        _ => format!("{name} in workspace {workspace}"),
    }
}

/// A number with the words that agree with it: "1 user", or "2 users".
pub fn counted(count: usize, singular: &str, plural: &str) -> String {
    let words = if count == 1 { singular } else { plural };
    format!("{count} {words}")
}

#[cfg(test)]
mod tests {
    use evermint_proto::v1;

    use super::*;

    #[test]
    fn words_are_those_of_the_documentation() {
        assert_eq!(name(v1::Verdict::InDoubt), "in-doubt");
        assert_eq!(name(v1::Reason::AfterDoubt), "after-doubt");
        assert_eq!(
            name(v1::revocation::State::EndedByItself),
            "ended-by-itself"
        );
    }
}
