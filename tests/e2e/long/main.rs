//! Tests of the whole program that take minutes, or need other programs. `.ci/full` runs each
//! module as a suite.
#![allow(clippy::unwrap_used, reason = "a test that fails to unwrap has failed")]

mod chart;
mod compare;
mod connector;
mod console;
mod dev;
mod login;
mod monitoring;
mod partial;
mod programs;
mod scenarios;
mod sdks;
mod support;
