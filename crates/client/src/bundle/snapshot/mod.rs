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

mod credential;
mod route;
#[cfg(test)]
mod tests;
mod token;

use std::collections::BTreeMap;
use std::fmt;
use std::sync::Arc;
use std::time::Duration;

use evermint_clock::SystemClock;
use evermint_core::hosts::HostPattern;
use evermint_core::id::Position;
use evermint_core::network::is_loopback;
use evermint_core::port::Clock;
use evermint_core::profile::refusal::RefusalRule;
use evermint_core::secret::Secret;
use evermint_core::time::UnixMs;
use evermint_proto::v1::{PlainVariable, Problem, ProviderSetting};

use crate::bundle::cache::CachedBundle;
use crate::bundle::content::{BundleContent, Enforcement};
use crate::bundle::login_required::LoginRequired;
use crate::bundle::server_clock::ServerClock;
use crate::placeholder::{Placeholders, ResolveError, Resolver, conceal, host_matches};

pub use credential::Credential;
pub use route::Route;
pub use token::{Token, Unusable};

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
