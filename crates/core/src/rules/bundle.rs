//! Collects the objects of the state from which a sandbox's *bundle*, its current tokens and
//! routes, is built.
//!
//! The gateway calls `inputs`, decrypts the tokens and encodes the bundle. It uses `Affected` to
//! find the bundles that it has to rebuild after a change. A bundle's *generation* is the newest
//! log position that changed one of its inputs. Clients compare generations with `SeenGeneration`,
//! so that a replica that is behind cannot give them an older bundle.

use std::collections::BTreeSet;
use std::sync::Arc;

use crate::attachment::Attachment;
use crate::credential::Credential;
use crate::derived;
use crate::id::{CredentialId, Name, Position, ProfileId, ProviderId, SandboxId, Workspace};
use crate::kind::ProviderKind;
use crate::profile::CustomProfile;
use crate::provider::{Provider, Route, Sandbox};
use crate::record::Key;
use crate::state::State;
use crate::time::UnixMs;

/// The objects that determine one sandbox's bundle.
#[derive(Clone, Debug)]
pub struct Inputs {
    /// The reader of the bundle.
    pub sandbox: Arc<Sandbox>,
    /// The newest log position that changed one of the objects. Never decreases for a sandbox.
    pub generation: Position,
    /// The routes of the attached providers, ordered by name.
    pub routes: Vec<RouteInput>,
    /// The attached providers in the order of attachment.
    pub attached: Vec<AttachedInput>,
}

/// A route and its provider.
#[derive(Clone, Debug)]
pub struct RouteInput {
    /// As stored in the state.
    pub route: Arc<Route>,
    /// The provider that the route points to.
    pub provider: Arc<Provider>,
    /// The provider's profile, if it was imported. Otherwise it is a built-in one, or there is
    /// none.
    pub profile: Option<Arc<CustomProfile>>,
    /// The credential of the route: the one it names, or the provider's first.
    pub credential: Option<Arc<Credential>>,
    /// The restrictions with which the provider is attached to the sandbox.
    pub attachment: Attachment,
}

/// An attached provider with its credentials.
#[derive(Clone, Debug)]
pub struct AttachedInput {
    /// As stored in the state. A connector also has the settings of the user's connection.
    pub provider: Arc<Provider>,
    /// The provider's profile, if it was imported. Otherwise it is a built-in one, or there is
    /// none.
    pub profile: Option<Arc<CustomProfile>>,
    /// The provider's credentials, ordered by key; with a narrowing, only the derived credential.
    /// For a connector, the credential of the user's connection, or the connector's template if the
    /// user has not connected.
    pub credentials: Vec<Arc<Credential>>,
    /// The restrictions with which the provider is attached to the sandbox.
    pub attachment: Attachment,
}

/// Collects the inputs of a sandbox's bundle. `None` if the sandbox does not exist.
pub fn inputs(state: &State, sandbox: SandboxId) -> Option<Inputs> {
    let sandbox = state.sandboxes.get(&sandbox)?;
    Some(inputs_of(state, Arc::clone(sandbox)))
}

/// Like [`inputs`], for a sandbox that need not be in the state.
pub fn inputs_of(state: &State, sandbox: Arc<Sandbox>) -> Inputs {
    let workspace = &sandbox.workspace;

    let from = (workspace.clone(), Name::least());
    let of_workspace = state.routes.range(from..);
    let of_workspace: Vec<&Arc<Route>> = of_workspace
        .take_while(|((w, _), _)| w == workspace)
        .map(|(_, route)| route)
        .collect();

    let routes: Vec<RouteInput> = of_workspace
        .iter()
        .filter(|route| sandbox.providers.contains(&route.provider))
        .filter_map(|route| RouteInput::collect(state, route))
        .map(|route| route.for_sandbox(state, &sandbox))
        .collect();

    let attached: Vec<AttachedInput> = sandbox
        .providers
        .iter()
        .filter_map(|id| state.providers.get(id))
        .map(|provider| {
            let attachment = sandbox.attachment(provider.id);
            let credentials = match provider.record_kind() {
                ProviderKind::Connector(_) => Vec::from_iter(
                    state
                        .credential_for(provider, sandbox.user.as_ref())
                        .cloned(),
                ),
                ProviderKind::Plain | ProviderKind::Connection(_) => {
                    derived::granted(state, provider, attachment.narrowed.as_ref())
                }
            };
            AttachedInput {
                provider: with_settings_of_user(state, provider, &sandbox),
                profile: custom_profile(state, provider),
                credentials,
                attachment,
            }
        })
        .collect();

    // A deleted route has no record any more, so the workspace remembers the position of the
    // deletion.
    let route_deleted_at = state.workspaces.get(workspace).map(|m| m.route_deleted);
    let generation = std::iter::once(sandbox.touched)
        .chain(route_deleted_at)
        .chain(attached.iter().flat_map(|a| {
            std::iter::once(a.provider.touched)
                .chain(a.profile.iter().map(|p| p.touched))
                .chain(a.credentials.iter().map(|c| c.touched))
        }))
        // Count all routes of the workspace: a route that moved to an unattached provider has
        // changed the bundle by leaving it.
        .chain(of_workspace.iter().map(|route| route.touched))
        .max()
        .unwrap_or_default();
    Inputs {
        sandbox,
        generation,
        routes,
        attached,
    }
}

impl RouteInput {
    /// Collects the objects of a route. `None` if its provider does not exist.
    pub fn collect(state: &State, route: &Arc<Route>) -> Option<Self> {
        let provider = state.providers.get(&route.provider)?.clone();
        let key = route
            .credential
            .as_ref()
            .or_else(|| provider.credentials.first());
        let credential = key.and_then(|key| {
            let id = CredentialId::new(provider.id, key);
            state.credentials.get(&id).cloned()
        });
        Some(Self {
            route: Arc::clone(route),
            profile: custom_profile(state, &provider),
            provider,
            credential,
            attachment: Attachment::default(),
        })
    }

    /// Adapts the route to a sandbox. For a connector, it uses the connection of the sandbox's
    /// user. With a narrowing, it uses the derived credential or none, but never the parent.
    fn for_sandbox(mut self, state: &State, sandbox: &Sandbox) -> Self {
        self.attachment = sandbox.attachment(self.provider.id);
        if self.provider.is_connector() && self.credential.is_some() {
            let user = sandbox.user.as_ref();
            self.credential = state.credential_for(&self.provider, user).cloned();
            self.provider = with_settings_of_user(state, &self.provider, sandbox);
        }
        if let Some(narrowed) = &self.attachment.narrowed {
            let uses_narrowed_credential = self
                .credential
                .iter()
                .any(|c| c.id.key == narrowed.key.base());
            let child = derived::used(state, self.provider.id, narrowed);
            self.credential = child.filter(|_| uses_narrowed_credential).cloned();
        }
        self
    }
}

impl Inputs {
    /// The attached providers.
    pub fn providers(&self) -> impl Iterator<Item = &Arc<Provider>> {
        self.attached.iter().map(|a| &a.provider)
    }

    /// The credentials of the attached providers.
    pub fn credentials(&self) -> impl Iterator<Item = &Arc<Credential>> {
        self.attached.iter().flat_map(|a| &a.credentials)
    }

    /// The next expiry of a value that is valid at `now`.
    pub fn next_expiry(&self, now: UnixMs) -> Option<UnixMs> {
        self.credentials()
            .filter_map(|c| c.value.as_ref()?.expires_at)
            .filter(|end| *end > now)
            .min()
    }
}

/// For a connector, a copy that includes the settings from the login of the sandbox's user, such as
/// a tenant. Any other provider is returned unchanged.
fn with_settings_of_user(
    state: &State,
    provider: &Arc<Provider>,
    sandbox: &Sandbox,
) -> Arc<Provider> {
    let user = sandbox.user.as_ref();
    let connection = user.and_then(|user| state.connection(provider.id, user));
    let settings = connection.map(|connection| connection.user_settings());
    let Some(settings) = settings.filter(|settings| !settings.is_empty()) else {
        return Arc::clone(provider);
    };
    let mut merged = provider.as_ref().clone();
    merged.config.extend(settings);
    Arc::new(merged)
}

fn custom_profile(state: &State, provider: &Provider) -> Option<Arc<CustomProfile>> {
    if state.profiles.is_empty() {
        return None;
    }
    let id = ProfileId::new(provider.kind.as_str()).ok()?;
    state.custom_profile(&provider.workspace, &id).cloned()
}

/// The changed objects of some log entries that can affect bundles.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Affected {
    providers: BTreeSet<ProviderId>,
    workspaces: BTreeSet<Workspace>,
    sandboxes: BTreeSet<SandboxId>,
    profiles: BTreeSet<ProfileId>,
}

impl Affected {
    /// Collects the objects that bundles depend on from `touched`, the keys of the changed records.
    pub fn by<'a>(touched: impl IntoIterator<Item = &'a Key>) -> Self {
        let mut affected = Self::default();
        for key in touched {
            match key {
                Key::Provider(id) => affected.providers.insert(*id),
                Key::Credential(id) => affected.providers.insert(id.provider),
                Key::Route(name, _) | Key::Workspace(name) => {
                    affected.workspaces.insert(name.clone())
                }
                Key::Sandbox(id) => affected.sandboxes.insert(*id),
                Key::Profile(_, id) => affected.profiles.insert(id.clone()),
                Key::Meta
                | Key::DataKey(_)
                | Key::Replica(_)
                | Key::Shard(_)
                | Key::Audit(_)
                | Key::Answer(_)
                | Key::SigningKey(_)
                | Key::Issuer
                | Key::ClusterCa
                | Key::Webhook(_)
                | Key::WebhookEvent(..)
                | Key::JoinToken(_)
                | Key::Revocation(_)
                | Key::Client(_)
                | Key::Login(_)
                | Key::Person(_)
                | Key::RetiredTokens(..)
                | Key::Idempotency(_) => continue,
            };
        }
        affected
    }

    /// Whether no bundle can be affected.
    pub fn is_empty(&self) -> bool {
        *self == Self::default()
    }

    /// The changed providers and sandboxes. `None` if a route or a profile has changed too, because
    /// that can affect any bundle, so all of them have to be checked.
    pub fn objects(&self) -> Option<(&BTreeSet<ProviderId>, &BTreeSet<SandboxId>)> {
        let is_wide = !self.workspaces.is_empty() || !self.profiles.is_empty();
        (!is_wide).then_some((&self.providers, &self.sandboxes))
    }

    fn is_profile_of(&self, provider: &Provider) -> bool {
        // The workspace is not checked: rebuilding an unaffected bundle gives the same result.
        self.profiles
            .iter()
            .any(|id| id.as_str() == provider.kind.as_str())
    }

    /// Whether the bundle built from `inputs` may have changed.
    pub fn concerns(&self, inputs: &Inputs) -> bool {
        self.sandboxes.contains(&inputs.sandbox.id)
            || self.workspaces.contains(&inputs.sandbox.workspace)
            || inputs.providers().any(|p| self.providers.contains(&p.id))
            || inputs
                .credentials()
                .any(|c| self.providers.contains(&c.id.provider))
            || inputs.providers().any(|p| self.is_profile_of(p))
    }
}

/// The newest bundle generation that a client has seen.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct SeenGeneration {
    newest: Option<Position>,
}

/// The bundle is older than one that the client has already seen.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
#[error("bundle generation {given} is older than {seen}, which was already seen")]
pub struct OlderBundle {
    /// The generation of the rejected bundle.
    pub given: Position,
    /// The newest generation seen.
    pub seen: Position,
}

impl SeenGeneration {
    /// The `min_generation` for the next request.
    pub fn newest(&self) -> Option<Position> {
        self.newest
    }

    /// Records the generation of a bundle.
    ///
    /// # Errors
    /// [`OlderBundle`] if the bundle must not be used.
    pub fn accept(&mut self, given: Position) -> Result<(), OlderBundle> {
        match self.newest {
            Some(seen) if given < seen => Err(OlderBundle { given, seen }),
            _ => {
                self.newest = Some(given);
                Ok(())
            }
        }
    }
}
