//! The building blocks of pages, and helpers for links. The templates are in `templates/`, and
//! escape each value.

pub(crate) mod field;
pub(crate) mod sheet;
pub(crate) mod table;

use askama::Template;
use axum::http::{HeaderName, StatusCode};
use axum::response::{Html, IntoResponse as _, Response};
use evermint_report::page::Tone;

use crate::site::expiring::new_id;

/// The parts that every page has: its title, the menu and the user.
pub(crate) struct Frame {
    pub(crate) title: String,
    /// The caller of the API; `None` if the replica has no authentication, or before the login.
    pub(crate) user: Option<String>,
    /// The menu, and whether the page belongs to each entry.
    pub(crate) sections: Vec<(Section, bool)>,
    /// Whether the page reloads when the cluster's state changes.
    pub(crate) is_live: bool,
    /// What the last form has done.
    pub(crate) note: Option<String>,
    /// A random id of this rendering. It distinguishes a form that is sent twice from one that is
    /// filled in twice.
    pub(crate) form_id: String,
}

impl Frame {
    /// A frame without a user and a menu.
    pub(crate) fn bare(title: impl Into<String>) -> Self {
        Self {
            title: title.into(),
            user: None,
            sections: Vec::new(),
            is_live: false,
            note: None,
            form_id: new_id(),
        }
    }
}

/// An entry of the menu.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) struct Section {
    pub(crate) name: &'static str,
    pub(crate) path: &'static str,
    /// The beginnings of the paths of its other pages.
    pages: &'static [&'static str],
}

impl Section {
    pub(crate) const ALL: [Self; 7] = [
        Self::new("Credentials", "/", &["/credential", "/rotate"]),
        Self::new("Providers", "/providers", &["/provider"]),
        Self::new("Connectors", "/connectors", &["/connect"]),
        Self::new("Sandboxes", "/sandboxes", &["/sandbox", "/calls"]),
        Self::new("Clients", "/clients", &["/client"]),
        Self::new("Audit", "/audit", &[]),
        Self::new("Plots", "/plots", &[]),
    ];

    const fn new(name: &'static str, path: &'static str, pages: &'static [&'static str]) -> Self {
        Self { name, path, pages }
    }

    pub(crate) fn for_path(path: &str) -> Option<Self> {
        let mut all = Self::ALL.into_iter();
        all.find(|s| s.path == path || s.pages.iter().any(|page| path.starts_with(page)))
    }
}

/// The CSS class of a tone.
pub(crate) trait Class {
    fn class(&self) -> &'static str;
}

impl Class for Tone {
    fn class(&self) -> &'static str {
        match self {
            Tone::Plain | Tone::Dim => "",
            Tone::Good => "good",
            Tone::Warn => "warn",
            Tone::Bad => "bad",
        }
    }
}

pub(crate) fn html(page: &impl Template) -> Response {
    match page.render() {
        Ok(text) => Html(text).into_response(),
        Err(error) => {
            tracing::error!(%error, "cannot render a page of the console");
            StatusCode::INTERNAL_SERVER_ERROR.into_response()
        }
    }
}

#[derive(Template)]
#[template(path = "onward.html")]
struct Onward<'a> {
    frame: Frame,
    url: &'a str,
}

/// Responds to a form with a page that forwards the browser to `url`. A redirect would not work:
/// after a form, the content security policy blocks a redirect that ends at another site.
pub(crate) fn onward(url: &str) -> Response {
    let refresh = [(HeaderName::from_static("refresh"), format!("0; url={url}"))];
    let frame = Frame::bare("Sign in");
    (refresh, html(&Onward { frame, url })).into_response()
}

pub(crate) fn link(path: &str, query: &[(&str, &str)]) -> String {
    let mut text = url::form_urlencoded::Serializer::new(String::new());
    let query = text.extend_pairs(query).finish();
    match (query.is_empty(), path.contains('?')) {
        (true, _) => path.to_owned(),
        (false, true) => format!("{path}&{query}"),
        (false, false) => format!("{path}?{query}"),
    }
}

/// The link to a page about a workspace.
pub(crate) fn link_in(workspace: &str, path: &str, query: &[(&str, &str)]) -> String {
    link(&link(path, &[("workspace", workspace)]), query)
}
