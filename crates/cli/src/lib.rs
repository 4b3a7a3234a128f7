//! The commands that call a cluster: one folder for each noun, with its command and its view.
//!
//! The `mod.rs` of a folder declares the clap arguments and makes the calls. Its `view.rs` renders
//! the responses as text. [`common`] has what all commands share; start with [`common::gateways`],
//! which sends the calls. Doc comments on clap items are the text of `--help`.
//!
//! `docs/concepts/README.md` defines the product's terms.
#![allow(
    missing_docs,
    unreachable_pub,
    reason = "only the program uses this crate, and clap shows docs as help"
)]

pub mod agent;
pub mod apply;
pub mod audit;
pub mod client;
pub mod cluster;
pub mod common;
pub mod connector;
pub mod context;
pub mod doctor;
pub mod helpers;
pub mod inference;
pub mod integrate;
pub mod keys;
pub mod person;
pub mod personal;
pub mod profile;
pub mod provider;
pub mod refresh;
pub mod sandbox;
pub mod webhook;
pub mod workspace;
