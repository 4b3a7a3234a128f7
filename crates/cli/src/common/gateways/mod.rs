//! Sends calls to the cluster, trying one gateway after another until one responds.

mod args;
mod errors;

use std::collections::BTreeSet;
use std::path::{Path, PathBuf};
use std::sync::atomic::{AtomicU64, AtomicUsize, Ordering};
use std::sync::{Mutex, PoisonError};
use std::time::Duration;

use anyhow::{Context, Result};
use evermint_core::field::FieldError;
use evermint_core::network::is_loopback;
use evermint_process::exit::usage;
use evermint_proto::{Method, metadata};
use evermint_tls::Connector;
use rustls::pki_types::ServerName;
use tonic::client::Grpc;
use tonic::codegen::http::uri::PathAndQuery;
use tonic::metadata::{Ascii, MetadataValue};
use tonic::service::Interceptor;
use tonic::service::interceptor::InterceptedService;
use tonic::transport::{Channel, Endpoint, Uri};
use tonic::{Code, Request, Response, Status};
use tonic_prost::ProstCodec;

use self::args::refuse_conflicts;
pub use self::args::{ClientArgs, Conflict, absolute};
pub use self::errors::{AFTER_THE_MINT, explain};
use self::errors::{REASON, connection_failure, field_errors, no_gateway_error};
use crate::personal;

/// Time to connect to one gateway.
const CONNECT_TIMEOUT: Duration = Duration::from_secs(3);

/// How often a call is repeated after a replica was behind. Behind a load balancer, the same URL leads to another replica.
const BEHIND_RETRIES: usize = 3;

/// A connection to one gateway.
pub type GatewayConnection = InterceptedService<Channel, CallMetadata>;

/// The gateways of one cluster.
pub struct Gateways {
    endpoints: Vec<Gateway>,
    /// The file with the operator's token. It is read for each call, because another process may renew it.
    token_file: Option<PathBuf>,
    /// The gateway that answered last.
    current: AtomicUsize,
    /// The position of this command's newest write, which its later calls have to see.
    written: AtomicU64,
    /// The context that the gateways come from.
    context: Option<String>,
    /// Whether destructive calls report the cluster and the workspace that they went to.
    reports_cluster: bool,
    /// The workspaces that have been reported.
    reported: Mutex<BTreeSet<String>>,
    /// With any of these, writes are refused.
    conflicts: Vec<Conflict>,
}

struct Gateway {
    url: String,
    endpoint: Endpoint,
    tls: Option<Connector>,
}

/// When a failed call may be sent to another gateway.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Retry {
    /// Even if its outcome is unknown, because repeating the call does no harm.
    Idempotent,
    /// Only if it certainly had no effect.
    IfNotExecuted,
}

/// Adds the admin token to a call, and asks for a state with all earlier writes.
#[derive(Clone)]
pub struct CallMetadata {
    bearer: Bearer,
    min_position: u64,
}

impl Interceptor for CallMetadata {
    fn call(&mut self, mut request: Request<()>) -> Result<Request<()>, Status> {
        let entries = request.metadata_mut();
        if let Some(token) = &self.bearer.0 {
            entries.insert("authorization", token.clone());
        }
        entries.insert(metadata::CATCH_UP, MetadataValue::from_static("1"));
        if self.min_position > 0 {
            entries.insert(metadata::MIN_POSITION, self.min_position.into());
        }
        Ok(request)
    }
}

/// The admin token, if there is one.
#[derive(Clone)]
struct Bearer(Option<MetadataValue<Ascii>>);

impl Bearer {
    fn read(path: Option<&Path>) -> Result<Self> {
        let Some(path) = path else {
            return Ok(Self(None));
        };
        let file = evermint_files::shown(path);
        let text = evermint_files::read_token(path)
            .with_context(|| format!("cannot read the admin token from {file}"))?;
        let invalid = format!("{file} holds no token: it contains control characters");
        let value = format!("Bearer {}", *text).parse();
        let mut value: MetadataValue<Ascii> = value.map_err(|_| usage(invalid))?;
        value.set_sensitive(true);
        Ok(Self(Some(value)))
    }
}

impl Gateways {
    /// The directory of the personal replica, if the calls go to that replica.
    pub(crate) fn personal_replica(&self) -> Option<personal::ReplicaDirectory> {
        personal::ReplicaDirectory::personal().filter(|replica| {
            let token_file = self.token_file.as_deref();
            let mut gateways = self.endpoints.iter();
            gateways.all(|gateway| replica.is_target(&gateway.url, token_file))
        })
    }

    /// Creates the clients, without connecting.
    pub fn new(args: &ClientArgs) -> Result<Self> {
        let bearer = Bearer::read(args.admin_token_file.as_deref())?;

        let mut endpoints = Vec::new();
        for url in &args.gateway {
            let gateway = gateway(url, args)?;
            if args.client_cert.is_some() && gateway.tls.is_none() {
                return Err(usage(format!(
                    "a client certificate is not sent to {url}: use https"
                )));
            }
            if bearer.0.is_some() && !is_private(&gateway) {
                return Err(usage(format!(
                    "the admin token is not sent to {url} in clear text: use https"
                )));
            }
            endpoints.push(gateway);
        }
        if endpoints.is_empty() {
            return Err(usage("no gateway given: set --gateway or EVERMINT_GATEWAY"));
        }

        Ok(Self {
            endpoints,
            token_file: args.admin_token_file.clone(),
            current: AtomicUsize::new(0),
            written: AtomicU64::new(0),
            context: args.context.clone(),
            reports_cluster: args.reports_cluster,
            reported: Mutex::default(),
            conflicts: args.conflicts.clone(),
        })
    }

    /// Makes a call that changes something. Asks another gateway only if the first one certainly did nothing.
    pub async fn write<M: Method>(&self, request: M) -> Result<M::Response> {
        refuse_conflicts(&self.conflicts)?;
        let call = async |wire| self.send_write(wire, request.clone()).await;
        self.attempt(Retry::IfNotExecuted, call).await
    }

    /// Makes a write that may be repeated. Asks another gateway if its answer is lost.
    pub async fn write_again<M: Method>(&self, request: M) -> Result<M::Response> {
        refuse_conflicts(&self.conflicts)?;
        self.open(async |wire| self.send_write(wire, request.clone()).await)
            .await
    }

    /// Makes writes that may be repeated, side by side on one connection. Those that fail are made again one by one.
    pub async fn write_each<M: Method>(&self, requests: &[M]) -> Result<Vec<Result<M::Response>>> {
        refuse_conflicts(&self.conflicts)?;
        let together = async |wire: GatewayConnection| {
            let calls = requests.iter();
            let calls = calls.map(|request| self.send_write(wire.clone(), request.clone()));
            Ok(Response::new(futures::future::join_all(calls).await))
        };
        let mut results = Vec::new();
        for (request, first) in requests.iter().zip(self.open(together).await?) {
            results.push(match first {
                Ok(response) => Ok(response.into_inner()),
                Err(_) => self.write(request.clone()).await,
            });
        }
        Ok(results)
    }

    async fn send_write<M: Method>(
        &self,
        wire: GatewayConnection,
        request: M,
    ) -> Result<Response<M::Response>, Status> {
        let workspace = request.workspace().to_owned();
        let response = unary(wire, request).await?;
        if is_destructive(M::PATH) {
            self.report_target(&workspace);
        }

        let position = response.metadata().get(metadata::POSITION);
        let position = position.and_then(|value| value.to_str().ok()?.parse().ok());
        self.written
            .fetch_max(position.unwrap_or(0), Ordering::Relaxed);
        Ok(response)
    }

    /// Like [`write_again`](Self::write_again), but returns the invalid fields, for a command that knows their source.
    pub async fn checked<M: Method>(
        &self,
        request: M,
    ) -> Result<Result<M::Response, Vec<FieldError>>> {
        refuse_conflicts(&self.conflicts)?;
        self.open(
            async |wire| match self.send_write(wire, request.clone()).await {
                Err(status) if !field_errors(&status).is_empty() => {
                    Ok(Response::new(Err(field_errors(&status))))
                }
                result => Ok(result?.map(Ok)),
            },
        )
        .await
    }

    /// Like [`read`](Self::read), but `None` if the gateway refuses the call with `code`.
    pub async fn read_unless<M: Method>(
        &self,
        code: Code,
        request: M,
    ) -> Result<Option<M::Response>> {
        self.open(async |wire| match unary(wire, request.clone()).await {
            Err(status) if status.code() == code => Ok(Response::new(None)),
            result => Ok(result?.map(Some)),
        })
        .await
    }

    /// Makes a call that changes nothing. Asks another gateway if one cannot be reached.
    pub async fn read<M: Method>(&self, request: M) -> Result<M::Response> {
        self.open(async |wire| unary(wire, request.clone()).await)
            .await
    }

    /// Opens a stream of a method that changes nothing.
    pub async fn open<T>(
        &self,
        call: impl AsyncFn(GatewayConnection) -> Result<Response<T>, Status>,
    ) -> Result<T> {
        self.attempt(Retry::Idempotent, call).await
    }

    /// Tells the operator where a destructive call went, once for each workspace. That is empty for the cluster itself.
    pub(crate) fn report_target(&self, workspace: &str) {
        let mut reported = self.reported.lock().unwrap_or_else(PoisonError::into_inner);
        if !self.reports_cluster || !reported.insert(workspace.to_owned()) {
            return;
        }

        let mut line = format!("cluster: {}", self.cluster());
        if !workspace.is_empty() {
            line += &format!(", workspace {workspace}");
        }
        evermint_process::stdio::note(&line);
    }

    /// The cluster as the operator knows it: its gateway and its context.
    pub(crate) fn cluster(&self) -> String {
        match &self.context {
            Some(name) => format!("{} (context {name})", self.first()),
            None => self.first().to_owned(),
        }
    }

    /// The URL of the gateway that is asked first.
    pub fn first(&self) -> &str {
        &self.current().url
    }

    fn current(&self) -> &Gateway {
        &self.endpoints[self.current.load(Ordering::Relaxed) % self.endpoints.len()]
    }

    /// The number of gateways.
    pub fn count(&self) -> usize {
        self.endpoints.len()
    }

    /// Prefers another gateway from now on.
    pub fn turn(&self) {
        self.current.fetch_add(1, Ordering::Relaxed);
    }

    async fn attempt<T>(
        &self,
        retry: Retry,
        call: impl AsyncFn(GatewayConnection) -> Result<Response<T>, Status>,
    ) -> Result<T> {
        let mut missed = Vec::new();
        let mut attempts = self.endpoints.len();

        while missed.len() < attempts {
            let gateway = self.current();
            let channel = match &gateway.tls {
                Some(tls) => gateway.endpoint.connect_with_connector(tls.clone()).await,
                None => gateway.endpoint.connect().await,
            };

            let status = match channel {
                Err(error) => connection_failure(error),
                Ok(channel) => {
                    let unreadable =
                        |e| explain(&gateway.url, &Status::unauthenticated(format!("{e}")));
                    let bearer = Bearer::read(self.token_file.as_deref()).map_err(unreadable)?;
                    let added = CallMetadata {
                        bearer,
                        min_position: self.written.load(Ordering::Relaxed),
                    };
                    match call(InterceptedService::new(channel, added)).await {
                        Ok(response) => return Ok(response.into_inner()),
                        Err(status) if may_ask_another(&status, retry) => status,
                        Err(status) => return Err(explain(&gateway.url, &status)),
                    }
                }
            };

            if status.metadata().get(REASON).is_some_and(|r| r == "behind") {
                attempts = self.endpoints.len() + BEHIND_RETRIES;
            }
            missed.push((gateway.url.as_str(), status));
            self.turn();
        }

        if let [(url, status)] = missed.as_slice()
            && !status.metadata().contains_key(REASON)
            && let Some(stopped) = personal::stopped(url, self.token_file.as_deref())
        {
            return Err(stopped);
        }
        Err(no_gateway_error(&missed))
    }
}

/// Whether the method at this path deletes an object or withdraws access.
fn is_destructive(path: &str) -> bool {
    ["/Delete", "/Detach", "/Remove", "/Revoke"]
        .iter()
        .any(|verb| path.contains(verb))
}

/// Whether another gateway may be asked after a failed call.
fn may_ask_another(status: &Status, retry: Retry) -> bool {
    let is_idempotent = retry == Retry::Idempotent;
    let has_reason = status.metadata().contains_key(REASON);

    match status.code() {
        // With a reason, the call had no effect. Without one, the connection may have been lost during the call.
        Code::Unavailable => has_reason || is_idempotent,
        // A gateway that stops closes its connections; a call at this moment ends with an internal error.
        Code::Internal => !has_reason && is_idempotent,
        Code::Unknown => is_idempotent,
        _ => false,
    }
}

async fn unary<M: Method>(
    wire: GatewayConnection,
    request: M,
) -> Result<Response<M::Response>, Status> {
    let mut grpc = Grpc::new(wire);
    let ready = grpc.ready().await;
    ready.map_err(|error| Status::unknown(error.to_string()))?;
    let path = PathAndQuery::from_static(M::PATH);
    grpc.unary(Request::new(request), path, ProstCodec::default())
        .await
}

fn gateway(url: &str, args: &ClientArgs) -> Result<Gateway> {
    let wrong = || {
        usage(format!(
            "{url:?} is not the URL of a gateway: expected http://HOST:PORT or https://HOST:PORT"
        ))
    };
    let uri: Uri = url.parse().map_err(|_| wrong())?;
    let host = uri.host().ok_or_else(wrong)?;
    let (address, tls) = match uri.scheme_str() {
        Some("http") => (url.to_owned(), None),
        Some("https") => {
            let name = host.trim_start_matches('[').trim_end_matches(']');
            let name = ServerName::try_from(name.to_owned()).map_err(|_| wrong())?;
            // The connector does TLS, so tonic sees a plain connection.
            let address = format!("http://{host}:{}", uri.port_u16().unwrap_or(443));
            (address, Some(Connector::new(args.tls()?, name)))
        }
        Some(_) | None => return Err(wrong()),
    };

    let endpoint = Endpoint::from_shared(address).map_err(|_| wrong())?;
    Ok(Gateway {
        url: url.to_owned(),
        endpoint: endpoint
            .origin(uri)
            .connect_timeout(CONNECT_TIMEOUT)
            .timeout(args.deadline.get()),
        tls,
    })
}

/// Whether the connection is encrypted or local, so that secrets can be sent.
fn is_private(gateway: &Gateway) -> bool {
    gateway.tls.is_some() || gateway.endpoint.uri().host().is_some_and(is_loopback)
}

#[cfg(test)]
mod tests {
    use evermint_process::duration::Time;
    use evermint_process::exit;

    use super::*;

    fn args(url: &str) -> ClientArgs {
        ClientArgs {
            gateway: vec![url.to_owned()],
            deadline: Time::secs(1),
            ..ClientArgs::default()
        }
    }

    #[test]
    fn an_invalid_gateway_url_is_refused() {
        for url in ["", "localhost:7443", "ftp://x", "http://", "/x"] {
            let error = Gateways::new(&args(url)).err();
            assert!(error.is_some(), "{url}");
        }
        assert!(Gateways::new(&args("http://127.0.0.1:7443")).is_ok());
        assert!(Gateways::new(&args("https://gateway.internal:7443")).is_ok());
    }

    #[test]
    fn the_admin_token_does_not_travel_in_clear_text() {
        let file = tempfile::NamedTempFile::new().unwrap();
        std::fs::write(file.path(), "token\n").unwrap();
        for (url, allowed) in [
            ("http://gateway.internal:7443", false),
            ("http://10.0.0.1:7443", false),
            ("http://127.0.0.1:7443", true),
            ("http://[::1]:7443", true),
            ("https://gateway.internal:7443", true),
        ] {
            let args = ClientArgs {
                admin_token_file: Some(file.path().to_owned()),
                ..args(url)
            };
            assert_eq!(Gateways::new(&args).is_ok(), allowed, "{url}");
        }
    }

    #[tokio::test]
    async fn the_next_gateway_is_asked_when_one_is_out_of_reach() {
        // Port 1 on loopback has no listener.
        let gateways = Gateways::new(&ClientArgs {
            gateway: vec!["http://127.0.0.1:1".into(), "http://127.0.0.1:1".into()],
            ..args("")
        })
        .unwrap();
        let error = gateways
            .open(async |_wire| Ok(Response::new(())))
            .await
            .unwrap_err();
        let text = error.to_string();
        assert_eq!(text.matches("http://127.0.0.1:1:").count(), 2, "{text}");
        assert!(text.contains("refused"), "{text}");
        assert!(exit::advice(&error).unwrap().contains("evermint dev"));
    }
}
