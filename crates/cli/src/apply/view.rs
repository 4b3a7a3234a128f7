//! The report of `apply` and `diff`: one entry per changed object, and a summary line.

use std::path::PathBuf;

use evermint_proto::v1;
use evermint_report::destinations;
use evermint_report::page::{Cell, Page, Tone};
use evermint_report::words::text_or;
use serde::Serialize;

use super::files::{Kind, ObjectName};
use crate::common::out::Render;

#[derive(Clone, Copy, PartialEq, Eq, Serialize)]
#[serde(rename_all = "kebab-case")]
pub(super) enum Effect {
    Create,
    Update,
    Delete,
}

/// One changed object. It is not `Debug`, because it may contain the secret of a new client.
#[derive(Serialize)]
pub(super) struct Changed {
    #[serde(flatten)]
    pub(super) object: ObjectName,
    pub(super) action: Effect,
    pub(super) fields: Vec<v1::ResourceChange>,
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub(super) destinations: Vec<v1::DestinationChange>,
    /// Whether deleting the object also deletes a grant.
    pub(super) has_grant: bool,
    /// Whether the change takes effect only after its new material has minted a token.
    pub(super) pending: bool,
    #[serde(skip_serializing_if = "String::is_empty")]
    pub(super) client_id: String,
    #[serde(skip_serializing_if = "String::is_empty")]
    pub(super) client_secret: String,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(super) client_secret_file: Option<PathBuf>,
}

impl Changed {
    pub(super) fn new(object: &ObjectName, action: Effect) -> Self {
        Self {
            object: object.clone(),
            action,
            fields: Vec::new(),
            destinations: Vec::new(),
            has_grant: false,
            pending: false,
            client_id: String::new(),
            client_secret: String::new(),
            client_secret_file: None,
        }
    }
}

#[derive(Serialize)]
pub(super) struct Report {
    pub(super) set: String,
    /// False for `diff`.
    pub(super) applied: bool,
    pub(super) changes: Vec<Changed>,
    pub(super) unchanged: usize,
    /// They are also written to standard error.
    pub(super) warnings: Vec<String>,
}

impl Render for Report {
    fn render(&self, page: &mut Page) {
        for changed in &self.changes {
            let (sign, tone) = match changed.action {
                Effect::Create => ('+', Tone::Good),
                Effect::Update => ('~', Tone::Warn),
                Effect::Delete => ('-', Tone::Bad),
            };
            let remark = if changed.has_grant {
                ", with its grant"
            } else if changed.pending {
                " (pending until its new material has minted)"
            } else {
                ""
            };
            page.line(Cell::new(
                format!("{sign} {}{remark}", changed.object),
                tone,
            ));

            for v1::ResourceChange {
                field,
                from,
                to,
                widens,
            } in &changed.fields
            {
                let (from, to) = (text_or(from, "(none)"), text_or(to, "(none)"));
                let line = format!("    {field}: {from} -> {to}");
                if *widens {
                    page.line(Cell::new(line + " (widens access)", Tone::Bad));
                } else {
                    page.line(line);
                }
            }
            for sentence in destinations::sentences(&changed.destinations) {
                page.line(format!("    {sentence}"));
            }

            let secret = if changed.object.kind == Kind::Client {
                "client_secret"
            } else {
                "secret"
            };
            if !changed.client_id.is_empty() {
                page.line(format!("    client_id: {}", changed.client_id));
            }
            if !changed.client_secret.is_empty() {
                page.line(format!("    {secret}: {}", changed.client_secret));
                page.line("    store the secret now: it is not shown again");
            }
            if let Some(path) = &changed.client_secret_file {
                page.line(format!("    {secret}: in {}", path.display()));
            }
        }

        let count = |action| {
            self.changes
                .iter()
                .filter(|c| c.action == action && !c.pending)
                .count()
        };
        let (new, updated, deleted) = (
            count(Effect::Create),
            count(Effect::Update),
            count(Effect::Delete),
        );
        let unchanged = self.unchanged;
        let pending = match self.changes.iter().filter(|change| change.pending).count() {
            0 => String::new(),
            count => format!(", {count} pending"),
        };

        // As with diff(1), a plan without differences has no output.
        if self.applied {
            page.line(format!(
                "{new} created, {updated} updated, {deleted} deleted, {unchanged} unchanged{pending}"
            ));
        } else if !self.changes.is_empty() {
            page.line(format!(
                "{new} to create, {updated} to update, {deleted} to delete, {unchanged} unchanged"
            ));
        }
    }
}
