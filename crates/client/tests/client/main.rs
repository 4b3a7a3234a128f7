//! The client library, against a scripted gateway.
#![allow(clippy::unwrap_used, reason = "a test that fails to unwrap has failed")]

mod endpoint;
mod failover;
mod follow;
mod gateway;
mod no_leader;
mod own_token;
mod placeholder;
mod shared_agent;
mod support;
