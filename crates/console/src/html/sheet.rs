//! `Sheet`: the layout of most pages, with a title, buttons, notices, tables and properties.

use askama::Template;
use evermint_report::page::{self, Cell};

use super::field::Kind;
use super::table::Table;
use super::{Class as _, Frame};

#[derive(Template)]
#[template(path = "sheet.html")]
pub(crate) struct Sheet {
    frame: Frame,
    /// The link to the list, and its name.
    back: Option<(String, String)>,
    pub(crate) state: Option<Cell>,
    pub(crate) buttons: Vec<Button>,
    /// Warnings and hints. They may contain commands in backticks.
    pub(crate) notices: Vec<Cell>,
    pub(crate) tables: Vec<Table>,
    fields: page::Row,
    /// The upcoming events and the past ones, each with its time in words; the latest first.
    pub(crate) timeline: Option<[Vec<(String, Cell)>; 2]>,
}

impl Sheet {
    pub(crate) fn new(frame: Frame) -> Self {
        Self {
            frame,
            back: None,
            state: None,
            buttons: Vec::new(),
            notices: Vec::new(),
            tables: Vec::new(),
            fields: Vec::new(),
            timeline: None,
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

    /// Adds the properties that are not empty.
    pub(crate) fn describe(&mut self, mut fields: page::Row) {
        fields.retain(|(_, cell)| *cell != Cell::none());
        self.fields.extend(fields);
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
}
