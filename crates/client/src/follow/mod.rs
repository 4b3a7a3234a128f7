//! Follows the bundle at one replica after the other.

pub(crate) mod check_in;
pub(crate) mod connections;
pub(crate) mod driver;
pub(crate) mod endpoints;
pub(crate) mod failure;
pub(crate) mod jitter;
pub(crate) mod lookup;
pub(crate) mod pool;
pub(crate) mod report;
pub(crate) mod resolve;
pub(crate) mod scheduler;
pub(crate) mod url;
