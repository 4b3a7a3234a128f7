//! The keyring: a replica's key-encryption keys (KEKs), and the cluster's data keys in plaintext.
//!
//! The replicated state stores each data key *wrapped*, that is, encrypted with a KEK. The keyring
//! unwraps them, and uses them to seal and *open* (decrypt) secrets. It also computes the keyed
//! hashes that must be equal on all replicas, and the proofs by which replicas show each other that
//! they have the KEK.

use std::collections::BTreeMap;
use std::fmt;
use std::sync::{Arc, PoisonError, RwLock};

use aws_lc_rs::hmac;
use evermint_core::id::Workspace;
use evermint_core::keys;
use evermint_core::secret::{DataKeyId, Sealed, Secret, WrappedKey};
use evermint_core::spent::Fingerprint;
use evermint_core::state::State;
use zeroize::Zeroizing;

use crate::aead::{Cipher, KEY_LEN, random};
use crate::{Context, Error, Kek};

/// Maximum number of checked proofs. A replica has at most two KEKs.
const PROOFS_MAX: usize = 2;

/// The associated data of wrapped keys; no sealed value uses it.
const WRAP: &[u8] = b"evermint/wrap/1";

/// Derives the key of fingerprints from a data key.
const FINGERPRINTS: &[u8] = b"evermint/fingerprint/1";

/// Creates a random data key and wraps it.
///
/// # Errors
/// [`Error::NoRandomness`].
pub fn generate_data_key(kek: &Kek) -> Result<WrappedKey, Error> {
    wrap(kek, &*Zeroizing::new(random::<KEY_LEN>()?))
}

fn wrap(kek: &Kek, key: &[u8]) -> Result<WrappedKey, Error> {
    let (nonce, ciphertext) = kek.wrapping().seal(WRAP, key)?;
    Ok(WrappedKey {
        kek: kek.name(),
        nonce,
        ciphertext,
    })
}

/// An unwrapped data key.
struct DataKey {
    cipher: Cipher,
    fingerprints: hmac::Key,
}

/// Seals and opens values. Each process has one, shared between threads.
pub struct Keyring {
    kek: Kek,
    /// The previous KEK, during a KEK rotation.
    former: Option<Kek>,
    keys: RwLock<BTreeMap<DataKeyId, Arc<DataKey>>>,
}

impl Keyring {
    /// A keyring without data keys: call [`load`](Self::load) before using it.
    pub fn new(kek: Kek) -> Self {
        Self {
            kek,
            former: None,
            keys: RwLock::default(),
        }
    }

    /// Adds the previous KEK, which can still unwrap data keys during a KEK rotation.
    #[must_use]
    pub fn with_former(self, former: Kek) -> Self {
        Self {
            former: Some(former),
            ..self
        }
    }

    /// A keyring with the same KEKs and no data keys, for data that has its own data key, such as a
    /// backup.
    #[must_use]
    pub fn without_data_keys(&self) -> Self {
        Self {
            kek: self.kek.clone(),
            former: self.former.clone(),
            keys: RwLock::default(),
        }
    }

    /// The name of the current KEK.
    pub fn kek_name(&self) -> String {
        self.kek.name()
    }

    /// The names of all KEKs; the current one is first.
    pub fn kek_names(&self) -> Vec<String> {
        self.keks().map(Kek::name).collect()
    }

    /// Proves to other replicas that this process has a KEK. Returns one HMAC-SHA-256 of `message`
    /// for each KEK of this keyring.
    pub fn prove(&self, message: &[u8]) -> Vec<Vec<u8>> {
        let proof = |kek: &Kek| hmac::sign(&kek.proof_key(), message).as_ref().to_vec();
        self.keks().map(proof).collect()
    }

    /// Whether one of `proofs` is a valid [proof](Self::prove) for `message` under one of this
    /// keyring's KEKs.
    pub fn is_proven(&self, message: &[u8], proofs: &[impl AsRef<[u8]>]) -> bool {
        self.keks().any(|kek| {
            let key = kek.proof_key();
            let mut proofs = proofs.iter().take(PROOFS_MAX);
            proofs.any(|proof| hmac::verify(&key, message, proof.as_ref()).is_ok())
        })
    }

    fn keks(&self) -> impl Iterator<Item = &Kek> {
        std::iter::once(&self.kek).chain(&self.former)
    }

    /// Loads the data keys of `state` that are not loaded yet. This is cheap if the newest one is
    /// already loaded.
    ///
    /// # Errors
    /// See [`load`](Self::load).
    pub fn follow(&self, state: &State) -> Result<(), Error> {
        if self.active() >= keys::newest(state).map(|(id, _)| id) {
            return Ok(());
        }
        self.load(state.data_keys.iter().map(|(id, key)| (*id, key.as_ref())))
    }

    /// Unwraps and adds the data keys that are not loaded yet.
    ///
    /// # Errors
    /// [`Error::WrongKek`] or [`Error::DamagedDataKey`] for the first key that cannot be unwrapped.
    /// The keys before it stay loaded.
    pub fn load<'a>(
        &self,
        keys: impl IntoIterator<Item = (DataKeyId, &'a WrappedKey)>,
    ) -> Result<(), Error> {
        for (id, wrapped) in keys {
            if self.key(id).is_none() {
                let key = Arc::new(self.unwrap_key(id, wrapped)?);
                let mut keys = self.keys.write().unwrap_or_else(PoisonError::into_inner);
                keys.entry(id).or_insert(key);
            }
        }
        Ok(())
    }

    /// The newest data key, which seals new values. `None` if none is loaded.
    pub fn active(&self) -> Option<DataKeyId> {
        let keys = self.keys.read().unwrap_or_else(PoisonError::into_inner);
        keys.last_key_value().map(|(id, _)| *id)
    }

    /// Encrypts `secret` for one place.
    ///
    /// # Errors
    /// [`Error::NoDataKey`] if none is loaded; [`Error::NoRandomness`].
    pub fn seal(&self, context: &Context<'_>, secret: &Secret) -> Result<Sealed, Error> {
        let id = self.active().ok_or(Error::NoDataKey)?;
        let cipher = &self.key(id).ok_or(Error::NoDataKey)?.cipher;
        let (nonce, ciphertext) = cipher.seal(&context.associated_data(), secret.expose())?;
        Ok(Sealed {
            key: id,
            nonce,
            ciphertext,
        })
    }

    /// Decrypts a value that was sealed for this place.
    ///
    /// # Errors
    /// [`Error::UnknownDataKey`], or [`Error::Refused`] if the value was modified or sealed for
    /// another place.
    pub fn open(&self, context: &Context<'_>, sealed: &Sealed) -> Result<Secret, Error> {
        let key = self
            .key(sealed.key)
            .ok_or(Error::UnknownDataKey(sealed.key))?;
        key.cipher
            .open(&context.associated_data(), sealed.nonce, &sealed.ciphertext)
            .map(|mut clear| Secret::new(std::mem::take(&mut *clear)))
            .ok_or_else(|| Error::Refused(context.to_string()))
    }

    /// The keyed hash of a refresh token: HMAC-SHA-256 with a key derived from the first data key.
    /// That key is never deleted, so fingerprints stay the same after rotations of keys and in a
    /// restored cluster. Below feature level 4, they are bound to a `workspace`.
    ///
    /// # Errors
    /// [`Error::NoDataKey`] if none is loaded.
    pub fn fingerprint(
        &self,
        workspace: Option<&Workspace>,
        token: &Secret,
    ) -> Result<Fingerprint, Error> {
        let mut hash = self.begin_hash()?;
        hash.update(workspace.map_or("", Workspace::as_str).as_bytes());
        hash.update(b"\n");
        hash.update(token.expose());
        let tag = hash.sign();
        let head = tag.as_ref().first_chunk().expect("a tag has 32 bytes");
        Ok(Fingerprint(u64::from_be_bytes(*head)))
    }

    /// The HMAC of `parts`, each after its length, with the key of fingerprints.
    pub(crate) fn keyed_hash(&self, parts: &[&[u8]]) -> Result<[u8; KEY_LEN], Error> {
        let mut hash = self.begin_hash()?;
        for part in parts {
            hash.update(&(part.len() as u64).to_be_bytes());
            hash.update(part);
        }
        let tag = hash.sign();
        Ok(*tag.as_ref().first_chunk().expect("a tag has 32 bytes"))
    }

    fn begin_hash(&self) -> Result<hmac::Context, Error> {
        let keys = self.keys.read().unwrap_or_else(PoisonError::into_inner);
        let (_, first) = keys.first_key_value().ok_or(Error::NoDataKey)?;
        Ok(hmac::Context::with_key(&first.fingerprints))
    }

    fn key(&self, id: DataKeyId) -> Option<Arc<DataKey>> {
        let keys = self.keys.read().unwrap_or_else(PoisonError::into_inner);
        keys.get(&id).cloned()
    }

    /// Creates the first data key of a new cluster.
    ///
    /// # Errors
    /// [`Error::NoRandomness`].
    pub fn first_data_key(&self) -> Result<WrappedKey, Error> {
        generate_data_key(&self.kek)
    }

    /// Wraps an existing data key with the current KEK.
    pub(crate) fn rewrap(&self, id: DataKeyId, wrapped: &WrappedKey) -> Result<WrappedKey, Error> {
        wrap(&self.kek, &self.unwrap_bytes(id, wrapped)?)
    }

    /// Finds a KEK by name; `data_key` is for the error.
    pub(crate) fn kek(&self, data_key: DataKeyId, name: &str) -> Result<&Kek, Error> {
        let kek = self.keks().find(|kek| kek.name() == name);
        kek.ok_or_else(|| Error::WrongKek {
            data_key,
            expected: name.to_owned(),
            got: self.kek_names().join(" and "),
        })
    }

    fn unwrap_bytes(
        &self,
        id: DataKeyId,
        wrapped: &WrappedKey,
    ) -> Result<Zeroizing<Vec<u8>>, Error> {
        let kek = self.kek(id, &wrapped.kek)?;
        let opened = kek
            .wrapping()
            .open(WRAP, wrapped.nonce, &wrapped.ciphertext);
        opened.ok_or(Error::DamagedDataKey(id))
    }

    fn unwrap_key(&self, id: DataKeyId, wrapped: &WrappedKey) -> Result<DataKey, Error> {
        let clear = self.unwrap_bytes(id, wrapped)?;
        let key = clear.as_slice().try_into();
        let derived = hmac::sign(&hmac::Key::new(hmac::HMAC_SHA256, &clear), FINGERPRINTS);
        Ok(DataKey {
            cipher: Cipher::new(key.map_err(|_| Error::DamagedDataKey(id))?),
            fingerprints: hmac::Key::new(hmac::HMAC_SHA256, derived.as_ref()),
        })
    }
}

impl fmt::Debug for Keyring {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "Keyring({:?}, active {:?})", self.kek, self.active())
    }
}

#[cfg(test)]
mod tests {
    use evermint_core::id::{CredentialId, CredentialKey, ProviderId, TicketId};

    use super::*;

    fn credential(provider: u128) -> CredentialId {
        CredentialId {
            provider: ProviderId(provider),
            key: CredentialKey::new("TOKEN").unwrap(),
        }
    }

    fn keyring(kek: &Kek, ids: &[u32]) -> Keyring {
        let ring = Keyring::new(kek.clone());
        for id in ids {
            let wrapped = generate_data_key(kek).unwrap();
            ring.load([(DataKeyId(*id), &wrapped)]).unwrap();
        }
        ring
    }

    #[test]
    fn a_value_opens_only_in_its_own_place() {
        let ring = keyring(&Kek::generate().unwrap(), &[1]);
        let (mine, other) = (credential(1), credential(2));
        let (token, extra) = (
            CredentialKey::new("TOKEN").unwrap(),
            CredentialKey::new("EXTRA").unwrap(),
        );
        let place = Context::value(&mine, &token);
        let sealed = ring.seal(&place, &Secret::from("hunter2")).unwrap();
        assert_eq!(ring.open(&place, &sealed).unwrap().expose(), b"hunter2");
        for elsewhere in [
            Context::value(&other, &token),
            Context::value(&mine, &extra),
            Context::material(&mine, "TOKEN"),
            Context::journal(TicketId(1)),
        ] {
            let error = ring.open(&elsewhere, &sealed).unwrap_err();
            assert!(matches!(error, Error::Refused(_)), "{error}");
        }
    }

    #[test]
    fn any_flipped_bit_is_detected() {
        let ring = keyring(&Kek::generate().unwrap(), &[1]);
        let place = Context::journal(TicketId(7));
        let sealed = ring.seal(&place, &Secret::from("x")).unwrap();
        for byte in 0..sealed.ciphertext.len() {
            let mut bad = sealed.clone();
            bad.ciphertext[byte] ^= 1;
            assert!(ring.open(&place, &bad).is_err());
        }
        for byte in 0..12 {
            let mut bad = sealed.clone();
            bad.nonce[byte] ^= 0x80;
            assert!(ring.open(&place, &bad).is_err());
        }
        for len in [0, 1, 15] {
            let mut bad = sealed.clone();
            bad.ciphertext.truncate(len);
            assert!(ring.open(&place, &bad).is_err());
        }
    }

    #[test]
    fn sealing_twice_gives_different_bytes() {
        let ring = keyring(&Kek::generate().unwrap(), &[1]);
        let place = Context::journal(TicketId(7));
        let seal = || ring.seal(&place, &Secret::from("same")).unwrap();
        let (a, b) = (seal(), seal());
        assert_ne!(a.nonce, b.nonce);
        assert_ne!(a.ciphertext, b.ciphertext);
    }

    #[test]
    fn the_newest_key_seals_and_every_key_opens() {
        let kek = Kek::generate().unwrap();
        let ring = keyring(&kek, &[1]);
        let place = Context::journal(TicketId(7));
        let old = ring.seal(&place, &Secret::from("old")).unwrap();
        let next = generate_data_key(&kek).unwrap();
        ring.load([(DataKeyId(2), &next)]).unwrap();
        assert_eq!(ring.active(), Some(DataKeyId(2)));
        let new = ring.seal(&place, &Secret::from("new")).unwrap();
        assert_eq!(new.key, DataKeyId(2));
        assert_eq!(ring.open(&place, &old).unwrap().expose(), b"old");
        let relabelled = Sealed {
            key: DataKeyId(2),
            ..old
        };
        assert!(ring.open(&place, &relabelled).is_err());
    }

    #[test]
    fn a_fingerprint_outlasts_new_keys_and_belongs_to_one_cluster_and_workspace() {
        let kek = Kek::generate().unwrap();
        let (ring, other) = (keyring(&kek, &[1]), keyring(&kek, &[1]));
        let hash = |ring: &Keyring, workspace: &str, token: &str| {
            let workspace = Workspace::new(workspace).unwrap();
            ring.fingerprint(Some(&workspace), &Secret::from(token))
                .unwrap()
        };
        let first = hash(&ring, "a", "rt-0");
        let next = generate_data_key(&kek).unwrap();
        ring.load([(DataKeyId(2), &next)]).unwrap();
        assert_eq!(hash(&ring, "a", "rt-0"), first);
        assert_ne!(hash(&ring, "a", "rt-1"), first);
        assert_ne!(hash(&ring, "b", "rt-0"), first);
        assert_ne!(hash(&other, "a", "rt-0"), first);
    }

    #[test]
    fn the_wrong_kek_is_named() {
        let (right, wrong) = (Kek::generate().unwrap(), Kek::generate().unwrap());
        let wrapped = generate_data_key(&right).unwrap();
        let ring = Keyring::new(wrong.clone());
        let error = ring.load([(DataKeyId(1), &wrapped)]).unwrap_err();
        let text = error.to_string();
        assert!(matches!(error, Error::WrongKek { .. }), "{text}");
        assert!(text.contains("data key 1"), "{text}");
        assert!(
            text.contains(&right.name()) && text.contains(&wrong.name()),
            "{text}"
        );
        assert_eq!(ring.active(), None);

        // The right KEK name does not make the key valid.
        let renamed = WrappedKey {
            kek: wrong.name(),
            ..wrapped
        };
        let error = ring.load([(DataKeyId(1), &renamed)]).unwrap_err();
        assert!(matches!(error, Error::DamagedDataKey(DataKeyId(1))));
    }

    #[test]
    fn loading_again_changes_nothing() {
        let kek = Kek::generate().unwrap();
        let wrapped = generate_data_key(&kek).unwrap();
        let ring = Keyring::new(kek);
        let place = Context::journal(TicketId(7));
        ring.load([(DataKeyId(1), &wrapped)]).unwrap();
        let sealed = ring.seal(&place, &Secret::from("x")).unwrap();
        ring.load([(DataKeyId(1), &wrapped)]).unwrap();
        assert!(ring.open(&place, &sealed).is_ok());
    }

    #[test]
    fn without_data_keys_nothing_is_sealed_or_opened() {
        let kek = Kek::generate().unwrap();
        let (empty, full) = (Keyring::new(kek.clone()), keyring(&kek, &[3]));
        let place = Context::journal(TicketId(7));
        let error = empty.seal(&place, &Secret::from("x")).unwrap_err();
        assert!(matches!(error, Error::NoDataKey));
        let sealed = full.seal(&place, &Secret::from("x")).unwrap();
        let error = empty.open(&place, &sealed).unwrap_err();
        assert!(matches!(error, Error::UnknownDataKey(DataKeyId(3))));
    }

    #[test]
    fn nothing_secret_is_shown() {
        let kek = Kek::generate().unwrap();
        let ring = keyring(&kek, &[1]);
        let sealed = ring
            .seal(&Context::journal(TicketId(7)), &Secret::from("hunter2"))
            .unwrap();
        let shown = format!("{ring:?} {sealed:?} {:?}", generate_data_key(&kek).unwrap());
        assert_eq!(
            shown,
            format!(
                "Keyring(Kek({0}), active Some(DataKeyId(1))) Sealed(key 1, 23 bytes) WrappedKey(kek {0})",
                kek.name()
            )
        );
    }

    #[test]
    fn threads_share_a_keyring() {
        let kek = Kek::generate().unwrap();
        let ring = keyring(&kek, &[1]);
        let more: Vec<_> = (2..10)
            .map(|id| (DataKeyId(id), generate_data_key(&kek).unwrap()))
            .collect();
        std::thread::scope(|scope| {
            for _ in 0..4 {
                scope.spawn(|| {
                    for (id, wrapped) in &more {
                        ring.load([(*id, wrapped)]).unwrap();
                        let place = Context::journal(TicketId(u128::from(id.0)));
                        let sealed = ring.seal(&place, &Secret::from("x")).unwrap();
                        assert!(ring.open(&place, &sealed).is_ok());
                    }
                });
            }
        });
        assert_eq!(ring.active(), Some(DataKeyId(9)));
    }
}
