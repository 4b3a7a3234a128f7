//! The domain of Evermint: types, the replicated state, and the function that changes it.
//!
//! `docs/concepts/README.md` defines the product's terms.
//!
//! This crate does no IO and reads no clocks or random numbers. They are part of a
//! [`Command`](command::Command) or a [`Stamp`](time::Stamp), so the same log results in the same state on
//! every replica and in every simulation.
//!
//! Start reading at [`state::State`] (the replicated data), [`apply::apply`] (its changes) and [`invariant`]
//! (the rules for every step). [`refresh`] calculates due times, [`placement`] the owners of credentials, and
//! [`bundle`] the data for sandboxes. [`profile`] describes provider types. [`port`] contains the traits that
//! other crates implement.

// The commands, the function that applies them, provider types, and the traits that other crates implement.
pub mod apply;
pub mod command;
pub mod port;
pub mod profile;

// Values without rules of their own: ids, times, secrets, addresses and small collections.
pub mod access;
pub mod cause;
pub mod field;
pub mod hosts;
pub mod id;
mod intern;
pub mod labels;
pub mod login_material;
mod merge;
pub mod network;
pub mod proxy;
pub mod secret;
pub mod small_map;
pub mod strategy;
pub mod time;
pub mod timing;
pub mod upstream;
pub mod variable;

// The objects of the replicated state.
pub mod assertion;
pub mod attachment;
pub mod audit;
pub mod client;
pub mod cluster_ca;
pub mod cluster_issuer;
pub mod connector;
pub mod credential;
pub mod granted;
pub mod idempotency;
pub mod identity;
pub mod involved;
pub mod keys;
pub mod kind;
pub mod mint;
pub mod provider;
pub mod revocation;
pub mod settings;
pub mod signing;
pub mod state;
pub mod webhook;

// Pure functions of the state: what is due, who owns it, what a sandbox gets, and what always holds.
pub mod amendment;
pub mod backoff;
pub mod bundle;
pub mod change;
pub mod client_secrets;
pub mod clock_changes;
pub mod derived;
pub mod destinations;
pub mod doubt;
pub mod environment;
pub mod failover;
pub mod forwarding;
pub mod invariant;
pub mod lineage;
pub mod material_expiry;
pub mod placement;
pub mod refresh;
pub mod refused_token;
pub mod renewal;
pub mod requester;
pub mod shared_grant;
pub mod spent;
pub mod superseded;
pub mod tickets;

// How the state and its commands are stored, and which versions run together.
pub mod encoding;
pub mod legacy_causes;
pub mod record;
pub mod stored_changes;
pub mod version;

/// The path of [`cluster_ca`] in release 0.1.1.
#[doc(hidden)]
pub use cluster_ca as admission;
