//! The output of `evermint webhook`: one webhook with its new secret, or all of them with their
//! delivery problems.

use evermint_proto::v1;
use evermint_report::page::{Cell, Page, Tone};
use serde::Serialize;

use crate::common::hints::hint;
use crate::common::out::Render;

/// The answer of `webhook create` and `update`. It is not `Debug`, because it may contain the
/// secret.
#[derive(Serialize)]
pub(super) struct WebhookView {
    #[serde(skip_serializing_if = "String::is_empty")]
    secret: String,
    webhook: v1::Webhook,
    position: u64,
}

impl WebhookView {
    /// `secret` is empty if there is no new one.
    pub(super) fn new(webhook: Option<v1::Webhook>, secret: String, position: u64) -> Self {
        Self {
            secret,
            webhook: webhook.unwrap_or_default(),
            position,
        }
    }
}

impl Render for WebhookView {
    fn render(&self, page: &mut Page) {
        let url = Cell::from(self.webhook.url.as_str());
        let events = Cell::from(self.webhook.events.join(", "));
        if self.secret.is_empty() {
            return page.fields(&[("url", url), ("events", events)]);
        }

        page.filled_fields(vec![
            ("url", page.detail(url)),
            ("events", page.detail(events)),
            ("secret", self.secret.as_str().into()),
        ]);
        page.line("store the secret now: it is not shown again");
    }
}

impl Render for v1::ListWebhooksResponse {
    fn render(&self, page: &mut Page) {
        let empty = &format!(
            "no webhooks; create one with {}",
            hint!("webhook create NAME --url URL")
        );
        page.table(&self.webhooks, empty, |webhook, page| {
            vec![
                ("NAME", webhook.name.as_str().into()),
                ("URL", webhook.url.as_str().into()),
                ("DELIVERED", page.when_any(webhook.delivered_at_ms)),
                ("WAITING", webhook.waiting.into()),
                ("DROPPED", webhook.dropped.into()),
            ]
        });
        for v1::Webhook {
            name,
            problem,
            disabled,
            ..
        } in &self.webhooks
        {
            let text = if *disabled {
                format!(
                    "{name} is disabled: {problem}; {} enables it",
                    hint!("webhook update {}", name)
                )
            } else if problem.is_empty() {
                continue;
            } else {
                format!("{name}: {problem}")
            };
            page.line(Cell::new(text, Tone::Bad));
        }
    }
}
