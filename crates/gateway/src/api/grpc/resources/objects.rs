//! Makes routes, sandboxes and clients match their declarations, by the methods that change them one at a time.
//!
//! Each declaration is first written to a copy of the state. That shows its stored form, in which it is compared.

use std::collections::BTreeMap;
use std::sync::Arc;

use evermint_core::id::{Name, Workspace};
use evermint_core::profile::catalog::Catalog;
use evermint_core::state::State;
use evermint_proto::v1;
use evermint_proto::v1::clients_server::Clients as _;
use evermint_proto::v1::inference_server::Inference as _;
use evermint_proto::v1::sandboxes_server::Sandboxes as _;
use serde_json::{Value, json};
use tonic::{Request, Status};

use super::{allow, export, result};
use crate::api::grpc::Services;
use crate::auth::caller::Call;
use crate::error;
use crate::operations::resources::changes::{Applied, Changes};

const DEFAULT_ROUTE: &str = "inference.local";

/// A declaration of a route, a sandbox or a client.
#[tonic::async_trait]
pub(super) trait Declared: Clone + Send + Sync {
    fn name(&self) -> &str;

    fn stored(state: &State, catalog: &Catalog, workspace: &Workspace, name: &Name)
    -> Option<Self>;

    /// The fields by which it is compared.
    fn fields(&self) -> Value;

    /// Writes it in place of `stored`. A new client returns its id and its secret.
    async fn write(
        self,
        stored: Option<&Self>,
        to: &Target<'_>,
    ) -> Result<Option<(String, String)>, Status>;
}

/// Where a declaration is written, and by whom.
pub(super) struct Target<'a> {
    services: &'a Services,
    call: &'a Call,
    workspace: &'a Workspace,
}

impl Target<'_> {
    fn request<M: evermint_proto::Method>(&self, message: M) -> Result<Request<M>, Status> {
        allow::<M>(self.call)?;
        let mut request = Request::new(message);
        request.extensions_mut().insert(self.call.clone());
        Ok(request)
    }

    fn stored<D: Declared>(&self, name: &str) -> Option<D> {
        D::stored(
            &self.services.operations.replica.latest(),
            &self.services.operations.ports.catalog,
            self.workspace,
            &name.parse().ok()?,
        )
    }
}

pub(super) async fn apply<D: Declared>(
    services: &Services,
    call: &Call,
    workspace: &Workspace,
    declared: D,
) -> Result<v1::ResourceResult, Status> {
    let real = Target {
        services,
        call,
        workspace,
    };
    let Some(stored) = real.stored::<D>(declared.name()) else {
        let (client_id, client_secret) = declared.write(None, &real).await?.unwrap_or_default();
        return Ok(v1::ResourceResult {
            client_id,
            client_secret,
            ..result(Applied::Created)
        });
    };
    let services = &Services {
        operations: Arc::new(services.operations.on_copy()),
    };
    let copy = Target { services, ..real };
    declared.clone().write(Some(&stored), &copy).await?;
    let mut changes = Changes::default();
    let written = copy.stored::<D>(declared.name());
    changes.compare("", &stored.fields(), &written.as_ref().map(D::fields));
    if !changes.is_empty() {
        declared.write(Some(&stored), &real).await?;
    }
    Ok(result(Applied::Updated(changes)))
}

fn fixed(field: &str, kind: &str) -> Status {
    let problem = format!("cannot be changed; delete the {kind} first, or use another name");
    error::invalid_field(field, &problem).into()
}

#[tonic::async_trait]
impl Declared for v1::SetRouteRequest {
    fn name(&self) -> &str {
        if self.name.is_empty() {
            DEFAULT_ROUTE
        } else {
            &self.name
        }
    }

    fn stored(state: &State, _: &Catalog, workspace: &Workspace, name: &Name) -> Option<Self> {
        Some(export::route(
            state,
            state.routes.get(&(workspace.clone(), name.clone()))?,
        ))
    }

    fn fields(&self) -> Value {
        json!(self)
    }

    async fn write(
        mut self,
        _: Option<&Self>,
        to: &Target<'_>,
    ) -> Result<Option<(String, String)>, Status> {
        self.workspace = to.workspace.to_string();
        to.services.set_route(to.request(self)?).await?;
        Ok(None)
    }
}

#[tonic::async_trait]
impl Declared for v1::DeclaredSandbox {
    fn name(&self) -> &str {
        &self.name
    }

    fn stored(
        state: &State,
        catalog: &Catalog,
        workspace: &Workspace,
        name: &Name,
    ) -> Option<Self> {
        Some(export::sandbox(
            state,
            catalog,
            state.sandbox_named(workspace, name)?,
        ))
    }

    fn fields(&self) -> Value {
        let providers: Vec<_> = self.attachments.iter().map(|a| &a.provider).collect();
        let restricted = self.attachments.iter().filter(|a| !is_whole(a));
        let restricted: BTreeMap<_, _> = restricted.map(|a| (&a.provider, a)).collect();
        json!({ "providers": providers, "restrictions": restricted })
    }

    async fn write(
        self,
        stored: Option<&Self>,
        to: &Target<'_>,
    ) -> Result<Option<(String, String)>, Status> {
        let (workspace, sandbox) = (to.workspace.to_string(), self.name);
        let mut attached = stored
            .map(|stored| stored.attachments.clone())
            .unwrap_or_default();
        match stored {
            Some(stored) => {
                allow::<v1::AttachProviderRequest>(to.call)?;
                if stored.identity != self.identity {
                    return Err(fixed("identity", "sandbox"));
                }
            }
            None => {
                // A restricted provider is never attached as a whole, not even for a moment.
                attached.extend(self.attachments.iter().take_while(|a| is_whole(a)).cloned());
                let create = v1::CreateSandboxRequest {
                    workspace: workspace.clone(),
                    name: sandbox.clone(),
                    providers: attached.iter().map(|a| a.provider.clone()).collect(),
                    identity: self.identity,
                    ..Default::default()
                };
                to.services.create_sandbox(to.request(create)?).await?;
            }
        }
        for gone in &attached {
            // Only a new attachment can be without the narrowing or the rules of the old one.
            let follows = |a: &v1::Attachment| {
                a.provider == gone.provider
                    && (gone.narrow.is_empty() || !a.narrow.is_empty())
                    && (!has_rules(gone) || has_rules(a))
            };
            if !self.attachments.iter().any(follows) {
                let detach = v1::DetachProviderRequest {
                    workspace: workspace.clone(),
                    sandbox: sandbox.clone(),
                    provider: gone.provider.clone(),
                    expected_version: None,
                };
                to.services.detach_provider(to.request(detach)?).await?;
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
                to.services.set_attachment(to.request(set)?).await?;
            }
        }
        Ok(None)
    }
}

fn has_rules(attachment: &v1::Attachment) -> bool {
    !(attachment.access.is_empty()
        && attachment.rules.is_empty()
        && attachment.deny_rules.is_empty())
}

fn is_whole(attachment: &v1::Attachment) -> bool {
    *attachment == export::whole(attachment.provider.clone())
}

#[tonic::async_trait]
impl Declared for v1::CreateClientRequest {
    fn name(&self) -> &str {
        &self.name
    }

    fn stored(state: &State, _: &Catalog, workspace: &Workspace, name: &Name) -> Option<Self> {
        Some(export::client(state, state.client_named(workspace, name)?))
    }

    fn fields(&self) -> Value {
        json!(self)
    }

    async fn write(
        mut self,
        stored: Option<&Self>,
        to: &Target<'_>,
    ) -> Result<Option<(String, String)>, Status> {
        self.workspace = to.workspace.to_string();
        let Some(stored) = stored else {
            let created = to
                .services
                .create_client(to.request(self)?)
                .await?
                .into_inner();
            return Ok(Some((
                created.client.unwrap_or_default().id,
                created.secret,
            )));
        };
        allow::<v1::UpdateClientRequest>(to.call)?;
        if stored.login != self.login {
            return Err(fixed("login", "client"));
        }
        if stored.connector != self.connector {
            return Err(fixed("connector", "client"));
        }
        let update = v1::UpdateClientRequest {
            workspace: self.workspace,
            name: self.name,
            remove_credentials: stored.credentials.clone(),
            add_credentials: self.credentials,
            delete_labels: stored.labels.keys().cloned().collect(),
            labels: self.labels,
            remove_networks: stored.networks.clone(),
            add_networks: self.networks,
            min_lifetime_ms: Some(self.min_lifetime_ms),
            lifetime_ms: None,
            narrowings: self.narrowings,
        };
        to.services.update_client(to.request(update)?).await?;
        Ok(None)
    }
}
