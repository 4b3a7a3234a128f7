//! The bundles that sandboxes read: built from the replicated state, and cached in encoded form.

pub(crate) mod access;
pub(crate) mod build;
pub(crate) mod cache;
pub(crate) mod encode;
pub(crate) mod feed;
pub(crate) mod index;
mod not_served;
mod part_key;
pub(crate) mod read_index;
mod service;
