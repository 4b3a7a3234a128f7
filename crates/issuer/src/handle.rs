//! Lets a test control and observe a running test issuer from inside the process: register clients,
//! create refresh tokens, script faults, and read the history of token requests.
//!
//! A *family* is one refresh token with all the tokens that descend from it; `grant_id` identifies
//! it. A *held* request is one that a fault has paused until the test releases it.

use std::fmt;
use std::sync::Arc;
use std::time::Duration;

use jsonwebtoken::DecodingKey;
use serde::Serialize;

use crate::desk::Desk;
use crate::{Client, Error, Family, Fault, Held, History, Release, Secret, ServiceAccount};

/// Controls a running issuer; cheap to clone. The issuer stops even if handles exist.
#[derive(Clone)]
pub struct Handle(Arc<Desk>);

/// A new family and its first refresh token.
#[derive(Clone, Debug, Serialize)]
pub struct Seeded {
    /// The client of the family.
    pub client_id: String,
    /// The client's secret, unless it is public.
    pub client_secret: Option<Secret>,
    /// The first refresh token. It has generation 0, and each refresh adds one.
    pub refresh_token: Secret,
    /// The family.
    pub grant_id: String,
}

impl Handle {
    pub(crate) fn new(desk: Arc<Desk>) -> Self {
        Self(desk)
    }

    /// `http://127.0.0.1:PORT`, without a trailing slash.
    pub fn url(&self) -> &str {
        &self.0.url
    }

    /// The token endpoint.
    pub fn token_url(&self) -> String {
        format!("{}/token", self.0.url)
    }

    /// Registers a client, or replaces the one with the same id; its families stay.
    pub fn register(&self, client: Client) {
        self.0.change(|state| state.ledger.register(client));
    }

    /// Registers a client like [`Handle::register`] and creates a family for it.
    pub fn seed(&self, client: Client) -> Seeded {
        let id = client.id.clone();
        self.register(client);
        self.seed_again(&id)
            .expect("the client was just registered")
    }

    /// Creates one more family for a registered client; `None` if there is no such client.
    pub fn seed_again(&self, client_id: &str) -> Option<Seeded> {
        self.0.change(|state| {
            let client_secret = state.ledger.client(client_id)?.secret.clone();
            let now = state.ledger_time(self.0.now());
            let (grant_id, refresh_token) = state.ledger.seed(now, client_id);
            Some(Seeded {
                client_id: client_id.to_owned(),
                client_secret,
                refresh_token,
                grant_id,
            })
        })
    }

    /// Accepts RS256 assertions of `email` with an RSA public key (SubjectPublicKeyInfo, PEM).
    ///
    /// # Errors
    /// [`Error::PublicKey`] if the text is not such a key.
    pub fn trust(&self, email: &str, public_key_pem: &str) -> Result<(), Error> {
        let key = DecodingKey::from_rsa_pem(public_key_pem.as_bytes())?;
        self.0
            .change(|state| state.accounts.register(email.to_owned(), key));
        Ok(())
    }

    /// Creates a service account with a new key and accepts its assertions.
    ///
    /// # Errors
    /// [`Error::KeyGeneration`] if the key pair cannot be generated.
    pub fn service_account(&self, email: &str) -> Result<ServiceAccount, Error> {
        let account = ServiceAccount::generate(email)?;
        self.trust(email, &account.public_key_pem)?;
        Ok(account)
    }

    /// Sets the lifetimes of a registered client's next tokens; `None` keeps a lifetime. Returns
    /// `false` if there is no such client.
    pub fn ttl(
        &self,
        client_id: &str,
        access: Option<Duration>,
        refresh: Option<Duration>,
    ) -> bool {
        self.0.change(|state| {
            let Some(client) = state.ledger.client_mut(client_id) else {
                return false;
            };
            client.access_ttl = access.or(client.access_ttl);
            client.refresh_ttl = refresh.or(client.refresh_ttl);
            true
        })
    }

    /// Sets a delay before every token request is processed.
    pub fn latency(&self, latency: Duration) {
        self.0.change(|state| state.latency = latency);
    }

    /// Advances the clock for token expiry and grace periods, so that tests need not sleep. History
    /// and faults use real time.
    pub fn advance(&self, by: Duration) {
        self.0.change(|state| state.advanced += by);
    }

    /// Revokes a family; `false` if there is none with this id.
    pub fn revoke(&self, grant_id: &str) -> bool {
        self.0
            .change(|state| state.ledger.revoke(self.0.now().unix_ms, grant_id))
    }

    /// Adds a fault; if several match a request, the oldest is used.
    pub fn fault(&self, fault: Fault) {
        self.0.change(|state| state.script.add(fault));
    }

    /// Removes all faults; held requests stay held.
    pub fn clear_faults(&self) {
        self.0.change(|state| state.script.clear());
    }

    /// Removes the faults for one client; with `None`, only those for all clients.
    pub fn clear_faults_of(&self, client: Option<&str>) {
        self.0.change(|state| state.script.clear_of(client));
    }

    /// Waits until a request of `client` is held. Callers need a timeout.
    pub async fn held(&self, client: &str) -> Held {
        let of_client = |held: &Held| held.client.as_deref() == Some(client);
        self.0
            .until(|state| {
                state
                    .held
                    .iter()
                    .map(|(held, _)| held)
                    .find(|held| of_client(held))
                    .cloned()
            })
            .await
    }

    /// The held requests, oldest first, including those of disconnected clients.
    pub fn holding(&self) -> Vec<Held> {
        self.0
            .lock()
            .held
            .iter()
            .map(|(held, _)| held.clone())
            .collect()
    }

    /// Continues the held requests of `client`. Returns their number.
    pub fn release(&self, client: &str, how: Release) -> usize {
        self.release_if(how, |held| held.client.as_deref() == Some(client))
    }

    /// Continues all held requests. Returns their number.
    pub fn release_all(&self, how: Release) -> usize {
        self.release_if(how, |_| true)
    }

    fn release_if(&self, how: Release, fits: impl Fn(&Held) -> bool) -> usize {
        let releases: Vec<_> = self
            .0
            .change(|state| state.held.extract_if(.., |(held, _)| fits(held)).collect());
        let released = releases.len();
        for (_, release) in releases {
            // The receiver is gone only if the issuer is stopping.
            let _ = release.send(how);
        }
        released
    }

    /// Whether an access token is valid now.
    pub fn is_live(&self, token: &str) -> bool {
        let state = self.0.lock();
        let now = state.ledger_time(self.0.now());
        state.ledger.active(now, token).is_some()
    }

    /// A copy of the history so far.
    pub fn history(&self) -> History {
        self.0.lock().history.clone()
    }

    /// Waits until `look` returns a value for the history. Callers need a timeout.
    pub async fn until<T>(&self, mut look: impl FnMut(&History) -> Option<T>) -> T {
        self.0.until(|state| look(&state.history)).await
    }

    /// Every family, including revoked ones.
    pub fn families(&self) -> Vec<Family> {
        self.0.lock().ledger.families().cloned().collect()
    }

    /// Starts to stop, without waiting.
    pub(crate) fn cancel(&self) {
        self.0.stop.cancel();
    }

    /// Stops, and waits for the running requests.
    pub(crate) async fn stop(&self) {
        self.cancel();
        self.0.tasks.close();
        self.0.tasks.wait().await;
    }
}

impl fmt::Debug for Handle {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_tuple("Handle").field(&self.0.url).finish()
    }
}
