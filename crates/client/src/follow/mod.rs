//! Keeps the sandbox's bundle up to date, with failover between replicas.
//!
//! [`driver`] is the background task. It lets [`endpoints`] choose a replica, and [`scheduler`]
//! choose between streaming and polling, and sends the requests through [`connections`].
//! [`failure`] classifies the errors. An *endpoint* is one IP address of one configured URL;
//! [`lookup`] finds these addresses. [`moves`] changes the replica or the login without a gap.

pub(crate) mod connections;
pub(crate) mod driver;
pub(crate) mod endpoints;
pub(crate) mod failure;
pub(crate) mod jitter;
pub(crate) mod lookup;
pub(crate) mod moves;
pub(crate) mod report;
pub(crate) mod resolve;
pub(crate) mod scheduler;
pub(crate) mod url;
