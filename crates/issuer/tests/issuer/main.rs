//! Tests of the issuer over real connections: grants, faults, and the history.

// Helper functions without a test attribute use `unwrap` too.
#![allow(clippy::unwrap_used)]

mod admin;
mod faults;
mod grants;
mod history;
mod support;
