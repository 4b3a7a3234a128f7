//! `evermint serve`: the settings of a replica, and the code that connects its crates.
//!
//! Start reading at `serve`, which runs the process, and at `wire`, which starts and stops the
//! parts of a replica.
//!
//! `docs/concepts/README.md` defines the product's terms.

pub mod backups;
pub mod key_file;
mod monitor;
pub mod new_cluster;
pub mod probes;
pub mod serve;
pub mod settings;
mod telemetry;
mod webhooks;
pub mod wire;
