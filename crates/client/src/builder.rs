//! `Builder`: the settings of a client, and the start of its background tasks.
//!
//! A client acts as one sandbox. It logs in with the sandbox token, and follows the sandbox's
//! bundle. An *endpoint* is an address of a replica.

use std::collections::HashMap;
use std::fmt;
use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;

use evermint_clock::SystemClock;
use evermint_core::id::{Name, Workspace};
use evermint_core::port::Clock;
use evermint_core::secret::Secret;
use evermint_tls::{ClientFiles, Files};
use rustls::sign::CertifiedKey;
use tokio::runtime::Handle;
use tokio::sync::{Notify, mpsc, watch};
use tokio::task::JoinSet;
use tokio::time::Instant;
use tonic::transport::Certificate;

use crate::bundle::cache::NewestBundle;
use crate::bundle::content::Enforcement;
use crate::bundle::snapshot::Snapshot;
use crate::client::{Client, Source};
use crate::error::Error;
use crate::follow::connections::{Connections, check_ca};
use crate::follow::driver::Driver;
use crate::follow::endpoints::Endpoints;
use crate::follow::jitter::Jitter;
use crate::follow::lookup::{Addresses, PeriodicLookup};
use crate::follow::resolve::{Resolve, SystemResolver};
use crate::follow::scheduler::Scheduler;
use crate::follow::url::Url;
use crate::login::changes::watch_login;
use crate::login::sandbox_token::{InitialToken, Renewals, TokenRenewer};
use crate::login::token_file::TokenFile;
use crate::login::token_source::TokenSource;
use crate::metrics::Metrics;
use crate::state::{ClientState, ReaderNotifications};
use crate::timing::Timing;

/// Configures a [`Client`]. Endpoints and the sandbox are required.
#[must_use]
#[derive(Clone)]
pub struct Builder {
    endpoints: Vec<String>,
    preferred: Option<String>,
    sandbox: String,
    workspace: String,
    /// Supplies the bearer token. It takes precedence over `sandbox_token`.
    source: Option<Arc<dyn TokenSource>>,
    sandbox_token: Option<InitialToken>,
    ca: Option<Certificate>,
    certificate: Option<Arc<CertifiedKey>>,
    tls_files: ClientFiles,
    plaintext: bool,
    /// Which restrictions the program has promised to enforce.
    pub(crate) enforcement: Enforcement,
    max_staleness: Duration,
    pub(crate) timing: Timing,
    pub(crate) clock: Arc<dyn Clock>,
    resolver: Arc<dyn Resolve>,
    /// Supplies a new sandbox token after the current one has expired.
    issuer: Option<Arc<dyn TokenSource>>,
    replica_addresses: Option<mpsc::Sender<Vec<String>>>,
}

/// The default of `Builder::max_staleness`.
const MAX_STALENESS: Duration = Duration::from_secs(300);

/// Maximum number of endpoints of one client.
const ENDPOINTS_MAX: usize = 64;

impl Default for Builder {
    fn default() -> Self {
        Self {
            endpoints: Vec::new(),
            preferred: None,
            sandbox: String::new(),
            workspace: String::new(),
            source: None,
            sandbox_token: None,
            ca: None,
            certificate: None,
            tls_files: ClientFiles::default(),
            plaintext: false,
            enforcement: Enforcement::Nothing,
            max_staleness: MAX_STALENESS,
            timing: Timing::default(),
            clock: Arc::new(SystemClock),
            resolver: Arc::new(SystemResolver),
            issuer: None,
            replica_addresses: None,
        }
    }
}

impl Builder {
    /// The URLs of the replicas, at most 64: `https://host:port`, or `http://` on this machine. If
    /// a host name resolves to several addresses, each counts as an endpoint.
    pub fn endpoints(mut self, urls: impl IntoIterator<Item: Into<String>>) -> Self {
        self.endpoints = urls.into_iter().map(Into::into).collect();
        self
    }

    /// The preferred endpoint, such as the replica on this machine. The client tries it first, and
    /// returns to it after a failure as soon as it answers. Must be one of the
    /// [`endpoints`](Self::endpoints).
    pub fn prefer(mut self, url: impl Into<String>) -> Self {
        self.preferred = Some(url.into());
        self
    }

    /// The sandbox's id, or its name in the workspace.
    pub fn sandbox(mut self, name_or_id: impl Into<String>) -> Self {
        self.sandbox = name_or_id.into();
        self
    }

    /// The workspace of the sandbox's name; the default is `default`.
    pub fn workspace(mut self, workspace: impl Into<String>) -> Self {
        self.workspace = workspace.into();
        self
    }

    /// Supplies the bearer token of every call. Without a source, calls carry no token.
    pub fn token_source(mut self, source: impl TokenSource) -> Self {
        self.source = Some(Arc::new(source));
        self
    }

    /// The token that the cluster issued to this sandbox. The client renews it as long as it runs
    /// and keeps new tokens in memory. A [token source](Self::token_source) takes precedence.
    pub fn sandbox_token(mut self, token: impl Into<Secret>) -> Self {
        self.sandbox_token = Some(InitialToken::Given(token.into()));
        self
    }

    /// Like [`sandbox_token`](Self::sandbox_token), with the first token from a file. The client
    /// reads the file at the start, and again while the cluster rejects the current token, for
    /// example after a revocation. It writes the file only if `renewals` says so, atomically and
    /// with mode 0600. If the file does not exist yet, the client waits for it.
    pub fn sandbox_token_file(mut self, path: impl Into<PathBuf>, renewals: Renewals) -> Self {
        self.sandbox_token = Some(InitialToken::File(TokenFile::new(path), renewals));
        self
    }

    /// Supplies another [sandbox token](Self::sandbox_token) when the current one has expired
    /// before its renewal, for example while the machine was asleep. It is not asked after a
    /// revocation.
    ///
    /// If no first token is given, the client asks for that one too, until it gets it. With an empty
    /// token, it calls without credentials, and asks again if the cluster refuses that.
    pub fn sandbox_token_issuer(mut self, issuer: impl TokenSource) -> Self {
        self.issuer = Some(Arc::new(issuer));
        self
    }

    /// The client certificate that connections present, for a sandbox token that is bound to it.
    pub fn client_certificate(mut self, certificate: Arc<CertifiedKey>) -> Self {
        self.certificate = Some(certificate);
        self
    }

    /// The CA certificate, in PEM, that must have issued the replicas' certificates; the default
    /// is the CAs that the system trusts.
    pub fn ca_certificate(mut self, pem: impl AsRef<[u8]>) -> Self {
        self.ca = Some(Certificate::from_pem(pem));
        self
    }

    /// Reads the CA certificates from this file for each new connection, so that the client
    /// survives a change of the CA. [`ca_certificate`](Self::ca_certificate) applies while the file
    /// is unusable.
    pub fn reload_ca_certificate(mut self, path: impl Into<PathBuf>) -> Self {
        self.tls_files.ca = Some(path.into());
        self
    }

    /// Reads a renewed [`client_certificate`](Self::client_certificate) and its key from these
    /// files for each new connection.
    pub fn reload_client_certificate(
        mut self,
        certificate: impl Into<PathBuf>,
        key: impl Into<PathBuf>,
    ) -> Self {
        self.tls_files.identity = Some(Files {
            certificate: certificate.into(),
            key: key.into(),
            ca: None,
        });
        self
    }

    /// Allows `http://` to other machines, for networks that encrypt themselves, such as a service
    /// mesh.
    pub fn allow_plaintext(mut self) -> Self {
        self.plaintext = true;
        self
    }

    /// Declares that this program checks each request against
    /// [`Credential::access`](crate::Credential::access) and
    /// [`Route::access`](crate::Route::access). Otherwise, the tokens of attachments and routes
    /// with rules are unavailable.
    pub fn enforces_rules(mut self) -> Self {
        self.enforcement = self.enforcement.max(Enforcement::Rules);
        self
    }

    /// Like [`enforces_rules`](Self::enforces_rules), for a program that also enforces
    /// [`Snapshot::allows_host`] and follows [`Route::query`](crate::Route::query),
    /// [`base_url_is_exact`](crate::Route::base_url_is_exact),
    /// [`credential_headers`](crate::Route::credential_headers) and
    /// [`plain_http_networks`](crate::Route::plain_http_networks). Otherwise, tokens that depend on
    /// these are unavailable.
    pub fn enforces_destinations(mut self) -> Self {
        self.enforcement = Enforcement::Destinations;
        self
    }

    /// How long values may be used without contact with the cluster: revocations do not arrive
    /// during that time. The default is 5 minutes, as at the gateway; [`Duration::MAX`] checks only
    /// the expiry.
    pub fn max_staleness(mut self, max_staleness: Duration) -> Self {
        self.max_staleness = max_staleness;
        self
    }

    /// Timeouts and intervals.
    pub fn timing(mut self, timing: Timing) -> Self {
        self.timing = timing;
        self
    }

    /// Replaces the clock that decides about expiry, for tests; only `boot` is read.
    pub fn clock(mut self, clock: Arc<dyn Clock>) -> Self {
        self.clock = clock;
        self
    }

    /// Replaces the DNS resolver.
    pub fn resolver(mut self, resolver: impl Resolve) -> Self {
        self.resolver = Arc::new(resolver);
        self
    }

    /// Sends the advertised addresses of all replicas to `sender` when a stream opens at such an
    /// address, unless the channel is full. A program can then warn that it lacks some
    /// [`endpoints`](Self::endpoints). The client never calls these addresses.
    pub fn report_replica_addresses(mut self, sender: mpsc::Sender<Vec<String>>) -> Self {
        self.replica_addresses = Some(sender);
        self
    }

    /// Starts to follow the bundle, on the tokio runtime of the caller.
    ///
    /// # Errors
    /// [`Error::Setting`] for the first setting that is missing or wrong, and if there is no tokio
    /// runtime.
    pub fn build(self) -> Result<Client, Error> {
        let runtime = Handle::try_current().map_err(|e| Error::setting("runtime", e))?;
        let mut connections = self.connections()?;
        Name::new(self.sandbox.as_str()).map_err(|e| Error::setting("sandbox", e))?;
        let state = Arc::new(ClientState::new(self.empty_snapshot()));

        // Start the tasks: one for each host name that has to be resolved, one that renews the sandbox
        // token, and the driver, which fetches the bundle.
        let mut tasks = JoinSet::new();
        let (addresses, addresses_wanted) =
            self.look_up(&connections.urls, &state.counters, &mut tasks);
        let endpoints = Endpoints::new(
            self.timing.backoff(),
            self.preferred_url(),
            Jitter::random(),
        );

        let (mut source, mut replaceable) = (self.source, None);
        let origin = self
            .sandbox_token
            .or(self.issuer.is_some().then_some(InitialToken::Issued));
        if let (None, Some(origin)) = (&source, origin) {
            let (state, clock) = (Arc::downgrade(&state), Arc::clone(&self.clock));
            let (sandbox_token, renewer) =
                TokenRenewer::new(origin, state, self.timing.attempt, clock);
            tasks.spawn(renewer.run(self.issuer.clone()));
            replaceable = self.issuer.map(|_| Arc::clone(&sandbox_token));
            source = Some(sandbox_token);
        }
        connections.source.clone_from(&source);

        let (progress_in, progress) = watch::channel(ReaderNotifications::default());
        let driver = Driver {
            sandbox: self.sandbox,
            workspace: self.workspace,
            enforcement: self.enforcement,
            replaceable,
            cache: NewestBundle::default(),
            endpoints,
            next_failback: Instant::now() + self.timing.failback,
            scheduler: Scheduler::new(self.timing, Jitter::random()),
            login_changes: watch_login(&runtime, source),
            connections,
            addresses,
            addresses_wanted,
            state: Arc::clone(&state),
            progress: progress_in,
            since: Instant::now(),
            active_endpoint: None,
            reported: false,
            refused_login: None,
            lacks_leader: false,
            has_access_ended: false,
        };
        tasks.spawn(driver.run());
        Ok(Client::new(Source::Own(state), progress, tasks))
    }

    pub(crate) fn empty_snapshot(&self) -> Snapshot {
        Snapshot::new(
            None,
            Arc::default(),
            Arc::clone(&self.clock),
            self.max_staleness,
        )
    }

    /// The index of the preferred endpoint.
    pub(crate) fn preferred_url(&self) -> Option<usize> {
        let preferred = self.preferred.as_ref()?;
        self.endpoints.iter().position(|url| url == preferred)
    }

    /// Starts to resolve the host names. Returns the addresses, and the signal for an early lookup.
    pub(crate) fn look_up(
        &self,
        urls: &[Url],
        counters: &Metrics,
        tasks: &mut JoinSet<()>,
    ) -> (watch::Receiver<Addresses>, Arc<Notify>) {
        let known = urls.iter().map(|url| Vec::from_iter(url.address()));
        let (addresses_in, addresses) = watch::channel(known.collect());
        let wanted = Arc::new(Notify::new());

        for (at, url) in urls.iter().enumerate() {
            if let Some((host, port)) = url.name() {
                let lookup = PeriodicLookup {
                    url: at,
                    host: host.to_owned(),
                    port,
                    every: self.timing.resolve,
                    resolver: Arc::clone(&self.resolver),
                    wanted: Arc::clone(&wanted),
                    addresses: addresses_in.clone(),
                    counters: counters.clone(),
                    jitter: Jitter::random(),
                };
                tasks.spawn(lookup.run());
            }
        }
        (addresses, wanted)
    }

    /// Connections with these settings, and without a login.
    pub(crate) fn connections(&self) -> Result<Connections, Error> {
        Ok(Connections {
            urls: self.check()?,
            ca: self.ca.clone(),
            certificate: self.certificate.clone(),
            tls_files: self.tls_files.clone(),
            source: None,
            clock: Arc::clone(&self.clock),
            timing: self.timing.clone(),
            channels: HashMap::new(),
            replica_addresses: self.replica_addresses.clone(),
        })
    }

    /// Validates the settings, and returns the parsed URLs.
    fn check(&self) -> Result<Vec<Url>, Error> {
        if !(1..=ENDPOINTS_MAX).contains(&self.endpoints.len()) {
            return Err(Error::setting("endpoints", "must be 1 to 64 URLs"));
        }
        let urls = self.endpoints.iter();
        let urls: Vec<Url> = urls
            .map(|url| Url::parse(url, self.plaintext))
            .collect::<Result<_, _>>()?;
        if let Some(url) = &self.preferred
            && !self.endpoints.contains(url)
        {
            return Err(Error::setting("prefer", "must be one of the endpoints"));
        }
        if !self.workspace.is_empty() {
            Workspace::new(self.workspace.as_str()).map_err(|e| Error::setting("workspace", e))?;
        }
        if let Some(name) = self.timing.zero() {
            return Err(Error::setting("timing", format!("{name} must not be zero")));
        }
        if let Some(ca) = &self.ca {
            check_ca(ca)?;
        }
        Ok(urls)
    }
}

impl fmt::Debug for Builder {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Builder")
            .field("endpoints", &self.endpoints)
            .field("sandbox", &self.sandbox)
            .field("workspace", &self.workspace)
            .field("timing", &self.timing)
            .finish_non_exhaustive()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn good() -> Builder {
        Client::builder()
            .endpoints(["http://127.0.0.1:1"])
            .sandbox("agent-7")
    }

    #[tokio::test]
    async fn a_wrong_setting_is_named() {
        let zero = Timing {
            poll: Duration::ZERO,
            ..Timing::default()
        };
        for (builder, named) in [
            (good(), None),
            (good().workspace("team-a"), None),
            (good().endpoints([""; 0]), Some("endpoints")),
            (good().endpoints(["http://10.0.0.1:1"]), Some("endpoints")),
            (good().prefer("http://127.0.0.1:1"), None),
            (good().prefer("http://127.0.0.1:2"), Some("prefer")),
            (good().sandbox(""), Some("sandbox")),
            (good().workspace("a b"), Some("workspace")),
            (good().timing(zero), Some("timing")),
            (good().ca_certificate("nonsense"), Some("ca_certificate")),
        ] {
            let found = match builder.build() {
                Ok(_) => None,
                Err(Error::Setting { setting, .. }) => Some(setting),
                Err(other) => panic!("{other}"),
            };
            assert_eq!(found, named);
        }
    }

    #[test]
    fn there_has_to_be_a_runtime() {
        assert!(matches!(
            good().build(),
            Err(Error::Setting {
                setting: "runtime",
                ..
            })
        ));
    }
}
