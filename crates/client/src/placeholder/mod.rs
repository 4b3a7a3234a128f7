//! Placeholders: child processes get them instead of secrets, and a proxy replaces them with the
//! secrets, only in requests to the endpoints that each secret is bound to.
//!
//! The syntax is that of OpenShell, so programs written for its sandboxes work unchanged:
//!
//! ```text
//! openshell:resolve:env:KEY                      never resolves to a secret, only to a plain value
//! openshell:resolve:env:v<revision>_KEY          a static value
//! openshell:resolve:env:s<64 hex digits>_KEY     a minted value, or that of an attachment: always the newest
//! some-text-OPENSHELL-RESOLVE-ENV-KEY            never resolves to a secret, only to a plain value
//! ```
//!
//! For SDKs that inspect a token, an alias can also name a revision or a handle, and then resolves
//! like the second and third form: `xoxb-OPENSHELL-RESOLVE-ENV-v<revision>_KEY`.
//!
//! [`Placeholders`] stores the issued placeholders of all bundles so far. A [`Resolver`] rewrites
//! one request to one endpoint: it resolves every placeholder or rejects the request. This module
//! reads no clock: time is an argument.
//!
//! A static value changes only when an operator replaces it, while the cluster keeps renewing a
//! minted one.

mod conceal;
mod pattern;
mod resolver;
mod rewrite;
mod shape;
mod store;
mod syntax;

pub(crate) use conceal::conceal;
pub(crate) use pattern::fits;
pub use pattern::host_matches;
pub use resolver::{ResolveError, Resolver};
pub use rewrite::BodyFormat;
pub use shape::with_tenant;
pub use store::{Placeholders, RETAINED_MAX, SecretVariable};
pub use syntax::{ALIAS, PREFIX, as_default, default_variable};
