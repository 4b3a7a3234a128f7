//! `oauth2-jwt-bearer`: the grant is an assertion
//! ([RFC 7523 §2.1](https://www.rfc-editor.org/rfc/rfc7523#section-2.1)) that is signed here, read
//! from a file, or issued by an identity provider.

use std::time::Duration;

use async_trait::async_trait;
use evermint_core::identity::Identity;
use evermint_core::mint::{Failure, FailureClass, Minted};
use evermint_core::secret::Secret;
use evermint_core::strategy::Strategy;
use serde_json::{Map, Value};

use super::identity_assertion;
use crate::context::{Attempt, Setup};
use crate::identity;
use crate::material::{
    FieldError, MaterialError, MaterialField, MaterialFormat, StrategySchema, bad_material, object,
};
use crate::oauth::assertion::{ALGORITHMS, AssertionClaims, AssertionSigner};
use crate::oauth::dialect::DIALECT;
use crate::oauth::exchange::{JWT_BEARER, Proof, exchange};
use crate::oauth::{client, entra};
use crate::strategy::interface::CredentialRefresher;

/// Mints tokens with a JWT assertion as the grant.
#[derive(Clone, Copy, Debug)]
pub struct OAuth2JwtBearer;

const KEY: &str = "private_key";
const KEY_ID: &str = "private_key_id";
const ALGORITHM: &str = "private_key_algorithm";
const ISSUER: &str = "assertion_issuer";
const SUBJECT: &str = "subject";
const AUDIENCE: &str = "assertion_audience";
const LIFETIME: &str = "assertion_lifetime_seconds";
const CLAIMS: &str = "assertion_claims";
const FILE: &str = "assertion_file";

/// Default validity of an assertion; the maximum at some issuers.
const DEFAULT_LIFETIME: Duration = Duration::from_secs(180);

const SCHEMA: StrategySchema = StrategySchema {
    strategy: Strategy::OAuth2JwtBearer,
    refused: FailureClass::GrantRefused,
    remedy: "check that the issuer knows the key and its id, that assertion_issuer and assertion_audience are correct, and that the subject exists and has consented",
    is_revocable: true,
    parts: &[
        &[
            MaterialField::secret(KEY, "the private key that signs the assertion")
                .format(MaterialFormat::Pem)
                .or(FILE)
                .checked(AssertionSigner::check),
            MaterialField::public(
                ISSUER,
                "the issuer of the assertion (claim iss), as registered at the token issuer",
            )
            .or(FILE),
            MaterialField::public(
                SUBJECT,
                "the subject of the token (claim sub); default: the issuer of the assertion",
            ),
            MaterialField::public(
                AUDIENCE,
                "the audience of the assertion (claim aud); default: the token endpoint",
            ),
            MaterialField::public(KEY_ID, "the id of the key"),
            MaterialField::public(
                ALGORITHM,
                "the signature algorithm of the assertion; default: the one that matches the key",
            )
            .format(MaterialFormat::OneOf(ALGORITHMS)),
            MaterialField::public(
                LIFETIME,
                "validity of the assertion in seconds, 10 to 3600; default: 180",
            )
            .format(MaterialFormat::Number)
            .checked(|text| lifetime(text).map(drop)),
            MaterialField::public(CLAIMS, "additional claims as a JSON object")
                .format(MaterialFormat::Json)
                .checked(|text| claims(text).map(drop)),
            MaterialField::public(
                FILE,
                "a file on the replicas with an assertion, instead of a key",
            )
            .format(MaterialFormat::Path)
            .or("private_key and assertion_issuer"),
        ],
        identity_assertion::FIELDS,
        identity::CLUSTER,
        &[client::CLIENT_ID],
        client::AUTHENTICATION,
        entra::FIELDS,
        client::TARGET,
        DIALECT,
    ],
};

fn lifetime(text: &str) -> Result<Duration, MaterialError> {
    let seconds = text.parse().ok().filter(|s| (10..=3_600).contains(s));
    let seconds: u32 = seconds.ok_or(MaterialError::LifetimeOutOfRange {
        min: 10,
        max: 3_600,
    })?;
    Ok(Duration::from_secs(seconds.into()))
}

/// Parses additional claims. Claims with a field of their own are not allowed.
fn claims(text: &str) -> Result<Map<String, Value>, MaterialError> {
    let claims = object(text)?;
    let reserved = ["iss", "sub", "aud", "iat", "exp", "jti"];
    match reserved.into_iter().find(|name| claims.contains_key(*name)) {
        Some(name) => Err(MaterialError::ReservedClaim(name)),
        None => Ok(claims),
    }
}

fn sign(setup: &Setup<'_>, url: &str) -> Result<Secret, Failure> {
    let material = &setup.material;
    let bad = |name: &'static str| move |problem: MaterialError| bad_material(name, problem);
    let signer = AssertionSigner::from_material(material, [KEY, KEY_ID, ALGORITHM])
        .map_err(|e| bad_material(&e.field, &e.problem))?;

    let lifetime = material.get(LIFETIME).map(lifetime).transpose();
    let lifetime = lifetime.map_err(bad(LIFETIME))?.unwrap_or(DEFAULT_LIFETIME);
    let more = material.get(CLAIMS).map(claims).transpose();
    let iss = material.require(ISSUER)?;

    let claims = AssertionClaims {
        iss,
        sub: Some(material.get(SUBJECT).unwrap_or(iss)),
        aud: material.get(AUDIENCE).unwrap_or(url),
        more: more.map_err(bad(CLAIMS))?.unwrap_or_default(),
        ..AssertionClaims::dated(setup.context.skews.now(url), lifetime)
    };
    signer.sign(&claims, KEY)
}

#[async_trait]
impl CredentialRefresher for OAuth2JwtBearer {
    fn schema(&self) -> &'static StrategySchema {
        &SCHEMA
    }

    fn endpoints(&self, setup: &Setup<'_>) -> Vec<(&'static str, String)> {
        let mut endpoints = entra::endpoints(setup);
        let field = identity_assertion::TOKEN_URL;
        endpoints.extend(setup.material.get(field).map(|url| (field, url.to_owned())));
        endpoints
    }

    fn check(&self, setup: &Setup<'_>) -> Vec<FieldError> {
        let material = &setup.material;

        // These fields apply only to an assertion that is signed here with `private_key`.
        let signing_fields = [
            KEY, ISSUER, SUBJECT, AUDIENCE, KEY_ID, ALGORITHM, LIFETIME, CLAIMS,
        ];
        let mut errors =
            identity_assertion::check(setup, &[&signing_fields[..], &[FILE][..]].concat());

        if setup.uses(Identity::Cluster) {
            errors.extend(setup.refuse_if_given(
                &[AUDIENCE, ALGORITHM, LIFETIME, CLAIMS],
                "does not apply to the cluster's assertions; identity_audience sets their audience",
            ));
        } else if !material.has(identity_assertion::TOKEN_URL) {
            errors.extend(material.check_either(FILE, &[KEY, ISSUER], &signing_fields));
        }

        // Check that the key fits its id and algorithm. A missing key was handled above, and an
        // invalid one is reported by the check of its own field.
        let signer = AssertionSigner::from_material(material, [KEY, KEY_ID, ALGORITHM]);
        let is_key_valid =
            || (material.get(KEY)).is_some_and(|key| AssertionSigner::check(key).is_ok());
        errors.extend(
            signer
                .err()
                .filter(|error| error.field != KEY || is_key_valid()),
        );

        errors.extend(setup.check_path(FILE));
        errors.extend(client::check(setup));
        errors.extend(client::check_id(material));
        errors.extend(entra::check(setup));
        errors
    }

    async fn refresh(&self, attempt: &Attempt<'_>) -> Result<Minted, Failure> {
        let mut request = client::request(attempt, JWT_BEARER).await?;

        let identity_provider = attempt.material.get(identity_assertion::TOKEN_URL);
        let assertion = match (identity_provider, attempt.material.get(FILE)) {
            (Some(url), _) => identity_assertion::fetch(attempt, url).await?,
            (None, Some(path)) => {
                request.proof = Proof::FromFile;
                attempt.read_token_file(FILE, path).await?
            }
            (None, None) if attempt.uses(Identity::Cluster) => {
                request.proof = Proof::Timestamped;
                attempt.cluster_assertion(&request.url, &request.url)?
            }
            (None, None) => {
                request.proof = Proof::Timestamped;
                sign(attempt, &request.url)?
            }
        };
        request.add_secret("assertion", assertion.expose());
        Ok(exchange(attempt, request).await?.minted)
    }
}
