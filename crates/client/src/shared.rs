//! Creates the clients of a shared agent, which gets each sandbox's tokens by presenting that
//! sandbox's secret together with its own login.

use std::fmt;
use std::sync::{Arc, OnceLock};

use evermint_core::provider::SANDBOX_SECRET_PREFIX;
use evermint_core::secret::Secret;
use tokio::runtime::Handle;
use tokio::sync::watch;
use tonic::Code;

use crate::builder::Builder;
use crate::client::Client;
use crate::error::Error;
use crate::follow::check_in::AgentConnection;
use crate::login::agent::{AgentLogin, ShownSecret};
use crate::login::changes::watch_login;

/// Creates a client for each sandbox whose secret it is given. They share their connections.
pub struct SharedClients {
    settings: Builder,
    login: Arc<AgentLogin>,
    /// Reports changes of `login` to all clients, so that only one task reads it regularly.
    login_changes: OnceLock<watch::Receiver<()>>,
}

impl SharedClients {
    /// `settings` has the endpoints and the TLS settings of all clients. Its sandbox, token and
    /// resolver are ignored.
    ///
    /// # Errors
    /// As [`Builder::build`].
    pub fn new(settings: Builder, login: AgentLogin) -> Result<Self, Error> {
        Ok(Self {
            settings: settings.pooled()?,
            login: Arc::new(login),
            login_changes: OnceLock::new(),
        })
    }

    /// Starts to follow the sandbox of this secret.
    ///
    /// # Errors
    /// As [`Builder::build`].
    pub fn follow(&self, secret: Secret) -> Result<Client, Error> {
        let runtime = Handle::try_current().map_err(|e| Error::setting("runtime", e))?;
        let shown = |secret| ShownSecret {
            secret,
            agent: Arc::clone(&self.login),
        };
        let login_changes = self.login_changes.get_or_init(|| {
            let without_sandbox = shown(SANDBOX_SECRET_PREFIX.into());
            watch_login(&runtime, Some(Arc::new(without_sandbox)))
        });

        let mut settings = self.settings.clone().token_source(shown(secret));
        settings.login_changes = Some(login_changes.clone());
        settings.build()
    }

    /// Opens the agent's own connection to the cluster.
    ///
    /// # Errors
    /// As [`Builder::build`].
    pub fn connect(&self) -> Result<AgentConnection, Error> {
        AgentConnection::start(
            self.settings.own_connections()?,
            Arc::clone(&self.settings.resolver),
            Arc::clone(&self.login),
        )
    }

    /// Waits until a gateway answers to the agent's login, without a time limit.
    ///
    /// # Errors
    /// [`Error::Refused`] if it refuses the login.
    pub async fn check_login(&self) -> Result<(), Error> {
        // A gateway looks at the empty secret only after it has accepted the login.
        match self
            .follow(SANDBOX_SECRET_PREFIX.into())?
            .wait_ready()
            .await
        {
            Err(Error::Refused(refusal)) if refusal.code == Code::InvalidArgument => Ok(()),
            other => other.map(drop),
        }
    }
}

impl fmt::Debug for SharedClients {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.settings.fmt(f)
    }
}
