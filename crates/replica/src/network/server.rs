//! The gRPC server on the peer port, which other replicas call.
//!
//! It starts before the replica is a member of a cluster, so that new replicas find each other; all
//! calls but `Hello` are refused until then. `admission` handles the calls of replicas that want to
//! join, `members` those of members, and `authorize` checks the sender of each member's call.

mod admission;
mod authorize;
mod members;

use std::sync::{Arc, OnceLock, Weak};
use std::time::Duration;

use evermint_core::id::InstallationId;
use evermint_proto::replica::v1::admission_server::AdmissionServer;
use evermint_proto::replica::v1::replica_server::ReplicaServer;
use evermint_seal::Keyring;
use evermint_tls::{ConnectionLimiter, ConnectionLimits};
use futures::StreamExt as _;
use tokio::sync::Semaphore;
use tokio_util::sync::CancellationToken;
use tonic::Status;
use tonic::service::interceptor::InterceptedService;
use tonic::transport::Server;
use uuid::Uuid;

use crate::config::Config;
use crate::local::Local;
use crate::membership::join_limiter::{self, JoinLimiter};
use crate::membership::succession::Succession;
use crate::network::peers::MESSAGE_BYTES_MAX;
use crate::network::security::{ProofVerifier, Security};
use crate::network::transport::Listener;
use crate::storage::identity::Member;

/// How long unfinished calls may take when the replica stops.
const SHUTDOWN_GRACE: Duration = Duration::from_millis(500);

/// Maximum length of the headers of a call, in bytes. They are read before the sender is
/// authenticated.
const HEADER_BYTES_MAX: u32 = 4 * 1024;

/// Maximum number of concurrent calls on one connection.
const STREAMS_MAX: u32 = 128;

/// State of the services for other replicas.
pub(crate) struct ServerState {
    pub(crate) installation: InstallationId,
    pub(crate) peer_address: String,
    /// Whether this replica may start a cluster.
    pub(crate) may_bootstrap: bool,
    pub(crate) vetoes_bootstrap: bool,
    /// Its membership. Set before the replica runs: a restarting one must not look like one without
    /// a cluster.
    pub(crate) member: OnceLock<Member>,
    /// Set before the first survey, so that replicas which start together see each other.
    pub(crate) succession: OnceLock<Arc<Succession>>,
    /// Key-encryption keys, to verify that a call is from a replica of this cluster.
    keyring: Arc<Keyring>,
    /// A random value that a new replica has to include in its proof, so that a join request cannot
    /// be replayed after a restart.
    challenge: [u8; 16],
    /// The TLS mode, which determines how the replica at the other end is identified.
    security: Security,
    /// Set once the replica is a member.
    pub(crate) local: OnceLock<Arc<Local>>,
    /// Limits the installation of snapshots to one at a time.
    installing: Semaphore,
    /// A handle for streams, which outlive the `&self` of the call that opens them.
    this: Weak<Self>,
    stop: CancellationToken,
}

impl ServerState {
    pub(crate) fn new(
        installation: InstallationId,
        peer_address: String,
        config: &Config,
        member: Option<Member>,
        security: Security,
        stop: CancellationToken,
    ) -> Arc<Self> {
        Arc::new_cyclic(|this| Self {
            installation,
            peer_address,
            may_bootstrap: config.expect().is_some(),
            vetoes_bootstrap: config.vetoes_bootstrap(),
            member: member.map(OnceLock::from).unwrap_or_default(),
            keyring: Arc::clone(&config.keyring),
            challenge: *Uuid::new_v4().as_bytes(),
            security,
            succession: OnceLock::new(),
            local: OnceLock::new(),
            installing: Semaphore::new(1),
            this: this.clone(),
            stop,
        })
    }

    fn running(&self) -> Result<&Arc<Local>, Status> {
        let local = self.local.get();
        local.ok_or_else(|| Status::failed_precondition("this replica is in no cluster yet"))
    }
}

/// Runs the server until `stop`; then unfinished calls have a moment to end.
pub(crate) fn serve(
    listener: Listener,
    state: Arc<ServerState>,
    stop: CancellationToken,
) -> impl Future<Output = ()> + Send + 'static {
    let members = ReplicaServer::from_arc(state.clone())
        .max_decoding_message_size(MESSAGE_BYTES_MAX)
        .max_encoding_message_size(MESSAGE_BYTES_MAX);
    let members = InterceptedService::new(members, ProofVerifier(Arc::clone(&state.keyring)));
    let admission = AdmissionServer::from_arc(state.clone());
    let join_limiter =
        JoinLimiter::new(admission.max_decoding_message_size(join_limiter::BYTES_MAX));

    let mut server = Server::builder()
        .max_concurrent_streams(STREAMS_MAX)
        // After this replica was busy for a moment, its peers cancel many calls at once. With a
        // lower limit, HTTP/2 would close the connection.
        .http2_max_pending_accept_reset_streams(Some(STREAMS_MAX as usize))
        .http2_max_header_list_size(HEADER_BYTES_MAX);
    if let Some(age) = state.security.connection_age() {
        server = server.max_connection_age(age);
    }
    let tls = state.security.server();
    let report = crate::network::security::handshake_logger(state.security.clone());
    let router = server.add_service(members).add_service(join_limiter);

    async move {
        let graceful = stop.clone().cancelled_owned();
        let serving = async {
            let incoming = match listener {
                Listener::Tcp(incoming) => {
                    ConnectionLimiter::new(incoming, ConnectionLimits::default())
                }
                Listener::Simulated(simulator) => {
                    let incoming = simulator.listen().map(Ok::<_, std::io::Error>);
                    return router
                        .serve_with_incoming_shutdown(incoming, graceful)
                        .await;
                }
            };
            match tls {
                Some(configs) => {
                    let incoming = evermint_tls::incoming_reporting(incoming, configs, report);
                    let incoming = std::pin::pin!(incoming);
                    router
                        .serve_with_incoming_shutdown(incoming, graceful)
                        .await
                }
                None => {
                    router
                        .serve_with_incoming_shutdown(incoming, graceful)
                        .await
                }
            }
        };

        let late = async {
            stop.cancelled().await;
            tokio::time::sleep(SHUTDOWN_GRACE).await;
        };
        tokio::select! {
            served = serving => if let Err(error) = served {
                tracing::error!(%error, "the replica port is closed");
            },
            () = late => {}
        }
    }
}
