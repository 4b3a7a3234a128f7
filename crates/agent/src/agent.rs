//! `Agent`: starts and stops the proxy for a single sandbox.
//!
//! The agent gets the sandbox's bundle from an `evermint_client::Client`, and adds its tokens to
//! the program's requests. It has two listeners: one for those requests, and one on loopback for
//! health, metrics and the credential endpoints of cloud SDKs. `shared.rs` has the variant for many
//! sandboxes.

use std::collections::BTreeSet;
use std::net::SocketAddr;
use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;

use evermint_client::{Client, Credential, Error as ClientError, LoginRequired, Snapshot};
use evermint_core::provider::SANDBOX_SECRET_PREFIX;
use evermint_core::secret::Secret;
use tokio::time::{Instant, sleep_until, timeout_at};

use crate::callers::Served;
use crate::config::{Callers, Config};
use crate::error::Error;
use crate::proxy::destination::Inner;
use crate::proxy::hints::BlockedBy;
use crate::server::{AgentServer, ConnectionKind, bind};
use crate::state::{AgentState, Common};
use crate::telemetry::findings::{Finding, TokenlessCall};
use crate::telemetry::names;
use crate::telemetry::recorder::Recording;
use crate::upstream::first_token;
use crate::{local, system};

/// A running agent. Stop it with [`Agent::shutdown`]; otherwise it ends with its runtime.
pub struct Agent {
    pub(crate) server: AgentServer,
    pub(crate) state: Arc<AgentState>,
    /// The random secret that callers have to send, if the agent does not identify them in another
    /// way.
    pub(crate) secret: Option<Arc<Secret>>,
    address: SocketAddr,
    local_address: SocketAddr,
    /// The task that reports calls to the cluster; `None` if calls are not recorded.
    recording: Option<Recording>,
}

impl Agent {
    /// Creates or loads the local CA, opens the listeners, and serves the credentials of `client`.
    /// The agent enforces rules, so build the client with
    /// [`enforces_destinations`](evermint_client::Builder::enforces_destinations).
    ///
    /// # Errors
    /// [`Error::Setting`], [`Error::State`] or [`Error::Listen`].
    pub async fn start(config: Config, client: Client) -> Result<Self, Error> {
        config.check()?;
        let (front, address) = bind(config.listen)?;
        let (inside, local_address) = bind(config.local_listen)?;
        let common = Arc::new(Common::new(
            &config,
            &[address, local_address],
            Inner::Machine,
        )?);
        let (state, recording) = common.sandbox(client, None);

        // Where possible, callers are identified by the user who owns their socket, because some
        // programs cannot send a proxy password. Otherwise they need a secret.
        let knows_users = config.callers != Callers::Anyone && system::names_owners(address);
        let needs_secret = match config.callers {
            Callers::Anyone => false,
            Callers::OwnUser if !knows_users => {
                return Err(Error::setting(
                    "listen",
                    "would serve every user, because this system does not name the owners of connections; use --require-secret, or allow that with --insecure-network",
                ));
            }
            Callers::OwnUser | Callers::OwnUsers => !knows_users,
            Callers::WithSecret => true,
        };
        let secret = needs_secret.then(|| {
            Arc::new(Secret::from(format!(
                "{SANDBOX_SECRET_PREFIX}{}",
                local::key()
            )))
        });
        let served = match secret.clone() {
            Some(secret) => Served::Guarded(Arc::clone(&state), secret),
            None => Served::One(Arc::clone(&state)),
        };
        let server = AgentServer::new(common, served, &config);
        let kind = if address.ip().is_loopback() {
            ConnectionKind::Proxy
        } else {
            ConnectionKind::ProxyOnNetwork
        };
        server
            .for_own_users(knows_users && !needs_secret)
            .listen(front, kind);
        server
            .for_own_users(knows_users)
            .listen(inside, ConnectionKind::Local);
        tracing::info!({ names::LISTEN } = %address, "agent is listening");
        Ok(Self {
            server,
            state,
            secret,
            address,
            local_address,
            recording,
        })
    }

    /// The address for inference calls and proxy requests.
    pub fn address(&self) -> SocketAddr {
        self.address
    }

    /// The address of health, metrics and the metadata endpoints.
    pub fn local_address(&self) -> SocketAddr {
        self.local_address
    }

    /// The CA certificates that the system does not trust: the local CA's and the configured ones,
    /// in PEM.
    pub fn certificate_file(&self) -> PathBuf {
        self.state.ca.files.certificate_file()
    }

    /// The file with all trusted CA certificates, in PEM. It is unrelated to the sandbox's bundle.
    pub fn bundle_file(&self) -> PathBuf {
        self.state.ca.files.bundle_file()
    }

    /// The private key of the local CA, which no program may read.
    pub fn key_file(&self) -> PathBuf {
        self.state.ca.key_file.clone()
    }

    /// Waits for the sandbox's first bundle.
    ///
    /// # Errors
    /// [`Error::NotReady`] after `bound`.
    pub async fn ready(&self, bound: Duration) -> Result<(), Error> {
        self.ready_unless_refused(bound, bound).await
    }

    /// Like [`ready`](Self::ready), but waits only for `patience` once a gateway has refused the
    /// sandbox. A refusal may be temporary: a sandbox may start before it is registered.
    ///
    /// # Errors
    /// [`Error::Refused`] or [`Error::NotReady`].
    pub async fn ready_unless_refused(
        &self,
        bound: Duration,
        patience: Duration,
    ) -> Result<(), Error> {
        let mut deadline = Instant::now() + bound;
        let mut last_error = None;
        while let Ok(outcome) = timeout_at(deadline, self.state.client.wait_ready()).await {
            match &outcome {
                Ok(_) => return Ok(()),
                Err(ClientError::Closed) => sleep_until(deadline).await,
                // Without a reason, it may be a proxy in front of the cluster that refuses.
                Err(ClientError::Refused(refusal)) if refusal.reason.is_some() => {
                    deadline = deadline.min(Instant::now() + patience);
                }
                Err(_) => {}
            }
            last_error = outcome.err();
            if Instant::now() >= deadline {
                break;
            }
        }

        Err(match last_error {
            Some(ClientError::Refused(refusal)) if refusal.reason.is_some() => {
                Error::Refused(refusal)
            }
            other => Error::NotReady {
                waited: bound,
                cause: other.map_or("no gateway answers".to_owned(), |error| error.to_string()),
            },
        })
    }

    /// At most three lines that may explain why the agent's program has failed. There are none for a
    /// sandbox without credentials and routes, unless a call has failed.
    pub fn findings(&self) -> Vec<Finding> {
        let snapshot = self.state.client.snapshot();
        let has_tokens =
            snapshot.credentials().next().is_some() || snapshot.routes().next().is_some();
        let recorder = self.state.recorder.as_ref();
        recorder.map_or_else(Vec::new, |recorder| recorder.findings.lines(has_tokens))
    }

    /// The program's last call, if it had no token and is not known to have succeeded.
    pub fn last_tokenless_call(&self) -> Option<TokenlessCall> {
        self.state.recorder.as_ref()?.findings.last_tokenless_call()
    }

    /// Whether a credential of the sandbox may be sent to this host and port.
    pub fn has_credential_for(&self, host: &str, port: u16) -> bool {
        self.state.client.snapshot().binds(host, port)
    }

    /// The providers that have credentials in the sandbox.
    pub fn providers(&self) -> BTreeSet<String> {
        let snapshot = self.state.client.snapshot();
        let names = snapshot.credentials().map(|c| c.provider().to_owned());
        names.collect()
    }

    /// The providers with a credential that has no usable token, or a key that an API refuses.
    pub fn providers_without_working_token(&self) -> BTreeSet<String> {
        let snapshot = self.state.client.snapshot();
        let lacking = snapshot
            .credentials()
            .filter(|c| lacks_working_token(&snapshot, *c));
        lacking.map(|c| c.provider().to_owned()).collect()
    }

    /// Waits at most `bound` until each credential of `provider` has a working token.
    pub async fn wait_for_tokens(&self, provider: &str, bound: Duration) {
        first_token::wait(&self.state.client, bound, None, |snapshot| {
            let mut credentials = snapshot.credentials();
            credentials.any(|c| c.provider() == provider && lacks_working_token(snapshot, c))
        })
        .await;
    }

    /// The logins that the sandbox's user has to complete before the attached connectors, which are
    /// OAuth apps, can supply tokens.
    pub fn logins_required(&self) -> Vec<LoginRequired> {
        let snapshot = self.state.client.snapshot();
        snapshot.logins_required().to_vec()
    }

    /// The first hosts that programs were not allowed to reach for this reason, in the form that
    /// would allow them.
    pub fn blocked_hosts(&self, cause: BlockedBy) -> Vec<String> {
        self.state.hints.blocked(cause)
    }

    /// Accepts no new requests and waits up to `grace` for the running ones. Returns whether all of
    /// them ended in time.
    pub async fn shutdown(self, grace: Duration) -> bool {
        let drained = self.server.shutdown(grace).await;
        if let Some(recording) = self.recording {
            recording.finish().await;
        }
        drained
    }
}

fn lacks_working_token(snapshot: &Snapshot, credential: Credential<'_>) -> bool {
    !credential.token().is_usable_now()
        || snapshot.is_refused(credential.provider(), credential.key())
}

impl std::fmt::Debug for Agent {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("Agent")
            .field("address", &self.address)
            .field("local_address", &self.local_address)
            .finish_non_exhaustive()
    }
}
