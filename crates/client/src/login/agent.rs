//! How a shared agent authenticates to the cluster.

use std::sync::Arc;

use async_trait::async_trait;
use evermint_core::secret::Secret;

use crate::login::token_file::TokenFile;
use crate::login::token_source::{BoxError, TokenSource};

/// The credentials of a client from `evermint client create --agent`. The default value is for a
/// cluster without authentication.
#[derive(Clone, Debug, Default)]
pub struct AgentLogin {
    /// Not needed with an identity token that only one client accepts.
    pub client_id: Option<String>,
    /// The client's secret or identity token; `None` if it logs in by its certificate.
    pub proof: Option<TokenFile>,
}

/// An agent's own credentials, and the secret of the sandbox for which it calls. The cluster requires
/// both for anything about that sandbox.
pub(crate) struct ShownSecret {
    /// Empty if the agent calls in its own name.
    pub(crate) secret: Arc<Secret>,
    pub(crate) agent: Arc<AgentLogin>,
}

#[async_trait]
impl TokenSource for ShownSecret {
    async fn token(&self) -> Result<Secret, BoxError> {
        Ok(Secret::clone(&self.secret))
    }

    /// The file is read each time, so that its secret can be rotated.
    async fn metadata(&self) -> Result<Vec<(&'static str, Secret)>, BoxError> {
        let id = self.agent.client_id.as_deref();
        let mut metadata = Vec::from_iter(id.map(|id| ("evermint-agent-id", Secret::from(id))));
        if let Some(file) = &self.agent.proof {
            metadata.push(("evermint-agent-proof", file.token().await?));
        } else if id.is_none() {
            // This marks the caller as an agent, so that a refusal names what it lacks.
            metadata.push(("evermint-agent-proof", Secret::from("")));
        }
        Ok(metadata)
    }

    fn may_be_polled(&self) -> bool {
        true
    }
}
