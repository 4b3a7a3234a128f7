//! `inference.local`: sends a program's calls to model APIs along one of its routes.
//!
//! The server has identified the caller. A call then passes through these stages, which `inference`
//! runs in order:
//!
//! | Stage | Module |
//! | --- | --- |
//! | Recognize the call, and read its body | `model_api::call`, `routed_call` |
//! | Select the destination | `route`, `region` |
//! | Build the request for that destination | `routed_call`, `rewrite`, `vendor` |
//! | Add the credential | `credential` |
//! | Check the rules, send and record | `send`, `upstream::exchange` |
//! | Decide whether a refused call is sent again | `attempts`, `repair` |

mod attempts;
pub(crate) mod check;
mod credential;
mod gateway;
pub(crate) mod inference;
mod models;
mod place;
#[cfg(test)]
mod recorded_tests;
mod repair;
mod rewrite;
pub(crate) mod route;
mod routed_call;
mod send;
pub(crate) mod vendor_key;
pub(crate) mod working_attempts;
