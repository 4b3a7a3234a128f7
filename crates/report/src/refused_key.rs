//! The warning about a key that an API refuses.

use evermint_core::suggestion::Target;
use evermint_proto::v1;

use crate::page::{Cell, Page, Tone, absolute};

/// Names the key, the host and the time.
pub fn finding(key: &v1::RefusedKey) -> String {
    let place = match key.workspace.as_str() {
        "default" => String::new(),
        workspace => format!(" in workspace {workspace}"),
    };
    format!(
        "{}/{}{place}: since {}, {}",
        key.provider,
        key.credential_key,
        absolute(key.since_ms),
        key.cause
    )
}

/// How to replace the key, with a command that the reader can paste.
pub fn remedy(key: &v1::RefusedKey, target: &Target) -> String {
    target.in_workspace(&key.workspace).complete(&key.remedy)
}

/// Adds the finding and the remedy of each key.
pub fn render<'a>(
    keys: impl IntoIterator<Item = &'a v1::RefusedKey>,
    target: &Target,
    page: &mut Page,
) {
    for key in keys {
        page.line("");
        page.line(Cell::new(format!("warning: {}", finding(key)), Tone::Warn));
        page.line(format!("  {}", remedy(key, target)));
    }
}
