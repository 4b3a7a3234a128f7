//! The login of an OAuth client, and the time for which it stays valid.

use std::net::IpAddr;
use std::ops::Deref;
use std::sync::Arc;
use std::time::Duration;

use evermint_core::assertion::Assertion;
use evermint_core::audit::AuditDigest;
use evermint_core::client::{ClientAuthMethod, OAuthClient};
use evermint_core::id::ClientId;
use evermint_core::port::StateView;
use evermint_core::suggest;
use evermint_core::time::{CalendarMs, UnixMs};
use evermint_proto::reason::Reason;

use crate::auth::token_error::TokenError;
use crate::error::{self, Error};

/// An OAuth client that has logged in.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ClientSession {
    client: Arc<OAuthClient>,
    pub(crate) proof: Proof,
}

/// The credential with which a client has authenticated.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Proof {
    /// The secret with this digest.
    Secret(AuditDigest),
    /// A certificate or an identity token that expires at this date.
    Until(CalendarMs),
    /// A JWT that the client signed (`private_key_jwt`). It is valid once, so the operation that
    /// serves the request has to record its use.
    Assertion(Assertion),
}

impl ClientSession {
    /// Admits a client whose proof is verified. `now` is the cluster clock.
    ///
    /// # Errors
    /// `UNAUTHENTICATED` if it has expired or is suspended; `PERMISSION_DENIED` from a network that it may not use.
    pub(super) fn begin(
        client: Arc<OAuthClient>,
        proof: Proof,
        from: Option<IpAddr>,
        now: UnixMs,
    ) -> Result<Self, Error> {
        if client.is_expired(now) {
            let message = "the client has expired; an operator has to create a new one";
            return Err(error::new(Reason::ClientExpired, message));
        }
        if let Some(cause) = client.custody.suspension() {
            return Err(TokenError::Suspended("client", cause).into());
        }
        if !client.is_allowed_from(from) {
            return Err(error::new(
                Reason::NetworkNotAllowed,
                format!(
                    "the client may not authenticate from this address; {} shows its allowed \
                     networks",
                    suggest!("client get {}", client.name).in_workspace(&client.workspace)
                ),
            ));
        }
        Ok(Self { client, proof })
    }
}

impl Proof {
    /// Like [`remaining`](Self::remaining), but a retired secret counts as expired. A revocation would
    /// end the access of the agent's sandboxes, whereas an expiry makes it reconnect with its current
    /// secret.
    pub(super) fn remaining_for_agent(
        self,
        client: ClientId,
        view: &dyn StateView,
    ) -> Result<Option<Duration>, TokenError> {
        match self.remaining(client, view) {
            Err(TokenError::Revoked) if view.state().clients.contains_key(&client) => {
                Ok(Some(Duration::ZERO))
            }
            remaining => remaining,
        }
    }

    /// The time until the client or this proof expires, or `None` if neither does.
    ///
    /// # Errors
    /// [`TokenError::Revoked`] if the client or its secret no longer exists.
    pub(super) fn remaining(
        self,
        client: ClientId,
        view: &dyn StateView,
    ) -> Result<Option<Duration>, TokenError> {
        let state = view.state();
        let now = view.now();
        let current = state.clients.get(&client).ok_or(TokenError::Revoked)?;
        if let Some(cause) = current.custody.suspension() {
            return Err(TokenError::Suspended("client", cause));
        }
        let proof_remaining = match (self, &current.config.login) {
            (Proof::Secret(digest), ClientAuthMethod::Secrets(secrets)) => {
                let secret = secrets.iter().find(|secret| secret.digest == digest);
                let end = secret.ok_or(TokenError::Revoked)?.expires_at;
                end.map(|end| end.since(now))
            }
            (Proof::Secret(_), _) => return Err(TokenError::Revoked),
            (Proof::Until(end) | Proof::Assertion(Assertion { end, .. }), _) => {
                Some(end.since(view.wall()))
            }
        };
        let client_remaining = current.config.expires_at.map(|end| end.since(now));
        Ok(proof_remaining.into_iter().chain(client_remaining).min())
    }
}

impl Deref for ClientSession {
    type Target = OAuthClient;

    fn deref(&self) -> &OAuthClient {
        &self.client
    }
}
