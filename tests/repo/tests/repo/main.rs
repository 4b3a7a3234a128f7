//! Checks of the repository: crate boundaries, links, generated pages and release builds.
#![allow(clippy::unwrap_used, reason = "a test that fails to unwrap has failed")]

mod build;
mod docs;
mod imports;
mod planner;
mod release;
mod sources;
mod stored;
mod suites;
