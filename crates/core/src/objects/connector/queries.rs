//! Read-only queries about connectors and connections, for `apply`, the actors and the gateway.
//!
//! A connection is *wanted* if a reader should cause a mint, because its token is missing or due for
//! replacement.

use std::collections::BTreeMap;
use std::ops::Bound;
use std::sync::Arc;
use std::time::Duration;

use super::{LOGIN_SCOPE, MissingGrant, Usage, UserId, login};
use crate::client::OAuthClient;
use crate::credential::{Credential, Phase, Refresh, RefreshConfig, Verdict};
use crate::doubt;
use crate::granted::ids_match;
use crate::id::{CredentialId, CredentialKey, Position, ProfileId, ProviderId, SandboxId};
use crate::profile::login::setting;
use crate::provider::{Provider, Sandbox};
use crate::state::State;
use crate::time::{UnixMs, millis};

/// Readers cause no mint within this time after the previous one, however short the token's
/// lifetime is.
const DEMAND_GAP: Duration = Duration::from_secs(1);

impl Provider {
    /// The settings of a connection: the user's tenant, and the values that the login has found.
    /// Connections from before feature level 4 have them in `config`.
    pub fn user_settings(&self) -> BTreeMap<String, String> {
        let compact = self
            .connection
            .as_ref()
            .and_then(|connection| connection.settings.clone());
        compact.map_or_else(|| self.config.clone(), Into::into)
    }

    /// Whether it is a connector whose connections are its users' own API keys.
    pub fn takes_user_keys(&self) -> bool {
        self.user_key().is_some()
    }

    /// The variable of the API keys that the users of a connector store.
    pub(crate) fn user_key(&self) -> Option<&CredentialKey> {
        self.connector.as_ref()?.user_key.as_ref()
    }

    /// The user of a connection.
    pub fn user(&self) -> Option<&UserId> {
        self.connection.as_ref().map(|connection| &connection.user)
    }
}

impl OAuthClient {
    /// The connector whose users' tokens this client reads, if its first binding is a connector.
    pub fn connector<'a>(&self, state: &'a State) -> Option<&'a Arc<Provider>> {
        let bound = state
            .providers
            .get(&self.config.credentials.first()?.provider);
        bound.filter(|provider| provider.is_connector())
    }
}

impl RefreshConfig {
    pub(crate) fn client_id(&self) -> Option<&String> {
        self.material.get("client_id")
    }

    /// This configuration of a connection, updated from its connector's current `template`. The
    /// token endpoint and the scopes stay those of the user's login.
    #[must_use]
    pub fn following(&self, template: &Self) -> Self {
        // A grant belongs to its client, even after the connector has registered another one.
        if self.client_id() != template.client_id() {
            return self.clone();
        }

        let mut config = Self {
            material: template.material.clone(),
            material_ends: BTreeMap::new(),
            replay: template.replay,
            timing: template.timing,
            ..self.clone()
        };
        if self.token_url == template.token_url && template.revocation != self.revocation {
            config.revoke_as(template);
        }

        // Put the scopes of the user's login back in place of the template's.
        config.material.remove(LOGIN_SCOPE);
        let scope = self.material.get_key_value(LOGIN_SCOPE);
        let scope = scope.map(|(name, scope)| (name.clone(), scope.clone()));
        config.material.extend(scope);
        config
    }
}

impl Refresh {
    /// The connector of a user's grant.
    pub fn connector(&self) -> Option<ProviderId> {
        match self.usage.as_deref()? {
            Usage::Connection { connector, .. } => Some(*connector),
            Usage::Template => None,
        }
    }

    /// Whether its next mint exchanges the code of a hosted login.
    pub fn is_logging_in(&self) -> bool {
        self.material.contains_key(login::LOGIN_VALUES)
    }
}

impl Credential {
    /// The connector, if it is the credential of a connection.
    pub fn connector(&self) -> Option<ProviderId> {
        self.refresh.as_ref()?.connector()
    }

    /// Whether it is a connection that holds its user's own API key.
    pub fn is_user_key(&self) -> bool {
        self.refresh.as_ref().is_some_and(|refresh| {
            refresh.connector().is_some() && refresh.config.strategy.is_pushed()
        })
    }

    /// Whether it is a connection that has no live token because nobody has asked for one.
    pub fn is_idle(&self, now: UnixMs) -> bool {
        let is_resting = self.refresh.as_ref().is_some_and(|refresh| {
            refresh.failures() == 0 && !refresh.health().is_final && now < refresh.due_at()
        });
        is_resting
            && self.is_connection()
            && self.phase == Phase::Idle
            && self.value.iter().all(|value| value.is_expired(now))
    }

    /// The time from which a read causes the next mint to run ahead of its schedule. This applies
    /// to connections, and to any credential whose last mint has failed. `None` for other
    /// credentials, and if the mint is due before that time anyway.
    pub fn wanted_from(&self, state: &State) -> Option<UnixMs> {
        let refresh = self.refresh.as_ref()?;
        if self.phase != Phase::Idle || refresh.health().is_final || self.waits_for_request() {
            return None;
        }

        let from = if refresh.failures() > 0 {
            self.retry_wanted_from()?
        } else if self.is_connection() && !self.is_user_key() {
            self.replacement_wanted_from(state, refresh)
        } else {
            return None;
        };
        (from < refresh.due_at()).then_some(from)
    }

    /// When the token of a connection is due for replacement by the rules for an ordinary provider.
    /// Without a token, that is immediately.
    fn replacement_wanted_from(&self, state: &State, refresh: &Refresh) -> UnixMs {
        let Some(value) = &self.value else {
            return UnixMs(0);
        };

        let lifetime = value.expires_at.map(|end| end.since(value.issued_at));
        let lifetime = millis(lifetime.unwrap_or_default());
        let after =
            doubt::due_after_ms(state, &refresh.config, &self.id, self.generation, lifetime);
        value.issued_at + Duration::from_millis(after).max(DEMAND_GAP)
    }

    /// Whether a read at `now` has to bring the next mint forward.
    pub fn is_wanted_at(&self, state: &State, now: UnixMs) -> bool {
        self.wanted_from(state).is_some_and(|from| from <= now)
            && self.refresh.iter().all(|refresh| now < refresh.due_at())
    }

    /// Whether it is a connection whose next mint nobody has asked for. The result is meaningful
    /// only once the cluster has [`FairQueues`](crate::version::Feature::FairQueues).
    pub fn is_keep_alive(&self) -> bool {
        self.is_routine_refresh() && self.refresh.iter().all(|refresh| !refresh.is_wanted())
    }

    /// Whether it is a connection whose next mint only replaces its token: it settles no login, no
    /// change and no lost mint.
    pub fn is_routine_refresh(&self) -> bool {
        self.refresh.as_ref().is_some_and(|refresh| {
            refresh.connector().is_some()
                && !self.is_user_key()
                && self.phase == Phase::Idle
                && !refresh.health().is_final
                && refresh.lost.is_none()
                && !refresh.is_logging_in()
                && self.pending_change().is_none()
        })
    }

    /// Why the user has to log in before a reader can get a token; `None` if no login is needed.
    /// The access token of a refused grant is not served, because the issuer has usually revoked it
    /// with the grant.
    pub fn missing_grant(&self, now: UnixMs) -> Option<MissingGrant> {
        if self.is_template() {
            return Some(MissingGrant::Missing);
        }
        let refresh = self.refresh.as_ref().filter(|r| r.connector().is_some())?;
        let has_ended = match refresh.health().verdict {
            // A restore has stopped the refresh. The current token is served until it expires, and
            // a new login that is on trial may still bring another one.
            _ if refresh.is_restored() => {
                refresh.trial().is_none() && self.value.iter().all(|value| value.is_expired(now))
            }
            Verdict::NeedsReauthorization => true,
            // The authorization code will expire before an operator can correct the connector.
            Verdict::Misconfigured => refresh.is_logging_in(),
            _ => false,
        };
        has_ended.then_some(MissingGrant::Ended)
    }

    /// Like [`missing_grant`](Self::missing_grant), for a reader in `sandbox`.
    pub fn missing_grant_in(&self, sandbox: &Sandbox, now: UnixMs) -> Option<MissingGrant> {
        let kept = self.connector().and_then(|id| sandbox.accounts.get(&id));
        match kept.zip(self.account()) {
            Some((kept, current)) if !ids_match(kept, current) => Some(MissingGrant::OtherAccount),
            _ => self.missing_grant(now),
        }
    }

    /// The issuer's id of the account that has logged in, if it has named one.
    pub(crate) fn account(&self) -> Option<&str> {
        self.refresh.as_ref()?.account()
    }

    /// Whether it is a connection that has never had a grant, because the issuer refused its first
    /// login.
    pub fn is_failed_login(&self) -> bool {
        let is_refused = self.refresh.as_ref().is_some_and(|refresh| {
            refresh.is_logging_in()
                && refresh.trial().is_none()
                && matches!(
                    refresh.health().verdict,
                    Verdict::NeedsReauthorization | Verdict::Misconfigured
                )
        });
        is_refused && self.is_connection() && self.generation.0 == 0 && self.phase == Phase::Idle
    }

    /// Whether a mint has exchanged the code of a hosted login since `before`, an earlier version
    /// of this credential.
    pub fn has_logged_in_since(&self, before: &Self) -> bool {
        // The current refresh as it was before the mint. It may have been a trial then.
        let minting = self.refresh.as_ref();
        let minting = minting.and_then(|refresh| before.refresh_of(refresh.epoch));
        self.generation > before.generation && minting.is_some_and(Refresh::is_logging_in)
    }
}

impl State {
    /// Whether Evermint has registered the OAuth client of a provider or connector by itself.
    pub fn has_dynamic_client(&self, id: ProviderId) -> bool {
        let provider = self.providers.get(&id);
        let registration = provider.and_then(|provider| provider.config.get(setting::REGISTRATION));
        registration.is_some_and(|kind| kind == setting::DYNAMIC)
    }

    /// Whether a connection's grant belongs to a client that its connector has replaced.
    pub fn has_former_client(&self, connection: &Credential) -> bool {
        fn client(credential: &Credential) -> Option<&String> {
            credential.refresh.as_ref()?.config.client_id()
        }
        self.template_of(connection)
            .is_some_and(|template| client(template) != client(connection))
    }

    /// The connection of a user.
    pub fn connection(&self, connector: ProviderId, user: &UserId) -> Option<&Arc<Provider>> {
        let id = self.connections.get(&(connector, user.clone()))?;
        self.providers.get(id)
    }

    /// The connections of a connector, ordered by user id and starting at `from`. An empty `from`
    /// returns all of them.
    pub fn connections_of<'a>(
        &'a self,
        connector: ProviderId,
        from: &str,
    ) -> impl Iterator<Item = &'a Arc<Provider>> + use<'a> {
        let first = Bound::Included((connector, UserId(from.into())));
        let rest = self.connections.range((first, Bound::Unbounded));
        rest.take_while(move |((owner, _), _)| *owner == connector)
            .filter_map(move |(_, id)| self.providers.get(id))
    }

    /// A connector with users' own keys that got its first key, new settings or a new profile after
    /// `position`. An earlier check that a change keeps those keys at their server is outdated.
    pub fn key_connector_changed_after(&self, position: Position) -> Option<&Arc<Provider>> {
        self.connectors()
            .filter(|c| c.takes_user_keys())
            .find(|connector| {
                let mut keys = self.connections_of(connector.id, "").peekable();
                if keys.peek().is_none() {
                    return false;
                }

                let profile = ProfileId::new(connector.kind.as_str())
                    .ok()
                    .and_then(|id| self.custom_profile(&connector.workspace, &id));
                connector.touched > position
                    || profile.is_some_and(|profile| profile.touched > position)
                    || keys.all(|key| key.touched > position)
            })
    }

    /// The number of connections of all connectors.
    pub fn connection_count(&self) -> usize {
        self.connections.len()
    }

    /// The one credential of a connector or a connection.
    pub fn sole_credential(&self, provider: &Provider) -> Option<&Arc<Credential>> {
        let key = provider.credentials.first()?;
        self.credentials.get(&CredentialId::new(provider.id, key))
    }

    /// The template of the connector to which a connection's credential belongs.
    pub fn template_of(&self, credential: &Credential) -> Option<&Arc<Credential>> {
        let id = CredentialId::new(credential.connector()?, &credential.id.key);
        self.credentials.get(&id)
    }

    /// The refresh of the connector's template, if `refresh` is that of a connection.
    pub(crate) fn template_for(&self, refresh: &Refresh) -> Option<&Refresh> {
        let connector = self.providers.get(&refresh.connector()?)?;
        self.sole_credential(connector)?.refresh.as_ref()
    }

    /// The credential that a reader for `user` gets from a connector: the template if there is no
    /// connection.
    pub fn credential_for(
        &self,
        connector: &Provider,
        user: Option<&UserId>,
    ) -> Option<&Arc<Credential>> {
        let connection = user.and_then(|user| self.connection(connector.id, user));
        self.sole_credential(connection.map_or(connector, Arc::as_ref))
    }

    /// The sandboxes of all workspaces that have this user.
    pub fn sandboxes_of(&self, user: &UserId) -> impl Iterator<Item = &Arc<Sandbox>> + use<'_> {
        let ids = (user.clone(), SandboxId(0))..=(user.clone(), SandboxId(u128::MAX));
        let entries = self.sandboxes_by_user.range(ids);
        entries.filter_map(|(_, id)| self.sandboxes.get(id))
    }

    /// The number of connections that a change of their connector has yet to reach; `None` if no
    /// change is under way.
    pub fn connections_to_reschedule(&self, connector: ProviderId) -> Option<u64> {
        let examined = self.meta.reschedules.get(&connector)?.examined;
        Some(self.connection_count_of(connector).saturating_sub(examined))
    }

    /// The credentials of the connections that a sandbox uses.
    pub fn connections_in<'a>(
        &'a self,
        sandbox: &'a Sandbox,
    ) -> impl Iterator<Item = &'a Arc<Credential>> {
        sandbox.providers.iter().filter_map(move |connector| {
            self.sole_credential(self.connection(*connector, sandbox.user.as_ref()?)?)
        })
    }
}
