//! Prints a long list in parts, so that a command does not hold a million entries in memory.
//!
//! Each part is a response whose first field is the list. Together, the parts print as one response.
//! Only the widths of a table's columns can differ between them.

use anyhow::{Context, Result};
use evermint_process::stdio::write;
use serde::Serialize;

use super::{OutputFormat, Render, text, to_json, to_yaml};

/// A list that is being printed.
pub(crate) struct ListInParts {
    format: OutputFormat,
    has_begun: bool,
}

impl ListInParts {
    pub(crate) fn new(format: OutputFormat) -> Self {
        Self {
            format,
            has_begun: false,
        }
    }

    /// Prints a part that is not the last. It must not be empty.
    pub(crate) fn show_part<T: Render + Serialize>(&mut self, part: &T) -> Result<()> {
        let (entries, _) = self.next_text(part)?;
        write(&entries)
    }

    /// Prints the last part, and its other fields. It may be empty only if it is the only part.
    pub(crate) fn finish<T: Render + Serialize>(mut self, last: &T) -> Result<()> {
        if !self.has_begun {
            return self.format.show(last);
        }
        let (entries, other_fields) = self.next_text(last)?;
        write(&(entries + &other_fields))
    }

    /// The text that continues the list with `part`, and the text that would end the response.
    fn next_text<T: Render + Serialize>(&mut self, part: &T) -> Result<(String, String)> {
        let (whole, head_end, separator) = match self.format {
            OutputFormat::Json => (to_json(part, true)?, "[\n", ",\n"),
            OutputFormat::Yaml => (to_yaml(part)?, "\n", "\n"),
            OutputFormat::Table => (text(|page| part.render(page)), "\n", "\n"),
        };
        let list_end = match self.format {
            OutputFormat::Json => whole.rfind("\n  ]"),
            OutputFormat::Yaml => before_second_key(&whole),
            OutputFormat::Table => whole.rfind('\n'),
        };
        let (list, rest) = whole.split_at(list_end.context("a part of a list has no end")?);
        let (_, entries) = list
            .split_once(head_end)
            .context("a part of a list has no entries")?;

        let continuation = if std::mem::replace(&mut self.has_begun, true) {
            format!("{separator}{entries}")
        } else {
            list.to_owned()
        };
        Ok((continuation, rest.to_owned()))
    }
}

/// The position of the line end before the second top-level key. The lines of a list begin with a
/// dash or a space.
fn before_second_key(yaml: &str) -> Option<usize> {
    yaml.match_indices('\n')
        .map(|(at, _)| at)
        .find(|at| yaml[at + 1..].starts_with(|first: char| first.is_ascii_alphabetic()))
}

#[cfg(test)]
mod tests {
    use evermint_proto::v1;

    use super::*;

    fn response(users: &[&str]) -> v1::ListConnectionsResponse {
        let connection = |user: &&str| v1::Connection {
            user: (*user).to_owned(),
            scopes: vec!["read".to_owned(), "two\nlines\n  ]\n".to_owned()],
            ..v1::Connection::default()
        };
        v1::ListConnectionsResponse {
            connections: users.iter().map(connection).collect(),
            next_page_token: String::new(),
            server_time_ms: 1_800_000_000_000,
        }
    }

    #[test]
    fn the_parts_of_a_list_print_as_the_whole_list() {
        let whole = response(&["u-1", "u-2", "u-3", "u-4"]);
        for (format, expected) in [
            (OutputFormat::Json, to_json(&whole, true).unwrap()),
            (OutputFormat::Yaml, to_yaml(&whole).unwrap()),
            (OutputFormat::Table, text(|page| whole.render(page))),
        ] {
            let mut list = ListInParts::new(format);
            let (first, _) = list.next_text(&response(&["u-1", "u-2"])).unwrap();
            let (second, _) = list.next_text(&response(&["u-3"])).unwrap();
            let (last, rest) = list.next_text(&response(&["u-4"])).unwrap();
            assert_eq!([first, second, last, rest].concat(), expected);
        }
    }
}
