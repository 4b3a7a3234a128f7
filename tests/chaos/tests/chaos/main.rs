//! Minutes of faults on real processes. `.ci/full chaos availability power` runs each test alone.
#![allow(clippy::unwrap_used, reason = "a test that fails to unwrap has failed")]

mod availability;
mod bugs;
mod campaigns;
mod mix;
mod partial;
mod power;
