//! Encodes and decodes the large types of the log.
//!
//! A generic function is compiled again in each crate that calls it, and a
//! [`Command`] contains nearly all stored types. These functions are not generic,
//! so only this crate compiles their serializers. Other crates call them instead of [`encoding`].

use super::{Answer, Batch, Command, Proposal};
use crate::encoding::{self, Unreadable};

impl Batch {
    /// Appends the encoded batch to `head`, and returns that buffer.
    #[inline(never)]
    pub fn encode_after(&self, head: Vec<u8>) -> Vec<u8> {
        encoding::encode_after(head, self)
    }

    /// # Errors
    /// If `bytes` are no batch that this release knows.
    #[inline(never)]
    pub fn decode(bytes: &[u8]) -> Result<Self, Unreadable> {
        encoding::decode(bytes)
    }
}

impl Command {
    /// Whether its proposal stays within [`Proposal::BYTES_MAX`].
    #[inline(never)]
    pub fn fits_into_log(&self) -> bool {
        /// Room for the id of the request and the name of its caller.
        const ENVELOPE_BYTES: usize = 512;
        encoding::encoded_len(self) + ENVELOPE_BYTES <= Proposal::BYTES_MAX
    }
}

impl Proposal {
    /// The log takes no proposal that is longer than this.
    pub const BYTES_MAX: usize = 1024 * 1024;

    /// The form in which a follower forwards it.
    #[inline(never)]
    pub fn encode(&self) -> Vec<u8> {
        encoding::encode(self)
    }

    /// How many bytes [`encode`](Self::encode) gives.
    #[inline(never)]
    pub fn encoded_len(&self) -> usize {
        encoding::encoded_len(self)
    }

    /// # Errors
    /// If `bytes` are no proposal that this release knows.
    #[inline(never)]
    pub fn decode(bytes: &[u8]) -> Result<Self, Unreadable> {
        encoding::decode(bytes)
    }
}

impl Answer {
    /// The form in which the leader returns it to a follower.
    #[inline(never)]
    pub fn encode(&self) -> Vec<u8> {
        encoding::encode(self)
    }

    /// # Errors
    /// If `bytes` are no answer that this release knows.
    #[inline(never)]
    pub fn decode(bytes: &[u8]) -> Result<Self, Unreadable> {
        encoding::decode(bytes)
    }
}
