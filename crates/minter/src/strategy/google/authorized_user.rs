//! `google-authorized-user`: a user's Google account, with the refresh token in the file that
//! `gcloud auth application-default login` creates. Google does not rotate this token; if it sends
//! a new one anyway, that one is stored.

use async_trait::async_trait;
use evermint_core::mint::{Failure, FailureClass, Minted};
use evermint_core::profile::google_file::{GoogleFileType, WORKFORCE_USER};
use evermint_core::secret::Secret;
use evermint_core::strategy::Strategy;
use serde::Deserialize;
use zeroize::Zeroizing;

use super::endpoint::Endpoint;
use crate::context::{Attempt, Setup};
use crate::failure::redact::Redactor;
use crate::http::form::{EncodedForm, basic};
use crate::material::{
    FieldError, Material, MaterialError, MaterialField, MaterialFormat, StrategySchema,
    bad_material, line,
};
use crate::oauth::exchange::{ExchangeRequest, exchange};
use crate::oauth::revocation;
use crate::oauth::revocation::RevocationOutcome;
use crate::strategy::google;
use crate::strategy::interface::CredentialRefresher;

/// Mints tokens for a user's Google account.
#[derive(Clone, Copy, Debug)]
pub struct GoogleAuthorizedUser;

const FILE: &str = GoogleFileType::AUTHORIZED_USER.material;
const ID: &str = "client_id";
const SECRET: &str = "client_secret";
const REFRESH_TOKEN: &str = "refresh_token";

const SCHEMA: StrategySchema = StrategySchema {
    strategy: Strategy::GoogleAuthorizedUser,
    refused: FailureClass::GrantRefused,
    remedy: "grants of apps in testing expire after 7 days, others after 6 idle months, a password change, or beyond 100 per account: log in again",
    is_revocable: true,
    parts: &[&[
        MaterialField::secret(
            FILE,
            "the content of the file application_default_credentials.json",
        )
        .format(MaterialFormat::Json)
        .or("client_id, client_secret and refresh_token")
        .checked(|text| UserFile::parse(text).map(drop)),
        MaterialField::public(ID, "the client's id").or(FILE),
        MaterialField::secret(SECRET, "the client's secret").or(FILE),
        MaterialField::secret(REFRESH_TOKEN, "the refresh token").or(FILE),
    ]],
};

/// The used fields of gcloud's file.
#[derive(Deserialize)]
struct UserFile {
    #[serde(rename = "type")]
    kind: String,
    #[serde(default)]
    client_id: String,
    #[serde(default, deserialize_with = "google::zeroized")]
    client_secret: Zeroizing<String>,
    #[serde(default, deserialize_with = "google::zeroized")]
    refresh_token: Zeroizing<String>,
    token_uri: Option<String>,
    /// In the file of a workforce pool.
    token_url: Option<String>,
}

impl UserFile {
    fn parse(text: &str) -> Result<Self, MaterialError> {
        let file: Self = google::parse_file(google::split_impersonation(text).0)?;
        google::check_kind(&file.kind, GoogleFileType::AUTHORIZED_USER)?;
        for (name, value) in [
            (ID, &file.client_id),
            (SECRET, &*file.client_secret),
            (REFRESH_TOKEN, &*file.refresh_token),
        ] {
            line(value).map_err(|problem| problem.in_file_field(name))?;
        }
        Ok(file)
    }
}

/// The client and the grant.
struct User {
    client_id: String,
    client_secret: Secret,
    refresh_token: Secret,
}

impl User {
    fn from_material(material: &Material<'_>) -> Result<Self, Failure> {
        if let Some(text) = material.get(FILE) {
            let file = UserFile::parse(text).map_err(|p| bad_material(FILE, p))?;
            return Ok(Self {
                client_id: file.client_id,
                client_secret: Secret::new(file.client_secret.as_bytes()),
                // A refresh token from a response is newer than the one in the file.
                refresh_token: match material.secret(REFRESH_TOKEN) {
                    Some(newer) => newer.clone(),
                    None => Secret::new(file.refresh_token.as_bytes()),
                },
            });
        }
        Ok(Self {
            client_id: material.require(ID)?.into(),
            client_secret: material.require_secret(SECRET)?.clone(),
            refresh_token: material.require_secret(REFRESH_TOKEN)?.clone(),
        })
    }
}

/// The credential file, if its user logged in through a *workforce pool*: with an external identity
/// provider instead of a Google account. Such a grant is refreshed at Google's Security Token
/// Service (STS).
fn workforce_file(setup: &Setup<'_>) -> Option<UserFile> {
    UserFile::parse(setup.material.get(FILE)?)
        .ok()
        .filter(|file| file.kind == WORKFORCE_USER)
}

fn token_endpoint(setup: &Setup<'_>) -> Endpoint {
    const STS: &str = "https://sts.googleapis.com/v1/oauthtoken";
    if let Some(file) = workforce_file(setup) {
        return Endpoint::from_file(FILE, file.token_url, &[STS]);
    }
    let file = || UserFile::parse(setup.material.get(FILE)?).ok()?.token_uri;
    Endpoint::for_tokens(setup, FILE, file(), google::TOKEN_URLS)
}

/// The token endpoint, and that of an impersonated service account.
fn all_endpoints(setup: &Setup<'_>) -> impl Iterator<Item = Endpoint> {
    let impersonation = google::impersonation(setup, FILE).map(|account| account.endpoint(FILE));
    std::iter::once(token_endpoint(setup)).chain(impersonation)
}

#[async_trait]
impl CredentialRefresher for GoogleAuthorizedUser {
    fn schema(&self) -> &'static StrategySchema {
        &SCHEMA
    }

    fn endpoints(&self, setup: &Setup<'_>) -> Vec<(&'static str, String)> {
        all_endpoints(setup).map(Endpoint::into_labelled).collect()
    }

    fn check(&self, setup: &Setup<'_>) -> Vec<FieldError> {
        let fields = [ID, SECRET, REFRESH_TOKEN];
        let mut errors = setup.material.check_either(FILE, &fields, &fields);
        errors.extend(all_endpoints(setup).find_map(|endpoint| endpoint.check(setup).err()));
        errors
    }

    fn grant_tokens(&self, setup: &Setup<'_>) -> Result<Vec<Secret>, Failure> {
        Ok(vec![User::from_material(&setup.material)?.refresh_token])
    }

    /// Google requires no client authentication for revocations.
    async fn revoke(
        &self,
        attempt: &Attempt<'_>,
        token: &Secret,
        hint: &str,
    ) -> Result<RevocationOutcome, Failure> {
        // The endpoint of Google accounts does not know this grant, and its answer would count as a
        // success.
        if workforce_file(attempt).is_some() {
            return Ok(RevocationOutcome::Unsupported);
        }

        let redactor = Redactor::new(attempt.material.secrets());
        let request = ExchangeRequest::new(String::new(), EncodedForm::default(), redactor);
        revocation::request(attempt, request, token, hint).await
    }

    async fn refresh(&self, attempt: &Attempt<'_>) -> Result<Minted, Failure> {
        let user = User::from_material(&attempt.material)?;

        // The client authenticates with HTTP Basic for a workforce pool, and otherwise in the form.
        let mut form = EncodedForm::new("refresh_token");
        let authorization =
            workforce_file(attempt).map(|_| basic(&user.client_id, &user.client_secret));
        if authorization.is_none() {
            form.add(ID, user.client_id.as_bytes());
            form.add(SECRET, user.client_secret.expose());
        }
        form.add(REFRESH_TOKEN, user.refresh_token.expose());

        // With impersonation, the scopes are those of the service account's token, and go into the
        // second request.
        let impersonation = google::impersonation(attempt, FILE);
        if !attempt.config.scopes.is_empty() && impersonation.is_none() {
            form.add("scope", attempt.config.scopes.join(" "));
        }

        let url = token_endpoint(attempt).into_checked_url(attempt)?;
        let redactor = Redactor::new([&user.client_secret, &user.refresh_token]);
        let mut request = ExchangeRequest::new(url, form, redactor);
        request.client.authorization = authorization;

        let account = google::checked_impersonation(attempt, FILE, impersonation)?;
        let tokens = exchange(attempt, request).await?;
        let minted = tokens.into_minted(REFRESH_TOKEN, &user.refresh_token);

        let Some(account) = account else {
            return Ok(minted);
        };

        // Serve the service account's token, but keep a new refresh token from the first response.
        let token = account.exchange(attempt, &minted.token);
        Ok(Minted {
            new_material: minted.new_material,
            material_lifetimes: minted.material_lifetimes,
            ..token.await?
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_file_that_is_not_gclouds_is_refused_without_showing_it() {
        for (text, why) in [
            ("hunter2", "not a credential file of Google"),
            (
                r#"{"type":"service_account","private_key":"hunter2"}"#,
                "google-service-account-jwt",
            ),
            (r#"{"type":"authorized_user"}"#, "client_id that is empty"),
            (
                r#"{"type":"authorized_user","client_id":"a","client_secret":"hunter2"}"#,
                "refresh_token that is empty",
            ),
        ] {
            let problem = UserFile::parse(text).err().unwrap();
            assert!(
                problem.to_string().contains(why) && !problem.to_string().contains("hunter2"),
                "{problem}"
            );
        }
    }
}
