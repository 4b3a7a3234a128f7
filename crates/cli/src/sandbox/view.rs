//! The output of `evermint sandbox`: a table row per sandbox, and the details of one.

use evermint_proto::v1;
use evermint_report::page::{Cell, Form, Page, Row, absolute};

use crate::client::view::identity;
use crate::common::out::Render;
use crate::common::view::text_cell;

/// The fields that the short form leaves out.
const DETAILS: [&str; 5] = ["name", "workspace", "id", "version", "created"];

pub(crate) fn row(sandbox: &v1::Sandbox, page: &Page) -> Row {
    vec![
        ("NAME", sandbox.name.as_str().into()),
        ("WORKSPACE", sandbox.workspace.as_str().into()),
        ("PROVIDERS", text_cell(&sandbox.providers.join(","))),
        ("CREATED", page.when(sandbox.created_at_ms).into()),
        ("EXPIRES", page.end(sandbox.expires_at_ms)),
        ("ID", sandbox.id.as_str().into()),
    ]
}

impl Render for v1::Sandbox {
    fn render(&self, page: &mut Page) {
        let mut fields: Vec<(&str, Cell)> = vec![
            ("name", self.name.as_str().into()),
            ("workspace", self.workspace.as_str().into()),
            ("id", self.id.as_str().into()),
            ("providers", text_cell(&self.providers.join(", "))),
            ("version", self.version.into()),
            ("created", absolute(self.created_at_ms).into()),
        ];
        if !self.user.is_empty() {
            fields.insert(3, ("user", self.user.as_str().into()));
        }
        if !self.backend.is_empty() {
            fields.push(("backend", self.backend.as_str().into()));
        }
        if !self.allowed_hosts.is_empty() {
            fields.push(("allowed hosts", self.allowed_hosts.join(", ").into()));
        }
        let identity = self.identity.as_ref().map(identity);
        fields.extend(identity.map(|login| ("auth method", login.into())));
        let end = self.expires_at_ms.map(absolute);
        fields.extend(end.map(|end| ("expires", end.into())));
        for attachment in &self.attachments {
            fields.extend(attachment_fields(attachment));
        }
        if page.form() == Form::Short {
            fields.retain(|(name, _)| !DETAILS.contains(name));
        }
        page.fields(&fields);
    }
}

/// The restrictions and the narrowed token of one attached provider, as fields of its sandbox.
fn attachment_fields(attachment: &v1::Attachment) -> Vec<(&'static str, Cell)> {
    let provider = &attachment.provider;
    let line = |text: String| Cell::from(format!("{provider}: {text}"));
    let mut fields = Vec::new();
    for (key, value) in &attachment.narrow {
        fields.push(("narrowed", line(format!("{key}={value}"))));
    }
    if let Some(status) = &attachment.derived {
        let verdict = status
            .verdict()
            .as_str_name()
            .trim_start_matches("VERDICT_");
        let verdict = verdict.to_ascii_lowercase().replace('_', "-");
        let (key, generation) = (&status.credential_key, status.generation);
        let text = format!("{key} is {verdict}, generation {generation}");
        fields.push(("token", line(text)));
        if !status.cause.is_empty() {
            fields.push(("cause", line(status.cause.clone())));
        }
    }
    if !attachment.access.is_empty() {
        fields.push(("access", line(attachment.access.clone())));
    }
    for (name, rules) in [
        ("allow", &attachment.rules),
        ("deny", &attachment.deny_rules),
    ] {
        fields.extend(rules.iter().map(|rule| (name, line(rule.clone()))));
    }
    for (from, to) in &attachment.variables {
        fields.push(("variable", line(format!("{from} is named {to}"))));
    }
    fields
}
