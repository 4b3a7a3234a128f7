//! A gateway that serves a given bundle.

use std::net::SocketAddr;
use std::pin::Pin;
use std::time::{Duration, SystemTime, UNIX_EPOCH};

use evermint_proto::v1;
use evermint_proto::v1::bundles_server::{Bundles, BundlesServer};
use evermint_proto::v1::calls_server::{Calls, CallsServer};
use evermint_proto::v1::report_token_response::Outcome;
use futures::{Stream, StreamExt, stream};
use tokio::net::TcpListener;
use tokio::sync::watch;
use tokio::task::JoinSet;
use tokio::time::timeout;
use tonic::transport::Server;
use tonic::transport::server::TcpIncoming;
use tonic::{Request, Response, Status};

/// A running gateway; stopped when it is dropped.
#[derive(Debug)]
pub struct Gateway {
    address: SocketAddr,
    bundle: watch::Sender<Option<v1::Bundle>>,
    outcome: watch::Sender<Outcome>,
    reported: watch::Sender<Vec<v1::ReportTokenRequest>>,
    calls: watch::Receiver<Option<v1::CallReport>>,
    _server: JoinSet<()>,
}

/// Milliseconds since 1970.
pub(crate) fn now_ms() -> u64 {
    let now = SystemTime::now()
        .duration_since(UNIX_EPOCH)
        .unwrap_or_default();
    u64::try_from(now.as_millis()).unwrap_or(u64::MAX)
}

impl Gateway {
    /// Starts a gateway that is unavailable until it has a bundle.
    ///
    /// # Panics
    /// If it cannot listen.
    pub async fn start() -> Self {
        let listener = TcpListener::bind("127.0.0.1:0").await.expect("a port");
        let address = listener.local_addr().expect("its address");
        let bundle = watch::Sender::new(None);
        let outcome = watch::Sender::new(Outcome::Due);
        let reported = watch::Sender::new(Vec::new());
        let service = Service {
            bundle: bundle.subscribe(),
            outcome: outcome.subscribe(),
            reported: reported.clone(),
        };
        let (last_calls, calls) = watch::channel(None);
        let mut server = JoinSet::new();
        server.spawn(async move {
            let serving = Server::builder()
                .add_service(BundlesServer::new(service))
                .add_service(CallsServer::new(LastCalls(last_calls)))
                .serve_with_incoming(TcpIncoming::from(listener));
            let _ = serving.await;
        });
        Self {
            address,
            bundle,
            outcome,
            reported,
            calls,
            _server: server,
        }
    }

    /// Sets the bundle.
    pub fn serve(&self, bundle: v1::Bundle) {
        self.bundle.send_replace(Some(bundle));
    }

    /// Sets the response to reports of refused tokens.
    pub fn answer_reports(&self, outcome: Outcome) {
        self.outcome.send_replace(outcome);
    }

    /// The received reports of refused tokens.
    pub fn reported(&self) -> Vec<v1::ReportTokenRequest> {
        self.reported.borrow().clone()
    }

    /// Waits until a refused token was reported.
    pub async fn until_reported(&self) {
        let mut reported = self.reported.subscribe();
        let _ = reported.wait_for(|all| !all.is_empty()).await;
    }

    /// The last report of calls.
    pub fn last_calls(&self) -> Option<v1::CallReport> {
        self.calls.borrow().clone()
    }

    /// URL of the gateway.
    pub fn url(&self) -> String {
        format!("http://{}", self.address)
    }
}

#[derive(Clone)]
struct Service {
    bundle: watch::Receiver<Option<v1::Bundle>>,
    outcome: watch::Receiver<Outcome>,
    reported: watch::Sender<Vec<v1::ReportTokenRequest>>,
}

const HEARTBEAT: Duration = Duration::from_secs(1);

#[tonic::async_trait]
impl Bundles for Service {
    async fn get_bundle(
        &self,
        _: Request<v1::GetBundleRequest>,
    ) -> Result<Response<v1::GetBundleResponse>, Status> {
        let bundle = self.bundle.borrow().clone();
        let bundle = bundle.ok_or_else(|| Status::unavailable("not yet"))?;
        Ok(Response::new(v1::GetBundleResponse {
            bundle: Some(bundle),
            server_time_ms: now_ms(),
            ..v1::GetBundleResponse::default()
        }))
    }

    async fn report_token(
        &self,
        request: Request<v1::ReportTokenRequest>,
    ) -> Result<Response<v1::ReportTokenResponse>, Status> {
        let request = request.into_inner();
        let generation = request.generation;
        self.reported.send_modify(|all| all.push(request));
        let outcome = *self.outcome.borrow();
        Ok(Response::new(v1::ReportTokenResponse {
            outcome: outcome.into(),
            // The beginning of the year 2100.
            not_before_ms: (outcome == Outcome::NotYet).then_some(4_102_444_800_000),
            generation,
            ..Default::default()
        }))
    }

    type WatchBundleStream =
        Pin<Box<dyn Stream<Item = Result<v1::WatchBundleResponse, Status>> + Send>>;

    async fn watch_bundle(
        &self,
        _: Request<v1::WatchBundleRequest>,
    ) -> Result<Response<Self::WatchBundleStream>, Status> {
        let mut bundle = self.bundle.clone();
        if bundle.borrow().is_none() {
            return Err(Status::unavailable("not yet"));
        }
        bundle.mark_changed();
        let messages = stream::unfold(bundle, |mut bundle| async {
            let changed = match timeout(HEARTBEAT, bundle.changed()).await {
                Ok(Ok(())) => true,
                Ok(Err(_)) => return None,
                Err(_) => false,
            };
            let now = bundle.borrow_and_update().clone()?;
            let message = v1::WatchBundleResponse {
                generation: now.generation,
                bundle: changed.then_some(now),
                staleness_ms: 0,
                no_leader: false,
                overloaded: false,
                server_time_ms: now_ms(),
            };
            Some((Ok(message), bundle))
        });
        Ok(Response::new(messages.boxed()))
    }
}

struct LastCalls(watch::Sender<Option<v1::CallReport>>);

#[tonic::async_trait]
impl Calls for LastCalls {
    async fn check_in(
        &self,
        _: Request<v1::CheckInRequest>,
    ) -> Result<Response<v1::CheckInResponse>, Status> {
        Err(Status::unimplemented("the mock serves one sandbox"))
    }

    async fn report_calls(
        &self,
        request: Request<v1::ReportCallsRequest>,
    ) -> Result<Response<v1::ReportCallsResponse>, Status> {
        self.0.send_replace(request.into_inner().report);
        Ok(Response::new(v1::ReportCallsResponse {}))
    }

    async fn list_calls(
        &self,
        _: Request<v1::ListCallsRequest>,
    ) -> Result<Response<v1::ListCallsResponse>, Status> {
        Err(Status::unimplemented("agents do not list calls"))
    }
}
