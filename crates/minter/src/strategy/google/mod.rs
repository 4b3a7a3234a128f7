//! Common parts of the Google strategies: reading credential files, and *impersonation*, in which
//! the caller's token is exchanged for one of a service account.

pub(crate) mod authorized_user;
mod endpoint;
pub(crate) mod external_account;
pub(crate) mod service_account_jwt;

use evermint_core::mint::{Failure, Minted};
use evermint_core::profile::google_file::{self, GoogleFileType};
use evermint_core::secret::Secret;
use serde::de::DeserializeOwned;
use serde::{Deserialize, Deserializer};
use serde_json::value::RawValue;
use serde_json::{Value, json};
use zeroize::Zeroizing;

use self::endpoint::{Endpoint, Source};
use crate::context::{Attempt, Setup};
use crate::failure::redact::Redactor;
use crate::http::transport::{IssuerRequest, IssuerResponse};
use crate::material;
use crate::material::{MaterialError, ensure};
use crate::oauth::exchange::Proof;
use crate::oauth::response::UnusableResponse;
use crate::oauth::{lifetime, response};

/// Google's token endpoint, and its other names in credential files.
pub(crate) const TOKEN_URLS: &[&str] = &[
    "https://oauth2.googleapis.com/token",
    "https://accounts.google.com/o/oauth2/token",
    "https://www.googleapis.com/oauth2/v4/token",
];

/// Google's endpoint for token exchange.
pub(crate) const STS_URLS: &[&str] = &["https://sts.googleapis.com/v1/token"];

/// The scope that includes all scopes of Google Cloud.
pub(crate) const CLOUD_PLATFORM: &str = "https://www.googleapis.com/auth/cloud-platform";

/// Deserializes a text whose memory is cleared on drop.
pub(crate) fn zeroized<'de, D: Deserializer<'de>>(
    deserializer: D,
) -> Result<Zeroizing<String>, D::Error> {
    String::deserialize(deserializer).map(Zeroizing::new)
}

/// Parses a credential file.
pub(crate) fn parse_file<T: DeserializeOwned>(text: &str) -> Result<T, MaterialError> {
    material::json(text, "a credential file of Google")
}

/// Rejects a file of another type. The error names the strategy that accepts the file.
pub(crate) fn check_kind(kind: &str, expected: GoogleFileType) -> Result<(), MaterialError> {
    let found = GoogleFileType::named(kind);
    ensure(
        found == Some(expected),
        MaterialError::WrongFileType { expected, found },
    )
}

/// The service account for which a token is exchanged.
pub(crate) struct Impersonation {
    /// The endpoint `generateAccessToken` of the service account.
    pub(crate) url: String,
    /// Other service accounts between the caller and this one.
    pub(crate) delegates: Vec<String>,
    /// The requested validity in seconds.
    pub(crate) lifetime_secs: u32,
}

/// Default validity of a service account's token in seconds.
pub(crate) const DEFAULT_LIFETIME_SECS: u32 = 3_600;

impl Impersonation {
    /// The endpoint, and whether it is Google's own. `file` is the name of the material with the
    /// credential file, for errors.
    fn endpoint(&self, file: &'static str) -> Endpoint {
        let is_googles = self
            .url
            .strip_prefix("https://iamcredentials.googleapis.com/v1/projects/-/serviceAccounts/")
            .and_then(|rest| rest.strip_suffix(":generateAccessToken"))
            .is_some_and(|email| !email.contains('/'));

        Endpoint {
            url: self.url.clone(),
            source: if is_googles {
                Source::Google
            } else {
                Source::UploadedFile { field: file }
            },
        }
    }

    /// Exchanges a token with the scope [`CLOUD_PLATFORM`] for one of the service account. The
    /// caller checks the endpoint with [`checked_impersonation`].
    pub(crate) async fn exchange(
        &self,
        attempt: &Attempt<'_>,
        token: &Secret,
    ) -> Result<Minted, Failure> {
        let mut scopes = attempt.config.scopes.clone();
        if scopes.is_empty() {
            scopes.push(CLOUD_PLATFORM.to_owned());
        }

        let mut body = json!({"scope": scopes, "lifetime": format!("{}s", self.lifetime_secs)});
        if !self.delegates.is_empty() {
            body["delegates"] = json!(self.delegates);
        }

        let request = IssuerRequest::json(&self.url, &body).bearer(token.expose());
        let request = request.expect("a token is plain ASCII, or it would not have been read");
        let redactor = Redactor::new([token]);
        attempt
            .call(request, &redactor, Proof::Static, read_impersonated_token)
            .await
    }
}

/// The service account that the material `file` impersonates.
pub(crate) fn impersonation(setup: &Setup<'_>, file: &str) -> Option<Impersonation> {
    split_impersonation(setup.material.get(file)?).1
}

/// Checks the endpoint of a service account again before a mint uses it.
pub(crate) fn checked_impersonation(
    setup: &Setup<'_>,
    file: &'static str,
    account: Option<Impersonation>,
) -> Result<Option<Impersonation>, Failure> {
    if let Some(account) = &account {
        account.endpoint(file).into_checked_url(setup)?;
    }
    Ok(account)
}

/// A file of the type `impersonated_service_account`, as `gcloud auth application-default login
/// --impersonate-service-account` writes it.
#[derive(Deserialize)]
struct ImpersonatedFile<'t> {
    #[serde(rename = "type", default)]
    kind: String,
    #[serde(borrow, default)]
    source_credentials: Option<&'t RawValue>,
    #[serde(default)]
    service_account_impersonation_url: String,
    #[serde(default)]
    delegates: Vec<String>,
}

/// Separates the credentials in a file from the service account that they impersonate. Other files
/// are returned as they are.
pub(crate) fn split_impersonation(text: &str) -> (&str, Option<Impersonation>) {
    let Ok(file) = serde_json::from_str::<ImpersonatedFile<'_>>(text) else {
        return (text, None);
    };
    match file.source_credentials {
        Some(source) if file.kind == google_file::IMPERSONATED => {
            let impersonation = Impersonation {
                url: file.service_account_impersonation_url,
                delegates: file.delegates,
                lifetime_secs: DEFAULT_LIFETIME_SECS,
            };
            (source.get(), Some(impersonation))
        }
        _ => (text, None),
    }
}

/// Whether credentials belong to another cloud with Google's software, such as a sovereign one.
pub(crate) fn is_foreign(universe: Option<&str>) -> bool {
    universe.is_some_and(|universe| !universe.is_empty() && universe != UNIVERSE)
}

/// The domain of Google Cloud.
pub(crate) const UNIVERSE: &str = "googleapis.com";

/// Parses the response of `generateAccessToken`.
fn read_impersonated_token(answer: &IssuerResponse) -> Result<Minted, UnusableResponse> {
    #[derive(Deserialize)]
    #[serde(rename_all = "camelCase")]
    struct Wire {
        #[serde(deserialize_with = "zeroized")]
        access_token: Zeroizing<String>,
        #[serde(default)]
        expire_time: Value,
    }

    let wire: Wire = response::json(answer)?;
    let token = Secret::new(wire.access_token.as_bytes());
    let token = response::token(Some(token), "no accessToken")?;
    let end = wire.expire_time.as_str().unwrap_or_default();
    let lifetime = lifetime::until_rfc3339(end, answer.now());
    Ok(Minted::new(token, lifetime))
}

#[cfg(test)]
mod tests {
    use std::time::{Duration, SystemTime};

    use super::*;

    #[test]
    fn an_end_is_read_as_rfc_3339_writes_it() {
        let now = SystemTime::UNIX_EPOCH + Duration::from_secs(1_793_613_600);
        for (end, lifetime) in [
            (json!("2026-11-02T11:00:00Z"), Some(3_600)),
            (json!("2026-11-02T10:00:00Z"), Some(0)),
            (json!("2046-11-02T10:00:00Z"), None),
            (json!("tomorrow"), None),
            (json!(3_600), None),
            (Value::Null, None),
        ] {
            assert_eq!(
                lifetime::until_rfc3339(end.as_str().unwrap_or_default(), now),
                lifetime.map(Duration::from_secs),
                "{end}"
            );
        }
    }
}
