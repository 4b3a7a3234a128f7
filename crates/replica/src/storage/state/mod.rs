//! The replicated state on the disk: its records in sled, and the checkpoint from which they can be
//! rebuilt.

pub(crate) mod checkpoint;
mod content;
mod layout;
pub(crate) mod rebuild;
pub(crate) mod recorder;
pub(crate) mod tables;
#[cfg(test)]
mod tests;
