//! The objects of the replicated state.

pub mod assertion;
pub mod attachment;
pub mod audit;
pub mod backend;
pub mod client;
pub mod cluster_ca;
pub mod cluster_issuer;
pub mod connector;
pub mod credential;
pub mod granted;
pub mod idempotency;
pub mod identity;
pub mod identity_index;
pub(crate) mod indexes;
pub mod involved;
pub mod key_server;
pub mod keys;
pub mod kind;
pub mod mint;
pub mod provider;
pub mod revocation;
pub mod sandbox_index;
pub mod settings;
pub mod signing;
pub mod state;
pub mod webhook;
