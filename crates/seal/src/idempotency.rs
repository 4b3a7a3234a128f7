//! Hashes idempotency keys, and encrypts the API responses (*answers*) that are stored for them.
//!
//! Everything is derived from a data key and the idempotency key, which the cluster does not store.
//! A response may contain a secret that is shown only once, and this keeps it unreadable even for
//! someone who has the disk and the key-encryption key.

use evermint_core::idempotency::IdempotencyId;
use evermint_core::secret::Secret;
use zeroize::Zeroizing;

use crate::aead::Cipher;
use crate::{Error, Keyring};

/// The first part of each hash, and the associated data of answers.
const DOMAIN: &[u8] = b"evermint/idempotency/1";

/// One request with an idempotency key.
pub struct KeyedRequest {
    /// The caller and its key.
    pub id: IdempotencyId,
    /// The hash of the request.
    pub request: u128,
    cipher: Cipher,
}

impl KeyedRequest {
    /// Derives the hashes. They are the same on each replica.
    ///
    /// # Errors
    /// [`Error::NoDataKey`] if none is loaded.
    pub fn new(keyring: &Keyring, caller: &str, key: &[u8], request: &[u8]) -> Result<Self, Error> {
        let caller = caller.as_bytes();
        let number = |parts: &[&[u8]]| -> Result<u128, Error> {
            let hash = keyring.keyed_hash(parts)?;
            Ok(u128::from_be_bytes(std::array::from_fn(|i| hash[i])))
        };
        let secret =
            Zeroizing::new(keyring.keyed_hash(&[DOMAIN, b"answer", caller, key, request])?);
        Ok(Self {
            id: IdempotencyId {
                caller: (number(&[DOMAIN, b"caller", caller])? >> 64) as u64,
                key: number(&[DOMAIN, b"key", caller, key])?,
            },
            request: number(&[DOMAIN, b"request", caller, key, request])?,
            cipher: Cipher::new(&secret),
        })
    }

    /// Encrypts the answer: the nonce, then the ciphertext.
    ///
    /// # Errors
    /// [`Error::NoRandomness`].
    pub fn seal(&self, answer: &[u8]) -> Result<Vec<u8>, Error> {
        let (nonce, ciphertext) = self.cipher.seal(DOMAIN, answer)?;
        Ok([&nonce[..], &ciphertext[..]].concat())
    }

    /// Decrypts the answer; `None` if it belongs to another request.
    pub fn open(&self, sealed: &[u8]) -> Option<Secret> {
        let (nonce, ciphertext) = sealed.split_first_chunk::<12>()?;
        let mut clear = self.cipher.open(DOMAIN, *nonce, ciphertext)?;
        Some(Secret::new(std::mem::take(&mut *clear)))
    }
}
