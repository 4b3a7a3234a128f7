//! Creates, lists, changes and deletes webhooks. The server crate delivers their events.

use std::collections::BTreeSet;
use std::sync::Arc;

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use evermint_core::command::{Command, CreateWebhook, DeleteWebhook, Kind, UpdateWebhook};
use evermint_core::id::{Name, WebhookId, Workspace};
use evermint_core::secret::{Sealed, Secret};
use evermint_core::state::State;
use evermint_core::suggest;
use evermint_core::webhook::{EventType, Webhook};
use evermint_proto::reason::Reason;
use evermint_seal::Context;
use uuid::Uuid;

use super::{Operations, Written};
use crate::auth::caller::Call;
use crate::auth::roles::Role;
use crate::error::{self, Error};

/// Changes of a webhook, as in [`UpdateWebhook`].
pub(crate) struct WebhookChanges {
    pub(crate) url: Option<String>,
    pub(crate) types: Option<BTreeSet<EventType>>,
    /// Requests a new secret, and says for how long the old one signs as well.
    pub(crate) grace_ms: Option<u64>,
}

/// A webhook unless it was deleted meanwhile, and its secret if that is new.
pub(crate) type WebhookWithSecret = (Option<Arc<Webhook>>, Option<Secret>);

impl Operations {
    /// Creates a webhook. It needs the editor role, because it decides where the replicas send
    /// requests.
    pub(crate) async fn create_webhook(
        &self,
        call: &Call,
        (workspace, name): (Workspace, Name),
        url: String,
        types: BTreeSet<EventType>,
    ) -> Result<Written<WebhookWithSecret>, Error> {
        let permit = call.require(Role::Editor, &workspace)?;
        self.check_receiver(&url)?;
        let id = WebhookId(Uuid::new_v4().as_u128());
        let (secret, key) = self.new_webhook_key(id)?;

        let command = Command::CreateWebhook(CreateWebhook {
            id,
            workspace,
            name,
            url,
            types,
            key,
        });
        let written = self.propose(&permit, command).await?;
        Ok(written.map(|_, state| (state.webhooks.all.get(&id).cloned(), Some(secret))))
    }

    pub(crate) fn webhooks(
        &self,
        call: &Call,
        workspace: &Workspace,
    ) -> Result<Vec<Arc<Webhook>>, Error> {
        call.require(Role::Reader, workspace)?;
        let mut webhooks = Vec::from_iter(self.state().webhooks.in_workspace(workspace).cloned());
        webhooks.sort_by(|a, b| a.name.cmp(&b.name));
        Ok(webhooks)
    }

    pub(crate) async fn update_webhook(
        &self,
        call: &Call,
        (workspace, name): (Workspace, Name),
        changes: WebhookChanges,
    ) -> Result<Written<WebhookWithSecret>, Error> {
        let permit = call.require(Role::Editor, &workspace)?;
        if let Some(url) = &changes.url {
            self.check_receiver(url)?;
        }
        let id = self.find_webhook(&workspace, &name).await?;
        let id = id.ok_or_else(|| error::not_found(Kind::Webhook, &name))?;

        // Only two secrets sign, and a third would end the oldest, which the receiver may still use.
        let state = self.state();
        let former = state
            .webhooks
            .all
            .get(&id)
            .and_then(|w| w.former_key.as_ref());
        if former.is_some_and(|(_, until)| self.replica.now() < *until)
            && changes.grace_ms > Some(0)
        {
            let end = suggest!("webhook update {} --rotate-secret --grace 0s", &name);
            let message = format!(
                "the grace period of the last rotation is still running; wait for its end, or end \
                 both secrets with {}",
                end.in_workspace(&workspace)
            );
            return Err(error::new(Reason::FailedPrecondition, message));
        }
        drop(state);

        let new = changes.grace_ms.map(|_| self.new_webhook_key(id));
        let (secret, key) = new.transpose()?.unzip();

        let command = Command::UpdateWebhook(UpdateWebhook {
            id,
            url: changes.url,
            types: changes.types,
            key,
            grace_ms: changes.grace_ms.unwrap_or(0),
        });
        let written = self.propose(&permit, command).await?;
        Ok(written.map(|_, state| (state.webhooks.all.get(&id).cloned(), secret)))
    }

    /// Returns whether the webhook existed.
    pub(crate) async fn delete_webhook(
        &self,
        call: &Call,
        (workspace, name): (Workspace, Name),
    ) -> Result<Written<bool>, Error> {
        let permit = call.require(Role::Editor, &workspace)?;
        if let Some(id) = self.find_webhook(&workspace, &name).await? {
            let command = Command::DeleteWebhook(DeleteWebhook { id });
            return self.propose(&permit, command).await;
        }
        let state = self.state();
        Ok(Written {
            result: false,
            position: state.meta.position,
            state,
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

    fn check_receiver(&self, url: &str) -> Result<(), Error> {
        let checked = self.ports.web.check_receiver(url);
        checked.map_err(|problem| error::invalid_field("url", &problem))
    }

    /// Generates a signing key of 256 bits. Returns its text for the receiver (`whsec_…`) and its
    /// encrypted form.
    fn new_webhook_key(&self, id: WebhookId) -> Result<(Secret, Sealed), Error> {
        let mut random = vec![0; 32];
        aws_lc_rs::rand::fill(&mut random)
            .map_err(|_| error::internal("the system provides no random numbers"))?;
        let mut text = String::with_capacity(64);
        text.push_str("whsec_");
        STANDARD.encode_string(&random, &mut text);
        let key = self.seal(&Context::Webhook { id }, &Secret::new(random))?;
        Ok((Secret::from(text), key))
    }
}
