//! The warning about a key that an API refuses.

use evermint_core::suggestion::Target;
use evermint_proto::v1;

use crate::findings::Finding;
use crate::page::{Cell, Page, Tone, absolute};
use crate::words::placed;

/// Names the key, the host and the time, with a command that replaces the key.
pub fn finding(key: &v1::RefusedKey, target: &Target) -> Finding {
    let name = format!("{}/{}", key.provider, key.credential_key);
    let (name, since) = (placed(&key.workspace, &name), absolute(key.since_ms));
    let text = format!("{name}: since {since}, {}", key.cause);
    let remedy = target.in_workspace(&key.workspace).complete(&key.remedy);
    Finding::warning("credentials", text, remedy).about(
        &key.workspace,
        &key.provider,
        &key.credential_key,
    )
}

/// Adds the finding and the remedy of each key.
pub fn render<'a>(
    keys: impl IntoIterator<Item = &'a v1::RefusedKey>,
    target: &Target,
    page: &mut Page,
) {
    for key in keys {
        let Finding { text, remedy, .. } = finding(key, target);
        page.line("");
        page.line(Cell::new(format!("warning: {text}"), Tone::Warn));
        page.line(format!("  {remedy}"));
    }
}
