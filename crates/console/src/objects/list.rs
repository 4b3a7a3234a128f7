//! Lists of the objects of all workspaces that the user may read, with a search and pages.

use std::cmp::Reverse;
use std::collections::BTreeMap;

use evermint_core::id::{Name, Workspace};
use evermint_core::time::CalendarMs;
use evermint_proto::Method;

use crate::html::field::Field;
use crate::html::sheet::{Pages, Row, Table};
use crate::visit::Visit;

/// Rows on one page.
pub(crate) const PAGE: usize = 100;

/// The properties of an object by which a list is searched and sorted.
pub(crate) struct Listed<'a> {
    pub(crate) workspace: &'a Workspace,
    pub(crate) name: &'a Name,
    /// More text for the search.
    pub(crate) more: &'a str,
    pub(crate) created_at: CalendarMs,
}

/// The words of the page's search.
pub(crate) struct Words(Vec<String>);

impl Words {
    pub(crate) fn from_query(visit: &Visit) -> Self {
        let words = visit.param("q").split_whitespace();
        Self(words.map(str::to_lowercase).collect())
    }

    /// Whether `text` contains all of the words, ignoring case.
    pub(crate) fn are_in(&self, text: impl FnOnce() -> String) -> bool {
        self.0.is_empty() || {
            let text = text().to_lowercase();
            self.0.iter().all(|word| text.contains(word))
        }
    }
}

/// One page of the objects that match, the newest first. The user needs the role of the request `M`
/// in their workspaces.
pub(crate) fn table<'a, M: Method, T: 'a>(
    visit: &Visit,
    objects: impl Iterator<Item = &'a T>,
    listed: impl Fn(&'a T) -> Listed<'a>,
    row: impl Fn(&'a T) -> Row,
) -> Table {
    let (words, mut readable) = (Words::from_query(visit), BTreeMap::new());
    let mut found: Vec<&T> = objects.collect();
    found.retain(|object| {
        let o = listed(*object);
        let may = || visit.caller.may(M::PATH, Some(o.workspace));
        *readable.entry(o.workspace).or_insert_with(may)
            && words.are_in(|| format!("{}/{} {}", o.workspace, o.name, o.more))
    });

    found.sort_by_cached_key(|object| {
        let object = listed(*object);
        (Reverse(object.created_at), object.name)
    });

    let last = found.len().saturating_sub(1) / PAGE * PAGE;
    let from = visit.param("from").parse().unwrap_or(0).min(last);
    let page = found.iter().skip(from).take(PAGE).copied();
    let rows: Vec<Row> = page
        .map(|o| row(o).in_workspace(listed(o).workspace))
        .collect();

    let end = from + rows.len();
    let link = |name, from: usize| (name, visit.with(&[("from", &from.to_string())]));
    let previous = (from > 0).then(|| link("Previous", from.saturating_sub(PAGE)));
    let next = (end < found.len()).then(|| link("Next", end));
    Table {
        filters: vec![Field::search(visit.param("q"), "Search")],
        rows,
        pages: Pages {
            position: format!("{} to {end} of {}", from + 1, found.len()),
            links: previous.into_iter().chain(next).collect(),
        },
        ..Table::default()
    }
}
