//! Identifies OAuth clients: by a secret, a signed token, a certificate, or the identity token of
//! their platform.

use std::net::IpAddr;
use std::sync::Arc;

use evermint_core::client::{ClientAuthMethod, OAuthClient};
use evermint_core::id::ClientId;
use evermint_core::secret::Secret;
use evermint_core::state::State;
use tonic::Code;

use crate::auth::authenticate::{Authenticator, Credentials};
use crate::auth::caller::Caller;
use crate::auth::certificate;
use crate::auth::client_session::{ClientSession, Proof};
use crate::auth::identity::workload::{Purpose, Wanted};
use crate::auth::identity::{assertion, identity_token};
use crate::error::{self, Error};

/// The path of the token endpoint.
pub(crate) const TOKEN_PATH: &str = "/oauth2/token";

/// The proof of identity in a client's request.
#[derive(Debug)]
pub(crate) enum ClientLogin {
    /// A secret ([RFC 6749 §2.3.1](https://www.rfc-editor.org/rfc/rfc6749#section-2.3.1)).
    Secret { id: String, secret: Secret },
    /// A token that the client signed, or one of its platform
    /// ([RFC 7523 §2.2](https://www.rfc-editor.org/rfc/rfc7523#section-2.2)).
    Assertion { id: Option<String>, token: Secret },
    /// The certificate of the connection
    /// ([RFC 8705 §2.1](https://www.rfc-editor.org/rfc/rfc8705#section-2.1)).
    Certificate { id: String },
    /// The identity token of the client's platform. `id` chooses among clients that accept it.
    Identity { id: Option<String>, token: Secret },
}

impl Authenticator {
    /// Identifies an OAuth client. After many failed logins from an address, refusals are delayed.
    ///
    /// # Errors
    /// `UNAUTHENTICATED`; `PERMISSION_DENIED` from a network that the client may not use;
    /// `RESOURCE_EXHAUSTED` if too many refusals are waiting.
    pub(crate) async fn identify_client(
        &self,
        login: &ClientLogin,
        connection: &Credentials,
    ) -> Result<Caller, Error> {
        let caller = self.check_client(login, connection).await;
        self.delay_refusal(caller, connection.address).await
    }

    /// Identifies a reader of tokens: a client by its secret, and others as for gRPC.
    ///
    /// # Errors
    /// See [`identify_client`](Self::identify_client).
    pub(crate) async fn identify_reader(
        &self,
        connection: &Credentials,
        wanted: &Wanted,
    ) -> Result<Caller, Error> {
        match connection.basic()? {
            Some((id, secret)) => {
                self.identify_client(&ClientLogin::Secret { id, secret }, connection)
                    .await
            }
            None => self.identify(connection, wanted).await,
        }
    }

    /// Before a client is refused, the replica catches up with the leader: the client or its secret
    /// may be new.
    async fn check_client(
        &self,
        login: &ClientLogin,
        connection: &Credentials,
    ) -> Result<Caller, Error> {
        match self.find_client(login, connection).await {
            Err(refused) if refused.code() == Code::Unauthenticated => {
                self.replica.catch_up_if_possible().await?;
                self.find_client(login, connection).await
            }
            found => found,
        }
    }

    async fn find_client(
        &self,
        login: &ClientLogin,
        connection: &Credentials,
    ) -> Result<Caller, Error> {
        let state = self.replica.latest();
        let now = self.replica.now();
        let from = connection.address;
        let refused = || {
            error::unauthenticated("unknown client, or a wrong, replaced or expired secret or key")
        };
        let (client, proof) = match login {
            ClientLogin::Secret { id, secret } => {
                let client = find(&state, id).ok_or_else(refused)?;
                let valid = client.valid_secret(secret.expose(), now);
                (client, valid.map(|secret| Proof::Secret(secret.digest)))
            }
            ClientLogin::Certificate { id } => {
                let client = find(&state, id).ok_or_else(refused)?;
                (client, self.certificate_proof(client, connection))
            }
            ClientLogin::Assertion { id, token } => {
                // The token is either signed by the named client, or an identity token of its
                // platform.
                let named = id.clone();
                let named = named.or_else(|| identity_token::unverified(token.expose(), "sub"));
                let client = named.and_then(|id| find(&state, &id));
                match client.filter(|client| client.config.login.identity().is_none()) {
                    Some(client) => (client, self.assertion_proof(&state, client, token)?),
                    None => return Box::pin(self.identify_workload(id.clone(), token, from)).await,
                }
            }
            ClientLogin::Identity { id, token } => {
                return Box::pin(self.identify_workload(id.clone(), token, from)).await;
            }
        };
        ClientSession::begin(Arc::clone(client), proof.ok_or_else(refused)?, from, now)
            .map(Caller::Client)
    }

    /// The proof that the connection's certificate has the client's name and has not expired.
    fn certificate_proof(&self, client: &OAuthClient, connection: &Credentials) -> Option<Proof> {
        let ClientAuthMethod::Certificate(name) = &client.config.login else {
            return None;
        };
        let (names, end) = certificate::read(connection.certificate()?)?;
        // TLS checked the expiry only when the connection was made.
        (names.contains(name) && end > self.replica.view.wall()).then_some(Proof::Until(end))
    }

    /// The proof that the client signed `token` for this cluster.
    fn assertion_proof(
        &self,
        state: &State,
        client: &OAuthClient,
        token: &Secret,
    ) -> Result<Option<Proof>, Error> {
        let ClientAuthMethod::PublicKeys { keys, audience } = &client.config.login else {
            return Ok(None);
        };
        let audiences = match audience {
            Some(audience) => vec![audience.clone()],
            None => own_addresses(state),
        };
        let id = client.id.to_string();
        let now = self.replica.view.wall();
        let verified = assertion::verify(token.expose(), &id, keys, audiences, now)?;
        Ok(verified.map(Proof::Assertion))
    }

    /// Finds the client that accepts an identity token.
    async fn identify_workload(
        &self,
        client_id: Option<String>,
        token: &Secret,
        from: Option<IpAddr>,
    ) -> Result<Caller, Error> {
        let wanted = Wanted {
            purpose: Purpose::OAuth,
            workspace: None,
            client_id,
        };
        let found = self
            .issuers
            .identify(&*self.replica.view, token.expose(), &wanted, from);
        found.await?.ok_or_else(|| {
            error::unauthenticated("no client or sandbox accepts this identity token")
        })
    }
}

fn find<'a>(state: &'a State, id: &str) -> Option<&'a Arc<OAuthClient>> {
    state.clients.get(&id.parse::<ClientId>().ok()?)
}

/// The audiences of tokens for this cluster: the address of each replica, and its token endpoint.
/// The `host` header of a request is not one of them, because the client of another server could
/// choose it.
fn own_addresses(state: &State) -> Vec<String> {
    let addresses = state.replicas.values().map(|replica| &replica.api_address);
    let addresses = addresses.map(|address| address.trim_end_matches('/'));
    addresses
        .flat_map(|address| [address.to_owned(), format!("{address}{TOKEN_PATH}")])
        .collect()
}
