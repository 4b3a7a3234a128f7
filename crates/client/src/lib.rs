//! Client library for programs that get their tokens from an Evermint cluster.
//!
//! The client follows a sandbox's bundle at any replica, and returns live tokens, never an expired
//! or revoked one. `docs/concepts/README.md` defines the product's terms.
//!
//! ```no_run
//! # async fn demo() -> Result<(), evermint_client::Error> {
//! use evermint_client::{Client, Renewals};
//!
//! let client = Client::builder()
//!     .endpoints(["https://evermint-0.example:7443", "https://evermint-1.example:7600"])
//!     .sandbox("agent-7")
//!     .sandbox_token_file("/run/evermint/token", Renewals::InMemory)
//!     .build()?;
//! client.wait_ready().await?;
//! let snapshot = client.snapshot();
//! if let Some(route) = snapshot.route("inference.local") {
//!     match route.token().usable() {
//!         Ok(()) => { /* route.token().value() is the token */ }
//!         Err(why) => eprintln!("no token for {}: {why}", route.name()),
//!     }
//! }
//! # Ok(())
//! # }
//! ```
//!
//! A [`Client`] works in the background until its last clone is dropped. Take a new [`Snapshot`]
//! for each use, and read [`Token`]s at the moment of use: each access checks the expiry.
//!
//! Subscribe to changes instead of polling. A slow reader skips versions but always gets the
//! newest:
//!
//! ```no_run
//! # async fn demo(client: evermint_client::Client) -> Result<(), evermint_client::Error> {
//! let mut changes = client.subscribe();
//! loop {
//!     let snapshot = changes.changed().await?;
//!     println!("{} values may be used now", snapshot.environment().len());
//! }
//! # }
//! ```
//!
//! Give child processes placeholders instead of secrets, and resolve them in their requests:
//!
//! ```no_run
//! # fn demo(client: &evermint_client::Client) -> Result<(), Box<dyn std::error::Error>> {
//! let snapshot = client.snapshot();
//! std::process::Command::new("./agent").envs(snapshot.child_environment()).spawn()?;
//! // In the proxy that it calls through, for one request to api.example:
//! let resolver = snapshot.resolver("api.example", 443, "/v1/items")?;
//! let sent = b"Bearer openshell:resolve:env:v7_API_TOKEN";
//! match resolver.header("authorization", sent)? {
//!     Some(live) => { /* live.expose() goes out in its place */ }
//!     None => { /* it holds no placeholder, and goes out as it is */ }
//! }
//! # Ok(())
//! # }
//! ```
//!
//! In the sandbox of a user, [`Snapshot::login_required`] says whether the user has to log in at a
//! connector, and where:
//!
//! ```no_run
//! # fn demo(client: &evermint_client::Client) {
//! if let Some(login) = client.snapshot().login_required("calendar") {
//!     println!("{} has to connect at {:?}", login.user, login.connect_url);
//! }
//! # }
//! ```
//!
//! The sandbox authenticates with a token of its own. [`Builder::sandbox_token`] and
//! [`Builder::sandbox_token_file`] renew a token that the cluster issued. [`Builder::token_source`]
//! accepts any other, such as a [`TokenFile`] that a sidecar renews. Counters are in
//! [`Client::metrics`] and [`Client::prometheus`]; events go to `tracing`. `examples/` has complete
//! programs.
//!
//! Guarantees:
//! * **Reads never block.** [`Client::snapshot`] is one atomic load, and a snapshot does not
//!   change.
//! * **Monotonic reads.** The client rejects a bundle that is older than one it has seen, and asks
//!   another replica (guarantee G6 in `docs/guarantees.md`).
//! * **Fail closed.** A value is returned only before its expiry on the *cluster* clock, and only
//!   if the last contact with the cluster is not older than [`Builder::max_staleness`]. The client
//!   estimates the cluster clock from responses and this machine's boot time; it never reads the
//!   wall clock.
//! * **Failover.** The client leaves a replica that cannot serve immediately, a replica that does
//!   not answer calls after [`Timing::connect`] and [`Timing::attempt`] (4 s), and a replica that
//!   freezes during a stream after [`Timing::keepalive`] and [`Timing::keepalive_timeout`] (4.5 s).
//!   Where a proxy cuts streams, the client polls.
//! * **Current replicas first.** If its replica loses contact with the leader, the client moves to
//!   one that has contact. If there is none, it stays and keeps its bundle.
//! * **No secrets in child processes.** [`Snapshot::child_environment`] contains [placeholders],
//!   which [`Snapshot::resolver`] replaces only in requests to the endpoints of the secret.
//!
//! Structure: `cache` (the newest bundle), `endpoints` (selection), `scheduler` (stream, call or
//! pause) and `server_clock` are state machines without IO that take time as an argument. `driver`
//! is the task that runs them, with `connections` (gRPC) and `resolve` (DNS). `shared` replaces the
//! driver for the many sandboxes of a shared agent.
//!
//! [placeholders]: placeholder

mod builder;
mod bundle;
#[doc(hidden)]
pub mod choice;
mod client;
mod error;
mod follow;
mod login;
mod metrics;
mod names;
pub mod placeholder;
pub mod prometheus;
mod shared;
mod state;
mod timing;

pub use builder::Builder;
pub use bundle::content::Unavailable;
pub use bundle::login_required::LoginRequired;
pub use bundle::snapshot::{Credential, Route, Snapshot, Token, Unusable};
pub use client::{Changes, Client};
pub use error::{Error, PermanentError};
pub use evermint_clock::SystemClock;
pub use evermint_core::environment::Variable;
pub use evermint_core::profile::Auth;
pub use evermint_core::profile::binding::Binding;
pub use evermint_core::profile::refusal::RefusalRule;
pub use evermint_proto::v1::{
    AccessPolicy, Call, CallReport, CallTotals, CredentialHeader, ExtendedPolicy, McpPattern,
    McpRules, PlainVariable, Problem, ProviderSetting, QueryPattern, RequestPattern, RuleSet,
    TokenUsage,
};
pub use follow::report::Report;
pub use follow::resolve::{Resolve, SystemResolver};
pub use login::agent::AgentLogin;
pub use login::sandbox_token::Renewals;
pub use login::token_file::TokenFile;
pub use login::token_source::{BoxError, TokenSource};
pub use metrics::Metrics;
pub use shared::{AgentConnection, SharedClients};
pub use timing::Timing;
