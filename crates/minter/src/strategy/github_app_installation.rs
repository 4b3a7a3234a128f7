//! `github-app-installation`: mints a token for an installation of a GitHub App, valid for one hour
//! ([documentation](https://docs.github.com/apps/creating-github-apps/authenticating-with-a-github-app/generating-an-installation-access-token-for-a-github-app)).

use std::collections::BTreeMap;
use std::time::Duration;

use async_trait::async_trait;
use evermint_core::mint::{Failure, FailureClass, Minted};
use evermint_core::secret::Secret;
use evermint_core::strategy::Strategy;
use http::header::ACCEPT;
use http::{HeaderName, HeaderValue, Method, StatusCode};
use serde::{Deserialize, Serialize};
use serde_json::{Map, Value, json};

use crate::context::{Attempt, Setup};
use crate::failure::redact::Redactor;
use crate::http::transport::{IssuerRequest, IssuerResponse};
use crate::material::{
    FieldError, MaterialError, MaterialField, MaterialFormat, StrategySchema, bad_material,
    ensure_kind, list, object,
};
use crate::narrow;
use crate::oauth::assertion::{AssertionClaims, AssertionSigner};
use crate::oauth::exchange::Proof;
use crate::oauth::response::UnusableResponse;
use crate::oauth::revocation::RevocationOutcome;
use crate::oauth::{lifetime, response};
use crate::strategy::interface::CredentialRefresher;

/// Mints tokens for an installation of a GitHub App.
#[derive(Clone, Copy, Debug)]
pub struct GitHubAppInstallation;

const PUBLIC_API: &str = "https://api.github.com";

/// The validity of the app's JWT. GitHub allows ten minutes on its own clock, so the JWT is shorter
/// and is dated one minute (`BACKDATE`) in the past.
const JWT_LIFETIME: Duration = Duration::from_secs(9 * 60);
const BACKDATE: Duration = Duration::from_secs(60);

/// Maximum number of repositories for one token.
const REPOSITORIES_MAX: usize = 500;

const APP_ID: &str = "app_id";
const PRIVATE_KEY: &str = "private_key";
const INSTALLATION: &str = "installation_id";
const REPOSITORIES: &str = "repositories";
const REPOSITORY_IDS: &str = "repository_ids";
const PERMISSIONS: &str = "permissions";

const SCHEMA: StrategySchema = StrategySchema {
    strategy: Strategy::GitHubAppInstallation,
    refused: FailureClass::GrantRefused,
    remedy: "install the app and configure the refresh with the id of the installation",
    is_revocable: true,
    parts: &[&[
        MaterialField::public(APP_ID, "the app's client id (preferred) or app id")
            .required()
            .checked(|id| {
                // A template engine writes the number 4475970 as 4.47597e+06.
                let is_id =
                    id.chars().all(|c| c.is_ascii_alphanumeric() || c == '.') && !is_decimal(id);
                let expected = "an app id (digits) or client id (Iv…); quote numbers in templates";
                ensure_kind(is_id, expected)
            }),
        MaterialField::secret(PRIVATE_KEY, "the app's private key: RSA, in PEM")
            .format(MaterialFormat::Pem)
            .required()
            .checked(|pem| AssertionSigner::rsa(pem).map(drop)),
        MaterialField::public(INSTALLATION, "the id of the installation")
            .required()
            .checked(|id| number(id).map(drop)),
        MaterialField::public(
            REPOSITORIES,
            "restricts the token to these repositories: names without owner, separated by commas",
        )
        .checked(|names| {
            let fits = |c: char| c.is_ascii_alphanumeric() || "._-".contains(c);
            match list(names).iter().find(|name| !name.chars().all(fits)) {
                Some(name) => Err(MaterialError::InvalidRepositoryName((*name).to_owned())),
                None => check_repository_count(list(names).len()),
            }
        }),
        MaterialField::public(
            REPOSITORY_IDS,
            "restricts the token to these repositories: ids, separated by commas",
        )
        .checked(|ids| check_repository_count(repository_ids(ids)?.len())),
        MaterialField::public(
            PERMISSIONS,
            r#"restricts the token to these permissions: {"contents":"read"}"#,
        )
        .format(MaterialFormat::Json)
        .checked(|text| permissions(text).map(drop)),
    ]],
};

/// Whether the text is a number with a decimal point.
fn is_decimal(text: &str) -> bool {
    text.contains('.') && text.parse::<f64>().is_ok()
}

fn number(text: &str) -> Result<u64, MaterialError> {
    text.parse().map_err(|_| MaterialError::WrongKind {
        expected: "a number",
    })
}

/// Parses numbers separated by commas, also in the brackets of JSON.
fn repository_ids(text: &str) -> Result<Vec<u64>, MaterialError> {
    let ids = list(text.trim_matches(['[', ']']));
    ids.into_iter().map(number).collect()
}

fn check_repository_count(count: usize) -> Result<(), MaterialError> {
    match count {
        0 => Err(MaterialError::NoRepository),
        n if n > REPOSITORIES_MAX => Err(MaterialError::TooManyRepositories {
            max: REPOSITORIES_MAX,
        }),
        _ => Ok(()),
    }
}

fn permissions(text: &str) -> Result<Map<String, Value>, MaterialError> {
    let permissions = object(text)?;
    let known = |level: &Value| matches!(level.as_str(), Some("read" | "write" | "admin"));
    match permissions.iter().find(|(_, level)| !known(level)) {
        Some((name, _)) => Err(MaterialError::UnknownPermissionLevel {
            permission: name.clone(),
        }),
        None => Ok(permissions),
    }
}

/// The API of github.com, or of a GitHub Enterprise Server (`https://HOST/api/v3`). In profiles
/// imported from OpenShell, `token_url` is the whole endpoint of an installation, so that part is
/// removed.
fn api_base_url(setup: &Setup<'_>) -> String {
    let base = match setup.config.token_url.as_str() {
        "" => PUBLIC_API,
        url => url.split("/app/installations/").next().unwrap_or(url),
    };
    base.trim_end_matches('/').to_owned()
}

fn url(setup: &Setup<'_>) -> String {
    let installation = setup.material.get(INSTALLATION).unwrap_or("");
    format!(
        "{}/app/installations/{installation}/access_tokens",
        api_base_url(setup)
    )
}

/// The requested restrictions of the token.
fn request_body(setup: &Setup<'_>) -> Result<Value, Failure> {
    let material = &setup.material;
    let mut body = Map::new();
    if let Some(names) = material.get(REPOSITORIES) {
        body.insert(REPOSITORIES.to_owned(), json!(list(names)));
    }
    if let Some(ids) = material.get(REPOSITORY_IDS) {
        let ids = repository_ids(ids);
        let ids = ids.map_err(|problem| bad_material(REPOSITORY_IDS, problem))?;
        body.insert(REPOSITORY_IDS.to_owned(), json!(ids));
    }
    if let Some(text) = material.get(PERMISSIONS) {
        let requested = permissions(text).map_err(|problem| bad_material(PERMISSIONS, problem))?;
        body.insert(PERMISSIONS.to_owned(), Value::Object(requested));
    }

    Ok(Value::Object(body))
}

const JSON: HeaderValue = HeaderValue::from_static("application/vnd.github+json");
const API_VERSION: (HeaderName, HeaderValue) = (
    HeaderName::from_static("x-github-api-version"),
    HeaderValue::from_static("2022-11-28"),
);

/// The JWT that authenticates the app, using GitHub's clock if its difference is known.
fn sign_app_jwt(setup: &Setup<'_>, url: &str) -> Result<Secret, Failure> {
    let key = setup.material.require(PRIVATE_KEY)?;
    let signer = AssertionSigner::rsa(key).map_err(|problem| bad_material(PRIVATE_KEY, problem))?;

    let now = setup.context.skews.now(url);
    let claims = AssertionClaims {
        iss: setup.material.require(APP_ID)?,
        ..AssertionClaims::dated(now.checked_sub(BACKDATE).unwrap_or(now), JWT_LIFETIME)
    };
    signer.sign(&claims, PRIVATE_KEY)
}

/// Adds GitHub's headers and a bearer token to a request, and returns the redactor for its errors.
/// `material` is the name of the token, for the error.
fn authorized(
    setup: &Setup<'_>,
    request: IssuerRequest,
    token: &[u8],
    material: &str,
) -> Result<(IssuerRequest, Redactor), Failure> {
    let problem = "contains characters that are not allowed in a header";
    let request = request
        .header(ACCEPT, JSON)
        .header(API_VERSION.0, API_VERSION.1)
        .bearer(token)
        .map_err(|_| bad_material(material, problem))?;

    let mut redactor = Redactor::new(setup.material.secrets());
    redactor.add(token);
    Ok((request, redactor))
}

#[derive(Deserialize)]
struct InstallationToken {
    #[serde(default)]
    token: String,
    #[serde(default)]
    expires_at: Value,
    #[serde(default)]
    permissions: BTreeMap<String, Value>,
}

/// The fields of the answer that say what its token can do.
#[derive(Default, Deserialize, Serialize)]
#[serde(default)]
struct GrantedAccess {
    permissions: Value,
    repository_selection: Value,
    repositories: Value,
}

/// Reads the token, and the fields of [`GrantedAccess`] as JSON.
fn read(answer: &IssuerResponse) -> Result<(Minted, Value), UnusableResponse> {
    let wire: InstallationToken = response::json(answer)?;
    let token = response::token(Some(Secret::from(wire.token)), "no token")?;

    let granted = wire.permissions.iter();
    let granted = granted.filter_map(|(name, level)| Some(format!("{name}:{}", level.as_str()?)));
    let scopes: Vec<String> = granted.collect();

    let end = wire.expires_at.as_str().unwrap_or("");
    let minted = Minted {
        scopes: (!scopes.is_empty()).then_some(scopes),
        ..Minted::new(token, lifetime::until_rfc3339(end, answer.now()))
    };
    Ok((minted, json!(response::json::<GrantedAccess>(answer)?)))
}

#[async_trait]
impl CredentialRefresher for GitHubAppInstallation {
    fn schema(&self) -> &'static StrategySchema {
        &SCHEMA
    }

    fn endpoints(&self, setup: &Setup<'_>) -> Vec<(&'static str, String)> {
        vec![("token_url", url(setup))]
    }

    fn check(&self, setup: &Setup<'_>) -> Vec<FieldError> {
        let problem = "are not supported by GitHub Apps; restrict the token with permissions";
        let error = (!setup.config.scopes.is_empty()).then(|| FieldError::new("scopes", problem));
        error.into_iter().collect()
    }

    /// GitHub revokes the token that authenticates the request.
    async fn revoke(
        &self,
        attempt: &Attempt<'_>,
        token: &Secret,
        _hint: &str,
    ) -> Result<RevocationOutcome, Failure> {
        // The profile's revocation endpoint is that of github.com. If the refresh names another
        // server, the token has to be revoked there.
        let at_configured_server = format!("{}/installation/token", api_base_url(attempt));
        let url = if attempt.config.token_url.is_empty() {
            attempt.config.revoke_url.as_str()
        } else {
            at_configured_server.as_str()
        };
        let request = IssuerRequest::bare(Method::DELETE, url);
        let (request, redactor) = authorized(attempt, request, token.expose(), "token")?;

        let read = |answer: &IssuerResponse| match answer.status {
            // An invalid token is already revoked.
            StatusCode::UNAUTHORIZED => Ok(RevocationOutcome::Revoked),
            status if status.is_success() => Ok(RevocationOutcome::Revoked),
            _ => Err(UnusableResponse::Refusal),
        };
        attempt.call(request, &redactor, Proof::Static, read).await
    }

    async fn refresh(&self, attempt: &Attempt<'_>) -> Result<Minted, Failure> {
        let url = url(attempt);
        let jwt = sign_app_jwt(attempt, &url)?;
        let request = IssuerRequest::json(url, &request_body(attempt)?);
        let (request, redactor) = authorized(attempt, request, jwt.expose(), APP_ID)?;

        let called = attempt.call(request, &redactor, Proof::Timestamped, read);
        let (mut minted, access) = called.await?;
        if attempt.config.narrowing.is_some() {
            minted.excess = narrow::github_excess(&attempt.material, &access);
        }
        Ok(minted)
    }
}
