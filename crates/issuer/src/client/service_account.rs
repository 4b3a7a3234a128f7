//! A service account with a new key pair, as an operator would download it from Google.

use aws_lc_rs::encoding::{AsDer, Pkcs8V1Der, PublicKeyX509Der};
use aws_lc_rs::rsa::{KeyPair, KeySize};
use aws_lc_rs::signature::KeyPair as _;
use pem::{EncodeConfig, LineEnding, Pem};
use serde_json::{Value, json};

use crate::Error;
use crate::secret::{Secret, random_text};

/// A service account with its key pair.
#[derive(Clone, Debug)]
pub struct ServiceAccount {
    /// The account's e-mail address: the `iss` of its assertions.
    pub email: String,
    /// The id of the key, for the assertion's header.
    pub key_id: String,
    /// PKCS #8, PEM.
    pub private_key_pem: Secret,
    /// SubjectPublicKeyInfo, PEM.
    pub public_key_pem: String,
}

impl ServiceAccount {
    /// Creates an account with a new 2048-bit RSA key, without registering it at an issuer.
    ///
    /// # Errors
    /// [`Error::KeyGeneration`] if the key pair cannot be generated.
    pub fn generate(email: impl Into<String>) -> Result<Self, Error> {
        let pair = KeyPair::generate(KeySize::Rsa2048).map_err(|_| Error::KeyGeneration)?;
        let private = AsDer::<Pkcs8V1Der<'_>>::as_der(&pair).map_err(|_| Error::KeyGeneration)?;
        let public = AsDer::<PublicKeyX509Der<'_>>::as_der(pair.public_key())
            .map_err(|_| Error::KeyGeneration)?;
        Ok(Self {
            email: email.into(),
            key_id: random_text(15),
            private_key_pem: to_pem("PRIVATE KEY", private.as_ref()).into(),
            public_key_pem: to_pem("PUBLIC KEY", public.as_ref()),
        })
    }

    /// Returns Google's JSON key file, with `token_uri` set to the issuer at `url`.
    pub fn key_file(&self, url: &str) -> Value {
        json!({
            "type": "service_account",
            "project_id": "evermint-test",
            "private_key_id": self.key_id,
            "private_key": self.private_key_pem.expose(),
            "client_email": self.email,
            "client_id": "100000000000000000000",
            "token_uri": format!("{url}/token"),
            "universe_domain": "googleapis.com",
        })
    }
}

fn to_pem(label: &str, der: &[u8]) -> String {
    let config = EncodeConfig::new().set_line_ending(LineEnding::LF);
    pem::encode_config(&Pem::new(label, der), config)
}
