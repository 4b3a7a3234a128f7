//! OAuth 2.0 client authentication for all strategies: with a secret
//! ([RFC 6749 §2.3](https://www.rfc-editor.org/rfc/rfc6749#section-2.3)), with an assertion that is
//! signed here or read from a file
//! ([RFC 7523 §2.2](https://www.rfc-editor.org/rfc/rfc7523#section-2.2)), or none.

use std::str::FromStr;
use std::time::Duration;

use evermint_core::client_secrets::{IN_USE, NEXT, SECRET};
use evermint_core::identity::Identity;
use evermint_core::mint::Failure;
use evermint_core::profile::known_issuer::takes_resource;
use evermint_core::secret::Secret;
use evermint_core::strategy::Strategy;
use http::{HeaderMap, HeaderName, HeaderValue};
use url::form_urlencoded::byte_serialize;

use super::entra;
use crate::context::{Attempt, Setup};
use crate::failure::redact::Redactor;
use crate::http::form::{EncodedForm, basic};
use crate::material::{FieldError, Material, MaterialField, MaterialFormat, bad_material};
use crate::oauth::assertion::{ALGORITHMS, AssertionClaims, AssertionSigner, parse_certificates};
use crate::oauth::dialect::{
    EXPIRY_FIELD, GRANT_TYPE, HEADER, PARAMETER, REFRESH_TOKEN_FIELD, REQUEST_FORMAT,
    SCOPE_SEPARATOR, TOKEN_FIELD,
};
use crate::oauth::exchange::{
    AUTHORIZATION_CODE, DEVICE_CODE, ExchangeRequest, Proof, RequestAuth,
};

const POST: &str = "client_secret_post";
const BASIC: &str = "client_secret_basic";
const KEY_JWT: &str = "private_key_jwt";

const ID: &str = "client_id";
const AUTH: &str = "client_auth";
const KEY: &str = "client_private_key";
const KEY_ID: &str = "client_key_id";
const ALGORITHM: &str = "client_key_algorithm";
const CERTIFICATE: &str = "client_certificate";
const FILE: &str = "client_assertion_file";
const ASSERTION_AUDIENCE: &str = "client_assertion_audience";

pub(crate) const ASSERTION_TYPE: &str = "urn:ietf:params:oauth:client-assertion-type:jwt-bearer";

/// Validity of client assertions.
const ASSERTION_LIFETIME: Duration = Duration::from_secs(300);

pub(crate) const CLIENT_ID: MaterialField =
    MaterialField::public(ID, "the client's id, as registered at the issuer");

/// The material for client authentication.
pub(crate) const AUTHENTICATION: &[MaterialField] = &[
    MaterialField::secret(SECRET, "the client's secret; a public client has none"),
    MaterialField::secret(
        NEXT,
        "a second client secret: used when the issuer rejects the current one, so that the \
         secret can be rotated without an outage",
    ),
    MaterialField::secret(KEY, "the client's private key, for private_key_jwt")
        .format(MaterialFormat::Pem)
        .checked(AssertionSigner::check),
    MaterialField::public(
        FILE,
        "a file on the replicas with a client assertion (workload identity)",
    )
    .format(MaterialFormat::Path),
    MaterialField::public(
        AUTH,
        "the client authentication method; default: client_secret_post, or private_key_jwt \
         with a key",
    )
    .format(MaterialFormat::OneOf(&[POST, BASIC, KEY_JWT])),
    MaterialField::public(KEY_ID, "the id of the client's private key"),
    MaterialField::public(
        ALGORITHM,
        "the signature algorithm of assertions; default: the one that matches the key",
    )
    .format(MaterialFormat::OneOf(ALGORITHMS)),
    MaterialField::public(
        CERTIFICATE,
        "the certificate of the client's private key, for Microsoft Entra",
    )
    .format(MaterialFormat::Pem)
    .checked(|pem| parse_certificates(pem).map(drop)),
    MaterialField::public(
        ASSERTION_AUDIENCE,
        "the audience of client assertions; default: the token endpoint",
    ),
];

/// The material that selects the resource of the token.
pub(crate) const TARGET: &[MaterialField] = &[
    MaterialField::public(
        "audience",
        "the audience of the token, for issuers that require it (Auth0 and others)",
    ),
    MaterialField::public("resource", "the resource of the token (RFC 8707)"),
];

/// Checks the combination of the fields for client authentication, and the names of headers.
pub(crate) fn check(setup: &Setup<'_>) -> Vec<FieldError> {
    let material = &setup.material;
    let names = material.with_prefix(HEADER).map(|(name, _)| name);
    let bad = names.filter(|name| !is_settable_header(name));
    let problem = "is not the name of a header that can be set";
    let mut errors: Vec<_> = bad
        .map(|name| FieldError::new(format!("{HEADER}{name}"), problem))
        .collect();

    let proofs: Vec<_> = [SECRET, KEY, FILE]
        .into_iter()
        .filter(|name| material.has(name))
        .collect();
    if proofs.len() > 1 {
        let problem = format!(
            "cannot be combined with {}: give one of them",
            proofs[1..].join(" and ")
        );
        errors.push(FieldError::new(proofs[0], problem));
    }

    let mut reject = |is_wrong: bool, field: &str, problem: &str| {
        if is_wrong {
            errors.push(FieldError::new(field, problem));
        }
    };
    let (auth, has) = (material.get(AUTH), |name| material.has(name));
    let problem = "needs a client_secret; a public client has none and needs no client_auth";
    let sends_secret = matches!(auth, Some(POST | BASIC));
    reject(sends_secret && !has(SECRET), AUTH, problem);
    let problem = "needs a client_private_key";
    reject(auth == Some(KEY_JWT) && !has(KEY), AUTH, problem);
    for name in [KEY_ID, ALGORITHM, CERTIFICATE, ASSERTION_AUDIENCE] {
        reject(has(name) && !has(KEY), name, problem);
    }
    let problem = "is only for a second secret; the first one is client_secret";
    reject(has(NEXT) && !has(SECRET), NEXT, problem);
    let problem = "is always PS256 with a client_certificate; remove it";
    reject(has(ALGORITHM) && has(CERTIFICATE), ALGORITHM, problem);

    // Check that the key fits its id, algorithm and certificate. A missing key is no error, and an
    // invalid one is reported by the check of its own field.
    let is_key_valid =
        || (material.get(KEY)).is_some_and(|key| AssertionSigner::check(key).is_ok());
    errors.extend(
        signer(material)
            .err()
            .filter(|e| e.field != KEY || is_key_valid()),
    );
    errors.extend(setup.check_path(FILE));
    errors
}

/// Whether material may set a header. It may not replace those that the HTTP client or the
/// authentication sets.
fn is_settable_header(name: &str) -> bool {
    const TAKEN: [&str; 6] = [
        "authorization",
        "connection",
        "content-length",
        "content-type",
        "host",
        "transfer-encoding",
    ];
    let name = name.parse::<HeaderName>();
    name.is_ok_and(|name| !TAKEN.contains(&name.as_str()))
}

/// Checks that an optional client has an id if it has credentials.
pub(crate) fn check_id(material: &Material<'_>) -> Option<FieldError> {
    let proof = [SECRET, KEY, FILE]
        .into_iter()
        .find(|name| material.has(name))?;
    let problem = format!("is missing; {proof} needs it");
    (!material.has(ID)).then(|| FieldError::new(ID, problem))
}

/// Checks that the client has credentials, for grants that consist of the client itself.
pub(crate) fn check_proof(material: &Material<'_>) -> Option<FieldError> {
    let is_bare = [SECRET, KEY, FILE].iter().all(|name| !material.has(name));
    let problem =
        "is missing; give it, or client_private_key for private_key_jwt, or client_assertion_file";
    is_bare.then(|| FieldError::new(SECRET, problem))
}

/// Starts a request with the fields common to all OAuth 2.0 grants: grant type, client, scope,
/// audience and resource.
///
/// # Errors
/// If material is invalid or a token file cannot be read.
pub(crate) async fn request(
    attempt: &Attempt<'_>,
    grant_type: &str,
) -> Result<ExchangeRequest, Failure> {
    let material = &attempt.material;
    // The issuer's own grant type replaces the one for refreshes, not the ones for logins.
    let is_login = matches!(grant_type, AUTHORIZATION_CODE | DEVICE_CODE);
    let grant_type = match material.get(GRANT_TYPE) {
        Some(configured) if !is_login => configured,
        _ => grant_type,
    };
    let mut request = authenticated_request(attempt, EncodedForm::new(grant_type)).await?;

    request.is_json = material.get(REQUEST_FORMAT) == Some("json");
    let place = |name: &str| material.get(name).map(str::to_owned);
    if let Some(field) = place(TOKEN_FIELD) {
        request.field_paths.token = field.into();
    }
    request.field_paths.refresh_token = place(REFRESH_TOKEN_FIELD);
    request.field_paths.expiry = place(EXPIRY_FIELD);

    for (name, text) in material.with_prefix(PARAMETER) {
        request.form.add(name, text);
    }
    request.headers = sensitive_headers(material.with_prefix(HEADER));

    // In a login, the scopes were already sent to the authorization endpoint.
    if !attempt.config.scopes.is_empty() && !is_login {
        let separator = material.get(SCOPE_SEPARATOR).unwrap_or(" ");
        request
            .form
            .add("scope", attempt.config.scopes.join(separator));
    }
    request.form.add_some("audience", material.get("audience"));

    // Microsoft Entra refuses the parameter `resource`, so it is normally left out there. A
    // narrowed request always has it: a refusal is better than a token that is silently not
    // narrowed.
    if takes_resource(&entra::token_url(attempt)) || attempt.config.narrowing.is_some() {
        request.form.add_some("resource", material.get("resource"));
    }
    Ok(request)
}

/// Parses headers whose values may be secret, and skips invalid ones.
pub(crate) fn sensitive_headers<'a>(texts: impl Iterator<Item = (&'a str, &'a str)>) -> HeaderMap {
    let mut headers = HeaderMap::new();
    for (name, text) in texts {
        if let (Ok(name), Ok(mut text)) = (
            HeaderName::from_str(name),
            HeaderValue::from_bytes(text.as_bytes()),
        ) {
            text.set_sensitive(true);
            headers.insert(name, text);
        }
    }
    headers
}

/// Starts a request with a form and client authentication.
///
/// # Errors
/// See [`request`].
pub(crate) async fn authenticated_request(
    attempt: &Attempt<'_>,
    form: EncodedForm,
) -> Result<ExchangeRequest, Failure> {
    let redactor = Redactor::new(attempt.material.secrets());
    let mut request = ExchangeRequest::new(entra::token_url(attempt), form, redactor);
    authenticate(attempt, &mut request).await?;
    Ok(request)
}

/// The client secret to send first, and the one to try if the issuer rejects it. The first is
/// `client_secret`, unless a mint has recorded that the issuer accepted `client_secret_next`.
pub(crate) fn secrets<'a>(material: &Material<'a>) -> (Option<&'a Secret>, Option<&'a Secret>) {
    let current = material.secret(SECRET);
    let next = material.secret(NEXT);
    match material.secret(IN_USE).map(Secret::expose) {
        Some(name) if name == NEXT.as_bytes() && next.is_some() => (next, current),
        _ => (current, next),
    }
}

/// Adds the client's id and authentication to the request.
async fn authenticate(attempt: &Attempt<'_>, request: &mut ExchangeRequest) -> Result<(), Failure> {
    let material = &attempt.material;
    let Some(id) = material.get(ID) else {
        return Ok(());
    };

    // A client with a secret.
    let is_basic = material.get(AUTH) == Some(BASIC);
    let mut by_secret = |secret: &Secret| {
        let mut client = RequestAuth::default();
        if is_basic {
            client.authorization = Some(basic_header(id, secret, &mut request.redactor));
        } else {
            client.form.add(ID, id);
            client.form.add(SECRET, secret.expose());
        }
        client
    };
    if let (Some(first), second) = secrets(material) {
        let other = second.map(&mut by_secret);
        request.client = by_secret(first);
        request.other_client = other;
        return Ok(());
    }

    // A client with an assertion, or a public client, which sends only its id.
    //
    // The cluster's identity authenticates the client only with client credentials. In other
    // strategies, it is the grant. A narrowing can turn the request into a token exchange, so the
    // parent's strategy, which the narrowing records, decides.
    let strategy = attempt
        .config
        .narrowing
        .as_ref()
        .map_or(attempt.config.strategy, |n| n.strategy);
    let identity_is_client = strategy == Strategy::OAuth2ClientCredentials;

    let assertion = if material.has(KEY) {
        let signer = signer(material).map_err(|e| bad_material(&e.field, &e.problem))?;
        let now = attempt.context.skews.now(&request.url);
        let claims = AssertionClaims {
            iss: id,
            sub: Some(id),
            aud: material.get(ASSERTION_AUDIENCE).unwrap_or(&request.url),
            ..AssertionClaims::dated(now, ASSERTION_LIFETIME)
        };
        request.proof = Proof::Timestamped;
        signer.sign(&claims, KEY)?
    } else if let Some(path) = material.get(FILE) {
        request.proof = Proof::FromFile;
        attempt.read_token_file(FILE, path).await?
    } else if let Some(host_request) = entra::host_request(attempt) {
        attempt.host_token(&host_request).await?.token
    } else if identity_is_client && attempt.uses(Identity::Cluster) {
        request.proof = Proof::Timestamped;
        if entra::may_expect_url_as_audience(attempt, &request.url) {
            let assertion = attempt.cluster_assertion_for(&request.url, &request.url)?;
            request.other_audience = Some(by_assertion(id, &assertion, &mut request.redactor));
        }
        attempt.cluster_assertion(&request.url, &request.url)?
    } else {
        request.client.form.add(ID, id);
        return Ok(());
    };

    request.client = by_assertion(id, &assertion, &mut request.redactor);
    Ok(())
}

fn by_assertion(id: &str, assertion: &Secret, redactor: &mut Redactor) -> RequestAuth {
    redactor.add(assertion.expose());
    let mut client = RequestAuth::default();
    client.form.add(ID, id);
    client.form.add("client_assertion_type", ASSERTION_TYPE);
    client.form.add("client_assertion", assertion.expose());
    client
}

/// The `Authorization` header of `client_secret_basic`. Also adds the pair `id:secret` to
/// `redactor`, because its base64 form differs from that of the secret alone.
fn basic_header(id: &str, secret: &Secret, redactor: &mut Redactor) -> HeaderValue {
    let mut pair: String = byte_serialize(id.as_bytes()).collect();
    pair.push(':');
    pair.extend(byte_serialize(secret.expose()));
    redactor.add(pair.as_bytes());
    basic(id, secret)
}

/// The signer of client assertions. The error names the wrong field.
fn signer(material: &Material<'_>) -> Result<AssertionSigner, FieldError> {
    let signer = AssertionSigner::from_material(material, [KEY, KEY_ID, ALGORITHM])?;
    match material.get(CERTIFICATE) {
        Some(certificate) => signer
            .certificate(certificate)
            .map_err(|problem| FieldError::new(CERTIFICATE, problem.to_string())),
        None => Ok(signer),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_header_may_have_letters_beyond_ascii_but_no_line_break() {
        let headers = sensitive_headers([("x-city", "Köln"), ("x-bad", "a\r\nb")].into_iter());
        assert_eq!(headers["x-city"].as_bytes(), "Köln".as_bytes());
        assert_eq!(headers.len(), 1);
    }
}
