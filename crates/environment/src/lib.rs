//! The environment of a program under an agent: the proxy, CA certificates and placeholders, but no secrets.
//!
//! [`LocalAgent`] computes it for a program that the agent starts, and [`RemoteAgent`] for one that runs elsewhere. `runtimes`
//! leads HTTP clients to the proxy, `models` leads model SDKs to the routes, and `git` gives placeholders to git.

mod address;
pub mod files;
mod git;
mod java;
mod local;
mod models;
pub mod protocols;
mod remote;
mod rivals;
mod runtimes;
mod tls_proxy;
mod variables;

pub use local::{LocalAgent, git_hosts};
pub use remote::{RemoteAgent, write_program_files};
pub use rivals::rival_variables;
pub use runtimes::names_certificates;
pub use variables::process_variables;
