//! Calls to the cluster as an operator makes them: to any replica, and to the next one after a
//! failure.

use std::collections::BTreeMap;
use std::sync::atomic::{AtomicBool, AtomicUsize, Ordering};
use std::sync::{Arc, Mutex};
use std::time::{Duration, Instant};

use evermint_proto::v1::IssueSandboxTokenRequest;
use evermint_proto::v1::bundles_client::BundlesClient;
use evermint_proto::v1::cluster_client::ClusterClient;
use evermint_proto::v1::providers_client::ProvidersClient;
use evermint_proto::v1::refreshes_client::RefreshesClient;
use evermint_proto::v1::sandbox_tokens_client::SandboxTokensClient;
use evermint_proto::v1::sandboxes_client::SandboxesClient;
use tonic::service::Interceptor;
use tonic::service::interceptor::InterceptedService;
use tonic::transport::{self, Endpoint};
use tonic::{Code, Request, Response, Status};

/// The login of the operator, unless [`Options::login`](crate::Options::login) is off.
pub const ADMIN_TOKEN: &str = "the-admin-token-of-test-clusters";

/// Timeout of one call to one replica.
const CALL: Duration = Duration::from_secs(5);
/// Connect timeout; on loopback only a stopped process takes long.
const CONNECT: Duration = Duration::from_secs(1);
/// How long the cluster may take for a call: an election, and one call without an answer.
const BOUND: Duration = Duration::from_secs(20);
/// Pause before the next round over all replicas.
const PAUSE: Duration = Duration::from_millis(50);

/// A connection to one replica, with a login.
pub type Channel = InterceptedService<transport::Channel, Login>;

/// Adds a bearer token to each call, if there is one.
#[derive(Clone, Debug, Default)]
pub struct Login(Option<Arc<str>>);

impl Interceptor for Login {
    fn call(&mut self, mut request: Request<()>) -> Result<Request<()>, Status> {
        if let Some(token) = &self.0
            && !request.metadata().contains_key("authorization")
        {
            request.metadata_mut().insert(
                "authorization",
                format!("Bearer {token}").parse().expect("a token is ASCII"),
            );
        }
        Ok(request)
    }
}

/// Clients of all replicas.
#[derive(Clone, Debug)]
pub struct Admin {
    channels: Vec<transport::Channel>,
    login: Login,
    sandbox_tokens: Arc<Mutex<BTreeMap<String, String>>>,
    /// Replicas that are worth asking: the harness knows which it has stopped.
    up: Arc<[AtomicBool]>,
    next: Arc<AtomicUsize>,
}

impl Admin {
    /// Creates clients of the replicas at `urls`. They connect when they are used.
    pub fn new(urls: impl IntoIterator<Item = String>) -> Self {
        let channel = |url: String| {
            Endpoint::from_shared(url)
                .expect("a URL")
                .connect_timeout(CONNECT)
                .timeout(CALL)
                .connect_lazy()
        };
        let channels: Vec<_> = urls.into_iter().map(channel).collect();
        Self {
            up: channels.iter().map(|_| AtomicBool::new(false)).collect(),
            channels,
            login: Login::default(),
            sandbox_tokens: Arc::default(),
            next: Arc::default(),
        }
    }

    /// The same connections with this login.
    #[must_use]
    pub fn with_token(&self, token: Option<&str>) -> Self {
        Self {
            login: Login(token.map(Arc::from)),
            ..self.clone()
        }
    }

    /// Issues the token for [`as_sandbox`](Self::as_sandbox), if calls need a login.
    pub(crate) async fn issue_token(&self, sandbox: &str) {
        if self.login.0.is_none() {
            return;
        }
        let request = IssueSandboxTokenRequest {
            sandbox: sandbox.to_owned(),
            ..Default::default()
        };
        let issue = async |channel| {
            SandboxTokensClient::new(channel)
                .issue_sandbox_token(request.clone())
                .await
        };
        let token = self.call("issue a sandbox's token", issue).await.token;
        self.sandbox_tokens
            .lock()
            .expect("no panic")
            .insert(sandbox.to_owned(), token);
    }

    /// The same connections with the login of a sandbox that [`Sandboxes`](crate::Sandboxes) has
    /// registered.
    #[must_use]
    pub fn as_sandbox(&self, name: &str) -> Self {
        self.with_token(
            self.sandbox_tokens
                .lock()
                .expect("no panic")
                .get(name)
                .map(String::as_str),
        )
    }

    /// Returns the connection to one replica, which may be down.
    pub fn on(&self, replica: usize) -> Channel {
        InterceptedService::new(self.channels[replica].clone(), self.login.clone())
    }

    /// Number of replicas, running or not.
    pub fn replicas(&self) -> usize {
        self.channels.len()
    }

    /// Sets whether a replica is worth asking.
    pub fn mark(&self, replica: usize, up: bool) {
        self.up[replica].store(up, Ordering::Relaxed);
    }

    pub(crate) fn is_up(&self, replica: usize) -> bool {
        self.up[replica].load(Ordering::Relaxed)
    }

    /// Returns the next replica in turn that is up.
    pub(crate) fn next_channel(&self) -> Channel {
        let first = self.next.fetch_add(1, Ordering::Relaxed);
        let turns = (first..).map(|turn| turn % self.channels.len());
        let mut up = turns.take(self.channels.len()).filter(|n| self.is_up(*n));
        self.on(up.next().expect("no replica is up"))
    }

    /// Calls one replica after the other until one succeeds. The call may be carried out more than
    /// once, so it has to be idempotent.
    ///
    /// # Panics
    /// If none succeeds within 20 s, or the call is refused.
    pub async fn call<T>(
        &self,
        what: &str,
        call: impl AsyncFn(Channel) -> Result<Response<T>, Status>,
    ) -> T {
        match self.attempt(call).await {
            Ok(answer) => answer,
            Err(status) => panic!("{what}: {status:?}"),
        }
    }

    /// As [`call`](Self::call), for calls that may be refused.
    ///
    /// # Errors
    /// The refusal, or the last error of a replica.
    pub async fn attempt<T>(
        &self,
        call: impl AsyncFn(Channel) -> Result<Response<T>, Status>,
    ) -> Result<T, Status> {
        let started = Instant::now();
        loop {
            match call(self.next_channel()).await {
                Ok(answer) => return Ok(answer.into_inner()),
                Err(status) if may_pass(&status) && started.elapsed() < BOUND => {
                    tokio::time::sleep(PAUSE).await;
                }
                Err(status) => return Err(status),
            }
        }
    }
}

/// Whether another replica, or the same one a little later, may succeed.
pub(crate) fn may_pass(status: &Status) -> bool {
    // A replica that stops closes its connections; a call at this moment ends with an internal
    // error. One that starts slowly finds calls that were given up meanwhile, and closes their
    // connection as a flood.
    let was_closed = matches!(status.code(), Code::Internal | Code::ResourceExhausted)
        && status.message().starts_with("h2 protocol");
    was_closed
        || matches!(
            status.code(),
            Code::Unavailable | Code::DeadlineExceeded | Code::Cancelled | Code::Unknown
        )
}

/// Returns the client of a service on this channel.
pub(crate) fn providers(channel: Channel) -> ProvidersClient<Channel> {
    ProvidersClient::new(channel)
}

pub(crate) fn refreshes(channel: Channel) -> RefreshesClient<Channel> {
    RefreshesClient::new(channel)
}

pub(crate) fn sandboxes(channel: Channel) -> SandboxesClient<Channel> {
    SandboxesClient::new(channel)
}

pub(crate) fn bundles(channel: Channel) -> BundlesClient<Channel> {
    BundlesClient::new(channel)
}

pub(crate) fn cluster(channel: Channel) -> ClusterClient<Channel> {
    ClusterClient::new(channel)
}
