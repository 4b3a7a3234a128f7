//! Secrets in plaintext and sealed.
//!
//! [`Secret`] contains plaintext. It has no `Display` and no `Serialize`, and its `Debug` output is
//! only `Secret(…)`. [`Sealed`] is encrypted; only sealed values are stored and sent to other
//! replicas.

use std::fmt;

use serde::{Deserialize, Serialize};

/// A plaintext secret, such as a token, a client secret or a private key. Its memory is cleared on
/// drop.
#[derive(Clone)]
pub struct Secret(Vec<u8>);

impl Secret {
    /// Takes ownership of `bytes`.
    pub fn new(bytes: impl Into<Vec<u8>>) -> Self {
        Self(bytes.into())
    }

    /// Appends `bytes`, and leaves no copy in freed memory if the buffer has to grow.
    #[inline]
    pub fn extend(&mut self, bytes: &[u8]) {
        let needed = self.0.len() + bytes.len();
        if needed > self.0.capacity() {
            let mut larger = Vec::with_capacity(2 * needed);
            larger.extend_from_slice(&self.0);
            *self = Self(larger);
        }
        self.0.extend_from_slice(bytes);
    }

    /// Returns the plaintext. Check every use in a review.
    pub fn expose(&self) -> &[u8] {
        &self.0
    }

    /// Returns the plaintext if it is UTF-8.
    pub fn expose_str(&self) -> Option<&str> {
        std::str::from_utf8(&self.0).ok()
    }

    /// The part that fits into a header: everything before the first line break. Password managers
    /// print notes below a key.
    #[must_use]
    pub fn first_line(&self) -> Self {
        let mut lines = self.0.split(|byte| matches!(byte, b'\r' | b'\n'));
        Self::new(lines.next().unwrap_or_default())
    }

    /// Length in bytes.
    pub fn len(&self) -> usize {
        self.0.len()
    }

    /// Whether the secret is empty.
    pub fn is_empty(&self) -> bool {
        self.0.is_empty()
    }
}

impl Drop for Secret {
    fn drop(&mut self) {
        // One `memset` of the whole buffer. `Zeroizing` writes single bytes, which slows down each
        // token request.
        self.0.clear();
        self.0.resize(self.0.capacity(), 0);
        zeroize::optimization_barrier(self.0.as_slice());
    }
}

impl From<String> for Secret {
    fn from(text: String) -> Self {
        Self::new(text.into_bytes())
    }
}

impl From<&str> for Secret {
    fn from(text: &str) -> Self {
        Self::new(text.as_bytes())
    }
}

impl fmt::Debug for Secret {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("Secret(…)")
    }
}

/// Numbers the data keys in the order of their creation.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
pub struct DataKeyId(pub u32);

/// A secret that is encrypted for one object of the state. `Debug` shows only the key and the
/// length.
#[derive(Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Sealed {
    /// The data key that encrypted it.
    pub key: DataKeyId,
    /// A random nonce.
    pub nonce: [u8; 12],
    /// The ciphertext followed by the authentication tag.
    #[serde(with = "serde_bytes")]
    pub ciphertext: Vec<u8>,
}

/// Identifies one encryption. A value that was replaced or sealed again has another id.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct SealId {
    /// The data key.
    pub key: DataKeyId,
    /// Random for each encryption.
    pub nonce: [u8; 12],
}

impl Sealed {
    /// Identifies this encryption.
    pub fn id(&self) -> SealId {
        SealId {
            key: self.key,
            nonce: self.nonce,
        }
    }
}

impl fmt::Debug for Sealed {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(
            f,
            "Sealed(key {}, {} bytes)",
            self.key.0,
            self.ciphertext.len()
        )
    }
}

/// A data key that is encrypted with the KEK.
#[derive(Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct WrappedKey {
    /// A short digest of the KEK, to recognize a wrong one.
    pub kek: String,
    /// The nonce of the encryption.
    pub nonce: [u8; 12],
    /// The encrypted key followed by the authentication tag.
    pub ciphertext: Vec<u8>,
}

impl fmt::Debug for WrappedKey {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "WrappedKey(kek {})", self.kek)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_secret_is_not_shown_by_debug() {
        let secret = Secret::from("hunter2");
        assert!(!format!("{secret:?} {:?}", Some(&secret)).contains("hunter2"));
    }

    #[test]
    fn sealed_bytes_are_not_shown_by_debug() {
        let sealed = Sealed {
            key: DataKeyId(1),
            nonce: [9; 12],
            ciphertext: b"abcdef".to_vec(),
        };
        assert_eq!(format!("{sealed:?}"), "Sealed(key 1, 6 bytes)");
    }
}
