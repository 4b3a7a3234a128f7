//! The service `evermint.v1.Webhooks`, which manages the receivers of a workspace's events. The
//! server crate delivers them.

use std::collections::BTreeSet;

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use evermint_core::command::{Command, CreateWebhook, DeleteWebhook, Kind, UpdateWebhook};
use evermint_core::id::{Name, WebhookId, Workspace};
use evermint_core::secret::{Sealed, Secret};
use evermint_core::state::State;
use evermint_core::suggest;
use evermint_core::webhook::{EventType, Webhook};
use evermint_proto::reason::Reason;
use evermint_proto::v1;
use evermint_seal::Context;
use uuid::Uuid;

use super::{named, page, secret_text, workspace};
use crate::auth::caller::Call;
use crate::auth::roles::Role;
use crate::error::{self, Error};
use crate::operations::Operations;
use crate::operations::login::steps::random;
use crate::validate::RequestValidator;

/// Maximum length of a receiver's URL, in bytes.
const URL_MAX: usize = 2_048;
/// Maximum time for which a replaced secret keeps signing: 30 days.
const GRACE_MAX_MS: u64 = 30 * 86_400_000;

impl Operations {
    /// Needs the editor role, because a webhook decides where the replicas send requests.
    pub(crate) async fn create_webhook(
        &self,
        call: &Call,
        request: v1::CreateWebhookRequest,
    ) -> Result<v1::CreateWebhookResponse, Error> {
        let mut fields = RequestValidator::default();
        let workspace = fields.workspace(&request.workspace);
        let name = fields.parse("name", &request.name);
        fields.text("url", &request.url, URL_MAX);
        let types = types(&mut fields, &request.events);
        let (workspace, name) = fields.finish(|| workspace.zip(name))?;

        let permit = call.require(Role::Editor, &workspace)?;
        self.check_receiver(&request.url)?;
        let id = WebhookId(Uuid::new_v4().as_u128());
        let (secret, key) = self.new_webhook_key(id)?;

        let command = Command::CreateWebhook(CreateWebhook {
            id,
            workspace,
            name,
            url: request.url,
            types,
            key,
        });
        let written = self.propose(&permit, command).await?;
        Ok(v1::CreateWebhookResponse {
            webhook: written.state.webhooks.all.get(&id).map(|w| encode(w)),
            secret: secret_text(Some(&secret)),
            position: written.position.0,
        })
    }

    pub(crate) async fn list_webhooks(
        &self,
        call: &Call,
        request: v1::ListWebhooksRequest,
    ) -> Result<v1::ListWebhooksResponse, Error> {
        let workspace = workspace(&request.workspace)?;
        call.require(Role::Reader, &workspace)?;

        let state = self.state();
        let mut all = Vec::from_iter(state.webhooks.in_workspace(&workspace));
        all.sort_by_key(|webhook| &webhook.name);
        let all = all.into_iter().map(|w| (w.name.to_string(), encode(w)));
        let (webhooks, next_page_token) =
            page::by_key(all, &request.page_token, request.page_size)?;
        Ok(v1::ListWebhooksResponse {
            webhooks,
            next_page_token,
        })
    }

    pub(crate) async fn update_webhook(
        &self,
        call: &Call,
        request: v1::UpdateWebhookRequest,
    ) -> Result<v1::UpdateWebhookResponse, Error> {
        let sets_events = !request.events.is_empty();
        self.change_webhook(call, request, sets_events).await
    }

    /// With `sets_events`, no events stand for all.
    pub(super) async fn change_webhook(
        &self,
        call: &Call,
        request: v1::UpdateWebhookRequest,
        sets_events: bool,
    ) -> Result<v1::UpdateWebhookResponse, Error> {
        let mut fields = RequestValidator::default();
        let workspace = fields.workspace(&request.workspace);
        let name = fields.parse("name", &request.name);
        match (request.rotate_secret, request.grace_ms) {
            (true, Some(ms)) => fields.at_most("grace_ms", ms, GRACE_MAX_MS),
            (true, None) => fields.problem(
                "grace_ms",
                "is missing; give the time for which the old secret keeps signing, or 0 if it has leaked, \
                 which needs the command line of 0.2.0 or later",
            ),
            (false, Some(1..)) => fields.problem("grace_ms", "needs rotate_secret"),
            (false, Some(0) | None) => {}
        }
        let types = sets_events.then(|| types(&mut fields, &request.events));
        let url = Some(request.url).filter(|url| !url.is_empty());
        if let Some(url) = &url {
            fields.text("url", url, URL_MAX);
        }
        let (workspace, name) = fields.finish(|| workspace.zip(name))?;

        let permit = call.require(Role::Editor, &workspace)?;
        if let Some(url) = &url {
            self.check_receiver(url)?;
        }
        let id = self.find_webhook(&workspace, &name).await?;
        let id = id.ok_or_else(|| error::not_found(Kind::Webhook, &name))?;

        // Only two secrets sign, and a third would end the oldest, which the receiver may still use.
        let grace_ms = request.grace_ms.unwrap_or(0);
        if grace_ms > 0 && self.is_in_grace_period(id) {
            let end = suggest!("webhook update {} --rotate-secret --grace 0s", &name);
            let message = format!(
                "the grace period of the last rotation is still running; wait for its end, or end \
                 both secrets with {}",
                end.in_workspace(&workspace)
            );
            return Err(error::new(Reason::FailedPrecondition, message));
        }

        let new = request.rotate_secret.then(|| self.new_webhook_key(id));
        let (secret, key) = new.transpose()?.unzip();
        let command = Command::UpdateWebhook(UpdateWebhook {
            id,
            url,
            types,
            key,
            grace_ms,
        });
        let written = self.propose(&permit, command).await?;
        Ok(v1::UpdateWebhookResponse {
            webhook: written.state.webhooks.all.get(&id).map(|w| encode(w)),
            secret: secret_text(secret.as_ref()),
            position: written.position.0,
        })
    }

    pub(crate) async fn delete_webhook(
        &self,
        call: &Call,
        request: v1::DeleteWebhookRequest,
    ) -> Result<v1::DeleteWebhookResponse, Error> {
        let (workspace, name) = named(&request.workspace, "name", &request.name)?;
        let permit = call.require(Role::Editor, &workspace)?;

        let id = self.find_webhook(&workspace, &name).await?;
        let command = id.map(|id| Command::DeleteWebhook(DeleteWebhook { id }));
        let written = self.propose_if_any(&permit, command).await?;
        Ok(v1::DeleteWebhookResponse {
            deleted: written.result,
            position: written.position.0,
        })
    }

    async fn find_webhook(
        &self,
        workspace: &Workspace,
        name: &Name,
    ) -> Result<Option<WebhookId>, Error> {
        let look_up = |state: &State| Some(state.webhooks.named(workspace, name)?.id);
        self.replica.find(look_up).await
    }

    fn is_in_grace_period(&self, id: WebhookId) -> bool {
        let state = self.state();
        let webhook = state.webhooks.all.get(&id);
        let former = webhook.and_then(|webhook| webhook.former_key.as_ref());
        former.is_some_and(|(_, until)| self.replica.now() < *until)
    }

    fn check_receiver(&self, url: &str) -> Result<(), Error> {
        let checked = self.ports.web.check_receiver(url);
        checked.map_err(|problem| error::invalid_field("url", &problem))
    }

    /// Generates a signing key of 256 bits. Returns its text for the receiver (`whsec_…`) and its
    /// encrypted form.
    fn new_webhook_key(&self, id: WebhookId) -> Result<(Secret, Sealed), Error> {
        let random = random::<32>()?;
        let mut text = String::with_capacity(64);
        text.push_str("whsec_");
        STANDARD.encode_string(random.as_slice(), &mut text);
        let key = self.seal(&Context::Webhook { id }, &Secret::new(random.as_slice()))?;
        Ok((Secret::from(text), key))
    }
}

/// Decodes the types of events to which a webhook subscribes.
fn types(fields: &mut RequestValidator, events: &[String]) -> BTreeSet<EventType> {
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
