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
use crate::follow::endpoints::EndpointAddress;
use crate::follow::failure::{CallFailure, CallFailureKind};
use crate::follow::url::Url;
use crate::login::token_source::TokenSource;
use crate::timing::Timing;

/// Maximum size of a bundle in bytes.
pub(crate) const BUNDLE_MAX: usize = 16 << 20;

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
            Err(CallFailure::transient(format!(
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

    /// The connection to an endpoint. It is created if necessary, and connects at its first
    /// request.
    pub(crate) fn channel(&mut self, target: EndpointAddress) -> Result<Channel, CallFailure> {
        if let Some(channel) = self.channels.get(&target) {
            return Ok(channel.clone());
        }
        let channel = self.connect(target)?;
        self.channels.insert(target, channel.clone());
        Ok(channel)
    }

    /// The endpoint, for the log.
    pub(crate) fn name(&self, target: EndpointAddress) -> String {
        format!("{} at {}", self.urls[target.url].origin(), target.address)
    }

    /// Another connection to an endpoint. Behind a load balancer, it may reach another replica. TLS
    /// and requests name the URL's host.
    pub(crate) fn connect(&self, target: EndpointAddress) -> Result<Channel, CallFailure> {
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

pub(crate) fn report_replica_addresses(sender: &mpsc::Sender<Vec<String>>, response: &MetadataMap) {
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
fn header(prefix: &str, secret: &Secret) -> Result<MetadataValue<Ascii>, CallFailure> {
    let text = format!("{prefix}{}", secret.expose_str().unwrap_or_default());
    let mut header = MetadataValue::<Ascii>::try_from(text.into_bytes())
        .map_err(|_| CallFailure::transient("the sandbox token is not a valid header value"))?;
    header.set_sensitive(true);
    Ok(header)
}

/// Checks the CA certificate when the client is built, not at the first connection.
pub(crate) fn check_ca(ca: &Certificate) -> Result<(), Error> {
    match evermint_tls::following(Some(ca.as_ref()), None, &Default::default()) {
        Ok(_) => Ok(()),
        // The name of the setting already says that the problem is in the CA certificates.
        Err(evermint_tls::Error::Authorities(problem)) => {
            Err(Error::setting("ca_certificate", problem))
        }
        Err(error) => Err(Error::setting("ca_certificate", error)),
    }
}

/// Waits for the next message of a stream, at most `bound`.
pub(crate) async fn next<T>(stream: &mut Streaming<T>, bound: Duration) -> Result<T, CallFailure> {
    match timeout(bound, stream.message()).await {
        Ok(Ok(Some(message))) => Ok(message),
        Ok(Ok(None)) => Err(CallFailure::cut("it ended without a status")),
        Ok(Err(status)) => Err(CallFailure::from_stream(&status, true)),
        Err(_) => Err(CallFailure::silent(bound)),
    }
}
