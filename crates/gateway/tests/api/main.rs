//! The API as a client sees it: over a real connection, with fake ports.

#![allow(clippy::unwrap_used, reason = "a test that fails to unwrap has failed")]

mod access;
mod audit;
mod bad_input;
mod browsers;
mod calls;
mod certificates;
mod client_reads;
mod clients;
mod cluster;
mod connectors;
mod custody;
mod diagnosis;
mod effects;
mod harness;
mod idp;
mod inference;
mod json;
mod keyless;
mod limits;
mod local;
mod logout;
mod oidc;
mod people;
mod profiles;
mod providers;
mod refreshes;
mod registration;
mod sandboxes;
mod secrets;
mod secure;
mod server;
mod servers;
mod tokens;
mod trials;
mod workspaces;
