//! Helpers for the text output of commands, and the view that all delete commands share.
//!
//! Most results are messages of `evermint.v1`, whose JSON form is defined in the crate `proto`.
//! Field names in JSON are stable. Dates are in RFC 3339, or `null`; durations are in milliseconds,
//! and their names end in `_ms`. Secrets appear only in new tokens and clients, and with `--reveal`
//! in bundles and environments.

use evermint_proto::v1;
use evermint_report::page::{Cell, Page, Tone};
pub use evermint_report::words::text_cell;
use serde::Serialize;

use crate::common::out::Render;
use crate::refresh::revocation::view as revocation;

/// Adds an empty line and these lines, if there are any.
pub fn paragraph(lines: impl Iterator<Item = String>, page: &mut Page) {
    for (i, line) in lines.enumerate() {
        if i == 0 {
            page.line("");
        }
        page.line(line);
    }
}

/// The answer of the delete commands.
#[derive(Debug, Serialize)]
pub struct Deletions {
    /// The kind of object, such as `provider`.
    pub kind: &'static str,
    /// One for each name.
    pub deletions: Vec<Deletion>,
}

/// The result for one name.
#[derive(Debug, Serialize)]
pub struct Deletion {
    pub name: String,
    /// False if the object did not exist.
    pub deleted: bool,
    /// The log position of the deletion.
    pub position: u64,
    /// The revocations that `--revoke` requested.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub revocations: Vec<v1::Revocation>,
}

impl Render for Deletions {
    fn render(&self, page: &mut Page) {
        for deletion in &self.deletions {
            let Deletion { name, deleted, .. } = deletion;
            let kind = self.kind;
            page.line(if *deleted {
                Cell::from(format!("{kind} {name} deleted"))
            } else {
                Cell::new(format!("there was no {kind} {name}"), Tone::Dim)
            });
            for revocation in &deletion.revocations {
                revocation::summary(revocation, page);
            }
        }
    }
}

#[cfg(test)]
pub(crate) mod tests {
    use evermint_report::page::Style;

    use super::*;

    /// The time that relative times of tests count from.
    pub(crate) const NOW: u64 = 1_784_160_000_000;

    /// The text of `answer` on a terminal of 80 columns without colours.
    pub(crate) fn shown<T: Render>(answer: &T) -> String {
        let style = Style {
            width: Some(80),
            color: false,
        };
        let mut page = Page::new(style, NOW);
        answer.render(&mut page);
        page.text().to_owned()
    }
}
