//! A seeded simulation of the protocol: the real state machines in virtual time, with faults of
//! every kind.
//!
//! These parts are real: [`apply`](evermint_core::apply::apply),
//! [`Owner`](evermint_protocol::owner::Owner), [`Leader`](evermint_protocol::leader::Leader), the
//! rules of membership and upgrades, recovery, cluster clock, deadline, read leases, the verdicts
//! about progress, the check of a reader's generation and the client's guard. These are modelled:
//! consensus (one committed log), the network, disks, clocks, processes, the issuer, sandboxes,
//! operators, users and a webhook. The same seed always gives the same run, event for event.
//!
//! [`World`] is one run; `check` has the conditions that hold after every step; [`Mutant`] lists
//! planted defects that the simulation has to find; [`shrink`](shrink::shrink) reduces a failing
//! configuration.

mod check;
pub mod config;
mod consensus;
mod families;
mod faults;
pub mod hardware;
mod issuer;
mod late_responses;
mod membership;
pub mod mutant;
mod network;
mod operators;
mod outage;
mod partial;
mod readers;
mod replica;
pub mod report;
mod reports;
mod revoking;
pub mod rng;
mod shell;
pub mod shrink;
mod slips;
mod users;
mod webhook;
mod world;

pub use config::Config;
pub use mutant::Mutant;
use report::{Failure, Passed};
pub use world::World;

/// Runs one seed.
///
/// # Errors
/// The failure, with a reduced configuration.
pub fn run(seed: u64, mutant: Option<Mutant>) -> Result<Passed, Box<Failure>> {
    let config = Config::derive(seed);
    World::new(config.clone(), mutant)
        .run()
        .map_err(|(broken, _)| Box::new(shrink::shrink(config, mutant, broken)))
}
