//! The `evermint` program: it parses the command line, and passes each command to the crate that
//! has it.
//!
//! `docs/concepts/README.md` defines the product's terms.
#![allow(unreachable_pub, reason = "the program has no other users")]

mod brief_help;
pub mod cli;
mod command_groups;
mod completions;

mod guessed_commands;
mod host;
mod long_help;
mod man;

pub use evermint_process::exit;
pub use evermint_server::{probes as admin, settings, wire};
pub use host::keygen;
