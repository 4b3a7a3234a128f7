//! Signs short-lived JWT assertions, as grants
//! ([RFC 7523 §2.1](https://www.rfc-editor.org/rfc/rfc7523#section-2.1)) and for client
//! authentication ([RFC 7523 §2.2](https://www.rfc-editor.org/rfc/rfc7523#section-2.2)).

use std::time::{Duration, SystemTime};

use aws_lc_rs::digest::{SHA256, digest};
use base64::Engine;
use base64::engine::general_purpose::URL_SAFE_NO_PAD;
use evermint_core::mint::Failure;
use evermint_core::secret::Secret;
use evermint_files::{KeyKind, PrivateKey, certificates};
use jsonwebtoken::{Algorithm, EncodingKey, Header};
use rustls::pki_types::CertificateDer;
use serde::Serialize;
use serde_json::{Map, Value};
use uuid::Uuid;

use crate::material::{FieldError, Material, MaterialError, bad_material};

/// Assertions are valid from this long ago, for issuers whose clock is behind.
pub(crate) const BACKDATE: Duration = Duration::from_secs(10);

/// The signature algorithms that material may name.
pub(crate) const ALGORITHMS: &[&str] = &[
    "RS256", "RS384", "RS512", "PS256", "PS384", "PS512", "ES256", "ES384", "EdDSA",
];

/// A private key with the JWT header that belongs to it.
pub(crate) struct AssertionSigner {
    private: PrivateKey,
    key: EncodingKey,
    header: Header,
}

impl AssertionSigner {
    /// Parses a private key and selects the algorithm that matches its type. `id` selects the key of
    /// a JWK set, and replaces the `kid` of a JWK.
    fn new(text: &str, id: Option<&str>) -> Result<Self, MaterialError> {
        let private = PrivateKey::parse(text.as_bytes(), id)?;
        let pem = private.pem();
        let pem = pem.as_bytes();

        let (algorithm, key) = match private.kind {
            KeyKind::Rsa => (Algorithm::RS256, EncodingKey::from_rsa_pem(pem)),
            KeyKind::P256 => (Algorithm::ES256, EncodingKey::from_ec_pem(pem)),
            KeyKind::P384 => (Algorithm::ES384, EncodingKey::from_ec_pem(pem)),
            KeyKind::Ed25519 => (Algorithm::EdDSA, EncodingKey::from_ed_pem(pem)),
            KeyKind::P521 => return Err(MaterialError::UnsupportedKey),
        };
        let key = key.map_err(|_| MaterialError::UnsupportedKey)?;

        let mut header = Header::new(algorithm);
        header.kid = id.map(str::to_owned).or_else(|| private.id.clone());
        // Some damaged keys fail only when they sign.
        jsonwebtoken::encode(&header, &(), &key).map_err(|_| MaterialError::UnsupportedKey)?;
        Ok(Self {
            private,
            key,
            header,
        })
    }

    /// Checks that `text` holds a usable private key. The check of a single field does not know the
    /// configured key id.
    pub(crate) fn check(text: &str) -> Result<(), MaterialError> {
        // A JWK set needs a key id, so use that of its first private signing key.
        let set: Value = serde_json::from_str(text).unwrap_or_default();
        let mut keys = set["keys"].as_array().into_iter().flatten();
        let first = keys.find(|key| key["d"].is_string() && key["use"] != "enc");
        Self::new(text, first.and_then(|key| key["kid"].as_str())).map(drop)
    }

    /// Parses a private key, which has to be an RSA key.
    pub(crate) fn rsa(pem: &str) -> Result<Self, MaterialError> {
        let signer = Self::new(pem, None)?;
        if signer.header.alg != Algorithm::RS256 {
            return Err(MaterialError::NotRsaKey);
        }
        Ok(signer)
    }

    /// Builds the signer from material. `key`, `id` and `algorithm` are the names of the items with
    /// the private key, its id and the signature algorithm.
    pub(crate) fn from_material(
        material: &Material<'_>,
        [key, id, algorithm]: [&str; 3],
    ) -> Result<Self, FieldError> {
        let text = material.get(key).ok_or(MaterialError::Missing);
        let signer = text.and_then(|text| Self::new(text, material.get(id)));
        let signer = signer.map_err(|problem| FieldError::new(key, problem.to_string()))?;

        // A configured algorithm has priority over the one that a JWK declares.
        let declared = ALGORITHMS
            .iter()
            .copied()
            .find(|name| signer.private.algorithm.as_deref() == Some(*name));
        let configured = material.get(algorithm).map(|name| (name, algorithm));
        // `field` is the item that an error blames.
        match configured.or(declared.map(|name| (name, key))) {
            Some((name, field)) => signer
                .algorithm(name)
                .map_err(|problem| FieldError::new(field, problem.to_string())),
            None => Ok(signer),
        }
    }

    /// Selects another algorithm, one of [`ALGORITHMS`].
    ///
    /// # Errors
    /// If the key does not support the algorithm.
    pub(crate) fn algorithm(mut self, name: &str) -> Result<Self, MaterialError> {
        let unfit = || MaterialError::AlgorithmMismatch {
            algorithm: name.to_owned(),
        };
        self.header.alg = name.parse().map_err(|_| unfit())?;
        jsonwebtoken::encode(&self.header, &(), &self.key).map_err(|_| unfit())?;
        Ok(self)
    }

    /// Sets the key id in the header, if there is one.
    pub(crate) fn key_id(mut self, id: Option<&str>) -> Self {
        self.header.kid = id.map(str::to_owned).or(self.header.kid);
        self
    }

    /// Uses PS256 and puts the certificate's SHA-256 digest into the header
    /// ([RFC 7515 §4.1.8](https://www.rfc-editor.org/rfc/rfc7515#section-4.1.8)), as
    /// [Microsoft Entra](https://learn.microsoft.com/entra/identity-platform/certificate-credentials)
    /// requires.
    pub(crate) fn certificate(mut self, bundle: &str) -> Result<Self, MaterialError> {
        let chain = parse_certificates(bundle)?;
        if self.private.kind != KeyKind::Rsa {
            return Err(MaterialError::CertificateWithoutRsaKey);
        }
        let matching = chain
            .iter()
            .find(|certificate| self.private.belongs_to(certificate));
        let thumbprint = digest(&SHA256, matching.ok_or(MaterialError::CertificateMismatch)?);
        self.header.alg = Algorithm::PS256;
        self.header.x5t_s256 = Some(URL_SAFE_NO_PAD.encode(thumbprint));
        Ok(self)
    }

    /// Signs the claims. `field` is the name of the key's material, for the error.
    pub(crate) fn sign(
        &self,
        claims: &AssertionClaims<'_>,
        field: &str,
    ) -> Result<Secret, Failure> {
        jsonwebtoken::encode(&self.header, claims, &self.key)
            .map(Secret::from)
            .map_err(|_| bad_material(field, "does not sign"))
    }
}

/// Parses the certificates in a text.
pub(crate) fn parse_certificates(
    text: &str,
) -> Result<Vec<CertificateDer<'static>>, MaterialError> {
    Ok(certificates(text.as_bytes())?)
}

#[derive(Debug, Default, Serialize)]
pub(crate) struct AssertionClaims<'a> {
    pub(crate) iss: &'a str,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(crate) sub: Option<&'a str>,
    #[serde(skip_serializing_if = "str::is_empty")]
    pub(crate) aud: &'a str,
    pub(crate) iat: u64,
    pub(crate) exp: u64,
    pub(crate) jti: String,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(crate) scope: Option<String>,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(crate) target_audience: Option<&'a str>,
    #[serde(flatten)]
    pub(crate) more: Map<String, Value>,
}

impl AssertionClaims<'_> {
    /// Claims with a new id, valid for `lifetime` from shortly before `now`.
    pub(crate) fn dated(now: SystemTime, lifetime: Duration) -> Self {
        let since_epoch = now
            .duration_since(SystemTime::UNIX_EPOCH)
            .unwrap_or_default();
        let iat = since_epoch.saturating_sub(BACKDATE).as_secs();
        Self {
            iat,
            exp: iat + lifetime.as_secs(),
            jti: Uuid::new_v4().to_string(),
            ..Self::default()
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn pem(algorithm: &'static rcgen::SignatureAlgorithm) -> String {
        let key = rcgen::KeyPair::generate_for(algorithm).unwrap();
        key.serialize_pem()
    }

    #[test]
    fn a_key_signs_under_the_algorithms_that_go_with_it() {
        for (kind, default, other, unfit) in [
            (&rcgen::PKCS_RSA_SHA256, Algorithm::RS256, "PS512", "ES256"),
            (
                &rcgen::PKCS_ECDSA_P256_SHA256,
                Algorithm::ES256,
                "ES256",
                "RS256",
            ),
            (
                &rcgen::PKCS_ECDSA_P384_SHA384,
                Algorithm::ES384,
                "ES384",
                "ES256",
            ),
            (&rcgen::PKCS_ED25519, Algorithm::EdDSA, "EdDSA", "PS256"),
        ] {
            let pem = pem(kind);
            let signer = AssertionSigner::new(&pem.replace('\n', "\\n"), None).unwrap();
            assert_eq!(signer.header.alg, default);
            assert!(signer.algorithm(other).is_ok());
            let problem = AssertionSigner::new(&pem, None)
                .unwrap()
                .algorithm(unfit)
                .err()
                .unwrap();
            assert!(problem.to_string().contains(unfit), "{problem}");
            assert_eq!(
                AssertionSigner::rsa(&pem).is_ok(),
                default == Algorithm::RS256
            );
        }
        for name in ALGORITHMS {
            assert!(name.parse::<Algorithm>().is_ok(), "{name}");
        }
    }

    #[test]
    fn a_key_that_cannot_sign_is_refused_without_showing_it() {
        for (pem, why) in [
            ("hunter2", "contains no private key"),
            (
                "-----BEGIN PRIVATE KEY-----\nhunter2\n-----END PRIVATE KEY-----",
                "not a supported private key",
            ),
            (
                "-----BEGIN PRIVATE KEY-----\n-----END PRIVATE KEY-----",
                "not a supported private key",
            ),
            ("-----BEGIN PRIVATE KEY-----", "cut off"),
        ] {
            let problem = AssertionSigner::new(pem, None).err().unwrap();
            assert!(
                problem.to_string().contains(why) && !problem.to_string().contains("hunter2"),
                "{problem}"
            );
        }
    }

    #[test]
    fn a_certificate_goes_with_its_own_key_alone() {
        let key = rcgen::KeyPair::generate_for(&rcgen::PKCS_RSA_SHA256).unwrap();
        let certificate = rcgen::CertificateParams::new(vec!["app".to_owned()])
            .unwrap()
            .self_signed(&key)
            .unwrap();
        let (mine, other) = (key.serialize_pem(), pem(&rcgen::PKCS_RSA_SHA256));
        let with = |key: &str, certificate: &str| {
            AssertionSigner::new(key, None)
                .unwrap()
                .certificate(certificate)
        };
        let signer = with(&mine, &certificate.pem()).unwrap();
        assert_eq!(signer.header.alg, Algorithm::PS256);
        let expected = URL_SAFE_NO_PAD.encode(digest(&SHA256, certificate.der()));
        assert_eq!(signer.header.x5t_s256, Some(expected));
        let ec = pem(&rcgen::PKCS_ECDSA_P256_SHA256);
        // One file with both, in either order.
        let certificate_pem = certificate.pem();
        for both in [
            format!("{mine}{certificate_pem}"),
            format!("{certificate_pem}{mine}"),
        ] {
            assert!(with(&both, &both).is_ok());
        }
        for (key, certificate, why) in [
            (other.as_str(), certificate.pem(), "does not belong"),
            (&mine, mine.clone(), "no certificate"),
            (&ec, certificate.pem(), "RSA"),
        ] {
            let problem = with(key, &certificate).err().unwrap();
            assert!(problem.to_string().contains(why), "{problem}");
        }
    }
}
