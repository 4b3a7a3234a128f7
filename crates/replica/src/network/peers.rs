//! Connections to other replicas: one for each address and traffic class, kept and reused.

use std::collections::BTreeMap;
use std::sync::{Arc, Mutex, OnceLock};
use std::time::Duration;

use evermint_core::id::ReplicaId;
use evermint_net::dns;
use evermint_proto::replica::v1::HelloResponse;
use evermint_proto::replica::v1::admission_client::AdmissionClient;
use evermint_proto::replica::v1::replica_client::ReplicaClient;
use evermint_runtime::lock;
use evermint_seal::Keyring;
use evermint_tls::{ClientConfigs, ConnectFailure, Connector};
use rustls::pki_types::ServerName;
use tokio::runtime::Handle;
use tonic::service::interceptor::InterceptedService;
use tonic::transport::{Channel, Endpoint};

use crate::network::security::{self, CertificateNames, InvalidHost, ProofSigner, Security};
use crate::network::transport;
use crate::storage::identity::Member;

/// Why another replica cannot be called, or did not respond.
#[derive(Debug, thiserror::Error)]
pub(crate) enum PeerError {
    #[error("this replica is in no cluster yet")]
    NotJoined,
    #[error("this replica has no certificate yet")]
    NoCertificate,
    #[error("no address of replica {0} is known")]
    NoAddress(ReplicaId),
    #[error("peer address {address}: {cause}")]
    InvalidAddress {
        address: String,
        cause: tonic::transport::Error,
    },
    #[error(transparent)]
    InvalidHost(#[from] InvalidHost),
    #[error(transparent)]
    Lookup(dns::LookupError),
    #[error("no answer in time")]
    Timeout,
    #[error("{}", .0.message())]
    Call(Box<tonic::Status>),
    /// Unlike [`Call`](Self::Call), this shows the status code and the cause.
    #[error("{0}")]
    Heartbeat(Box<tonic::Status>),
}

impl PeerError {
    pub(crate) fn call(status: tonic::Status) -> Self {
        Self::Call(Box::new(status))
    }
}

/// Maximum length of a message between replicas, in bytes: more than an append of one entry of the
/// maximum size, or a chunk of a snapshot.
pub(crate) const MESSAGE_BYTES_MAX: usize = 8 * 1024 * 1024;

/// Time limit for a `Hello` call, which asks which replica is at an address.
pub(crate) const HELLO_TIMEOUT: Duration = Duration::from_secs(2);
/// Keepalive interval of idle connections, and timeout of the response.
const KEEP_ALIVE: Duration = Duration::from_secs(5);

/// Bytes in flight on one stream, and on one connection.
const STREAM_WINDOW: u32 = 4 * 1024 * 1024;
const CONNECTION_WINDOW: u32 = 8 * 1024 * 1024;

/// A client for calls to another member.
pub(crate) type PeerClient = ReplicaClient<InterceptedService<Channel, ProofSigner>>;

/// The kind of traffic on a connection. Each kind has its own connection, so that bulk data, such
/// as a snapshot, cannot delay Raft's heartbeats and votes.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum TrafficClass {
    /// Raft's own messages.
    Raft,
    /// Everything else.
    Bulk,
}

type PeerConnections = BTreeMap<(ReplicaId, String, TrafficClass), PeerClient>;

/// Connections to other replicas.
#[derive(Clone)]
pub(crate) struct PeerClients {
    security: Security,
    keyring: Arc<Keyring>,
    me: Arc<OnceLock<Member>>,
    connections: Arc<Mutex<PeerConnections>>,
    /// Reports that the certificate files have changed since `connections` were opened.
    reloads: Option<Arc<Mutex<ClientConfigs>>>,
    /// Runs the shared connections. On the runtime of their first caller, heartbeats could wait
    /// behind the tasks of the API or of the actors.
    runtime: Handle,
}

impl PeerClients {
    pub(crate) fn new(security: Security, keyring: Arc<Keyring>) -> Self {
        let reloads = match &security {
            Security::Files(files) => Some(Arc::new(Mutex::new(files.client.clone()))),
            Security::Plain | Security::BuiltIn(_) => None,
        };
        Self {
            reloads,
            security,
            keyring,
            me: Arc::default(),
            connections: Arc::default(),
            runtime: Handle::current(),
        }
    }

    /// Sets the identity of this replica, which allows calls to other members.
    pub(crate) fn set_member(&self, me: Member) {
        self.me.get_or_init(|| me);
    }

    /// Returns a client for a member at `address`. It connects when it is used.
    ///
    /// # Errors
    /// If `address` is not `host:port`.
    pub(crate) fn client(
        &self,
        replica: ReplicaId,
        address: &str,
        class: TrafficClass,
    ) -> Result<PeerClient, PeerError> {
        let me = self.me.get().ok_or(PeerError::NotJoined)?;
        let mut connections = lock(&self.connections);

        // A peer checks the name in our certificate at each call, and not in the handshake. So a
        // connection with a wrong name would stay open, and fail after the file is corrected.
        if let Some(reloads) = &self.reloads
            && lock(reloads).borrow_and_update().has_changed()
        {
            connections.clear();
        }

        let key = (replica, address.to_owned(), class);
        if let Some(client) = connections.get(&key) {
            return Ok(client.clone());
        }

        let names = self.security.names();
        let name = names.map(|names| names.for_replica(replica, Some(address)));
        let name = name.transpose()?.flatten();
        let _entered = self.runtime.enter();
        let channel = channel(address, connector(self.security.client(), name)?)?;
        let credentials = ProofSigner::new(&self.keyring, *me, replica);
        let client = ReplicaClient::with_interceptor(channel, credentials)
            .max_decoding_message_size(MESSAGE_BYTES_MAX)
            .max_encoding_message_size(MESSAGE_BYTES_MAX);

        // Remove the connection to the old address of a member that moved.
        connections.retain(|(of, _, on), _| *of != replica || *on != class);
        connections.insert(key, client.clone());
        Ok(client)
    }

    /// Asks which replica is at `address`. Only the `standing` of the response is authenticated.
    pub(crate) async fn hello(&self, address: &str) -> Result<HelloResponse, PeerError> {
        let mut client = self.joining_client(address)?;
        let request = security::ask_standing(&self.keyring);
        let asked = tokio::time::timeout(HELLO_TIMEOUT, client.hello(request.clone()));
        let answer = asked.await.map_err(|_| {
            let host = address.rsplit_once(':').map_or(address, |(host, _)| host);
            dns::unanswered(host).map_or(PeerError::Timeout, PeerError::Lookup)
        })?;

        let mut response = answer.map_err(PeerError::call)?.into_inner();
        security::verify_standing(&self.keyring, &request, &mut response);
        Ok(response)
    }

    /// Returns a client without a membership, for any replica at `address`.
    ///
    /// # Errors
    /// If `address` is not `host:port`.
    pub(crate) fn joining_client(
        &self,
        address: &str,
    ) -> Result<AdmissionClient<Channel>, PeerError> {
        let channel = channel(address, self.joining_connector(address)?)?;
        Ok(AdmissionClient::new(channel))
    }

    /// The cause of an error of [`hello`](Self::hello), if the connection has failed.
    pub(crate) async fn diagnose(
        &self,
        address: &str,
        error: &PeerError,
    ) -> Option<ConnectFailure> {
        match error {
            PeerError::Lookup(lookup) => Some(ConnectFailure::Lookup(lookup.clone())),
            PeerError::Timeout => Some(ConnectFailure::Unreachable),
            PeerError::Call(status) => match ConnectFailure::find(&**status) {
                None => transport::diagnose(address, &self.joining_connector(address).ok()?).await,
                known => known,
            },
            _ => None,
        }
    }

    fn joining_connector(&self, address: &str) -> Result<Connector, PeerError> {
        let names = self.security.names().unwrap_or(CertificateNames::Hosts);
        let name = names.for_replica(ReplicaId(0), Some(address))?;
        connector(self.security.joining_client(), name)
    }

    /// The authentication between replicas.
    pub(crate) fn security(&self) -> &Security {
        &self.security
    }
}

fn connector(
    configs: Option<ClientConfigs>,
    name: Option<ServerName<'static>>,
) -> Result<Connector, PeerError> {
    match (configs, name) {
        (Some(configs), Some(name)) => Ok(Connector::new(configs, name)),
        (Some(_), None) => Err(PeerError::NoCertificate),
        (None, _) => Ok(Connector::plain()),
    }
}

/// Returns a channel that connects when it is used.
fn channel(address: &str, connector: Connector) -> Result<Channel, PeerError> {
    // The connector does TLS, so tonic sees a plain connection.
    let endpoint = Endpoint::from_shared(format!("http://{address}"))
        .map_err(|cause| PeerError::InvalidAddress {
            address: address.to_owned(),
            cause,
        })?
        .http2_keep_alive_interval(KEEP_ALIVE)
        .keep_alive_timeout(KEEP_ALIVE)
        .keep_alive_while_idle(true)
        .initial_stream_window_size(STREAM_WINDOW)
        .initial_connection_window_size(CONNECTION_WINDOW);
    Ok(transport::channel(endpoint, address, connector))
}

/// Whether a call certainly did not reach the other side.
pub(crate) fn was_not_sent(status: &tonic::Status) -> bool {
    evermint_core::cause::find_cause::<tonic::ConnectError>(status).is_some()
}
