//! Caches the keys of an OpenID provider
//! ([RFC 7517 §5](https://www.rfc-editor.org/rfc/rfc7517#section-5)). They are fetched regularly,
//! and when a token names an unknown key.
//!
//! While the provider is down, cached keys stay valid for [`KEEP`] after the last successful fetch.

use std::collections::BTreeMap;
use std::sync::{Arc, PoisonError, RwLock, RwLockReadGuard};
use std::time::Duration;

use base64::Engine as _;
use base64::engine::general_purpose::URL_SAFE_NO_PAD;
use evermint_proto::reason::Reason;
use evermint_runtime::incidents::Incident;
use jsonwebtoken::jwk::{Jwk, PublicKeyUse};
use jsonwebtoken::{Algorithm, AlgorithmFamily, DecodingKey};
use serde::Deserialize;
use serde_json::Value;
use tokio::sync::Mutex;
use tokio::time::Instant;
use tokio_util::sync::CancellationToken;

use crate::error::{self, Error};
use crate::ports::Web;

/// How long cached keys stay valid while the provider cannot be reached.
pub const KEEP: Duration = Duration::from_secs(24 * 3_600);
/// Shortest time between two fetches that unknown keys cause.
const RETRY_AFTER: Duration = Duration::from_secs(10);
/// How long a call waits for the renewal of keys that are still valid.
const RENEWAL_WAIT: Duration = Duration::from_secs(1);
/// Maximum number of cached keys per provider.
const KEYS_MAX: usize = 100;

/// Accepted algorithms ([RFC 7518 §3.1](https://www.rfc-editor.org/rfc/rfc7518#section-3.1)). HMAC
/// is excluded: the public key would be the signing key.
const ALGORITHMS: [Algorithm; 9] = [
    Algorithm::RS256,
    Algorithm::RS384,
    Algorithm::RS512,
    Algorithm::PS256,
    Algorithm::PS384,
    Algorithm::PS512,
    Algorithm::ES256,
    Algorithm::ES384,
    Algorithm::EdDSA,
];

/// Whether tokens may use this algorithm.
pub(crate) fn is_allowed(algorithm: Algorithm) -> bool {
    ALGORITHMS.contains(&algorithm)
}

pub(crate) struct PublicKey {
    pub(crate) key: DecodingKey,
    /// The only algorithm of the key, if it declares one.
    algorithm: Option<Algorithm>,
}

impl PublicKey {
    fn new(jwk: &Jwk) -> Option<Self> {
        if matches!(jwk.common.public_key_use, Some(PublicKeyUse::Encryption)) {
            return None;
        }
        let key = DecodingKey::from_jwk(jwk).ok()?;
        let algorithm = match jwk.common.key_algorithm {
            Some(algorithm) => Some(algorithm.to_string().parse().ok()?),
            None => None,
        };
        (key.family() != AlgorithmFamily::Hmac).then_some(Self { key, algorithm })
    }

    /// Reads a public key in PEM; `None` if it is something else, such as a private key.
    pub(crate) fn from_pem(pem: &str) -> Option<Self> {
        if !pem.trim_start().starts_with("-----BEGIN PUBLIC KEY-----") || pem.contains("PRIVATE") {
            return None;
        }
        let pem = pem.as_bytes();
        let key = DecodingKey::from_ec_pem(pem)
            .or_else(|_| DecodingKey::from_ed_pem(pem))
            .or_else(|_| DecodingKey::from_rsa_pem(pem))
            .ok()?;
        Some(Self {
            key,
            algorithm: None,
        })
    }

    /// Whether the key can verify this algorithm.
    pub(crate) fn is_for(&self, algorithm: Algorithm) -> bool {
        is_allowed(algorithm)
            && self.key.family().algorithms().contains(&algorithm)
            && self.algorithm.is_none_or(|only| only == algorithm)
    }
}

/// Rewrites the numbers of a key as [RFC 7518 §2](https://www.rfc-editor.org/rfc/rfc7518#section-2)
/// requires. Some providers use padding or plain base64, and some keep the zero that Java puts in
/// front of an RSA modulus.
fn normalize_numbers(jwk: &mut Value) {
    for name in ["n", "e", "x", "y"] {
        let Some(Value::String(text)) = jwk.get_mut(name) else {
            continue;
        };
        let url_safe = text
            .trim_end_matches('=')
            .replace('+', "-")
            .replace('/', "_");
        let Ok(bytes) = URL_SAFE_NO_PAD.decode(url_safe) else {
            continue;
        };

        // A curve's coordinates have a fixed length, so their zeros stay.
        let zeros = match name {
            "n" | "e" => bytes.iter().take_while(|byte| **byte == 0).count(),
            _ => 0,
        };
        *text = URL_SAFE_NO_PAD.encode(&bytes[zeros..]);
    }
}

/// Why the keys of a provider cannot be fetched or used.
#[derive(Debug, thiserror::Error)]
pub(crate) enum KeyFetchError {
    /// A request failed, as [`Web`] describes it.
    #[error("{0}")]
    Request(String),
    #[error("{url} returned an invalid provider configuration: {cause}")]
    InvalidConfiguration {
        url: String,
        cause: serde_json::Error,
    },
    #[error("{url} describes another issuer")]
    OtherIssuer { url: String },
    #[error("jwks_uri returned an invalid key set: {0}")]
    InvalidKeySet(serde_json::Error),
    #[error("its key set has no usable signing key with an id")]
    NoUsableKey,
}

/// The keys of one provider.
pub(crate) struct Keys {
    web: Arc<dyn Web>,
    issuer: String,
    cache: RwLock<KeyCache>,
    /// The last fetch. One fetch runs at a time; other callers wait for it and check the cache
    /// again.
    last_fetch: Mutex<Option<Fetch>>,
    ttl: Duration,
}

#[derive(Default)]
struct KeyCache {
    keys: BTreeMap<String, Arc<PublicKey>>,
    fetched: Option<Instant>,
}

#[derive(Clone, Copy)]
struct Fetch {
    at: Instant,
    succeeded: bool,
}

impl Keys {
    pub(crate) fn new(web: Arc<dyn Web>, issuer: String, ttl: Duration) -> Self {
        Self {
            web,
            issuer,
            cache: RwLock::default(),
            last_fetch: Mutex::default(),
            ttl,
        }
    }

    /// Returns the key with this id. An unknown one causes a fetch, at most once in
    /// [`RETRY_AFTER`].
    pub(crate) async fn find(&self, kid: &str) -> Result<Arc<PublicKey>, Error> {
        if let Some(key) = self.cached(kid) {
            return Ok(key);
        }

        let mut last_fetch = self.last_fetch.lock().await;
        if let Some(key) = self.cached(kid) {
            return Ok(key);
        }

        let last = match *last_fetch {
            Some(last) if last.at.elapsed() < RETRY_AFTER => last,
            Some(_) | None => self.refresh(&mut last_fetch).await,
        };

        match self.cached(kid) {
            Some(key) => Ok(key),
            None if last.succeeded => Err(error::unauthenticated("invalid token")),
            None => {
                let message =
                    "cannot fetch the keys of the OpenID provider; see this replica's log";
                Err(error::new(Reason::NoOidcKeys, message).retry(RETRY_AFTER))
            }
        }
    }

    /// Fetches the keys regularly, so that calls do not wait for them.
    pub(crate) async fn follow(&self, stop: CancellationToken) {
        loop {
            let fetch = self.refresh(&mut *self.last_fetch.lock().await).await;
            let delay = if fetch.succeeded {
                self.ttl
            } else {
                Incident::OpenId.record(format!(
                    "cannot fetch the keys of the OpenID provider {}",
                    self.issuer
                ));
                RETRY_AFTER.min(self.ttl)
            };
            tokio::select! {
                () = stop.cancelled() => return,
                () = tokio::time::sleep(delay) => {}
            }
        }
    }

    /// Fetches the keys again if they are older than their TTL: for providers without
    /// [`follow`](Self::follow). One caller does it; the others use the cached keys.
    pub(crate) async fn renew(self: &Arc<Self>) {
        let fetched = self.cache().fetched;
        if fetched.is_none_or(|at| at.elapsed() < self.ttl) {
            return;
        }

        // The fetch continues without this caller, who can use the cached keys if the provider hangs.
        let keys = Arc::clone(self);
        let renewal = tokio::spawn(async move {
            if let Ok(mut last_fetch) = keys.last_fetch.try_lock()
                && last_fetch.is_none_or(|last| last.at.elapsed() >= RETRY_AFTER)
            {
                keys.refresh(&mut last_fetch).await;
            }
        });
        let _ = tokio::time::timeout(RENEWAL_WAIT, renewal).await;
    }

    fn cache(&self) -> RwLockReadGuard<'_, KeyCache> {
        self.cache.read().unwrap_or_else(PoisonError::into_inner)
    }

    fn cached(&self, kid: &str) -> Option<Arc<PublicKey>> {
        let cache = self.cache();
        let is_valid = cache
            .fetched
            .is_some_and(|at| at.elapsed() < KEEP.max(self.ttl));
        is_valid.then(|| cache.keys.get(kid).cloned())?
    }

    async fn refresh(&self, last_fetch: &mut Option<Fetch>) -> Fetch {
        let at = Instant::now();
        let answer = self.fetch().await;
        let fetch = Fetch {
            at,
            succeeded: answer.is_ok(),
        };
        *last_fetch = Some(fetch);
        match answer {
            Ok(keys) => {
                tracing::debug!(keys = keys.len(), "fetched the keys of the OpenID provider");
                let mut cache = self.cache.write().unwrap_or_else(PoisonError::into_inner);
                *cache = KeyCache {
                    keys,
                    fetched: Some(at),
                };
            }
            Err(problem) => {
                let issuer = &self.issuer;
                tracing::warn!(
                    issuer,
                    problem = problem.to_string(),
                    "cannot fetch the keys of the OpenID provider"
                );
            }
        }
        fetch
    }

    /// Reads the provider configuration
    /// ([OpenID Connect Discovery 1.0 §4](https://openid.net/specs/openid-connect-discovery-1_0.html#ProviderConfig)),
    /// and then the key set at its URL.
    async fn discover(&self) -> Result<Vec<u8>, KeyFetchError> {
        let issuer = self.issuer.trim_end_matches('/');
        let url = format!("{issuer}/.well-known/openid-configuration");
        let discovery = self.web.get(&url).await.map_err(KeyFetchError::Request)?;
        let discovery: OpenIdConfiguration =
            serde_json::from_slice(&discovery).map_err(|cause| {
                KeyFetchError::InvalidConfiguration {
                    url: url.clone(),
                    cause,
                }
            })?;
        if discovery.issuer != self.issuer {
            return Err(KeyFetchError::OtherIssuer { url });
        }

        self.web
            .get(&discovery.jwks_uri)
            .await
            .map_err(KeyFetchError::Request)
    }

    async fn fetch(&self) -> Result<BTreeMap<String, Arc<PublicKey>>, KeyFetchError> {
        let set = match self.web.cluster_keys(&self.issuer).await {
            Some(Ok(set)) => set,
            // Managed clusters also publish their keys at the issuer.
            Some(Err(problem)) => self
                .discover()
                .await
                .map_err(|_| KeyFetchError::Request(problem))?,
            None => self.discover().await?,
        };

        let set: KeySet = serde_json::from_slice(&set).map_err(KeyFetchError::InvalidKeySet)?;
        let keys = set.keys.into_iter().filter_map(|mut jwk| {
            normalize_numbers(&mut jwk);
            // Keys of unknown types are skipped.
            let jwk: Jwk = serde_json::from_value(jwk).ok()?;
            let kid = jwk.common.key_id.clone()?;
            Some((kid, Arc::new(PublicKey::new(&jwk)?)))
        });
        Ok(keys.take(KEYS_MAX).collect())
    }
}

/// Fetches the keys of an issuer without caching them.
///
/// # Errors
/// The reason why no token of the issuer can be verified.
pub(crate) async fn check_keys(web: &Arc<dyn Web>, issuer: &str) -> Result<(), KeyFetchError> {
    let keys = Keys::new(Arc::clone(web), issuer.to_owned(), Duration::ZERO);
    if keys.fetch().await?.is_empty() {
        Err(KeyFetchError::NoUsableKey)
    } else {
        Ok(())
    }
}

#[derive(Deserialize)]
struct OpenIdConfiguration {
    issuer: String,
    jwks_uri: String,
}

#[derive(Deserialize)]
struct KeySet {
    keys: Vec<Value>,
}
