//! Checks a requested route against its provider, and chooses its credential.
//!
//! The provider is a [`Draft`], so the same checks apply whether the route is set alone or in one
//! change with that provider.
//!
//! A route that names no credential gets the one that belongs to its *server*, the vendor or model
//! gateway that it calls. It is refused if that is not evident. A *declared* route comes from a file
//! of `evermint apply`.

use std::collections::BTreeSet;

use evermint_core::command::{Command, Kind, Refusal, SetRoute};
use evermint_core::destinations::{
    Choice, Draft, ForeignHost, NoChoice, ProviderDestinations, Supplied,
};
use evermint_core::id::{CredentialKey, Name, Position, Workspace};
use evermint_core::network::IpNetwork;
use evermint_core::profile::Auth;
use evermint_core::provider::{Provider, Route};
use evermint_core::suggest;
use evermint_core::upstream::RouteUpstream;
use evermint_proto::v1;

use crate::auth::caller::{Call, Permit};
use crate::auth::roles::Role;
use crate::bundle::encode;
use crate::error::{self, Error};
use crate::validate::{RequestValidator, entry};

/// A route to set.
pub(crate) struct NewRoute {
    pub(crate) name: Name,
    pub(crate) provider: Name,
    /// `None` leaves the choice to [`ProviderDestinations::choose_credential`].
    pub(crate) credential: Option<CredentialKey>,
    pub(crate) model: String,
    /// Time limit of one call; 0 leaves it to the sandbox.
    pub(crate) timeout_secs: u64,
    pub(crate) limit_models: bool,
    pub(crate) upstream: RouteUpstream,
    /// Whether it comes from a file, so that it is not written if it matches the stored route.
    pub(crate) is_declared: bool,
    /// The credentials whose values or sources the same files have.
    pub(crate) given: BTreeSet<CredentialKey>,
}

/// A route that has passed all checks.
#[derive(Default)]
pub(super) struct PlannedRoute {
    /// `None` if the stored route stays as it is.
    pub(super) route: Option<Route>,
    /// Why calls cannot use it yet.
    pub(super) problem: Option<String>,
    pub(super) warnings: Vec<String>,
    /// Whether it keeps a credential that an earlier release has guessed.
    pub(super) is_doubtful: bool,
    /// Whether it is a stopped route whose edit gives its credentials no host.
    pub(super) stays_stopped: bool,
}

impl NewRoute {
    /// Checks that the caller may set it.
    pub(crate) fn authorize(&self, call: &Call, workspace: &Workspace) -> Result<Permit, Error> {
        let permit = call.require(Role::Editor, workspace)?;
        if self.upstream.url.is_some() {
            call.require_new_destination(workspace, "a route with its own url")?;
        }
        Ok(permit)
    }

    /// Builds the route as it would be stored, and checks it. `draft` is its provider, with the
    /// routes that were planned so far. `supplied` is what the same change gives that provider.
    pub(super) fn plan(
        &self,
        draft: &Draft<'_>,
        supplied: &Supplied,
        http_networks: &[IpNetwork],
    ) -> Result<PlannedRoute, Error> {
        let provider = draft.provider();
        let destinations = draft.destinations();
        let old = draft.routes().iter().find(|old| old.name == self.name);
        let mut route = Route {
            workspace: provider.workspace.clone(),
            name: self.name.clone(),
            provider: provider.id,
            credential: self.credential.clone(),
            is_pinned: false,
            is_doubtful: false,
            model: self.model.clone(),
            timeout_secs: self.timeout_secs,
            limit_models: self.limit_models,
            upstream: self.upstream.clone(),
            version: 0,
            touched: Position::default(),
            set: String::new(),
        };

        let mut planned = PlannedRoute::default();
        if route.credential.is_none() {
            route.credential = match destinations.choose_credential(&route) {
                // The route keeps a credential that was stored with it: one that the cluster has
                // pinned, or one that a file merely omits.
                Ok(Choice::Kept(key))
                    if old.is_some_and(|old| {
                        old.is_pinned || (self.is_declared && old.credential.is_some())
                    }) =>
                {
                    Some(key)
                }
                Ok(Choice::Kept(key) | Choice::Evident(key)) => stored_key(&route, provider, key),
                Err(NoChoice::Ambiguous) => return Err(self.ambiguous_credential(provider)),
                Err(NoChoice::Empty) => None,
                Err(NoChoice::Unusable(error)) => {
                    planned.problem = Some(error.to_string());
                    None
                }
            };

            // A guess stays doubtful until the operator names the credential.
            route.is_doubtful = old
                .is_some_and(|old| old.is_doubtful && old.token(provider) == route.token(provider));
            planned.is_doubtful = route.is_doubtful;
        }

        // A missing upstream alone does not refuse the route. It is reported as the route's
        // problem.
        let resolved = destinations.planned_upstream(&route);
        if draft.has_profile()
            && let Err(error) = &resolved
        {
            planned.problem = Some(error.to_string());
        }
        let auth = resolved.unwrap_or_default().auth;
        check_upstream(&route.upstream, provider, &auth, http_networks)?;
        if route
            .credential
            .as_ref()
            .is_some_and(|key| !provider.credentials.contains(key))
        {
            return Err(Refusal::NotFound(Kind::Credential).into());
        }
        if draft.needs_url(&route, supplied) {
            return Err(missing_url(self, &route, provider, &destinations));
        }

        // A route that a file only repeats says nothing new about the server of an unchanged value.
        if self.is_declared && old.is_some_and(|old| is_same(old, &route)) {
            return Ok(planned);
        }

        // Nor does a stopped one that stays at its host, whatever else the file changes. Writing out
        // the provider's address is how an operator confirms it.
        let foreign = destinations.foreign_hosts(&route);
        let old = old.filter(|old| old.upstream.url.is_some() || route.upstream.url.is_none());
        let stopped = old.map_or_else(Vec::new, |old| destinations.foreign_hosts(old));
        let stays_stopped =
            |at: &ForeignHost| stopped.contains(at) && !supplied.values.contains(&at.key);
        planned.stays_stopped = self.is_declared && foreign.iter().any(stays_stopped);

        for ForeignHost { key, host } in &foreign {
            // The first route of a key names its server.
            let named = destinations.named_host(key);
            let is_first = named.is_none() && stopped.iter().all(|at| at.key != *key);
            if planned.stays_stopped || supplied.given.contains(key) || is_first {
                continue;
            }

            let own = named.unwrap_or_else(|| "another server".to_owned());
            if !self.names(key) {
                return Err(self.foreign_credential(key, &own, host));
            }
            // A file may have been written for an earlier key, and a header is easily repeated.
            if self.is_declared || route.has_in_header(key) {
                planned.warnings.push(format!(
                    "the stored {key} goes to {host}, although it is the key of {own}; if {host} \
                     is another server, give its own key"
                ));
            }
        }
        planned.route = Some(route);
        Ok(planned)
    }

    /// Whether the request names a credential, as the token or in a header.
    pub(super) fn names(&self, key: &CredentialKey) -> bool {
        self.credential.as_ref() == Some(key)
            || header_keys(&self.upstream).any(|named| named == key)
    }

    /// How this kind of request names a credential.
    fn credential_option(&self) -> &'static str {
        if self.is_declared {
            "credential_key:"
        } else {
            "--credential-key"
        }
    }

    fn ambiguous_credential(&self, provider: &Provider) -> Error {
        let keys = Vec::from_iter(provider.credentials.iter().map(CredentialKey::as_str));
        let or_url = if self.upstream.url.is_none() {
            ", and give that server's URL (--url)"
        } else {
            ""
        };
        let problem = format!(
            "is missing, and no credential is known to belong to the server of route {}; choose \
             one of {} with `{} KEY`{or_url}",
            self.name,
            keys.join(", "),
            self.credential_option()
        );
        error::invalid_field("credential_key", &problem)
    }

    fn foreign_credential(&self, key: &CredentialKey, own: &str, host: &str) -> Error {
        let problem = format!(
            "is missing, and route {} would send {key}, the key of {own}, to {host}. If it is valid \
             there, add `{} {key}`. If {host} is another server, give it a provider with its own key",
            self.name,
            self.credential_option()
        );
        error::invalid_field("credential_key", &problem)
    }
}

/// The credentials that a route sends in its own headers.
pub(super) fn header_keys(upstream: &RouteUpstream) -> impl Iterator<Item = &CredentialKey> {
    upstream
        .headers
        .values()
        .flat_map(|header| &header.credential)
}

/// The first credential that a route uses and its provider lacks.
pub(crate) fn missing_key<'a>(
    route: &'a Route,
    provider: &'a Provider,
) -> Option<&'a CredentialKey> {
    let mut keys = route
        .token(provider)
        .into_iter()
        .chain(header_keys(&route.upstream));
    keys.find(|key| !provider.credentials.contains(key))
}

fn is_same(old: &Route, new: &Route) -> bool {
    (&old.credential, &old.model, &old.upstream) == (&new.credential, &new.model, &new.upstream)
        && (old.timeout_secs, old.limit_models) == (new.timeout_secs, new.limit_models)
        && old.is_doubtful == new.is_doubtful
}

/// Checks the route's own URL against the replica's settings, and its headers against the
/// provider's credentials. `auth` says where calls carry the route's token.
fn check_upstream(
    upstream: &RouteUpstream,
    provider: &Provider,
    auth: &Auth,
    http_networks: &[IpNetwork],
) -> Result<(), Error> {
    let mut fields = RequestValidator::default();
    if let Some(url) = &upstream.url
        && let Err(problem) = url.check_plain_http(http_networks)
    {
        fields.problem("url", problem);
    }

    let token_header = match encode::auth(auth).place {
        Some(v1::auth::Place::Header(header)) => Some(header.name),
        Some(v1::auth::Place::Basic(_)) => Some("authorization".to_owned()),
        _ => None,
    };
    for (name, value) in &upstream.headers {
        if token_header.as_ref() == Some(name) {
            fields.problem(
                entry("headers", name),
                "already carries the route's token; choose that with --credential-key",
            );
        } else if value
            .credential
            .iter()
            .any(|key| !provider.credentials.contains(key))
        {
            // The unknown key is not repeated: it may be the secret itself.
            let known =
                Vec::from_iter(provider.credentials.iter().map(CredentialKey::as_str)).join(", ");
            let problem = format!(
                "names a credential that provider {} does not have (it has: {known}); add it \
                 with {}",
                provider.name,
                suggest!(
                    "provider update {} --add-credential KEY=@FILE",
                    provider.name
                )
                .in_workspace(&provider.workspace)
            );
            fields.problem(entry("headers", name), problem);
        }
    }
    fields.finish(|| Some(()))
}

pub(super) fn set_route_command(route: Route) -> Command {
    Command::SetRoute(SetRoute {
        workspace: route.workspace,
        name: route.name,
        provider: route.provider,
        credential: route.credential,
        is_doubtful: route.is_doubtful,
        model: route.model,
        timeout_secs: route.timeout_secs,
        limit_models: route.limit_models,
        upstream: route.upstream,
    })
}

/// The value of `Route::credential` for a chosen credential `key`, which the operator has not
/// named. It is `None` if `key` is the provider's first credential and the route has no URL or
/// headers of its own. The route then follows if that credential is exchanged for another.
fn stored_key(route: &Route, provider: &Provider, key: CredentialKey) -> Option<CredentialKey> {
    let is_implied =
        route.upstream == RouteUpstream::default() && provider.credentials.first() == Some(&key);
    (!is_implied).then_some(key)
}

/// The error for a route that [needs a URL](Draft::needs_url).
fn missing_url(
    request: &NewRoute,
    route: &Route,
    provider: &Provider,
    destinations: &ProviderDestinations<'_>,
) -> Error {
    let name = &route.name;
    let Ok(upstream) = destinations.planned_upstream(route) else {
        let problem = format!(
            "is missing, so route {name} would have no address; give its URL again (--url)"
        );
        return error::invalid_field("url", &problem);
    };

    let origin = Vec::from_iter(upstream.base_url.split('/').take(3)).join("/");
    let key = route.token(provider).map_or("KEY", CredentialKey::as_str);
    let confirmation = if request.is_declared {
        format!("`url: {origin}` and `credential_key: {key}`")
    } else {
        format!("--url {origin} --credential-key {key}")
    };
    let problem = format!(
        "is missing, so route {name} would send the key or the calls of another server to \
         {origin}; give that server's URL (--url), or confirm this address with {confirmation}"
    );
    error::invalid_field("url", &problem)
}
