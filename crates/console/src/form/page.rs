//! `Form`: the description of a form, which is also the data for its template.

use askama::Template;
use evermint_core::cluster_ca::sha256;
use evermint_core::field::FieldError;
use evermint_proto::Method;

use super::typed::{Rejected, Typed};
use crate::html::field::{Field, Kind};
use crate::html::table::Group;
use crate::html::{Class as _, Frame};
use crate::visit::Visit;

#[derive(Template)]
#[template(path = "form.html")]
pub(crate) struct Form {
    frame: Frame,
    /// The URL to which it is sent.
    action: String,
    /// The page to which "Cancel" leads.
    back: String,
    /// Paragraphs before the fields.
    about: Vec<String>,
    /// Whether the user can type another workspace than that of the URL.
    pub(super) has_workspace: bool,
    /// Links to other forms for the same purpose.
    pub(crate) groups: Vec<Group>,
    pub(crate) fields: Vec<Field>,
    submit: &'static str,
    is_destructive: bool,
    pub(super) problem: String,
    /// Whether the user has the role for it.
    pub(super) is_allowed: bool,
    /// The id of the object that it changes.
    object: Option<String>,
    /// Digests of the object's id and of each field's initial value, to detect a concurrent change.
    /// Empty without an object.
    pub(super) basis: String,
}

impl Form {
    /// A form about the object of the page, which sends the request `M` with the button `submit`.
    pub(crate) fn new<M: Method>(
        visit: &Visit,
        title: impl Into<String>,
        submit: &'static str,
    ) -> Self {
        Self {
            frame: visit.frame(title),
            action: visit.with(&[]),
            back: visit.object_page(),
            about: Vec::new(),
            has_workspace: false,
            groups: Vec::new(),
            fields: Vec::new(),
            submit,
            is_destructive: false,
            problem: String::new(),
            is_allowed: visit.may::<M>(),
            object: None,
            basis: String::new(),
        }
    }

    /// Sets the page to which "Cancel" leads.
    pub(crate) fn back(mut self, page: impl Into<String>) -> Self {
        self.back = page.into();
        self
    }

    pub(crate) fn about(mut self, paragraph: impl Into<String>) -> Self {
        self.about.push(paragraph.into());
        self
    }

    pub(crate) fn field(mut self, field: Field) -> Self {
        self.fields.push(field);
        self
    }

    pub(crate) fn destructive(mut self) -> Self {
        self.is_destructive = true;
        self
    }

    /// Ties the form to the object `id`. The form is then refused if, since it was shown, another
    /// object has taken the name or the stored values of its fields have changed.
    pub(crate) fn for_object(mut self, id: &str) -> Self {
        self.object = Some(id.to_owned());
        self
    }

    /// Lets the user select the workspace.
    pub(crate) fn anywhere(mut self, visit: &Visit) -> Self {
        let workspace = visit.workspace.as_str();
        self.has_workspace = true;
        self.field(
            Field::text("workspace", "Workspace")
                .value(workspace)
                .placeholder(workspace),
        )
    }

    /// Computes `basis` from the object and the current values of the fields.
    pub(super) fn with_basis(mut self) -> Self {
        if let Some(id) = &self.object {
            let marks = self.fields.iter().map(|f| mark(&f.name, &f.value));
            self.basis = marks.chain([mark("", id)]).collect::<Vec<_>>().join(" ");
        }
        self
    }

    /// Shows the typed values in place of the initial ones, except for secrets. A field that
    /// somebody else has changed keeps its stored value, so that sending the form again does not
    /// undo that change.
    pub(super) fn fill(&mut self, typed: &Typed) {
        for field in self.fields.iter_mut().filter(|field| !field.is_secret()) {
            if self.object.is_none()
                || typed
                    .get("basis")
                    .contains(&mark(&field.name, &field.value))
            {
                field.value = typed.text(&field.name);
            } else {
                field.problem = "Somebody has changed this. It shows the new value.".to_owned();
            }
        }
    }

    /// Shows each problem at its field, and the others above all fields.
    pub(super) fn reject(&mut self, rejected: Rejected) {
        let mut problems = Vec::new();
        for error in &rejected.fields {
            let exact = self.fields.iter().position(|f| f.name == error.field);
            let found = exact.or_else(|| self.fields.iter().position(|f| is_about(error, f)));
            let Some(field) = found.map(|n| &mut self.fields[n]) else {
                problems.push(error.to_string());
                continue;
            };
            if error.is_misplaced_secret {
                field.value.clear();
            }
            field.problem = match index(&error.field) {
                Some(n) => format!("{}: entry {} {}", field.label, n + 1, error.problem),
                None => format!("{} {}", field.label, error.problem),
            };
            problems.push(field.problem.clone());
        }
        self.problem = if problems.is_empty() {
            rejected.message
        } else {
            problems.join("; ")
        };
    }

    fn has_rare_fields(&self) -> bool {
        self.fields.iter().any(|field| field.is_rare)
    }

    fn has_secrets(&self) -> bool {
        self.fields.iter().any(Field::is_secret)
    }
}

/// Whether an error such as one of `rules[1]` or `material["client_id"]` is about this field, whose
/// name may have a prefix, as in `attachment.rules`.
fn is_about(error: &FieldError, field: &Field) -> bool {
    let own = field.name.split_once('.').map(|(_, own)| own);
    let (list, key) = (error.field.split('[').next(), error.field.split('"').nth(1));
    list == Some(&field.name) || (own.is_some() && (own == list || own == key))
}

/// The index in a name such as `rules[1]`.
fn index(name: &str) -> Option<usize> {
    name.strip_suffix(']')?.rsplit('[').next()?.parse().ok()
}

/// The part of a basis that stands for one value.
fn mark(name: &str, value: &str) -> String {
    digest(&[name.as_bytes(), value.as_bytes()])[..32].to_owned()
}

/// SHA-256 of several texts, in hex.
pub(super) fn digest(parts: &[&[u8]]) -> String {
    let parts: Vec<u8> = parts.iter().flat_map(|part| sha256(part)).collect();
    sha256(&parts).map(|byte| format!("{byte:02x}")).concat()
}
