//! Identifies a shared agent that calls on behalf of a sandbox.
//!
//! The bearer token is the sandbox's secret, and the agent's own credentials are in two more
//! headers. Neither is enough without the other.

use axum::http::HeaderMap;
use evermint_core::provider::SANDBOX_SECRET_PREFIX;
use evermint_core::secret::Secret;
use evermint_core::state::State;
use evermint_core::time::UnixMs;
use evermint_proto::reason::Reason;
use evermint_seal::{Keyring, sandbox_secret};
use tonic::Code;

use crate::auth::authenticate::{Authenticator, Credentials};
use crate::auth::caller::Caller;
use crate::auth::client::ClientLogin;
use crate::auth::client_session::ClientSession;
use crate::auth::identity::workload::Wanted;
use crate::auth::sandbox_token::{self, SandboxClaims, TokenError};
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

/// Why the secret of a sandbox gives no access.
pub(crate) struct RefusedSecret {
    pub(crate) error: Error,
    /// Whether a newer state would refuse it too.
    pub(crate) is_final: bool,
}

/// Checks a sandbox's secret that `agent` has shown.
///
/// # Errors
/// `INTERNAL` if this replica cannot check any secret.
pub(crate) fn check_secret(
    keyring: &Keyring,
    state: &State,
    now: UnixMs,
    secret: &[u8],
    agent: Option<&ClientSession>,
) -> Result<Result<SandboxClaims, RefusedSecret>, Error> {
    let refused = |error, is_final| Ok(Err(RefusedSecret { error, is_final }));

    let salt = state.meta.secret_salt;
    let verified = keyring
        .follow(state)
        .and_then(|()| sandbox_secret::verify(keyring, salt, secret))
        .map_err(|_| error::internal("this replica has no data key to check the secret"))?;
    let Some((id, epoch)) = verified else {
        return refused(
            error::unauthenticated("this is not the secret of any sandbox"),
            false,
        );
    };

    let claims = SandboxClaims::from_secret(id, epoch, salt, agent);
    if let Err(why) = claims.check(state, now) {
        return refused(why.into(), why == TokenError::Revoked);
    }
    if agent.is_some_and(|agent| agent.workspace != state.sandboxes[&id].workspace) {
        let error = error::unauthenticated("the sandbox is not in the workspace of this agent");
        return refused(error, true);
    }
    Ok(Ok(claims))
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

        let check = || {
            let (state, now) = (self.replica.latest(), self.replica.now());
            check_secret(&self.keyring, &state, now, secret, agent.as_ref())
        };
        let mut checked = check()?;
        if checked.as_ref().is_err_and(|refused| !refused.is_final) {
            self.replica.catch_up().await?;
            checked = check()?;
        }
        checked
            .map(Caller::Sandbox)
            .map_err(|refused| refused.error)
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
