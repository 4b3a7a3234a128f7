//! Computes the environment variables that make an unmodified program use the Evermint agent.
//!
//! They name the agent as the HTTP proxy, make the program trust the agent's CA, and hold
//! placeholders. They never hold a live token. `docs/concepts/README.md` defines the product's
//! terms.
//!
//! [`LocalAgent`] computes them for a program that the agent starts, and [`RemoteAgent`] for one
//! that runs elsewhere. `runtimes` leads HTTP clients to the proxy, `models` leads the SDKs of
//! model APIs to the agent, `default_credentials` gives placeholders to the clouds' SDKs, and `git`
//! gives them to git. `place` keeps the project and the region that the user has chosen.

mod address;
pub mod aws;
pub mod azure;
mod changes;
mod default_credentials;
mod env_file;
pub mod files;
pub mod gateway_urls;
mod git;
mod google;
mod java;
mod local;
mod models;
mod own_secrets;
pub mod place;
pub mod protocols;
mod remote;
mod rivals;
pub mod route_api;
mod routes;
mod runtimes;
mod tls_proxy;
pub mod tool_hosts;
mod variables;
pub mod vertex;
pub mod watsonx;

pub use changes::{DECISIONS, log_changes};
pub use default_credentials::GOOGLE_EXCHANGE_PATH;
pub use git::{git_hosts, ssh_prefixes};
pub use local::{LocalAgent, ProgramSettings};
pub use own_secrets::concealed_variables;
pub use remote::{RemoteAgent, write_program_files};
pub use rivals::{rival_switches, rival_variables};
pub use routes::DUMMY_KEY;
pub use runtimes::names_certificates;
pub use variables::process_variables;
