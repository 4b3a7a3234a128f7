//! Reads and deletes objects that belong to a workspace and have a name.

use std::sync::Arc;

use evermint_core::client::OAuthClient;
use evermint_core::command::{Command, Kind};
use evermint_core::id::{Name, Workspace};
use evermint_core::kind::ProviderKind;
use evermint_core::provider::{Provider, Sandbox};
use evermint_core::state::State;
use evermint_core::suggest;
use evermint_proto::reason::Reason;

use super::page::Age;
use super::{Operations, Written};
use crate::auth::caller::{Call, Permit};
use crate::auth::roles::{Role, RoleTarget};
use crate::error::{self, Error};

/// An object that belongs to a workspace and has a name.
pub(crate) trait Object: Sized + 'static {
    const KIND: Kind;
    fn named<'a>(state: &'a State, workspace: &Workspace, name: &Name) -> Option<&'a Arc<Self>>;

    fn age(&self) -> Age;
}

impl Object for OAuthClient {
    const KIND: Kind = Kind::Client;

    fn named<'a>(state: &'a State, workspace: &Workspace, name: &Name) -> Option<&'a Arc<Self>> {
        state.client_named(workspace, name)
    }

    fn age(&self) -> Age {
        (self.created_at.0, self.id.0)
    }
}

impl Object for Provider {
    const KIND: Kind = Kind::Provider;

    fn named<'a>(state: &'a State, workspace: &Workspace, name: &Name) -> Option<&'a Arc<Self>> {
        // Connectors have their own methods.
        let found = state.provider_named(workspace, name);
        found.filter(|provider| provider.is_plain())
    }

    fn age(&self) -> Age {
        (self.created_at.0, self.id.0)
    }
}

impl Object for Sandbox {
    const KIND: Kind = Kind::Sandbox;

    fn named<'a>(state: &'a State, workspace: &Workspace, name: &Name) -> Option<&'a Arc<Self>> {
        state.sandbox_named(workspace, name)
    }

    fn age(&self) -> Age {
        (self.created_at.0, self.id.0)
    }
}

impl Operations {
    /// Finds an object by name, and returns it with the state that it is from.
    pub(crate) async fn get<T: Object>(
        &self,
        call: &Call,
        workspace: &Workspace,
        name: &Name,
        consistent: bool,
    ) -> Result<(Arc<State>, Arc<T>), Error> {
        call.require(Role::Reader, workspace)?;
        self.read_named(workspace, name, consistent).await
    }

    /// Like [`get`](Self::get), for a caller that is already authorized.
    pub(crate) async fn read_named<T: Object>(
        &self,
        workspace: &Workspace,
        name: &Name,
        consistent: bool,
    ) -> Result<(Arc<State>, Arc<T>), Error> {
        let mut state = self.replica.read(consistent).await?;
        if !consistent && T::named(&state, workspace, name).is_none() {
            // Another replica may have created it a moment ago.
            self.replica.try_catch_up().await;
            state = self.state();
        }
        let object = T::named(&state, workspace, name).cloned();
        let object = object.ok_or_else(|| missing(&state, T::KIND, workspace, name))?;
        Ok((state, object))
    }

    /// Proposes the command that deletes an object, unless `command` refuses. Returns whether the
    /// object existed.
    pub(crate) async fn delete<T: Object>(
        &self,
        permit: &Permit,
        workspace: &Workspace,
        name: &Name,
        command: impl Fn(&T) -> Result<Command, Error>,
    ) -> Result<Written<bool>, Error> {
        let look_up = |state: &State| Some(command(T::named(state, workspace, name)?));
        let command = self.replica.find(look_up).await?.transpose()?;
        self.propose_if_any(permit, command).await
    }

    /// Looks up a provider or a connector, which sandboxes and routes use alike.
    pub(crate) async fn find_source(
        &self,
        workspace: &Workspace,
        name: &Name,
    ) -> Result<Arc<Provider>, Error> {
        let look_up = |state: &State| state.provider_named(workspace, name).cloned();
        let found = self.replica.find(look_up).await?;
        found.ok_or_else(|| error::not_found(Kind::Provider, name))
    }

    /// Looks up the object that a write changes.
    pub(crate) async fn find<T: Object>(
        &self,
        workspace: &Workspace,
        name: &Name,
    ) -> Result<Arc<T>, Error> {
        let look_up = |state: &State| T::named(state, workspace, name).cloned();
        let found = self.replica.find(look_up).await?;
        found.ok_or_else(|| missing(&self.state(), T::KIND, workspace, name))
    }

    /// The newest state, for a caller who may list a workspace, or with `None` all.
    pub(crate) fn state_to_list(
        &self,
        call: &Call,
        workspace: Option<&Workspace>,
    ) -> Result<Arc<State>, Error> {
        call.require(
            Role::Reader,
            workspace.map_or(RoleTarget::Everywhere, RoleTarget::from),
        )?;
        Ok(self.state())
    }
}

/// The error for a name that no object of this kind has.
pub(crate) fn missing(state: &State, kind: Kind, workspace: &Workspace, name: &Name) -> Error {
    other_kind(state, kind, workspace, name).unwrap_or_else(|| error::not_found(kind, name))
}

/// Providers and connectors share one namespace. Returns a more helpful error if a request asks for
/// a provider by the name of a connector, or the other way round.
fn other_kind(state: &State, wanted: Kind, workspace: &Workspace, name: &Name) -> Option<Error> {
    let (found, command) = match (wanted, state.provider_named(workspace, name)?.record_kind()) {
        (Kind::Provider, ProviderKind::Connector(_)) => {
            (Kind::Connector, suggest!("connector get {}", name))
        }
        (Kind::Connector, ProviderKind::Plain) => {
            (Kind::Provider, suggest!("provider get {}", name))
        }
        _ => return None,
    };
    let message = format!(
        "{wanted} {name} not found; it is a {found}: see {}",
        command.in_workspace(workspace)
    );
    Some(error::new(Reason::NotFound, message))
}
