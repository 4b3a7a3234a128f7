//! Public keys: on their own, in a certificate, or as JSON Web Keys.

use aws_lc_rs::encoding::{AsDer, PublicKeyX509Der};
use aws_lc_rs::signature::{
    ECDSA_P256_SHA256_FIXED, ECDSA_P384_SHA384_FIXED, ECDSA_P521_SHA512_FIXED, ED25519,
    ParsedPublicKey, VerificationAlgorithm,
};
use serde_json::Value;
use x509_parser::parse_x509_certificate;

use crate::container::{Content, content, damaged, missing};
use crate::pem::{self, Block};
use crate::{KeyKind, Problem, certificates, jwk, leaf_first};

const LABEL: &str = "PUBLIC KEY";

/// The public keys in a file, each as `PUBLIC KEY` in PEM: all signing keys of a JWK set, and
/// otherwise one key. Of a chain of certificates, that is the key of the leaf.
///
/// # Errors
/// What the file contains instead. A file with a private key is refused.
pub fn public_keys(bytes: &[u8]) -> Result<Vec<String>, Problem> {
    match content(bytes)? {
        Content::Blocks(blocks) => Ok(vec![of_blocks(bytes, &blocks)?]),
        Content::Jwks(keys) if keys.is_empty() => Err(missing("public key for signatures", &[])),
        Content::Jwks(keys) if keys.iter().any(|key| key["d"].is_string()) => Err(Problem::new(
            "is a JWK with a private key, which stays with its owner; give the public JWK",
        )),
        Content::Jwks(keys) => keys.iter().map(of_jwk).collect(),
    }
}

fn of_blocks(bytes: &[u8], blocks: &[Block]) -> Result<String, Problem> {
    if blocks.iter().any(|b| b.label.ends_with("PRIVATE KEY")) {
        return Err(Problem::new(
            "contains a private key, which stays with its owner; get the public key with \
             `openssl pkey -in FILE -pubout -out converted.pem`",
        ));
    }
    if let Some(block) = blocks.iter().find(|block| block.label.ends_with(LABEL)) {
        let der = block.der.as_ref().ok_or_else(|| damaged("public key"))?;
        if block.label == LABEL {
            return Ok(pem::encode(LABEL, der).to_string());
        }
        let key = aws_lc_rs::rsa::PublicKey::from_der(der).ok();
        let key = key.and_then(|key| encode(&key));
        return key.ok_or_else(|| damaged("public key"));
    }
    let all = certificates(bytes).map_err(|_| missing("public key in PEM, DER or JWK", blocks))?;
    let chain = leaf_first(all, None);
    let (_, leaf) = parse_x509_certificate(&chain[0]).map_err(|_| damaged("certificate"))?;
    Ok(pem::encode(LABEL, leaf.public_key().raw).to_string())
}

fn of_jwk(key: &Value) -> Result<String, Problem> {
    let kind = jwk::kind(key)?;
    let algorithm: &'static dyn VerificationAlgorithm = match kind {
        KeyKind::Rsa => {
            return encode(&jwk::rsa_public(key)?).ok_or_else(|| jwk::inconsistent(()));
        }
        KeyKind::P256 => &ECDSA_P256_SHA256_FIXED,
        KeyKind::P384 => &ECDSA_P384_SHA384_FIXED,
        KeyKind::P521 => &ECDSA_P521_SHA512_FIXED,
        KeyKind::Ed25519 => &ED25519,
    };
    let bytes = match kind.curve() {
        Some((_, length)) => jwk::point(key, length)?,
        None => jwk::field(key, "x")?.to_vec(),
    };
    let key = ParsedPublicKey::new(algorithm, bytes).map_err(jwk::inconsistent)?;
    encode(&key).ok_or_else(|| jwk::inconsistent(()))
}

fn encode(key: &impl AsDer<PublicKeyX509Der<'static>>) -> Option<String> {
    Some(pem::encode(LABEL, key.as_der().ok()?.as_ref()).to_string())
}
