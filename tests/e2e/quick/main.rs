//! Tests of the whole program that take seconds.
#![allow(clippy::unwrap_used, reason = "a test that fails to unwrap has failed")]

mod command;
mod console;
mod leader_kill;
mod strategies;
mod traces;
