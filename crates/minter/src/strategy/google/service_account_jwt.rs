//! `google-service-account-jwt`: a Google service account, authenticated by a signed assertion
//! ([RFC 7523 §2.1](https://www.rfc-editor.org/rfc/rfc7523#section-2.1),
//! [Google's documentation](https://developers.google.com/identity/protocols/oauth2/service-account)).

use std::time::{Duration, SystemTime};

use async_trait::async_trait;
use evermint_core::mint::{Failure, FailureClass, Minted};
use evermint_core::profile::google_file::GoogleFileType;
use evermint_core::secret::Secret;
use evermint_core::strategy::Strategy;
use serde::Deserialize;
use url::Url;
use zeroize::Zeroizing;

use super::endpoint::Endpoint;
use crate::context::{Attempt, Setup};
use crate::failure::redact::Redactor;
use crate::http::form::EncodedForm;
use crate::material::{
    FieldError, Material, MaterialError, MaterialField, MaterialFormat, StrategySchema,
    bad_material, line,
};
use crate::oauth::assertion::{AssertionClaims, AssertionSigner, BACKDATE};
use crate::oauth::exchange::{ExchangeRequest, JWT_BEARER, Proof, exchange};
use crate::oauth::response::ID_TOKEN;
use crate::strategy::google;
use crate::strategy::interface::CredentialRefresher;

/// Mints tokens for a Google service account.
#[derive(Clone, Copy, Debug)]
pub struct GoogleServiceAccountJwt;

/// The audience that Google expects for all names of its endpoint.
const GOOGLE_AUDIENCE: &str = "https://oauth2.googleapis.com/token";

/// Validity of an assertion; the maximum at Google.
const ASSERTION_LIFETIME: Duration = Duration::from_secs(3_600);

const KEY_FILE: &str = GoogleFileType::SERVICE_ACCOUNT.material;
const EMAIL: &str = "client_email";
const PRIVATE_KEY: &str = "private_key";
const KEY_ID: &str = "private_key_id";
const TARGET_AUDIENCE: &str = "target_audience";

/// An impersonation needs an access token of the source account, and yields an access token.
const NO_IMPERSONATED_ID_TOKEN: &str =
    "cannot be used with a key file that impersonates another account; use that account's own key";

const SCHEMA: StrategySchema = StrategySchema {
    strategy: Strategy::GoogleServiceAccountJwt,
    refused: FailureClass::GrantRefused,
    remedy: "check that the service account exists and is enabled, that its key was not deleted, and, for a subject, that domain-wide delegation covers these scopes",
    is_revocable: false,
    parts: &[&[
        MaterialField::secret(KEY_FILE, "the key file of the service account")
            .format(MaterialFormat::Json)
            .or("client_email and private_key")
            .checked(|text| KeyFile::parse(text).map(drop)),
        MaterialField::public(EMAIL, "the service account's email address").or(KEY_FILE),
        MaterialField::secret(PRIVATE_KEY, "the service account's private key (RSA)")
            .format(MaterialFormat::Pem)
            .or(KEY_FILE)
            .checked(|text| AssertionSigner::rsa(text).map(drop)),
        MaterialField::public(KEY_ID, "the id of the private key"),
        MaterialField::public(
            "subject",
            "the user to impersonate, with domain-wide delegation",
        ),
        MaterialField::public(
            TARGET_AUDIENCE,
            "requests an ID token with this audience instead of an access token with scopes",
        ),
    ]],
};

/// The used fields of Google's key file. An uploaded file must not decide where assertions are
/// sent, so `token_uri` is used only if the configuration allows it.
#[derive(Deserialize)]
struct KeyFile {
    #[serde(rename = "type")]
    kind: String,
    #[serde(default)]
    client_email: String,
    #[serde(default, deserialize_with = "google::zeroized")]
    private_key: Zeroizing<String>,
    private_key_id: Option<String>,
    universe_domain: Option<String>,
    token_uri: Option<String>,
}

impl KeyFile {
    fn parse(text: &str) -> Result<Self, MaterialError> {
        let file: Self = google::parse_file(google::split_impersonation(text).0)?;
        google::check_kind(&file.kind, GoogleFileType::SERVICE_ACCOUNT)?;
        line(&file.client_email).map_err(|problem| problem.in_file_field(EMAIL))?;
        AssertionSigner::rsa(&file.private_key)
            .map_err(|problem| problem.in_file_field(PRIVATE_KEY))?;
        Ok(file)
    }
}

/// The service account and its signing key.
struct SigningAccount {
    email: String,
    signer: AssertionSigner,
    /// Must not appear in an error.
    secret: Secret,
    /// Whether it belongs to another *universe* than googleapis.com, such as a sovereign cloud. The
    /// APIs there accept a signed assertion as the token, so it is not exchanged.
    is_foreign: bool,
}

impl SigningAccount {
    fn from_material(material: &Material<'_>) -> Result<Self, Failure> {
        if let Some(text) = material.get(KEY_FILE) {
            let bad = |problem: MaterialError| bad_material(KEY_FILE, problem);
            let file = KeyFile::parse(text).map_err(bad)?;
            let signer = AssertionSigner::rsa(&file.private_key).map_err(bad)?;
            return Ok(Self {
                signer: signer.key_id(file.private_key_id.as_deref()),
                secret: Secret::new(file.private_key.as_bytes()),
                is_foreign: google::is_foreign(file.universe_domain.as_deref()),
                email: file.client_email,
            });
        }

        let pem = material.require(PRIVATE_KEY)?;
        let signer = AssertionSigner::rsa(pem).map_err(|p| bad_material(PRIVATE_KEY, p))?;
        Ok(Self {
            email: material.require(EMAIL)?.into(),
            signer: signer.key_id(material.get(KEY_ID)),
            secret: Secret::from(pem),
            is_foreign: false,
        })
    }
}

/// The audience for a token endpoint: always the same one for Google, the endpoint itself for
/// others.
fn audience(token_url: &str) -> &str {
    let url = Url::parse(token_url).ok();
    let host = url.as_ref().and_then(Url::host_str).unwrap_or("");
    let is_google = ["googleapis.com", "google.com"].iter().any(|domain| {
        host.strip_suffix(domain)
            .is_some_and(|rest| rest.is_empty() || rest.ends_with('.'))
    });
    if is_google {
        GOOGLE_AUDIENCE
    } else {
        token_url
    }
}

fn token_endpoint(setup: &Setup<'_>) -> Endpoint {
    let file = setup.material.get(KEY_FILE);
    let uploaded = file.and_then(|text| KeyFile::parse(text).ok()?.token_uri);
    Endpoint::for_tokens(setup, KEY_FILE, uploaded, google::TOKEN_URLS)
}

/// The token endpoint, and that of an impersonated service account.
fn all_endpoints(setup: &Setup<'_>) -> impl Iterator<Item = Endpoint> {
    let impersonation =
        google::impersonation(setup, KEY_FILE).map(|account| account.endpoint(KEY_FILE));
    std::iter::once(token_endpoint(setup)).chain(impersonation)
}

/// An assertion that is itself the token
/// ([Google's documentation](https://developers.google.com/identity/protocols/oauth2/service-account#jwt-auth)).
fn self_signed(setup: &Setup<'_>, account: &SigningAccount) -> Result<Minted, Failure> {
    if setup.material.has("subject") || setup.material.has(TARGET_AUDIENCE) {
        let problem = "belongs to another universe than googleapis.com, which supports neither subject nor target_audience";
        return Err(bad_material(KEY_FILE, problem));
    }
    let claims = AssertionClaims {
        iss: &account.email,
        sub: Some(&account.email),
        scope: Some(setup.config.scopes.join(" ")),
        ..AssertionClaims::dated(SystemTime::now(), ASSERTION_LIFETIME)
    };

    let token = account.signer.sign(&claims, PRIVATE_KEY)?;
    Ok(Minted::new(token, Some(ASSERTION_LIFETIME - BACKDATE)))
}

#[async_trait]
impl CredentialRefresher for GoogleServiceAccountJwt {
    fn schema(&self) -> &'static StrategySchema {
        &SCHEMA
    }

    fn endpoints(&self, setup: &Setup<'_>) -> Vec<(&'static str, String)> {
        all_endpoints(setup).map(Endpoint::into_labelled).collect()
    }

    fn check(&self, setup: &Setup<'_>) -> Vec<FieldError> {
        let material = &setup.material;
        let mut errors = material.check_either(
            KEY_FILE,
            &[EMAIL, PRIVATE_KEY],
            &[EMAIL, PRIVATE_KEY, KEY_ID],
        );
        errors.extend(all_endpoints(setup).find_map(|endpoint| endpoint.check(setup).err()));
        if material.has(TARGET_AUDIENCE) && google::impersonation(setup, KEY_FILE).is_some() {
            errors.push(FieldError::new(TARGET_AUDIENCE, NO_IMPERSONATED_ID_TOKEN));
        }

        let scopes = &setup.config.scopes;
        let problem = match (scopes.is_empty(), material.has(TARGET_AUDIENCE)) {
            (true, false) => "are missing; give scopes, or target_audience for an ID token",
            (false, true) => "cannot be combined with target_audience; give one or the other",
            (true, true) | (false, false) => return errors,
        };
        errors.push(FieldError::new("scopes", problem));
        errors
    }

    async fn refresh(&self, attempt: &Attempt<'_>) -> Result<Minted, Failure> {
        let material = &attempt.material;
        let account = SigningAccount::from_material(material)?;
        let impersonated = google::impersonation(attempt, KEY_FILE);
        if account.is_foreign {
            // The source account's own token may have more access than the one that was asked for.
            if impersonated.is_some() {
                let problem = "impersonates an account in another universe than googleapis.com, \
                               which is not supported; use that account's own key";
                return Err(bad_material(KEY_FILE, problem));
            }
            return self_signed(attempt, &account);
        }

        let impersonated = google::checked_impersonation(attempt, KEY_FILE, impersonated)?;
        if impersonated.is_some() && material.has(TARGET_AUDIENCE) {
            return Err(bad_material(TARGET_AUDIENCE, NO_IMPERSONATED_ID_TOKEN));
        }
        let url = token_endpoint(attempt).into_checked_url(attempt)?;

        let target_audience = material.get(TARGET_AUDIENCE);
        let claims = AssertionClaims {
            iss: &account.email,
            sub: material.get("subject"),
            aud: audience(&url),
            scope: match (&impersonated, target_audience) {
                (Some(_), _) => Some(google::CLOUD_PLATFORM.to_owned()),
                (None, Some(_)) => None,
                (None, None) => Some(attempt.config.scopes.join(" ")),
            },
            target_audience,
            ..AssertionClaims::dated(attempt.context.skews.now(&url), ASSERTION_LIFETIME)
        };
        let assertion = account.signer.sign(&claims, PRIVATE_KEY)?;

        // Redact only the key: most of the key file is not secret, and redacting all of it would
        // make errors unreadable.
        let redactor = Redactor::new([&account.secret]);
        let mut request = ExchangeRequest::new(url, EncodedForm::new(JWT_BEARER), redactor);
        request.add_secret("assertion", assertion.expose());
        request.proof = Proof::Timestamped;
        if target_audience.is_some() {
            request.field_paths = ID_TOKEN.into();
        }

        let minted = exchange(attempt, request).await?.minted;
        match impersonated {
            Some(impersonation) => impersonation.exchange(attempt, &minted.token).await,
            None => Ok(minted),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn google_expects_its_own_audience_and_others_theirs() {
        for (url, google) in [
            ("https://oauth2.googleapis.com/token", true),
            ("https://www.googleapis.com/oauth2/v4/token", true),
            ("https://accounts.google.com/o/oauth2/token", true),
            ("https://oauth2.mtls.googleapis.com/token", true),
            ("https://evilgoogleapis.com/token", false),
            ("https://idp.example/token", false),
            ("http://127.0.0.1:9/token", false),
        ] {
            assert_eq!(audience(url) == GOOGLE_AUDIENCE, google, "{url}");
            assert!(google || audience(url) == url);
        }
    }

    #[test]
    fn a_file_that_is_no_key_file_is_refused_without_showing_it() {
        for (text, why) in [
            (
                "hunter2",
                "not a credential file of Google (line 1, column 1)",
            ),
            ("{\"type\": hunter2}", "not a credential file of Google"),
            ("{}", "not a credential file of Google"),
            (
                r#"{"type":"authorized_user","refresh_token":"hunter2"}"#,
                "google-authorized-user",
            ),
            (
                r#"{"type":"service_account"}"#,
                "client_email that is empty",
            ),
            (
                r#"{"type":"service_account","client_email":"a@b"}"#,
                "private_key that",
            ),
        ] {
            let problem = KeyFile::parse(text).err().unwrap();
            assert!(
                problem.to_string().contains(why) && !problem.to_string().contains("hunter2"),
                "{problem}"
            );
        }
    }
}
