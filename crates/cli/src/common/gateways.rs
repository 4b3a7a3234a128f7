//! Calls to the cluster: to one gateway after the other until one answers.

use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, AtomicUsize, Ordering};
use std::time::Duration;

use anyhow::{Context, Result};
use clap::Args;
use evermint_core::field::FieldError;
use evermint_core::network::is_loopback;
use evermint_process::duration::Time;
use evermint_process::exit::{advised, usage};
use evermint_proto::{Method, metadata};
use evermint_report::words::text_or;
use evermint_tls::{ClientConfigs, Connector};
use rustls::pki_types::ServerName;
use rustls::sign::CertifiedKey;
use tonic::client::Grpc;
use tonic::codegen::http::uri::PathAndQuery;
use tonic::metadata::{Ascii, MetadataValue};
use tonic::service::Interceptor;
use tonic::service::interceptor::InterceptedService;
use tonic::transport::{Channel, Endpoint, Uri};
use tonic::{Code, Request, Response, Status};
use tonic_prost::ProstCodec;
use tonic_types::StatusExt as _;

use crate::common::out::OutputFormat;
use crate::personal;

/// Time to connect to one gateway.
const CONNECT: Duration = Duration::from_secs(3);

/// How often a call is repeated after a replica was behind. Behind a load balancer, the same URL leads to another replica.
const BEHIND_RETRIES: usize = 3;

/// Metadata key of a gateway's error reason, which is stable.
const REASON: &str = "evermint-reason";

/// The advice for a change that waits for a mint.
pub const AFTER_THE_MINT: &str =
    "repeat the command: a mint ends with its ticket, after a minute by default";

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
    /// Whether the next destructive call reports which cluster it went to.
    reports_cluster: AtomicBool,
}

struct Gateway {
    url: String,
    endpoint: Endpoint,
    tls: Option<Connector>,
}

/// Connection, workspace and output format of client commands.
#[derive(Args, Clone, Debug, Default)]
#[command(next_help_heading = "Client options")]
pub struct ClientArgs {
    /// Context that supplies the gateway, CA, credentials and workspace; empty for none. The flag takes precedence over
    /// environment variables. Default: EVERMINT_CONTEXT, or the current context if no gateway is given.
    #[arg(long, global = true, value_name = "NAME")]
    pub context: Option<String>,
    /// Gateways, separated by commas; if one cannot be reached, the next one is used.
    #[arg(
        long,
        global = true,
        value_delimiter = ',',
        default_value = "http://127.0.0.1:7443",
        value_name = "URL,…"
    )]
    pub gateway: Vec<String>,
    /// Workspace of the names.
    #[arg(long, global = true, default_value = "default", value_name = "NAME")]
    pub workspace: String,
    /// Format of the output.
    #[arg(
        short,
        long,
        global = true,
        value_enum,
        default_value_t,
        value_name = "FORMAT"
    )]
    pub output: OutputFormat,
    /// File with the admin token or a token of an OpenID provider. It is read for each call. `serve` accepts
    /// the admin token in it.
    #[arg(long, global = true, value_name = "FILE")]
    pub admin_token_file: Option<PathBuf>,
    /// Certificate authority of the gateways in PEM; the system's authorities if not given.
    #[arg(long, global = true, value_name = "FILE")]
    pub tls_ca: Option<PathBuf>,
    /// Client certificate of the operator in PEM, for gateways that ask for one.
    #[arg(long, global = true, requires = "client_key", value_name = "FILE")]
    pub client_cert: Option<PathBuf>,
    /// Its private key in PEM.
    #[arg(long, global = true, requires = "client_cert", value_name = "FILE")]
    pub client_key: Option<PathBuf>,
    /// Time for one call.
    #[arg(long, global = true, default_value = "30s", value_name = "TIME")]
    pub deadline: Time,
    /// Whether destructive calls report their cluster on standard error.
    #[arg(skip)]
    pub reports_cluster: bool,
}

impl ClientArgs {
    /// The options with which a command in a configuration file reaches the same gateways. Paths are absolute,
    /// because other programs run the command in any directory.
    ///
    /// # Errors
    /// If the current directory is unknown.
    pub fn options(&self) -> Result<Vec<String>> {
        let gateways = self.gateway.iter().flat_map(|url| ["--gateway", url]);
        let mut options: Vec<String> = gateways.map(str::to_owned).collect();
        options.extend(["--workspace".to_owned(), self.workspace.clone()]);
        for (name, path) in [
            ("--tls-ca", &self.tls_ca),
            ("--client-cert", &self.client_cert),
            ("--client-key", &self.client_key),
            ("--admin-token-file", &self.admin_token_file),
        ] {
            if let Some(path) = path {
                options.extend([name.to_owned(), absolute(path)?]);
            }
        }
        Ok(options)
    }

    /// Reads the certificate that a client of the gateways presents, and its key.
    ///
    /// # Errors
    /// If a file cannot be read, or the key belongs to another certificate.
    pub fn identity(&self) -> Result<Option<Arc<CertifiedKey>>> {
        let files = self.client_cert.clone().zip(self.client_key.clone());
        let Some((certificate, key)) = files else {
            return Ok(None);
        };
        let files = evermint_tls::Files {
            certificate,
            key,
            ca: None,
        };
        let material = files.read().context("cannot use the client certificate")?;
        if let Some(problem) = material.client_problem() {
            evermint_process::stdio::note(&format!("warning: the client certificate {problem}"));
        }
        Ok(Some(material.identity))
    }

    /// Reads the certificate authority of the gateways, in PEM.
    pub fn authority(&self) -> Result<Option<Vec<u8>>> {
        let pem = self
            .tls_ca
            .as_deref()
            .map(evermint_process::input::bundle)
            .transpose();
        // The exit code is that of a failure, as for the other files of a login.
        let failed = |error| anyhow::anyhow!("cannot use the certificate authority: {error}");
        Ok(pem.map_err(failed)?.map(String::into_bytes))
    }

    /// Returns the TLS configuration for calls to gateways: the trusted authorities, and the client certificate.
    pub fn tls(&self) -> Result<ClientConfigs> {
        evermint_tls::trusting(self.authority()?.as_deref(), self.identity()?)
            .context("cannot set up TLS")
    }
}

/// A path as text that is valid in any directory.
///
/// # Errors
/// If the current directory is unknown.
pub fn absolute(path: &Path) -> Result<String> {
    let path = std::path::absolute(path).context("cannot find the current directory")?;
    Ok(path.display().to_string())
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
    fn of(path: Option<&Path>) -> Result<Self> {
        let Some(path) = path else {
            return Ok(Self(None));
        };
        let file = evermint_files::shown(path);
        let text = evermint_files::read_token(path)
            .with_context(|| format!("cannot read the admin token from {file}"))?;
        let invalid = format!("{file} holds no token: control characters are in it");
        let value = format!("Bearer {}", *text).parse();
        let mut value: MetadataValue<Ascii> = value.map_err(|_| usage(invalid))?;
        value.set_sensitive(true);
        Ok(Self(Some(value)))
    }
}

impl Gateways {
    /// Creates the clients, without connecting.
    pub fn new(args: &ClientArgs) -> Result<Self> {
        let bearer = Bearer::of(args.admin_token_file.as_deref())?;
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
            reports_cluster: AtomicBool::new(args.reports_cluster),
        })
    }

    /// Makes a call that changes something. Asks another gateway only if the first one certainly did nothing.
    pub async fn write<M: Method>(&self, request: M) -> Result<M::Response> {
        let call = async |wire| self.send_write(wire, request.clone()).await;
        self.attempt(false, call).await
    }

    /// Makes a write that may be repeated. Asks another gateway if its answer is lost.
    pub async fn write_again<M: Method>(&self, request: M) -> Result<M::Response> {
        self.open(async |wire| self.send_write(wire, request.clone()).await)
            .await
    }

    /// Makes writes that may be repeated, side by side on one connection. Those that fail are made again one by one.
    pub async fn write_each<M: Method>(&self, requests: &[M]) -> Result<Vec<Result<M::Response>>> {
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
        let response = unary(wire, request).await?;
        if is_destructive(M::PATH) && self.reports_cluster.swap(false, Ordering::Relaxed) {
            evermint_process::stdio::note(&format!("cluster: {}", self.cluster()));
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
        self.attempt(true, call).await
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
        safe: bool,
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
                    let bearer = Bearer::of(self.token_file.as_deref()).map_err(unreadable)?;
                    let added = CallMetadata {
                        bearer,
                        min_position: self.written.load(Ordering::Relaxed),
                    };
                    match call(InterceptedService::new(channel, added)).await {
                        Ok(response) => return Ok(response.into_inner()),
                        Err(status) if may_ask_another(&status, safe) => status,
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

/// Whether another gateway may be asked after a failed call. A `safe` call changes nothing.
fn may_ask_another(status: &Status, safe: bool) -> bool {
    let has_reason = status.metadata().contains_key(REASON);
    match status.code() {
        // With a reason, the call had no effect. Without one, the connection may have been lost during the call.
        Code::Unavailable => has_reason || safe,
        // A gateway that stops closes its connections; a call at this moment ends with an internal error.
        Code::Internal => !has_reason && safe,
        Code::Unknown => safe,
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
            .connect_timeout(CONNECT)
            .timeout(args.deadline.get()),
        tls,
    })
}

/// Whether the connection is encrypted or local, so that secrets can be sent.
fn is_private(gateway: &Gateway) -> bool {
    gateway.tls.is_some() || gateway.endpoint.uri().host().is_some_and(is_loopback)
}

fn connection_failure(error: tonic::transport::Error) -> Status {
    let mut status = Status::unavailable(causes(&error));
    status.set_source(Arc::new(error));
    status
}

/// An `io::Error` does not list the TLS error that it wraps among its sources.
fn is_certificate_error(error: &(dyn std::error::Error + 'static)) -> bool {
    let wrapped = error.downcast_ref().and_then(std::io::Error::get_ref);
    matches!(
        wrapped.and_then(|inner| inner.downcast_ref()),
        Some(rustls::Error::InvalidCertificate(_))
    )
}

/// Returns the causes of a transport error in one line, without its own generic text.
fn causes(error: &tonic::transport::Error) -> String {
    let mut told: Vec<String> = Vec::new();
    for cause in anyhow::Chain::new(error).skip(1) {
        let text = cause.to_string();
        if !told.iter().any(|t| t.contains(&text)) {
            told.push(text);
        }
    }
    told.join(": ")
}

/// Returns the error if no gateway carried out the call.
fn no_gateway_error(missed: &[(&str, Status)]) -> anyhow::Error {
    let (mut told, mut answered, mut untrusted) = (Vec::new(), false, false);
    for (url, status) in missed {
        told.push(format!("{url}: {}", status.message()));
        answered |= status.metadata().contains_key(REASON);
        untrusted |= anyhow::Chain::new(status).any(is_certificate_error);
    }
    let advice = if untrusted {
        "set --tls-ca to the gateways' CA certificate, and use a host name from the gateway's certificate"
    } else if answered {
        "again in a moment: the cluster may be electing a leader; `evermint cluster status` lists the replicas"
    } else if missed.iter().all(|(url, _)| personal::is_local(url)) {
        "start your local replica with `evermint up` or a demonstration with `evermint dev`, or name a running cluster with --gateway"
    } else {
        "check that the replicas are running and reachable; `evermint context list` shows the stored gateways"
    };
    advised(
        format!("no gateway could serve the call ({})", told.join("; ")),
        advice,
    )
}

fn field_errors(status: &Status) -> Vec<FieldError> {
    let request = status.get_details_bad_request().into_iter();
    let violations = request.flat_map(|request| request.field_violations);
    violations
        .map(|v| FieldError::new(v.field, v.description))
        .collect()
}

/// Converts the error of a gateway, and adds a remedy.
pub fn explain(url: &str, status: &Status) -> anyhow::Error {
    let reason = status.metadata().get(REASON);
    let reason = reason.and_then(|r| r.to_str().ok()).unwrap_or_default();
    let message = text_or(status.message(), status.code().description());
    let problem = match field_errors(status).as_slice() {
        [] | [_] => format!("{message} (gateway {url})"),
        problems => {
            let told: String = problems.iter().map(|p| format!("\n  {p}")).collect();
            format!("{} fields are wrong (gateway {url}){told}", problems.len())
        }
    };
    let advice = match (status.code(), reason) {
        (Code::NotFound, _) => {
            "check the name and the --workspace; `list` shows the existing names"
        }
        (Code::AlreadyExists, _) => "choose another name, or `update` the existing object",
        (_, "version-mismatch") => "read it again, then repeat the change with its current version",
        (_, "in-use") => "detach it from its sandboxes and delete its routes first",
        (_, "refresh-managed") => {
            "`evermint provider refresh delete` first, or reconfigure the refresh"
        }
        (_, "material-refused") => {
            "correct that and run the command again; an issuer may take two minutes to know a new secret or role"
        }
        (_, "ticket-outstanding") => AFTER_THE_MINT,
        (_, "login-failed") => "run the command again, and log in",
        (_, "link-invalid" | "wrong-user") => "create a new link, and log in with it",
        (_, "no-public-url") => {
            "set login.public_url on each replica to the HTTPS address at which browsers reach the cluster"
        }
        (_, "no-refresh") => "`evermint provider refresh configure` adds a refresh to a credential",
        (_, "stopped") => {
            "`evermint provider refresh status` says what has to be corrected; reconfigure it then"
        }
        (_, "in-doubt") => {
            "`evermint provider refresh status` shows until when; no action is needed"
        }
        (_, "not-revocable") => {
            "configure the refresh with --revoke-url, or leave out --revoke and revoke at the issuer yourself"
        }
        (_, "grant-at-stake") => {
            "rotate without --revoke: the old token will expire; `refresh delete --revoke` revokes the whole grant"
        }
        (_, "outcome-unknown" | "done-elsewhere") => "check the state before you retry",
        (Code::InvalidArgument, _) => "correct the named fields; --help describes them",
        (Code::Unauthenticated, _) => {
            "give a valid token with --admin-token-file, or a certificate with --client-cert and --client-key"
        }
        (Code::PermissionDenied, _) => "use a token that is allowed to do this",
        (Code::Unavailable | Code::Unknown, _) | (Code::Internal, "") => {
            "check the state before you retry: the connection to the gateway broke during the call"
        }
        (Code::Cancelled, "") if url.starts_with("http:") => {
            "use https:// if this gateway speaks TLS; else check the state before you retry"
        }
        (Code::DeadlineExceeded | Code::Cancelled, _) => {
            "check the state before you retry, or give more time with --deadline"
        }
        (Code::Unimplemented, _) => {
            "use programs of one version: this gateway does not know the call"
        }
        _ => return anyhow::anyhow!(problem),
    };
    advised(problem, advice)
}

#[cfg(test)]
mod tests {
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

    #[test]
    fn a_refusal_comes_with_advice() {
        let mut status = Status::aborted("provider was modified concurrently (current version: 4)");
        status
            .metadata_mut()
            .insert(REASON, MetadataValue::from_static("version-mismatch"));
        let error = explain("http://127.0.0.1:7443", &status);
        assert!(error.to_string().starts_with("provider was modified"));
        assert!(exit::advice(&error).unwrap().contains("read it again"));
    }
}
