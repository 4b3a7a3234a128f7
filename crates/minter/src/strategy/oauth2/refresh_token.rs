//! `oauth2-refresh-token`: renews a grant that a user gave once, with its refresh token
//! ([RFC 6749 §6](https://www.rfc-editor.org/rfc/rfc6749#section-6)). If the response contains a
//! new refresh token, it replaces the old one; otherwise the old one stays valid.

use std::time::SystemTime;

use async_trait::async_trait;
use evermint_core::connector::LOGIN_SCOPE;
use evermint_core::login_material::LoginMaterial;
use evermint_core::mint::{Failure, FailureClass, Minted};
use evermint_core::profile::known_issuer::KnownIssuer;
use evermint_core::secret::Secret;
use evermint_core::strategy::Strategy;

use crate::context::{Attempt, Setup};
use crate::login::account;
use crate::login::code;
use crate::material::{FieldError, MaterialField, StrategySchema};
use crate::oauth::dialect::DIALECT;
use crate::oauth::exchange::{ExchangeRequest, exchange, read_tokens, send_as_client};
use crate::oauth::sole_token;
use crate::oauth::{client, entra};
use crate::strategy::interface::CredentialRefresher;

/// Mints tokens with a refresh token.
#[derive(Clone, Copy, Debug)]
pub struct OAuth2RefreshToken;

const REFRESH_TOKEN: &str = "refresh_token";
/// Stores that the issuer needs [`LOGIN_SCOPE`] in each refresh. Written by mints, never by
/// operators.
const NEEDS_SCOPE: &str = "login_scope_in_use";

const SCHEMA: StrategySchema = StrategySchema {
    strategy: Strategy::OAuth2RefreshToken,
    refused: FailureClass::GrantRefused,
    remedy: "authorize again, and use the new refresh token only here: the old one has expired, was revoked or was used elsewhere",
    is_revocable: true,
    parts: &[
        &[
            client::CLIENT_ID.required(),
            MaterialField::secret(
                REFRESH_TOKEN,
                "the current refresh token of the grant; nothing else may use it from now on",
            )
            .required(),
            MaterialField::public(
                LOGIN_SCOPE,
                "the scopes of the login, which a refresh repeats if the issuer refuses it without them",
            ),
        ],
        client::AUTHENTICATION,
        entra::FIELDS,
        client::TARGET,
        DIALECT,
    ],
};

#[async_trait]
impl CredentialRefresher for OAuth2RefreshToken {
    fn schema(&self) -> &'static StrategySchema {
        &SCHEMA
    }

    fn check(&self, setup: &Setup<'_>) -> Vec<FieldError> {
        let mut errors = client::check(setup);
        errors.extend(entra::check(setup));
        errors
    }

    fn grant_tokens(&self, setup: &Setup<'_>) -> Result<Vec<Secret>, Failure> {
        let stored = setup.material.secret(REFRESH_TOKEN);
        Ok(match stored.map(LoginMaterial::parse) {
            Some(LoginMaterial::RefreshToken(token)) => vec![token],
            Some(LoginMaterial::AccessToken(_) | LoginMaterial::Code(_)) | None => Vec::new(),
        })
    }

    async fn refresh(&self, attempt: &Attempt<'_>) -> Result<Minted, Failure> {
        // The material `refresh_token` can also hold the authorization code of a hosted login, or
        // the access token of a login that gave no refresh token.
        if let Some(minted) = Box::pin(code::mint(attempt)).await {
            return minted;
        }

        let old = attempt.material.require_secret(REFRESH_TOKEN)?;
        if let LoginMaterial::AccessToken(access) = LoginMaterial::parse(old) {
            return sole_token::mint(access, SystemTime::now());
        }

        // Some issuers refuse a refresh with scopes (Salesforce), and others one without (Microsoft
        // Entra). Configured scopes are always sent. Otherwise, the scopes of the login are sent
        // only to an issuer that is known to need them.
        let login_scope = if attempt.config.scopes.is_empty() {
            attempt.material.get(LOGIN_SCOPE)
        } else {
            None
        };
        let is_entra = KnownIssuer::at(&entra::token_url(attempt)) == Some(KnownIssuer::Entra);
        let needs_scope = is_entra || attempt.material.has(NEEDS_SCOPE);
        let first_scope = if needs_scope { login_scope } else { None };

        let first = request(attempt, old, first_scope).await?;
        let classifier = attempt.classifier(&first.redactor, first.proof);
        let (answer, secret_used) = send_as_client(attempt, &classifier, &first).await?;
        let failure = match read_tokens(attempt, &first, &answer, secret_used).await {
            Ok(tokens) => {
                // For an imported grant, this is the only chance to learn its account.
                let account = answer
                    .body
                    .as_ref()
                    .and_then(|body| account::from_response(body, &first.redactor));
                return Ok(Minted {
                    account,
                    ..tokens.into_minted(REFRESH_TOKEN, old)
                });
            }
            Err(failure) => failure,
        };

        // An issuer that refuses the form of a request has not used the refresh token.
        let is_malformed = failure.class == FailureClass::ConfigRefused
            && matches!(
                &*classifier.code(&answer),
                "invalid_request" | "invalid_scope"
            );
        let scope_may_help = is_malformed && login_scope.is_some() && !needs_scope;
        if !scope_may_help {
            return Err(failure);
        }

        // Retry with the scope. If that works, remember it, so that later mints need only one
        // request.
        let second = request(attempt, old, login_scope).await?;
        let tokens = exchange(attempt, second).await?;
        let mut minted = tokens.into_minted(REFRESH_TOKEN, old);
        let learned = (NEEDS_SCOPE.to_owned(), Secret::from("true"));
        minted.new_material.extend([learned]);
        Ok(minted)
    }
}

async fn request(
    attempt: &Attempt<'_>,
    token: &Secret,
    scope: Option<&str>,
) -> Result<ExchangeRequest, Failure> {
    let mut request = client::request(attempt, REFRESH_TOKEN).await?;
    request.form.add(REFRESH_TOKEN, token.expose());
    request.form.add_some("scope", scope);
    Ok(request)
}
