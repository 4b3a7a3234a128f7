//! `oauth2-jwt-bearer`: the grant is an assertion
//! ([RFC 7523 §2.1](https://www.rfc-editor.org/rfc/rfc7523#section-2.1)) that is signed here or read from a
//! file.

use std::sync::Arc;
use std::time::Duration;

use async_trait::async_trait;
use evermint_core::mint::{Failure, FailureClass, MintDeadline, Minted};
use evermint_core::strategy::Strategy;
use serde_json::{Map, Value};
use zeroize::Zeroizing;

use super::{CredentialRefresher, Grant, client, entra};
use crate::assertion::{ALGORITHMS, AssertionClaims, AssertionSigner};
use crate::context::Setup;
use crate::exchange::{ExchangeRequest, JWT_BEARER, Proof, exchange};
use crate::material::{
    FieldError, Material, MaterialField, MaterialFormat, MaterialSchema, bad_material, object,
};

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

/// Default validity of an assertion in seconds; the maximum at some issuers.
const DEFAULT_LIFETIME: u32 = 180;

const SCHEMA: MaterialSchema = MaterialSchema {
    strategy: Strategy::OAuth2JwtBearer,
    parts: &[
        &[
            MaterialField::secret(
                KEY,
                MaterialFormat::Pem,
                "the private key that signs the assertion",
            )
            .or(FILE)
            .checked(|pem| AssertionSigner::new(pem).map(drop)),
            MaterialField::public(
                ISSUER,
                MaterialFormat::Line,
                "the issuer of the assertion (claim iss), as registered at the token issuer",
            )
            .or(FILE),
            MaterialField::public(
                SUBJECT,
                MaterialFormat::Line,
                "the subject of the token (claim sub); default: the issuer of the assertion",
            ),
            MaterialField::public(
                AUDIENCE,
                MaterialFormat::Line,
                "the audience of the assertion (claim aud); default: the token endpoint",
            ),
            MaterialField::public(KEY_ID, MaterialFormat::Line, "the id of the key"),
            MaterialField::public(
                ALGORITHM,
                MaterialFormat::OneOf(ALGORITHMS),
                "the signature algorithm of the assertion; default: the one that matches the key",
            ),
            MaterialField::public(
                LIFETIME,
                MaterialFormat::Number,
                "validity of the assertion in seconds, 10 to 3600; default: 180",
            )
            .checked(|text| lifetime(text).map(drop)),
            MaterialField::public(
                CLAIMS,
                MaterialFormat::Json,
                "additional claims as a JSON object",
            )
            .checked(|text| claims(text).map(drop)),
            MaterialField::public(
                FILE,
                MaterialFormat::Path,
                "a file on the replicas with an assertion, instead of a key",
            )
            .or("private_key and assertion_issuer"),
        ],
        &[client::CLIENT_ID],
        client::AUTHENTICATION,
        entra::FIELDS,
        client::TARGET,
    ],
};

fn lifetime(text: &str) -> Result<Duration, String> {
    let seconds = text.parse().ok().filter(|s| (10..=3_600).contains(s));
    let seconds: u32 = seconds.ok_or("is not between 10 and 3600 seconds")?;
    Ok(Duration::from_secs(seconds.into()))
}

/// Parses additional claims. Claims with a field of their own are not allowed.
fn claims(text: &str) -> Result<Map<String, Value>, String> {
    let claims = object(text)?;
    let own = ["iss", "sub", "aud", "iat", "exp", "jti"];
    match own.into_iter().find(|name| claims.contains_key(*name)) {
        Some(name) => Err(format!("must not contain {name}, which has its own field")),
        None => Ok(claims),
    }
}

fn signer(material: &Material<'_>) -> Result<AssertionSigner, (&'static str, String)> {
    let pem = material.get(KEY).ok_or((KEY, "is missing".to_owned()))?;
    let signer = AssertionSigner::new(pem)
        .map_err(|problem| (KEY, problem))?
        .key_id(material.get(KEY_ID));
    match material.get(ALGORITHM) {
        Some(name) => signer.algorithm(name).map_err(|p| (ALGORITHM, p)),
        None => Ok(signer),
    }
}

fn sign(setup: &Setup<'_>, url: &str) -> Result<Zeroizing<String>, Failure> {
    let material = &setup.material;
    let bad = |name: &'static str| move |problem: String| bad_material(name, &problem);
    let signer = signer(material).map_err(|(name, problem)| bad_material(name, &problem))?;
    let lifetime = material.get(LIFETIME).map(lifetime).transpose();
    let lifetime = lifetime.map_err(bad(LIFETIME))?;
    let more = material.get(CLAIMS).map(claims).transpose();
    let iss = material.require(ISSUER)?;
    let claims = AssertionClaims {
        iss,
        sub: Some(material.get(SUBJECT).unwrap_or(iss)),
        aud: material.get(AUDIENCE).unwrap_or(url),
        more: more.map_err(bad(CLAIMS))?.unwrap_or_default(),
        ..AssertionClaims::dated(
            setup.context.skews.now(url),
            lifetime.unwrap_or(Duration::from_secs(DEFAULT_LIFETIME.into())),
        )
    };
    signer.sign(&claims, KEY)
}

#[async_trait]
impl CredentialRefresher for OAuth2JwtBearer {
    fn schema(&self) -> &'static MaterialSchema {
        &SCHEMA
    }

    fn grant(&self) -> Grant {
        Grant {
            refused: FailureClass::GrantRefused,
            remedy: "check that the issuer knows the key and its id, that assertion_issuer and assertion_audience are correct, and that the subject exists and has consented",
        }
    }

    fn endpoints(&self, setup: &Setup<'_>) -> Vec<(&'static str, String)> {
        entra::endpoints(setup)
    }

    fn check(&self, setup: &Setup<'_>) -> Vec<FieldError> {
        let material = &setup.material;
        let own = [
            KEY, ISSUER, SUBJECT, AUDIENCE, KEY_ID, ALGORITHM, LIFETIME, CLAIMS,
        ];
        let mut errors = material.check_either(FILE, &[KEY, ISSUER], &own);
        if material
            .get(KEY)
            .is_some_and(|pem| AssertionSigner::new(pem).is_ok())
            && let Err((field, problem)) = signer(material)
        {
            errors.push(FieldError::new(field, problem));
        }
        errors.extend(setup.check_path(FILE));
        errors.extend(client::check(setup));
        errors.extend(client::check_id(material));
        errors.extend(entra::check(setup));
        errors
    }

    async fn refresh(
        &self,
        setup: &Setup<'_>,
        deadline: &Arc<dyn MintDeadline>,
    ) -> Result<Minted, Failure> {
        let mut request = client::request(setup, deadline, JWT_BEARER).await?;
        match setup.material.get(FILE) {
            Some(path) => {
                let files = &setup.context.token_files;
                let assertion = files.read(&**deadline, FILE, path).await?;
                add(&mut request, assertion.expose());
                request.proof = Proof::FromFile;
            }
            None => {
                let assertion = sign(setup, &request.url)?;
                add(&mut request, assertion.as_bytes());
                request.proof = Proof::Timestamped;
            }
        }
        Ok(exchange(setup, deadline, request).await?.minted)
    }
}

fn add(request: &mut ExchangeRequest, assertion: &[u8]) {
    request.redactor.add(assertion);
    request.form.add("assertion", assertion);
}
