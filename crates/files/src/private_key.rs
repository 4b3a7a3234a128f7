//! Private keys: PKCS #8, PKCS #1 and SEC 1 in PEM or DER, and JSON Web Keys.

use std::fmt;

use aws_lc_rs::encoding::{AsDer, Pkcs8V1Der, PublicKeyX509Der};
use aws_lc_rs::rsa::KeyPairComponents;
use aws_lc_rs::signature::{
    ECDSA_P256_SHA256_FIXED_SIGNING, ECDSA_P384_SHA384_FIXED_SIGNING,
    ECDSA_P521_SHA512_FIXED_SIGNING, EcdsaKeyPair, EcdsaSigningAlgorithm, Ed25519KeyPair,
    KeyPair as _, RsaKeyPair,
};
use rustls::pki_types::{CertificateDer, PrivateKeyDer, PrivatePkcs8KeyDer};
use serde_json::Value;
use zeroize::Zeroizing;

use crate::container::{Content, content, damaged, missing};
use crate::pem::{self, Block};
use crate::{Problem, jwk};

const WANTED: &str = "private key in PEM, DER or JWK";

/// The type of a key.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum KeyKind {
    /// RSA of 2048 to 8192 bits.
    Rsa,
    /// ECDSA on the curve P-256.
    P256,
    /// ECDSA on the curve P-384.
    P384,
    /// ECDSA on the curve P-521.
    P521,
    /// EdDSA on Curve25519.
    Ed25519,
}

impl KeyKind {
    /// The curve, and the length of a coordinate in bytes.
    pub(crate) fn curve(self) -> Option<(&'static EcdsaSigningAlgorithm, usize)> {
        match self {
            Self::P256 => Some((&ECDSA_P256_SHA256_FIXED_SIGNING, 32)),
            Self::P384 => Some((&ECDSA_P384_SHA384_FIXED_SIGNING, 48)),
            Self::P521 => Some((&ECDSA_P521_SHA512_FIXED_SIGNING, 66)),
            Self::Rsa | Self::Ed25519 => None,
        }
    }
}

/// A private key that can sign. `Debug` shows only its type.
pub struct PrivateKey {
    /// Its type.
    pub kind: KeyKind,
    /// The `kid` of a JWK.
    pub id: Option<String>,
    /// The `alg` of a JWK.
    pub algorithm: Option<String>,
    pkcs8: Zeroizing<Vec<u8>>,
    /// The `SubjectPublicKeyInfo`.
    public: Vec<u8>,
}

impl PrivateKey {
    /// Reads the first private key in a file, which may also contain certificates and other text.
    /// From a JWK set with several private keys, it reads the one whose `kid` is `id`.
    ///
    /// # Errors
    /// What the file contains instead, or the command that converts it.
    pub fn parse(bytes: &[u8], id: Option<&str>) -> Result<Self, Problem> {
        match content(bytes)? {
            Content::Blocks(blocks) => Self::of_blocks(&blocks),
            Content::Jwks(keys) => Self::of_jwks(&keys, id),
        }
    }

    /// The key in PKCS #8, in PEM.
    pub fn pem(&self) -> Zeroizing<String> {
        pem::encode("PRIVATE KEY", &self.pkcs8)
    }

    /// The key for rustls.
    pub fn der(&self) -> PrivateKeyDer<'static> {
        PrivatePkcs8KeyDer::from(self.pkcs8.to_vec()).into()
    }

    /// Whether the certificate is for this key.
    pub fn belongs_to(&self, certificate: &CertificateDer<'_>) -> bool {
        // A certificate contains its public key in the same encoding.
        let mut parts = certificate.windows(self.public.len());
        parts.any(|part| part == self.public)
    }

    fn of_blocks(blocks: &[Block]) -> Result<Self, Problem> {
        let keys = || blocks.iter().filter(|b| b.label.ends_with("PRIVATE KEY"));
        let plain = keys().find(|block| !block.label.starts_with("ENCRYPTED"));
        let block = plain.or_else(|| keys().next());
        let block = block.ok_or_else(|| missing(WANTED, blocks))?;
        let problem = match (block.label.as_str(), &block.der) {
            ("ENCRYPTED PRIVATE KEY", _) => {
                "is encrypted with a passphrase; decrypt it with `openssl pkey -in FILE -out converted.pem`"
            }
            ("OPENSSH PRIVATE KEY", _) => {
                "is in the format of OpenSSH; convert an RSA or ECDSA key with \
                 `cp FILE converted.pem && ssh-keygen -p -N '' -m PKCS8 -f converted.pem`"
            }
            (_, None) => return Err(damaged("private key")),
            (_, Some(der)) => match Self::of_der(der) {
                Some(key) => return Ok(key),
                None => {
                    "is not a supported private key: it is damaged, or is not RSA of at least 2048 bits, \
                     EC (P-256, P-384 or P-521) or Ed25519"
                }
            },
        };
        Err(Problem::new(problem))
    }

    /// Ignores the label: people change it by hand to satisfy other programs.
    fn of_der(der: &[u8]) -> Option<Self> {
        if let Ok(pair) = RsaKeyPair::from_pkcs8(der).or_else(|_| RsaKeyPair::from_der(der)) {
            return Self::rsa(&pair);
        }
        if let Ok(pair) = Ed25519KeyPair::from_pkcs8_maybe_unchecked(der) {
            return Self::ed25519(&pair);
        }
        let curves = [KeyKind::P256, KeyKind::P384, KeyKind::P521];
        curves.into_iter().find_map(|kind| {
            let pair = EcdsaKeyPair::from_private_key_der(kind.curve()?.0, der).ok()?;
            Self::ecdsa(kind, &pair)
        })
    }

    fn of_jwks(keys: &[Value], id: Option<&str>) -> Result<Self, Problem> {
        let private: Vec<&Value> = keys.iter().filter(|key| key["d"].is_string()).collect();
        let named = id.and_then(|id| private.iter().find(|key| key["kid"] == id));
        let key = match (named, &private[..]) {
            (Some(key), _) | (None, [key]) => *key,
            (None, []) => {
                let problem = "is a JWK without a private key for signatures: it has no field \"d\", or is for encryption";
                return Err(Problem::new(problem));
            }
            (None, all) => {
                return Err(Problem::new(format!(
                    "is a JWK set with {} private keys; give the kid of one as the key id, or keep only one",
                    all.len()
                )));
            }
        };
        let text = |name: &str| key[name].as_str().filter(|text| !text.is_empty());
        Ok(Self {
            id: text("kid").map(str::to_owned),
            algorithm: text("alg").map(str::to_owned),
            ..Self::of_jwk(key)?
        })
    }

    fn of_jwk(key: &Value) -> Result<Self, Problem> {
        let (kind, d) = (jwk::kind(key)?, jwk::field(key, "d")?);
        let key = if let Some((curve, length)) = kind.curve() {
            let point = jwk::point(key, length)?;
            let pair = EcdsaKeyPair::from_private_key_and_public_key(curve, &d, &point);
            Self::ecdsa(kind, &pair.map_err(jwk::inconsistent)?)
        } else if kind == KeyKind::Ed25519 {
            let pair = Ed25519KeyPair::from_seed_and_public_key(&d, &jwk::field(key, "x")?);
            Self::ed25519(&pair.map_err(jwk::inconsistent)?)
        } else {
            let pair = RsaKeyPair::from_components(&KeyPairComponents {
                public_key: jwk::rsa_public(key)?,
                d,
                p: jwk::field(key, "p")?,
                q: jwk::field(key, "q")?,
                dP: jwk::field(key, "dp")?,
                dQ: jwk::field(key, "dq")?,
                qInv: jwk::field(key, "qi")?,
            });
            Self::rsa(&pair.map_err(jwk::inconsistent)?)
        };
        key.ok_or_else(|| jwk::inconsistent(()))
    }

    fn rsa(pair: &RsaKeyPair) -> Option<Self> {
        let pkcs8: Pkcs8V1Der<'_> = pair.as_der().ok()?;
        Self::new(KeyKind::Rsa, pkcs8.as_ref(), pair.public_key())
    }

    fn ecdsa(kind: KeyKind, pair: &EcdsaKeyPair) -> Option<Self> {
        Self::new(kind, pair.to_pkcs8v1().ok()?.as_ref(), pair.public_key())
    }

    fn ed25519(pair: &Ed25519KeyPair) -> Option<Self> {
        let pkcs8 = pair.to_pkcs8v1().ok()?;
        Self::new(KeyKind::Ed25519, pkcs8.as_ref(), pair.public_key())
    }

    fn new(
        kind: KeyKind,
        pkcs8: &[u8],
        public: &impl AsDer<PublicKeyX509Der<'static>>,
    ) -> Option<Self> {
        Some(Self {
            kind,
            id: None,
            algorithm: None,
            pkcs8: Zeroizing::new(pkcs8.to_vec()),
            public: public.as_der().ok()?.as_ref().to_vec(),
        })
    }
}

impl fmt::Debug for PrivateKey {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "PrivateKey({:?})", self.kind)
    }
}
