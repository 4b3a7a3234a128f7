//! Configures, starts and stops the API server of a replica.

use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;

use axum::Router;
use axum::extract::Request;
use evermint_core::network::IpNetwork;
use evermint_proto::v1::audit_server::AuditServer;
use evermint_proto::v1::calls_server::CallsServer;
use evermint_proto::v1::clients_server::ClientsServer;
use evermint_proto::v1::cluster_server::ClusterServer;
use evermint_proto::v1::connectors_server::ConnectorsServer;
use evermint_proto::v1::encoded::bundles_server::BundlesServer;
use evermint_proto::v1::inference_server::InferenceServer;
use evermint_proto::v1::keys_server::KeysServer;
use evermint_proto::v1::logins_server::LoginsServer;
use evermint_proto::v1::people_server::PeopleServer;
use evermint_proto::v1::profiles_server::ProfilesServer;
use evermint_proto::v1::providers_server::ProvidersServer;
use evermint_proto::v1::refreshes_server::RefreshesServer;
use evermint_proto::v1::resources_server::ResourcesServer;
use evermint_proto::v1::sandbox_tokens_server::SandboxTokensServer;
use evermint_proto::v1::sandboxes_server::SandboxesServer;
use evermint_proto::v1::subscriptions_server::SubscriptionsServer;
use evermint_proto::v1::webhooks_server::WebhooksServer;
use evermint_runtime::supervise;
use evermint_tls::{ClientAuth, ConnectionLimiter, Files, ParsedFiles, ServerConfigs};
use futures::future::BoxFuture;
use tokio::net::TcpListener;
use tokio::sync::watch;
use tokio_util::sync::CancellationToken;
use tonic::transport::server::TcpIncoming;
use tonic_health::pb::health_server::{Health, HealthServer};

use crate::api::grpc::Services;
use crate::api::grpc::subscriptions;
use crate::api::local::LocalApi;
use crate::auth::admin_token::AdminToken;
use crate::auth::authenticate::{AuthMethods, Authenticator};
use crate::auth::identity::oidc::{Oidc, OidcVerifier};
use crate::auth::identity::workload::Issuers;
use crate::auth::login_throttle::LoginThrottle;
use crate::auth::roles::RoleRule;
use crate::limits::bounds::Bounds;
use crate::limits::rates::RateLimiter;
use crate::operations::Operations;
use crate::operations::login::address::LoginConfig;
use crate::ports::Ports;
use crate::replica_state::{ReadLimits, ReplicaState};
use crate::transport::anonymous::AnonymousRequests;
use crate::transport::denied_calls::DeniedCalls;
use crate::transport::http::HttpServer;
use crate::transport::middleware::Middleware;
use crate::transport::routes::Routes;
use crate::transport::{connections, health};

/// Time for running calls to finish after a shutdown.
const DRAIN_TIMEOUT: Duration = Duration::from_secs(5);

/// Configuration of the server.
#[derive(Clone, Debug)]
pub struct Config {
    /// Limits of reads.
    pub limits: ReadLimits,
    /// Limits of clients.
    pub bounds: Bounds,
    /// The admin token. Without this, `oidc` and `certificates`, every client may call everything.
    pub admin: Option<AdminToken>,
    /// The OpenID provider for tokens of operators.
    pub oidc: Option<Oidc>,
    /// Client certificates of operators; requires `tls`.
    pub certificates: Option<ClientCertificates>,
    /// Certificate and key for TLS; without them the server accepts plain HTTP/2.
    pub tls: Option<TlsFiles>,
    /// Networks of load balancers. Their connections begin with a header of the PROXY protocol,
    /// which names the client.
    pub balancers: Vec<IpNetwork>,
    /// Answers calls of this process.
    pub local: LocalApi,
    /// The pages on which users log in.
    pub login: LoginConfig,
}

/// A certificate and its key, in PEM.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct TlsFiles {
    /// The certificate with its chain.
    pub certificate: PathBuf,
    /// Its private key.
    pub key: PathBuf,
}

/// The accepted client certificates.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ClientCertificates {
    /// The CA certificates that sign them, in PEM.
    pub ca: PathBuf,
    /// The rules that grant roles to their names.
    pub roles: Vec<RoleRule>,
}

/// Serves the API on `listener` until `shutdown`. Running calls then have a few seconds to finish;
/// watches end at once.
pub fn serve(
    listener: TcpListener,
    ports: Ports,
    config: Config,
    shutdown: CancellationToken,
) -> BoxFuture<'static, Result<(), evermint_tls::Error>> {
    // Without the box, each crate that calls this would compile the whole gateway again.
    Box::pin(run(listener, ports, config, shutdown))
}

async fn run(
    listener: TcpListener,
    ports: Ports,
    config: Config,
    shutdown: CancellationToken,
) -> Result<(), evermint_tls::Error> {
    let bounds = config.bounds;
    let tls = |files| watch_tls_files(files, config.certificates.as_ref());
    let tls = config.tls.as_ref().map(tls).transpose()?;
    if let Ok(address) = listener.local_addr() {
        tracing::info!(
            %address,
            tls = config.tls.is_some(),
            "serving gRPC and HTTP"
        );
    }

    let replica = Arc::new(ReplicaState::new(Arc::clone(&ports.view), config.limits));
    let oidc = config
        .oidc
        .map(|oidc| Arc::new(OidcVerifier::new(oidc, Arc::clone(&ports.web))));
    let middleware = Arc::new(Middleware {
        authenticator: Authenticator {
            methods: AuthMethods {
                admin: config.admin,
                oidc: oidc.clone(),
                certificates: config.certificates.map(|c| c.roles),
            },
            keyring: Arc::clone(&ports.keyring),
            issuers: Issuers::new(Arc::clone(&ports.web)),
            throttle: LoginThrottle::new(&bounds),
            replica: Arc::clone(&replica),
        },
        rates: RateLimiter::new(&bounds),
        anonymous: AnonymousRequests::default(),
        denied_calls: Arc::new(DeniedCalls::new(&ports.metrics)),
        audit_export: ports.audit_export.clone(),
        bounds: bounds.clone(),
        metrics: ports.metrics.clone(),
    });
    let quotas = bounds.clone();
    let mut operations = Operations::new(ports, Arc::clone(&replica), quotas, shutdown.clone());
    operations.login = config.login;
    let operations = Arc::new(operations);

    let (reporter, health_service) = tonic_health::server::health_reporter();
    let routes = routes(&operations, &middleware, health_service);
    let local = Arc::clone(&routes);
    let local = Router::new().fallback(move |request: Request| local.answer(request));
    config.local.start(local.into(), Arc::clone(&middleware));

    let incoming = TcpIncoming::from(listener).with_nodelay(Some(true));
    let dropped = middleware.metrics.dropped_connections.clone();
    let proxies = bounds.trusted_proxies.clone();
    // Prometheus sees the first increase only of a series that it knows.
    for reason in ["limit", "accept", "tls"] {
        dropped.with_label_values(&[reason]);
    }
    let mut incoming = ConnectionLimiter::new(incoming, bounds.connection_limits())
        .with_proxies(Arc::new(move |ip| {
            proxies.iter().any(|network| network.contains(ip))
        }))
        .reporting(Arc::new(move |reason| {
            dropped.with_label_values(&[reason]).inc()
        }));
    let is_behind_balancer = !config.balancers.is_empty();
    if is_behind_balancer {
        let balancers = config.balancers;
        let is_balancer = move |ip| balancers.iter().any(|network| network.contains(ip));
        incoming = incoming.behind(Arc::new(is_balancer));
    }
    let stop = shutdown.clone();
    let serving = async {
        match tls {
            Some(configs) => {
                let incoming = evermint_tls::incoming(incoming, configs);
                connections::serve(incoming, routes, &bounds, is_behind_balancer, stop).await;
            }
            None => connections::serve(incoming, routes, &bounds, is_behind_balancer, stop).await,
        }
    };
    health::start(&replica, &reporter).await;
    // Ends `DRAIN_TIMEOUT` after the shutdown, which cuts off the calls that are still running.
    let background = async {
        let chores = async {
            tokio::join!(
                supervise("rate limits", || middleware.rates.sweep()),
                supervise("denied calls", || middleware
                    .denied_calls
                    .record(&operations)),
                supervise("client reads", || operations.record_client_reads()),
                supervise("operator reads", || operations.retry_operator_reads()),
                supervise("waiting reads", || operations
                    .wakeups
                    .follow(&*replica.view)),
                supervise("sandbox expiry", || operations.expire_sandboxes()),
                supervise("token expiry", || operations.drop_expired_tokens()),
            )
        };
        tokio::join!(
            async {
                if let Some(oidc) = oidc {
                    supervise("OpenID keys", || oidc.keys.follow(shutdown.clone())).await;
                }
            },
            supervise("bundles", || operations.bundles.follow(shutdown.clone())),
            supervise("gRPC health", || health::report(
                &replica,
                &reporter,
                &middleware.metrics.watch_streams,
                &shutdown
            )),
            shutdown.run_until_cancelled(Box::pin(chores)),
            async {
                shutdown.cancelled().await;
                tokio::time::sleep(DRAIN_TIMEOUT).await;
            },
        );
    };
    tokio::select! {
        () = serving => {}
        () = background => {}
    }
    tokio::join!(
        operations.flush_client_reads(),
        operations.flush_operator_reads()
    );
    Ok(())
}

fn routes(
    operations: &Arc<Operations>,
    middleware: &Arc<Middleware>,
    health: HealthServer<impl Health>,
) -> Arc<Routes> {
    let services = Services {
        operations: Arc::clone(operations),
    };
    let max = middleware.bounds.request_bytes;
    macro_rules! limited {
        ($server:ident) => {
            $server::new(services.clone()).max_decoding_message_size(max)
        };
    }
    // Reflection decodes all descriptors, and most replicas never get a call for it.
    const VALID: &str = "the compiled descriptors are valid";
    let reflection = || {
        tonic_reflection::server::Builder::configure()
            .register_encoded_file_descriptor_set(evermint_proto::FILE_DESCRIPTOR_SET)
            .register_encoded_file_descriptor_set(tonic_health::pb::FILE_DESCRIPTOR_SET)
    };
    let http = HttpServer {
        middleware: Arc::clone(middleware),
        operations: Arc::clone(operations),
    };
    let routes = Routes::new(http)
        .add_service(limited!(ProvidersServer))
        .add_service(limited!(ProfilesServer))
        .add_service(limited!(RefreshesServer))
        .add_service(limited!(LoginsServer))
        .add_service(limited!(ConnectorsServer))
        .add_service(limited!(InferenceServer))
        .add_service(limited!(SandboxesServer))
        .add_service(limited!(SandboxTokensServer))
        .add_service(limited!(BundlesServer))
        .add_service(
            SubscriptionsServer::new(services.clone())
                .max_decoding_message_size(subscriptions::REQUEST_MAX),
        )
        .add_service(limited!(CallsServer))
        .add_service(limited!(ClientsServer))
        .add_service(limited!(ResourcesServer))
        .add_service(limited!(ClusterServer))
        .add_service(limited!(PeopleServer))
        .add_service(limited!(WebhooksServer))
        .add_service(limited!(KeysServer))
        .add_service(limited!(AuditServer))
        .add_service(health)
        .add_lazy_service(move || reflection().build_v1().expect(VALID))
        .add_lazy_service(move || reflection().build_v1alpha().expect(VALID));
    Arc::new(routes)
}

/// Reads certificate and key, and reads them again whenever the files change, until the server
/// stops.
fn watch_tls_files(
    files: &TlsFiles,
    clients: Option<&ClientCertificates>,
) -> Result<ServerConfigs, evermint_tls::Error> {
    let files = Files {
        certificate: files.certificate.clone(),
        key: files.key.clone(),
        ca: clients.map(|clients| clients.ca.clone()),
    };
    let material = files.read()?;
    let (sender, configs) = watch::channel(Arc::new(tls_config(&material)?));
    tokio::spawn(async move {
        let reload = |material: &ParsedFiles| match tls_config(material) {
            Ok(config) => {
                sender.send_replace(Arc::new(config));
            }
            Err(error) => {
                tracing::warn!(%error, "cannot use the changed certificate files; keeping the old ones");
            }
        };
        tokio::select! {
            () = evermint_tls::follow(files, material, reload) => {}
            () = sender.closed() => {}
        }
    });
    Ok(configs)
}

fn tls_config(material: &ParsedFiles) -> Result<rustls::ServerConfig, evermint_tls::Error> {
    // Sandboxes have no certificates.
    let clients = match &material.roots {
        Some(roots) => ClientAuth::Optional(Arc::clone(roots)),
        None => ClientAuth::None,
    };
    let mut config = evermint_tls::server_config(Arc::clone(&material.identity), clients)?;
    config.alpn_protocols.push(b"http/1.1".to_vec());
    Ok(config)
}
