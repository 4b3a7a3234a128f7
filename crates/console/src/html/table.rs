//! `Table`: rows with a search, groups and pages.

use evermint_report::page::{self, Cell, Tone};

use super::field::Field;
use super::sheet::Button;
use crate::visit::Visit;

/// Rows on one page.
pub(crate) const PAGE: usize = 100;

#[derive(Default)]
pub(crate) struct Table {
    /// Empty for the table of a list page.
    pub(crate) title: &'static str,
    /// The parameters of the page that select its rows.
    pub(crate) filters: Vec<Field>,
    pub(crate) groups: Vec<Group>,
    pub(crate) rows: Vec<Row>,
    /// The text that is shown if there are no rows.
    pub(crate) empty: &'static str,
    /// The place in a longer list, such as "1 to 100 of 250".
    pub(crate) position: String,
    /// The links to other pages, each with its name.
    pub(crate) links: Vec<(&'static str, String)>,
}

impl Table {
    /// The page of `found` that the URL selects, with a field for the search.
    pub(crate) fn paged<T>(visit: &Visit, found: &[T], row: impl Fn(&T) -> Row) -> Self {
        let last = found.len().saturating_sub(1) / PAGE * PAGE;
        let from = visit.param("from").parse().unwrap_or(0).min(last);
        let end = found.len().min(from + PAGE);

        let link = |name, from: usize| (name, visit.with(&[("from", &from.to_string())]));
        let previous = (from > 0).then(|| link("Previous", from.saturating_sub(PAGE)));
        let next = (end < found.len()).then(|| link("Next", end));
        Self {
            filters: vec![Field::search(visit.param("q"), "Search")],
            rows: found[from..end].iter().map(row).collect(),
            position: format!("{} to {end} of {}", from + 1, found.len()),
            links: previous.into_iter().chain(next).collect(),
            ..Self::default()
        }
    }

    /// Adds the links of a list whose pages begin with the parameter `after`. `next` is its value
    /// for the next page, or empty on the last one.
    pub(crate) fn continued(mut self, visit: &Visit, next: &str) -> Self {
        if !visit.param("after").is_empty() {
            self.links.push(("First", visit.with(&[("after", "")])));
        }
        if !next.is_empty() {
            self.links.push(("Next", visit.with(&[("after", next)])));
        }
        self
    }

    pub(crate) fn has_buttons(&self) -> bool {
        self.rows.iter().any(|row| !row.buttons.is_empty())
    }
}

/// A link that selects a subset of a table's rows, or another variant of a page.
pub(crate) struct Group {
    pub(crate) name: String,
    pub(crate) link: String,
    pub(crate) tone: Tone,
    pub(crate) is_chosen: bool,
    pub(crate) count: Option<u64>,
}

impl Group {
    /// The link to the first page for which the parameter `show` has `value`.
    pub(crate) fn new(visit: &Visit, name: &str, value: &str, count: u64, tone: Tone) -> Self {
        Self {
            name: name.to_owned(),
            link: visit.with(&[("show", value), ("from", ""), ("after", "")]),
            tone: if count > 0 { tone } else { Tone::Plain },
            is_chosen: visit.param("show") == value,
            count: Some(count),
        }
    }

    /// A variant of a page, without a count.
    pub(crate) fn variant(name: String, link: String, is_chosen: bool) -> Self {
        Self {
            name,
            link,
            tone: Tone::Plain,
            is_chosen,
            count: None,
        }
    }
}

#[derive(Default)]
pub(crate) struct Row {
    /// The first cell is the row's name. Those under `STATE` and `VERDICT` are shown as badges.
    pub(crate) cells: page::Row,
    /// Where the name leads.
    pub(crate) link: Option<String>,
    /// A second line below the name.
    pub(crate) detail: String,
    pub(crate) buttons: Vec<Button>,
    /// The bar under `EXPIRES`: the percentages of a lifetime that are left now, and that will be
    /// left when the next mint is due.
    pub(crate) lifetime: Option<(u64, Option<u64>)>,
}

impl Row {
    pub(crate) fn new(cells: page::Row, link: impl Into<Option<String>>) -> Self {
        Self {
            cells,
            link: link.into(),
            ..Self::default()
        }
    }

    pub(crate) fn detail(mut self, detail: impl Into<String>) -> Self {
        self.detail = detail.into();
        self
    }

    /// Shows a column with long texts below the name.
    pub(crate) fn below(mut self, column: &str) -> Self {
        for (_, cell) in self.cells.extract_if(.., |(title, _)| *title == column) {
            if cell != Cell::none() {
                self.detail = cell.text().to_owned();
            }
        }
        self
    }
}
