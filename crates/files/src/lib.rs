//! Reads secrets, keys and certificates in the forms in which people get and save them.
//!
//! Each reader gives the same result as for a clean file, or names the cause. No error contains a
//! part of the content. `docs/reference/settings.md` lists the forms.
//!
//! | for | use |
//! | --- | --- |
//! | text, a secret, a token | [`read_text`], [`read_secret`], [`read_token`] |
//! | keys and certificates | [`read`], then [`PrivateKey::parse`], [`public_keys`] or [`certificates`] |
//! | servers with a self-signed certificate | [`ListedServers`] |
//! | TLS clients whose files change | [`reloading_authorities`], [`reloading_identity`] |
//! | writing a file that is never seen in part | [`write_atomically`] |

mod atomic;
mod certificate;
mod container;
mod der;
mod jwk;
mod listed_servers;
mod pem;
mod private_key;
mod problem;
mod public_key;
mod reloading;
mod text;

pub use atomic::{Placement, put_in_place, sync_directory_of, write_atomically};
pub use certificate::{
    certificates, certificates_pem, is_ca, leaf_first, names_issuer, system_authorities, validity,
    validity_date,
};
pub use container::binary_as_pem;
pub use listed_servers::ListedServers;
pub use pem::decode_base64;
pub use private_key::{KeyKind, PrivateKey};
pub use problem::{Problem, shown};
pub use public_key::public_keys;
pub use reloading::{reloading_authorities, reloading_identity};
pub use text::{
    CERTIFICATES_MAX, SECRET_MAX, TEXT_MAX, decode, decode_key_text, read, read_from, read_secret,
    read_text, read_token, trim,
};
