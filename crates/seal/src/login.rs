//! The keys of a [hosted login](evermint_core::connector::login).
//!
//! Each step has a secret that only the browser gets: the secret in the link, the OAuth `state`
//! parameter, and the confirmation. The stored login is encrypted with a key from the secret of its
//! next step. Decrypting it therefore authenticates the request, and even the disk together with
//! the key-encryption key reveals neither a link nor an authorization code.

use evermint_core::connector::login::{LoginId, LoginStage};
use evermint_core::secret::Secret;
use zeroize::Zeroizing;

use crate::aead::Cipher;
use crate::{Error, Keyring};

/// The first part of each hash, and the associated data.
const DOMAIN: &[u8] = b"evermint/login/1";

/// The key of one stage of one login.
pub struct LoginKey {
    cipher: Cipher,
    next: Zeroizing<[u8; 32]>,
}

impl LoginKey {
    /// The key of `stage`. `secret` is from the URL, and `browser` from the cookie. The login is
    /// bound to the browser only while it is [opened](LoginStage::Opened), but each next secret
    /// depends on it.
    ///
    /// # Errors
    /// [`Error::NoDataKey`] if none is loaded.
    pub fn new(
        keyring: &Keyring,
        id: LoginId,
        stage: LoginStage,
        secret: &[u8],
        browser: &[u8],
    ) -> Result<Self, Error> {
        let (name, bound): (&[u8], &[u8]) = match stage {
            LoginStage::Created => (b"link", b""),
            LoginStage::Opened => (b"state", browser),
            LoginStage::Returned => (b"confirmation", b""),
        };
        let (end, random) = (id.link_ends_at.0.to_be_bytes(), id.random.to_be_bytes());
        let hash = |purpose: &[u8], browser: &[u8]| {
            let parts = [DOMAIN, purpose, name, &end, &random, secret, browser];
            keyring.keyed_hash(&parts).map(Zeroizing::new)
        };
        Ok(Self {
            cipher: Cipher::new(&*hash(b"key", bound)?),
            next: hash(b"next", browser)?,
        })
    }

    /// The secret of the next step. A browser that repeats a request gets the same one.
    pub fn next_secret(&self) -> &[u8; 32] {
        &self.next
    }

    /// Encrypts the content of the login: the nonce, then the ciphertext.
    ///
    /// # Errors
    /// [`Error::NoRandomness`].
    pub fn seal(&self, content: &[u8]) -> Result<Vec<u8>, Error> {
        let (nonce, ciphertext) = self.cipher.seal(DOMAIN, content)?;
        Ok([&nonce[..], &ciphertext[..]].concat())
    }

    /// Decrypts the content; `None` for another secret, stage or browser.
    pub fn open(&self, sealed: &[u8]) -> Option<Secret> {
        let (nonce, ciphertext) = sealed.split_first_chunk::<12>()?;
        let mut clear = self.cipher.open(DOMAIN, *nonce, ciphertext)?;
        Some(Secret::new(std::mem::take(&mut *clear)))
    }
}
