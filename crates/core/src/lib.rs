//! The domain of Evermint: types, the replicated state, and the function that changes it.
//!
//! This crate does no IO and reads no clocks or random numbers. They are part of a
//! [`Command`](command::Command) or a [`Stamp`](time::Stamp), so the same log results in the same state on
//! every replica and in every simulation.
//!
//! Start reading at [`state::State`] (the replicated data), [`apply::apply`] (its changes) and [`invariant`]
//! (the rules for every step). [`refresh`] calculates due times, [`placement`] the owners of credentials, and
//! [`bundle`] the data for sandboxes. [`profile`] describes provider types. [`port`] contains the traits that
//! other crates implement.

pub mod admission;
pub mod apply;
pub mod assertion;
pub mod audit;
pub mod bundle;
pub mod cause;
pub mod change;
pub mod client;
pub mod command;
pub mod credential;
pub mod doubt;
pub mod encoding;
pub mod environment;
pub mod field;
pub mod forwarding;
pub mod id;
mod intern;
pub mod invariant;
pub mod keys;
pub mod material_expiry;
pub mod mint;
pub mod network;
pub mod placement;
pub mod port;
pub mod profile;
pub mod provider;
pub mod proxy;
pub mod record;
pub mod refresh;
pub mod renewal;
pub mod revocation;
pub mod secret;
pub mod settings;
pub mod signing;
pub mod small_map;
pub mod spent;
pub mod state;
pub mod strategy;
pub mod tickets;
pub mod time;
pub mod variable;
pub mod version;
