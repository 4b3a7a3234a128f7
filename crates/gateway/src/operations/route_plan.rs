//! Checks a requested route against its provider, and chooses its credential.
//!
//! The provider is a [`Draft`], so the same checks apply whether the route is set alone or in one
//! change with that provider.
//!
//! If a route names no credential, one is chosen by its *server*: the vendor or model gateway that
//! the credential belongs to. A choice is *doubtful* if every candidate seems to belong to another
//! server than the route calls. A *declared* route comes from a file of `evermint apply`.

use evermint_core::command::{Command, Kind, Refusal, SetRoute};
use evermint_core::destinations::{
    ALLOW_VENDOR_HOSTS, Choice, Draft, ForeignHost, NoChoice, ProviderDestinations, Supplied,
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
    /// Whether a [doubtful](Choice::Doubtful) choice is an error instead of a warning.
    pub(crate) refuses_doubt: bool,
    /// Whether it comes from a file, so that it is not written if it matches the stored route.
    pub(crate) is_declared: bool,
}

/// A route that has passed all checks.
#[derive(Default)]
pub(super) struct PlannedRoute {
    /// `None` if the stored route stays as it is.
    pub(super) route: Option<Route>,
    /// Why calls cannot use it yet.
    pub(super) problem: Option<String>,
    pub(super) warnings: Vec<String>,
    /// Whether it may have the credential of another server.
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
                Ok(Choice::Kept(key)) if self.restarts(&key, &route, old, &destinations) => {
                    Some(self.restart_with(key, &route, draft)?)
                }
                Ok(choice) => self.accept(choice, &route, old, provider, &mut planned)?,
                Err(NoChoice::Empty) => None,
                Err(NoChoice::Unusable(error)) => {
                    planned.problem = Some(error.to_string());
                    None
                }
            };

            // A guess stays doubtful until the operator names the credential, also if the route is
            // edited meanwhile.
            let keeps_doubt = old
                .is_some_and(|old| old.is_doubtful && old.token(provider) == route.token(provider));
            route.is_doubtful = draft.stores_servers() && (planned.is_doubtful || keeps_doubt);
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
        if draft.needs_url(&route, planned.is_doubtful, supplied) {
            return Err(missing_url(self, &route, provider, &destinations));
        }

        // A route that a file only repeats says nothing new about the server of an unchanged value.
        if self.is_declared && old.is_some_and(|old| is_same(old, &route)) {
            return Ok(planned);
        }

        let conflicts = repeated_conflicts(&route, old, &destinations);
        if self.is_declared {
            // Nor does a stopped one that stays at its host, whatever else the file changes.
            planned.stays_stopped = (conflicts.iter()).any(|at| !supplied.values.contains(&at.key));
            if !(planned.stays_stopped || planned.is_doubtful) {
                let warnings = contradictions(&route, &destinations, supplied);
                planned.warnings.extend(warnings);
            }
        } else {
            let is_confirmed = |at: &&ForeignHost| self.credential.as_ref() == Some(&at.key);
            for ForeignHost { key, host } in conflicts.iter().filter(|at| !is_confirmed(at)) {
                planned.warnings.push(format!(
                    "{key} came with another server, and now goes to {host} too; if it is not \
                     valid there, delete route {} and replace the key",
                    self.name
                ));
            }
        }
        planned.route = Some(route);
        Ok(planned)
    }

    /// Whether a command sets a route again at the host at which it has stopped because of `key`.
    fn restarts(
        &self,
        key: &CredentialKey,
        route: &Route,
        old: Option<&Route>,
        destinations: &ProviderDestinations<'_>,
    ) -> bool {
        let with_key = Route {
            credential: Some(key.clone()),
            ..route.clone()
        };
        let conflicts = repeated_conflicts(&with_key, old, destinations);
        !self.is_declared
            && route.upstream.url.is_some()
            && conflicts.iter().any(|at| at.key == *key)
    }

    /// The credential for a route that a command [restarts](Self::restarts) without naming one. Its
    /// present credential is `key`.
    fn restart_with(
        &self,
        key: CredentialKey,
        route: &Route,
        draft: &Draft<'_>,
    ) -> Result<CredentialKey, Error> {
        if let Some(other) = draft.destinations().other_credential_for(route, &key) {
            return Ok(other.clone());
        }
        if self.refuses_doubt {
            return Err(missing_credential(route, draft.provider(), &key));
        }
        Ok(key)
    }

    /// The credential that is stored for `choice`. `old` is the provider's route of the same name.
    fn accept(
        &self,
        choice: Choice,
        route: &Route,
        old: Option<&Route>,
        provider: &Provider,
        planned: &mut PlannedRoute,
    ) -> Result<Option<CredentialKey>, Error> {
        let name = &self.name;
        let key = match choice {
            // The route keeps a credential that was stored with it: one that the cluster has
            // pinned, or one that a file merely omits.
            Choice::Kept(key)
                if old.is_some_and(|old| {
                    old.is_pinned || (self.is_declared && old.credential.is_some())
                }) =>
            {
                return Ok(Some(key));
            }
            Choice::Kept(key) | Choice::Evident(key) => key,
            Choice::Guessed(key) => {
                planned.warnings.push(format!(
                    "route {name} sends {key}; if another credential of provider {} belongs to its \
                     server, set the route again with --credential-key",
                    provider.name
                ));
                key
            }
            Choice::Doubtful { foreign, .. } if self.refuses_doubt => {
                return Err(missing_credential(route, provider, &foreign));
            }
            Choice::Doubtful { default, .. } => {
                let others = provider.credentials.iter().filter(|key| **key != default);
                let others = Vec::from_iter(others.map(CredentialKey::as_str)).join(" or ");
                planned.warnings.push(format!(
                    "route {name} sends {default}, which may belong to another server; before any \
                     program calls it, set the route again with --credential-key {others}, or \
                     confirm {default} in the same way"
                ));
                planned.is_doubtful = true;
                default
            }
        };
        Ok(stored_key(route, provider, key))
    }
}

/// The pairs of key and host that have stopped the route `old`, and that `new` has too.
fn repeated_conflicts(
    new: &Route,
    old: Option<&Route>,
    destinations: &ProviderDestinations<'_>,
) -> Vec<ForeignHost> {
    // Writing out the provider's address is how an operator confirms it.
    let old = old.filter(|old| old.upstream.url.is_some() || new.upstream.url.is_none());
    let stopped = old.map(|old| destinations.foreign_hosts(old));

    let mut conflicts = destinations.foreign_hosts(new);
    conflicts.retain(|at| stopped.iter().any(|stopped| stopped.contains(at)));
    conflicts
}

/// The warnings for a file that gives stored keys a further host, without containing those keys. It
/// may have been written for earlier ones.
fn contradictions(
    route: &Route,
    destinations: &ProviderDestinations<'_>,
    supplied: &Supplied,
) -> Vec<String> {
    let mut warnings = Vec::new();
    for ForeignHost { key, host } in destinations.foreign_hosts(route) {
        if !supplied.given.contains(&key)
            && let Some(named) = destinations.named_host(&key)
        {
            warnings.push(format!(
                "the stored {key} goes to {host}, although it is the key of {named}; if {host} is \
                 another server, give its own key in the file"
            ));
        }
    }
    warnings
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
                suggest!("provider update {} --credential KEY=@FILE", provider.name)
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

fn missing_credential(route: &Route, provider: &Provider, key: &CredentialKey) -> Error {
    let keys = Vec::from_iter(provider.credentials.iter().map(CredentialKey::as_str)).join(", ");
    let or_url = if route.upstream.url.is_none() {
        ", or give that server's URL (--url)"
    } else {
        ""
    };
    let problem = format!(
        "is missing, and {key} belongs to another server than route {} would call; choose one of \
         {keys} with --credential-key{or_url}",
        route.name
    );
    error::invalid_field("credential_key", &problem)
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
    let mut problem = format!(
        "is missing, so route {name} would send the key or the calls of another server to \
         {origin}; give that server's URL (--url), or confirm this address with --url {origin}"
    );
    if request.is_declared {
        // The command below would give the vendor the stored key, which the file may replace.
        problem += &format!("; in a file, write `url: {origin}`");
    } else if destinations.can_suggest_vendor() {
        let command = suggest!(
            "provider update {} --config {}=true",
            provider.name,
            ALLOW_VENDOR_HOSTS
        );
        problem += &format!(
            "; only if the vendor has issued the stored key, allow the vendor with {}",
            command.in_workspace(&provider.workspace)
        );
    }
    error::invalid_field("url", &problem)
}
