//! The read side of the client: `Snapshot`, and the views into it.
//!
//! A snapshot has the bundle's `Credential`s and `Route`s, and for each of them a `Token` or the
//! reason why there is none.
//!
//! A snapshot holds one version of the bundle, and never changes. But a token expires, and may be
//! revoked while the client is out of contact. So every access to a secret checks the time again,
//! on the client's estimate of the cluster's clock.
//!
//! A snapshot also hands out placeholders for child processes. A proxy *resolves* them in requests
//! to the endpoints that each secret is *bound* to.

use std::collections::BTreeMap;
use std::fmt;
use std::sync::Arc;
use std::time::Duration;

use evermint_clock::SystemClock;
use evermint_core::environment::Variable;
use evermint_core::hosts::HostPattern;
use evermint_core::id::{Generation, Position};
use evermint_core::network::is_loopback;
use evermint_core::port::Clock;
use evermint_core::profile::Auth;
use evermint_core::profile::binding::Binding;
use evermint_core::profile::refusal::RefusalRule;
use evermint_core::secret::Secret;
use evermint_core::time::UnixMs;
use evermint_proto::v1::{AccessPolicy, CredentialHeader, PlainVariable, Problem, ProviderSetting};

use crate::bundle::cache::CachedBundle;
use crate::bundle::content::{
    BundleContent, CredentialContent, Enforcement, RouteContent, TokenSlot, Unavailable,
};
use crate::bundle::login_required::LoginRequired;
use crate::bundle::server_clock::ServerClock;
use crate::placeholder::{Placeholders, ResolveError, Resolver, conceal, fits, host_matches};

/// The cause in [`Snapshot::ended`] at the end of a sandbox's lifetime.
const SANDBOX_EXPIRED: &str = "it has expired, because its time to live is over; start \
    the program again with a longer --ttl, or in a named sandbox without one";

/// How much earlier than the client a replica may see the end of a sandbox's lifetime.
const EXPIRY_TOLERANCE: Duration = Duration::from_secs(1);

/// Longest wait for that end without a look at the clock: timers stop while the machine sleeps.
const CLOCK_CHECK: Duration = Duration::from_secs(10);

/// One immutable bundle. Each access to a value checks whether it may be used at that time.
///
/// Take a new snapshot for each use; it costs one atomic load. An old snapshot does not see later
/// bundles, and its values become unusable when it is older than
/// [`Builder::max_staleness`](crate::Builder::max_staleness).
#[derive(Clone)]
pub struct Snapshot {
    /// `None` before the first bundle, and after the sandbox has lost its access.
    held: Option<CachedBundle>,
    placeholders: Arc<Placeholders>,
    clock: Arc<dyn Clock>,
    max_staleness: Duration,
    /// Why the cluster has taken the bundle away.
    end: Option<String>,
    /// The hosts that the sandbox may reach; `None` if it has no such list. It is kept when the
    /// bundle is taken away.
    allowed_hosts: Option<Arc<[HostPattern]>>,
}

/// Why a value may not be used now. The caller must not use an old copy.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum Unusable {
    /// The cluster has no value to serve.
    #[error("{}", .0.cause)]
    Unavailable(Unavailable),
    /// The value has expired, or its sandbox.
    #[error("the value has expired")]
    Expired,
    /// The last contact with the cluster is too long ago: the value may have been revoked.
    #[error("the last contact with the cluster was {} ms ago, longer than max_staleness", .0.as_millis())]
    Stale(Duration),
}

impl Snapshot {
    pub(crate) fn new(
        held: Option<CachedBundle>,
        placeholders: Arc<Placeholders>,
        clock: Arc<dyn Clock>,
        max_staleness: Duration,
    ) -> Self {
        Self {
            allowed_hosts: held
                .as_ref()
                .and_then(|held| held.content.allowed_hosts.clone()),
            held,
            placeholders,
            clock,
            max_staleness,
            end: None,
        }
    }

    /// The successor with the bundle `held`. Placeholders that programs have got stay valid.
    pub(crate) fn updated(&self, held: Option<CachedBundle>) -> Self {
        let placeholders = Arc::clone(&self.placeholders);
        let mut next = Self::new(
            held,
            placeholders,
            Arc::clone(&self.clock),
            self.max_staleness,
        );
        if !next.has_content_of(self) {
            next.placeholders = Arc::new(match next.content() {
                Some(content) => content.placeholders(&self.placeholders),
                None => self.placeholders.revoked(),
            });
        }
        next
    }

    /// The successor after the cluster has ended the sandbox's access.
    pub(crate) fn ended_by(&self, cause: &str) -> Self {
        // The cluster deletes an expired sandbox, and then cannot tell why it is gone.
        let has_expired = self
            .remaining_lifetime()
            .is_some_and(|left| left < EXPIRY_TOLERANCE);
        Self {
            end: Some(if has_expired { SANDBOX_EXPIRED } else { cause }.to_owned()),
            // A sandbox must not reach more hosts after its deletion than before.
            allowed_hosts: self.allowed_hosts.clone(),
            ..self.updated(None)
        }
    }

    /// Keeps only what a successor needs.
    pub(crate) fn without_bundle(&self) -> Self {
        Self {
            held: None,
            ..self.clone()
        }
    }

    /// Completes at the end of the sandbox's lifetime, if it has one. It does not keep the bundle.
    pub(crate) fn expiry(&self) -> impl Future<Output = ()> + use<> {
        let clock = Arc::clone(&self.clock);
        let end = self
            .remaining_lifetime()
            .map(|left| clock.read().boot + left);
        async move {
            let Some(end) = end else {
                return std::future::pending().await;
            };
            while clock.read().boot < end {
                tokio::time::sleep(end.since(clock.read().boot).min(CLOCK_CHECK)).await;
            }
        }
    }

    pub(crate) fn has_content_of(&self, other: &Self) -> bool {
        self.content().map(std::ptr::from_ref) == other.content().map(std::ptr::from_ref)
    }

    pub(crate) fn held(&self) -> Option<&CachedBundle> {
        self.held.as_ref()
    }

    /// A snapshot with only this route, as `Inference/ResolveRoute` returns it. Its token never
    /// becomes unusable, so use it at once.
    pub fn of_route(route: evermint_proto::v1::ResolvedRoute) -> Self {
        Self::from_content(BundleContent {
            routes: vec![route.into()],
            ..BundleContent::default()
        })
    }

    /// Like [`of_route`](Self::of_route), with the credentials for the route's headers.
    pub fn of_resolved(resolved: evermint_proto::v1::ResolveRouteResponse) -> Self {
        Self::from_content(BundleContent {
            routes: Vec::from_iter(resolved.route.map(Into::into)),
            credentials: resolved.credentials.into_iter().map(Into::into).collect(),
            ..BundleContent::default()
        })
    }

    /// The placeholders and settings of a bundle, as `Bundles/GetBundle` returns it. None of its
    /// tokens is usable.
    pub fn without_tokens(bundle: evermint_proto::v1::Bundle) -> Self {
        // No token is served, so this reader may keep even those that it would have to confine.
        let mut content = BundleContent::new(bundle, Enforcement::Destinations);
        content.bundle.expires_at_ms = Some(0);
        Self::from_content(content)
    }

    /// A snapshot without a connection to the cluster. Its clock starts at zero, so no real expiry
    /// is reached, and it never becomes stale.
    fn from_content(content: BundleContent) -> Self {
        let clock = Arc::new(SystemClock);
        let placeholders = Arc::new(content.placeholders(&Placeholders::default()));
        let held = CachedBundle {
            content: Arc::new(content),
            generation: Position::default(),
            clock: ServerClock::from_response(None, clock.boot(), clock.boot(), UnixMs(0)),
            server_time: UnixMs(0),
            fresh_as_of: UnixMs(0),
        };
        Self::new(Some(held), placeholders, clock, Duration::MAX)
    }

    /// Whether there is a bundle: false before the first one and after the cluster has ended the
    /// sandbox or its login.
    pub fn is_ready(&self) -> bool {
        self.held.is_some()
    }

    /// The sandbox's id; empty without a bundle.
    pub fn sandbox(&self) -> &str {
        self.content().map_or("", |c| &c.bundle.sandbox)
    }

    /// The sandbox's name; empty without a bundle.
    pub fn sandbox_name(&self) -> &str {
        self.content().map_or("", |c| &c.bundle.sandbox_name)
    }

    /// The user whose tokens the sandbox gets from connectors.
    pub fn user(&self) -> Option<&str> {
        let user = self.content()?.bundle.user.as_str();
        (!user.is_empty()).then_some(user)
    }

    /// Whether the sandbox has a list of allowed hosts.
    pub fn has_allowed_hosts(&self) -> bool {
        self.allowed_hosts.is_some()
    }

    /// Whether the sandbox's list of allowed hosts, if it has one, contains this endpoint. `host`
    /// is in lower case. The list does not apply to the endpoints of credentials and routes.
    pub fn allows_host(&self, host: &str, port: u16) -> bool {
        let matches = |allowed: &HostPattern| {
            allowed.port.is_none_or(|only| only == port) && host_matches(&allowed.host, host)
        };
        self.allowed_hosts
            .as_ref()
            .is_none_or(|list| list.iter().any(matches))
    }

    /// The key for [`AgentConnection::report_calls`](crate::AgentConnection::report_calls). Empty
    /// without a bundle.
    pub fn report_key(&self) -> &str {
        self.content().map_or("", |c| &c.bundle.report_key)
    }

    /// The time until the sandbox ends; `None` if it has no end. The end needs no contact with the
    /// cluster.
    pub fn remaining_lifetime(&self) -> Option<Duration> {
        let held = self.held.as_ref()?;
        Some(UnixMs(held.content.bundle.expires_at_ms?).since(self.now(held)))
    }

    /// The time until the first of the bundle's tokens expires.
    pub(crate) fn shortest_token_lifetime(&self) -> Option<Duration> {
        let held = self.held.as_ref()?;
        let routes = held.content.routes.iter().map(|route| &route.slot);
        let credentials = held.content.credentials.iter().map(|c| &c.slot);
        let tokens = routes.chain(credentials).flatten();
        let first_expiry = tokens.filter_map(|token| token.expires_at).min()?;
        Some(first_expiry.since(self.now(held)))
    }

    /// Why the sandbox's access has ended, if it has. An outage of the cluster is no end.
    pub fn ended(&self) -> Option<&str> {
        let is_over = self.remaining_lifetime() == Some(Duration::ZERO);
        self.end.as_deref().or(is_over.then_some(SANDBOX_EXPIRED))
    }

    /// The log position of the bundle's newest change; `None` without a bundle. Never decreases
    /// from one snapshot of a client to the next.
    pub fn generation(&self) -> Option<Position> {
        self.held.as_ref().map(|h| h.generation)
    }

    /// Identifies the content; empty without a bundle.
    pub fn revision(&self) -> &str {
        self.content().map_or("", |c| &c.bundle.revision)
    }

    /// The workspace's routes, in the order of their names.
    pub fn routes(&self) -> impl Iterator<Item = Route<'_>> {
        let routes = self.content().map_or(&[][..], |c| &c.routes);
        routes.iter().map(|content| Route {
            content,
            snapshot: self,
        })
    }

    /// The route of this name.
    pub fn route(&self, name: &str) -> Option<Route<'_>> {
        self.routes().find(|r| r.name() == name)
    }

    /// The credentials of the attached providers, in the order of attachment, then of their keys.
    pub fn credentials(&self) -> impl Iterator<Item = Credential<'_>> {
        let credentials = self.content().map_or(&[][..], |c| &c.credentials);
        credentials.iter().map(|content| Credential {
            content,
            snapshot: self,
        })
    }

    /// The credential of this key; keys are unique among the attached providers.
    pub fn credential(&self, key: &str) -> Option<Credential<'_>> {
        self.credentials().find(|c| c.key() == key)
    }

    /// The logins that the sandbox's user has to complete before attached connectors can supply
    /// tokens.
    pub fn logins_required(&self) -> &[LoginRequired] {
        self.content().map_or(&[], |c| &c.logins)
    }

    /// The login that this provider lacks, if it is a connector.
    pub fn login_required(&self, provider: &str) -> Option<&LoginRequired> {
        let mut logins = self.logins_required().iter();
        logins.find(|login| login.connector == provider)
    }

    /// Whether operators are being warned that an API refuses this key. It may still work, so keep
    /// using it, and [report a success](crate::Client::report_acceptance).
    pub fn is_refused(&self, provider: &str, credential_key: &str) -> bool {
        let mut refused = self
            .content()
            .into_iter()
            .flat_map(|c| &c.bundle.refused_keys);
        refused.any(|refused| refused.provider == provider && refused.key == credential_key)
    }

    /// How the API of a provider reports a refused token, where it differs from status 401.
    pub fn refusals(&self, provider: &str) -> &[RefusalRule] {
        let rules = self.content().and_then(|c| c.refusals.get(provider));
        rules.map_or(&[], Vec::as_slice)
    }

    /// All values that may be used now, by the names of their environment variables.
    pub fn environment(&self) -> BTreeMap<&str, &Secret> {
        self.credentials()
            .flat_map(|c| c.token().outputs())
            .collect()
    }

    /// The variables that are not secret.
    pub fn plain(&self) -> &[PlainVariable] {
        self.content().map_or(&[], |c| &c.bundle.plain)
    }

    /// Whether a [plain variable](Self::plain) has a value that nobody has given for its provider,
    /// so that a program's own takes precedence.
    pub fn is_default_variable(&self, key: &str) -> bool {
        self.content()
            .is_some_and(|c| c.bundle.default_variables.iter().any(|name| name == key))
    }

    /// The settings of the attached providers' types, with or without a value.
    pub fn settings(&self) -> &[ProviderSetting] {
        self.content().map_or(&[], |c| &c.bundle.settings)
    }

    /// Like [`Credential::rival_variables`], for the attached providers that have no credential.
    pub fn rival_variables(&self) -> &[String] {
        self.content().map_or(&[], |c| &c.bundle.rival_variables)
    }

    /// `text` with each live secret replaced by its [lasting placeholder](Self::lasting_environment).
    /// `None` if it has none.
    pub fn conceal(&self, text: &str) -> Option<String> {
        let mut concealed: Option<String> = None;
        for (key, secret) in self.environment() {
            let placeholder = || self.lasting_environment().remove(key).unwrap_or_default();
            let text = concealed.as_deref().unwrap_or(text);
            concealed = conceal(text, secret, placeholder).or(concealed);
        }
        concealed
    }

    /// Identifies the environment, including plain variables; 0 without a bundle.
    pub fn environment_revision(&self) -> u64 {
        self.content().map_or(0, |c| c.bundle.environment_revision)
    }

    /// Variables that the cluster does not deliver, with the reasons.
    pub fn problems(&self) -> &[Problem] {
        self.content().map_or(&[], |c| &c.bundle.problems)
    }

    /// The environment of a child process: placeholders for secrets, such as
    /// `openshell:resolve:env:v7_SLACK_TOKEN`, and plain values. A placeholder can stop working when
    /// an operator reconfigures its credential, or has replaced its static value many times.
    pub fn child_environment(&self) -> BTreeMap<String, String> {
        self.placeholders.child_environment()
    }

    /// Like [`child_environment`](Self::child_environment), for SDKs that check the form of a token.
    /// Their placeholders then look like one, as in `xoxb-OPENSHELL-RESOLVE-ENV-v7_SLACK_TOKEN`.
    pub fn shaped_environment(&self) -> BTreeMap<String, String> {
        self.placeholders.shaped_environment()
    }

    /// Like [`shaped_environment`](Self::shaped_environment), with placeholders that stand for the
    /// newest value as long as their provider is attached. They outlast a new login or another
    /// configuration, and work at any agent of this sandbox, also after its restart.
    pub fn lasting_environment(&self) -> BTreeMap<String, String> {
        self.placeholders.lasting_environment()
    }

    /// Whether a secret was bound to this host and port when the cluster took the bundle away. A
    /// proxy keeps intercepting such a host, to tell the program why its access has ended.
    pub fn bound_until_end(&self, host: &str, port: u16) -> bool {
        self.placeholders.bound_until_end(host, port)
    }

    /// Whether any secret is bound to this host and port, with any path. If not, a proxy need not
    /// inspect the traffic.
    pub fn binds(&self, host: &str, port: u16) -> bool {
        // A local gateway does not count, because that would open its port to any request.
        if is_loopback(host) {
            return self.credentials().any(|c| c.endpoint(host, port).is_some());
        }
        self.placeholders.binds(host, port)
    }

    /// Resolves the placeholders of one request to `target` (path and query) at `host` and `port`.
    /// Without a bundle, or with a bundle that is too old, no placeholder resolves.
    ///
    /// # Errors
    /// [`ResolveError`]: the request must not be sent on.
    pub fn resolver(
        &self,
        host: &str,
        port: u16,
        target: &str,
    ) -> Result<Resolver<'_>, ResolveError> {
        let held = self.held.as_ref();
        let now = held
            .map(|h| self.now(h))
            .filter(|_| self.usable(None).is_ok());
        self.placeholders.resolver(host, port, target, now)
    }

    /// Time since the content was confirmed as the newest, on the cluster clock; `None` without a
    /// bundle.
    pub fn staleness(&self) -> Option<Duration> {
        let held = self.held.as_ref()?;
        Some(self.now(held).since(held.fresh_as_of))
    }

    fn content(&self) -> Option<&BundleContent> {
        self.held.as_ref().map(|h| &*h.content)
    }

    /// The latest time that the cluster clock can show.
    fn now(&self, held: &CachedBundle) -> UnixMs {
        held.clock.at(self.clock.read().boot)
    }

    /// Decides whether a value that expires at `expires_at` may be used: neither it nor the sandbox
    /// has expired, and the bundle is not stale. Returns the value's remaining lifetime.
    fn usable(&self, expires_at: Option<UnixMs>) -> Result<Option<Duration>, Unusable> {
        let Some(held) = &self.held else {
            return Err(Unusable::Stale(Duration::MAX));
        };
        let now = self.now(held);
        let staleness = now.since(held.fresh_as_of);
        let of_sandbox = held.content.bundle.expires_at_ms.map(UnixMs);
        if expires_at
            .into_iter()
            .chain(of_sandbox)
            .any(|end| end <= now)
        {
            Err(Unusable::Expired)
        } else if staleness > self.max_staleness {
            Err(Unusable::Stale(staleness))
        } else {
            Ok(expires_at.map(|end| end.since(now)))
        }
    }
}

impl fmt::Debug for Snapshot {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Snapshot")
            .field("held", &self.held)
            .field("max_staleness", &self.max_staleness)
            .finish_non_exhaustive()
    }
}

/// An inference route: the upstream, the model and the token.
#[derive(Clone, Copy)]
pub struct Route<'a> {
    content: &'a RouteContent,
    snapshot: &'a Snapshot,
}

impl<'a> Route<'a> {
    /// All credentials of its provider in the same snapshot.
    pub fn credentials(self) -> impl Iterator<Item = Credential<'a>> {
        self.snapshot
            .credentials()
            .filter(move |c| c.provider() == self.provider())
    }

    /// The route's name, such as `inference.local`.
    pub fn name(self) -> &'a str {
        &self.content.route.name
    }

    /// The provider's name.
    pub fn provider(self) -> &'a str {
        &self.content.route.provider
    }

    /// The provider's type.
    pub fn provider_type(self) -> &'a str {
        &self.content.route.provider_type
    }

    /// The provider's settings that are not secret.
    pub fn config(self) -> &'a BTreeMap<String, String> {
        &self.content.route.config
    }

    /// The model that calls use.
    pub fn model(self) -> &'a str {
        &self.content.route.model
    }

    /// Timeout of one call; `None` if the route sets none.
    pub fn timeout(self) -> Option<Duration> {
        let secs = self.content.route.timeout_secs;
        (secs > 0).then(|| Duration::from_secs(secs))
    }

    /// The upstream: an http(s) URL without a trailing slash, to which the path of a call is
    /// appended; empty if it is not configured.
    pub fn base_url(self) -> &'a str {
        &self.content.route.base_url
    }

    /// Why the route has no [`base_url`](Self::base_url), and what to do about it. `None` if it has
    /// one.
    pub fn problem(self) -> Option<&'a str> {
        // The cluster lists it among the problems of the bundle, and every release begins it alike.
        let start = format!("route {} has no upstream: ", self.name());
        let mut problems = self.snapshot.problems().iter();
        problems.find_map(|problem| problem.cause.strip_prefix(&start))
    }

    /// Replaces [`base_url`](Self::base_url) for a call that is not found there.
    pub fn fallback_base_url(self) -> Option<&'a str> {
        Some(self.content.route.fallback_base_url.as_str()).filter(|url| !url.is_empty())
    }

    /// Whether the path of a call follows the base URL directly, without a version such as `/v1` in
    /// between.
    pub fn base_url_is_exact(self) -> bool {
        self.content.route.base_url_is_exact
    }

    /// Parameters for the query of every call; may be empty.
    pub fn query(self) -> &'a str {
        &self.content.route.query
    }

    /// Headers for every call whose values are among the route's
    /// [`credentials`](Self::credentials).
    pub fn credential_headers(self) -> &'a [CredentialHeader] {
        &self.content.route.credential_headers
    }

    /// For plain HTTP to another machine, the only networks to which calls may go, in CIDR
    /// notation.
    pub fn plain_http_networks(self) -> Option<&'a [String]> {
        Some(&self.content.route.plain_http.as_ref()?.networks)
    }

    /// The APIs of the upstream, such as `openai_chat_completions`; empty if unknown.
    pub fn protocols(self) -> &'a [String] {
        &self.content.route.protocols
    }

    /// The place of the token in a call.
    pub fn auth(self) -> &'a Auth {
        &self.content.auth
    }

    /// Whether the model is part of the path rather than of the body.
    pub fn model_in_path(self) -> bool {
        self.content.route.model_in_path
    }

    /// Replaces the path of the call: appended to the base URL, and to the model if that is in the
    /// path. If it is empty, nothing is appended.
    pub fn request_path_override(self) -> Option<&'a str> {
        self.content.route.request_path_override.as_deref()
    }

    /// Headers that are added to every call.
    pub fn headers(self) -> &'a BTreeMap<String, String> {
        &self.content.route.headers
    }

    /// Headers of the caller that are forwarded in addition to the standard ones.
    pub fn passthrough_headers(self) -> &'a [String] {
        &self.content.route.passthrough_headers
    }

    /// The rules for calls with the token. The client does not enforce them.
    pub fn access(self) -> Option<&'a AccessPolicy> {
        self.content.route.access.as_ref()
    }

    /// The login that the token lacks, if the provider is a connector.
    pub fn login_required(self) -> Option<&'a LoginRequired> {
        self.snapshot.login_required(self.provider())
    }

    /// The token, or the reason why there is none.
    pub fn token(self) -> Token<'a> {
        Token {
            key: &self.content.route.credential_key,
            slot: &self.content.slot,
            snapshot: self.snapshot,
        }
    }
}

impl fmt::Debug for Route<'_> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.content.fmt(f)
    }
}

/// A credential of an attached provider.
#[derive(Clone, Copy)]
pub struct Credential<'a> {
    content: &'a CredentialContent,
    snapshot: &'a Snapshot,
}

impl<'a> Credential<'a> {
    /// The provider's name.
    pub fn provider(self) -> &'a str {
        &self.content.provider
    }

    /// The provider's id, if the bundle has it.
    pub fn provider_id(self) -> Option<&'a str> {
        self.content.provider_id.as_deref()
    }

    /// The credential's key: the name of an environment variable.
    pub fn key(self) -> &'a str {
        &self.content.key
    }

    /// The scopes with which its tokens are requested, or else those of its login; empty for a static
    /// value.
    pub fn scopes(self) -> &'a [String] {
        &self.content.scopes
    }

    /// Whether its tokens come from a person's login.
    pub fn is_login(self) -> bool {
        self.content.is_login
    }

    /// Other variables from which the service's tools take this kind of token.
    pub fn aliases(self) -> &'a [String] {
        &self.content.aliases
    }

    /// Variables from which the service's tools take other credentials. Unset them for a child
    /// process, because its tools would prefer them to this one.
    pub fn rival_variables(self) -> &'a [String] {
        &self.content.rival_variables
    }

    /// Further variables from which the service's tools read its secrets. A child process may depend
    /// on them, so give them the placeholder instead of unsetting them.
    pub fn secret_variables(self) -> &'a [String] {
        &self.content.secret_variables
    }

    /// Whether the token is so new that the API may not know it yet, and may refuse it for that
    /// reason alone.
    pub fn is_too_young(self) -> bool {
        let known = self.content.known_at.zip(self.snapshot.held.as_ref());
        known.is_some_and(|(at, held)| self.snapshot.now(held) < at)
    }

    /// The environment variables of this credential, with or without a value.
    pub fn variables(self) -> &'a [Variable] {
        &self.content.variables
    }

    /// The endpoints to which the values may be sent.
    pub fn endpoints(self) -> &'a [Binding] {
        &self.content.endpoints
    }

    /// The rules for requests with the token. The client does not enforce them.
    pub fn access(self) -> Option<&'a AccessPolicy> {
        self.content.access.as_ref()
    }

    /// Whether this is an endpoint of the vendor that does not get the values, because they are
    /// used with a model gateway.
    pub fn is_withheld_from(self, host: &str, port: u16) -> bool {
        let mut withheld = self.content.withheld_endpoints.iter();
        withheld.any(|endpoint| fits(endpoint, host, port))
    }

    /// Whether this is the provider's model gateway on loopback. Placeholders resolve there, although
    /// it is none of the [`endpoints`](Self::endpoints).
    pub fn has_local_gateway(self, host: &str, port: u16) -> bool {
        let all = self.content.with_local_gateway.as_ref();
        all.and_then(|all| all.last())
            .is_some_and(|gateway| fits(gateway, host, port))
    }

    /// The endpoint with this host and port, to which the values may be sent at some path.
    pub fn endpoint(self, host: &str, port: u16) -> Option<&'a Binding> {
        let mut endpoints = self.content.endpoints.iter();
        endpoints.find(|endpoint| fits(endpoint, host, port))
    }

    /// The login that the token lacks, if the provider is a connector.
    pub fn login_required(self) -> Option<&'a LoginRequired> {
        self.snapshot.login_required(self.provider())
    }

    /// The token, or the reason why there is none.
    pub fn token(self) -> Token<'a> {
        Token {
            key: &self.content.key,
            slot: &self.content.slot,
            snapshot: self.snapshot,
        }
    }
}

impl fmt::Debug for Credential<'_> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.content.fmt(f)
    }
}

/// A token, or the reason why there is none. Each access checks whether the value may be used now.
#[derive(Clone, Copy)]
pub struct Token<'a> {
    key: &'a str,
    slot: &'a TokenSlot,
    snapshot: &'a Snapshot,
}

impl<'a> Token<'a> {
    /// The credential's key; empty for a route without a credential.
    pub fn key(self) -> &'a str {
        self.key
    }

    /// Checks whether the token may be used now. The error says why not.
    pub fn usable(self) -> Result<(), Unusable> {
        self.lifetime().map(|_| ())
    }

    /// Whether the token may be used now.
    pub fn is_usable_now(self) -> bool {
        self.usable().is_ok()
    }

    /// The remaining lifetime; `None` if the token may not be used or does not expire.
    pub fn remaining_lifetime(self) -> Option<Duration> {
        self.lifetime().ok().flatten()
    }

    /// The value, if it may be used now: the output with the name of the key, or the only output.
    pub fn value(self) -> Option<&'a Secret> {
        let token = self.live()?;
        token.values.get(self.key).or_else(|| {
            let mut values = token.values.values();
            values.next().filter(|_| values.next().is_none())
        })
    }

    /// One output by its name, if it may be used now. An AWS STS session has three outputs.
    pub fn output(self, name: &str) -> Option<&'a Secret> {
        self.live()?.values.get(name)
    }

    /// All outputs that may be used now, by the names of their environment variables.
    pub fn outputs(self) -> impl Iterator<Item = (&'a str, &'a Secret)> {
        let values = self.live().map(|t| t.values.iter());
        values.into_iter().flatten().map(|(k, v)| (k.as_str(), v))
    }

    /// The version number of the value, which grows with each new one; `None` if the cluster serves
    /// no value.
    pub fn generation(self) -> Option<Generation> {
        self.slot.as_ref().ok().map(|t| t.generation)
    }

    fn lifetime(self) -> Result<Option<Duration>, Unusable> {
        match self.slot {
            Ok(token) => self.snapshot.usable(token.expires_at),
            Err(unavailable) => Err(Unusable::Unavailable(unavailable.clone())),
        }
    }

    /// The token's values, if they may be used now.
    fn live(self) -> Option<&'a crate::bundle::content::TokenContent> {
        self.usable().ok()?;
        self.slot.as_ref().ok()
    }
}

impl fmt::Debug for Token<'_> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Token")
            .field("key", &self.key)
            .field("generation", &self.generation())
            .field("usable", &self.usable())
            .finish_non_exhaustive()
    }
}

#[cfg(test)]
mod tests {
    use std::sync::atomic::{AtomicU64, Ordering};

    use evermint_core::time::{Clocks, MonoMs};
    use evermint_proto::v1;

    use super::*;
    use crate::bundle::cache::{NewestBundle, ReceivedUpdate};
    use crate::bundle::server_clock::Arrival;

    /// Boot time, set by hand; the other clocks are wrong.
    #[derive(Default)]
    struct ManualClock(AtomicU64);

    impl Clock for ManualClock {
        fn read(&self) -> Clocks {
            Clocks {
                mono: MonoMs(0),
                boot: MonoMs(self.0.load(Ordering::Relaxed)),
                wall: UnixMs(7),
            }
        }
    }

    const MINUTE: u64 = 60_000;
    const HOUR: u64 = 60 * MINUTE;
    const START: u64 = 1_800_000_000_000;

    fn token(values: &[(&str, &str)], expires_at_ms: Option<u64>) -> Option<v1::Token> {
        Some(v1::Token {
            values: values
                .iter()
                .map(|(k, v)| ((*k).to_owned(), (*v).to_owned()))
                .collect(),
            expires_at_ms,
            generation: 3,
        })
    }

    /// A bundle that was given at boot time 0, when the cluster clock stood at `START`.
    fn snapshot(max_staleness: Duration) -> (Arc<ManualClock>, Snapshot) {
        let credential = |key: &str, token, unavailable| v1::BundleCredential {
            provider: "p".to_owned(),
            key: key.to_owned(),
            token,
            unavailable,
            ..v1::BundleCredential::default()
        };
        let bundle = v1::Bundle {
            generation: 7,
            revision: "a".to_owned(),
            credentials: vec![
                credential(
                    "HOUR",
                    token(&[("HOUR", "hunter2")], Some(START + HOUR)),
                    None,
                ),
                credential("EVER", token(&[("EVER", "static")], None), None),
                credential(
                    "STS",
                    token(&[("ID", "i"), ("KEY", "k"), ("SESSION", "s")], None),
                    None,
                ),
                credential(
                    "GONE",
                    None,
                    Some(v1::Unavailable {
                        verdict: v1::Verdict::NeedsReauthorization as i32,
                        cause: "the grant is gone".to_owned(),
                    }),
                ),
            ],
            routes: vec![v1::ResolvedRoute {
                name: "inference.local".to_owned(),
                timeout_secs: 30,
                credential_key: "HOUR".to_owned(),
                token: token(&[("access", "hunter2")], Some(START + HOUR)),
                ..v1::ResolvedRoute::default()
            }],
            ..v1::Bundle::default()
        };
        let mut cache = NewestBundle::default();
        let given = ReceivedUpdate {
            content: Some(bundle.into()),
            generation: Position(7),
            server_time: UnixMs(START),
            staleness: Duration::ZERO,
            lacks_leader: false,
        };
        let arrival = Arrival::Answer {
            sent: MonoMs(0),
            received: MonoMs(0),
        };
        cache.update(given, arrival).unwrap();
        let manual = Arc::new(ManualClock::default());
        let clock: Arc<dyn Clock> = Arc::clone(&manual) as _;
        (
            manual,
            Snapshot::new(cache.held().cloned(), Arc::default(), clock, max_staleness),
        )
    }

    fn shown(secret: Option<&Secret>) -> Option<&str> {
        secret.and_then(Secret::expose_str)
    }

    #[test]
    fn a_value_is_given_until_its_end_on_the_cluster_clock_and_not_after() {
        let (clock, snapshot) = snapshot(Duration::MAX);
        for (at, given) in [
            (0, true),
            (HOUR - 2, true),
            (HOUR - 1, false), // Both clocks are read in whole milliseconds: one is lost.
            (HOUR, false),
            (u64::MAX, false),
        ] {
            clock.0.store(at, Ordering::Relaxed);
            let token = snapshot.credential("HOUR").unwrap().token();
            let route = snapshot.route("inference.local").unwrap().token();
            for token in [token, route] {
                assert_eq!(token.is_usable_now(), given, "{at}");
                assert_eq!(shown(token.value()), given.then_some("hunter2"), "{at}");
                assert_eq!(token.remaining_lifetime().is_some(), given, "{at}");
                assert_eq!(token.outputs().count(), usize::from(given), "{at}");
            }
            assert_eq!(token.usable().err(), (!given).then_some(Unusable::Expired));
            assert_eq!(snapshot.environment().contains_key("HOUR"), given);
            assert!(snapshot.credential("EVER").unwrap().token().is_usable_now());
        }
    }

    #[test]
    fn no_value_is_given_when_the_cluster_was_silent_for_too_long() {
        let (clock, snapshot) = snapshot(Duration::from_millis(5 * MINUTE));
        for (at, given) in [(0, true), (5 * MINUTE - 1, true), (5 * MINUTE + 1, false)] {
            clock.0.store(at, Ordering::Relaxed);
            let token = snapshot.credential("EVER").unwrap().token();
            assert_eq!(token.value().is_some(), given, "{at}");
            assert_eq!(matches!(token.usable(), Err(Unusable::Stale(_))), !given);
            assert_eq!(snapshot.environment().is_empty(), !given);
        }
    }

    #[test]
    fn the_value_of_a_token_is_the_output_of_its_key_or_the_only_one() {
        let (_, snapshot) = snapshot(Duration::MAX);
        let sts = snapshot.credential("STS").unwrap().token();
        assert_eq!(shown(sts.value()), None);
        assert_eq!(shown(sts.output("SESSION")), Some("s"));
        let names: Vec<_> = snapshot.environment().into_keys().collect();
        assert_eq!(names, ["EVER", "HOUR", "ID", "KEY", "SESSION"]);
        let route = snapshot.route("inference.local").unwrap();
        assert_eq!(shown(route.token().value()), Some("hunter2"));
        assert_eq!(route.timeout(), Some(Duration::from_secs(30)));
    }

    #[test]
    fn a_value_that_the_cluster_does_not_serve_says_why() {
        let (_, snapshot) = snapshot(Duration::MAX);
        let gone = snapshot.credential("GONE").unwrap().token();
        assert_eq!(shown(gone.value()), None);
        assert_eq!(gone.usable().unwrap_err().to_string(), "the grant is gone");
        assert!(snapshot.credential("NONE").is_none());
    }

    #[test]
    fn no_value_is_shown_by_debug() {
        let (_, snapshot) = snapshot(Duration::MAX);
        let route = snapshot.route("inference.local").unwrap();
        let credential = snapshot.credential("HOUR").unwrap();
        let shown = format!("{snapshot:?} {route:?} {credential:?} {:?}", route.token());
        assert!(shown.contains("inference.local") && !shown.contains("hunter2"));
    }

    #[test]
    fn without_a_bundle_there_is_nothing() {
        let snapshot = Snapshot::new(
            None,
            Arc::default(),
            Arc::new(ManualClock::default()),
            Duration::MAX,
        );
        assert!(!snapshot.is_ready());
        assert_eq!((snapshot.sandbox(), snapshot.revision()), ("", ""));
        assert_eq!(snapshot.generation(), None);
        assert_eq!(snapshot.staleness(), None);
        assert_eq!(
            snapshot.routes().count() + snapshot.credentials().count(),
            0
        );
    }
}
