//! Renews the sandbox token. It is unrelated to the tokens for external APIs that the client
//! receives in the bundle.
//!
//! A renewal does not invalidate the previous token. So a process that crashes between a renewal
//! and the write to the file continues with the previous token, and several processes can start
//! with one token.
//!
//! The file is read at the start, and again only while the cluster rejects the current token. If
//! two clients with a common file read every change, they would renew in an endless loop.

use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Weak};
use std::time::Duration;

use arc_swap::ArcSwapOption;
use async_trait::async_trait;
use evermint_core::port::Clock;
use evermint_core::secret::Secret;
use evermint_core::time::MonoMs;
use evermint_proto::v1;
use evermint_proto::v1::sandbox_tokens_client::SandboxTokensClient;
use evermint_runtime::{catch_panic, external_file};
use tokio::time::{sleep, timeout};
use tonic::Code;
use tonic::transport::Channel;

use crate::follow::connections::authenticated;
use crate::follow::jitter::Jitter;
use crate::login::token_file::TokenFile;
use crate::login::token_source::{BoxError, TokenSource};
use crate::names;
use crate::state::ClientState;

/// Interval at which the task checks whether it has to read, renew or write the token.
const CHECK_INTERVAL: Duration = Duration::from_secs(1);
/// Upper limit of the backoff after a failure.
const BACKOFF_MAX: Duration = Duration::from_secs(10);

/// Where the client stores renewed tokens.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum Renewals {
    /// In memory only; the file is never written. If the process starts after the file's token has
    /// expired, the file needs a new token.
    #[default]
    InMemory,
    /// In the file as well, so that the next start continues with the newest token.
    InFile,
}

/// The source of the first token.
#[derive(Clone, Debug)]
pub(crate) enum InitialToken {
    Given(Secret),
    File(TokenFile, Renewals),
    /// The source from `Builder::sandbox_token_issuer` supplies it.
    Issued,
}

/// The current token, for calls.
#[derive(Debug, Default)]
pub(crate) struct CurrentToken {
    token: ArcSwapOption<Secret>,
    /// Why the issuer has not supplied the first token.
    issuer_error: ArcSwapOption<String>,
    /// Set when the cluster rejects the token, so that the renewer reads the file again.
    refused: AtomicBool,
    /// Set when the token has expired, so that the renewer asks the source from
    /// `Builder::sandbox_token_issuer` for a new one.
    expired: AtomicBool,
}

#[async_trait]
impl TokenSource for CurrentToken {
    async fn token(&self) -> Result<Secret, BoxError> {
        let token = self.token.load_full().map(|token| (*token).clone());
        token.ok_or_else(|| match self.issuer_error.load_full() {
            Some(error) => error.as_str().into(),
            None => "no token has been provided yet".into(),
        })
    }

    fn refused(&self) {
        self.refused.store(true, Ordering::Release);
    }

    fn may_be_polled(&self) -> bool {
        true
    }
}

impl CurrentToken {
    /// Records that a replica has refused the token for no other reason than its age.
    pub(crate) fn has_expired(&self) {
        self.expired.store(true, Ordering::Release);
    }
}

/// Renews the token in the background, even without calls: a stream may run longer than its token,
/// and an expired token cannot be renewed.
pub(crate) struct TokenRenewer {
    current: Arc<CurrentToken>,
    file: Option<(TokenFile, Renewals)>,
    /// The content of the file when it was last read or written.
    seen: Option<Secret>,
    /// Supplies the replica that currently serves the client, to which renewals are sent.
    state: Weak<ClientState>,
    renewal_timeout: Duration,
    clock: Arc<dyn Clock>,
    jitter: Jitter,
    /// When to renew the token next, on this machine's boot-time clock. Zero means as soon as
    /// possible.
    renew_at: MonoMs,
    /// When to write the current token to the file; `None` if it is written.
    write_at: Option<MonoMs>,
    /// The last logged problem, to log each problem once.
    logged: Option<String>,
}

impl TokenRenewer {
    /// The expiry of the first token is unknown, so it is renewed as soon as an endpoint serves.
    pub(crate) fn new(
        origin: InitialToken,
        state: Weak<ClientState>,
        renewal_timeout: Duration,
        clock: Arc<dyn Clock>,
    ) -> (Arc<CurrentToken>, Self) {
        let current = Arc::new(CurrentToken::default());
        let mut renewer = Self {
            current: Arc::clone(&current),
            file: None,
            seen: None,
            state,
            renewal_timeout,
            clock,
            jitter: Jitter::random(),
            renew_at: MonoMs(0),
            write_at: None,
            logged: None,
        };
        match origin {
            InitialToken::Issued => {}
            InitialToken::Given(token) => renewer.set_current(token),
            InitialToken::File(file, renewals) => {
                let read = file.read();
                renewer.file = Some((file, renewals));
                renewer.use_file_token(read);
            }
        }
        (current, renewer)
    }

    /// Runs until the task is aborted. `issuer` replaces an expired token.
    pub(crate) async fn run(mut self, issuer: Option<Arc<dyn TokenSource>>) {
        while catch_panic("sandbox token", self.keep_renewing(issuer.as_deref()))
            .await
            .is_none()
        {}
    }

    async fn keep_renewing(&mut self, issuer: Option<&dyn TokenSource>) {
        loop {
            self.read_file_if_needed().await;
            self.renew().await;
            if let Some(issuer) = issuer {
                let has_expired = self.current.expired.swap(false, Ordering::AcqRel);
                if has_expired {
                    self.replace(issuer).await;
                } else if self.needs_first_token() {
                    self.log_in(issuer).await;
                }
            }
            self.write().await;
            sleep(CHECK_INTERVAL).await;
        }
    }

    fn needs_first_token(&self) -> bool {
        match self.current.token.load().as_deref() {
            None => self.file.is_none(),
            Some(token) => {
                token.expose().is_empty() && self.current.refused.load(Ordering::Acquire)
            }
        }
    }

    async fn log_in(&mut self, issuer: &dyn TokenSource) {
        match issuer.token().await {
            Ok(token) => self.set_current(token),
            Err(error) => self
                .current
                .issuer_error
                .store(Some(Arc::new(error.to_string()))),
        }
    }

    /// Gets a new token from `issuer`, because an expired one cannot be renewed.
    async fn replace(&mut self, issuer: &dyn TokenSource) {
        match issuer.token().await {
            Ok(token) if token.expose().is_empty() => {}
            Ok(token) => {
                self.set_current(token);
                self.renew_at = MonoMs(0);
            }
            Err(error) => self.log_once(
                error.to_string(),
                "cannot replace the expired sandbox token",
            ),
        }
    }

    /// Reads the file if the current token is missing or rejected.
    async fn read_file_if_needed(&mut self) {
        let refused = self.current.refused.load(Ordering::Acquire);
        let needed = refused || self.current.token.load().is_none();
        if let Some((file, _)) = self.file.clone().filter(|_| needed) {
            let path = file.path().to_owned();
            let read = external_file::access(&path, move || file.read()).await;
            self.use_file_token(read.flatten());
        }
    }

    /// Uses the content of the file if it is new.
    fn use_file_token(&mut self, read: std::io::Result<Secret>) {
        match read {
            Ok(token) if self.seen.as_ref().map(Secret::expose) == Some(token.expose()) => {}
            Ok(token) => {
                self.seen = Some(token.clone());
                self.set_current(token);
                self.renew_at = MonoMs(0);
                self.write_at = None;
            }
            Err(error) => {
                let path = self.file.as_ref().map(|(file, _)| file.path());
                let path = path.unwrap_or(std::path::Path::new("")).display();
                let cause = format!("{path}: {error}");
                self.log_once(cause, "cannot read the sandbox token from its file");
            }
        }
    }

    fn set_current(&self, token: Secret) {
        self.current.token.store(Some(Arc::new(token)));
        self.current.refused.store(false, Ordering::Release);
        self.current.expired.store(false, Ordering::Release);
    }

    /// Renews the token after 80 % of its lifetime, if an endpoint serves.
    async fn renew(&mut self) {
        let requested_at = self.now();
        let state = self.state.upgrade();
        let active_endpoint = state.as_ref().and_then(|s| s.active_endpoint.load_full());
        let token_in_use = self.current.token.load_full();
        let (Some(state), Some(active_endpoint), Some(token_in_use)) =
            (state, active_endpoint, token_in_use)
        else {
            return;
        };
        if requested_at < self.renew_at || token_in_use.expose().is_empty() {
            return;
        }

        let renewing = request_renewal(active_endpoint.channel.clone(), &token_in_use);
        let problem = match timeout(self.renewal_timeout, renewing).await {
            Ok(Ok((token, lifetime))) => {
                state.counters.renewals.inc();
                self.set_current(token);
                self.renew_at = requested_at + lifetime * 4 / 5;
                let in_file = matches!(self.file, Some((_, Renewals::InFile)));
                self.write_at = in_file.then_some(requested_at);
                self.logged = None;
                tracing::debug!("renewed the sandbox token");
                return;
            }
            Ok(Err(problem)) => problem,
            Err(_) => RenewalProblem::Transient("no answer in time".to_owned()),
        };

        state.counters.renewals_failed.inc();
        self.renew_at = self.now() + self.jitter.backoff(BACKOFF_MAX);
        match problem {
            RenewalProblem::Rejected(cause) => {
                self.current.refused();
                self.log_once(
                    cause,
    "the sandbox token has expired or was revoked; issue a new one with `evermint sandbox token \
     SANDBOX --workspace WORKSPACE`",
                );
            }
            RenewalProblem::Transient(cause) => {
                self.log_once(cause, "cannot renew the sandbox token")
            }
        }
    }

    /// Writes the current token to the file if that is due.
    async fn write(&mut self) {
        let due = self.write_at.is_some_and(|at| at <= self.now());
        let token_in_use = self.current.token.load_full().filter(|_| due);
        let (Some(token_in_use), Some((file, _))) = (token_in_use, self.file.clone()) else {
            return;
        };

        let path = file.path().to_owned();
        let writing = Arc::clone(&token_in_use);
        let written = external_file::access(&path, move || file.replace(&writing)).await;
        match written.flatten() {
            Ok(()) => {
                self.seen = Some((*token_in_use).clone());
                self.write_at = None;
            }
            Err(error) => {
                self.write_at = Some(self.now() + self.jitter.backoff(BACKOFF_MAX));
                self.log_once(
                    format!("{}: {error}", path.display()),
                    "cannot write the renewed sandbox token, keeping it in memory; make the \
                     directory of the file writable",
                );
            }
        }
    }

    /// Logs a warning, or a debug message if the cause is the same as before.
    fn log_once(&mut self, cause: String, what: &'static str) {
        if self.logged.as_ref() == Some(&cause) {
            tracing::debug!({ names::CAUSE } = cause, "{what}");
        } else {
            tracing::warn!({ names::CAUSE } = cause, "{what}");
            self.logged = Some(cause);
        }
    }

    fn now(&self) -> MonoMs {
        self.clock.read().boot
    }
}

enum RenewalProblem {
    /// The token has expired or was revoked.
    Rejected(String),
    Transient(String),
}

/// Returns the next token, and its lifetime from the time of the request.
async fn request_renewal(
    channel: Channel,
    token_in_use: &Secret,
) -> Result<(Secret, Duration), RenewalProblem> {
    let request = authenticated(Some(token_in_use), v1::RenewSandboxTokenRequest {}).await;
    let request = request.map_err(|failure| RenewalProblem::Transient(failure.kind.to_string()))?;
    let mut client = SandboxTokensClient::new(channel);
    let answer = client.renew_sandbox_token(request).await.map_err(|s| {
        let cause = format!("{:?}: {}", s.code(), s.message());
        match s.code() {
            Code::Unauthenticated => RenewalProblem::Rejected(cause),
            _ => RenewalProblem::Transient(cause),
        }
    })?;
    let answer = answer.into_inner();
    let lifetime = answer.expires_at_ms.saturating_sub(answer.server_time_ms);
    if let Some(left_ms) = answer.renewable_until_ms.checked_sub(answer.server_time_ms)
        && Duration::from_millis(left_ms) <= evermint_core::person::ENDS_SOON
    {
        tracing::warn!(
            hours_left = left_ms / 3_600_000,
            "this sandbox token cannot be renewed much longer; issue a new one with `evermint \
             sandbox token SANDBOX --workspace WORKSPACE`"
        );
    }
    Ok((Secret::from(answer.token), Duration::from_millis(lifetime)))
}
