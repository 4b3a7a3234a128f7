//! Sends calls to the cluster, preferring a gateway that is in contact with a leader.
//!
//! Commands call [`Gateways::read`] or [`Gateways::write`], or one of their variants. They differ
//! in one point: after a connection breaks, an idempotent call is retried at the next gateway,
//! while any other call fails, because it may have taken effect. Each call sees the earlier writes
//! of the same command, whichever replica serves it.

mod args;
mod connection;
mod errors;
mod remedies;

use std::collections::BTreeSet;
use std::path::Path;
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Mutex, PoisonError};
use std::time::Duration;

use anyhow::{Context, Result};
use evermint_client::choice::{Probed, choose};
use evermint_core::field::FieldError;
use evermint_process::exit::usage;
use evermint_proto::metadata::REASON;
use evermint_proto::reason::Reason;
use evermint_proto::{Method, metadata};
use evermint_tls::ConnectFailure;
use futures::future::join_all;
use tokio::time::{Instant, sleep, timeout};
use tonic::client::Grpc;
use tonic::codegen::http::uri::PathAndQuery;
use tonic::metadata::{Ascii, MetadataValue};
use tonic::service::Interceptor;
use tonic::service::interceptor::InterceptedService;
use tonic::transport::Channel;
use tonic::{Code, Request, Response, Status};
use tonic_prost::ProstCodec;

use self::args::refuse_conflicts;
pub use self::args::{ClientArgs, Conflict, absolute};
use self::connection::{CONNECT_TIMEOUT, Gateway, is_private, parse_gateway};
pub use self::errors::{AFTER_THE_MINT, explain};
use self::errors::{explain_for, field_errors, no_gateway_error};
use self::remedies::Login;
use crate::common::hints;
use crate::common::rotation::Rotation;
use crate::personal;

/// How long a call is retried while the gateways that respond have no leader.
const LEADER_WAIT: Duration = Duration::from_secs(10);

/// The pause between those retries.
const LEADER_RETRY_INTERVAL: Duration = Duration::from_millis(250);

/// Extra attempts after a replica has responded that it lags behind. Even with a single URL they
/// help, because a load balancer may send the next connection to another replica.
const BEHIND_RETRIES: usize = 3;

/// A connection to one gateway.
pub type GatewayConnection = InterceptedService<Channel, CallMetadata>;

/// The gateways of one cluster.
pub struct Gateways {
    endpoints: Rotation<Gateway>,
    /// Whether a gateway has to respond to a probe before it gets a call.
    uses_probes: bool,
    /// The timeout of one call.
    deadline: Duration,
    login: Login,
    /// The log position of this command's newest write, which its later calls have to see.
    written: AtomicU64,
    /// The context that the gateways come from.
    context: Option<String>,
    /// Whether destructive calls report the cluster and the workspace that they went to.
    reports_cluster: bool,
    /// The workspaces that [`report_target`](Self::report_target) has printed.
    reported: Mutex<BTreeSet<String>>,
    /// Settings that disagree on the cluster to call. If there are any, writes are refused.
    conflicts: Vec<Conflict>,
}

/// The gateways that did not carry out a call, by index, each with the reason.
type Failures = Vec<(usize, Status)>;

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
    bearer: Option<MetadataValue<Ascii>>,
    min_position: u64,
}

impl Interceptor for CallMetadata {
    fn call(&mut self, mut request: Request<()>) -> Result<Request<()>, Status> {
        let entries = request.metadata_mut();
        if let Some(token) = &self.bearer {
            entries.insert("authorization", token.clone());
        }
        entries.insert(metadata::CATCH_UP, MetadataValue::from_static("1"));
        if self.min_position > 0 {
            entries.insert(metadata::MIN_POSITION, self.min_position.into());
        }
        Ok(request)
    }
}

/// The header with the admin token, if there is one.
fn read_bearer(path: Option<&Path>) -> Result<Option<MetadataValue<Ascii>>> {
    let Some(path) = path else {
        return Ok(None);
    };
    let file = evermint_files::shown(path);
    let text = evermint_files::read_token(path)
        .with_context(|| format!("cannot read the admin token from {file}"))?;
    let invalid = format!("{file} holds no token: it contains control characters");
    let value = format!("Bearer {}", *text).into_bytes().try_into();
    let mut value: MetadataValue<Ascii> = value.map_err(|_| usage(invalid))?;
    value.set_sensitive(true);
    Ok(Some(value))
}

impl Gateways {
    /// The directory of the personal replica, if the calls go to that replica.
    pub(crate) fn personal_replica(&self) -> Option<personal::ReplicaDirectory> {
        personal::ReplicaDirectory::personal().filter(|replica| {
            let token_file = self.login.token_file.as_deref();
            let mut gateways = self.endpoints.all().iter();
            gateways.all(|gateway| replica.is_target(&gateway.url, token_file))
        })
    }

    /// Creates the clients, without connecting.
    pub fn new(args: &ClientArgs) -> Result<Self> {
        let bearer = read_bearer(args.admin_token_file.as_deref())?;
        personal::reserve_port(&args.gateway, args.admin_token_file.as_deref());

        let mut endpoints = Vec::new();
        for url in &args.gateway {
            let gateway = parse_gateway(url, args)?;
            if args.client_cert.is_some() && !gateway.has_tls() {
                return Err(usage(format!(
                    "a client certificate is not sent to {url}: use https"
                )));
            }
            if bearer.is_some() && !is_private(&gateway) {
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
            uses_probes: endpoints.len() > 1,
            deadline: args.deadline.get(),
            endpoints: Rotation::new(endpoints),
            login: Login::new(args),
            written: AtomicU64::new(0),
            context: args.context.clone(),
            reports_cluster: args.reports_cluster,
            reported: Mutex::default(),
            conflicts: args.conflicts.clone(),
        })
    }

    /// Sends calls to the first gateway that accepts a connection, even if it is unhealthy.
    pub(crate) fn without_probes(mut self) -> Self {
        self.uses_probes = false;
        self
    }

    /// Sends no bearer token.
    pub(crate) fn without_token(mut self) -> Self {
        self.login.token_file = None;
        self
    }

    /// The context that the gateways or their credentials come from.
    pub(crate) fn context(&self) -> Option<&str> {
        self.context.as_deref()
    }

    /// Makes a call that changes something. Tries another gateway only if the call certainly had no
    /// effect.
    pub async fn write<M: Method>(&self, request: M) -> Result<M::Response> {
        refuse_conflicts(&self.conflicts)?;
        let call = async |connection| self.send_write(connection, request.clone()).await;
        self.call_with_failover(Retry::IfNotExecuted, call).await
    }

    /// Makes a write that is safe to repeat. Tries another gateway even if the response was lost.
    pub async fn write_again<M: Method>(&self, request: M) -> Result<M::Response> {
        refuse_conflicts(&self.conflicts)?;
        self.open(async |connection| self.send_write(connection, request.clone()).await)
            .await
    }

    /// Like [`write_again`](Self::write_again), but tells two errors apart. The inner one is a
    /// refusal. The outer one means that the cluster is unavailable.
    pub(crate) async fn write_or_refusal<M: Method>(
        &self,
        request: M,
    ) -> Result<Result<M::Response>> {
        if let Err(conflict) = refuse_conflicts(&self.conflicts) {
            return Ok(Err(conflict));
        }
        self.open(
            async |connection| match self.send_write(connection, request.clone()).await {
                Err(status) if is_refusal(&status) => Ok(Response::new(Err(explain_for(
                    self.first(),
                    &status,
                    Some(&self.login),
                )))),
                result => Ok(result?.map(Ok)),
            },
        )
        .await
    }

    /// Sends idempotent writes concurrently on one connection, and then retries the failed ones one
    /// by one.
    pub async fn write_each<M: Method>(&self, requests: &[M]) -> Result<Vec<Result<M::Response>>> {
        refuse_conflicts(&self.conflicts)?;
        let send_all = async |connection: GatewayConnection| {
            let calls = requests.iter();
            let calls = calls.map(|request| self.send_write(connection.clone(), request.clone()));
            Ok(Response::new(join_all(calls).await))
        };
        let mut results = Vec::new();
        for (request, first) in requests.iter().zip(self.open(send_all).await?) {
            results.push(match first {
                Ok(response) => Ok(response.into_inner()),
                Err(_) => self.write(request.clone()).await,
            });
        }
        Ok(results)
    }

    /// Sends one write, and remembers its log position for the later calls of this command.
    async fn send_write<M: Method>(
        &self,
        connection: GatewayConnection,
        request: M,
    ) -> Result<Response<M::Response>, Status> {
        let workspace = request.workspace().to_owned();
        let response = call_unary(connection, request).await?;
        if is_destructive(M::PATH) {
            self.report_target(&workspace);
        }

        let position = response.metadata().get(metadata::POSITION);
        let position = position.and_then(|value| value.to_str().ok()?.parse().ok());
        self.written
            .fetch_max(position.unwrap_or(0), Ordering::Relaxed);
        Ok(response)
    }

    /// Like [`write_again`](Self::write_again), but returns invalid fields as a value, so that the
    /// command can report the option or line that each field came from.
    pub async fn checked<M: Method>(
        &self,
        request: M,
    ) -> Result<Result<M::Response, Vec<FieldError>>> {
        refuse_conflicts(&self.conflicts)?;
        self.open(
            async |connection| match self.send_write(connection, request.clone()).await {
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
        self.open(
            async |connection| match call_unary(connection, request.clone()).await {
                Err(status) if status.code() == code => Ok(Response::new(None)),
                result => Ok(result?.map(Some)),
            },
        )
        .await
    }

    /// Makes a call that changes nothing. Asks another gateway if one cannot be reached.
    pub async fn read<M: Method>(&self, request: M) -> Result<M::Response> {
        self.open(async |connection| call_unary(connection, request.clone()).await)
            .await
    }

    /// Makes an idempotent call with a generated gRPC client, for example to open a stream.
    pub async fn open<T>(
        &self,
        call: impl AsyncFn(GatewayConnection) -> Result<Response<T>, Status>,
    ) -> Result<T> {
        self.call_with_failover(Retry::Idempotent, call).await
    }

    /// Tells the operator where a destructive call went, once per workspace. `workspace` is empty
    /// for a call that concerns the whole cluster.
    pub(crate) fn report_target(&self, workspace: &str) {
        let mut reported = self.reported.lock().unwrap_or_else(PoisonError::into_inner);
        if hints::goes_without_saying(self.first()) && matches!(workspace, "" | "default") {
            return;
        }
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

    /// The URL of the gateway that gets the next call. After a successful call, this is the gateway
    /// that served it.
    pub fn first(&self) -> &str {
        &self.endpoints.current().url
    }

    /// The number of gateways.
    pub fn count(&self) -> usize {
        self.endpoints.all().len()
    }

    /// A client for each gateway, starting with the [`first`](Self::first), whose calls go to that
    /// gateway only.
    pub(crate) fn each(&self) -> impl Iterator<Item = Self> {
        self.endpoints.order().into_iter().map(|index| Self {
            endpoints: Rotation::new(vec![self.endpoints.all()[index].clone()]),
            uses_probes: false,
            deadline: self.deadline,
            login: self.login.clone(),
            written: AtomicU64::new(self.written.load(Ordering::Relaxed)),
            context: self.context.clone(),
            reports_cluster: self.reports_cluster,
            reported: Mutex::default(),
            conflicts: self.conflicts.clone(),
        })
    }

    /// Sends the following calls to the next gateway.
    pub fn advance(&self) {
        self.endpoints.advance();
    }

    /// Makes a call, and tries again for a while if the replicas lag behind or have no leader.
    async fn call_with_failover<T>(
        &self,
        retry: Retry,
        call: impl AsyncFn(GatewayConnection) -> Result<Response<T>, Status>,
    ) -> Result<T> {
        let give_up_at = Instant::now() + LEADER_WAIT.min(self.deadline);
        let mut attempts = 0;

        loop {
            let failures = match self.try_each_gateway(retry, &call).await? {
                Ok(response) => return Ok(response),
                Err(failures) => failures,
            };
            attempts += failures.len();

            if has_reason(&failures, Reason::Behind) && attempts < self.count() + BEHIND_RETRIES {
                continue;
            }
            if !has_reason(&failures, Reason::NoLeader) || Instant::now() >= give_up_at {
                return Err(Box::pin(self.explain_failures(failures)).await);
            }
            sleep(LEADER_RETRY_INTERVAL).await;
        }
    }

    /// Tries each gateway at most once. The outer error is that of a call that must not be retried.
    async fn try_each_gateway<T>(
        &self,
        retry: Retry,
        call: &impl AsyncFn(GatewayConnection) -> Result<Response<T>, Status>,
    ) -> Result<Result<T, Failures>> {
        let mut failures = Failures::new();

        while failures.len() < self.count() {
            let (index, channel) = match Box::pin(self.connect_to_best(&failures)).await {
                Ok(connected) => connected,
                Err(unreachable) => {
                    failures.extend(unreachable);
                    continue;
                }
            };
            self.endpoints.select(index);

            let url = &self.endpoints.all()[index].url;
            let unreadable = |e| explain(url, &Status::unauthenticated(format!("{e}")));
            let call_metadata = CallMetadata {
                bearer: read_bearer(self.login.token_file.as_deref()).map_err(unreadable)?,
                min_position: self.written.load(Ordering::Relaxed),
            };
            match call(InterceptedService::new(channel, call_metadata)).await {
                Ok(response) => {
                    warn_of_ending_login(response.metadata());
                    return Ok(Ok(response.into_inner()));
                }
                Err(status) if may_retry_elsewhere(&status, retry) => {
                    failures.push((index, status))
                }
                Err(status) => return Err(Box::pin(self.explain_final(index, &status)).await),
            }
        }
        Ok(Err(failures))
    }

    /// Connects to the best gateway that has not failed yet, and returns its index too.
    async fn connect_to_best(&self, failures: &Failures) -> Result<(usize, Channel), Failures> {
        let gateways = self.endpoints.all();
        let mut candidates = self.endpoints.order();
        candidates.retain(|index| failures.iter().all(|(failed, _)| failed != index));

        if !self.uses_probes {
            let index = candidates[0];
            return match gateways[index].connect().await {
                Ok(channel) => Ok((index, channel)),
                Err(status) => Err(vec![(index, status)]),
            };
        }

        // Once a gateway has responded, a frozen one must not hold up the next attempt for long.
        let wait = if failures.is_empty() {
            self.deadline
        } else {
            CONNECT_TIMEOUT
        };
        let probes = candidates.into_iter().map(|index| async move {
            match timeout(wait, gateways[index].probe()).await {
                Ok(Ok(Probed::Current(channel))) => Ok(Probed::Current((index, channel))),
                Ok(Ok(Probed::Stale(channel))) => Ok(Probed::Stale((index, channel))),
                Ok(Err(status)) => Err((index, status)),
                Err(_) => Err((index, gateways[index].timed_out())),
            }
        });
        choose(probes).await
    }

    /// The error of a call that is not retried at another gateway.
    async fn explain_final(&self, index: usize, status: &Status) -> anyhow::Error {
        let gateway = &self.endpoints.all()[index];
        match gateway.diagnose(status).await {
            Some(cause) => no_gateway_error(&[(&gateway.url, cause)], &self.login),
            None => explain_for(&gateway.url, status, Some(&self.login)),
        }
    }

    async fn explain_failures(&self, mut failures: Failures) -> anyhow::Error {
        failures.sort_by_key(|(index, _)| *index);
        let diagnosed = failures.into_iter().map(async |(index, status)| {
            let gateway = &self.endpoints.all()[index];
            let cause = match ConnectFailure::find(&status) {
                Some(_) => None,
                None => gateway.diagnose(&status).await,
            };
            (gateway.url.as_str(), cause.unwrap_or(status))
        });
        let failures = join_all(diagnosed).await;

        // If the only gateway is the personal replica, say that it is stopped instead of showing a
        // network error.
        if let [(url, status)] = failures.as_slice()
            && !status.metadata().contains_key(REASON)
            && let Some(stopped) = personal::stopped(url, self.login.token_file.as_deref())
        {
            return stopped;
        }
        no_gateway_error(&failures, &self.login)
    }
}

/// Tells a person, once per command, that their token expires soon.
fn warn_of_ending_login(response: &tonic::metadata::MetadataMap) {
    static WARNED: std::sync::Once = std::sync::Once::new();
    let left_ms = response.get(metadata::LOGIN_ENDS_IN);
    if let Some(left_ms) = left_ms.and_then(|ms| ms.to_str().ok()?.parse().ok()) {
        WARNED.call_once(|| {
            evermint_process::stdio::note(&format!(
                "warning: your personal token expires in {}; ask an admin to extend it",
                evermint_report::page::span(left_ms)
            ));
        });
    }
}

/// Whether any gateway has given this reason.
fn has_reason(failures: &Failures, reason: Reason) -> bool {
    failures
        .iter()
        .any(|(_, status)| Reason::from_status(status) == Some(reason))
}

/// Whether the method at this path deletes an object or withdraws access.
fn is_destructive(path: &str) -> bool {
    ["/Delete", "/Detach", "/Remove", "/Revoke"]
        .iter()
        .any(|verb| path.contains(verb))
}

/// Whether a gateway has decided against a call, as opposed to being unable to serve it.
fn is_refusal(status: &Status) -> bool {
    !matches!(
        status.code(),
        Code::Unavailable
            | Code::Unknown
            | Code::Internal
            | Code::Cancelled
            | Code::DeadlineExceeded
            | Code::ResourceExhausted
    )
}

/// Whether a failed call may be sent to another gateway.
fn may_retry_elsewhere(status: &Status, retry: Retry) -> bool {
    let is_idempotent = retry == Retry::Idempotent;
    let has_reason = status.metadata().contains_key(REASON);

    match status.code() {
        // With a reason, the call had no effect. Without one, the connection may have been lost
        // during the call.
        Code::Unavailable => has_reason || is_idempotent,
        // A gateway that stops closes its connections; a call at this moment ends with an internal
        // error.
        Code::Internal => !has_reason && is_idempotent,
        Code::Unknown => is_idempotent,
        _ => false,
    }
}

async fn call_unary<M: Method>(
    connection: GatewayConnection,
    request: M,
) -> Result<Response<M::Response>, Status> {
    let mut grpc = Grpc::new(connection);
    let ready = grpc.ready().await;
    ready.map_err(|error| Status::unknown(error.to_string()))?;
    let path = PathAndQuery::from_static(M::PATH);
    grpc.unary(Request::new(request), path, ProstCodec::default())
        .await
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
