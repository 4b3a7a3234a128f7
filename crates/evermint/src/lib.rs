//! The `evermint` command.
//!
//! [`wire`] connects the other crates to one replica, for `serve`, `dev` and tests. [`settings`] describes its settings.
//! [`cli`] is the command line. Only modules that tests use are public.
#![allow(unreachable_pub, reason = "the program has no other users")]

pub mod admin;
mod chain;
pub mod cli;
mod command;
mod dev;
mod discover;
mod duration;
pub mod exit;
mod export_target;
mod gateways;
mod input;
mod memory;
mod out;
mod page;
mod proxies;
mod serve;
pub mod settings;
mod settings_file;
mod tokens;
mod traces;
mod value;
mod view;
pub mod wire;

pub use command::keygen;
