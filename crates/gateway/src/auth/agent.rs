//! Identifies a shared agent that calls on behalf of a sandbox.
//!
//! The bearer token is the sandbox's secret, and the agent's own credentials are in two more
//! headers. Neither is enough without the other.

use axum::http::HeaderMap;
use evermint_core::provider::SANDBOX_SECRET_PREFIX;
use evermint_core::secret::Secret;
use evermint_proto::reason::Reason;
use evermint_seal::sandbox_secret;
use tonic::Code;

use crate::auth::authenticate::{Authenticator, Credentials};
use crate::auth::caller::Caller;
use crate::auth::client::ClientLogin;
use crate::auth::client_session::ClientSession;
use crate::auth::identity::workload::Wanted;
use crate::auth::sandbox_token::{self, SandboxClaims};
use crate::error::{self, Error};

/// The header with the agent's client id.
const CLIENT_ID_HEADER: &str = "evermint-agent-id";
/// The header with its client secret or identity token.
const PROOF_HEADER: &str = "evermint-agent-proof";

impl Credentials {
    /// The bearer token, if it claims to be the secret of a sandbox.
    pub(crate) fn sandbox_secret(&self) -> Option<&[u8]> {
        self.bearer()
            .filter(|token| token.starts_with(SANDBOX_SECRET_PREFIX.as_bytes()))
    }
}

impl Authenticator {
    /// Identifies the sandbox for which an agent calls. A wrong secret is not the agent's fault, so
    /// it does not count as a failed login of its address.
    ///
    /// # Errors
    /// `PERMISSION_DENIED` for the agent's login; `UNAUTHENTICATED` for the secret;
    /// `INVALID_ARGUMENT` for the prefix of a secret alone, by which an agent tests its login.
    pub(crate) async fn identify_through_agent(
        &self,
        connection: &Credentials,
        headers: &HeaderMap,
    ) -> Result<Caller, Error> {
        let agent = self.authenticate_agent(connection, headers).await?;
        let secret = connection.sandbox_secret().unwrap_or_default();
        if secret == SANDBOX_SECRET_PREFIX.as_bytes() {
            return Err(error::invalid_field("authorization", "has an empty secret"));
        }

        let mut claims = self.verify_secret(secret, agent.as_ref())?;
        if claims.is_none() {
            // Its salt may be newer than this replica's state.
            self.replica.catch_up().await?;
            claims = self.verify_secret(secret, agent.as_ref())?;
        }
        let claims = claims
            .ok_or_else(|| error::unauthenticated("this is not the secret of any sandbox"))?;
        let caller = self.check_sandbox(claims).await?;
        let state = self.replica.latest();
        let workspace = state
            .sandboxes
            .get(&claims.sandbox)
            .map(|sandbox| &sandbox.workspace);
        if agent.is_some_and(|agent| Some(&agent.workspace) != workspace) {
            return Err(error::unauthenticated(
                "the sandbox is not in the workspace of this agent",
            ));
        }
        Ok(caller)
    }

    /// Identifies an agent that calls on its own behalf. Any other caller is identified as usual,
    /// and the policy refuses it.
    pub(crate) async fn identify_agent(
        &self,
        connection: &Credentials,
        headers: &HeaderMap,
    ) -> Result<Caller, Error> {
        if !headers.contains_key(CLIENT_ID_HEADER) && !headers.contains_key(PROOF_HEADER) {
            return self.identify(connection, &Wanted::default()).await;
        }
        let agent = self.authenticate_agent(connection, headers).await?;
        Ok(agent.map_or(Caller::Anyone, Caller::Client))
    }

    fn verify_secret(
        &self,
        secret: &[u8],
        agent: Option<&ClientSession>,
    ) -> Result<Option<SandboxClaims>, Error> {
        let state = self.replica.latest();
        let salt = state.meta.secret_salt;
        let verified = self
            .keyring
            .follow(&state)
            .and_then(|()| sandbox_secret::verify(&self.keyring, salt, secret));
        let verified = verified
            .map_err(|_| error::internal("this replica has no data key to check the secret"))?;
        Ok(verified.map(|(id, epoch)| SandboxClaims::from_secret(id, epoch, salt, agent)))
    }

    /// Checks the agent's own credentials. `None` if it sent none and the replica has no
    /// authentication.
    async fn authenticate_agent(
        &self,
        connection: &Credentials,
        headers: &HeaderMap,
    ) -> Result<Option<ClientSession>, Error> {
        let refused = |why: &str| {
            error::new(
                Reason::AgentRefused,
                format!("the agent's credentials are refused: {why}"),
            )
        };
        let id = headers
            .get(CLIENT_ID_HEADER)
            .and_then(|id| id.to_str().ok())
            .map(str::to_owned);
        let proof = headers
            .get(PROOF_HEADER)
            .map(|proof| Secret::new(proof.as_bytes()));
        let login = match (id, proof) {
            (id, Some(token)) if sandbox_token::is_jwt(token.expose()) => {
                ClientLogin::Identity { id, token }
            }
            (Some(id), Some(secret)) => ClientLogin::Secret { id, secret },
            (Some(id), None) => ClientLogin::Certificate { id },
            (None, _) if self.methods.is_empty() => return self.anyone(connection).map(|_| None),
            (None, _) => {
                return Err(refused(
                    "none were sent, and a sandbox secret works only through a shared agent",
                ));
            }
        };

        match self.identify_client(&login, connection).await {
            Ok(Caller::Client(client)) if client.config.agent => Ok(Some(client)),
            Ok(_) => Err(refused("its client was not created with --agent")),
            Err(error) if error.code() == Code::Unauthenticated => Err(refused(&error.to_string())),
            Err(error) => Err(error),
        }
    }
}
