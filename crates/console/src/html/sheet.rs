//! `Sheet`: the layout of most pages, with a title, buttons, notices, properties and tables.

use askama::Template;
use evermint_core::id::Workspace;
use evermint_report::page::Cell;

use super::field::{Field, Kind};
use super::{Class as _, Frame};

#[derive(Template)]
#[template(path = "sheet.html")]
pub(crate) struct Sheet {
    pub(crate) frame: Frame,
    /// The link to the list, and its name.
    pub(crate) back: Option<(String, String)>,
    pub(crate) state: Option<Cell>,
    pub(crate) buttons: Vec<Button>,
    /// Warnings and hints. They may contain commands in backticks.
    pub(crate) notices: Vec<Cell>,
    pub(crate) fields: Vec<(String, String)>,
    pub(crate) tables: Vec<Table>,
}

impl Sheet {
    pub(crate) fn new(frame: Frame) -> Self {
        Self {
            frame,
            back: None,
            state: None,
            buttons: Vec::new(),
            notices: Vec::new(),
            fields: Vec::new(),
            tables: Vec::new(),
        }
    }

    pub(crate) fn back(mut self, link: impl Into<String>, name: impl Into<String>) -> Self {
        self.back = Some((link.into(), name.into()));
        self
    }

    /// Adds a button for users who may use it.
    pub(crate) fn offer(&mut self, is_allowed: bool, button: Button) {
        self.buttons.extend(is_allowed.then_some(button));
    }

    /// Adds a property, unless it is empty.
    pub(crate) fn field(&mut self, name: &str, value: impl Into<String>) {
        let value = Some(value.into()).filter(|value| !value.is_empty());
        self.fields
            .extend(value.map(|value| (name.to_owned(), value)));
    }
}

/// A button that leads to a form, or that submits one directly if `is_post` is set.
pub(crate) struct Button {
    pub(crate) label: &'static str,
    pub(crate) link: String,
    pub(crate) class: &'static str,
    pub(crate) is_post: bool,
}

impl Button {
    pub(crate) fn new(label: &'static str, link: String) -> Self {
        Self {
            label,
            link,
            class: "",
            is_post: false,
        }
    }

    /// The usual next step.
    pub(crate) fn main(label: &'static str, link: String) -> Self {
        Self {
            class: "main",
            ..Self::new(label, link)
        }
    }

    pub(crate) fn danger(label: &'static str, link: String) -> Self {
        Self {
            class: "bad",
            ..Self::new(label, link)
        }
    }

    /// Makes the button submit its form directly, without showing it first.
    pub(crate) fn at_once(self) -> Self {
        Self {
            is_post: true,
            ..self
        }
    }
}

#[derive(Default)]
pub(crate) struct Table {
    /// Empty for the table of a list page.
    pub(crate) title: &'static str,
    /// The parameters of the page that select its rows.
    pub(crate) filters: Vec<Field>,
    pub(crate) groups: Vec<Group>,
    /// The titles of the columns. The first column has the row's name. Cells under "State" are
    /// shown as badges.
    pub(crate) columns: &'static [&'static str],
    pub(crate) rows: Vec<Row>,
    /// The text that is shown if there are no rows.
    pub(crate) empty: &'static str,
    pub(crate) pages: Pages,
}

impl Table {
    /// The cells of a row, each with its column.
    fn named<'r>(&self, row: &'r Row) -> Vec<(String, &'r Cell)> {
        let columns = self.columns.iter().skip(1).map(|name| (*name).to_owned());
        columns.zip(&row.cells).collect()
    }

    fn has_buttons(&self) -> bool {
        self.rows.iter().any(|row| !row.buttons.is_empty())
    }
}

/// A link that selects a subset of a table's rows, or another variant of a form.
pub(crate) struct Group {
    pub(crate) name: String,
    pub(crate) link: String,
    pub(crate) tone: &'static str,
    pub(crate) is_chosen: bool,
    pub(crate) count: Option<usize>,
}

#[derive(Default)]
pub(crate) struct Row {
    pub(crate) link: Option<String>,
    /// The workspace, unless it is the default one.
    pub(crate) workspace: String,
    pub(crate) name: String,
    /// A second line below the name.
    pub(crate) detail: String,
    pub(crate) cells: Vec<Cell>,
    pub(crate) buttons: Vec<Button>,
}

impl Row {
    pub(crate) fn new(name: impl Into<String>, link: String, cells: Vec<Cell>) -> Self {
        Self {
            link: Some(link),
            name: name.into(),
            cells,
            ..Self::default()
        }
    }

    pub(crate) fn in_workspace(mut self, workspace: &Workspace) -> Self {
        if *workspace != Workspace::default_workspace() {
            self.workspace = workspace.to_string();
        }
        self
    }

    pub(crate) fn detail(mut self, detail: impl Into<String>) -> Self {
        self.detail = detail.into();
        self
    }
}

/// The place of a table in a longer list.
#[derive(Default)]
pub(crate) struct Pages {
    /// Such as "1 to 100 of 250".
    pub(crate) position: String,
    /// The links to other pages, each with its name.
    pub(crate) links: Vec<(&'static str, String)>,
}
