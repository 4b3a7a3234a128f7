//! The gRPC service `evermint.v1.Webhooks`, which manages the receivers of a workspace's events.

use std::collections::BTreeSet;

use evermint_core::webhook::{EventType, Webhook};
use evermint_proto::v1;
use evermint_proto::v1::webhooks_server::Webhooks;
use tonic::{Request, Response, Status};

use super::{Services, named, secret_text, split_request};
use crate::operations::webhooks::WebhookChanges;
use crate::validate::RequestValidator;

/// Maximum length of a receiver's URL, in bytes.
pub(super) const URL_MAX: usize = 2_048;
/// Maximum time for which a replaced secret keeps signing: 30 days.
const GRACE_MAX_MS: u64 = 30 * 86_400_000;

#[tonic::async_trait]
impl Webhooks for Services {
    async fn create_webhook(
        &self,
        request: Request<v1::CreateWebhookRequest>,
    ) -> Result<Response<v1::CreateWebhookResponse>, Status> {
        let (call, request) = split_request(request)?;
        let mut fields = RequestValidator::default();
        let workspace = fields.workspace(&request.workspace);
        let name = fields.parse("name", &request.name);
        fields.text("url", &request.url, URL_MAX);
        let types = types(&mut fields, &request.events);
        let name = fields.finish(|| Some((workspace?, name?)))?;

        let written = self
            .operations
            .create_webhook(&call, name, request.url, types);
        let written = written.await?;

        Ok(Response::new(v1::CreateWebhookResponse {
            webhook: written.result.0.as_deref().map(encode),
            secret: secret_text(written.result.1.as_ref()),
            position: written.position.0,
        }))
    }

    async fn list_webhooks(
        &self,
        request: Request<v1::ListWebhooksRequest>,
    ) -> Result<Response<v1::ListWebhooksResponse>, Status> {
        let (call, request) = split_request(request)?;
        let mut fields = RequestValidator::default();
        let workspace = fields.workspace(&request.workspace);
        let workspace = fields.finish(|| workspace)?;
        let webhooks = self.operations.webhooks(&call, &workspace)?;
        let all = webhooks.iter().map(|w| (w.name.to_string(), encode(w)));
        let (webhooks, next_page_token) =
            super::page::by_key(all, &request.page_token, request.page_size)?;
        Ok(Response::new(v1::ListWebhooksResponse {
            webhooks,
            next_page_token,
        }))
    }

    async fn update_webhook(
        &self,
        request: Request<v1::UpdateWebhookRequest>,
    ) -> Result<Response<v1::UpdateWebhookResponse>, Status> {
        let (call, request) = split_request(request)?;
        let mut fields = RequestValidator::default();
        let workspace = fields.workspace(&request.workspace);
        let name = fields.parse("name", &request.name);
        match (request.rotate_secret, request.grace_ms) {
            (true, Some(ms)) => fields.at_most("grace_ms", ms, GRACE_MAX_MS),
            (true, None) => fields.problem(
                "grace_ms",
                "is missing; give the time for which the old secret keeps signing, or 0 if it has leaked",
            ),
            (false, Some(1..)) => fields.problem("grace_ms", "needs rotate_secret"),
            (false, Some(0) | None) => {}
        }
        let changes = WebhookChanges {
            url: Some(request.url).filter(|url| !url.is_empty()),
            types: Some(types(&mut fields, &request.events)).filter(|types| !types.is_empty()),
            grace_ms: request.grace_ms.filter(|_| request.rotate_secret),
        };
        if let Some(url) = &changes.url {
            fields.text("url", url, URL_MAX);
        }
        let name = fields.finish(|| Some((workspace?, name?)))?;

        let written = self.operations.update_webhook(&call, name, changes).await?;
        Ok(Response::new(v1::UpdateWebhookResponse {
            webhook: written.result.0.as_deref().map(encode),
            secret: secret_text(written.result.1.as_ref()),
            position: written.position.0,
        }))
    }

    async fn delete_webhook(
        &self,
        request: Request<v1::DeleteWebhookRequest>,
    ) -> Result<Response<v1::DeleteWebhookResponse>, Status> {
        let (call, request) = split_request(request)?;
        let name = named(&request.workspace, "name", &request.name)?;
        let written = self.operations.delete_webhook(&call, name).await?;
        Ok(Response::new(v1::DeleteWebhookResponse {
            deleted: written.result,
            position: written.position.0,
        }))
    }
}

/// Decodes the types of events to which a webhook subscribes.
pub(super) fn types(fields: &mut RequestValidator, events: &[String]) -> BTreeSet<EventType> {
    fields.count("events", events.len(), EventType::ALL.len());
    let events = events.iter().take(EventType::ALL.len()).enumerate();
    let types = events.filter_map(|(n, text)| fields.parse(format!("events[{n}]"), text));
    types.collect()
}

fn encode(webhook: &Webhook) -> v1::Webhook {
    let deliveries = &webhook.deliveries;
    let types = &webhook.types;
    let wanted = |kind: &EventType| types.is_empty() || types.contains(kind);
    let events = EventType::ALL.into_iter().filter(wanted);

    v1::Webhook {
        workspace: webhook.workspace.to_string(),
        name: webhook.name.to_string(),
        // The query can contain a secret of the receiver.
        url: webhook.url.split('?').next().unwrap_or_default().to_owned(),
        events: events.map(|kind| kind.as_str().to_owned()).collect(),
        created_at_ms: webhook.created_at.0,
        waiting: deliveries.waiting,
        dropped: deliveries.dropped,
        delivered_at_ms: deliveries.delivered_at.map(|at| at.0),
        problem: deliveries.cause.clone(),
        disabled: deliveries.is_gone,
    }
}
