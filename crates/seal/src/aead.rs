//! The cipher AES-256-GCM-SIV with random nonces. A repeated nonce reveals only whether two
//! plaintexts are equal, so the number of messages for each key needs no limit.

use aws_lc_rs::aead::{AES_256_GCM_SIV, Aad, LessSafeKey, Nonce, UnboundKey};
use zeroize::Zeroizing;

use crate::Error;

/// Length in bytes.
pub(crate) const KEY_LEN: usize = 32;

/// A key that is ready to use. The library clears its memory on drop.
pub(crate) struct Cipher(LessSafeKey);

/// An array of random bytes.
pub(crate) fn random<const N: usize>() -> Result<[u8; N], Error> {
    let mut bytes = [0; N];
    getrandom::fill(&mut bytes).map_err(|_| Error::NoRandomness)?;
    Ok(bytes)
}

impl Cipher {
    pub(crate) fn new(key: &[u8; KEY_LEN]) -> Self {
        let key = UnboundKey::new(&AES_256_GCM_SIV, key).expect("the length is the algorithm's");
        Self(LessSafeKey::new(key))
    }

    /// Returns the nonce, and the ciphertext with its tag.
    pub(crate) fn seal(&self, aad: &[u8], clear: &[u8]) -> Result<([u8; 12], Vec<u8>), Error> {
        let nonce = random::<12>()?;
        // Allocate the full length: a buffer that grows leaves plaintext in freed memory.
        let mut buffer = Vec::with_capacity(clear.len() + AES_256_GCM_SIV.tag_len());
        buffer.extend_from_slice(clear);
        let unique = Nonce::assume_unique_for_key(nonce);
        self.0
            .seal_in_place_append_tag(unique, Aad::from(aad), &mut buffer)
            .expect("values are far below the cipher's limit of 64 GiB");
        Ok((nonce, buffer))
    }

    /// `None` if the ciphertext, the key or the associated data is wrong.
    pub(crate) fn open(
        &self,
        aad: &[u8],
        nonce: [u8; 12],
        sealed: &[u8],
    ) -> Option<Zeroizing<Vec<u8>>> {
        let mut buffer = Zeroizing::new(sealed.to_vec());
        let nonce = Nonce::assume_unique_for_key(nonce);
        let clear = self.0.open_in_place(nonce, Aad::from(aad), &mut buffer);
        let length = clear.ok()?.len();
        buffer.truncate(length);
        Some(buffer)
    }
}
