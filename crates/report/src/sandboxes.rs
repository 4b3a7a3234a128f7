//! Describes sandboxes.

use evermint_proto::v1;

use crate::clients::identity;
use crate::page::{Cell, Page, Row, absolute};
use crate::words::{name, text_cell};

/// The row in a list of sandboxes.
pub fn row(sandbox: &v1::Sandbox, page: &Page) -> Row {
    vec![
        ("NAME", sandbox.name.as_str().into()),
        ("WORKSPACE", sandbox.workspace.as_str().into()),
        ("PROVIDERS", text_cell(&sandbox.providers.join(","))),
        ("CREATED", page.when(sandbox.created_at_ms).into()),
        ("EXPIRES", page.end(sandbox.expires_at_ms)),
        ("ID", sandbox.id.as_str().into()),
    ]
}

/// The details of a sandbox and of its attachments.
pub fn fields(sandbox: &v1::Sandbox) -> Row {
    let mut fields = vec![
        ("name", sandbox.name.as_str().into()),
        ("workspace", sandbox.workspace.as_str().into()),
        ("id", sandbox.id.as_str().into()),
        ("providers", text_cell(&sandbox.providers.join(", "))),
        ("version", sandbox.version.into()),
        ("created", absolute(sandbox.created_at_ms).into()),
    ];
    if !sandbox.user.is_empty() {
        fields.insert(3, ("user", sandbox.user.as_str().into()));
    }
    if !sandbox.backend.is_empty() {
        fields.push(("backend", sandbox.backend.as_str().into()));
    }
    if !sandbox.allowed_hosts.is_empty() {
        fields.push(("allowed hosts", sandbox.allowed_hosts.join(", ").into()));
    }
    let identity = sandbox.identity.as_ref().map(identity);
    fields.extend(identity.map(|login| ("auth method", login.into())));
    let end = sandbox.expires_at_ms.map(absolute);
    fields.extend(end.map(|end| ("expires", end.into())));
    for attachment in &sandbox.attachments {
        fields.extend(attachment_fields(attachment));
    }
    fields
}

/// The restrictions and the narrowed token of one attached provider, as fields of its sandbox.
fn attachment_fields(attachment: &v1::Attachment) -> Row {
    let provider = &attachment.provider;
    let line = |text: String| Cell::from(format!("{provider}: {text}"));
    let mut fields = Vec::new();
    for (key, value) in &attachment.narrow {
        fields.push(("narrowed", line(format!("{key}={value}"))));
    }
    if let Some(status) = &attachment.derived {
        let verdict = name(status.verdict());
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
