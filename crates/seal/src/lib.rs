//! Envelope encryption: turns a [`Secret`](evermint_core::secret::Secret) into a
//! [`Sealed`](evermint_core::secret::Sealed) value and back.
//!
//! `docs/concepts/README.md` defines the product's terms.
//!
//! The *key-encryption key* ([`Kek`]) comes from outside the cluster and is never stored in it. It
//! wraps the *data keys* in the replicated state. A [`Keyring`] unwraps them and seals values with
//! the newest. The cipher is AES-256-GCM-SIV ([RFC 8452](https://www.rfc-editor.org/rfc/rfc8452))
//! with random nonces and a [`Context`] as associated data, so a sealed value opens only in its own
//! place. [`rotation`] prepares the rotation of both kinds of keys.

mod aead;
mod command;
mod context;
mod error;
mod idempotency;
mod kek;
mod keyring;
mod login;
pub mod refresh_token;
pub mod report_key;
pub mod rotation;
pub mod sandbox_secret;

pub use context::Context;
pub use error::Error;
pub use idempotency::KeyedRequest;
pub use kek::{FileAccess, Kek};
pub use keyring::{Keyring, generate_data_key};
pub use login::LoginKey;
