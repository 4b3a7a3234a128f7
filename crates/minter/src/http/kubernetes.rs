//! Downloads the keys with which the replica's own Kubernetes cluster signs service account tokens.
//!
//! The replica's token goes to one URL, which only its settings decide. The request trusts only the
//! cluster's CA, uses no proxy and follows no redirect.

use std::path::{Path, PathBuf};
use std::time::Duration;

use evermint_core::cause::root_cause;
use http::StatusCode;
use http::header::ACCEPT;
use reqwest::Certificate;
use reqwest::redirect::Policy;
use serde_json::{Map, Value};
use url::Url;

use crate::ANSWER_MAX;

/// Timeout of one download.
const TIMEOUT: Duration = Duration::from_secs(5);

/// The API server of the cluster, and the service account of the replica's pod.
#[derive(Clone, Debug)]
pub struct KubernetesApi {
    keys_url: Url,
    /// The directory with `token` and `ca.crt`. The kubelet replaces them, so each download reads
    /// them again.
    account: PathBuf,
}

/// Why the cluster's issuer or keys are not available. Never contains the replica's token.
#[derive(Debug, thiserror::Error)]
#[allow(missing_docs, reason = "the messages describe the variants")]
pub enum KubernetesError {
    #[error("issuers.kubernetes_api must be an https URL, such as https://kubernetes.default.svc")]
    InvalidServer,
    #[error("cannot use {}: {error}; {MOUNT_REMEDY}", path.display())]
    UnreadableFile {
        path: PathBuf,
        error: std::io::Error,
    },
    #[error("cannot use {}: it is not a service account token; {MOUNT_REMEDY}", .0.display())]
    InvalidToken(PathBuf),
    #[error("cannot use {}: it contains no certificate; {MOUNT_REMEDY}", .0.display())]
    NoCertificate(PathBuf),
    #[error("cannot read {url}: {}", root_cause(error))]
    Request { url: String, error: reqwest::Error },
    #[error(
        "{url} answered {status}; the replica's service account needs the cluster role system:service-account-issuer-discovery"
    )]
    Refused { url: String, status: StatusCode },
    #[error("{url} answered more than {ANSWER_MAX} bytes")]
    TooLong { url: String },
}

const MOUNT_REMEDY: &str = "mount the pod's service account at issuers.kubernetes_account";

impl KubernetesApi {
    /// Checks the address and the files.
    pub fn new(server: &str, account: &Path) -> Result<Self, KubernetesError> {
        let url = Url::parse(server).and_then(|server| server.join("/openid/v1/jwks"));
        let keys_url = url
            .ok()
            .filter(|url| url.scheme() == "https")
            .ok_or(KubernetesError::InvalidServer)?;
        let api = Self {
            keys_url,
            account: account.to_owned(),
        };
        api.issuer()?;
        api.authorities()?;
        Ok(api)
    }

    /// The cluster's issuer: `iss` of the replica's own token.
    pub fn issuer(&self) -> Result<String, KubernetesError> {
        let token = self.read("token")?;
        let claims = jsonwebtoken::dangerous::insecure_decode_claims::<Map<String, Value>>(
            token.trim().as_bytes(),
        );
        let issuer = |claims: Map<String, Value>| Some(claims.get("iss")?.as_str()?.to_owned());
        let problem = || KubernetesError::InvalidToken(self.account.join("token"));
        claims.ok().and_then(issuer).ok_or_else(problem)
    }

    /// Like [`issuer`](Self::issuer), without blocking. `None` if the token cannot be read.
    pub async fn current_issuer(&self) -> Option<String> {
        self.with_timeout(Self::issuer).await.ok()
    }

    /// Downloads the key set (JWKS). Kubernetes lets every service account read it.
    pub async fn keys(&self) -> Result<Vec<u8>, KubernetesError> {
        let url = &self.keys_url;
        let failed = |error| KubernetesError::Request {
            url: url.to_string(),
            error,
        };
        let authorities = self.with_timeout(Self::authorities).await?;
        let token = self.with_timeout(|api| api.read("token")).await?;

        let client = evermint_net::http::client()
            .user_agent(concat!("evermint/", env!("CARGO_PKG_VERSION")))
            .tls_certs_only(authorities)
            .redirect(Policy::none())
            .timeout(TIMEOUT)
            .build()
            .map_err(failed)?;
        let request = client
            .get(url.clone())
            .header(ACCEPT, "application/jwk-set+json")
            .bearer_auth(token.trim());
        let mut response = request.send().await.map_err(failed)?;
        if !response.status().is_success() {
            return Err(KubernetesError::Refused {
                url: url.to_string(),
                status: response.status(),
            });
        }

        let mut body = Vec::new();
        while let Some(chunk) = response.chunk().await.map_err(failed)? {
            body.extend_from_slice(&chunk);
            if body.len() > ANSWER_MAX {
                return Err(KubernetesError::TooLong {
                    url: url.to_string(),
                });
            }
        }
        Ok(body)
    }

    /// Reads from the service account's directory, which may hang.
    async fn with_timeout<T: Send + 'static>(
        &self,
        read: fn(&Self) -> Result<T, KubernetesError>,
    ) -> Result<T, KubernetesError> {
        let api = self.clone();
        let reading = evermint_runtime::external_file::access(&self.account, move || read(&api));
        reading
            .await
            .map_err(|error| KubernetesError::UnreadableFile {
                path: self.account.clone(),
                error,
            })?
    }

    fn authorities(&self) -> Result<Vec<Certificate>, KubernetesError> {
        let found = Certificate::from_pem_bundle(self.read("ca.crt")?.as_bytes());
        let found = found.ok().filter(|found| !found.is_empty());
        found.ok_or_else(|| KubernetesError::NoCertificate(self.account.join("ca.crt")))
    }

    fn read(&self, name: &str) -> Result<zeroize::Zeroizing<String>, KubernetesError> {
        let path = self.account.join(name);
        match std::fs::read_to_string(&path) {
            Ok(text) => Ok(zeroize::Zeroizing::new(text)),
            Err(error) => Err(KubernetesError::UnreadableFile { path, error }),
        }
    }
}
