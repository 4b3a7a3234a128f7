//! Backends: [clients](crate::client) for an application's server. A backend creates sandboxes for
//! the application's users and attaches providers to them, but cannot read a token itself.
//!
//! An ordinary client lists the providers that it may read in `ClientConfig::credentials`. A
//! backend lists those that it may attach in a separate field. No code that serves tokens looks at
//! that field, so none can mistake a backend for a client that reads.

use serde::{Deserialize, Serialize};

use crate::client::OAuthClient;
use crate::command::{Kind, Refusal};
use crate::id::ProviderId;
use crate::labels::{self, Labels};
use crate::provider::{Provider, Sandbox};
use crate::state::State;

/// What a backend may attach to its sandboxes.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Backend {
    /// The providers and connectors that it may attach. It also manages the login links and the
    /// connections of these connectors.
    pub providers: Vec<ProviderId>,
    /// If not empty, it may also attach the providers that have all of these labels.
    pub labels: Labels,
}

impl Backend {
    /// Whether the backend may attach `provider`. The caller checks the workspace.
    pub fn may_attach(&self, provider: &Provider) -> bool {
        // A connector has to be named, because it gives access to the accounts of all its users.
        let is_selected = provider.is_plain()
            && !self.labels.is_empty()
            && labels::has_all(&provider.labels, &self.labels);
        is_selected || self.providers.contains(&provider.id)
    }
}

impl OAuthClient {
    /// Whether this client is the backend that created `sandbox`.
    pub fn owns(&self, sandbox: &Sandbox) -> bool {
        sandbox.backend == Some(self.id)
    }
}

impl State {
    /// Checks that the sandbox's backend, if it has one, may use `provider`.
    ///
    /// The check applies even if an operator with the editor role attaches the provider. A backend
    /// chooses the names of its sandboxes, so it could take the name of one to which an editor's
    /// script is about to attach a provider.
    ///
    /// # Errors
    /// [`Refusal::NotAttachable`], or [`Refusal::NotFound`] if the backend was deleted.
    pub fn check_backend_may_attach(
        &self,
        sandbox: &Sandbox,
        provider: &Provider,
    ) -> Result<(), Refusal> {
        let Some(id) = sandbox.backend else {
            return Ok(());
        };
        let client = self.clients.get(&id);
        let client = client.ok_or(Refusal::NotFound(Kind::Client))?;

        match &client.config.backend {
            Some(backend) if backend.may_attach(provider) => Ok(()),
            Some(_) | None => Err(Refusal::NotAttachable {
                backend: client.name.clone(),
                provider: provider.name.clone(),
            }),
        }
    }

    /// Whether the backend that created `sandbox` was deleted. The sandbox then gets no more
    /// tokens, and is deleted like an expired one.
    pub fn is_orphaned(&self, sandbox: &Sandbox) -> bool {
        sandbox
            .backend
            .is_some_and(|backend| !self.clients.contains_key(&backend))
    }
}
