//! Chooses the credential of a route for which the operator has named none.
//!
//! The [parent module](super) explains the terms.

use super::{ModelApi, ProviderDestinations};
use crate::id::CredentialKey;
use crate::profile::route::NoUpstream;
use crate::provider::Route;

/// The credential for a route.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Choice {
    /// The route had it before.
    Kept(CredentialKey),
    /// It is the only one, or it belongs to the route's server.
    Evident(CredentialKey),
}

/// Why no credential was chosen for a route.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum NoChoice {
    /// The provider has none yet.
    Empty,
    /// Several could be meant, so the operator has to name one.
    Ambiguous,
    /// Calls cannot use any of them.
    Unusable(NoUpstream),
}

impl<'a> ProviderDestinations<'a> {
    /// Chooses the credential for `new`, which replaces any route of its name. The first rule that
    /// applies decides:
    ///
    /// 1. An edited route keeps its credential if it stays at that credential's server.
    /// 2. The provider's only credential.
    /// 3. Among the credentials of the route's server, the one that the type declares or mints.
    /// 4. One for which a route or `server.KEY` names that server, or else the only one there.
    ///
    /// # Errors
    /// If none applies.
    pub fn choose_credential(&self, new: &Route) -> Result<Choice, NoChoice> {
        let default = self.default_credential(new)?;
        let mut keys = Vec::from_iter(&self.provider.credentials);
        keys.retain(|key| self.can_be_token(key, new));
        let mut here = keys.clone();
        here.retain(|key| self.is_at_server_of(key, new));

        if let Some(old) = self.route(&new.name).map(|routed| routed.route)
            && let Some(key) = old.token(self.provider)
            && self.provider.credentials.contains(key)
            && !new.has_in_header(key)
        {
            let is_unmoved = old.upstream.url == new.upstream.url && here.is_empty();
            if is_unmoved || self.is_at_server_of(key, new) || self.api_of(new, key).is_none() {
                return Ok(Choice::Kept(key.clone()));
            }

            // An omitted URL does not ask for the key of another server.
            if new.upstream.url.is_none() && keys.len() > 1 {
                return Err(NoChoice::Ambiguous);
            }
        }

        let is_usual =
            self.declaration(&default).is_some() || self.refreshes.contains_key(&default);
        let is_here = here.contains(&&default) || self.api_of(new, &default).is_none();
        let named = here.iter().find(|key| !self.own_apis(key).is_empty());
        let key = match (keys.as_slice(), named, here.as_slice()) {
            ([], ..) => &default,
            ([only], ..) => *only,
            _ if is_usual && is_here => &default,
            (_, Some(key), _) | (_, None, [key]) => *key,
            _ => return Err(NoChoice::Ambiguous),
        };
        Ok(Choice::Evident(key.clone()))
    }

    /// The credential that takes over a route when its own is removed: the only one of `remaining`
    /// that belongs to the route's server.
    pub fn successor<'k>(
        &self,
        route: &Route,
        remaining: &'k [CredentialKey],
    ) -> Option<&'k CredentialKey> {
        let mut fitting = remaining.iter().filter(|key| {
            // At the vendor's common API, it needs a name that the profile declares, because a
            // provider of the vendor's type can hold anybody's key.
            let is_related = self.api_of(route, key).is_some_and(|api| {
                self.is_customer_specific(key, &api) || self.declaration(key).is_some()
            });
            is_related && self.can_be_token(key, route) && self.is_at_server_of(key, route)
        });
        let first = fitting.next()?;
        fitting.next().is_none().then_some(first)
    }

    /// The credential that the profile prefers. Otherwise, a minted one if the route has its own
    /// URL or headers, or else the first.
    fn default_credential(&self, route: &Route) -> Result<CredentialKey, NoChoice> {
        // A credential with a header of its own is the route's token only if there is no other.
        let mut candidates = self.provider.clone();
        if !candidates
            .credentials
            .iter()
            .all(|key| route.has_in_header(key))
        {
            candidates
                .credentials
                .retain(|key| !route.has_in_header(key));
        }

        let mut chosen = match self.profile {
            Some(profile) => profile
                .credential_of_calls(&candidates)
                .map_err(NoChoice::Unusable)?,
            None => None,
        };
        if chosen.is_none() && !crate::encoding::is_default(&route.upstream) {
            chosen = candidates
                .credentials
                .iter()
                .find(|key| self.refreshes.contains_key(*key));
        }
        chosen
            .or(candidates.credentials.first())
            .cloned()
            .ok_or(NoChoice::Empty)
    }

    /// Whether `route` leads to the server of `key`. An Azure key that may go to any resource is
    /// known at none.
    fn is_at_server_of(&self, key: &CredentialKey, route: &Route) -> bool {
        let server = self.server_of(key);
        self.api_of(route, key).is_some_and(|api| {
            let is_unknown = self.is_assumed(key) && self.has_own_hosts(key, api.addresses.first());
            !is_unknown && self.foreign_address(&server, &api).is_none()
        })
    }

    /// Whether an API is a gateway or the customer's own host, and not common to all customers.
    pub(super) fn is_customer_specific(&self, key: &CredentialKey, api: &ModelApi) -> bool {
        api.is_gateway || self.vendor.is_empty() || self.has_own_hosts(key, api.addresses.first())
    }

    /// Whether a credential could be the main one of `route`. It cannot if a route sends it in a
    /// header of its own, or if it only signs requests.
    fn can_be_token(&self, key: &CredentialKey, route: &Route) -> bool {
        // The first key of a route is its token, and any further ones are in its headers.
        let is_in_header = route.has_in_header(key)
            || self
                .routes_with(key)
                .any(|other| other.keys.first() != Some(key));
        !is_in_header && !self.only_signs(key)
    }

    /// The API to which `route` would lead with `token` as its credential.
    fn api_of(&self, route: &Route, token: &CredentialKey) -> Option<ModelApi> {
        self.routed(route, Some(token)).api
    }
}
