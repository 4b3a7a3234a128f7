//! Exchanges an authorization code
//! ([RFC 6749 §4.1.3](https://www.rfc-editor.org/rfc/rfc6749#section-4.1.3)).
//!
//! The code arrives in the material `refresh_token`, encoded as [`LoginMaterial::Code`]. For a
//! login on the operator's computer, [`finish`] exchanges it before anything is stored. For a login
//! that the cluster hosts, [`mint`] exchanges it under a ticket.

use std::time::{Duration, SystemTime};

use evermint_core::connector::login::{LOGIN_VALUES, LoginValues, NO_REFRESH_TOKEN};
use evermint_core::encoding;
use evermint_core::login_material::LoginMaterial;
use evermint_core::mint::{Failure, FailureClass, Minted};
use evermint_core::port::FinishedLogin;
use evermint_core::profile::login::ConnectionValue;
use evermint_core::secret::Secret;
use evermint_core::spent::REFRESH_TOKEN;
use url::form_urlencoded::{self, Serializer};
use zeroize::Zeroizing;

use super::retry::Retries;
use super::{account, connection};
use crate::context::Attempt;
use crate::failure;
use crate::http::transport::IssuerResponse;
use crate::oauth::client;
use crate::oauth::exchange::{AUTHORIZATION_CODE, ExchangeRequest, read_tokens, send_as_client};
use crate::oauth::response::Tokens;
use crate::oauth::sole_token;

/// Time for one request of a login on the operator's computer.
pub(super) const REQUEST_TIMEOUT: Duration = Duration::from_secs(20);

type Parameters = Vec<(String, Zeroizing<String>)>;

/// The material for `refresh_token` with which the cluster finishes a login.
pub(super) fn material(parameters: &[(&str, &str)]) -> Secret {
    let mut text = Serializer::new(String::new());
    text.extend_pairs(parameters);
    LoginMaterial::Code(text.finish().into()).encode()
}

/// The material for a device login that got no refresh token. It has the form of a code, so a
/// cluster that cannot serve such a token refuses it before it stores anything.
pub(super) fn access_token_material(
    token: Secret,
    began: SystemTime,
    lifetime: Option<Duration>,
) -> Secret {
    let stored = sole_token::material(token, began, lifetime);
    material(&[(REFRESH_TOKEN, stored.expose_str().unwrap_or_default())])
}

/// Exchanges the authorization code in the material `refresh_token`, and returns the material to
/// store instead. `wanted` describes the settings, such as a tenant id, to read from the issuer's
/// responses. The result is empty if the material holds no code.
///
/// # Errors
/// A [`Failure`] without secrets.
pub(crate) async fn finish(
    attempt: &Attempt<'_>,
    wanted: &[ConnectionValue],
) -> Result<FinishedLogin, Failure> {
    let mut finished = FinishedLogin::default();
    let code = attempt.material.secret(REFRESH_TOKEN);
    let Some(parameters) = code.and_then(parameters) else {
        return Ok(finished);
    };

    let grant = match parameters.as_slice() {
        // A device login has been exchanged already; see `access_token_material`.
        [(name, grant)] if name == REFRESH_TOKEN => Secret::from(grant.as_str()),
        _ => {
            let began = SystemTime::now();

            // The issuer has just served its login page, and the code will not outlast a backoff.
            if let Some(limiter) = attempt.context.transport.limiter(&attempt.config.token_url) {
                limiter.expedite(attempt.deadline.requester());
            }
            let (tokens, answer) = redeem(attempt, &parameters, None).await?;
            let minted = tokens.minted;
            let found = connection::after_token(attempt, wanted, &answer, &minted.token);
            finished.connection = found.await?;
            finished.material = minted.new_material;
            match tokens.refresh_token {
                Some(refresh_token) => refresh_token,
                None => sole_token::material(minted.token, began, minted.lifetime),
            }
        }
    };

    if let LoginMaterial::AccessToken(access) = LoginMaterial::parse(&grant) {
        finished.lacks_refresh_token = true;
        finished.ends_at = access.expires_at;
    }
    finished.material.insert(REFRESH_TOKEN.to_owned(), grant);
    Ok(finished)
}

/// Exchanges the code of a hosted login as a mint: once, under a ticket. `None` if the material has
/// no such code.
pub(crate) async fn mint(attempt: &Attempt<'_>) -> Option<Result<Minted, Failure>> {
    let values = attempt.material.secret(LOGIN_VALUES)?;
    let values = encoding::decode(values.expose()).ok()?;
    let parameters = parameters(attempt.material.secret(REFRESH_TOKEN)?)?;
    let minted = mint_with_code(attempt, &parameters, values).await;
    Some(minted.map_err(|failure| match failure.class {
        FailureClass::GrantRefused => with_login_remedy(failure),
        _ => failure,
    }))
}

/// Sends the code once, and reads the tokens, the account and the settings that `values` asks for.
async fn mint_with_code(
    attempt: &Attempt<'_>,
    parameters: &Parameters,
    values: LoginValues,
) -> Result<Minted, Failure> {
    let began = SystemTime::now();
    let request = code_request(attempt, parameters).await?;
    let classifier = attempt.classifier(&request.redactor, request.proof);
    let (answer, secret_used) = send_as_client(attempt, &classifier, &request).await?;
    let tokens = read_tokens(attempt, &request, &answer, secret_used).await?;

    // There is no earlier refresh token, so any in the response is new material.
    let mut minted = tokens.into_minted(REFRESH_TOKEN, &Secret::from(""));

    // The code is used up, so no failure from here on can be retried.
    let failed = |cause: String| failure::new(FailureClass::GrantRefused, cause, "");

    // Without a refresh token, the access token is stored in its place, unless that would replace a
    // working refresh token.
    if !minted.new_material.contains_key(REFRESH_TOKEN) {
        if values.needs_refresh_token {
            return Err(failed(NO_REFRESH_TOKEN.to_owned()));
        }
        let stored = sole_token::material(minted.token.clone(), began, minted.lifetime);
        let name = REFRESH_TOKEN.to_owned();
        minted.new_material.insert(name.clone(), stored);

        // The login ends with this token, whatever the issuer's refresh tokens would last.
        if let Some(lifetime) = minted.lifetime.filter(|lifetime| !lifetime.is_zero()) {
            minted.material_lifetimes.insert(name, lifetime);
        }
    }

    // Collect what the login reveals about the user: the account, and settings such as the tenant.
    let places: Vec<_> = values.wanted.iter().map(|w| w.value.clone()).collect();
    let found = connection::after_token(attempt, &places, &answer, &minted.token).await;
    let found = found.map_err(|failure| failed(failure.cause))?;
    minted.account = answer
        .body
        .as_ref()
        .and_then(|body| account::from_response(body, &request.redactor));

    minted.settings = values.known;
    for wanted in &values.wanted {
        let found = found.get(&wanted.value.setting);
        let value = wanted.setting(found.map_or(&[], Vec::as_slice));
        let value = value.map_err(|refused| failed(refused.to_string()))?;
        let setting = value.map(|value| (wanted.name.clone(), value));
        minted.settings.extend(setting);
    }
    Ok(minted)
}

async fn code_request(
    attempt: &Attempt<'_>,
    parameters: &Parameters,
) -> Result<ExchangeRequest, Failure> {
    let mut request = client::request(attempt, AUTHORIZATION_CODE).await?;
    for (name, value) in parameters {
        // The redirect URI is public, and issuers quote it when it is not registered.
        if name == "redirect_uri" {
            request.form.add(name, value.as_bytes());
        } else {
            request.add_secret(name, value.as_bytes());
        }
    }

    // Without this, Shopify gives no refresh token, and a token that new public apps cannot use. A
    // default in the profile would also go with each refresh, and change stored providers.
    if is_shopify(&request.url) && !attempt.material.has("param.expiring") {
        request.form.add("expiring", "1");
    }
    Ok(request)
}

fn is_shopify(token_url: &str) -> bool {
    url::Url::parse(token_url).is_ok_and(|url| {
        url.host_str()
            .is_some_and(|host| host.ends_with(".myshopify.com"))
    })
}

/// Exchanges a code, and retries after temporary errors. `token_field` selects another token than
/// the access token.
pub(super) async fn redeem(
    attempt: &Attempt<'_>,
    parameters: &Parameters,
    token_field: Option<&'static str>,
) -> Result<(Tokens, IssuerResponse), Failure> {
    let mut retries = Retries::default();
    loop {
        let mut request = code_request(attempt, parameters).await?;
        if let Some(token_field) = token_field {
            request.field_paths = token_field.into();
        }
        let classifier = attempt.classifier(&request.redactor, request.proof);
        let failure = match send_as_client(attempt, &classifier, &request).await {
            Ok((answer, secret_used)) => {
                match read_tokens(attempt, &request, &answer, secret_used).await {
                    Ok(tokens) => return Ok((tokens, answer)),
                    // The issuer has used the code.
                    Err(failure) if answer.status.is_success() => {
                        return Err(with_login_remedy(failure));
                    }
                    Err(failure) => failure,
                }
            }
            Err(failure) => failure,
        };
        if !retries.wait_for_retry(&failure, &*attempt.deadline).await {
            return Err(with_login_remedy(failure));
        }
    }
}

fn with_login_remedy(mut failure: Failure) -> Failure {
    if failure.class == FailureClass::GrantRefused || failure.remedy.is_empty() {
        failure.remedy = "log in again: a code works once, and only for a short time".to_owned();
    }
    failure
}

/// The parameters of a token request with an authorization code; `None` for a refresh token.
pub(super) fn parameters(material: &Secret) -> Option<Parameters> {
    let LoginMaterial::Code(form) = LoginMaterial::parse(material) else {
        return None;
    };
    let pairs = form_urlencoded::parse(form.expose());
    let pairs = pairs.map(|(name, value)| (name.into_owned(), Zeroizing::new(value.into_owned())));
    Some(pairs.collect())
}
