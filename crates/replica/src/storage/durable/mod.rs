//! The building blocks of a data directory: files that survive a power cut, and sled.
//!
//! Damage is reported as an error, and never looks like missing data: everything has a checksum.

mod chunk;
mod error;
mod files;
pub(crate) mod frame;
pub(crate) mod slots;
mod store;
mod table;

pub(crate) use chunk::Digest;
pub use error::Damage;
pub(crate) use error::StoreError;
pub(crate) use files::sync_log_file;
pub(crate) use files::{
    Hold, bytes_in, copy, create_dir, lock_shared, remove, sync_dir, write_file,
};
pub(crate) use store::Store;
pub(crate) use table::{Table, TableChange};
