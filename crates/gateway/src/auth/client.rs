//! Identifies OAuth clients: by a secret, a signed token, a certificate, or the identity token of their
//! platform.

use std::sync::Arc;

use evermint_core::client::{ClientAuthMethod, IdentityRule, OAuthClient};
use evermint_core::id::{ClientId, Workspace};
use evermint_core::secret::Secret;
use evermint_core::state::State;
use tonic::Code;

use crate::auth::authenticate::{Authenticator, Credentials};
use crate::auth::caller::Caller;
use crate::auth::certificate;
use crate::auth::identity_token::{self, Expected, LEEWAY, issuer_of};
use crate::auth::jwks::PublicKey;
use crate::error::{self, Error};
use crate::reason::Reason;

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
    /// The identity token of the client's platform. `id` and `workspace` choose among clients that
    /// accept it.
    Identity {
        id: Option<String>,
        workspace: Option<Workspace>,
        token: Secret,
    },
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
        let client = self.check_client(login, connection).await;
        let caller = client.map(Caller::Client);
        self.delay_refusal(caller, connection.address).await
    }

    /// Identifies a reader of tokens: a client by its secret or by the identity token of its platform, and
    /// others as for gRPC. `id` and `workspace` choose among clients that accept the same token.
    ///
    /// # Errors
    /// See [`identify_client`](Self::identify_client).
    pub(crate) async fn identify_reader(
        &self,
        connection: &Credentials,
        id: Option<String>,
        workspace: Option<Workspace>,
    ) -> Result<Caller, Error> {
        if let Some((id, secret)) = connection.basic()? {
            let login = ClientLogin::Secret { id, secret };
            return self.identify_client(&login, connection).await;
        }
        let token = connection.bearer().filter(|t| self.is_identity_token(t));
        let Some(token) = token.map(Secret::new) else {
            return self.identify(connection).await;
        };
        let login = ClientLogin::Identity {
            id,
            workspace,
            token,
        };
        match self.check_client(&login, connection).await {
            Ok(client) => Ok(Caller::Client(client)),
            // The platform may also be the OpenID provider of operators.
            Err(refused) => match self.identify(connection).await {
                Err(error) if error.code() == Code::Unauthenticated => Err(refused),
                identified => identified,
            },
        }
    }

    /// Whether a client accepts identity tokens of the issuer that the token names.
    fn is_identity_token(&self, token: &[u8]) -> bool {
        issuer_of(token).is_some_and(|issuer| {
            let state = self.replica.latest();
            let mut clients = state.clients.values();
            clients.any(|client| identity(client).is_some_and(|i| i.issuer == issuer))
        })
    }

    /// Before a client is refused, the replica catches up with the leader: the client or its secret may be new.
    async fn check_client(
        &self,
        login: &ClientLogin,
        connection: &Credentials,
    ) -> Result<Arc<OAuthClient>, Error> {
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
    ) -> Result<Arc<OAuthClient>, Error> {
        let state = self.replica.latest();
        let now = self.replica.now();
        let client = match login {
            ClientLogin::Secret { id, secret } => {
                let client = find(&state, id);
                client.filter(|client| client.has_secret(secret.expose(), now))
            }
            ClientLogin::Certificate { id } => {
                let client = find(&state, id);
                client.filter(|client| self.has_certificate(client, connection))
            }
            ClientLogin::Assertion { id, token } => {
                let named = id.clone();
                let named = named.or_else(|| identity_token::unverified(token.expose(), "sub"));
                let client = named.and_then(|id| find(&state, &id));
                match client.as_ref().map(|client| &client.config.login) {
                    Some(ClientAuthMethod::PublicKeys { .. }) => {
                        client.filter(|client| self.has_signed(&state, client, token))
                    }
                    Some(ClientAuthMethod::Identity(_)) | None => {
                        let id = id.as_deref();
                        Some(Box::pin(self.of_identity(&state, id, None, token)).await?)
                    }
                    Some(ClientAuthMethod::Secrets(_) | ClientAuthMethod::Certificate(_)) => None,
                }
            }
            ClientLogin::Identity {
                id,
                workspace,
                token,
            } => {
                let (id, workspace) = (id.as_deref(), workspace.as_ref());
                Some(Box::pin(self.of_identity(&state, id, workspace, token)).await?)
            }
        };
        let client = client.ok_or_else(|| {
            error::unauthenticated("unknown client, or a wrong, replaced or expired secret or key")
        })?;
        if client.is_expired(now) {
            let message = "the client has expired; an operator has to create a new one";
            return Err(error::new(Reason::ClientExpired, message.to_owned()));
        }
        if !client.is_allowed_from(connection.address) {
            return Err(error::new(
                Reason::NetworkNotAllowed,
                "the client may not log in from this address; its networks are in `evermint client get`",
            ));
        }
        Ok(client)
    }

    fn has_certificate(&self, client: &OAuthClient, connection: &Credentials) -> bool {
        let ClientAuthMethod::Certificate(name) = &client.config.login else {
            return false;
        };
        let chain = connection.certificates.as_ref();
        let names = chain.and_then(|chain| certificate::read(chain.first()?));
        // TLS checked the expiry only when the connection was made.
        names.is_some_and(|(names, end)| names.contains(name) && end > self.replica.view.wall())
    }

    /// Whether the client signed `token` for this cluster.
    fn has_signed(&self, state: &State, client: &OAuthClient, token: &Secret) -> bool {
        let ClientAuthMethod::PublicKeys { keys, audience } = &client.config.login else {
            return false;
        };
        let id = client.id.to_string();
        let expected = Expected {
            issuer: id.clone(),
            audiences: match audience {
                Some(audience) => vec![audience.clone()],
                None => own_addresses(state),
            },
            leeway: LEEWAY,
        };
        let (token, now) = (token.expose(), self.replica.view.wall());
        let Ok(header) = jsonwebtoken::decode_header(token) else {
            return false;
        };
        let mut keys = keys.iter().filter_map(|pem| PublicKey::from_pem(pem));
        keys.any(|key| {
            let claims = identity_token::verify(token, header.alg, &key, &expected, now);
            claims.is_ok_and(|claims| claims.subject() == Some(&id))
        })
    }

    /// The client that accepts an identity token.
    async fn of_identity(
        &self,
        state: &State,
        id: Option<&str>,
        workspace: Option<&Workspace>,
        token: &Secret,
    ) -> Result<Arc<OAuthClient>, Error> {
        let is_meant = |client: &&Arc<OAuthClient>| {
            workspace.is_none_or(|workspace| client.workspace == *workspace)
                && id.is_none_or(|id| client.id.to_string() == id)
        };
        let clients = state.clients.values().filter(is_meant);
        let clients = clients.filter_map(|client| Some((identity(client)?, client)));
        let clients = clients.collect();
        let now = self.replica.view.wall();
        let accepting = self.issuers.accepting(token.expose(), clients, now).await?;
        match accepting.0[..] {
            [] => Err(error::unauthenticated(
                "the claims of the identity token do not match those of any client",
            )),
            [client] => Ok(Arc::clone(client)),
            [..] => Err(error::unauthenticated(
                "several clients accept this identity token; name one of them with client_id",
            )),
        }
    }
}

fn find(state: &State, id: &str) -> Option<Arc<OAuthClient>> {
    state.clients.get(&id.parse::<ClientId>().ok()?).cloned()
}

fn identity(client: &OAuthClient) -> Option<&IdentityRule> {
    match &client.config.login {
        ClientAuthMethod::Identity(identity) => Some(identity),
        ClientAuthMethod::Secrets(_)
        | ClientAuthMethod::PublicKeys { .. }
        | ClientAuthMethod::Certificate(_) => None,
    }
}

/// The audiences of tokens for this cluster: the address of each replica, and its token endpoint. The
/// `host` header of a request is not one of them, because the client of another server could choose
/// it.
fn own_addresses(state: &State) -> Vec<String> {
    let addresses = state.replicas.values().map(|replica| &replica.api_address);
    let addresses = addresses.map(|address| address.trim_end_matches('/'));
    addresses
        .flat_map(|address| [address.to_owned(), format!("{address}{TOKEN_PATH}")])
        .collect()
}
