//! Cross-App Access: gets the assertion for `oauth2-jwt-bearer` from the user's identity provider,
//! by a token exchange
//! ([ID-JAG](https://datatracker.ietf.org/doc/draft-ietf-oauth-identity-assertion-authz-grant/)).

use std::time::{Duration, SystemTime};

use evermint_core::mint::{Failure, FailureClass};
use evermint_core::secret::Secret;

use crate::context::{Attempt, Setup};
use crate::failure::redact::Redactor;
use crate::http::endpoint::EndpointProblem;
use crate::http::form::EncodedForm;
use crate::material::{FieldError, MaterialField, MaterialFormat, bad_material};
use crate::oauth::exchange::{ExchangeRequest, Proof, TOKEN_EXCHANGE, exchange};
use crate::oauth::lifetime;

/// The material that selects this source of the assertion.
pub(super) const TOKEN_URL: &str = "idp_token_url";
const CLIENT_ID: &str = "idp_client_id";
const CLIENT_SECRET: &str = "idp_client_secret";
const AUDIENCE: &str = "idp_audience";
const ID_TOKEN: &str = "idp_id_token";
const ID_TOKEN_FILE: &str = "idp_id_token_file";
const REFRESH_TOKEN: &str = "idp_refresh_token";

const TOKEN_TYPE: &str = "urn:ietf:params:oauth:token-type:";

/// If the ID token expires sooner than this, the refresh token is exchanged instead.
const ID_TOKEN_LIFETIME_MIN: Duration = Duration::from_secs(60);

pub(super) const FIELDS: &[MaterialField] = &[
    MaterialField::public(
        TOKEN_URL,
        "the token endpoint of an identity provider that issues the assertion (ID-JAG), \
         instead of a key or a file",
    )
    .format(MaterialFormat::Url),
    MaterialField::public(CLIENT_ID, "the client's id at the identity provider"),
    MaterialField::secret(
        CLIENT_SECRET,
        "the client's secret at the identity provider",
    ),
    MaterialField::public(
        AUDIENCE,
        "the identifier of the issuer for which the identity provider makes the assertion",
    ),
    MaterialField::secret(ID_TOKEN, "the user's ID token from the identity provider"),
    MaterialField::public(ID_TOKEN_FILE, "a file on the replicas with that ID token")
        .format(MaterialFormat::Path),
    MaterialField::secret(
        REFRESH_TOKEN,
        "the user's refresh token from the identity provider, which is exchanged when there \
         is no valid ID token",
    ),
];

/// Checks the combination of the fields. `others` is the material of the other sources of an
/// assertion.
pub(super) fn check(setup: &Setup<'_>, others: &[&str]) -> Vec<FieldError> {
    let material = &setup.material;
    let Some(url) = material.get(TOKEN_URL) else {
        let unused = FIELDS.iter().filter(|field| material.has(field.name));
        let problem = |field: &MaterialField| FieldError::new(field.name, "needs idp_token_url");
        return unused.map(problem).collect();
    };

    let mut errors = setup.refuse_if_given(others, "has no effect with idp_token_url");
    for name in [CLIENT_ID, AUDIENCE] {
        if !material.has(name) {
            errors.push(FieldError::new(name, "is missing; idp_token_url needs it"));
        }
    }

    let has_file = material.has(ID_TOKEN_FILE);
    let has_token = material.has(ID_TOKEN) || material.has(REFRESH_TOKEN);
    if !has_file && !has_token {
        let problem = "is missing; give it, or idp_id_token_file, or idp_refresh_token";
        errors.push(FieldError::new(ID_TOKEN, problem));
    }
    if has_file && has_token {
        let problem = "cannot be combined with idp_id_token and idp_refresh_token";
        errors.push(FieldError::new(ID_TOKEN_FILE, problem));
    }

    if let Err(problem) = admit(setup, url) {
        errors.push(FieldError::new(TOKEN_URL, problem.to_string()));
    }
    errors.extend(setup.check_path(ID_TOKEN_FILE));
    errors
}

fn admit(setup: &Setup<'_>, url: &str) -> Result<(), EndpointProblem> {
    let rules = &setup.context.transport.rules;
    let admitted = rules.admit(url, &setup.config.fixed_urls);
    admitted.map_err(|refused| refused.0)
}

/// Requests an assertion for the scopes and the resource of the mint.
pub(super) async fn fetch(attempt: &Attempt<'_>, url: &str) -> Result<Secret, Failure> {
    let material = &attempt.material;
    admit(attempt, url).map_err(|problem| bad_material(TOKEN_URL, problem))?;

    let form = EncodedForm::new(TOKEN_EXCHANGE);
    let redactor = Redactor::new(material.secrets());
    let mut request = ExchangeRequest::new(url.to_owned(), form, redactor);

    let is_valid = |token: &Secret| {
        let left = lifetime::left_in_jwt(token.expose_str().unwrap_or(""), SystemTime::now());
        left.is_some_and(|left| left >= ID_TOKEN_LIFETIME_MIN)
    };

    // Prefer an ID token. The refresh token is exchanged only if the stored ID token is missing or
    // about to expire.
    let (subject, kind) = match (material.get(ID_TOKEN_FILE), material.secret(REFRESH_TOKEN)) {
        (Some(path), _) => {
            request.proof = Proof::FromFile;
            let token = attempt.read_token_file(ID_TOKEN_FILE, path).await?;
            (token, "id_token")
        }
        (None, Some(token)) if !material.secret(ID_TOKEN).is_some_and(is_valid) => {
            (token.clone(), "refresh_token")
        }
        (None, _) => (material.require_secret(ID_TOKEN)?.clone(), "id_token"),
    };
    request.add_secret("subject_token", subject.expose());

    let form = &mut request.form;
    form.add("subject_token_type", format!("{TOKEN_TYPE}{kind}"));
    form.add("requested_token_type", format!("{TOKEN_TYPE}id-jag"));
    form.add("audience", material.require(AUDIENCE)?);
    form.add_some("resource", material.get("resource"));
    if !attempt.config.scopes.is_empty() {
        form.add("scope", attempt.config.scopes.join(" "));
    }
    form.add("client_id", material.require(CLIENT_ID)?);
    form.add_some("client_secret", material.get(CLIENT_SECRET));

    let tokens = exchange(attempt, request).await.map_err(|mut failure| {
        failure.cause = format!("identity provider: {}", failure.cause);
        if failure.class == FailureClass::GrantRefused {
            failure.remedy = "log in again with `evermint provider login`, and check \
                              that the identity provider allows this client to access \
                              the server"
                .to_owned();
        }
        failure
    })?;
    Ok(tokens.minted.token)
}
