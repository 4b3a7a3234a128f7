//! Bare servers in processes of their own: a tonic server of the services for bundles and
//! providers, and an axum server. They answer with bytes that they were given, and do nothing else.

use std::path::Path;
use std::pin::Pin;
use std::sync::Arc;

use anyhow::Context as _;
use axum::Router;
use axum::http::header;
use axum::serve::ListenerExt as _;
use bytes::Bytes;
use evermint_proto::v1;
use evermint_proto::v1::bundles_client::BundlesClient;
use evermint_proto::v1::encoded;
use evermint_proto::v1::encoded::bundles_server::{Bundles, BundlesServer};
use evermint_proto::v1::providers_server::{Providers, ProvidersServer};
use futures::{Stream, StreamExt};
use tokio::net::{TcpListener, TcpStream};
use tokio::sync::watch;
use tokio_stream::wrappers::WatchStream;
use tonic::transport::Channel;
use tonic::transport::server::TcpIncoming;
use tonic::{Request, Response, Status};

use crate::cluster::free;
use crate::process::{Process, own};

/// The name of its process: see `main`.
pub(crate) const NAME: &str = "bare-server";

/// The kind of a server.
const GRPC: &str = "grpc";
const HTTP: &str = "http";

/// A running server.
pub(crate) struct Bare {
    pub(crate) url: String,
    pub(crate) process: Process,
}

impl Bare {
    /// Starts a tonic server that answers with `bundle`. It keeps its files in `dir`.
    pub(crate) async fn start(bundle: &Bytes, dir: &Path) -> anyhow::Result<Self> {
        Self::start_kind(GRPC, bundle, dir).await
    }

    /// Starts an axum server that answers each request with the JSON `answer`. It keeps its files
    /// in `dir`.
    pub(crate) async fn start_http(answer: &Bytes, dir: &Path) -> anyhow::Result<Self> {
        Self::start_kind(HTTP, answer, dir).await
    }

    async fn start_kind(kind: &str, answer: &Bytes, dir: &Path) -> anyhow::Result<Self> {
        let (address, file) = (free()?.to_string(), dir.join(kind));
        std::fs::write(&file, answer)?;
        let mut command = own(NAME)?;
        let command = command.args([kind, &address]).arg(file);
        let process = Process::start(command, &dir.join("bare.log"));
        let bare = Self {
            url: format!("http://{address}"),
            process,
        };
        for _ in 0..500 {
            if TcpStream::connect(&address).await.is_ok() {
                return Ok(bare);
            }
            tokio::time::sleep(std::time::Duration::from_millis(10)).await;
        }
        anyhow::bail!("the bare server does not start")
    }

    /// Sends the next bundle to all watchers, and gives its generation.
    pub(crate) async fn change(&self, client: &mut BundlesClient<Channel>) -> anyhow::Result<u64> {
        let changed = client
            .report_token(v1::ReportTokenRequest::default())
            .await?;
        let generation = changed.metadata().get(GENERATION).context("a generation")?;
        Ok(generation.to_str()?.parse()?)
    }
}

const GENERATION: &str = "generation";

/// Serves the answer in a file at an address, until it is killed.
pub(crate) fn serve(args: &[String]) -> anyhow::Result<()> {
    let [kind, address, file] = args else {
        anyhow::bail!("usage: KIND ADDRESS FILE");
    };
    let answer = Bytes::from(std::fs::read(file)?);
    let runtime = tokio::runtime::Builder::new_multi_thread()
        .enable_all()
        .build()?;
    runtime.block_on(async {
        if kind == HTTP {
            let listener = TcpListener::bind(address).await?.tap_io(|stream| {
                let _ = stream.set_nodelay(true);
            });
            return Ok(axum::serve(listener, http(answer)).await?);
        }
        let incoming = TcpIncoming::bind(address.parse()?)?.with_nodelay(Some(true));
        let service = BundlesServer::new(Service {
            bundle: answer,
            generation: watch::Sender::new(0),
        });
        let server = tonic::transport::Server::builder()
            .add_service(service)
            .add_service(ProvidersServer::new(Echo));
        Ok(server.serve_with_incoming(incoming).await?)
    })
}

fn http(answer: Bytes) -> Router {
    let json = [
        (header::CONTENT_TYPE, "application/json"),
        (header::CACHE_CONTROL, "no-store"),
    ];
    // The request is read whole, as by the token endpoint.
    Router::new().fallback(async move |_: Bytes| (json, answer))
}

struct Service {
    bundle: Bytes,
    generation: watch::Sender<u64>,
}

#[tonic::async_trait]
impl Bundles for Service {
    async fn get_bundle(
        &self,
        _: Request<v1::GetBundleRequest>,
    ) -> Result<Response<encoded::GetBundleResponse>, Status> {
        Ok(Response::new(encoded::GetBundleResponse {
            bundle: Some(self.bundle.clone()),
            staleness_ms: 0,
            no_leader: false,
            server_time_ms: 0,
            expiring: Vec::new(),
        }))
    }

    /// Stands for a change of the bundle.
    async fn report_token(
        &self,
        _: Request<v1::ReportTokenRequest>,
    ) -> Result<Response<v1::ReportTokenResponse>, Status> {
        self.generation.send_modify(|generation| *generation += 1);
        let mut response = Response::new(v1::ReportTokenResponse::default());
        let generation = (*self.generation.borrow()).into();
        response.metadata_mut().insert(GENERATION, generation);
        Ok(response)
    }

    type WatchBundleStream =
        Pin<Box<dyn Stream<Item = Result<encoded::WatchBundleResponse, Status>> + Send>>;

    async fn watch_bundle(
        &self,
        _: Request<v1::WatchBundleRequest>,
    ) -> Result<Response<Self::WatchBundleStream>, Status> {
        let bundle = Arc::new(self.bundle.clone());
        let answers = WatchStream::new(self.generation.subscribe()).map(move |generation| {
            Ok(encoded::WatchBundleResponse {
                bundle: Some(bundle.as_ref().clone()),
                staleness_ms: 0,
                no_leader: false,
                overloaded: false,
                server_time_ms: 0,
                generation,
            })
        });
        Ok(Response::new(Box::pin(answers)))
    }
}

/// Answers an update with the updated provider, as a replica does, and stores nothing.
struct Echo;

#[tonic::async_trait]
impl Providers for Echo {
    async fn update_provider(
        &self,
        request: Request<v1::UpdateProviderRequest>,
    ) -> Result<Response<v1::UpdateProviderResponse>, Status> {
        let provider = v1::Provider {
            config: request.into_inner().config,
            ..v1::Provider::default()
        };
        Ok(Response::new(v1::UpdateProviderResponse {
            provider: Some(provider),
            ..v1::UpdateProviderResponse::default()
        }))
    }

    async fn create_provider(
        &self,
        _: Request<v1::CreateProviderRequest>,
    ) -> Result<Response<v1::CreateProviderResponse>, Status> {
        Err(Status::unimplemented("only updates are measured"))
    }

    async fn get_provider(
        &self,
        _: Request<v1::GetProviderRequest>,
    ) -> Result<Response<v1::GetProviderResponse>, Status> {
        Err(Status::unimplemented("only updates are measured"))
    }

    async fn list_providers(
        &self,
        _: Request<v1::ListProvidersRequest>,
    ) -> Result<Response<v1::ListProvidersResponse>, Status> {
        Err(Status::unimplemented("only updates are measured"))
    }

    async fn delete_provider(
        &self,
        _: Request<v1::DeleteProviderRequest>,
    ) -> Result<Response<v1::DeleteProviderResponse>, Status> {
        Err(Status::unimplemented("only updates are measured"))
    }
}
