//! `Form`: the description of a form, which is also the data for its template.

use std::collections::BTreeMap;

use askama::Template;
use evermint_core::cluster_ca::sha256;
use evermint_core::field::FieldError;
use evermint_proto::Method;

use super::typed::Rejected;
use crate::html::Frame;
use crate::html::field::{Field, Kind};
use crate::html::sheet::Group;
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
    /// A digest of the object's id and of the fields' initial values, to detect a concurrent
    /// change. Empty without an object.
    pub(super) basis: String,
}

impl Form {
    /// A form that sends the request `M` with the button `submit`.
    pub(crate) fn new<M: Method>(
        visit: &Visit,
        title: impl Into<String>,
        submit: &'static str,
        back: impl Into<String>,
    ) -> Self {
        Self {
            frame: visit.frame(title),
            action: visit.with(&[]),
            back: back.into(),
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
            let values: Vec<&str> = self.fields.iter().map(|f| f.value.as_str()).collect();
            self.basis = digest(&[id.as_bytes(), values.join("\0").as_bytes()]);
        }
        self
    }

    /// Shows these values in place of the initial ones.
    pub(super) fn fill(&mut self, values: &BTreeMap<String, String>) {
        for field in self.fields.iter_mut().filter(|field| !field.is_secret()) {
            field.value = values.get(&field.name).cloned().unwrap_or_default();
        }
    }

    /// Shows each problem at its field, and the others above all fields.
    pub(super) fn reject(&mut self, rejected: Rejected) {
        let mut problems = Vec::new();
        for error in &rejected.fields {
            let Some(field) = self.fields.iter_mut().find(|field| is_about(error, field)) else {
                problems.push(error.to_string());
                continue;
            };
            if error.is_misplaced_secret {
                field.value.clear();
            }
            field.problem = format!("{} {}", field.label, error.problem);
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

/// Whether an error such as one of `name`, `scopes[1]` or `material["client_id"]` is about this
/// field.
fn is_about(error: &FieldError, field: &Field) -> bool {
    let whole = error.field.as_str();
    let key = whole.split('"').nth(1);
    field.name == whole
        || whole.split('[').next() == Some(field.name.as_str())
        || key.is_some_and(|key| {
            field
                .name
                .split_once('.')
                .is_some_and(|(_, own)| own == key)
        })
}

/// SHA-256 of several texts, in hex.
pub(super) fn digest(parts: &[&[u8]]) -> String {
    let parts: Vec<u8> = parts.iter().flat_map(|part| sha256(part)).collect();
    sha256(&parts).map(|byte| format!("{byte:02x}")).concat()
}
