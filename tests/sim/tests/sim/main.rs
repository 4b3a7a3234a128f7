//! The protocol in virtual time.
#![allow(clippy::unwrap_used, reason = "a test that fails to unwrap has failed")]

mod clocks;
mod late_return;
mod lost_responses;
mod simulation;
mod support;
