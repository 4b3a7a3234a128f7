//! The replicated state, changed by commands.
#![allow(clippy::unwrap_used, reason = "a test that fails to unwrap has failed")]

mod absent_owner;
mod admission;
mod api_keys;
mod backoff;
mod clients;
mod clock;
mod clock_changes;
mod cluster_issuer;
mod connection_events;
mod connectors;
mod derived;
mod early;
mod environment;
mod failover;
mod forwarding;
mod fuzz;
mod grants;
mod keys;
mod material_expiry;
mod memory;
mod mint_protocol;
mod operators;
mod outputs;
mod profiles;
mod properties;
mod pushed;
mod refusals;
mod restart;
mod revocation;
mod sandbox_index;
mod schedule;
mod secrets;
mod support;
mod webhooks;
