//! A replica for tests with configurable faults.

#![allow(dead_code, unreachable_pub, clippy::unwrap_used, reason = "tests")]

mod subscriptions;

use std::net::SocketAddr;
use std::pin::Pin;
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, Weak};
use std::time::Duration;

use evermint_client::{Builder, Changes, Client, Metrics, Snapshot, Timing};
use evermint_core::port::Clock;
use evermint_core::secret::Secret;
use evermint_core::time::{Clocks, MonoMs, UnixMs};
use evermint_ports::free_address;
use evermint_proto::v1;
use evermint_proto::v1::bundles_server::{Bundles, BundlesServer};
use evermint_proto::v1::sandbox_tokens_server::{SandboxTokens, SandboxTokensServer};
use evermint_proto::v1::subscriptions_server::SubscriptionsServer;
use futures::Stream;
use tokio::net::TcpListener;
use tokio::runtime::Runtime;
use tokio::sync::watch;
use tokio::time::timeout;
use tonic::metadata::MetadataMap;
use tonic::transport::server::TcpIncoming;
use tonic::transport::{Identity, Server, ServerTlsConfig};
use tonic::{Code, Request, Response, Status};

/// Timeout of a test; no event takes longer.
pub const BOUND: Duration = Duration::from_secs(30);
/// The cluster clock at boot time 0, in the year 2001, independent of the wall clock.
pub const START: u64 = 1_000_000_000_000;

/// The clock of a test: the client's boot time, and the cluster clock minus [`START`].
#[derive(Debug)]
pub struct ManualClock(AtomicU64);

impl ManualClock {
    pub fn new() -> Arc<Self> {
        Arc::new(Self(AtomicU64::new(1_000)))
    }

    pub fn now(&self) -> u64 {
        START + self.0.load(Ordering::SeqCst)
    }

    pub fn advance(&self, ms: u64) {
        self.0.fetch_add(ms, Ordering::SeqCst);
    }
}

impl Clock for ManualClock {
    fn read(&self) -> Clocks {
        Clocks {
            mono: MonoMs(0),
            boot: MonoMs(self.0.load(Ordering::SeqCst)),
            wall: UnixMs(0),
        }
    }
}

/// The behaviour of the replica.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Mood {
    Well,
    /// Accepts requests and never answers.
    Hung,
    /// Open streams work, and new requests wait until the mood changes.
    Overloaded,
    /// Like [`Mood::Hung`], but open streams break, as they do after an unanswered ping.
    Frozen,
    /// Like [`Mood::Well`], behind a proxy that ends streams after the first message.
    CutsStreams,
    /// Like [`Mood::Well`], behind a proxy that delays streams forever.
    HoldsStreams,
    /// Streams send one message only.
    Mute,
    /// Serves its state, even if the reader has seen a newer one.
    Forgetful,
    Refuses(Code, &'static str),
    /// Requires this token.
    Wants(&'static str),
    /// This token has expired.
    Ended(&'static str),
}

/// A request to the replica.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Asked {
    pub stream: bool,
    pub sandbox: String,
    pub workspace: String,
    pub min_generation: u64,
    pub known_revision: String,
    /// The header `authorization`; empty without one.
    pub authorization: String,
}

#[derive(Clone, Debug)]
struct State {
    mood: Mood,
    bundle: Option<v1::Bundle>,
    staleness_ms: u64,
    no_leader: bool,
    /// Its id, and the number of replicas in its cluster.
    member: (u64, u32),
}

/// The agent's login in each stream, for as long as that is open.
type OpenStreams = watch::Sender<Vec<Weak<String>>>;

pub struct Replica {
    pub address: SocketAddr,
    clock: Arc<ManualClock>,
    state: watch::Sender<State>,
    asked: watch::Sender<Vec<Asked>>,
    reported: watch::Sender<Vec<v1::ReportTokenRequest>>,
    renewed: watch::Sender<String>,
    streams: OpenStreams,
    tls: Option<(Vec<u8>, Vec<u8>)>,
    runtime: Option<Runtime>,
}

impl Replica {
    /// Listens on a new port.
    pub fn start(clock: &Arc<ManualClock>, bundle: v1::Bundle) -> Self {
        Self::start_with_tls(clock, bundle, None)
    }

    pub fn start_with_tls(
        clock: &Arc<ManualClock>,
        bundle: v1::Bundle,
        tls: Option<(Vec<u8>, Vec<u8>)>,
    ) -> Self {
        let address = free_address();
        let state = State {
            member: (address.port().into(), 3),
            mood: Mood::Well,
            bundle: Some(bundle),
            staleness_ms: 0,
            no_leader: false,
        };
        let mut replica = Self {
            address,
            clock: Arc::clone(clock),
            state: watch::Sender::new(state),
            asked: watch::Sender::new(Vec::new()),
            reported: watch::Sender::new(Vec::new()),
            renewed: watch::Sender::new(String::new()),
            streams: OpenStreams::default(),
            tls,
            runtime: None,
        };
        replica.restart();
        replica
    }

    /// Listens on the previous port.
    pub fn restart(&mut self) {
        let runtime = tokio::runtime::Builder::new_multi_thread()
            .worker_threads(1)
            .enable_all()
            .build()
            .unwrap();
        let service = Service {
            clock: Arc::clone(&self.clock),
            state: self.state.subscribe(),
            asked: self.asked.clone(),
            reported: self.reported.clone(),
            renewed: self.renewed.clone(),
            streams: self.streams.clone(),
        };
        let (address, tls) = (self.address, self.tls.clone());
        let (listening, bound) = std::sync::mpsc::channel();
        runtime.spawn(async move {
            let listener = TcpListener::bind(address).await.unwrap();
            listening.send(()).unwrap();
            let mut server = Server::builder();
            if let Some((certificate, key)) = tls {
                let identity = Identity::from_pem(certificate, key);
                let tls = ServerTlsConfig::new().identity(identity);
                server = server.tls_config(tls).unwrap();
            }
            server
                .add_service(BundlesServer::new(service.clone()))
                .add_service(SubscriptionsServer::new(service.clone()))
                .add_service(SandboxTokensServer::new(service))
                .serve_with_incoming(TcpIncoming::from(listener))
                .await
                .unwrap();
        });
        bound.recv_timeout(BOUND).unwrap();
        self.runtime = Some(runtime);
    }

    /// Kills the replica with all its connections.
    pub fn kill(&mut self) {
        let runtime = self.runtime.take().unwrap();
        let end = std::thread::spawn(move || runtime.shutdown_timeout(BOUND));
        end.join().unwrap();
    }

    pub fn url(&self) -> String {
        format!("http://{}", self.address)
    }

    pub fn mood(&self, mood: Mood) {
        self.state.send_modify(|state| state.mood = mood);
    }

    pub fn serve(&self, bundle: v1::Bundle) {
        self.state.send_modify(|state| state.bundle = Some(bundle));
    }

    pub fn delete_sandbox(&self) {
        self.state.send_modify(|state| state.bundle = None);
    }

    pub fn staleness(&self, ms: u64) {
        self.state.send_modify(|state| state.staleness_ms = ms);
    }

    pub fn lose_leader(&self) {
        self.state.send_modify(|state| state.no_leader = true);
    }

    pub fn regain_leader(&self) {
        self.state.send_modify(|state| state.no_leader = false);
    }

    pub fn member(&self, id: u64, of: u32) {
        self.state.send_modify(|state| state.member = (id, of));
    }

    pub fn asked(&self) -> Vec<Asked> {
        self.asked.borrow().clone()
    }

    /// The agent's login in each open stream.
    pub fn streams(&self) -> Vec<String> {
        let streams = self.streams.borrow();
        let open = streams.iter().filter_map(Weak::upgrade);
        open.map(|login| String::clone(&login)).collect()
    }

    /// Waits until the replica has issued this sandbox token.
    pub async fn renewed(&self, authorization: &str) {
        let mut renewed = self.renewed.subscribe();
        let given = renewed.wait_for(|given| given == authorization);
        within(given).await.unwrap();
    }

    /// The tokens that were reported as rejected.
    pub fn reported(&self) -> Vec<v1::ReportTokenRequest> {
        self.reported.borrow().clone()
    }

    /// Waits until the received requests satisfy a condition.
    pub async fn until_asked(&self, what: impl Fn(&[Asked]) -> bool) {
        let mut asked = self.asked.subscribe();
        within(asked.wait_for(|asked| what(asked))).await.unwrap();
    }
}

impl Drop for Replica {
    fn drop(&mut self) {
        if let Some(runtime) = self.runtime.take() {
            runtime.shutdown_background();
        }
    }
}

#[derive(Clone)]
struct Service {
    clock: Arc<ManualClock>,
    state: watch::Receiver<State>,
    asked: watch::Sender<Vec<Asked>>,
    reported: watch::Sender<Vec<v1::ReportTokenRequest>>,
    renewed: watch::Sender<String>,
    streams: OpenStreams,
}

impl Service {
    /// The state, if the replica should answer.
    async fn admit(&self, asked: Asked) -> Result<State, Status> {
        let min_generation = asked.min_generation;
        let given = asked.authorization.clone();
        self.asked.send_modify(|all| all.push(asked));
        let mut states = self.state.clone();
        let state = states.wait_for(|state| state.mood != Mood::Overloaded);
        let state = state
            .await
            .map_err(|_| Status::unavailable("stopped"))?
            .clone();
        match &state.mood {
            Mood::Hung | Mood::Frozen => futures::future::pending().await,
            Mood::Refuses(code, reason) => return Err(spoken(*code, reason)),
            Mood::Wants(token) if given != format!("Bearer {token}") => {
                return Err(spoken(Code::Unauthenticated, "unauthenticated"));
            }
            Mood::Ended(token) if given == format!("Bearer {token}") => {
                return Err(spoken(Code::Unauthenticated, "token-expired"));
            }
            _ => {}
        }
        let Some(bundle) = &state.bundle else {
            return Err(spoken(Code::NotFound, "not-found"));
        };
        if bundle.generation < min_generation && state.mood != Mood::Forgetful {
            let mut status = spoken(Code::Unavailable, "behind");
            let pushback = "5".parse().unwrap();
            status
                .metadata_mut()
                .insert("grpc-retry-pushback-ms", pushback);
            return Err(status);
        }
        Ok(state)
    }

    fn message(&self, state: &State, held: bool) -> v1::WatchBundleResponse {
        let bundle = state.bundle.clone().unwrap();
        v1::WatchBundleResponse {
            generation: bundle.generation,
            bundle: (!held).then_some(bundle),
            staleness_ms: state.staleness_ms,
            no_leader: state.no_leader,
            overloaded: false,
            server_time_ms: self.clock.now(),
        }
    }
}

fn spoken(code: Code, reason: &str) -> Status {
    let mut status = Status::new(code, reason);
    status
        .metadata_mut()
        .insert("evermint-reason", reason.parse().unwrap());
    status
}

#[tonic::async_trait]
impl Bundles for Service {
    async fn get_bundle(
        &self,
        request: Request<v1::GetBundleRequest>,
    ) -> Result<Response<v1::GetBundleResponse>, Status> {
        let (metadata, _, request) = request.into_parts();
        let asked = Asked {
            stream: false,
            sandbox: request.sandbox,
            workspace: request.workspace,
            min_generation: request.min_generation,
            known_revision: String::new(),
            authorization: authorization(&metadata),
        };
        let state = self.admit(asked).await?;
        Ok(Response::new(v1::GetBundleResponse {
            bundle: state.bundle,
            staleness_ms: state.staleness_ms,
            no_leader: state.no_leader,
            server_time_ms: self.clock.now(),
            expiring: Vec::new(),
        }))
    }

    async fn report_token(
        &self,
        request: Request<v1::ReportTokenRequest>,
    ) -> Result<Response<v1::ReportTokenResponse>, Status> {
        let request = request.into_inner();
        self.reported.send_modify(|all| all.push(request.clone()));
        if let Mood::Refuses(code, reason) = &self.state.borrow().mood {
            return Err(spoken(*code, reason));
        }
        Ok(Response::new(v1::ReportTokenResponse {
            outcome: v1::report_token_response::Outcome::Due.into(),
            generation: request.generation,
            ..Default::default()
        }))
    }

    type WatchBundleStream =
        Pin<Box<dyn Stream<Item = Result<v1::WatchBundleResponse, Status>> + Send>>;

    async fn watch_bundle(
        &self,
        request: Request<v1::WatchBundleRequest>,
    ) -> Result<Response<Self::WatchBundleStream>, Status> {
        let (metadata, _, request) = request.into_parts();
        let asked = Asked {
            stream: true,
            sandbox: request.sandbox,
            workspace: request.workspace,
            min_generation: request.min_generation,
            known_revision: request.known_revision.clone(),
            authorization: authorization(&metadata),
        };
        let authorization = asked.authorization.clone();
        self.admit(asked).await?;

        let login = metadata.get("evermint-agent-proof");
        let login = Arc::new(login.map_or("", |v| v.to_str().unwrap()).to_owned());
        self.streams
            .send_modify(|all| all.push(Arc::downgrade(&login)));
        let mut watching = Watching {
            login,
            authorization,
            service: self.clone(),
            state: self.state.clone(),
            held: request.known_revision,
            said: 0,
        };
        watching.state.mark_changed();
        let stream = futures::stream::unfold(Some(watching), |watching| async {
            let mut watching = watching?;
            match watching.next().await {
                Ok(message) => Some((Ok(message), Some(watching))),
                Err(Some(status)) => Some((Err(status), None)),
                Err(None) => None,
            }
        });
        Ok(Response::new(Box::pin(stream)))
    }
}

fn authorization(metadata: &MetadataMap) -> String {
    let header = metadata.get("authorization");
    header.map_or("", |v| v.to_str().unwrap()).to_owned()
}

/// Renews `t<n>` to `t<n + 1>`, valid for one hour.
#[tonic::async_trait]
impl SandboxTokens for Service {
    async fn issue_sandbox_token(
        &self,
        _: Request<v1::IssueSandboxTokenRequest>,
    ) -> Result<Response<v1::IssueSandboxTokenResponse>, Status> {
        Err(spoken(Code::PermissionDenied, "permission-denied"))
    }

    async fn renew_sandbox_token(
        &self,
        request: Request<v1::RenewSandboxTokenRequest>,
    ) -> Result<Response<v1::RenewSandboxTokenResponse>, Status> {
        if let Mood::Refuses(code, reason) = &self.state.borrow().mood {
            return Err(spoken(*code, reason));
        }
        let shown = authorization(request.metadata());
        let number = shown.strip_prefix("Bearer t").and_then(|n| n.parse().ok());
        let number: u64 = number.ok_or_else(|| spoken(Code::Unauthenticated, "unauthenticated"))?;
        let (now, token) = (self.clock.now(), format!("t{}", number + 1));
        self.renewed.send_replace(format!("Bearer {token}"));
        Ok(Response::new(v1::RenewSandboxTokenResponse {
            token,
            expires_at_ms: now + 3_600_000,
            server_time_ms: now,
            renewable_until_ms: 0,
        }))
    }

    async fn revoke_sandbox_tokens(
        &self,
        _: Request<v1::RevokeSandboxTokensRequest>,
    ) -> Result<Response<v1::RevokeSandboxTokensResponse>, Status> {
        Err(spoken(Code::PermissionDenied, "permission-denied"))
    }
}

struct Watching {
    login: Arc<String>,
    authorization: String,
    service: Service,
    state: watch::Receiver<State>,
    held: String,
    said: usize,
}

const HEARTBEAT: Duration = Duration::from_millis(50);

impl Watching {
    /// The next message or the end of the stream, with or without a status.
    async fn next(&mut self) -> Result<v1::WatchBundleResponse, Option<Status>> {
        loop {
            let heartbeat = timeout(HEARTBEAT, self.state.changed()).await.is_err();
            let state = self.state.borrow_and_update().clone();
            match &state.mood {
                Mood::Hung | Mood::HoldsStreams => futures::future::pending().await,
                Mood::Mute if self.said > 0 => futures::future::pending().await,
                Mood::Frozen => return Err(None),
                Mood::CutsStreams if self.said > 0 => return Err(None),
                Mood::Refuses(code, reason) => return Err(Some(spoken(*code, reason))),
                Mood::Ended(token) if self.authorization == format!("Bearer {token}") => {
                    return Err(Some(spoken(Code::Unauthenticated, "token-expired")));
                }
                _ => {}
            }
            let Some(bundle) = &state.bundle else {
                return Err(Some(spoken(Code::NotFound, "not-found")));
            };
            let held = bundle.revision == self.held;
            if !held || heartbeat || self.said == 0 {
                self.said += 1;
                self.held.clone_from(&bundle.revision);
                return Ok(self.service.message(&state, held));
            }
        }
    }
}

/// A bundle with one route and one credential, both with the same value and without expiry.
pub fn bundle(generation: u64, value: &str) -> v1::Bundle {
    bundle_until(generation, value, None)
}

/// The same bundle with an expiry on the cluster clock.
pub fn bundle_until(generation: u64, value: &str, expires_at_ms: Option<u64>) -> v1::Bundle {
    let token = v1::Token {
        values: [("API_TOKEN".to_owned(), value.to_owned())].into(),
        expires_at_ms,
        generation,
    };
    v1::Bundle {
        sandbox: "00000000-0000-0000-0000-000000000007".to_owned(),
        generation,
        revision: format!("of {value}"),
        routes: vec![v1::ResolvedRoute {
            name: "inference.local".to_owned(),
            provider: "vertex".to_owned(),
            provider_type: "google-vertex-ai".to_owned(),
            model: "gemini".to_owned(),
            credential_key: "API_TOKEN".to_owned(),
            token: Some(token.clone()),
            ..v1::ResolvedRoute::default()
        }],
        credentials: vec![v1::BundleCredential {
            provider: "vertex".to_owned(),
            key: "API_TOKEN".to_owned(),
            token: Some(token),
            unavailable: None,
            ..v1::BundleCredential::default()
        }],
        ..v1::Bundle::default()
    }
}

/// Short intervals for events that tests wait for, and long timeouts for slow machines.
pub fn timing() -> Timing {
    Timing {
        connect: Duration::from_secs(5),
        attempt: Duration::from_secs(5),
        silence: Duration::from_secs(20),
        keepalive: Duration::from_secs(10),
        keepalive_timeout: Duration::from_secs(10),
        backoff_base: Duration::from_millis(5),
        backoff_cap: Duration::from_millis(50),
        stream_min_lifetime: Duration::from_secs(2),
        poll: Duration::from_millis(20),
        rewatch: Duration::from_secs(100),
        resolve: Duration::from_millis(50),
        failback: Duration::from_secs(100),
    }
}

pub fn builder(clock: &Arc<ManualClock>, replicas: &[&Replica]) -> Builder {
    Client::builder()
        .endpoints(replicas.iter().map(|r| r.url()))
        .sandbox("agent-7")
        .workspace("team-a")
        .clock(Arc::clone(clock) as Arc<dyn Clock>)
        .timing(timing())
}

/// A client with its first bundle, and a subscription to changes.
pub async fn ready(builder: Builder) -> (Client, Changes) {
    let client = builder.build().unwrap();
    let changes = client.subscribe();
    within(client.wait_ready()).await.unwrap();
    (client, changes)
}

/// The value that a caller would use now.
pub fn value(snapshot: &Snapshot) -> Option<String> {
    let token = snapshot.credential("API_TOKEN")?.token();
    token
        .value()
        .and_then(Secret::expose_str)
        .map(str::to_owned)
}

/// Waits until a snapshot satisfies a condition.
pub async fn until(
    client: &Client,
    changes: &mut Changes,
    what: impl Fn(&Snapshot) -> bool,
) -> Arc<Snapshot> {
    loop {
        let snapshot = client.snapshot();
        if what(&snapshot) {
            return snapshot;
        }
        within(changes.changed()).await.unwrap();
    }
}

/// Waits for this value.
pub async fn until_value(client: &Client, changes: &mut Changes, expected: &str) -> Arc<Snapshot> {
    until(client, changes, |s| value(s).as_deref() == Some(expected)).await
}

/// Waits until a counter has this value. Counters send no notifications, so it polls.
pub async fn until_counted(client: &Client, what: impl Fn(&Metrics) -> bool) {
    until_seen(|| what(client.metrics())).await;
}

/// Polls until a condition is satisfied.
pub async fn until_seen(what: impl Fn() -> bool) {
    let mut look = tokio::time::interval(Duration::from_millis(1));
    let seen = async {
        while !what() {
            look.tick().await;
        }
    };
    within(seen).await;
}

pub async fn within<T>(future: impl Future<Output = T>) -> T {
    timeout(BOUND, future).await.expect("it takes too long")
}
