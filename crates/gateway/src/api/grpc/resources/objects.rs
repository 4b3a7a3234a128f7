//! Makes sandboxes, clients and webhooks match their declarations, by the methods that
//! change them one at a time.
//!
//! Each declaration is written to a copy of the state. That shows its stored form, in which it is
//! compared, and the commands, which are then committed as one plan.

use std::collections::{BTreeMap, BTreeSet};

use evermint_core::hosts::HostPattern;
use evermint_core::id::{Name, Workspace};
use evermint_core::labels::{Labels, has_all};
use evermint_core::profile::catalog::Catalog;
use evermint_core::state::State;
use evermint_proto::reason::Reason;
use evermint_proto::v1;
use serde_json::{Value, json};

use super::{Run, allow, export, result};
use crate::api::grpc::backends;
use crate::auth::roles::Role;
use crate::error::{self, Error};
use crate::operations::plan::diff::Diff;
use crate::operations::resources::Stored;
use crate::validate::RequestValidator;

/// A declaration of a sandbox, a client or a webhook.
#[tonic::async_trait]
pub(super) trait Declared: Clone + Send + Sync {
    /// Finds the stored object with this name, and returns it with its declaration.
    fn stored<'s>(
        state: &'s State,
        catalog: &Catalog,
        workspace: &Workspace,
        name: &Name,
    ) -> Option<(Stored<'s>, Self)>;

    /// The fields by which it is compared.
    fn fields(&self) -> Value;

    /// The fields with which it gives access to tokens or events when it is created.
    fn grants(&self) -> Value;

    /// Adds what its fields do not show about a change from `stored`.
    fn describe(&self, _stored: &Self, _: &mut Diff) {}

    /// Waits for what an issuer has to accept after the write, and takes the write back if it does
    /// not.
    async fn confirm(&self, _stored: Option<&Self>, _: &Run<'_>) -> Result<(), Error> {
        Ok(())
    }

    /// Writes it in place of `stored`. A new client or webhook returns its id and its secret.
    async fn write(
        self,
        stored: Option<&Self>,
        run: &Run<'_>,
    ) -> Result<Option<(String, String)>, Error>;
}

impl Run<'_> {
    /// Checks that the caller may call the method that takes `request`.
    fn allowed<M: evermint_proto::Method>(&self, request: M) -> Result<M, Error> {
        allow::<M>(self.call)?;
        Ok(request)
    }

    fn stored<'s, D: Declared>(&self, state: &'s State, name: &str) -> Option<(Stored<'s>, D)> {
        let name = name.parse().ok()?;
        D::stored(state, self.operations.catalog(), self.workspace, &name)
    }
}

/// Makes the stored object match `declared`, and describes what has changed.
pub(super) async fn apply<D: Declared>(
    run: Run<'_>,
    name: String,
    declared: D,
) -> Result<v1::ResourceResult, Error> {
    let real = run.operations;
    let mut changes = Diff::default();
    let copy = &real.on_copy();
    let before = copy.replica.latest();
    let (object, stored) = run.stored::<D>(&before, &name).unzip();
    let trial = Run {
        operations: copy,
        ..run
    };
    let login = declared.clone().write(stored.as_ref(), &trial).await?;
    if let Some((_, written)) = run.stored::<D>(&copy.replica.latest(), &name) {
        if let Some(stored) = &stored {
            changes.compare("", &stored.fields(), &written.fields());
            written.describe(stored, &mut changes);
        } else {
            changes.compare("", &Value::Null, &written.grants());
        }
    }

    let is_changed = stored.is_none() || !changes.fields.is_empty();
    let adoption = object
        .map(|object| run.set.claim(object, &mut changes))
        .transpose()?;
    if is_changed {
        // Each operation has checked its own role.
        let permit = run.call.require(Role::Maintainer, run.workspace)?;
        real.commit(&permit, copy.recorded()).await?;
        declared.confirm(stored.as_ref(), &run).await?;
    }
    if let Some(adoption) = adoption.flatten() {
        real.adopt(run.call, &run.scope(), adoption).await?;
    }
    let (client_id, client_secret) = login.unwrap_or_default();

    Ok(v1::ResourceResult {
        client_id,
        client_secret,
        ..result(stored.is_none(), changes)
    })
}

fn non_empty(text: &str) -> Option<&str> {
    (!text.is_empty()).then_some(text)
}

fn cannot_change(field: &str, kind: &str) -> Error {
    let problem = format!("cannot be changed; delete the {kind} first, or use another name");
    error::invalid_field(field, &problem)
}

#[tonic::async_trait]
impl Declared for v1::DeclaredSandbox {
    fn stored<'s>(
        state: &'s State,
        catalog: &Catalog,
        workspace: &Workspace,
        name: &Name,
    ) -> Option<(Stored<'s>, Self)> {
        let sandbox = state.sandbox_named(workspace, name)?;
        Some((
            Stored::Sandbox(sandbox),
            export::sandbox(state, catalog, sandbox),
        ))
    }

    fn fields(&self) -> Value {
        let providers: Vec<_> = self.attachments.iter().map(|a| &a.provider).collect();
        let restricted = self.attachments.iter().filter(|a| !is_unrestricted(a));
        let restricted: BTreeMap<_, _> = restricted.map(|a| (&a.provider, a)).collect();
        json!({ "providers": providers, "restrictions": restricted })
    }

    fn grants(&self) -> Value {
        json!({ "providers": Vec::from_iter(self.attachments.iter().map(|a| &a.provider)) })
    }

    fn describe(&self, stored: &Self, changes: &mut Diff) {
        // Rules without an access level allow only their own requests, so any level adds to them.
        for old in &stored.attachments {
            if old.access.is_empty() && !old.rules.is_empty() {
                changes.mark_wider(&format!("restrictions.{}.access", old.provider));
            }
        }

        // The restrictions of a provider that is detached end with its token.
        for change in changes
            .fields
            .iter_mut()
            .filter(|change| change.field != "providers")
        {
            change.widens &= self.attachments.iter().any(|a| {
                change
                    .field
                    .starts_with(&format!("restrictions.{}.", a.provider))
            });
        }
    }

    async fn confirm(&self, stored: Option<&Self>, run: &Run<'_>) -> Result<(), Error> {
        let operations = run.operations;
        let is_new = |new: &&v1::Attachment| {
            let mut old = stored.iter().flat_map(|stored| &stored.attachments);
            !new.narrow.is_empty()
                && !old.any(|old| (&old.provider, &old.narrow) == (&new.provider, &new.narrow))
        };
        for new in Vec::from_iter(self.attachments.iter().filter(is_new)) {
            let state = operations.replica.latest();
            let name = new.provider.parse().ok();
            let provider = name.and_then(|name| state.provider_named(run.workspace, &name));
            let sandbox = run.stored::<Self>(&state, &self.name);
            let (Some(provider), Some((Stored::Sandbox(sandbox), written))) = (provider, sandbox)
            else {
                continue;
            };

            let until = run.verification.until;
            let refusal = operations.refused_narrowing(sandbox.id, provider.id, until);
            if let Some(cause) = refusal.await {
                if let Some(stored) = stored {
                    stored.clone().write(Some(&written), run).await?;
                } else {
                    let workspace = run.workspace.to_string();
                    let name = self.name.clone();
                    let delete = run.allowed(v1::DeleteSandboxRequest { workspace, name })?;
                    operations.delete_sandbox(run.call, delete).await?;
                }
                let message = format!(
                    "the issuer did not narrow the token of {}, so nothing was changed: {cause}",
                    provider.name
                );
                return Err(error::new(Reason::FailedPrecondition, message));
            }

            let narrowed = sandbox.attachment(provider.id).narrowed;
            operations
                .check_grant_is_whole(provider, narrowed.as_ref(), until)
                .await?;
        }
        Ok(())
    }

    async fn write(
        self,
        stored: Option<&Self>,
        run: &Run<'_>,
    ) -> Result<Option<(String, String)>, Error> {
        let (operations, call) = (run.operations, run.call);
        let workspace = run.workspace.to_string();
        let sandbox = self.name;
        let mut attached = stored.map_or_default(|stored| stored.attachments.clone());
        match stored {
            Some(stored) => {
                allow::<v1::AttachProviderRequest>(run.call)?;
                if stored.identity != self.identity {
                    return Err(cannot_change("identity", "sandbox"));
                }
                if host_set(&stored.allowed_hosts) != host_set(&self.allowed_hosts) {
                    return Err(cannot_change("allowed_hosts", "sandbox"));
                }
            }
            None => {
                // A restricted provider is never attached as a whole, not even for a moment.
                attached.extend(
                    self.attachments
                        .iter()
                        .take_while(|a| is_unrestricted(a))
                        .cloned(),
                );
                let create = v1::CreateSandboxRequest {
                    workspace: workspace.clone(),
                    name: sandbox.clone(),
                    providers: attached.iter().map(|a| a.provider.clone()).collect(),
                    identity: self.identity,
                    allowed_hosts: self.allowed_hosts,
                    ..Default::default()
                };
                operations
                    .create_sandbox(call, run.allowed(create)?)
                    .await?;
            }
        }

        for old in &attached {
            // Only a new attachment can be without the narrowing or the rules of the old one.
            let can_replace_it = |a: &v1::Attachment| {
                a.provider == old.provider
                    && (old.narrow.is_empty() || !a.narrow.is_empty())
                    && (!has_rules(old) || has_rules(a))
            };
            if !self.attachments.iter().any(can_replace_it) {
                let detach = v1::DetachProviderRequest {
                    workspace: workspace.clone(),
                    sandbox: sandbox.clone(),
                    provider: old.provider.clone(),
                    expected_version: None,
                };
                operations
                    .detach_provider(call, run.allowed(detach)?)
                    .await?;
            }
        }

        for attachment in self.attachments {
            if !attached.contains(&attachment) {
                let set = v1::SetAttachmentRequest {
                    workspace: workspace.clone(),
                    sandbox: sandbox.clone(),
                    attachment: Some(attachment),
                    ..Default::default()
                };
                operations.set_attachment(call, run.allowed(set)?).await?;
            }
        }
        Ok(None)
    }
}

/// Allowed hosts in their stored spelling, and in no particular order.
fn host_set(hosts: &[String]) -> BTreeSet<Option<String>> {
    hosts
        .iter()
        .map(|host| Some(host.parse::<HostPattern>().ok()?.to_string()))
        .collect()
}

fn has_rules(attachment: &v1::Attachment) -> bool {
    !(attachment.access.is_empty()
        && attachment.rules.is_empty()
        && attachment.deny_rules.is_empty())
}

fn is_unrestricted(attachment: &v1::Attachment) -> bool {
    *attachment == export::unrestricted(attachment.provider.clone())
}

/// The labels by which a client selects the providers that it reads or attaches.
fn selector(client: &v1::CreateClientRequest) -> &Labels {
    client
        .backend
        .as_ref()
        .map_or(&client.labels, |backend| &backend.labels)
}

/// What a client reads or attaches by name, as `UpdateClient` takes it.
fn named_credentials(client: &v1::CreateClientRequest) -> Vec<String> {
    match &client.backend {
        Some(backend) => [&backend.connectors[..], &backend.providers[..]].concat(),
        None => client.credentials.clone(),
    }
}

#[tonic::async_trait]
impl Declared for v1::CreateClientRequest {
    fn stored<'s>(
        state: &'s State,
        _: &Catalog,
        workspace: &Workspace,
        name: &Name,
    ) -> Option<(Stored<'s>, Self)> {
        let client = state.client_named(workspace, name)?;
        Some((Stored::Client(client), export::client(state, client)))
    }

    fn grants(&self) -> Value {
        json!({
            "credentials": self.credentials,
            "labels": self.labels,
            "connector": non_empty(&self.connector),
            "agent": self.agent.then_some(true),
            "backend": self.backend,
        })
    }

    fn describe(&self, stored: &Self, changes: &mut Diff) {
        // Fewer labels select more providers, and none selects none.
        let (labels, stored_labels) = (selector(self), selector(stored));
        let selects_more =
            !labels.is_empty() && (stored_labels.is_empty() || !has_all(labels, stored_labels));
        for change in changes.fields.iter_mut().filter(|change| {
            change.field.starts_with("labels.") || change.field.starts_with("backend.labels.")
        }) {
            change.widens = selects_more;
        }
    }

    fn fields(&self) -> Value {
        json!(self)
    }

    async fn write(
        mut self,
        stored: Option<&Self>,
        run: &Run<'_>,
    ) -> Result<Option<(String, String)>, Error> {
        self.workspace = run.workspace.to_string();
        let Some(stored) = stored else {
            let create = run.allowed(self)?;
            let created = run.operations.create_client(run.call, create).await?;
            let id = created.client.unwrap_or_default().id;
            return Ok(Some((id, created.secret)));
        };
        allow::<v1::UpdateClientRequest>(run.call)?;
        if stored.login != self.login {
            return Err(cannot_change("login", "client"));
        }
        if stored.agent != self.agent {
            return Err(cannot_change("agent", "client"));
        }
        if stored.connector != self.connector {
            return Err(cannot_change("connector", "client"));
        }
        if stored.backend.is_some() != self.backend.is_some() {
            return Err(cannot_change("backend", "client"));
        }
        if self.backend.is_some() {
            let mut fields = RequestValidator::default();
            backends::decode(&mut fields, &self);
            fields.finish(|| Some(()))?;
        }

        let update = v1::UpdateClientRequest {
            remove_credentials: named_credentials(stored),
            add_credentials: named_credentials(&self),
            delete_labels: selector(stored).keys().cloned().collect(),
            labels: selector(&self).clone(),
            workspace: self.workspace,
            name: self.name,
            remove_networks: stored.networks.clone(),
            add_networks: self.networks,
            min_lifetime_ms: Some(self.min_lifetime_ms),
            lifetime_ms: None,
            expires_at_ms: self.expires_at_ms,
            narrowings: self.narrowings,
        };
        run.operations.update_client(run.call, update).await?;
        Ok(None)
    }
}

#[tonic::async_trait]
impl Declared for v1::CreateWebhookRequest {
    fn stored<'s>(
        state: &'s State,
        _: &Catalog,
        workspace: &Workspace,
        name: &Name,
    ) -> Option<(Stored<'s>, Self)> {
        let webhook = state.webhooks.named(workspace, name)?;
        Some((Stored::Webhook(webhook), export::webhook(webhook)))
    }

    fn fields(&self) -> Value {
        json!({ "url": self.url.split('?').next(), "events": self.events })
    }

    fn grants(&self) -> Value {
        json!({ "url": self.url.split('?').next() })
    }

    fn describe(&self, stored: &Self, changes: &mut Diff) {
        let [was, is] =
            [stored, self].map(|webhook| webhook.url.split_once('?').map(|(_, query)| query));
        if was != is {
            changes.secret("url.query", was.is_some(), is.is_some());
        }
    }

    async fn write(
        mut self,
        stored: Option<&Self>,
        run: &Run<'_>,
    ) -> Result<Option<(String, String)>, Error> {
        self.workspace = run.workspace.to_string();
        if stored.is_none() {
            let create = run.allowed(self)?;
            let created = run.operations.create_webhook(run.call, create).await?;
            return Ok(Some((String::new(), created.secret)));
        }

        let update = run.allowed(v1::UpdateWebhookRequest {
            workspace: self.workspace,
            name: self.name,
            url: self.url,
            events: self.events,
            ..Default::default()
        })?;
        let sets_events = true;
        run.operations
            .change_webhook(run.call, update, sets_events)
            .await?;
        Ok(None)
    }
}
