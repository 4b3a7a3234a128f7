//! Opens gRPC connections to the replicas, and sends the two requests for a bundle: a single call,
//! and a stream of updates. An *endpoint* is one IP address of one configured URL.

use std::collections::HashMap;
use std::sync::Arc;
use std::time::Duration;

use evermint_core::port::Clock;
use evermint_core::secret::Secret;
use evermint_core::time::MonoMs;
use evermint_proto::metadata::REPLICAS;
use evermint_proto::v1;
use evermint_proto::v1::bundles_client::BundlesClient;
use evermint_tls::{ClientFiles, Connector};
use rustls::pki_types::ServerName;
use rustls::sign::CertifiedKey;
use tokio::sync::mpsc;
use tokio::time::timeout;
use tonic::metadata::{Ascii, MetadataMap, MetadataValue};
use tonic::transport::{Certificate, Channel, Endpoint};
use tonic::{Request, Streaming};

use crate::error::Error;
use crate::follow::endpoints::{Condition, EndpointAddress};
use crate::follow::failure::{CallFailure, CallFailureKind};
use crate::follow::pool::{Group, Pool};
use crate::follow::shared_endpoint::{Priority, SharedEndpoint, Turn};
use crate::follow::url::Url;
use crate::login::token_source::TokenSource;
use crate::timing::Timing;

/// Maximum size of a bundle in bytes.
const BUNDLE_MAX: usize = 16 << 20;

/// For this long, the clients of a group share the result of [`Connections::new_channel`].
const NEW_CHANNEL_AGE: Duration = Duration::from_secs(2);

/// One connection for each endpoint, opened at first use.
pub(crate) struct Connections {
    pub(crate) urls: Vec<Url>,
    pub(crate) ca: Option<Certificate>,
    pub(crate) certificate: Option<Arc<CertifiedKey>>,
    /// The files from which `ca` and `certificate` are read again for each new connection.
    pub(crate) tls_files: ClientFiles,
    /// Supplies the bearer token of each request.
    pub(crate) source: Option<Arc<dyn TokenSource>>,
    pub(crate) clock: Arc<dyn Clock>,
    pub(crate) timing: Timing,
    pub(crate) channels: HashMap<EndpointAddress, Channel>,
    /// The source of `channels`, if other clients use them too.
    pub(crate) group: Option<Arc<Group>>,
    /// The source of `shared`. Without it, requests need no turn.
    pub(crate) pool: Option<Arc<Pool>>,
    pub(crate) shared: HashMap<EndpointAddress, Arc<SharedEndpoint>>,
    /// Receives the addresses that the replicas advertise.
    pub(crate) replica_addresses: Option<mpsc::Sender<Vec<String>>>,
}

/// The time of the request, the first message of a stream, and the rest.
pub(crate) type OpenStream = (
    MonoMs,
    v1::WatchBundleResponse,
    Streaming<v1::WatchBundleResponse>,
);

impl Connections {
    /// Joins the other clients of the pool at these endpoints, and leaves them at all others.
    pub(crate) fn share(&mut self, targets: impl Iterator<Item = EndpointAddress>) {
        if let Some(pool) = &self.pool {
            let shared = targets.map(|target| (target, pool.endpoint(target)));
            self.shared = shared.collect();
        }
    }

    /// Waits until a request may be sent to `target`.
    pub(crate) fn turn(
        &self,
        target: EndpointAddress,
        priority: Priority,
    ) -> impl Future<Output = Turn> + use<> {
        let shared = self.shared.get(&target).cloned();
        async move {
            match shared {
                Some(shared) => shared.turn(priority).await,
                None => Turn::default(),
            }
        }
    }

    /// What the clients in the pool know about `target`.
    pub(crate) fn condition(&self, target: EndpointAddress) -> Condition {
        let shared = self.shared.get(&target);
        shared.map_or(Condition::Healthy, |shared| shared.condition())
    }

    pub(crate) fn record_load(&self, target: EndpointAddress, is_overloaded: bool) {
        if let Some(shared) = self.shared.get(&target) {
            shared.record_load(is_overloaded);
        }
    }

    pub(crate) fn record_response(&self, target: EndpointAddress) {
        if let Some(shared) = self.shared.get(&target) {
            shared.record(true);
        }
    }

    pub(crate) fn record_failure(&self, target: EndpointAddress, failure: &CallFailure) {
        if let Some(shared) = self.shared.get(&target) {
            shared.record(!failure.is_unanswered);
        }
    }

    /// Requests the bundle once. Also returns the time of the request on this machine's clock.
    pub(crate) async fn call(
        &mut self,
        target: EndpointAddress,
        request: v1::GetBundleRequest,
    ) -> Result<(MonoMs, v1::GetBundleResponse), CallFailure> {
        let bound = self.timing.attempt;
        let channel = self.channel(target)?;
        let attempt = self.call_on(channel, request);
        let outcome = timeout(bound, attempt).await;
        outcome.unwrap_or_else(|_| {
            self.channels.remove(&target);
            Err(CallFailure::unanswered(format!(
                "no answer within {bound:?}"
            )))
        })
    }

    /// Like [`call`](Self::call), but on a given channel and without a timeout.
    pub(crate) fn call_on(
        &self,
        channel: Channel,
        request: v1::GetBundleRequest,
    ) -> impl Future<Output = Result<(MonoMs, v1::GetBundleResponse), CallFailure>> + use<> {
        let source = self.source.clone();
        let clock = Arc::clone(&self.clock);
        async move {
            let request = authenticated(source.as_deref(), request).await?;
            let sent = clock.read().boot;
            let answer = bundles_client(channel).get_bundle(request).await;
            let message = answer.map_err(|s| CallFailure::from_call(&s))?.into_inner();
            Ok((sent, message))
        }
    }

    /// Opens a stream, and waits for its first message. After a timeout, as in `call`, this client
    /// forgets the connection.
    pub(crate) async fn watch(
        &mut self,
        target: EndpointAddress,
        request: v1::WatchBundleRequest,
    ) -> Result<OpenStream, CallFailure> {
        let channel = self.channel(target)?;
        let opened = self.watch_on(channel, request).await;
        if let Err(failure) = &opened
            && matches!(failure.kind, CallFailureKind::Silent(_))
        {
            self.channels.remove(&target);
        }
        opened
    }

    /// Like [`watch`](Self::watch), but on a given channel. The timeout starts at the first poll.
    pub(crate) fn watch_on(
        &self,
        channel: Channel,
        request: v1::WatchBundleRequest,
    ) -> impl Future<Output = Result<OpenStream, CallFailure>> + use<> {
        let bound = self.timing.attempt;
        let source = self.source.clone();
        let clock = Arc::clone(&self.clock);
        let replica_addresses = self.replica_addresses.clone();

        async move {
            let attempt = async {
                let request = authenticated(source.as_deref(), request).await?;
                let sent = clock.read().boot;
                let answer = bundles_client(channel).watch_bundle(request).await;
                let answer = answer.map_err(|s| CallFailure::from_stream(&s, false))?;
                if let Some(sender) = &replica_addresses {
                    report_replica_addresses(sender, answer.metadata());
                }

                let mut stream = answer.into_inner();
                let message = next(&mut stream, bound).await?;
                Ok((sent, message, stream))
            };
            let outcome = timeout(bound, attempt).await;
            outcome.unwrap_or_else(|_| Err(CallFailure::silent(bound)))
        }
    }

    /// Another connection to an endpoint. Behind a load balancer, it may reach another replica.
    pub(crate) fn new_channel(&self, target: EndpointAddress) -> Result<Channel, CallFailure> {
        match &self.group {
            Some(group) => group.channel(target, NEW_CHANNEL_AGE, || self.connect(target)),
            None => self.connect(target),
        }
    }

    /// The connection to an endpoint. It is created if necessary, and connects at its first
    /// request.
    pub(crate) fn channel(&mut self, target: EndpointAddress) -> Result<Channel, CallFailure> {
        if let Some(channel) = self.channels.get(&target) {
            return Ok(channel.clone());
        }
        let channel = match &self.group {
            Some(group) => group.channel(target, Duration::MAX, || self.connect(target))?,
            None => self.connect(target)?,
        };
        self.channels.insert(target, channel.clone());
        Ok(channel)
    }

    /// Connects to the address; TLS and requests name the URL's host.
    fn connect(&self, target: EndpointAddress) -> Result<Channel, CallFailure> {
        let url = &self.urls[target.url];
        // The connector does TLS, so tonic must not.
        let endpoint = Endpoint::from_shared(format!("http://{}", target.address));
        let endpoint = endpoint.map_err(CallFailure::transient)?;
        let endpoint = endpoint
            .origin(url.origin().clone())
            .user_agent(concat!("evermint-client/", env!("CARGO_PKG_VERSION")))
            .map_err(CallFailure::transient)?
            .http2_keep_alive_interval(self.timing.keepalive)
            .keep_alive_timeout(self.timing.keepalive_timeout)
            .keep_alive_while_idle(true);
        let connector = self.connector(url)?.connect_timeout(self.timing.connect);
        Ok(endpoint.connect_with_connector_lazy(connector))
    }

    fn connector(&self, url: &Url) -> Result<Connector, CallFailure> {
        let Some(name) = url.certified() else {
            return Ok(Connector::plain());
        };
        let name = ServerName::try_from(name).map_err(CallFailure::transient)?;
        let ca = self.ca.as_ref().map(AsRef::as_ref);
        let configs = evermint_tls::following(ca, self.certificate.clone(), &self.tls_files);
        let configs = configs.map_err(CallFailure::transient)?;
        Ok(Connector::new(configs, name))
    }
}

fn report_replica_addresses(sender: &mpsc::Sender<Vec<String>>, response: &MetadataMap) {
    if let Ok(slot) = sender.try_reserve()
        && let Some(Ok(list)) = response.get(REPLICAS).map(MetadataValue::to_str)
    {
        slot.send(list.split(',').map(str::to_owned).collect());
    }
}

fn bundles_client(channel: Channel) -> BundlesClient<Channel> {
    BundlesClient::new(channel).max_decoding_message_size(BUNDLE_MAX)
}

/// Adds the sandbox's token to a request.
pub(crate) async fn authenticated<T>(
    source: Option<&dyn TokenSource>,
    message: T,
) -> Result<Request<T>, CallFailure> {
    let mut request = Request::new(message);
    if let Some(source) = source {
        let token = source
            .token()
            .await
            .map_err(|e| CallFailure::transient(format!("no sandbox token: {e}")))?;
        if !token.expose().is_empty() {
            request
                .metadata_mut()
                .insert("authorization", header("Bearer ", &token)?);
        }
        let more = source
            .metadata()
            .await
            .map_err(|e| CallFailure::transient(format!("cannot authenticate: {e}")))?;
        for (name, value) in more {
            request.metadata_mut().insert(name, header("", &value)?);
        }
    }
    Ok(request)
}

/// A secret as a metadata value that is marked as sensitive.
pub(crate) fn header(prefix: &str, secret: &Secret) -> Result<MetadataValue<Ascii>, CallFailure> {
    let text = format!("{prefix}{}", secret.expose_str().unwrap_or_default());
    let mut header = MetadataValue::<Ascii>::try_from(text.into_bytes())
        .map_err(|_| CallFailure::transient("the sandbox token is not a valid header value"))?;
    header.set_sensitive(true);
    Ok(header)
}

/// Checks the CA certificate when the client is built, not at the first connection.
pub(crate) fn check_ca(ca: &Certificate) -> Result<(), Error> {
    match evermint_tls::trusting(Some(ca.as_ref()), None) {
        Ok(_) => Ok(()),
        // The name of the setting already says that the problem is in the CA certificates.
        Err(evermint_tls::Error::Authorities(problem)) => {
            Err(Error::setting("ca_certificate", problem))
        }
        Err(error) => Err(Error::setting("ca_certificate", error)),
    }
}

/// Waits for the next message of a stream, at most `bound`.
pub(crate) async fn next(
    stream: &mut Streaming<v1::WatchBundleResponse>,
    bound: Duration,
) -> Result<v1::WatchBundleResponse, CallFailure> {
    match timeout(bound, stream.message()).await {
        Ok(Ok(Some(message))) => Ok(message),
        Ok(Ok(None)) => Err(CallFailure::cut("it ended without a status")),
        Ok(Err(status)) => Err(CallFailure::from_stream(&status, true)),
        Err(_) => Err(CallFailure::silent(bound)),
    }
}
