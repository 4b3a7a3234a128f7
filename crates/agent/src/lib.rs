//! The Evermint agent: a proxy that runs beside a program, such as an AI agent, and adds real
//! tokens to its calls, so that the program never sees a secret.
//!
//! The agent watches the bundle of the program's sandbox. In place of each token, the program gets
//! a placeholder. `docs/concepts/README.md` defines the product's terms.
//!
//! * **`inference.local`** accepts the APIs of OpenAI, Anthropic and Google over HTTP/1.1 or
//!   HTTP/2, with or without TLS. It removes the caller's credentials, selects a route, sets the
//!   route's model and token, and streams both bodies.
//! * **A forward proxy** resolves placeholders in requests to the endpoints that credentials are
//!   bound to, and nowhere else.
//! * **Rules** of attachments, profiles and routes decide which requests get a token, and each call
//!   is recorded.
//! * **Metadata endpoints** for cloud SDKs, each off by default.
//! * **[`run()`]** starts a command with the matching environment. The crate `evermint-isolation`
//!   does so in a sandbox.
//! * **[`SharedAgent`]** runs outside of the sandboxes, and knows each caller by the secret of its
//!   sandbox.
//!
//! The caller can select the route with the header `x-evermint-route: NAME` or the path prefix
//! `/route/NAME/`. Otherwise the route of the requested model is used, or else the first route with
//! the call's protocol: `inference.local` first, then by name.
//!
//! Start reading at `server`, which accepts connections and identifies the caller. It passes each
//! request to `router` (model calls, with a table of their stages), `proxy` or `metadata`. The
//! first two send it through `upstream`. `evermint-client` decides whether a value may be used.

mod access;
mod agent;
mod callers;
mod config;
mod environment;
mod error;
mod error_response;
mod local;
mod metadata;
mod model_api;
mod namespace;
mod program;
mod proxy;
mod quota;
mod router;
mod server;
mod shared;
mod state;
mod system;
mod tasks;
mod telemetry;
mod upstream;
mod vendor;

pub use agent::Agent;
pub use config::{Callers, Cloud, Config, EchoedTokens, Metadata, Unbound};
pub use environment::prepare_state;
pub use error::Error;
pub use namespace::{LocalService, TaskSpawner};
pub use program::{Signals, run};
pub use proxy::hints::BlockedBy;
pub use router::check::{CheckAnswer, CheckError, check_route};
pub use shared::SharedAgent;
pub use telemetry::findings::{FINDINGS_MAX, Finding, TokenlessCall};
pub use telemetry::metrics::Metrics;
pub use upstream::UpstreamLimits;
